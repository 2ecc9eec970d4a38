//! A share partition on its leader: the delivery state of every record from the start offset on.
//!
//! | from | to | when |
//! |---|---|---|
//! | available | acquired | a member fetches the record; its delivery count increases |
//! | available | archived | it is a marker, was aborted, or was removed by compaction |
//! | acquired | acknowledged | the member accepts it |
//! | acquired | archived | the member rejects it, or its last allowed delivery fails |
//! | acquired | archiving | the same, if the group has a dead-letter topic |
//! | archiving | archived | its dead letter is written or dropped |
//! | acquired | available | the member releases it, the member's session ends, or the record's lock expires |
//!
//! The start offset advances past acknowledged and archived records. Acquisitions are not stored, so a delivery may be missing
//! from the delivery count after a leader change. Every other change is stored before the response to its request is sent
//! ([`SharePartition::take_changes`]). If storing fails, the leader reloads the state. Source: `SharePartition` of Apache Kafka
//! 4.4.

use std::ops::Range;

use bytestring::ByteString;
pub use milena_protocol::messages::share_fetch::AcknowledgementBatch as Acknowledgement;
use milena_protocol::messages::share_fetch::AcquiredRecords;
use milena_protocol::{ErrorCode, Offset, Timestamp};

use super::dead_letter::{Cause, DeadLetter};
use super::ranges::{Ranges, inclusive, parts, remove_below};
use super::record::{ACKNOWLEDGED, ARCHIVED, ARCHIVING, AVAILABLE, state_batch};
use super::states::RANGES_MAX;
use super::{ShareSettings, Stored};

/// The acknowledgement types. A gap is an offset without a record.
const GAP: i8 = 0;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;
/// A record is delivered only if its offset is below `start offset + SPAN_MAX`, even if this splits a batch. The limit is needed
/// because each record may become a separate range in the stored state.
const SPAN_MAX: i64 = RANGES_MAX as i64;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum RecordState {
    #[default]
    Available,
    Acquired {
        member: ByteString,
        until: Timestamp,
    },
    Acknowledged,
    Archiving(Cause),
    Archived,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Delivery {
    state: RecordState,
    count: i16,
}

impl Delivery {
    fn is_finished(&self) -> bool {
        matches!(self.state, RecordState::Acknowledged | RecordState::Archived)
    }

    fn cause(&self) -> Option<Cause> {
        if let RecordState::Archiving(cause) = self.state { Some(cause) } else { None }
    }

    fn lock(&self) -> Option<(&ByteString, Timestamp)> {
        if let RecordState::Acquired { member, until } = &self.state { Some((member, *until)) } else { None }
    }
}

/// The offsets of a record batch in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchSpan {
    /// The batch's offset range.
    pub offsets: Range<i64>,
    /// False for transaction markers, and for aborted records if the group uses `read_committed`.
    pub is_deliverable: bool,
}

/// A member's request to acquire records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcquireRequest {
    /// The member.
    pub member: ByteString,
    /// The maximum number of records.
    pub records_max: i64,
    /// If true, `records_max` is a strict limit (KIP-1206). Otherwise the last batch is delivered completely.
    pub is_exact: bool,
    /// The preferred number of records per `AcquiredRecords` entry in the response.
    pub batch_size: i64,
}

/// Record counts for monitoring.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecordCounts {
    /// The records that members currently hold.
    pub held: i64,
    /// The records that were delivered and are waiting for redelivery.
    pub released: i64,
    /// The records whose dead letters are not written yet.
    pub archiving: i64,
    /// The number of records that were rejected or that reached the delivery limit. The count starts at 0 when the state is
    /// loaded.
    pub given_up: i64,
}

/// The delivery state of one share partition. All times come from a monotonic clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharePartition {
    /// The effective settings. The caller keeps them up to date.
    pub settings: ShareSettings,
    /// Whether the group has a dead-letter topic. The caller keeps this up to date.
    pub writes_dead_letters: bool,
    start: i64,
    /// The state and delivery count of each offset range. Offsets without an entry were never delivered.
    deliveries: Ranges<Delivery>,
    /// The state and delivery count of the ranges whose changes are not stored yet.
    unstored: Ranges<(i8, i16)>,
    changes: u64,
    given_up: i64,
}

