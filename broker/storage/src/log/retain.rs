//! Deletes segments at the start of a log, for retention and DeleteRecords. `milena_core::retention` decides which have expired.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::{Offset, SegmentInfo, SegmentTime, Timestamp};

use super::replay::{end_of, index_of, next_base};
use super::{Log, Writer};
use crate::error::StorageError;
use crate::producers::ProducerState;
use crate::segment::Segment;

/// A batch boundary inside the first segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cut {
    /// The base offset of the batch after it.
    pub offset: Offset,
    /// The bytes of the segment before it.
    pub freed_bytes: u64,
    /// The bytes of the segment after it.
    pub copied_bytes: u64,
}

impl Log {
    /// Returns the size of the active segment.
    pub fn active_bytes(&self) -> u64 {
        self.active().end().position.into()
    }

    /// Returns the last boundary inside the first segment after which the log has at least `bytes`.
    ///
    /// # Errors
    /// Disk errors and `Corrupt`.
    pub fn cut_keeping(&self, bytes: u64) -> Result<Option<Cut>, StorageError> {
        let segments = self.segments.load_full();
        let (first, end) = (&segments[0], segments[0].end().position);
        let size: u64 = segments.iter().map(|it| u64::from(it.end().position)).sum();
        let limit = u32::try_from(size.saturating_sub(bytes)).unwrap_or(end).min(end.saturating_sub(1));
        let position = first.last_boundary(0, limit, end)?;
        let next = first.walk(position, end).next().filter(|_| position > 0).transpose()?;
        let (freed_bytes, copied_bytes) = (position.into(), (end - position).into());
        Ok(next.map(|(_, header)| Cut { offset: header.base_offset, freed_bytes, copied_bytes }))
    }

    /// Describes the segments for retention. It reads only the files that can show a record before `cutoff`, or a log of at least
    /// `bytes_max`. A size or a time that could make a segment expire is verified.
    ///
    /// # Errors
    /// Disk errors. A permanent error closes the log.
    pub fn inspect_segments(
        &self,
        cutoff: Option<Timestamp>,
        bytes_max: Option<u64>,
    ) -> Result<Vec<SegmentInfo>, StorageError> {
        let _writer = self.lock_to_change()?;
        let segments = self.segments.load_full();
        let is_large = bytes_max.is_some_and(|max| self.size_bytes() >= max);
        let mut needs_time = true;
        let mut inspect = |segment: &Arc<Segment>| {
            let end = end_of(&segments, segment);
            let size = if is_large { segment.sealed_size() } else { Ok(end.position) };
            let size = size.or_else(|error| if self.report(&error) { Ok(0) } else { Err(error) })?;
            let mut time = SegmentTime::Unknown;
            if let Some(cutoff) = cutoff.filter(|_| {
                needs_time && next_base(&segments, segment).is_none_or(|it| it > self.start_offset())
            }) {
                time = self.time_of(segment, end.offset, cutoff)?;
                needs_time = is_large
                    || time == SegmentTime::Damaged
                    || matches!(time, SegmentTime::At(at) if at < cutoff);
            }
            Ok(SegmentInfo { offsets: segment.base_offset..end.offset, size_bytes: size.into(), time })
        };
        self.close_unless_transient(|| segments.iter().map(&mut inspect).collect())
    }

    fn time_of(
        &self,
        segment: &Arc<Segment>,
        end: Offset,
        cutoff: Timestamp,
    ) -> Result<SegmentTime, StorageError> {
        let read = || {
            if segment.largest_timestamp()?.is_some_and(|at| at < cutoff) {
                segment.check_seal(end).and_then(|()| segment.check_max_timestamp())?;
            }
            segment.largest_timestamp()
        };
        match read() {
            Ok(time) => Ok(time.map_or(SegmentTime::Unknown, SegmentTime::At)),
            Err(error) if error.is_damage() && segment.findings().is_some() => Ok(SegmentTime::Damaged),
            Err(error) if self.report(&error) => Ok(SegmentTime::Unknown),
            Err(error) => Err(error),
        }
    }

    /// Rolls a new segment if the active one has records and the log still ends at `end`. All records can then be deleted.
    ///
    /// # Errors
    /// Disk errors. The change is undone or the log is closed.
    pub fn roll_at(
        &self,
        end: Offset,
        now: Timestamp,
        producers: &dyn ProducerState,
    ) -> Result<(), StorageError> {
        let mut writer = self.lock_to_change()?;
        if self.active().end().position == 0 || self.end_offset() != end {
            return Ok(());
        }
        self.close_unless_transient(|| match self.roll(&mut writer, end, now, producers) {
            // A full disk has no space for the producer snapshot until the segments are deleted, so roll without writing a snapshot.
            Err(error) if error.is_full() && !self.is_closed() => self.roll(&mut writer, end, now, &()),
            rolled => rolled,
        })
        .map(drop)
    }

    /// Deletes the inactive segments that are entirely below `end`, and returns their number. If it deletes a segment, it also
    /// discards the remote part.
    ///
    /// # Errors
    /// Disk errors. The log is closed if a segment's files cannot be renamed or removed.
    pub fn delete_below(&self, end: Offset) -> Result<usize, StorageError> {
        let removed = {
            let mut writer = self.lock_to_change()?;
            let count = index_of(&self.segments.load(), end);
            let start =
                if count == 0 { self.start_offset() } else { self.segments.load()[count].base_offset };
            self.unlist_first(&mut writer, count, start)?
        };
        // Removing large files is slow, so do it without holding the writer lock.
        self.remove(&removed).map(|()| removed.len())
    }

    /// Advances the log start offset to `offset`, and deletes the segments that are entirely below it.
    ///
    /// # Errors
    /// `OutOfRange` if `offset` is after the log end. Otherwise the same as [`Log::delete_below`].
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
