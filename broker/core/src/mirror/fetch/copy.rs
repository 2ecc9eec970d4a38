//! The state machine of one mirrored partition.
//!
//! | stage | trigger | next |
//! |---|---|---|
//! | waiting | the backoff ends | reading if the local log end is unknown, otherwise verifying |
//! | reading | the local tail | verifying, which fetches the last copied batch again |
//! | verifying | the same batch, or either side has removed it | copying |
//! | verifying | a compacted batch | comparing |
//! | comparing | equal records | copying |
//! | verifying, comparing, copying | another batch or other records | failed |
//! | copying | a lost marker, missing offsets after the tombstone deadline, or too many open transactions | failed |
//! | verifying, copying | a high watermark below the local end | behind, which fetches at the local end and copies nothing |
//! | behind | the high watermark reaches the local end | verifying |
//! | verifying, copying, behind | OFFSET_OUT_OF_RANGE | listing, which requests the source's log start |
//! | listing | a start above the fetch offset | verifying, from that start |
//! | verifying, copying | the batch at that start begins above the end of the copy | copying, waiting or failed: see `missed` |
//! | listing | any other start, so the source is shorter | waiting, or failed if that is confirmed |
//! | any but failed | another topic id | no leader, or failed if that is confirmed |
//! | any but failed | an error | waiting |
//! | any but failed | another connection, leader or leader epoch | verifying, if the local log end is known |
//!
//! A response without records proves nothing about the offsets above the fetch offset, so it never moves that offset.

use milena_protocol::messages::fetch::PartitionData;
use milena_protocol::records::RecordBatch;
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, Records, Timestamp};

use super::budget::Window;
use super::missed::{MissedOffsets, abort_markers};
use super::tombstones::{TombstoneDeadline, lacks_offsets};
use super::{CopyStatus, OpenTransactions, SILENCE_MS_MAX, Tail, Work, batches};
use crate::mirror::IoError;
use crate::mirror::divergence::{Comparison, Divergence, compare};

const BACKOFF_MS_MIN: i64 = 50;
const BACKOFF_MS_MAX: i64 = 2_000;
/// A broker with stale metadata can report an old topic id, an old epoch or a shorter log. Such a report counts only after this
/// many further Metadata responses have not contradicted it.
const CONFIRMATIONS: u32 = 3;
/// The minimum time between the first report of such a divergence and the failure.
const CONFIRMATION_MS: i64 = 3_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Stage {
    Waiting(Timestamp),
    #[default]
    Reading,
    Verifying,
    Comparing,
    Copying,
    Behind,
    /// Holds the offset that was out of range.
    Listing(Offset),
    Failed(Divergence),
}

/// The leader of a partition in the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) leader: NodeId,
    pub(super) epoch: LeaderEpoch,
}

#[derive(Debug, Clone, Copy)]
struct Unconfirmed {
    cause: Divergence,
    since: Timestamp,
    confirmations: u32,
}

#[derive(Debug, Default)]
pub(super) struct PartitionCopy {
    pub(super) dir: usize,
    /// Tickets up to this number belong to an earlier assignment of the partition.
    pub(super) added_after: u64,
    pub(super) last_ticket: u64,
    /// The number of the last response that had records for this partition.
    pub(super) last_served: u64,
    pub(super) route: Option<Route>,
    pub(super) stage: Stage,
    /// True if the last request to the leader matches the current state. Otherwise its response is ignored.
    pub(super) is_requested: bool,
    /// When the partition was last updated in the fetch session.
    pub(super) requested_at: Timestamp,
    pub(super) tombstone_deadline: TombstoneDeadline,
    /// True if the partition must enter the fetch session again, so that the source reports it even if it is unchanged.
    pub(super) is_new: bool,
    /// The local operation that the last change requires.
    pub(super) work: Option<Work>,
    /// The end of the log after all queued appends.
    tail: Tail,
    is_tail_known: bool,
    /// The open transactions after all queued appends.
    transactions: OpenTransactions,
    /// The start of an open transaction that the source has reported as ended.
    ended_at_source: Option<Offset>,
    window: Window,
    has_own_retention: bool,
    pub(super) missed: MissedOffsets,
    /// The log start that the source listed last. The copy continues there if it ends below.
    first_offset: Offset,
    source_start: Offset,
    applied_start: Offset,
    source_end: Option<Offset>,
    error: Option<String>,
    backoff_ms: i64,
    unconfirmed: Option<Unconfirmed>,
    /// The number of consecutive Metadata responses with a lower epoch than that of `route`.
    older_routes: u32,
}

