//! Idempotent producers of one partition: which sequence comes next, and which batches are there already (KIP-98).
//!
//! | the batch has | the answer |
//! |---|---|
//! | a producer nobody knows | any sequence is accepted: its state may have expired; an epoch below -1 is `INVALID_PRODUCER_EPOCH` |
//! | a producer whose first batch was refused for want of replicas | sequence 0 is accepted; in Kafka any, and what is sent behind the refused one comes in without it |
//! | an older epoch | `INVALID_PRODUCER_EPOCH` |
//! | a newer epoch | sequence 0 is accepted, others are `OUT_OF_ORDER_SEQUENCE_NUMBER` |
//! | the first and last sequence of one of the last five batches | a duplicate: the first try's offset and timestamp |
//! | the sequence after the last, or 0 after `i32::MAX` | accepted |
//! | any other | `OUT_OF_ORDER_SEQUENCE_NUMBER` |
//!
//! A snapshot holds only the last batch of a producer: whoever restores one is asked for what lies before it, as soon as a
//! sequence is refused for want of it. Else the retries after a stop of all replicas would fail, as they do in Kafka.
//!
//! A transaction is open from its first batch to its marker; where it began, the last stable offset stops until the marker is
//! committed. Its producer is remembered meanwhile.
//!
//! No batch begins a transaction that its coordinator does not know: an abort that went before would leave it open for ever. The
//! leader gives the producer a *guard*, asks the coordinator, and appends only if the guard is still the same (KIP-890). What a
//! producer appends, and every marker of its, ends its guard.
//!
//! Source: `ProducerStateManager`, `ProducerAppendInfo` and `ProducerStateEntry` of Apache Kafka. Deliberate
//! difference: a producer expires by the broker's clock; Kafka goes by the timestamps of its records, which may be old
//! or absent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use milena_protocol::records::{BatchHeader, advance_sequence};
use milena_protocol::{ErrorCode, Offset, ProducerEpoch, ProducerId, Timestamp};

/// Batches of a producer that a retry is compared with; a producer has at most this many requests in flight.
const BATCHES_KEPT_MAX: usize = 5;
/// Producers of one partition. Beyond this the one that was silent for longest is forgotten, as if it had expired.
const PRODUCERS_MAX: usize = 100_000;
/// Producers of one partition whose transaction a coordinator is asked about. Beyond this the answers come in vain.
const GUARDS_MAX: usize = 100_000;

/// A batch that a producer appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchMetadata {
    /// Sequence of its last record.
    pub last_sequence: i32,
    /// Offset of its last record.
    pub last_offset: Offset,
    /// Distance from its first to its last record.
    pub offset_delta: i32,
    /// Its largest timestamp.
    pub timestamp: Timestamp,
}

impl BatchMetadata {
    fn of(header: &BatchHeader, base_offset: Offset) -> Self {
        Self {
            last_sequence: header.last_sequence(),
            last_offset: base_offset + i64::from(header.last_offset_delta),
            offset_delta: header.last_offset_delta,
            timestamp: header.max_timestamp,
        }
    }

    /// Offset of its first record.
    pub fn first_offset(&self) -> Offset {
        self.last_offset + -i64::from(self.offset_delta)
    }

    /// Sequence of its first record.
    pub fn first_sequence(&self) -> i32 {
        advance_sequence(self.last_sequence, -self.offset_delta)
    }
}

/// A producer as a snapshot keeps it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    /// The producer.
    pub producer_id: ProducerId,
    /// Its newest epoch.
    pub epoch: ProducerEpoch,
    /// Its last batch, if it has one in this epoch.
    pub last_batch: Option<BatchMetadata>,
    /// When it was last seen, by the broker's clock.
    pub last_seen: Timestamp,
    /// The largest timestamp of its last batch or marker; -1 for none.
    pub last_timestamp: Timestamp,
    /// First offset of its open transaction.
    pub transaction_start: Option<Offset>,
    /// Epoch of the coordinator that wrote its last marker, as far as a snapshot told it, else -1.
    pub coordinator_epoch: i32,
}

/// What a coordinator says beside a marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    /// Its epoch; an older coordinator is refused.
    pub coordinator_epoch: i32,
    /// The marker has the epoch after that of the transaction (version 2 of the protocol).
    pub has_own_epoch: bool,
}

/// What a batch's sequence says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sequenced {
    Next,
    Duplicate(BatchMetadata),
}

