//! `.milena_history`: the metadata history to which the logs of a directory belong. All calls block.
//!
//! The metadata log can be on another volume, which is empty, old or not mounted. Recovery would then move logs aside, or use
//! their leader epochs again. The file has one line: the end of the history, a space, and its activations.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use milena_core::metadata::MetadataImage;
use milena_core::metadata::directory::UNASSIGNED;
use milena_core::metadata::history::MetadataHistory;
use milena_core::remote::is_importing;
use milena_protocol::Offset;
use milena_storage::dir::read_optional;
use milena_storage::{Disk, PartitionKey, StorageError};

use super::{Inner, LogDir, Partitions};

pub(crate) const NAME: &str = ".milena_history";
/// Follows the line once a start has rejected the directory.
const REJECTED: &str = "rejected";

impl Partitions {
    /// Assigns all directories to the history of `image`. Fails if one has logs of another history.
    pub(crate) fn join_history(&self, image: &MetadataImage) -> anyhow::Result<()> {
        let (inner, history, mut unused) = (&self.0, MetadataHistory::of(image), Vec::new());
        for dir in inner.dirs.online() {
            let Some(stored) = inner.or_fail(dir, read(&*inner.disk, &dir.path))? else { continue };
            let Some(stored) = stored else {
                inner.check_is_not_before_restore(dir, image)?;
                continue;
            };
            let Some((other, was_rejected)) = parse(&stored) else { continue };
            // Each start of the only voter adds an activation. A restart loop thus removes the one that shows the conflict.
            let is_still_rejected = was_rejected && !other.position().is_some_and(|it| history.contains(it));
            if !is_still_rejected && !other.conflicts_with(&history) {
                continue;
            }
            let Some(logs) = inner.or_fail(dir, inner.logs_in(dir))? else { continue };
            if !logs.is_empty() {
                inner.write_history(dir, &other, REJECTED)?;
                bail!(
                    "{} has logs of another metadata history ({other}) than the cluster ({history}); if a volume is not mounted \
                     or is an old copy, correct that; if it has logs from before the restore or rollback that you intended, keep \
                     a copy and empty it; only to copy its records to new topics, run: milena recover current",
                    dir.path.display()
                );
            }
            unused.push(dir);
        }
        // On a full disk, the next step would leave the old file.
        for dir in unused {
            inner.or_fail(
                dir,
                inner.disk.remove_file(&dir.path.join(NAME)).with_context(|| format!("remove {NAME}")),
            )?;
        }
        for dir in inner.dirs.online() {
            inner.or_fail(dir, inner.store_history(dir, image).map_err(Into::into))?;
        }
        Ok(())
    }
}

impl Inner {
    /// A restore keeps the topic ids and can keep the cluster id. Without a history, a log is from before the restore if the restore
    /// still runs, or if this broker has not had the replica since.
    fn check_is_not_before_restore(&self, dir: &LogDir, image: &MetadataImage) -> anyhow::Result<()> {
        let is_old = |key: &PartitionKey| {
            is_importing(image)
                || image
                    .partition(&key.topic, key.index)
                    .is_some_and(|it| it.directory(self.node_id) == Some(UNASSIGNED))
                    && self.topic_config(image, &key.topic).restored_at.is_some()
        };
        ensure!(
            !self.or_fail(dir, self.logs_in(dir))?.is_some_and(|logs| logs.iter().any(is_old)),
            "the cluster was restored from a backup, but {} has logs from before the restore; they can have records that the \
             backup lacks, so keep a copy, and start this broker with empty log and metadata directories; if this broker has \
             written them since the restore, run: milena recover current",
            dir.path.display()
        );
        Ok(())
    }

    /// Writes the file if the partitions have changed. Without space or a file descriptor, leaves that to a later call.
    pub(super) fn store_history(&self, dir: &LogDir, image: &MetadataImage) -> Result<(), StorageError> {
        let mut stored = dir.stored_history.lock();
        let is_changed = stored.as_ref().is_none_or(|it| !it.shares_partitions_with(image));
        let Some(history) = is_changed.then(|| MetadataHistory::of(image)).filter(|it| it.last().is_some())
        else {
            return Ok(());
        };
        if self.write_history(dir, &history, "")? {
            *stored = Some(image.clone());
        }
        Ok(())
    }

    /// Returns false if there is no space or no file descriptor.
    fn write_history(
        &self,
        dir: &LogDir,
        history: &MetadataHistory,
        suffix: &str,
    ) -> Result<bool, StorageError> {
        let text = format!("{} {}\n{suffix}", history.end, history.encode());
        match self.disk.replace(&dir.path.join(NAME), text.as_bytes(), true) {
            Err(error) if error.is_full() || error.is_out_of_files() => Ok(false),
            written => written.map(|()| true),
        }
    }
}

fn read(disk: &dyn Disk, dir: &Path) -> anyhow::Result<Option<Vec<u8>>> {
    Ok(read_optional(disk, &dir.join(NAME))?)
}

/// Returns true if a start has rejected the logs of `dir`.
pub(crate) fn is_foreign(disk: &dyn Disk, dir: &Path) -> anyhow::Result<bool> {
    Ok(read(disk, dir)?.and_then(|it| parse(&it)).is_some_and(|(_, was_rejected)| was_rejected))
}

/// Also returns whether a start has rejected the directory. An empty file matches any history.
fn parse(bytes: &[u8]) -> Option<(MetadataHistory, bool)> {
    let (line, suffix) = str::from_utf8(bytes).ok()?.split_once('\n')?;
    let (end, activations) = line.split_once(' ')?;
    Some((MetadataHistory::parse(activations, Offset(end.parse().ok()?)), suffix == REJECTED))
}