impl PartitionCopy {
    pub(super) fn new(dir: usize, added_after: u64, has_own_retention: bool) -> Self {
        Self { dir, added_after, has_own_retention, stage: Stage::Waiting(Timestamp(0)), ..Self::default() }
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        self.route.map(|route| route.leader).filter(|leader| *leader != NodeId::NONE)
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(self.stage, Stage::Failed(_))
    }

    /// Returns `None` if the partition must not be fetched now.
    pub(super) fn fetch_offset(&self) -> Option<Offset> {
        match (self.stage, self.tail.last) {
            _ if self.window.full_since.is_some() => None,
            (Stage::Verifying, Some(last)) => Some(last.last_offset()),
            (Stage::Verifying | Stage::Copying | Stage::Behind, _) => {
                Some(self.tail.end.max(self.first_offset))
            }
            _ => None,
        }
    }

    pub(super) fn status(&self, now: Timestamp) -> CopyStatus {
        if let Stage::Failed(cause) = self.stage {
            return CopyStatus { source_end: self.source_end, error: None, failure: Some(cause) };
        }
        let is_blocked = self.window.full_since.is_some_and(|since| now.ms_since(since) >= SILENCE_MS_MAX);
        let blocked =
            is_blocked.then(|| "the local replicas have not committed the copied records".to_owned());
        CopyStatus {
            source_end: self.source_end,
            error: blocked.or_else(|| self.error.clone()),
            failure: None,
        }
    }

    pub(super) fn verify_again(&mut self) {
        if self.is_tail_known && !self.has_failed() {
            (self.stage, self.is_new) = (Stage::Verifying, true);
            (self.transactions.resumed_at, self.ended_at_source) = (self.tail.end, None);
        }
    }

    pub(super) fn on_backoff_end(&mut self, until: Timestamp) {
        if self.stage != Stage::Waiting(until) {
            return;
        }
        if self.is_tail_known {
            self.verify_again();
        } else {
            (self.stage, self.work) = (Stage::Reading, Some(Work::ReadTail));
        }
    }

    pub(super) fn on_route(&mut self, route: Route) {
        if self.route.is_some_and(|known| route.epoch < known.epoch) && self.older_routes < CONFIRMATIONS {
            self.older_routes += 1;
            return;
        }
        self.older_routes = 0;
        if self.route.replace(route) == Some(route) {
            self.count_confirmation();
        } else {
            self.unconfirmed = None;
            self.verify_again();
        }
        if self.leader().is_none() {
            self.error = Some("the source partition has no leader".to_owned());
        }
    }

    /// Handles metadata that lacks the partition. A known leader stays in use, because the metadata can be stale.
    pub(super) fn on_missing(&mut self, code: ErrorCode) {
        if self.leader().is_none() {
            self.error = Some(source_error(code));
        }
    }

    pub(super) fn on_other_topic(&mut self, now: Timestamp, cause: Divergence) {
        self.route = None;
        self.count_confirmation();
        self.fail_if_confirmed(now, cause);
    }

