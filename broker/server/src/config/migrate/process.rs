//! Reads the command line of a node on this machine, because DescribeConfigs hides some of the values that it overrides.

use std::fs;
use std::path::PathBuf;

/// Returns the `--override` values of the process that has locked one of `dirs`. Returns none if this user cannot see it.
pub(super) fn overrides<'a>(dirs: impl Iterator<Item = &'a PathBuf>) -> Vec<String> {
    let locks = Vec::from_iter(dirs.filter_map(|dir| dir.join(".lock").canonicalize().ok()));
    let read = |process: fs::DirEntry| {
        let found = parse(&String::from_utf8_lossy(&fs::read(process.path().join("cmdline")).ok()?));
        let mut files = fs::read_dir(process.path().join("fd")).ok().filter(|_| !found.is_empty())?.flatten();
        files.any(|it| it.path().read_link().is_ok_and(|path| locks.contains(&path))).then_some(found)
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().find_map(read).unwrap_or_default()
}

fn parse(command_line: &str) -> Vec<String> {
    let line = command_line.replace("\0--override\0", "\0--override=");
    line.split('\0').filter_map(|it| it.strip_prefix("--override=")).map(str::to_owned).collect()
}
