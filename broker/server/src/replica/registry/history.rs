//! `.milena_history`: the metadata history to which the logs of a directory belong. All calls block.
//!
//! The metadata log can be on another volume, which is empty, old or not mounted. Recovery would then move logs aside, or use
//! their leader epochs again. The file has one line: the end of the history, a space, and its activations.

use std::io;

use anyhow::{Context as _, ensure};
use milena_core::metadata::MetadataImage;
use milena_core::metadata::history::MetadataHistory;
use milena_protocol::Offset;
use milena_storage::StorageError;

use super::{Inner, LogDir, Partitions};

const NAME: &str = ".milena_history";

impl Partitions {
    /// Assigns all directories to the history of `image`. Fails without a change if one has logs of another history.
    pub(crate) fn join_history(&self, image: &MetadataImage) -> anyhow::Result<()> {
        let (inner, history, mut unused) = (&self.0, MetadataHistory::of(image), Vec::new());
        for dir in inner.dirs.online() {
            let stored = inner.or_fail(dir, inner.read_history(dir))?.flatten();
            let Some(other) = stored.filter(|it| it.conflicts_with(&history)) else { continue };
            let Some(logs) = inner.or_fail(dir, inner.logs_in(dir))? else { continue };
            ensure!(
                logs.is_empty(),
                "{} has logs of another metadata history ({other}) than the cluster ({history}); if a volume is not mounted or \
                 is an old copy, correct that; if it has logs from before the restore or rollback that you intended, keep a copy \
                 and empty it; to use its logs anyway, delete its file {NAME}; see docs/operations/recover-a-node.md",
                dir.path.display()
            );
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
    fn read_history(&self, dir: &LogDir) -> anyhow::Result<Option<MetadataHistory>> {
        let path = dir.path.join(NAME);
        let bytes = match self.disk.read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|source| StorageError::Io { action: "read", path, source })?,
        };
        let fields = str::from_utf8(&bytes).ok().and_then(|text| text.strip_suffix('\n')?.split_once(' '));
        Ok(fields.and_then(|(end, activations)| {
            Some(MetadataHistory::parse(activations, Offset(end.parse().ok()?)))
        }))
    }

    /// Writes the file if the partitions have changed. Without space or a file descriptor, leaves that to a later call.
    pub(super) fn store_history(&self, dir: &LogDir, image: &MetadataImage) -> Result<(), StorageError> {
        let mut stored = dir.stored_history.lock();
        let is_changed = stored.as_ref().is_none_or(|it| !it.shares_partitions_with(image));
        let Some(history) = is_changed.then(|| MetadataHistory::of(image)).filter(|it| it.last().is_some())
        else {
            return Ok(());
        };
        let line = format!("{} {}\n", history.end, history.encode());
        match self.disk.replace(&dir.path.join(NAME), line.as_bytes(), true) {
            Err(error) if error.is_full() || error.is_out_of_files() => Ok(()),
            written => written.map(|()| *stored = Some(image.clone())),
        }
    }
}
