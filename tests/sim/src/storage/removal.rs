//! The conditions under which a broker may remove an acknowledged record.
//!
//! | cause | condition |
//! |---|---|
//! | `retention.ms` | the record is older than this limit, according to the clock that was furthest ahead on any broker |
//! | `retention.bytes` | at least that many bytes can follow the record's batch in the log |
//! | DeleteRecords | a request for a higher offset was still pending when the record was sent, or was sent later |
//! | compaction | its transaction is not committed, or a later record of its key can be committed |
//!
//! `delete.retention.ms` is longer than a run, so tombstones and transaction markers are never removed.

use milena_protocol::Timestamp;

use super::fetched::RecordId;
use super::model::{Log, Model, Outcome, State};
use crate::clock;

/// The size of a batch with a transaction marker.
const MARKER_BYTES: u64 = 78;
/// Maximum number of markers in a log above the highest high watermark that clients have seen.
const UNSEEN_MARKERS_MAX: u64 = 4;

/// A reason why the log start offset may advance past a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Age,
    Size,
    Request,
}

/// A DeleteRecords request. It identifies its topic by name, so until its response arrives it can affect a later topic with that
/// name.
#[derive(Debug)]
pub(super) struct DeleteRequest {
    topic: String,
    offset: i64,
    responded_at: Option<Timestamp>,
}

impl Model {
    /// Records a DeleteRecords request before it is sent. Returns its index.
    pub(super) fn delete_requested(&self, topic: &str, offset: i64) -> usize {
        let requests = &mut self.state.borrow_mut().delete_requests;
        requests.push(DeleteRequest { topic: topic.to_owned(), offset, responded_at: None });
        requests.len() - 1
    }

    pub(super) fn delete_responded(&self, request: usize) {
        self.state.borrow_mut().delete_requests[request].responded_at = Some(clock::now());
    }
}

impl State {
    /// Returns every reason that allows the log start offset to be above `offset` now.
    pub(super) fn reasons_to_delete(&self, log: &Log, offset: i64, record: RecordId) -> Vec<Reason> {
        let sent_ms = self.batches[record.batch].timestamp_ms;
        let is_old =
            log.topic.retention_ms.is_some_and(|limit| self.age_ms_max(record) > limit.cast_signed());
        let is_excess =
            log.topic.retention_bytes.is_some_and(|limit| self.bytes_after_max(log, offset, record) >= limit);
        let is_requested = self.delete_requests.iter().any(|request| {
            let is_in_time = request.responded_at.is_none_or(|responded_at| responded_at.0 >= sent_ms);
            request.topic == log.topic.name && request.offset > offset && is_in_time
        });
        let reasons = [(is_old, Reason::Age), (is_excess, Reason::Size), (is_requested, Reason::Request)];
        reasons.into_iter().filter_map(|(applies, reason)| applies.then_some(reason)).collect()
    }

    /// Returns true if the cleaner may have removed a record. A batch with an unknown offset may be later than any record; the
    /// final verification does not allow for that.
    pub(super) fn may_be_compacted(&self, log: &Log, offset: i64, record: RecordId) -> bool {
        let key = self.key(record);
        let can_commit = |batch: usize| self.outcome(batch) != Outcome::NotCommitted;
        let replaces = |later: &RecordId| self.key(*later) == key && can_commit(later.batch);
        log.topic.compacts
            && (self.outcome(record.batch) != Outcome::Committed
                || log.known.range(offset + 1..).any(|(_, later)| replaces(later))
                || log
                    .unplaced
                    .iter()
                    .any(|batch| self.batches[*batch].keys.contains(&key) && can_commit(*batch)))
    }

    /// Describes the values that [`State::reasons_to_delete`] uses, for a violation message.
    pub(super) fn describe_limits(&self, log: &Log, offset: i64, record: RecordId) -> String {
        format!(
            "age at most {} ms, retention.ms {:?}; at most {} bytes follow, retention.bytes {:?}",
            self.age_ms_max(record),
            log.topic.retention_ms,
            self.bytes_after_max(log, offset, record),
            log.topic.retention_bytes
        )
    }

    fn age_ms_max(&self, record: RecordId) -> i64 {
        clock::now().0 + self.skew_ms_max - self.batches[record.batch].timestamp_ms
    }

    /// Returns an upper bound on the bytes that any replica holds after the batch of `record`: known batches, batches that may
    /// have been appended, a marker for each remaining offset, and the footers of chunks.
    fn bytes_after_max(&self, log: &Log, offset: i64, record: RecordId) -> u64 {
        let (mut bytes, mut records, mut end, mut last_batch) = (0, 0, offset + 1, record.batch);
        for (later_offset, later) in log.known.range(offset + 1..) {
            if later.batch != last_batch || later.index == 0 {
                bytes += self.batches[later.batch].size_bytes;
            }
            (records, end, last_batch) = (records + 1, later_offset + 1, later.batch);
        }
        let unplaced: u64 = log.unplaced.iter().map(|batch| self.batches[*batch].size_bytes).sum();
        let other_offsets = (end.max(log.high_watermark) - (offset + 1) - records).cast_unsigned();
        let unseen = if self.transactions.is_empty() { 0 } else { UNSEEN_MARKERS_MAX };
        let topic_id = self.batches[record.batch].topic_id;
        let footers = if log.topic.is_tiered { self.uploads.footer_bytes_after(topic_id, offset) } else { 0 };
        bytes + unplaced + footers + (other_offsets + unseen) * MARKER_BYTES
    }
}
