//! Truncation at the end of a log, for a follower that has records that its leader does not have.
//!
//! Segments are removed newest first, and each removal is durable before the next older segment changes. A crash therefore leaves
//! a prefix of the log without gaps. After a truncation, the caller restores its producer state with [`Log::replay`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::{Offset, Timestamp};

use super::append::OFFSET_MAX;
use super::side_files::SideFiles;
use super::{Log, Writer};
use crate::error::{Context as _, StorageError};
use crate::segment::{Indexer, Segment};

impl Log {
    /// Returns the log end offset that [`Log::truncate_to`] would leave. Before truncating, the owner must lower its stored
    /// recovery point to this offset.
    ///
    /// # Errors
    /// Disk errors and `Corrupt`.
    pub fn end_after_truncation(&self, offset: Offset) -> Result<Offset, StorageError> {
        if offset >= self.end_offset() {
            return Ok(self.end_offset());
        }
        let segments = self.segments.load_full();
        match segments.iter().rfind(|segment| segment.base_offset < offset) {
            Some(last) => self.close_unless_transient(|| Ok(last.end_before(offset)?.offset)),
            None if offset < self.first_base_offset() => Ok(offset.min(self.start_offset())),
            None => Ok(offset),
        }
    }

    /// Removes the batch that contains `offset` and all later batches. Returns whether any batch was removed.
    ///
    /// An offset in the remote part empties the log at its start, because the producer state at that offset is unknown.
    ///
    /// # Errors
    /// Disk errors. The change is undone or the log is closed.
    pub fn truncate_to(&self, offset: Offset) -> Result<bool, StorageError> {
        self.truncate(offset, None)
    }

    /// Like [`Log::truncate_to`], but keeps the removed bytes in side files of the time `now`.
    ///
    /// # Errors
    /// The same as [`Log::truncate_to`].
    pub fn truncate_to_side_files(&self, offset: Offset, now: Timestamp) -> Result<bool, StorageError> {
        let mut side_files = SideFiles::new(&*self.disk, &self.dir, now);
        let is_truncated = self.truncate(offset, Some(&mut side_files))?;
        self.or_close(|| side_files.finish()).map(|_| is_truncated)
    }

    fn truncate(
        &self,
        offset: Offset,
        mut side_files: Option<&mut SideFiles<'_>>,
    ) -> Result<bool, StorageError> {
        if offset >= self.end_offset() {
            return Ok(false);
        }
        if offset < self.first_base_offset() {
            if side_files.is_some() {
                self.truncate(self.first_base_offset(), side_files)?;
            }
            return self.truncate_fully(offset.min(self.start_offset())).map(|()| true);
        }
        let _syncs = self.lock_syncs();
        let mut writer = self.lock_to_change()?;
        let segments = self.segments.load_full();
        // Keep the first segment even if it becomes empty, because after a crash only its name records the log end offset.
        let (retained, removed) =
            segments.split_at(segments.partition_point(|segment| segment.base_offset < offset).max(1));
        let last = &retained[retained.len() - 1];
        let end = self.close_unless_transient(|| last.end_before(offset))?;
        assert!(last.base_offset <= offset, "the last kept segment must not begin after the new end");
        debug_assert!(end.offset <= offset, "no batch at or after the offset remains");
        self.close_unless_transient(|| {
            if let Some(side_files) = &mut side_files {
                side_files.copy_tail(last, end.position, true)?;
                self.disk.sync_dir(&self.dir).context("sync directory", &self.dir)?;
            }
            self.leave_wal()
        })?;
        self.or_close(|| {
            let lowers_start = end.offset < self.start_offset();
            self.begin_truncation(&mut writer, end.offset);
            self.pending_start.store(self.start_offset().0, Ordering::Release);
            self.start_offset.fetch_min(end.offset.0, Ordering::AcqRel);
            self.remove_snapshots(end.offset + 1..)?;
            self.publish_segments(retained.to_vec());
            self.remove_from_end(removed, side_files)?;
            last.truncate(end)?;
            self.pending_start.store(0, Ordering::Release);
            writer.indexer = Some(Indexer::at_end(last, end.position)?.0);
            self.truncate_epochs(&mut writer, end.offset)?;
            if lowers_start {
                self.store_current_start(&writer)?;
            }
            self.check_truncated(end.offset);
            Ok(true)
        })
    }

