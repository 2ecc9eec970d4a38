//! Download of a snapshot from the leader. Chunks are written to a temporary file, which is renamed when it is complete.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use milena_core::metadata::MetadataImage;
use milena_core::raft::{LogEnd, SnapshotChunk};
use milena_core::remote::Timeline;
use milena_storage::disk::Open;
use milena_storage::{Disk, DiskFile};

use super::log::{MetadataLog, load};
use super::snapshots::WrittenSnapshot;
use super::{registration, snapshot};

/// The extension of a partial download. Both Milena and Apache Kafka remove `.checkpoint.part` files at startup.
pub(super) const EXTENSION: &str = "fetched.checkpoint.part";

/// A snapshot download in progress.
#[derive(Debug)]
pub(super) struct Download {
    id: LogEnd,
    partial: PathBuf,
    file: Arc<dyn DiskFile>,
}

impl Download {
    /// Writes a chunk. Returns the snapshot once it is complete and synced to disk. A snapshot of another timeline than
    /// `replaced` fails before it gets its name, because the next start would use it instead of the log.
    pub(super) fn write_chunk(
        current: &mut Option<Self>,
        disk: &dyn Disk,
        log: &MetadataLog,
        replaced: &MetadataImage,
        chunk: &SnapshotChunk,
    ) -> anyhow::Result<Option<WrittenSnapshot>> {
        let path = log.snapshots.path(chunk.id);
        if chunk.position == 0 || current.as_ref().is_none_or(|download| download.id != chunk.id) {
            let partial = path.with_extension(EXTENSION);
            let file = disk.open(&partial, Open::Create).context("create a snapshot file")?;
            file.set_len(0)?;
            *current = Some(Self { id: chunk.id, partial, file });
        }
        let Some(download) = current.as_ref() else { return Ok(None) };
        download.file.write_all_at(&[&chunk.bytes], chunk.position).context("write a snapshot")?;
        if !chunk.is_last() {
            return Ok(None);
        }
        download.file.sync()?;
        let whole =
            snapshot::read(disk, &download.partial)?.context("the downloaded snapshot file is missing")?;
        if Timeline::of(replaced).is_some() {
            registration::check_timeline(replaced, load(&whole, chunk.id.offset)?.published())?;
        }
        disk.rename(&download.partial, &path)?;
        disk.sync_dir(path.parent().unwrap_or(&path))?;
        *current = None;
        tracing::info!(snapshot = %path.display(), size_bytes = chunk.size, "fetched a metadata snapshot");
        Ok(Some(WrittenSnapshot {
            id: chunk.id,
            size_bytes: chunk.size,
            last_contained: whole.last_contained,
        }))
    }
}
