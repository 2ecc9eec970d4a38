//! Decides when to roll a new segment, and rolls it.
//!
//! A new segment starts at the end offset of the previous segment. This is also true if compaction on the leader left an offset
//! gap before the first batch of the new segment. Such a gap is then inside a segment, so recovery can distinguish it from a gap
//! between segments, where a power loss removed batches. Apache Kafka instead starts the segment at its first batch.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::{Offset, Timestamp};

use super::append::SEGMENT_OFFSETS_MAX;
use super::{AssignedBatch, Log, LogConfig, Writer};
use crate::error::StorageError;
use crate::index::{Entry, OffsetEntry, TimeEntry};
use crate::producers::ProducerState;
use crate::segment::{self, Indexer, Segment, segment_path};

impl Log {
    /// Begins a new segment at the end of the log, unless the active one is empty.
    ///
    /// # Errors
    /// Disk errors. The change is undone or the log is closed.
    pub fn begin_segment(&self, now: Timestamp) -> Result<(), StorageError> {
        self.begin_segment_with(now, &())
    }

    /// Like [`Log::begin_segment`], and writes a snapshot of `producers`.
    ///
    /// # Errors
    /// The same as [`Log::begin_segment`].
    pub fn begin_segment_with(
        &self,
        now: Timestamp,
        producers: &dyn ProducerState,
    ) -> Result<(), StorageError> {
        let mut writer = self.lock_to_change()?;
        let end = self.active().end();
        if end.position > 0 {
            self.close_unless_transient(|| self.roll(&mut writer, end.offset, now, producers))?;
        }
        Ok(())
    }

    /// Returns the base offset of a new segment for `batches`, or `None` if they fit into the active segment.
    pub(super) fn base_of_next_segment(
        &self,
        writer: &Writer,
        active: &Segment,
        batches: &[AssignedBatch<'_>],
        now: Timestamp,
    ) -> Option<Offset> {
        let (first, last, end) = (batches.first()?, batches.last()?, active.end());
        let can_span = |base_offset: Offset| last.end_offset() - base_offset <= SEGMENT_OFFSETS_MAX;
        if !can_span(end.offset) {
            return Some(first.base_offset);
        }
        let age_ms = match writer.indexer.as_ref().and_then(|indexer| indexer.first_timestamp) {
            Some(oldest) if oldest.0 >= 0 => {
                batches.iter().map(|assigned| assigned.batch.header().max_timestamp).max()?.ms_since(oldest)
            }
            _ => now.ms_since(writer.opened),
        };
        let bytes: u64 = batches.iter().map(|assigned| assigned.batch.size_bytes() as u64).sum();
        let index_bytes_max = writer.config.index_bytes_max as usize;
        let is_full = u64::from(end.position) + bytes > u64::from(writer.config.segment_bytes)
            || !can_span(active.base_offset)
            || age_ms > self.age_ms_max(&writer.config, active.base_offset)
            || active.offsets.len() >= index_bytes_max / OffsetEntry::SIZE
            // The time index reserves space for its final entry.
            || active.times.len() + 1 >= index_bytes_max / TimeEntry::SIZE;
        (is_full && end.position > 0).then_some(end.offset)
    }

    /// Returns the maximum age of a segment. Jitter spreads out the rolls of logs that were created at the same time.
    fn age_ms_max(&self, config: &LogConfig, base_offset: Offset) -> i64 {
        let jitter_max = config.segment_jitter_ms.min(config.segment_age_ms_max);
        if jitter_max <= 0 {
            return config.segment_age_ms_max;
        }
        let mut hasher = DefaultHasher::new();
        (&self.dir, base_offset).hash(&mut hasher);
        let jitter = hasher.finish() % jitter_max.cast_unsigned();
        config.segment_age_ms_max - jitter.cast_signed()
    }

    /// Finishes the active segment and begins a new one. The next flush writes the last index entries of the finished segment.
    pub(super) fn roll(
        &self,
        writer: &mut Writer,
        base_offset: Offset,
        now: Timestamp,
        producers: &dyn ProducerState,
    ) -> Result<Arc<Segment>, StorageError> {
        let active = self.active();
        assert!(base_offset >= active.end().offset, "a new segment must not overlap the active one");
        debug_assert!(
            active.end().position > 0 || base_offset > active.base_offset,
            "a new segment does not have the name of an empty one"
        );
        writer.indexer(&active)?.index_time(&active);
        active.truncate_excess()?;
        if self.segment_count() == 1 {
            self.store_first_base(active.base_offset)?;
        }
        if !self.has_snapshot_at(active.end().offset) {
            self.write_snapshot_at(active.end().offset, producers)?;
        }
        if active.end().offset <= self.recovery_point() {
            self.sync_finished(&active, base_offset)?;
        }
        let created = Segment::create(&*self.disk, &self.dir, base_offset, None).map(Arc::new);
        self.names_changed.fetch_add(1, Ordering::AcqRel);
        if created.is_err() {
            // Remove the new segment's files. Otherwise recovery would use their base offset as the end of the active segment.
            self.or_close(|| {
                segment::remove_files(&*self.disk, &segment_path(&self.dir, base_offset, "log"))
            })?;
        }
        let segment = created?;
        let mut segments = self.segments.load_full().to_vec();
        segments.push(segment.clone());
        self.publish_segments(segments);
        (writer.indexer, writer.opened) = (Some(Indexer::default()), now);
        Ok(segment)
    }
}
