//! `.milena_new_log`, an empty file that exists while the metadata log may lack records that this voter has acknowledged. Such a
//! voter restricts its votes (`RecoveringVoter` in `core::raft`) until it has all records that the leader has committed.
//!
//! If all disks of a cluster were restored from copies, the cluster elects a leader once all voters are running. A single
//! voter elects itself at once. It still writes the file, because the quorum can grow while it runs.

use std::io;
use std::path::Path;

use anyhow::Context as _;
use milena_storage::Disk;

use super::format::LogDir;

pub(super) const MARKER_FILE: &str = ".milena_new_log";

/// Writes the file if the log has no segment yet, or may be old. Call it before opening the log.
pub(super) fn mark_if_new(disk: &dyn Disk, dir: &LogDir) -> anyhow::Result<()> {
    let path = &dir.metadata;
    let entries = match disk.list(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries.with_context(|| format!("list {}", path.display()))?,
    };
    if dir.evidence.may_be_old() || !entries.iter().any(|entry| entry.name.ends_with(".log")) {
        disk.create_dir_all(path).with_context(|| format!("create {}", path.display()))?;
        mark(disk, path)?;
    }
    Ok(())
}

/// Creates the marker file.
pub(super) fn mark(disk: &dyn Disk, dir: &Path) -> anyhow::Result<()> {
    Ok(disk.replace(&dir.join(MARKER_FILE), b"", true)?)
}

/// Returns true if the marker file exists.
pub(super) fn is_marked(disk: &dyn Disk, dir: &Path) -> anyhow::Result<bool> {
    let entries = disk.list(dir).with_context(|| format!("list {}", dir.display()))?;
    Ok(entries.iter().any(|entry| entry.name == MARKER_FILE))
}

/// Removes the marker file after the log has caught up.
pub(super) fn unmark(disk: &dyn Disk, dir: &Path) -> anyhow::Result<()> {
    let path = dir.join(MARKER_FILE);
    disk.remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
    disk.sync_dir(dir).with_context(|| format!("sync {}", dir.display()))
}
