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

/// How long and how much a log keeps; `None` is without bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Retention {
    /// `retention.ms`, by the largest timestamp of a segment.
    pub age_ms_max: Option<i64>,
    /// `retention.bytes`: segments go while what remains is at least this.
    pub bytes_max: Option<u64>,
}

impl Log {
    /// Begins a new segment if `retention` keeps none of the present ones, so that [`Log::delete_old`] can delete them all.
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
                // A full disk has no space for the snapshot before the segments are gone.
                Err(error) if error.is_full() && !self.is_closed() => {
                    self.roll(&mut writer, end.offset, now, &())
                }
                rolled => rolled,
            }
            .map(drop)
        })
    }

    /// Deletes the oldest finished segments that `retention` no longer keeps, but none that reaches beyond
    /// `high_watermark`. Returns their number.
    ///
    /// # Errors
    /// Disk errors. The log is closed if the files of a segment remain under their names.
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
        // Large files take time to remove, and appends do not wait for that.
        self.remove(&removed).map(|()| removed.len())
    }

    /// The number of oldest segments that `retention` does not keep. As in Kafka, the size limit applies first.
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
        if let Some(age_ms_max) = retention.age_ms_max {
            while count < committed
                && segments[count].largest_timestamp()?.is_some_and(|at| now.ms_since(at) > age_ms_max)
            {
                count += 1;
            }
        }
        Ok(count)
    }

    /// Moves the log start up to `offset` and deletes segments that lie below it entirely.
    ///
    /// # Errors
    /// `OutOfRange` beyond the end, and as [`Log::delete_old`].
    pub fn advance_start(&self, offset: Offset) -> Result<(), StorageError> {
        let removed = {
            let mut writer = self.lock_to_change()?;
            if offset > self.end_offset() {
                return Err(self.out_of_range(offset));
            }
            self.start_offset.fetch_max(offset.0, Ordering::AcqRel);
            self.unlist_first(&mut writer, index_of(&self.segments.load(), offset))
        };
        self.remove(&removed)
    }

    /// Takes the first `count` segments out of the list. The caller removes their files.
    fn unlist_first(&self, writer: &mut Writer, count: usize) -> Vec<Arc<Segment>> {
        let segments = self.segments.load_full();
        let (removed, kept) = segments.split_at(count);
        self.start_offset.fetch_max(kept[0].base_offset.0, Ordering::AcqRel);
        if !removed.is_empty() {
            self.segments.store(Arc::new(kept.to_vec()));
        }
        self.trim_epochs(writer, self.start_offset());
        removed.to_vec()
    }

    fn remove(&self, segments: &[Arc<Segment>]) -> Result<(), StorageError> {
        if segments.is_empty() {
            return Ok(());
        }
        self.or_close(|| self.condemn(segments))?;
        self.names_changed.fetch_add(1, Ordering::AcqRel);
        self.sweep_unless_delayed()?;
        self.close_unless_transient(|| self.remove_snapshots(..self.first_base_offset()))
    }
}
