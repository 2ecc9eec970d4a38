//! Makes a log durable, and advances the recovery point, which limits how much is read after a crash.
//!
//! | call | syncs | advances |
//! |---|---|---|
//! | [`Log::flush`] | records, and the indexes of inactive segments | the durable end; the recovery point to the active segment |
//! | [`Log::checkpoint`] | the active segment's indexes as well | the recovery point to the end |
//!
//! The recovery point covers more than records: after a crash, recovery also trusts the indexes, epochs and producer snapshots
//! below it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use milena_protocol::Offset;

use super::replay::{end_of, next_base};
use super::{Log, epochs};
use crate::error::{Context, StorageError};
use crate::segment::Segment;

impl Log {
    /// Returns the offset below which all records are durable, in their segments or in the [`Wal`](crate::Wal).
    pub fn durable_end(&self) -> Offset {
        Offset(self.durable_end.load(Ordering::Acquire))
    }

    /// Returns the offset at which recovery can start after a crash. The caller stores it and passes it to [`Log::open`].
    pub fn recovery_point(&self) -> Offset {
        Offset(self.recovery_point.load(Ordering::Acquire))
    }

    /// Returns how many bytes of the active segment recovery would have to read after a crash.
    pub fn unchecked_bytes(&self) -> u32 {
        self.segments.load().last().map_or(0, |active| active.unchecked_bytes())
    }

    /// Makes everything that was appended before the call durable.
    ///
    /// # Errors
    /// Disk errors. A failed sync closes the log, and all data that was not yet durable must be treated as lost.
    pub fn flush(&self) -> Result<(), StorageError> {
        self.with_sync_lock(|| self.flush_locked())
    }

    /// Runs `sync` while no other sync of this log runs. After a permanent error, all later calls fail too. The kernel reports a
    /// write error to only one sync, so a second sync could succeed although data was lost.
    pub(super) fn with_sync_lock(
        &self,
        sync: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let _syncs = self.lock_syncs();
        self.check_open()?;
        debug_assert!(self.recovery_point() <= self.durable_end(), "recovery skips only durable records");
        self.close_unless_transient(sync).inspect_err(|error| self.wal.on_error(error))
    }

    pub(super) fn flush_locked(&self) -> Result<(), StorageError> {
        debug_assert!(self.syncs.try_lock().is_none(), "a flush holds the sync lock");
        let (durable, indexed) = (self.durable_end(), self.recovery_point());
        let segments = self.segments.load_full();
        let Some((active, finished)) = segments.split_last() else { return Ok(()) };
        let end = active.end();
        let mut indexes_written = Ok(());
        for (segment, next) in finished.iter().zip(&segments[1..]).filter(|(it, _)| it.end().offset > indexed)
        {
            // The segment's records may already be durable, but its final file length may not be.
            match segment.sync_with_indexes() {
                // Only the recovery point needs the indexes, so the records become durable even on a full disk.
                Err(error) if error.is_full() => {
                    // No sync has failed, but the error may come from opening the segment.
                    segment.sync()?;
                    indexes_written = Err(error);
                }
                synced => synced?,
            }
            segment.renew_seal(Some(next.base_offset))?;
        }
        if end.offset > durable || self.wal.has_token() {
            active.sync()?;
        }
        self.sync_names()?;
        self.wal.on_sync(active.base_offset, end.position);
        self.durable_end.fetch_max(end.offset.0, Ordering::AcqRel);
        indexes_written?;
        if active.base_offset > indexed {
            self.sync_snapshots_and_epochs()?;
            self.recovery_point.fetch_max(active.base_offset.0, Ordering::AcqRel);
        }
        Ok(())
    }

    fn sync_snapshots_and_epochs(&self) -> Result<(), StorageError> {
        self.sync_snapshots(self.recovery_point())?;
        self.sync_epochs()
    }

    /// Syncs a segment that ends at the recovery point, and the snapshot at that offset. [`Log::flush`] skips both. They must
    /// still be durable, because recovery trusts the segment and retention relies on the snapshot.
    pub(super) fn sync_finished(&self, segment: &Segment, next: Offset) -> Result<(), StorageError> {
        segment.sync_with_indexes()?;
        segment.renew_seal(Some(next))?;
        self.sync_snapshots(segment.end().offset)?;
        self.disk.sync_dir(&self.dir).context("sync directory", &self.dir)
    }

