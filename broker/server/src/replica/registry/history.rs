//! `.milena_history`: the metadata history to which the logs of a directory belong. All calls block.
//!
//! The metadata log can be on another volume, which is empty, old or not mounted. Recovery would then move logs aside, or use
//! their leader epochs again. The file has one line: the end of the history, a space, and its activations.

use std::io;

use anyhow::{Context as _, bail};
use milena_core::metadata::MetadataImage;
use milena_core::metadata::history::MetadataHistory;
use milena_protocol::Offset;
use milena_storage::StorageError;

use super::{Inner, LogDir, Partitions};

const NAME: &str = ".milena_history";
/// Follows the line once a start has rejected the directory.
const REJECTED: &str = "rejected";

impl Partitions {
    /// Assigns all directories to the history of `image`. Fails if one has logs of another history.
    pub(crate) fn join_history(&self, image: &MetadataImage) -> anyhow::Result<()> {
        let (inner, history, mut unused) = (&self.0, MetadataHistory::of(image), Vec::new());
        for dir in inner.dirs.online() {
            let Some((other, was_rejected)) = inner.or_fail(dir, inner.read_history(dir))?.flatten() else {
                continue;
            };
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
                     a copy and empty it; only to copy its records to new topics, delete its file {NAME}; see \
                     docs/operations/recover-a-node.md",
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
    /// Also returns whether a start has rejected the directory.
    fn read_history(&self, dir: &LogDir) -> anyhow::Result<Option<(MetadataHistory, bool)>> {
        let path = dir.path.join(NAME);
        let bytes = match self.disk.read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|source| StorageError::Io { action: "read", path, source })?,
        };
        Ok(parse(&bytes))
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

fn parse(bytes: &[u8]) -> Option<(MetadataHistory, bool)> {
    let (line, suffix) = str::from_utf8(bytes).ok()?.split_once('\n')?;
    let (end, activations) = line.split_once(' ')?;
    Some((MetadataHistory::parse(activations, Offset(end.parse().ok()?)), suffix == REJECTED))
}
