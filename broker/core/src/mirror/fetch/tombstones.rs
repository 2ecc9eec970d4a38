//! Decides whether the source's compaction may have removed a tombstone or a marker that a copy needs.
//!
//! The source keeps both for `delete.retention.ms` after it has removed the records that they apply to (KIP-534). That period
//! starts after the copy has read such a record, and after the high watermark has passed the tombstone or the marker. Missing
//! offsets are harmless until the period can have ended. Later, they cannot be distinguished from overwritten records.
//!
//! Record timestamps are not used, because producers choose them, and because they are old during a first copy.

use std::collections::VecDeque;

use milena_protocol::records::RecordBatch;
use milena_protocol::{Offset, Timestamp};

/// A shorter `delete.retention.ms` counts as this value. Otherwise a topic with a value near zero could never be copied.
const RETENTION_MS_MIN: i64 = 60_000;
/// The maximum number of stored high watermarks. They are spread over one retention period.
const SAMPLES_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct TombstoneDeadline {
    /// `None` unless the topic is compacted.
    retention_ms: Option<i64>,
    /// The earliest start of the period for the offsets that are not copied yet. `None` before the first batch.
    since: Option<Timestamp>,
    /// High watermarks above the end of the copy, each with a time at which the source had not passed it.
    samples: VecDeque<(Offset, Timestamp)>,
}

impl TombstoneDeadline {
    pub(super) fn set_retention(&mut self, retention_ms: Option<i64>) {
        self.retention_ms = retention_ms.map(|ms| ms.max(RETENTION_MS_MIN));
    }

    pub(super) fn applies(&self) -> bool {
        self.retention_ms.is_some()
    }

    /// Records that the copy deletes all its records, so that it needs no earlier tombstone.
    pub(super) fn restart(&mut self) {
        *self = Self { retention_ms: self.retention_ms, ..Self::default() };
    }

    /// Records that the copy had batches at this time. Only the first call has an effect.
    pub(super) fn start(&mut self, at: Timestamp) {
        self.since.get_or_insert(at);
    }

    /// Records that the source had not passed `source_end` at the time `at`, and that the copy now ends at `end`.
    pub(super) fn observe(&mut self, at: Timestamp, source_end: Offset, end: Offset) {
        let Some(since) = &mut self.since else { return };
        while let Some((_, time)) = self.samples.front().copied().filter(|(offset, _)| *offset <= end) {
            *since = time.max(*since);
            self.samples.pop_front();
        }
        if source_end <= end {
            *since = at.max(*since);
        } else if let Some(retention_ms) = self.retention_ms
            && self.samples.len() < SAMPLES_MAX
            && self
                .samples
                .back()
                .is_none_or(|(_, last)| at.ms_since(*last) >= retention_ms / SAMPLES_MAX as i64)
        {
            self.samples.push_back((source_end, at));
        }
    }

    /// Returns true if the period can have ended.
    pub(super) fn has_passed(&self, now: Timestamp) -> bool {
        self.since.zip(self.retention_ms).is_some_and(|(since, ms)| now.ms_since(since) >= ms)
    }
}

/// Returns true if an offset between `end` and the end of the last batch has no record.
pub(super) fn lacks_offsets(mut end: Offset, batches: &[RecordBatch]) -> bool {
    batches.iter().map(RecordBatch::header).any(|header| {
        let previous_end = std::mem::replace(&mut end, header.next_offset());
        header.base_offset > previous_end || header.count <= header.last_offset_delta
    })
}