    /// Like [`Log::flush`], and also advances the recovery point to the log end at the time of the call.
    ///
    /// # Errors
    /// The same as [`Log::flush`].
    pub fn checkpoint(&self) -> Result<(), StorageError> {
        self.with_sync_lock(|| {
            let (active, end) = {
                let (mut writer, active) = (self.lock(), self.active());
                // Any index entries added after this point belong to later batches.
                writer.indexer(&active)?.index_time(&active);
                active.offsets.write()?;
                active.times.write()?;
                let end = active.end();
                (active, end)
            };
            self.flush_locked()?;
            active.offsets.sync_written()?;
            active.times.sync_written()?;
            active.aborted.sync()?;
            self.sync_snapshots_and_epochs()?;
            let _writer = self.lock();
            if active.end() == end && !Arc::ptr_eq(&active, &self.active()) {
                // The segment was rolled after the flush above. Later flushes would skip it, so sync it here.
                self.sync_finished(&active, end_of(&self.segments.load(), &active).offset)?;
            } else if active.end() == end {
                active.renew_seal(None)?;
            }
            self.recovery_point.fetch_max(end.offset.0, Ordering::AcqRel);
            active.set_checkpointed(end.position);
            Ok(())
        })
    }

    /// Makes everything durable. The log can then be opened as `clean`.
    pub fn close(&self) -> Result<(), StorageError> {
        self.finish()?;
        if !self.was_written() {
            return Ok(());
        }
        let is_empty = self.size_bytes() == 0 && self.segment_count() == 1;
        if is_empty && self.recovery_point() == self.end_offset() {
            return self.flush();
        }
        self.checkpoint()?;
        self.with_sync_lock(|| self.active().sync())
    }

    /// Like [`Log::close`], but only writes the files and does not sync them. A caller with many logs can then sync the whole
    /// disk once and call [`Log::mark_durable`]. Nothing may be appended between the two calls.
    pub fn finish(&self) -> Result<(), StorageError> {
        self.with_sync_lock(|| {
            let (mut writer, active) = (self.lock(), self.active());
            self.write_stale_epochs(&mut writer)?;
            let Some(indexer) = &mut writer.indexer else { return Ok(()) };
            indexer.index_time(&active);
            active.truncate_excess()?;
            let segments = self.segments.load();
            let is_unsynced = |end: Offset| end > self.recovery_point() || end == active.end().offset;
            for segment in segments.iter().filter(|segment| is_unsynced(segment.end().offset)) {
                segment.offsets.write().and_then(|()| segment.offsets.truncate_excess())?;
                segment.times.write().and_then(|()| segment.times.truncate_excess())?;
                segment.aborted.write_buffered()?;
            }
            Ok(())
        })
    }

    /// Records that the whole log is durable. Call it after [`Log::finish`] and a sync of the whole disk.
    pub fn mark_durable(&self) {
        let (segments, was_written) = (self.segments.load(), self.was_written());
        for segment in segments.iter().filter(|it| was_written && it.end().offset >= self.recovery_point()) {
            // The next inspection seals a segment for which this fails.
            segment.renew_seal(next_base(&segments, segment)).ok();
        }
        let end = self.end_offset();
        for point in [&self.durable_end, &self.recovery_point] {
            point.store(end.0, Ordering::Release);
        }
        self.names_synced.store(self.names_changed.load(Ordering::Acquire), Ordering::Release);
        self.epochs_synced.store(self.epochs_changed.load(Ordering::Acquire), Ordering::Release);
    }

    /// Returns whether the log was appended to, truncated or scanned since it was opened as `clean`.
    pub fn was_written(&self) -> bool {
        self.lock().indexer.is_some()
    }

    /// Declares that another log may now reuse this log's directory name. From now on, no flush writes `leader-epoch-checkpoint`,
    /// not even a flush that is already running.
    pub fn retire(&self) {
        let _writer = self.lock();
        self.is_retired.store(true, Ordering::Release);
    }

    /// Returns whether [`Log::retire`] was called. After that, missing files do not mean data loss.
    pub fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    /// Syncs the directory and its parent if files were created or removed. Call it inside [`Log::with_sync_lock`].
    pub(super) fn sync_names(&self) -> Result<(), StorageError> {
        sync_if_changed(&self.names_changed, &self.names_synced, || {
            self.disk.sync_dir(&self.dir).context("sync directory", &self.dir)?;
            match self.dir.parent() {
                Some(parent) => self.disk.sync_dir(parent).context("sync directory", parent),
                None => Ok(()),
            }
        })
    }

    pub(super) fn has_synced_names(&self) -> bool {
        self.names_synced.load(Ordering::Acquire) >= self.names_changed.load(Ordering::Acquire)
    }

    fn sync_epochs(&self) -> Result<(), StorageError> {
        sync_if_changed(&self.epochs_changed, &self.epochs_synced, || {
            // Hold the lock, so that this write cannot overwrite a concurrent change to the file.
            let _writer = self.lock();
            if self.is_retired() {
                return Ok(());
            }
            epochs::save(&*self.disk, &self.dir, &self.epochs.load(), true)
        })
    }
}

/// Runs `sync` if there are changes that no earlier sync has covered. The changes count as durable only if `sync` succeeds.
fn sync_if_changed(
    changed: &AtomicU64,
    synced: &AtomicU64,
    sync: impl FnOnce() -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let change = changed.load(Ordering::Acquire);
    if synced.load(Ordering::Acquire) < change {
        sync()?;
        synced.fetch_max(change, Ordering::AcqRel);
    }
    Ok(())
}