/// All producers of a partition.
#[derive(Debug, Clone, Default)]
pub struct Producers {
    by_id: BTreeMap<ProducerId, Producer>,
    /// First offset of each open transaction.
    open: BTreeSet<(Offset, ProducerId)>,
    /// First offset and marker of transactions whose marker is not committed.
    ending: BTreeSet<(Offset, Offset)>,
    /// By epoch too: a fenced producer that still sends must not displace the guard of its successor.
    guards: BTreeMap<(ProducerId, ProducerEpoch), Guard>,
    last_guard: u64,
    /// Producers came from a snapshot, and batches of theirs may be in the log before those that are known.
    has_forgotten: bool,
}

/// Shows that nothing happened to a producer since its coordinator was asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Guard {
    number: u64,
    /// Of the batches that waited for the coordinator: none goes before the first, whose answer may have been lost.
    lowest_sequence: i32,
    since: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Producer {
    epoch: ProducerEpoch,
    /// Of this epoch, oldest first.
    batches: VecDeque<BatchMetadata>,
    last_seen: Timestamp,
    last_timestamp: Timestamp,
    transaction_start: Option<Offset>,
    coordinator_epoch: i32,
}

impl Producer {
    fn new(epoch: ProducerEpoch, last_seen: Timestamp) -> Self {
        Self {
            epoch,
            batches: VecDeque::new(),
            last_seen,
            last_timestamp: Timestamp::NONE,
            transaction_start: None,
            coordinator_epoch: -1,
        }
    }
}

impl Producers {
    /// How many there are.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Every producer, for a snapshot.
    pub fn iter(&self) -> impl Iterator<Item = Restored> {
        self.by_id.iter().map(|(producer_id, producer)| Restored {
            producer_id: *producer_id,
            epoch: producer.epoch,
            last_batch: producer.batches.back().copied(),
            last_seen: producer.last_seen,
            last_timestamp: producer.last_timestamp,
            transaction_start: producer.transaction_start,
            coordinator_epoch: producer.coordinator_epoch,
        })
    }

    /// Where the oldest transaction began that is open, or whose marker is not committed.
    pub fn first_unstable_offset(&self) -> Option<Offset> {
        let (open, ending) = (self.open.first(), self.ending.first());
        open.map(|(offset, _)| *offset).into_iter().chain(ending.map(|(offset, _)| *offset)).min()
    }

    /// When the producer of the oldest open transaction wrote last, by its own records.
    pub fn oldest_open_timestamp(&self) -> Option<Timestamp> {
        let (_, producer_id) = self.open.first()?;
        self.by_id.get(producer_id).map(|producer| producer.last_timestamp)
    }

    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Everything below `high_watermark` is committed.
    pub(super) fn committed(&mut self, high_watermark: Offset) {
        if !self.ending.is_empty() {
            self.ending.retain(|(_, marker)| *marker >= high_watermark);
        }
    }

    /// What a producer must show to append the first batch of a transaction, which has this sequence; `None` where one is open.
    pub(super) fn guard(
        &mut self,
        producer: (ProducerId, ProducerEpoch),
        sequence: i32,
        now: Timestamp,
    ) -> Result<Option<u64>, ErrorCode> {
        if self.is_old(producer) {
            return Err(ErrorCode::InvalidProducerEpoch);
        }
        if self.is_open(producer) {
            return Ok(None);
        }
        if let Some(guard) = self.guards.get_mut(&producer) {
            guard.lowest_sequence = guard.lowest_sequence.min(sequence);
            return Ok(Some(guard.number));
        }
        self.last_guard += 1;
        let guard = Guard { number: self.last_guard, lowest_sequence: sequence, since: now };
        if self.guards.len() < GUARDS_MAX {
            self.guards.insert(producer, guard);
        }
        Ok(Some(guard.number))
    }

    fn is_old(&self, (id, epoch): (ProducerId, ProducerEpoch)) -> bool {
        self.by_id.get(&id).is_some_and(|producer| epoch < producer.epoch)
    }

    fn is_open(&self, (id, epoch): (ProducerId, ProducerEpoch)) -> bool {
        let producer = self.by_id.get(&id);
        producer.is_some_and(|it| it.transaction_start.is_some() && it.epoch == epoch)
    }

    /// Whether a batch is in a transaction that its coordinator knows, and none outside breaks into one.
    pub(super) fn check_transaction(
        &self,
        header: &BatchHeader,
        shown: Option<u64>,
    ) -> Result<(), ErrorCode> {
        let producer = (header.producer_id, header.producer_epoch);
        if self.is_old(producer) {
            return Err(ErrorCode::InvalidProducerEpoch);
        }
        let is_open = self.is_open(producer);
        let is_guarded = || self.guards.get(&producer).is_some_and(|guard| Some(guard.number) == shown);
        let is_fine = if header.attributes.is_transactional() { is_open || is_guarded() } else { !is_open };
        if is_fine { Ok(()) } else { Err(ErrorCode::InvalidTxnState) }
    }

