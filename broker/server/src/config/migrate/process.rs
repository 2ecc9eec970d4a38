//! Reads how a node on this machine was started, because DescribeConfigs hides some values.

use std::fs;
use std::path::{Path, PathBuf};

/// The settings of a process that are not in its file.
#[derive(Default)]
pub(super) struct Started {
    pub(super) overrides: Vec<String>,
    /// The variables that begin with `KAFKA_`.
    pub(super) environment: Vec<(String, String)>,
}

/// Finds the process that has locked one of `dirs`. Returns `None` if this user cannot see it.
pub(super) fn find<'a>(dirs: impl Iterator<Item = &'a PathBuf>) -> Option<Started> {
    let locks = Vec::from_iter(dirs.filter_map(|dir| dir.join(".lock").canonicalize().ok()));
    let has_lock = |process: &PathBuf| {
        list(&process.join("fd")).any(|it| it.read_link().is_ok_and(|path| locks.contains(&path)))
    };
    let process = list(Path::new("/proc")).find(has_lock)?;
    let read = |name: &str| Some(String::from_utf8_lossy(&fs::read(process.join(name)).ok()?).into_owned());
    let (line, environment) = (read("cmdline")?.replace("\0--override\0", "\0--override="), read("environ")?);
    let variables =
        environment.split('\0').filter(|it| it.starts_with("KAFKA_")).filter_map(|it| it.split_once('='));
    Some(Started {
        overrides: line
            .split('\0')
            .filter_map(|it| it.strip_prefix("--override="))
            .map(str::to_owned)
            .collect(),
        environment: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
    })
}

fn list(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}