    pub(super) fn on_tail(
        &mut self,
        now: Timestamp,
        ticket: u64,
        tail: Result<(Tail, OpenTransactions), ErrorCode>,
    ) {
        if self.stage != Stage::Reading || ticket != self.last_ticket {
            return;
        }
        match tail {
            Ok((tail, transactions)) => {
                (self.tail, self.transactions, self.is_tail_known) = (tail, transactions, true);
                (self.first_offset, self.applied_start) = (Offset::ZERO, Offset::ZERO);
                if let Some(idle_ms) = tail.idle_ms {
                    self.tombstone_deadline.start(now.plus_ms(-idle_ms.max(0)));
                }
                self.window.add(now, 0);
                self.work = Some(Work::AwaitCommit(tail.end));
                self.verify_again();
            }
            Err(code) => self.retry(now, format!("cannot read the local log: {}", code.name())),
        }
    }

    pub(super) fn on_fetched(&mut self, now: Timestamp, data: PartitionData) {
        let Some(offset) = self.fetch_offset() else { return };
        let (high_watermark, end) = (Offset(data.high_watermark), self.tail.end);
        match ErrorCode::from(data.error_code) {
            ErrorCode::None if data.preferred_read_replica >= 0 => {
                self.retry(
                    now,
                    "the source redirects fetches to a follower, but a mirror reads only from leaders"
                        .to_owned(),
                );
            }
            ErrorCode::None if high_watermark < end => {
                self.stage = Stage::Behind;
                self.error = Some(format!(
                    "waiting for the source's high watermark {high_watermark} to reach offset {end}"
                ));
            }
            ErrorCode::None if self.stage == Stage::Behind => self.verify_again(),
            ErrorCode::None => self.on_records(now, offset, data),
            ErrorCode::OffsetOutOfRange => self.stage = Stage::Listing(offset),
            code => self.retry(now, source_error(code)),
        }
    }

    /// Records that the source has answered a fetch that was sent at `sent_at`, so its known end was not outdated then.
    pub(super) fn confirm_source_end(&mut self, sent_at: Timestamp) {
        let is_current = self.stage == Stage::Copying && self.is_requested && self.requested_at <= sent_at;
        if let Some(source_end) = self.source_end.filter(|_| is_current) {
            self.tombstone_deadline.observe(sent_at, source_end, self.tail.end);
        }
    }

    fn on_records(&mut self, now: Timestamp, offset: Offset, data: PartitionData) {
        let (high_watermark, end) = (Offset(data.high_watermark), self.tail.end);
        let (mut batches, error) = match data.records {
            Some(Records::Bytes(bytes)) => batches::split(bytes, offset, high_watermark),
            _ => (Vec::new(), None),
        };
        // If there are records to append, an earlier error ends only when the append succeeds.
        if error.is_none() && (batches.is_empty() || high_watermark == end) {
            self.clear_error();
        }
        self.source_start = Offset(data.log_start_offset).max(self.first_offset);
        if self.stage == Stage::Verifying {
            self.verify(batches.first());
        }
        let next = batches
            .first()
            .map(|it| it.header().base_offset)
            .or((high_watermark == offset).then_some(offset));
        let gap_end = next.map_or(end, |next| next.min(self.first_offset));
        if self.stage == Stage::Copying && end > Offset::ZERO && gap_end > end {
            self.skip_deleted(now, gap_end, batches);
        } else if self.stage == Stage::Copying {
            batches.retain(|batch| batch.header().next_offset() > end);
            match batches.first().map(|batch| (batch.header().base_offset, batch.header().next_offset())) {
                // The padding shows that another replica of the source has removed this whole batch.
                Some((base, next)) if base < end && self.tail.is_padded => {
                    self.append(now, Vec::new(), Some(next))
                }
                Some((base, _)) if base < end => self.stage = Stage::Failed(Divergence::Mismatch(base)),
                Some(_) => self.append(now, batches, None),
                None if end < offset && high_watermark == offset => self.append(now, batches, Some(offset)),
                None => self.follow_start(now),
            }
        }
        if self.stage == Stage::Copying && self.tail.end >= high_watermark {
            self.check_stable_offset(Offset(data.last_stable_offset));
        }
        self.source_end = Some(high_watermark.max(self.tail.end));
        // A comparison must finish first, so that the valid batches before the invalid one are copied.
        if let Some(error) = error.filter(|_| self.stage != Stage::Comparing) {
            self.retry(now, error);
        }
    }