    /// Whether no earlier batch of the transaction is still to come.
    pub(super) fn check_first(&self, header: &BatchHeader) -> Result<(), ErrorCode> {
        let guard = self.guards.get(&(header.producer_id, header.producer_epoch));
        let is_first = guard.is_none_or(|guard| header.base_sequence <= guard.lowest_sequence);
        if is_first { Ok(()) } else { Err(ErrorCode::OutOfOrderSequenceNumber) }
    }

    /// Whether an unknown producer begins with its first record. Those of the older protocol need not: their state may have
    /// expired.
    pub(super) fn check_beginning(&self, header: &BatchHeader) -> Result<(), ErrorCode> {
        let begins = header.base_sequence <= 0 || self.by_id.contains_key(&header.producer_id);
        if begins { Ok(()) } else { Err(ErrorCode::OutOfOrderSequenceNumber) }
    }

    /// Whether a coordinator may end the transaction of a producer. Where each transaction has an epoch of its own, a marker
    /// that comes again finds nothing open; one that comes late would end the next transaction.
    pub(super) fn check_marker(&self, header: &BatchHeader, marker: Marker) -> Result<(), ErrorCode> {
        let Some(producer) = self.by_id.get(&header.producer_id) else { return Ok(()) };
        if marker.coordinator_epoch < producer.coordinator_epoch {
            return Err(ErrorCode::TransactionCoordinatorFenced);
        }
        let is_late = marker.has_own_epoch && producer.transaction_start.is_some();
        let is_old =
            header.producer_epoch < producer.epoch || header.producer_epoch == producer.epoch && is_late;
        if is_old { Err(ErrorCode::InvalidProducerEpoch) } else { Ok(()) }
    }

    /// Notes who wrote a marker that is in the log.
    pub(super) fn marked(&mut self, header: &BatchHeader, marker: Marker) {
        if let Some(producer) = self.by_id.get_mut(&header.producer_id) {
            producer.coordinator_epoch = marker.coordinator_epoch;
        }
        // The next transaction may have begun to ask in the epoch of the marker.
        let last = header.producer_epoch.0.saturating_sub(marker.has_own_epoch.into());
        self.end_guards(header.producer_id, ProducerEpoch(last));
    }

    fn end_guards(&mut self, id: ProducerId, last: ProducerEpoch) {
        self.guards.extract_if((id, ProducerEpoch(i16::MIN))..=(id, last), |_, _| true).for_each(drop);
    }

    /// Takes in the transactions that these batches of the log end. A snapshot does not hold them.
    pub(super) fn recall_endings(&mut self, headers: &[BatchHeader]) {
        let mut starts = BTreeMap::new();
        for header in headers.iter().filter(|header| header.attributes.is_transactional()) {
            if header.attributes.is_control() {
                self.ending
                    .extend(starts.remove(&header.producer_id).map(|start| (start, header.base_offset)));
            } else {
                starts.entry(header.producer_id).or_insert(header.base_offset);
            }
        }
    }

    pub(super) fn restore(&mut self, restored: Restored) {
        self.has_forgotten = true;
        let batches = restored.last_batch.into_iter().collect();
        self.open.extend(restored.transaction_start.map(|start| (start, restored.producer_id)));
        let producer = Producer {
            epoch: restored.epoch,
            batches,
            last_seen: restored.last_seen,
            last_timestamp: restored.last_timestamp,
            transaction_start: restored.transaction_start,
            coordinator_epoch: restored.coordinator_epoch,
        };
        self.by_id.insert(restored.producer_id, producer);
    }

    /// Whether a batch of this refused sequence may be in the log and is not known; asked once.
    pub(super) fn may_recall(&mut self, header: &BatchHeader) -> bool {
        let is_known = self.by_id.contains_key(&header.producer_id);
        is_known && std::mem::take(&mut self.has_forgotten)
    }

    /// Takes in batches of the log that lie before those that are known, newest first.
    pub(super) fn recall(&mut self, header: &BatchHeader) {
        let Some(producer) = self.by_id.get_mut(&header.producer_id) else { return };
        let batch = BatchMetadata::of(header, header.base_offset);
        let is_older = producer.batches.front().is_some_and(|first| batch.last_offset < first.first_offset());
        let is_wanted = header.producer_epoch == producer.epoch && !header.attributes.is_control();
        if is_older && is_wanted && producer.batches.len() < BATCHES_KEPT_MAX {
            producer.batches.push_front(batch);
        }
    }

