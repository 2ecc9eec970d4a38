//! Reconciles one member with its target assignment: revoke partitions, advance the epoch, assign new partitions.
//!
//! | state | entered when | left when |
//! |---|---|---|
//! | Unrevoked | the member has partitions outside its target; it keeps its epoch | a heartbeat no longer lists them as owned |
//! | Unreleased | the member has the target epoch, but other members hold part of its target | they release those partitions |
//! | Stable | the member has its whole target | its target or subscription changes |
//!
//! A member can receive a partition only if no other member holds it. A member holds its assigned partitions and the partitions
//! that it is still revoking (KAFKA-16147, KAFKA-19449). Members of a share group get their target immediately. Source:
//! `CurrentAssignmentBuilder` of Apache Kafka 4.3.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use milena_protocol::TopicId;

use super::{ModernGroup, ModernType, Partitions, TopicPartition};

/// Partitions, each with the member epoch at which it was assigned (KIP-1251).
pub(super) type PartitionEpochs = BTreeMap<TopicPartition, i32>;

/// The reconciliation state of a member. The values are the codes in the records of consumer groups and share groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::group) enum MemberState {
    #[default]
    Stable = 0,
    Unrevoked = 1,
    Unreleased = 2,
}

/// The current assignment of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CurrentAssignment {
    pub(super) epoch: i32,
    pub(super) previous_epoch: i32,
    pub(super) state: MemberState,
    pub(super) assigned: PartitionEpochs,
    pub(super) revoking: PartitionEpochs,
}

impl Default for CurrentAssignment {
    fn default() -> Self {
        Self::stable(-1, 0, [])
    }
}

impl CurrentAssignment {
    pub(super) fn stable(
        previous_epoch: i32,
        epoch: i32,
        partitions: impl IntoIterator<Item = TopicPartition>,
    ) -> Self {
        let assigned = partitions.into_iter().map(|partition| (partition, epoch)).collect();
        Self { epoch, previous_epoch, state: MemberState::Stable, assigned, revoking: PartitionEpochs::new() }
    }

    pub(super) fn has_reached(&self, epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == epoch
    }

    /// Returns the partitions that the member may still be reading: those assigned and those being revoked.
    pub(super) fn held(&self) -> impl Iterator<Item = TopicPartition> {
        self.assigned.keys().chain(self.revoking.keys()).copied()
    }

    fn holds(&self, partition: &TopicPartition) -> bool {
        self.assigned.contains_key(partition) || self.revoking.contains_key(partition)
    }

    fn split(&self, stays: impl Fn(&TopicPartition) -> bool) -> (PartitionEpochs, PartitionEpochs) {
        self.assigned.clone().into_iter().partition(|(partition, _)| stays(partition))
    }
}

impl ModernGroup {
    /// Checks a result of [`Self::next_assignment`] before it is applied.
    pub(super) fn check_step(
        &self,
        current: &CurrentAssignment,
        next: &CurrentAssignment,
        owned: Option<&Partitions>,
    ) {
        let is_shared = self.kind == ModernType::Share;
        let is_free = |it: TopicPartition| current.holds(&it) || !self.holders.contains_key(&it);
        debug_assert!(is_shared || next.held().all(is_free), "a partition has one owner");
        let is_safe = |it: TopicPartition| next.holds(&it) || owned.is_some_and(|owned| !owned.contains(&it));
        debug_assert!(is_shared || current.held().all(is_safe), "a partition is held until it is released");
        debug_assert!(
            next.revoking.is_empty() || next.epoch == current.epoch,
            "a revocation keeps the epoch"
        );
    }

    /// Computes the next assignment of a member that subscribes to `topics`. `owned` has the partitions that the member reports
    /// as owned. If `owned` is `None`, the member is assumed to still own all partitions in `current`.
    pub(super) fn next_assignment(
        &self,
        id: &ByteString,
        current: &CurrentAssignment,
        topics: &BTreeSet<TopicId>,
        owned: Option<&Partitions>,
    ) -> CurrentAssignment {
        let target: Partitions =
            self.target(id).iter().filter(|(topic, _)| topics.contains(topic)).copied().collect();
        if self.kind == ModernType::Share {
            return CurrentAssignment::stable(current.epoch, self.target_epoch, target);
        }
        let owns_any =
            |held: &PartitionEpochs| held.keys().any(|it| owned.is_none_or(|owned| owned.contains(it)));
        if owns_any(&current.revoking) {
            let (assigned, mut revoking) = current.split(|(topic, _)| topics.contains(topic));
            revoking.extend(&current.revoking);
            return CurrentAssignment { assigned, revoking, ..*current };
        }
        let (mut assigned, revoking) = current.split(|partition| target.contains(partition));
        let previous_epoch = current.epoch;
        if owns_any(&revoking) {
            return CurrentAssignment {
                epoch: current.epoch,
                previous_epoch,
                state: MemberState::Unrevoked,
                assigned,
                revoking,
            };
        }
        let is_free =
            |it: &&TopicPartition| !self.holders.contains_key(*it) || current.revoking.contains_key(*it);
        assigned.extend(target.iter().filter(is_free).map(|partition| (*partition, self.target_epoch)));
        let state = if assigned.len() < target.len() { MemberState::Unreleased } else { MemberState::Stable };
        CurrentAssignment {
            epoch: self.target_epoch,
            previous_epoch,
            state,
            assigned,
            revoking: PartitionEpochs::new(),
        }
    }
}
