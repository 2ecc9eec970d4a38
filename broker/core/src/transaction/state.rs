//! The state of a transactional id and its transitions. Each transition returns the next state and does not modify the current
//! one.

use std::collections::BTreeSet;

use milena_protocol::{ProducerEpoch, ProducerId, Timestamp};

use super::request::TopicPartition;
use super::{NO_ID, VERSION_WITH_EPOCHS, is_exhausted};

/// The state of a transactional id. The numbers are the values stored in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr, strum::EnumString, strum::FromRepr)]
#[repr(i8)]
pub enum State {
    /// The id is assigned to a producer that has not begun a transaction.
    Empty = 0,
    /// A transaction is open.
    Ongoing = 1,
    /// The transaction is committed, and its markers are being written.
    PrepareCommit = 2,
    /// The transaction is aborted, and its markers are being written.
    PrepareAbort = 3,
    /// All commit markers are written.
    CompleteCommit = 4,
    /// All abort markers are written.
    CompleteAbort = 5,
}

impl State {
    /// Returns Kafka's name for the state.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Returns whether Kafka has a state with this name, including states that are never stored.
    pub fn is_name(name: &str) -> bool {
        name.parse::<Self>().is_ok() || ["Dead", "PrepareEpochFence"].contains(&name)
    }

    /// Returns whether the transaction is committed or aborted and its markers are still being written.
    pub fn is_decided(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }

    /// Returns whether a transaction has begun and is not complete yet.
    pub fn is_open(self) -> bool {
        self == Self::Ongoing || self.is_decided()
    }
}

/// The metadata of a transactional id.
#[derive(Debug, Clone, PartialEq)]
pub struct Transaction {
    /// The producer id that is assigned to the transactional id.
    pub producer_id: ProducerId,
    /// The current producer epoch.
    pub epoch: ProducerEpoch,
    /// The previous epoch, which a retried InitProducerId may still use, or -1. Not stored in the log.
    pub(super) last_epoch: ProducerEpoch,
    /// The earlier producer id that was replaced when its epoch reached the maximum, or -1.
    pub(super) previous_producer_id: ProducerId,
    /// The producer id to use after this transaction. It is set only if the epoch has reached its maximum, and is -1 otherwise.
    pub(super) next_producer_id: ProducerId,
    /// The transaction timeout.
    pub timeout_ms: i32,
    /// The state of the transaction.
    pub state: State,
    /// The partitions in the transaction.
    pub partitions: BTreeSet<TopicPartition>,
    /// The start time of the transaction, or -1 if none has begun.
    pub started_at: Timestamp,
    pub(super) updated_at: Timestamp,
    /// The transaction protocol version that the producer uses.
    pub(super) version: i16,
}

impl Transaction {
    /// Creates the metadata of a new transactional id.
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

    /// Checks the change to `next`. The invariants hold for any `self`, because a replay accepts every state.
    pub(super) fn check_transition(&self, next: &Self) {
        let (from, to) = (self.state, next.state);
        assert!(from != State::PrepareCommit || to == State::CompleteCommit, "a commit is final");
        assert!(from != State::PrepareAbort || to == State::CompleteAbort, "an abort is final");
        debug_assert!(
            to != State::PrepareCommit || from == State::Ongoing,
            "only an open transaction commits"
        );
        debug_assert!(next.epoch >= self.epoch || next.epoch.0 == 0, "an epoch increases or restarts at 0");
        if from == State::Ongoing {
            debug_assert!(to.is_open(), "an open transaction ends only through a decision");
            debug_assert_eq!(next.producer_id, self.producer_id, "the markers have the id of the batches");
            debug_assert!(self.partitions.is_subset(&next.partitions), "each partition gets a marker");
        }
    }

    pub(super) fn is_timed_out(&self, now: Timestamp) -> bool {
        now.ms_since(self.started_at) > i64::from(self.timeout_ms)
    }

    /// Returns the state after InitProducerId assigns `producer_id`. `epochs` holds the new epoch and the previous one.
    pub(super) fn with_producer(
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

    /// Returns the state with `partitions` added. Begins a transaction if none is open.
    pub(super) fn with_partitions(
        &self,
        partitions: BTreeSet<TopicPartition>,
        version: i16,
        now: Timestamp,
    ) -> Self {
        let is_open = self.state == State::Ongoing;
        let mut next = Self { state: State::Ongoing, updated_at: now, version, ..self.clone() };
        if !is_open {
            (next.partitions, next.started_at) = (BTreeSet::new(), now);
        }
        next.partitions.extend(partitions);
        next
    }

    /// Returns the PrepareCommit or PrepareAbort state. `version` is the transaction protocol version. This is used both for a
    /// producer's EndTxn and for an abort by the coordinator.
    pub(super) fn decided(&self, is_commit: bool, version: i16, fresh: ProducerId, now: Timestamp) -> Self {
        let state = if is_commit { State::PrepareCommit } else { State::PrepareAbort };
        let started_at = if self.state == State::Ongoing { self.started_at } else { now };
        let next = Self { state, started_at, updated_at: now, version, ..self.clone() };
        if version < VERSION_WITH_EPOCHS {
            return next;
        }
        let next_producer_id = if is_exhausted(self.epoch) { fresh } else { NO_ID };
        Self { epoch: next_epoch(self.epoch), last_epoch: self.epoch, next_producer_id, ..next }
    }

    /// Returns the state after the coordinator aborts the transaction. The epoch is bumped, which fences the producer.
    pub(super) fn fenced(&self, level: i16, fresh: ProducerId, now: Timestamp) -> Self {
        if level >= VERSION_WITH_EPOCHS {
            return self.decided(false, level, fresh, now);
        }
        let next = self.decided(false, 0, fresh, now);
        Self { epoch: next_epoch(self.epoch), last_epoch: ProducerEpoch::NONE, ..next }
    }

    /// Returns the state after all markers are written.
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

fn next_epoch(epoch: ProducerEpoch) -> ProducerEpoch {
    ProducerEpoch(epoch.0.saturating_add(1))
}