impl SharePartition {
    /// Creates a share partition from the state stored at the share coordinator.
    pub fn new(stored: &Stored, settings: ShareSettings) -> Self {
        let mut deliveries = Ranges::new();
        for batch in &stored.state_batches {
            let state = match batch.delivery_state {
                ..ACKNOWLEDGED => RecordState::Available,
                ACKNOWLEDGED => RecordState::Acknowledged,
                // The cause is not stored.
                ARCHIVING if batch.delivery_count < settings.deliveries_max => {
                    RecordState::Archiving(Cause::Rejected)
                }
                ARCHIVING => RecordState::Archiving(Cause::DeliveryLimit),
                _ => RecordState::Archived,
            };
            let offsets = inclusive(batch.first_offset.max(stored.start_offset), batch.last_offset);
            if !offsets.is_empty() {
                deliveries.insert(offsets, Delivery { state, count: batch.delivery_count.max(0) });
            }
        }
        let start = stored.start_offset.max(0);
        let mut partition = Self {
            settings,
            writes_dead_letters: false,
            start,
            deliveries,
            unstored: Ranges::new(),
            changes: 0,
            given_up: 0,
        };
        partition.advance();
        partition
    }

    fn check_invariants(&self) {
        let is_kept = |offsets: &Range<i64>| offsets.start >= self.start;
        debug_assert!(
            self.deliveries.iter().take(1).all(|it| is_kept(it.0)),
            "no delivery is below the start"
        );
        debug_assert!(self.unstored.iter().take(1).all(|it| is_kept(it.0)), "no change is below the start");
        let first = self.deliveries.get(&self.start);
        debug_assert!(
            !first.is_some_and(Delivery::is_finished),
            "the start offset has passed finished records"
        );
    }

    /// Returns a counter that increases with every change that must be stored.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns the start offset and the ranges that changed since the last call. The caller fills in the epochs.
    pub fn take_changes(&mut self) -> Stored {
        self.check_invariants();
        let unstored = std::mem::take(&mut self.unstored);
        Stored {
            start_offset: self.start,
            delivery_complete_count: i32::try_from(self.count(Delivery::is_finished)).unwrap_or(i32::MAX),
            state_batches: unstored
                .iter()
                .map(|(offsets, (state, count))| state_batch(offsets, *state, *count))
                .collect(),
            ..Stored::default()
        }
    }

    /// Returns the current record counts.
    pub fn record_counts(&self) -> RecordCounts {
        RecordCounts {
            held: self.count(|delivery| delivery.lock().is_some()),
            released: self.count(|delivery| delivery.state == RecordState::Available),
            archiving: self.count(|delivery| delivery.cause().is_some()),
            given_up: self.given_up,
        }
    }

    /// Returns the first offset whose dead letter is not written yet.
    pub fn first_archiving(&self) -> Option<Offset> {
        self.deliveries.iter().find(|(_, it)| it.cause().is_some()).map(|(offsets, _)| Offset(offsets.start))
    }

    /// Returns the first `max` unwritten dead letters, without keys and values. Store the changes before writing them.
    pub fn dead_letters(&self, max: usize) -> Vec<DeadLetter> {
        let archiving =
            self.deliveries.iter().filter_map(|(offsets, it)| Some((offsets.clone(), it.count, it.cause()?)));
        let letters = archiving.flat_map(|(offsets, delivery_count, cause)| {
            offsets.map(Offset).map(move |offset| DeadLetter {
                offset,
                delivery_count,
                cause,
                key: None,
                value: None,
            })
        });
        letters.take(max).collect()
    }

    /// Archives the records of `letters`, which [`Self::dead_letters`] has returned.
    pub fn finish_archiving(&mut self, letters: &[DeadLetter]) {
        for letter in letters {
            self.settle(letter.offset.0..letter.offset.0 + 1, letter.delivery_count, GAP);
        }
    }

    fn count(&self, counts: impl Fn(&Delivery) -> bool) -> i64 {
        self.deliveries
            .iter()
            .filter(|(_, it)| counts(it))
            .map(|(offsets, _)| offsets.end - offsets.start)
            .sum()
    }

    /// Returns the first offset that can be delivered, or `None` if the limit of in-flight records is reached.
    pub fn next_available(&self) -> Option<Offset> {
        let mut next = self.start;
        for (offsets, delivery) in self.deliveries.iter() {
            match delivery.state {
                _ if offsets.start > next => break,
                RecordState::Available => return Some(Offset(next)),
                _ => next = offsets.end,
            }
        }
        (next - self.start < self.settings.in_flight_max).then_some(Offset(next))
    }

    /// Advances the start offset to `log_start` after retention or an administrator deleted earlier records. The start offset
    /// does not pass an archiving record, because the coordinator would delete that record's state.
    pub fn skip_to(&mut self, log_start: Offset) {
        if log_start.0 <= self.start {
            return;
        }
        let archiving = self.first_archiving();
        let Offset(start) = archiving.map_or(log_start, |first| first.min(log_start));
        self.archive(start..log_start.0);
        if start > self.start {
            self.start = start;
            self.changes += 1;
            remove_below(&mut self.deliveries, self.start);
            self.advance();
        }
        debug_assert_eq!(self.first_archiving(), archiving, "no dead letter is skipped");
    }

