//! Detects a metadata log that may lack records that this voter once acknowledged. This applies if the log is new, if the
//! directory was restored from a copy or a volume snapshot, or if the voter has since run with another directory. Such a voter
//! restricts its votes (`RecoveringVoter` in `core::raft`) until it has all records that the leader has committed.
//!
//! | file in the log's directory | contents |
//! |---|---|
//! | `.milena_home` | the file id of `meta.properties`, which differs in a copy of the directory |
//! | `.milena_new_log` | empty; exists while the log may lack records |
//!
//! Every other log directory holds the `.milena_home` of the last run. This reveals a volume that was not mounted in that run.
//!
//! If all disks of a cluster were restored from copies, it elects a leader once all voters are running.

use std::io;
use std::path::Path;

use anyhow::Context as _;
use milena_storage::{Disk, may_be_snapshot};

use crate::config::Config;

const HOME_FILE: &str = ".milena_home";
const MARKER_FILE: &str = ".milena_new_log";
const META_PROPERTIES: &str = "meta.properties";

/// Writes the marker file if the log has no segment yet or is not the log of the last run. Call it before opening the log.
pub(super) fn mark_if_new(disk: &dyn Disk, config: &Config, directory: &Path) -> anyhow::Result<()> {
    let entries = match disk.list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries.with_context(|| format!("list {}", directory.display()))?,
    };
    let is_new = !entries.iter().any(|entry| entry.name.ends_with(".log"));
    let meta_file_id = disk.file_id(&config.metadata_dir.join(META_PROPERTIES)).unwrap_or_default();
    let is_other = |id_file: &Path| disk.read(id_file).ok().map(|known| known != meta_file_id.as_bytes());
    let own = directory.join(HOME_FILE);
    let others =
        config.log_dirs.iter().filter(|dir| **dir != config.metadata_dir).map(|dir| dir.join(HOME_FILE));
    let is_restored = others.clone().chain([own.clone()]).any(|id_file| is_other(&id_file) == Some(true))
        || may_be_snapshot(disk, &config.metadata_dir);
    if is_restored && !is_new {
        let directory = directory.display();
        tracing::warn!(%directory, "the metadata log was restored from a copy; this voter must catch up on records that it may lack");
    }
    if is_new || is_restored {
        disk.create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
        write(disk, &directory.join(MARKER_FILE), b"")?;
    }
    if is_other(&own) != Some(false) {
        write(disk, &own, meta_file_id.as_bytes())?;
    }
    for id_file in others.filter(|id_file| is_other(id_file) != Some(false)) {
        // A failed partition log directory does not prevent the node from running.
        if let Err(error) = write(disk, &id_file, meta_file_id.as_bytes()) {
            tracing::warn!("{error:#}");
        }
    }
    Ok(())
}

fn write(disk: &dyn Disk, path: &Path, contents: &[u8]) -> anyhow::Result<()> {
    disk.replace(path, contents, true).with_context(|| format!("write {}", path.display()))
}

/// Returns true if the marker file exists. In a single-voter quorum the marker is removed, because there is no other voter to
/// catch up with.
pub(super) fn is_marked(disk: &dyn Disk, dir: &Path, voters: usize) -> anyhow::Result<bool> {
    let entries = disk.list(dir).with_context(|| format!("list {}", dir.display()))?;
    let is_marked = entries.iter().any(|entry| entry.name == MARKER_FILE);
    if is_marked && voters <= 1 {
        unmark(disk, dir)?;
        return Ok(false);
    }
    Ok(is_marked)
}

/// Removes the marker file after the log has caught up.
pub(super) fn unmark(disk: &dyn Disk, dir: &Path) -> anyhow::Result<()> {
    let path = dir.join(MARKER_FILE);
    disk.remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
    disk.sync_dir(dir).with_context(|| format!("sync {}", dir.display()))
}
