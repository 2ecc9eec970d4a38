//! A transactional id, and the transitions that change it. Each yields the next state; none changes anything.

use std::collections::BTreeSet;

use milena_protocol::{ProducerEpoch, ProducerId, Timestamp};

use super::request::TopicPartition;
use super::{NO_ID, VERSION_WITH_EPOCHS, is_exhausted};

/// Where an id stands; the numbers are those of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// A producer has it and has not begun.
    Empty = 0,
    /// A transaction is open.
    Ongoing = 1,
    /// It is committed, and markers are on their way.
    PrepareCommit = 2,
    /// It is aborted, and markers are on their way.
    PrepareAbort = 3,
    /// It is committed everywhere.
    CompleteCommit = 4,
    /// It is aborted everywhere.
    CompleteAbort = 5,
}

impl State {
    const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    /// The state of this number.
    pub fn of_record(number: i8) -> Option<Self> {
        usize::try_from(number).ok().and_then(|number| Self::ALL.get(number).copied())
    }

    /// Kafka's name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }

    /// Whether Kafka has a state of this name, those included that are never stored.
    pub fn is_name(name: &str) -> bool {
        Self::ALL.iter().any(|state| state.name() == name) || ["Dead", "PrepareEpochFence"].contains(&name)
    }

    /// Whether markers are on their way.
    pub fn is_decided(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }

    /// Whether something is unfinished.
    pub fn is_open(self) -> bool {
        self == Self::Ongoing || self.is_decided()
    }
}

/// A transactional id as it stands.
#[derive(Debug, Clone, PartialEq)]
pub struct Transaction {
    /// Which producer has it.
    pub producer_id: ProducerId,
    /// In which epoch.
    pub epoch: ProducerEpoch,
    /// The epoch before, if a producer that recovers may come back with it. Not in the log.
    pub(super) last_epoch: ProducerEpoch,
    /// The producer before the epochs ran out, -1 for none.
    pub(super) previous_producer_id: ProducerId,
    /// The producer after this transaction, as its epochs run out, -1 for none.
    pub(super) next_producer_id: ProducerId,
    /// How long a transaction may take.
    pub timeout_ms: i32,
    /// Where it stands.
    pub state: State,
    /// What is in the transaction.
    pub partitions: BTreeSet<TopicPartition>,
    /// When it began; -1 while there is none.
    pub started_at: Timestamp,
    pub(super) updated_at: Timestamp,
    /// The version of the protocol that its producer speaks.
    pub(super) version: i16,
}

impl Transaction {
    /// The first producer of an id.
    pub(super) fn new(producer_id: ProducerId, timeout_ms: i32, now: Timestamp) -> Self {
        Self {
            producer_id,
            epoch: ProducerEpoch(0),
            last_epoch: ProducerEpoch::NONE,
            previous_producer_id: NO_ID,
            next_producer_id: NO_ID,
            timeout_ms,
            state: State::Empty,
            partitions: BTreeSet::new(),
            started_at: Timestamp::NONE,
            updated_at: now,
            version: 0,
        }
    }

    pub(super) fn is_timed_out(&self, now: Timestamp) -> bool {
        now.ms_since(self.started_at) > i64::from(self.timeout_ms)
    }

    /// A producer takes it over, in this epoch of it.
    pub(super) fn given(
        &self,
        producer_id: ProducerId,
        epochs: (ProducerEpoch, ProducerEpoch),
        timeout_ms: i32,
        now: Timestamp,
    ) -> Self {
        let is_another = producer_id != self.producer_id;
        Self {
            producer_id,
            epoch: epochs.0,
            last_epoch: epochs.1,
            previous_producer_id: if is_another { self.producer_id } else { self.previous_producer_id },
            version: self.version,
            ..Self::new(producer_id, timeout_ms, now)
        }
    }

    /// With more partitions. The first ones begin a transaction.
    pub(super) fn with(&self, partitions: BTreeSet<TopicPartition>, version: i16, now: Timestamp) -> Self {
        let is_open = self.state == State::Ongoing;
        let mut next = Self { state: State::Ongoing, updated_at: now, version, ..self.clone() };
        if !is_open {
            (next.partitions, next.started_at) = (BTreeSet::new(), now);
        }
        next.partitions.extend(partitions);
        next
    }

    /// Decided by its producer, or by the coordinator, in this version of the protocol.
    pub(super) fn decided(&self, is_commit: bool, version: i16, fresh: ProducerId, now: Timestamp) -> Self {
        let state = if is_commit { State::PrepareCommit } else { State::PrepareAbort };
        let started_at = if self.state == State::Ongoing { self.started_at } else { now };
        let next = Self { state, started_at, updated_at: now, version, ..self.clone() };
        if version < VERSION_WITH_EPOCHS {
            return next;
        }
        let next_producer_id = if is_exhausted(self.epoch) { fresh } else { NO_ID };
        Self { epoch: after(self.epoch), last_epoch: self.epoch, next_producer_id, ..next }
    }

    /// Aborted over the head of its producer, which cannot go on in its epoch.
    pub(super) fn fenced(&self, level: i16, fresh: ProducerId, now: Timestamp) -> Self {
        if level >= VERSION_WITH_EPOCHS {
            return self.decided(false, level, fresh, now);
        }
        let next = self.decided(false, 0, fresh, now);
        Self { epoch: after(self.epoch), last_epoch: ProducerEpoch::NONE, ..next }
    }

    /// Every marker is written.
    pub(super) fn completed(&self, now: Timestamp) -> Self {
        assert!(self.state.is_decided(), "only a decided transaction can complete, not {:?}", self.state);
        let state =
            if self.state == State::PrepareCommit { State::CompleteCommit } else { State::CompleteAbort };
        let next = Self { state, partitions: BTreeSet::new(), updated_at: now, ..self.clone() };
        if self.next_producer_id == NO_ID {
            return next;
        }
        Self {
            producer_id: self.next_producer_id,
            epoch: ProducerEpoch(0),
            previous_producer_id: self.producer_id,
            next_producer_id: NO_ID,
            ..next
        }
    }
}

fn after(epoch: ProducerEpoch) -> ProducerEpoch {
    ProducerEpoch(epoch.0.saturating_add(1))
}