    /// Acquires records for a member. `batches` are the batches in the log from [`Self::next_available`] on.
    pub fn acquire(
        &mut self,
        now: Timestamp,
        request: &AcquireRequest,
        batches: &[BatchSpan],
    ) -> Vec<AcquiredRecords> {
        self.check_invariants();
        let (mut acquired, mut left) = (Vec::new(), request.records_max);
        let Some(Offset(mut next)) = self.next_available() else { return acquired };
        let state = RecordState::Acquired { member: request.member.clone(), until: self.lock_end(now) };
        for BatchSpan { offsets, is_deliverable } in batches {
            self.archive(next..if *is_deliverable { offsets.start } else { offsets.end });
            next = next.max(offsets.end);
            for (part, count) in self.available(offsets.clone()) {
                let portion = self.portion(count, offsets.end - offsets.start);
                let is_beyond = count == 0 && part.start - self.start >= self.settings.in_flight_max;
                if left <= 0 || is_beyond || portion.is_some() && !acquired.is_empty() {
                    return acquired;
                }
                let room = if count == 0 { SPAN_MAX - (part.start - self.start) } else { SPAN_MAX };
                let size = (part.end - part.start).min(portion.unwrap_or(room));
                let taken = part.start..part.start + if request.is_exact { size.min(left) } else { size };
                let count = count.saturating_add(1);
                list(&mut acquired, &taken, count, request.batch_size);
                left = if portion.is_some() { 0 } else { left - (taken.end - taken.start) };
                debug_assert!(!request.is_exact || left >= 0, "a strict limit is not exceeded");
                debug_assert!(
                    self.deliveries.overlapping(&taken).all(|(_, it)| it.state == RecordState::Available),
                    "only available records are acquired"
                );
                self.deliveries.insert(taken, Delivery { state: state.clone(), count });
            }
        }
        acquired
    }

    /// Returns how many records may be delivered together after `count` failed deliveries, or `None` for no limit. The limit
    /// starts when half of the allowed deliveries have failed. It shrinks with each delivery, and is 1 for the last delivery.
    /// Without it, one record that crashes its consumers would make the other records of its batch reach the delivery limit too.
    fn portion(&self, count: i16, batch_size: i64) -> Option<i64> {
        let max = self.settings.deliveries_max;
        let halvings = u32::try_from(count - (max - max / 2).max(2)).ok()? + 1;
        Some(if count >= max - 1 { 1 } else { batch_size.unbounded_shr(halvings).max(1) })
    }

    /// Returns the available parts of a range, with their delivery counts.
    fn available(&self, offsets: Range<i64>) -> Vec<(Range<i64>, i16)> {
        let parts = parts(&self.deliveries, offsets.start.max(self.start)..offsets.end).into_iter();
        let parts = parts.map(|(part, delivery)| (part, delivery.unwrap_or_default()));
        parts
            .filter(|(_, it)| it.state == RecordState::Available)
            .map(|(part, it)| (part, it.count))
            .collect()
    }

    fn archive(&mut self, offsets: Range<i64>) {
        for (part, count) in self.available(offsets) {
            self.settle(part, count.max(1), GAP);
        }
    }

    /// Applies all acknowledgements of a request, or none of them. `may_renew` is true if the request declares that it renews
    /// locks.
    ///
    /// # Errors
    /// INVALID_REQUEST for a malformed list, INVALID_RECORD_STATE if the member does not hold a record.
    pub fn acknowledge(
        &mut self,
        now: Timestamp,
        member: &ByteString,
        batches: &[Acknowledgement],
        may_renew: bool,
    ) -> Result<(), ErrorCode> {
        let mut steps = Vec::new();
        for (offsets, kind) in runs(batches, if may_renew { RENEW } else { REJECT })? {
            if self.deliveries.last_range_value().is_some_and(|(last, _)| offsets.end > last.end) {
                return Err(ErrorCode::InvalidRequest);
            }
            for (part, delivery) in parts(&self.deliveries, offsets.start.max(self.start)..offsets.end) {
                let held = delivery.filter(|it| it.lock().is_some_and(|(holder, _)| holder == member));
                let held = held.filter(|_| kind != RENEW || self.settings.may_renew);
                steps.push((part, held.ok_or(ErrorCode::InvalidRecordState)?.count, kind));
            }
        }
        for (part, count, kind) in steps {
            if kind == RENEW {
                let state = RecordState::Acquired { member: member.clone(), until: self.lock_end(now) };
                self.deliveries.insert(part, Delivery { state, count });
            } else {
                self.settle(part, count, kind);
            }
        }
        Ok(())
    }

