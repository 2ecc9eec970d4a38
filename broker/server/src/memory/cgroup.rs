//! Reads the memory limit of this process's cgroup. Source: cgroups(7), proc_pid_mountinfo(5).

use std::path::Path;

/// Version 1 reports a value near `i64::MAX` if there is no limit.
const LIMIT_MAX: u64 = 1 << 60;

/// Returns the lowest limit of the cgroup and of its visible ancestors.
pub(crate) fn limit_bytes() -> Option<u64> {
    lowest_limit(|path| std::fs::read_to_string(path).ok())
}

fn lowest_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let (groups, mounts) = (read(Path::new("/proc/self/cgroup"))?, read(Path::new("/proc/self/mountinfo"))?);
    let limit_in = |mount: &str| {
        let (controller, file) = match mount.split_once(" - ")?.1.split(' ').next()? {
            "cgroup" => ("memory", "memory.limit_in_bytes"),
            "cgroup2" => ("", "memory.max"),
            _ => return None,
        };
        let mut entries = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        let (_, group) =
            entries.find(|(controllers, _)| controllers.split(',').any(|it| it == controller))?;
        let mut fields = mount.split(' ').skip(3);
        let (root, point) = (fields.next()?, Path::new(fields.next()?));
        let dirs = Path::new(group).strip_prefix(root).ok()?.ancestors();
        dirs.filter_map(|dir| read(&point.join(dir).join(file))?.trim().parse().ok()).min()
    };
    mounts.lines().filter_map(limit_in).min().filter(|limit| *limit < LIMIT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(group: &str, (root, kind): (&str, &str), limits: &[(&str, &str)]) -> Option<u64> {
        let mounts =
            format!("1 0 8:1 / / rw - ext4 /dev/sda rw\n2 1 0:9 {root} /cg rw shared:4 - {kind} cgroup rw\n");
        let files = [&[("/proc/self/cgroup", group), ("/proc/self/mountinfo", &mounts)], limits].concat();
        lowest_limit(|path| files.iter().find(|file| Path::new(file.0) == path).map(|file| file.1.to_owned()))
    }

    #[test]
    fn limit_is_found_in_both_versions_and_in_containers() {
        let nested =
            [("/cg/a/b/memory.max", "max\n"), ("/cg/a/memory.max", "7\n"), ("/cg/memory.max", "9\n")];
        assert_eq!(limit("0::/a/b\n", ("/", "cgroup2"), &nested), Some(7));
        assert_eq!(limit("0::/\n", ("/", "cgroup2"), &nested), Some(9));
        assert_eq!(limit("0::/a/b\n", ("/", "cgroup2"), &nested[..1]), None);
        for (text, expected) in [("5\n", Some(5)), ("9223372036854771712\n", None)] {
            let files = [("/cg/memory.limit_in_bytes", text)];
            assert_eq!(limit("1:cpu:/\n4:memory:/docker/x\n", ("/docker/x", "cgroup"), &files), expected);
        }
    }
}