    /// Continues after the offsets below `start`, which the source has deleted.
    fn skip_deleted(&mut self, now: Timestamp, start: Offset, batches: Vec<RecordBatch>) {
        let end = self.tail.end;
        let mut all = abort_markers(self.transactions.producers(), end..start);
        let needed = end + i64::try_from(self.transactions.producers().len()).unwrap_or_default();
        if start < needed {
            let error = format!(
                "the missed offsets are too few to end the open transactions; the copy waits until the source starts at offset {needed}"
            );
            return self.retry(now, error);
        }
        if self.has_own_retention && self.tombstone_deadline.applies() {
            self.stage = Stage::Failed(Divergence::Overtaken { start, end });
            return;
        }
        self.missed.add(end..start);
        self.tombstone_deadline.restart();
        let skip_to = batches.is_empty().then_some(start);
        all.extend(batches);
        self.append(now, all, skip_to);
    }

    /// A copy that has reached the source's high watermark must have no open transaction below the source's last stable offset.
    /// Kafka reads the two offsets at different times, so a second response must confirm a violation.
    /// Batches below the source's log start do not count, because a new replica of the source has never seen them.
    fn check_stable_offset(&mut self, stable: Offset) {
        let ended = self.transactions.first_between(self.source_start, stable);
        let before = std::mem::replace(&mut self.ended_at_source, ended);
        match ended {
            Some(start) if before == ended => self.stage = Stage::Failed(Divergence::MarkerRemoved(start)),
            Some(_) => self.is_new = true,
            None => {}
        }
    }

    fn verify(&mut self, first: Option<&RecordBatch>) {
        let comparison = match (&self.tail.last, first) {
            (None, _) => Comparison::Removed,
            (Some(last), Some(first)) => compare(last, first.header()),
            (Some(_), None) => return,
        };
        self.stage = match (comparison, self.unconfirmed.take()) {
            // The same leader had a shorter log before, so it has written other records at the copied offsets.
            (Comparison::Removed, Some(shorter)) => Stage::Failed(shorter.cause),
            (Comparison::Same | Comparison::Removed, _) => Stage::Copying,
            (Comparison::Different, _) => self.mismatch(),
            (Comparison::Compacted, _) => {
                self.work = first.cloned().map(Work::Compare);
                Stage::Comparing
            }
        };
    }

    fn mismatch(&self) -> Stage {
        Stage::Failed(Divergence::Mismatch(self.tail.last.map_or(self.tail.end, |last| last.base_offset)))
    }

    pub(super) fn on_compared(&mut self, now: Timestamp, ticket: u64, result: Result<bool, IoError>) {
        if self.stage != Stage::Comparing || ticket != self.last_ticket {
            return;
        }
        match result {
            Ok(true) => (self.stage, self.is_new) = (Stage::Copying, true),
            Ok(false) => self.stage = self.mismatch(),
            Err(error) => self.retry(now, format!("cannot compare the last batch with the source: {error}")),
        }
    }

    pub(super) fn on_source_start(&mut self, now: Timestamp, start: Result<Offset, ErrorCode>) {
        let Stage::Listing(offset) = self.stage else { return };
        let end = self.tail.end;
        match start {
            Err(code) => self.retry(now, source_error(code)),
            Ok(start) if end == Offset::ZERO => {
                self.first_offset = start;
                if start > offset {
                    self.verify_again();
                } else {
                    self.retry(now, source_error(ErrorCode::OffsetOutOfRange));
                }
            }
            Ok(start) if start > offset => {
                (self.first_offset, self.tail.last) = (start, None);
                self.verify_again();
            }
            Ok(_) => {
                self.retry(now, source_error(ErrorCode::OffsetOutOfRange));
                self.fail_if_confirmed(now, Divergence::Shorter(end));
            }
        }
    }

