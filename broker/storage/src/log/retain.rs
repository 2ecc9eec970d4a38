//! Deletion at the start of a log: retention and DeleteRecords.
//!
//! Source: `UnifiedLog.deleteOldSegments` of Apache Kafka.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::{Offset, Timestamp};

use super::replay::{end_of, index_of};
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
    /// of deleted segments. If it deletes a segment, it also discards the remote part.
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
            let count = count.min(self.segment_count() - 1);
            let start =
                if count == 0 { self.start_offset() } else { self.segments.load()[count].base_offset };
            assert!(count == 0 || start <= high_watermark, "retention deletes only committed records");
            self.unlist_first(&mut writer, count, start)?
        };
        // Removing large files is slow, so do it without holding the writer lock.
        self.remove(&removed).map(|()| removed.len())
    }

    /// Returns the end of the oldest inactive segments below `limit` that have expired, or the local start if there are none.
    ///
    /// # Errors
    /// Disk errors. A permanent error closes the log.
    pub fn expired_end(
        &self,
        now: Timestamp,
        retention: Retention,
        limit: Offset,
    ) -> Result<Offset, StorageError> {
        let _writer = self.lock_to_change()?;
        let count = self.close_unless_transient(|| self.count_expired(now, retention, limit))?;
        let segments = self.segments.load();
        Ok(segments[count.min(segments.len() - 1)].base_offset.max(self.start_offset()))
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
        let mut count = 0;
        if let Some(max) = retention.bytes_max.filter(|max| self.size_bytes() >= *max) {
            let size = |it: &Arc<Segment>| {
                it.sealed_size().or_else(|error| if self.report(&error) { Ok(0) } else { Err(error) })
            };
            let sizes = segments.iter().map(|it| size(it).map(u64::from)).collect::<Result<Vec<_>, _>>()?;
            let mut left: u64 = sizes.iter().sum();
            let is_excess = |size: &&u64| {
                left -= **size;
                left >= max
            };
            count = sizes[..committed].iter().take_while(is_excess).count();
        }
        count = count.max(index_of(&segments, self.start_offset()).min(committed));
        let Some(age_ms_max) = retention.age_ms_max else { return Ok(count) };
        for (index, segment) in segments.iter().enumerate().take(committed).skip(count) {
            let is_old = || {
                Ok::<_, StorageError>(
                    segment.largest_timestamp()?.is_some_and(|at| now.ms_since(at) > age_ms_max),
                )
            };
            let check = || {
                segment
                    .check_seal(end_of(&segments, segment).offset)
                    .and_then(|()| segment.check_max_timestamp())
            };
            match is_old().and_then(|was_old| Ok(was_old && check().and_then(|()| is_old())?)) {
                Ok(true) => count = index + 1,
                Ok(false) => break,
                // The age of a damaged segment is unknown. If it is not repaired, it expires with a later segment.
                Err(error) if error.is_damage() && segment.findings().is_some() => {}
                Err(error) if self.report(&error) => break,
                Err(error) => return Err(error),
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
            self.unlist_first(&mut writer, index_of(&self.segments.load(), offset.min(kept_from)), offset)?
        };
        self.remove(&removed)
    }

    /// Removes the first `count` segments from the segment list, and raises the log start to `start`. The caller deletes the
    /// files.
    pub(super) fn unlist_first(
        &self,
        writer: &mut Writer,
        count: usize,
        start: Offset,
    ) -> Result<Vec<Arc<Segment>>, StorageError> {
        let segments = self.segments.load_full();
        debug_assert!(start <= self.end_offset().max(self.start_offset()), "the start does not pass the end");
        let (removed, remaining) = segments.split_at(count);
        if count > 0 {
            self.close_unless_transient(|| self.store_first_base(remaining[0].base_offset))?;
        }
        if count > 0 || start > self.start_offset() {
            self.store_start(writer, start.max(self.start_offset()), remaining[0].base_offset)?;
        }
        self.start_offset.fetch_max(start.0, Ordering::AcqRel);
        if !removed.is_empty() {
            self.publish_segments(remaining.to_vec());
        }
        self.trim_epochs(writer, self.start_offset());
        Ok(removed.to_vec())
    }

    pub(super) fn remove(&self, segments: &[Arc<Segment>]) -> Result<(), StorageError> {
        if segments.is_empty() {
            return Ok(());
        }
        self.or_close(|| self.schedule_deletion(segments))?;
        self.names_changed.fetch_add(1, Ordering::AcqRel);
        self.sweep_unless_delayed()?;
        self.close_unless_transient(|| self.remove_snapshots(..self.first_base_offset()))
    }
}
