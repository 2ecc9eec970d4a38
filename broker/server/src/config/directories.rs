//! Parses the log directories and the metadata log directory.
//!
//! Each directory may appear only once in the result, because the broker would otherwise try to lock it twice. As in Apache
//! Kafka, a repeated identical name is ignored. Different names for the same directory, such as another spelling or a symlink,
//! are rejected.

use std::path::{Component, Path, PathBuf};

use anyhow::bail;
use milena_core::config::Properties;
use milena_core::config::broker::quorum;

/// Parses `log.dirs` or `log.dir`. The result is not empty and has no duplicates.
pub(super) fn parse_log_dirs(properties: &Properties) -> anyhow::Result<Vec<PathBuf>> {
    let key = properties.log_dirs_key();
    let mut directories: Vec<(&str, PathBuf)> = Vec::new();
    for name in properties.list(key) {
        let resolved = resolve_path(Path::new(name));
        match directories.iter().find(|(_, other)| *other == resolved) {
            Some((other, _)) if *other == name => {}
            Some((other, _)) => bail!(
                "Invalid value {} for configuration {}: {other} and {name} are one directory, remove one of them",
                properties.text(key).unwrap_or_default(),
                key.name
            ),
            None => directories.push((name, resolved)),
        }
    }
    Ok(directories.into_iter().map(|(name, _)| PathBuf::from(name)).collect())
}

/// Returns `metadata.log.dir`. If it is one of the log directories, returns the name that it has in `log_dirs`.
pub(super) fn parse_metadata_dir(properties: &Properties, log_dirs: &[PathBuf]) -> PathBuf {
    let Some(name) = properties.text(&quorum::METADATA_LOG_DIR).filter(|name| !name.is_empty()) else {
        return log_dirs[0].clone();
    };
    let resolved = resolve_path(Path::new(name));
    log_dirs
        .iter()
        .find(|directory| resolve_path(directory) == resolved)
        .cloned()
        .unwrap_or_else(|| name.into())
}

/// Returns the absolute path of a directory that may not exist yet. Symlinks in the existing part of the path are resolved.
fn resolve_path(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let existing = absolute.ancestors().find_map(|parent| Some((parent, parent.canonicalize().ok()?)));
    let Some((parent, mut resolved)) = existing else { return absolute };
    for component in absolute.strip_prefix(parent).into_iter().flat_map(Path::components) {
        match component {
            Component::ParentDir => drop(resolved.pop()),
            component => resolved.push(component),
        }
    }
    resolved
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directories(value: &str) -> Result<Vec<PathBuf>, String> {
        let mut properties = Properties::default();
        properties.set("log.dirs", value).map_err(|error| error.0)?;
        parse_log_dirs(&properties).map_err(|error| error.to_string())
    }

    #[test]
    fn each_directory_is_named_once() {
        let dir = tempfile::tempdir().unwrap();
        let real = dir.path().join("real");
        std::fs::create_dir(&real).unwrap();
        std::os::unix::fs::symlink(&real, dir.path().join("link")).unwrap();
        let root = dir.path().display();
        let paths = |names: &[&str]| Ok(names.iter().map(|name| dir.path().join(name)).collect::<Vec<_>>());
        assert_eq!(directories(&format!("{root}/a , {root}/b ")), paths(&["a", "b"]));
        assert_eq!(directories(&format!("{root}/a,{root}/a")), paths(&["a"]));
        for (one, other) in [("a", "a/"), ("a", "b/../a"), ("real", "link"), ("real/new", "link/./new")] {
            let error = directories(&format!("{root}/{one},{root}/{other}")).expect_err(other);
            assert!(error.contains(&format!("{root}/{one} and {root}/{other} are one directory")), "{error}");
        }
        assert!(
            directories(&format!("{root}/a,"))
                .expect_err("an empty entry must be rejected")
                .contains("An entry is empty")
        );
    }

    #[test]
    fn metadata_log_is_in_the_first_directory_unless_configured() {
        let mut properties = Properties::default();
        let log_dirs = [PathBuf::from("/a"), PathBuf::from("/b")];
        assert_eq!(parse_metadata_dir(&properties, &log_dirs), Path::new("/a"));
        for (value, expected) in [("", "/a"), ("/b/ ", "/b"), ("/c/../b", "/b"), ("/m", "/m")] {
            properties.set("metadata.log.dir", value).unwrap();
            assert_eq!(parse_metadata_dir(&properties, &log_dirs), Path::new(expected), "{value}");
        }
    }
}
