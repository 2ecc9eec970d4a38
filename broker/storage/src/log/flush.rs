//! What makes a log durable, and how far a crash makes the next start read.
//!
//! | call | syncs | moves |
//! |---|---|---|
//! | [`Log::flush`] | records; of finished segments the indexes too | the durable end; the recovery point to the active segment |
//! | [`Log::checkpoint`] | the active segment's indexes as well | the recovery point to the end |
//!
//! A recovery point promises more than records: the start after a crash trusts the indexes, epochs and producer
//! snapshots below it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use milena_protocol::Offset;

use super::{Log, epochs};
use crate::error::{Context, StorageError};
use crate::segment::Segment;

impl Log {
    /// The records below are durable.
    pub fn durable_end(&self) -> Offset {
        Offset(self.durable_end.load(Ordering::Acquire))
    }

    /// Where the start after a crash begins to read, if this is given to it.
    pub fn recovery_point(&self) -> Offset {
        Offset(self.recovery_point.load(Ordering::Acquire))
    }

    /// Bytes of the active segment that the start after a crash would have to read.
    pub fn unchecked_bytes(&self) -> u32 {
        self.segments.load().last().map_or(0, |active| active.unchecked_bytes())
    }

    /// Makes everything that was appended before the call durable.
    ///
    /// # Errors
    /// Disk errors. A failed sync closes the log, and what was not durable before must be taken as lost.
    pub fn flush(&self) -> Result<(), StorageError> {
        self.syncing(|| self.flush_alone())
    }

    /// Runs one sync at a time, and none after one that failed: the kernel reports a failed write only to the next sync.
    pub(super) fn syncing(
        &self,
        sync: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let _syncs = self.lock_syncs();
        self.check_open()?;
        self.close_unless_transient(sync)
    }

    fn flush_alone(&self) -> Result<(), StorageError> {
        let (durable, indexed) = (self.durable_end(), self.recovery_point());
        let segments = self.segments.load_full();
        let Some((active, finished)) = segments.split_last() else { return Ok(()) };
        let end = active.end().offset;
        for segment in finished.iter().filter(|segment| segment.end().offset > indexed) {
            // Its records may be durable, but not that the file ends with them.
            segment.sync_with_indexes()?;
        }
        if end > durable {
            active.sync()?;
        }
        self.sync_names()?;
        self.durable_end.fetch_max(end.0, Ordering::AcqRel);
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

    /// Syncs a segment that ends at the recovery point, and the snapshot there. No flush visits them, recovery trusts the
    /// segment, and retention relies on the snapshot.
    pub(super) fn sync_finished(&self, segment: &Segment) -> Result<(), StorageError> {
        segment.sync_with_indexes()?;
        self.sync_snapshots(segment.end().offset)?;
        self.disk.sync_dir(&self.folder).context("sync folder", &self.folder)
    }

    /// [`Log::flush`], and moves the recovery point to the end that the log had when this was called.
    ///
    /// # Errors
    /// As there.
    pub fn checkpoint(&self) -> Result<(), StorageError> {
        self.syncing(|| {
            let (active, end) = {
                let (mut writer, active) = (self.lock(), self.active());
                // Entries that come later are those of later batches.
                writer.indexer(&active)?.index_time(&active);
                active.offsets.write()?;
                active.times.write()?;
                let end = active.end();
                (active, end)
            };
            self.flush_alone()?;
            active.offsets.sync_written()?;
            active.times.sync_written()?;
            active.aborted.sync()?;
            self.sync_snapshots_and_epochs()?;
            let _writer = self.lock();
            if active.end() == end && !Arc::ptr_eq(&active, &self.active()) {
                // The roll came after the flush, and left the segment to a flush that would now skip it.
                self.sync_finished(&active)?;
            }
            self.recovery_point.fetch_max(end.offset.0, Ordering::AcqRel);
            active.set_checkpointed(end.position);
            Ok(())
        })
    }

    /// Makes everything durable. The log can then be opened as `clean`.
    ///
    /// # Errors
    /// Disk errors.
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
        self.syncing(|| self.active().sync())
    }

    /// Writes everything that [`Log::close`] would, and syncs nothing. An owner of many logs then syncs the whole disk and
    /// calls [`Log::mark_durable`]. Nothing may be appended in between.
    ///
    /// # Errors
    /// Disk errors.
    pub fn finish(&self) -> Result<(), StorageError> {
        self.syncing(|| {
            let (mut writer, active) = (self.lock(), self.active());
            self.write_stale_epochs(&mut writer)?;
            let Some(indexer) = &mut writer.indexer else { return Ok(()) };
            indexer.index_time(&active);
            active.cut_excess()?;
            let segments = self.segments.load();
            let is_unsynced = |end: Offset| end > self.recovery_point() || end == active.end().offset;
            for segment in segments.iter().filter(|segment| is_unsynced(segment.end().offset)) {
                segment.offsets.write().and_then(|()| segment.offsets.cut_excess())?;
                segment.times.write().and_then(|()| segment.times.cut_excess())?;
            }
            Ok(())
        })
    }

    /// Takes in that everything is durable: the disk was synced after [`Log::finish`].
    pub fn mark_durable(&self) {
        let end = self.end_offset();
        for point in [&self.durable_end, &self.recovery_point] {
            point.store(end.0, Ordering::Release);
        }
        self.names_synced.store(self.names_changed.load(Ordering::Acquire), Ordering::Release);
        self.epochs_synced.store(self.epochs_changed.load(Ordering::Acquire), Ordering::Release);
    }

    /// Whether anything was appended or removed, or had to be read, since the log was opened as `clean`.
    pub fn was_written(&self) -> bool {
        self.lock().indexer.is_some()
    }

    /// Gives the folder's name up, which may go to another log. A flush that runs or comes later leaves its epochs alone.
    pub fn retire(&self) {
        let _writer = self.lock();
        self.is_retired.store(true, Ordering::Release);
    }

    /// Whether [`Log::retire`] was called. What is missing from then on is no loss.
    pub fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    /// A change counts as durable once its sync has ended well. To be called by [`Log::syncing`].
    pub(super) fn sync_names(&self) -> Result<(), StorageError> {
        once(&self.names_changed, &self.names_synced, || {
            self.disk.sync_dir(&self.folder).context("sync folder", &self.folder)?;
            match self.folder.parent() {
                Some(parent) => self.disk.sync_dir(parent).context("sync folder", parent),
                None => Ok(()),
            }
        })
    }

    fn sync_epochs(&self) -> Result<(), StorageError> {
        once(&self.epochs_changed, &self.epochs_synced, || {
            // A change in between writes the file again, and would be undone.
            let _writer = self.lock();
            if self.is_retired() {
                return Ok(());
            }
            epochs::save(&*self.disk, &self.folder, &self.epochs.load(), true)
        })
    }
}

/// Does `sync` where something changed that no sync has covered.
fn once(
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
