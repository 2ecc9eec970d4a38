//! A metadata log that may lack what this voter once acknowledged: it was begun in this directory, the directory is a
//! copy or a snapshot that was put back, or the voter has run with another directory meanwhile. A voter with such a log votes with care
//! (`newcomer` in `core::raft`) until it has everything that its leader has committed.
//!
//! | file in the log's folder | contents |
//! |---|---|
//! | `.milena_home` | the identity of `meta.properties`, which a copy of the directory does not share |
//! | `.milena_new_log` | empty; there while the log may lack something |
//!
//! Every other log directory has the `.milena_home` of the last run, which shows a volume that was not mounted in that run.
//!
//! A cluster whose disks were all restored from copies elects a leader once all of its voters are there.

use std::io;
use std::path::Path;

use anyhow::Context as _;
use milena_storage::{Disk, may_be_snapshot};

use crate::config::Config;

const HOME: &str = ".milena_home";
const MARK: &str = ".milena_new_log";
const META_PROPERTIES: &str = "meta.properties";

/// Marks the log if it holds no segment yet, or is not the log of the last run. To be called before the log is opened.
pub(super) fn mark_if_new(disk: &dyn Disk, config: &Config, folder: &Path) -> anyhow::Result<()> {
    let entries = match disk.list(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries.with_context(|| format!("list {}", folder.display()))?,
    };
    let is_new = !entries.iter().any(|entry| entry.name.ends_with(".log"));
    let home = disk.file_id(&config.metadata_dir.join(META_PROPERTIES)).unwrap_or_default();
    let is_other = |note: &Path| disk.read(note).ok().map(|known| known != home.as_bytes());
    let own = folder.join(HOME);
    let others = config.log_dirs.iter().filter(|dir| **dir != config.metadata_dir).map(|dir| dir.join(HOME));
    let is_put_back = others.clone().chain([own.clone()]).any(|note| is_other(&note) == Some(true))
        || may_be_snapshot(disk, &config.metadata_dir);
    if is_put_back && !is_new {
        let folder = folder.display();
        tracing::warn!(%folder, "the metadata log was put back; this voter waits for what it may lack");
    }
    if is_new || is_put_back {
        disk.create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
        write(disk, &folder.join(MARK), b"")?;
    }
    if is_other(&own) != Some(false) {
        write(disk, &own, home.as_bytes())?;
    }
    for note in others.filter(|note| is_other(note) != Some(false)) {
        // The node runs without a directory of records that has failed.
        if let Err(error) = write(disk, &note, home.as_bytes()) {
            tracing::warn!("{error:#}");
        }
    }
    Ok(())
}

fn write(disk: &dyn Disk, path: &Path, contents: &[u8]) -> anyhow::Result<()> {
    disk.replace(path, contents, true).with_context(|| format!("write {}", path.display()))
}

/// Whether the log is marked. The only voter of a quorum has nobody to catch up with.
pub(super) fn is_marked(disk: &dyn Disk, folder: &Path, voters: usize) -> anyhow::Result<bool> {
    let entries = disk.list(folder).with_context(|| format!("list {}", folder.display()))?;
    let is_marked = entries.iter().any(|entry| entry.name == MARK);
    if is_marked && voters <= 1 {
        unmark(disk, folder)?;
        return Ok(false);
    }
    Ok(is_marked)
}

/// The log has everything.
pub(super) fn unmark(disk: &dyn Disk, folder: &Path) -> anyhow::Result<()> {
    let path = folder.join(MARK);
    disk.remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
    disk.sync_dir(folder).with_context(|| format!("sync {}", folder.display()))
}