    /// Judges the epoch and sequence of a client's batch.
    pub(super) fn check(&self, header: &BatchHeader) -> Result<Sequenced, ErrorCode> {
        if !header.has_producer_id() {
            return Ok(Sequenced::Next);
        }
        let Some(producer) = self.by_id.get(&header.producer_id) else {
            let is_epoch = header.producer_epoch >= ProducerEpoch::NONE;
            return is_epoch.then_some(Sequenced::Next).ok_or(ErrorCode::InvalidProducerEpoch);
        };
        if header.producer_epoch < producer.epoch {
            return Err(ErrorCode::InvalidProducerEpoch);
        }
        if header.producer_epoch > producer.epoch {
            let begins = header.base_sequence == 0;
            return if begins { Ok(Sequenced::Next) } else { Err(ErrorCode::OutOfOrderSequenceNumber) };
        }
        let sequences = (header.base_sequence, header.last_sequence());
        let same = |batch: &&BatchMetadata| (batch.first_sequence(), batch.last_sequence) == sequences;
        if let Some(batch) = producer.batches.iter().find(same) {
            return Ok(Sequenced::Duplicate(*batch));
        }
        let last_sequence = producer.batches.back().map_or(-1, |batch| batch.last_sequence);
        if header.base_sequence == advance_sequence(last_sequence, 1) {
            Ok(Sequenced::Next)
        } else {
            Err(ErrorCode::OutOfOrderSequenceNumber)
        }
    }

    /// Notes that a batch was refused for the moment: it begins the sequence of a producer that nobody knows.
    pub(super) fn expect(&mut self, header: &BatchHeader, now: Timestamp) {
        if header.has_producer_id() && header.base_sequence == 0 {
            self.by_id.entry(header.producer_id).or_insert_with(|| Producer::new(header.producer_epoch, now));
            self.bound();
        }
    }

    /// Notes a batch that is in the log at `base_offset`.
    pub(super) fn apply(&mut self, header: &BatchHeader, base_offset: Offset, now: Timestamp) {
        if !header.has_producer_id() {
            return;
        }
        let fresh = || Producer::new(header.producer_epoch, now);
        let producer = self.by_id.entry(header.producer_id).or_insert_with(fresh);
        if producer.epoch != header.producer_epoch {
            // The marker of a transaction may carry the epoch after it.
            producer.epoch = header.producer_epoch;
            producer.batches.clear();
        }
        producer.last_seen = producer.last_seen.max(now);
        producer.last_timestamp = header.max_timestamp;
        if header.attributes.is_control() {
            if let Some(start) = producer.transaction_start.take() {
                self.open.remove(&(start, header.producer_id));
                self.ending.insert((start, base_offset));
            }
            return self.bound();
        }
        if producer.batches.len() == BATCHES_KEPT_MAX {
            producer.batches.pop_front();
        }
        producer.batches.push_back(BatchMetadata::of(header, base_offset));
        if header.attributes.is_transactional() {
            if producer.transaction_start.is_none() {
                producer.transaction_start = Some(base_offset);
                self.open.insert((base_offset, header.producer_id));
            }
            self.end_guards(header.producer_id, header.producer_epoch);
        }
        self.bound();
    }

    pub(super) fn expire(&mut self, now: Timestamp, silence_ms_max: i64) {
        self.guards.retain(|_, guard| now.ms_since(guard.since) < silence_ms_max);
        self.by_id.retain(|_, producer| {
            producer.transaction_start.is_some() || now.ms_since(producer.last_seen) < silence_ms_max
        });
    }

    /// Drops a tenth at a time, so that the search for the oldest is rare.
    fn bound(&mut self) {
        if self.by_id.len() <= PRODUCERS_MAX {
            return;
        }
        let mut seen: Vec<Timestamp> = self.by_id.values().map(|producer| producer.last_seen).collect();
        let (_, limit, _) = seen.select_nth_unstable(PRODUCERS_MAX / 10);
        let (limit, mut excess) = (*limit, PRODUCERS_MAX / 10);
        self.by_id.retain(|_, producer| {
            let drop = excess > 0 && producer.last_seen <= limit && producer.transaction_start.is_none();
            excess -= usize::from(drop);
            !drop
        });
    }
}