    /// Removes all batches, epochs and producer snapshots. The next record gets `offset`.
    ///
    /// # Errors
    /// `OutOfRange` for a negative or too large offset. Disk errors, after which the log is unchanged or closed.
    pub fn truncate_fully(&self, offset: Offset) -> Result<(), StorageError> {
        self.lock_and_empty_at(offset, None)
    }

    pub(super) fn lock_and_empty_at(
        &self,
        offset: Offset,
        side_files: Option<&mut SideFiles<'_>>,
    ) -> Result<(), StorageError> {
        if !(Offset::ZERO..OFFSET_MAX).contains(&offset) {
            return Err(self.out_of_range(offset));
        }
        let _syncs = self.lock_syncs();
        let mut writer = self.lock_to_change()?;
        self.empty_at(&mut writer, offset, side_files)
    }

    /// Implements [`Log::truncate_fully`]. The caller must hold the sync lock.
    pub(super) fn empty_at(
        &self,
        writer: &mut Writer,
        offset: Offset,
        side_files: Option<&mut SideFiles<'_>>,
    ) -> Result<(), StorageError> {
        self.close_unless_transient(|| self.leave_wal())?;
        let emptied = self.or_close(|| {
            self.sync_topic_id_once(writer)?;
            self.begin_truncation(writer, offset);
            self.remove_snapshots(..)?;
            self.truncate_epochs(writer, Offset(i64::MIN))?;
            self.remove_from_end(&self.segments.load_full(), side_files)?;
            // Store the start while no segment exists. Otherwise a crash could leave a remote part between the two starts.
            self.store_start(writer, offset, offset)?;
            self.create_only_segment(writer, offset, offset)
        });
        // The start falls after the first segment does, so that readers see no remote part. It also falls after an error,
        // because the owner can still store it in a checkpoint.
        self.start_offset.fetch_min(offset.0, Ordering::AcqRel);
        emptied.inspect(|()| self.check_truncated(offset))
    }

    fn check_truncated(&self, end: Offset) {
        debug_assert!(self.start_offset() <= end, "the log start is within the log");
        debug_assert!(
            self.durable_end().max(self.recovery_point()) <= end,
            "removed records are not durable"
        );
        debug_assert!(self.epochs().iter().all(|it| it.start_offset < end), "removed records have no epoch");
        debug_assert!(self.snapshots.lock().last() <= Some(&end), "no snapshot has removed records");
    }

    /// Creates an empty segment, after the files of all other segments were removed. Raises the log start to `start` before
    /// readers see the segment.
    pub(super) fn create_only_segment(
        &self,
        writer: &mut Writer,
        start: Offset,
        offset: Offset,
    ) -> Result<(), StorageError> {
        debug_assert!(start <= offset, "an empty log does not start after its end");
        self.store_first_base(offset)?;
        let segment = Segment::create(&*self.disk, &self.dir, offset, None)?;
        self.start_offset.fetch_max(start.0, Ordering::AcqRel);
        self.publish_segments(vec![Arc::new(segment)]);
        writer.indexer = Some(Indexer::default());
        Ok(())
    }

    fn begin_truncation(&self, writer: &mut Writer, end: Offset) {
        assert!(!self.wal.has_token(), "the WAL cannot restore truncated records");
        debug_assert!(self.syncs.try_lock().is_none(), "a truncation holds the sync lock");
        writer.transactions = None;
        self.truncations.fetch_add(1, Ordering::AcqRel);
        self.names_changed.fetch_add(1, Ordering::AcqRel);
        for offset in [&self.durable_end, &self.recovery_point] {
            offset.fetch_min(end.0, Ordering::AcqRel);
        }
    }

    pub(super) fn remove_from_end(
        &self,
        removed: &[Arc<Segment>],
        mut side_files: Option<&mut SideFiles<'_>>,
    ) -> Result<(), StorageError> {
        for segment in removed.iter().rev() {
            if let Some(side_files) = &mut side_files {
                segment.sync()?;
                side_files.take_segment(segment.base_offset, segment.end().position.into())?;
            } else {
                segment.remove(&*self.disk)?;
            }
            self.disk.sync_dir(&self.dir).context("sync directory", &self.dir)?;
        }
        Ok(())
    }
}