    pub(super) fn on_appended(&mut self, now: Timestamp, error: Option<ErrorCode>) {
        if let Some(code) = error {
            self.window.release();
            // The appends behind a failed one fail too, with an error that does not name the cause.
            if std::mem::take(&mut self.is_tail_known) {
                self.retry(now, format!("cannot append to the local log: {}", code.name()));
            }
        } else if self.stage == Stage::Copying && self.leader().is_some() {
            self.clear_error();
        }
    }

    pub(super) fn on_committed(&mut self, now: Timestamp) {
        self.window.release();
        self.follow_start(now);
    }

    /// A log start offset cannot pass the high watermark, so the source's start is final only in a fully committed log.
    fn follow_start(&mut self, now: Timestamp) {
        let start = self.source_start.min(self.tail.end);
        if !self.has_own_retention
            && self.stage == Stage::Copying
            && self.window.pending == 0
            && start > self.applied_start
        {
            self.applied_start = start;
            self.append(now, Vec::new(), None);
        }
    }

    fn append(&mut self, now: Timestamp, batches: Vec<RecordBatch>, skip_to: Option<Offset>) {
        let offset = self.tail.end;
        if let Err(cause) = self.transactions.apply(offset, &batches) {
            self.stage = Stage::Failed(cause);
            return;
        }
        if self.tombstone_deadline.has_passed(now) && (skip_to.is_some() || lacks_offsets(offset, &batches)) {
            self.stage = Stage::Failed(Divergence::Expired(offset));
            return;
        }
        if !batches.is_empty() {
            self.tombstone_deadline.start(now);
        }
        self.tail = match batches.last().map(RecordBatch::header).filter(|_| skip_to.is_none()) {
            Some(last) => Tail { end: last.next_offset(), last: Some(*last), is_padded: false, ..self.tail },
            None => Tail { end: skip_to.unwrap_or(offset), ..self.tail },
        };
        self.window.add(now, batches.iter().map(RecordBatch::size_bytes).sum());
        // The source can start inside its first batch, but an empty log must not move past the base offset of that batch.
        let start_max = batches.first().map_or(self.tail.end, |first| first.header().base_offset);
        let follows_start = !self.has_own_retention || offset == Offset::ZERO;
        let source_start = if follows_start { self.source_start.min(start_max) } else { Offset::ZERO };
        self.work = Some(Work::Append { offset, batches, skip_to, source_start });
    }

    fn retry(&mut self, now: Timestamp, error: String) {
        if !self.has_failed() {
            self.backoff_ms = (self.backoff_ms * 2).clamp(BACKOFF_MS_MIN, BACKOFF_MS_MAX);
            (self.stage, self.error) = (Stage::Waiting(now.plus_ms(self.backoff_ms)), Some(error));
        }
    }

    fn clear_error(&mut self) {
        (self.error, self.backoff_ms) = (None, 0);
    }

    fn count_confirmation(&mut self) {
        if let Some(unconfirmed) = &mut self.unconfirmed {
            unconfirmed.confirmations = unconfirmed.confirmations.saturating_add(1);
        }
    }

    fn fail_if_confirmed(&mut self, now: Timestamp, cause: Divergence) {
        let first = Unconfirmed { cause, since: now, confirmations: 0 };
        let report = self.unconfirmed.filter(|it| it.cause == cause).unwrap_or(first);
        (self.unconfirmed, self.error) = (Some(report), Some(format!("checking whether {cause}")));
        if report.confirmations >= CONFIRMATIONS && now.ms_since(report.since) >= CONFIRMATION_MS {
            self.stage = Stage::Failed(cause);
        }
    }
}

pub(super) fn source_error(code: ErrorCode) -> String {
    let cause = match code {
        ErrorCode::TopicAuthorizationFailed => {
            "the mirror's user needs the READ permission on the source topic"
        }
        ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId => {
            "the partition does not exist in the source"
        }
        _ => "the source returned an error",
    };
    format!("{cause}: {}", code.name())
}
