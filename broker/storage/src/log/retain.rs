//! Deletion at the start of a log: retention and DeleteRecords.
//!
//! Source: `UnifiedLog.deleteOldSegments` of Apache Kafka.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::{Offset, Timestamp};

use super::replay::index_of;
use super::{Log, Writer};
use crate::error::StorageError;
use crate::producers::ProducerState;
use crate::segment::Segment;

/// The retention limits of a log. `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Retention {
    /// `retention.ms`, compared with the largest timestamp of a segment.
    pub age_ms_max: Option<i64>,
    /// `retention.bytes`. A segment is deleted only if at least this many bytes remain afterwards.
    pub bytes_max: Option<u64>,
}

impl Log {
    /// Rolls a new segment if all current segments have expired, so that [`Log::delete_old`] can delete all of them.
    ///
    /// # Errors
    /// Disk errors. The change is undone or the log is closed.
    pub fn roll_if_expired(
        &self,
        now: Timestamp,
        retention: Retention,
        high_watermark: Offset,
        producers: &dyn ProducerState,
    ) -> Result<(), StorageError> {
        let mut writer = self.lock_to_change()?;
        self.close_unless_transient(|| {
            let end = self.active().end();
            if end.position == 0 || self.count_expired(now, retention, high_watermark)? < self.segment_count()
            {
                return Ok(());
            }
            match self.roll(&mut writer, end.offset, now, producers) {
                // A full disk has no space for the producer snapshot until the segments are deleted, so roll without writing a
                // snapshot.
                Err(error) if error.is_full() && !self.is_closed() => {
                    self.roll(&mut writer, end.offset, now, &())
                }
                rolled => rolled,
            }
            .map(drop)
        })
    }

    /// Deletes the oldest inactive segments that have expired, except those that extend past `high_watermark`. Returns the number
    /// of deleted segments.
    ///
    /// # Errors
    /// Disk errors. The log is closed if a segment's files cannot be renamed or removed.
    pub fn delete_old(
        &self,
        now: Timestamp,
        retention: Retention,
        high_watermark: Offset,
    ) -> Result<usize, StorageError> {
        let removed = {
            let mut writer = self.lock_to_change()?;
            let count = self.close_unless_transient(|| self.count_expired(now, retention, high_watermark))?;
            self.unlist_first(&mut writer, count.min(self.segment_count() - 1))
        };
        // Removing large files is slow, so do it without holding the writer lock.
        self.remove(&removed).map(|()| removed.len())
    }

    /// Returns how many of the oldest segments have expired. As in Kafka, the log start offset and the size limit are applied
    /// before the age limit.
    fn count_expired(
        &self,
        now: Timestamp,
        retention: Retention,
        high_watermark: Offset,
    ) -> Result<usize, StorageError> {
        let segments = self.segments.load_full();
        let committed = if self.end_offset() <= high_watermark {
            segments.len()
        } else {
            index_of(&segments, high_watermark)
        };
        let mut left = self.size_bytes();
        let is_excess = |segment: &&Arc<Segment>| {
            left -= u64::from(segment.end().position);
            retention.bytes_max.is_some_and(|max| left >= max)
        };
        let mut count = segments[..committed].iter().take_while(is_excess).count();
        count = count.max(index_of(&segments, self.start_offset()).min(committed));
        if let Some(age_ms_max) = retention.age_ms_max {
            while count < committed
                && segments[count].largest_timestamp()?.is_some_and(|at| now.ms_since(at) > age_ms_max)
            {
                count += 1;
            }
        }
        Ok(count)
    }

    /// Advances the log start offset to `offset`, and deletes the segments that are entirely below it.
    ///
    /// # Errors
    /// `OutOfRange` if `offset` is after the log end. Otherwise the same as [`Log::delete_old`].
    pub fn advance_start(&self, offset: Offset) -> Result<(), StorageError> {
        self.advance_start_keeping(offset, offset)
    }

    /// Like [`Log::advance_start`], but keeps the segments that extend past `kept_from`.
    ///
    /// # Errors
    /// The same as [`Log::advance_start`].
    pub fn advance_start_keeping(&self, offset: Offset, kept_from: Offset) -> Result<(), StorageError> {
        let removed = {
            let mut writer = self.lock_to_change()?;
            if offset > self.end_offset() {
                return Err(self.out_of_range(offset));
            }
            self.start_offset.fetch_max(offset.0, Ordering::AcqRel);
            self.unlist_first(&mut writer, index_of(&self.segments.load(), offset.min(kept_from)))
        };
        self.remove(&removed)
    }

    /// Removes the first `count` segments from the segment list. The caller deletes their files.
    fn unlist_first(&self, writer: &mut Writer, count: usize) -> Vec<Arc<Segment>> {
        let segments = self.segments.load_full();
        let (removed, remaining) = segments.split_at(count);
        self.start_offset.fetch_max(remaining[0].base_offset.0, Ordering::AcqRel);
        if !removed.is_empty() {
            self.segments.store(Arc::new(remaining.to_vec()));
        }
        self.trim_epochs(writer, self.start_offset());
        removed.to_vec()
    }

    fn remove(&self, segments: &[Arc<Segment>]) -> Result<(), StorageError> {
        if segments.is_empty() {
            return Ok(());
        }
        self.or_close(|| self.schedule_deletion(segments))?;
        self.names_changed.fetch_add(1, Ordering::AcqRel);
        self.sweep_unless_delayed()?;
        self.close_unless_transient(|| self.remove_snapshots(..self.first_base_offset()))
    }
}