    /// Releases the records of a member whose session has ended.
    pub fn release(&mut self, member: &ByteString) {
        self.release_where(|(holder, _)| holder == member);
    }

    /// Releases the records whose locks have expired. Returns the next lock expiry.
    pub fn expire(&mut self, now: Timestamp) -> Option<Timestamp> {
        self.release_where(|(_, until)| until <= now);
        self.deliveries.iter().filter_map(|(_, delivery)| Some(delivery.lock()?.1)).min()
    }

    fn release_where(&mut self, is_over: impl Fn((&ByteString, Timestamp)) -> bool) {
        let over = self.deliveries.iter().filter(|(_, delivery)| delivery.lock().is_some_and(&is_over));
        for (offsets, count) in
            Vec::from_iter(over.map(|(offsets, delivery)| (offsets.clone(), delivery.count)))
        {
            self.settle(offsets, count, RELEASE);
        }
    }

    fn lock_end(&self, now: Timestamp) -> Timestamp {
        now.plus_ms(self.settings.lock_ms.into())
    }

    /// Ends a delivery with the acknowledgement type `kind`.
    fn settle(&mut self, offsets: Range<i64>, count: i16, kind: i8) {
        let is_held = || self.deliveries.get(&offsets.start).is_some_and(|it| it.lock().is_some());
        debug_assert!(kind == GAP || is_held(), "only acquired records are acknowledged or released");
        let (state, stored) = match kind {
            ACCEPT => (RecordState::Acknowledged, ACKNOWLEDGED),
            RELEASE if count < self.settings.deliveries_max => (RecordState::Available, AVAILABLE),
            RELEASE if self.writes_dead_letters => (RecordState::Archiving(Cause::DeliveryLimit), ARCHIVING),
            REJECT if self.writes_dead_letters => (RecordState::Archiving(Cause::Rejected), ARCHIVING),
            _ => (RecordState::Archived, ARCHIVED),
        };
        if matches!(stored, ARCHIVING | ARCHIVED) && kind != GAP {
            self.given_up += offsets.end - offsets.start;
        }
        self.unstored.insert(offsets.clone(), (stored, count));
        self.deliveries.insert(offsets, Delivery { state, count });
        self.changes += 1;
        self.advance();
    }

    fn advance(&mut self) {
        while let Some((offsets, _)) =
            self.deliveries.get_key_value(&self.start).filter(|(_, it)| it.is_finished())
        {
            self.start = offsets.end;
        }
        remove_below(&mut self.deliveries, self.start);
        remove_below(&mut self.unstored, self.start);
    }
}

fn list(acquired: &mut Vec<AcquiredRecords>, offsets: &Range<i64>, delivery_count: i16, batch_size: i64) {
    let continues = |last: &&mut AcquiredRecords| {
        (last.last_offset + 1, last.delivery_count) == (offsets.start, delivery_count)
            && offsets.start - last.first_offset < batch_size
    };
    match acquired.last_mut().filter(continues) {
        Some(last) => last.last_offset = offsets.end - 1,
        None => acquired.push(AcquiredRecords {
            first_offset: offsets.start,
            last_offset: offsets.end - 1,
            delivery_count,
        }),
    }
}

/// Validates acknowledgement batches and splits them into ranges of one type. A batch has either one type for all its offsets or
/// one type per offset.
fn runs(batches: &[Acknowledgement], kind_max: i8) -> Result<Vec<(Range<i64>, i8)>, ErrorCode> {
    let (mut runs, mut next) = (Vec::new(), 0);
    for Acknowledgement { first_offset, last_offset, acknowledge_types: kinds } in batches {
        let offsets = inclusive(*first_offset, *last_offset);
        let is_valid = *first_offset >= next
            && !offsets.is_empty()
            && (kinds.len() == 1 || i64::try_from(kinds.len()) == Ok(offsets.end - offsets.start))
            && kinds.iter().all(|kind| (GAP..=kind_max).contains(kind));
        if !is_valid {
            return Err(ErrorCode::InvalidRequest);
        }
        next = offsets.start;
        for run in kinds.chunk_by(i8::eq) {
            if runs.len() >= RANGES_MAX {
                return Err(ErrorCode::InvalidRequest);
            }
            let end =
                if kinds.len() == 1 { offsets.end } else { next.saturating_add_unsigned(run.len() as u64) };
            runs.push((next..end, run[0]));
            next = end;
        }
    }
    Ok(runs)
}
