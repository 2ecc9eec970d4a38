//! Builds every change to a partition: its leader, ISR, eligible leader replicas (ELR) and replica assignment.
//!
//! A [`Change`] starts from the current partition state. The caller sets the target state, and [`Change::build`] creates the
//! record:
//!
//! 1. A reassignment completes if all new replicas are in the ISR. The replicas marked for removal are then dropped.
//! 2. If ELR is enabled (KIP-966), the ELR is updated. While the ISR is smaller than `min.insync.replicas`, replicas that leave
//!    the ISR join the ELR. Otherwise the ELR is cleared.
//! 3. A leader is elected if the current leader cannot remain, or if the preferred leader is requested.
//! 4. The leader epoch increases when the leader changes or a replica is removed.
//!
//! | candidate, in order | condition |
//! |---|---|
//! | the preferred replica | a preferred election is requested, and the replica is in the ISR |
//! | the current leader | it is in the ISR |
//! | the first replica | it is in the ISR, or in the ELR if the ISR is empty |
//! | the longest log (unclean) | the caller has compared the logs; see [`super::longest_log`] |
//! | the last known leader (unclean) | the ISR and the ELR are empty |
//! | the first live replica (unclean) | unclean election is enabled or requested |
//! | the first live broker, with an empty log | an admin requests an unclean election; or it is enabled and all logs are lost |
//!
//! Except for the longest log and the last row, the broker must be alive and the replica's directory must be online. After an unclean election the
//! leader is the only ISR member and must recover. Before the first leader of a restored partition, only an admin can cause an
//! unclean election, because the logs of the followers may be empty.
//!
//! Source: `PartitionChangeBuilder` and `PartitionReassignmentReplicas` of Apache Kafka 4.3; KIP-455, KIP-966.

use std::collections::BTreeSet;

use milena_protocol::messages::metadata_records::PartitionChangeRecord;
use milena_protocol::{NodeId, PartitionIndex, TopicId, Uuid};

use super::view::{BrokerTransition, ElectionPolicy, NO_LEADER, View};
use crate::metadata::PartitionImage;
use crate::metadata::directory::{INCOMPLETE, LOST};
use crate::remote::awaits_first_leader;

/// Leader recovery state: the leader has all committed records.
pub(super) const RECOVERED: i8 = 0;
/// Leader recovery state: the leader was elected uncleanly.
pub(super) const RECOVERING: i8 = 1;

/// The type of leader election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Election {
    /// Elects the first replica if it is in the ISR.
    Preferred,
    /// Elects any replica that has all committed records.
    Online,
    /// Accepts a leader that lacks committed records if there is no other candidate.
    Unclean,
    /// Like `Unclean`, but also accepts a leader with an empty log.
    UncleanAllowEmpty,
}

/// A builder for one partition change.
#[derive(Debug, Clone)]
pub(super) struct Change<'a> {
    view: View<'a>,
    topic: TopicId,
    index: PartitionIndex,
    before: &'a PartitionImage,
    policy: ElectionPolicy,
    pub(super) transition: BrokerTransition,
    pub(super) election: Election,
    pub(super) isr: Vec<NodeId>,
    pub(super) replicas: Vec<NodeId>,
    pub(super) removing: Vec<NodeId>,
    pub(super) adding: Vec<NodeId>,
    pub(super) recovery: i8,
    /// A new log directory for one broker's replica.
    pub(super) new_directory: Option<(NodeId, Uuid)>,
    /// The live broker with the longest log.
    pub(super) longest_log: Option<NodeId>,
    eligible: Vec<NodeId>,
}

/// The result of an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ElectionResult {
    leader: NodeId,
    is_clean: bool,
}

impl<'a> Change<'a> {
    pub(super) fn new(
        view: View<'a>,
        topic: TopicId,
        index: PartitionIndex,
        before: &'a PartitionImage,
        policy: ElectionPolicy,
    ) -> Self {
        Self {
            view,
            topic,
            index,
            before,
            policy,
            transition: BrokerTransition::None,
            election: Election::Online,
            isr: before.isr.clone(),
            replicas: before.replicas.clone(),
            removing: before.removing_replicas.clone(),
            adding: before.adding_replicas.clone(),
            recovery: before.leader_recovery_state,
            new_directory: None,
            longest_log: None,
            eligible: before.eligible_leader_replicas.clone(),
        }
    }

    /// Returns the record for this change, or `None` if nothing changes.
    pub(super) fn build(mut self) -> Option<PartitionChangeRecord> {
        self.complete_reassignment();
        self.update_elr();
        let unchanged = PartitionChangeRecord {
            partition_id: self.index.0,
            topic_id: self.topic.0,
            ..Default::default()
        };
        let mut record = unchanged.clone();
        self.set_leader(&mut record);
        self.set_isr(&mut record);
        self.set_last_known_leader(&mut record);
        self.set_assignment(&mut record);
        self.check_record(&record);
        (record != unchanged).then_some(record)
    }

    /// These invariants hold for any earlier state, because other controllers may have written that state.
    fn check_record(&self, record: &PartitionChangeRecord) {
        let leader = NodeId(record.leader);
        let in_isr =
            record.isr.as_ref().map_or(self.before.isr.contains(&leader), |it| it.contains(&leader.0));
        debug_assert!(leader.0 < 0 || leader == self.before.leader || in_isr, "a new leader is in the ISR");
        debug_assert!(
            self.view.has_elr() || record.isr != Some(Vec::new()),
            "the ISR is empty only with ELR"
        );
        for node in &self.eligible {
            debug_assert!(self.replicas.contains(node), "the ELR is within the replicas");
            debug_assert!(!self.isr.contains(node), "the ELR and the ISR have no common member");
        }
    }

    /// Completes a reassignment if all added replicas are in the ISR and the resulting ISR is not empty.
    fn complete_reassignment(&mut self) {
        if self.adding.is_empty() && self.removing.is_empty() {
            return;
        }
        let stay = |nodes: &[NodeId]| -> Vec<NodeId> {
            nodes.iter().copied().filter(|node| !self.removing.contains(node)).collect()
        };
        let (isr, replicas) = (stay(&self.isr), stay(&self.replicas));
        let all_in_isr = |nodes: &[NodeId]| nodes.iter().all(|node| isr.contains(node));
        let shrinks = self.adding.len() < self.removing.len();
        // When the replication factor decreases, wait until all remaining replicas are in the ISR.
        if isr.is_empty() || !all_in_isr(&self.adding) || shrinks && !all_in_isr(&replicas) {
            return;
        }
        (self.isr, self.replicas) = (isr, replicas);
        self.adding.clear();
        self.removing.clear();
    }

    /// Updates the ELR. While the ISR is smaller than `min.insync.replicas`, no new records are committed. A replica that leaves
    /// the ISR at that time therefore still has all committed records.
    fn update_elr(&mut self) {
        if !self.view.has_elr() {
            return;
        }
        if self.isr.len() >= self.policy.min_isr {
            self.eligible.clear();
            return;
        }
        // Version 0.3.0 could leave an ELR beside an ISR that commits records.
        let has_committed = self.before.leader != NO_LEADER && self.before.isr.len() >= self.policy.min_isr;
        let kept = self.eligible.iter().filter(|_| !has_committed);
        let candidates: BTreeSet<NodeId> = kept.chain(&self.before.isr).copied().collect();
        let stays = |node: &NodeId| {
            self.replicas.contains(node)
                && !self.isr.contains(node)
                && self.transition != BrokerTransition::Lost(*node)
        };
        self.eligible = candidates.into_iter().filter(stays).collect();
    }

    fn elect(&self) -> ElectionResult {
        let clean = |leader| ElectionResult { leader, is_clean: true };
        let unclean = |leader| ElectionResult { leader, is_clean: false };
        let preferred = self.replicas.first().filter(|_| self.election == Election::Preferred);
        let candidates = preferred.into_iter().chain([&self.before.leader]).chain(&self.replicas);
        if let Some(leader) = candidates.copied().find(|node| self.is_clean_candidate(*node)) {
            return clean(leader);
        }
        if let Some(leader) = self.longest_log.or_else(|| self.last_known_leader()) {
            return unclean(leader);
        }
        let alive = || self.replicas.iter().copied().find(|node| self.may_lead(*node));
        let is_forced = self.election == Election::UncleanAllowEmpty
            || self.election == Election::Unclean && !awaits_first_leader(self.view.image, self.before);
        let forced = || alive().or_else(|| self.incomplete_leader()).or_else(|| self.leader_with_empty_log());
        is_forced.then(forced).flatten().map_or(clean(NO_LEADER), unclean)
    }

    /// Returns a live replica that has lost only some records. Such a replica is a better leader than a replica with an empty
    /// log.
    fn incomplete_leader(&self) -> Option<NodeId> {
        let is_incomplete = |node: &NodeId| self.before.directory(*node) == Some(INCOMPLETE);
        let mut incomplete = self.replicas.iter().copied().filter(is_incomplete);
        incomplete.find(|node| self.view.may_lead(self.transition, *node))
    }

    /// Returns a live broker that becomes the leader with an empty log. This is allowed if the logs of all replicas are lost. It
    /// is also allowed if an admin accepts the loss of the unreachable logs.
    fn leader_with_empty_log(&self) -> Option<NodeId> {
        let are_gone = || self.replicas.iter().all(|node| self.directory(*node) == LOST);
        let may_begin = self.election == Election::UncleanAllowEmpty || are_gone();
        self.replicas.iter().copied().find(|node| may_begin && self.view.may_lead(self.transition, *node))
    }

    fn is_clean_candidate(&self, node: NodeId) -> bool {
        let has_all = self.isr.contains(&node) || self.isr.is_empty() && self.eligible.contains(&node);
        has_all && self.may_lead(node)
    }

    /// Returns true if the broker is alive, already has a replica of the partition, and the replica's directory is online.
    fn may_lead(&self, node: NodeId) -> bool {
        let has_replica = self.before.replicas.contains(&node);
        has_replica && self.view.may_lead(self.transition, node) && self.is_online(node)
    }

    /// Returns true if the replica's log directory is online.
    fn is_online(&self, node: NodeId) -> bool {
        self.view.image.broker(node).is_some_and(|broker| broker.has_online(self.directory(node)))
    }

    /// Returns the last known leader, but only if both the ISR and the ELR are empty. In that state, no replica is known to have
    /// all committed records.
    fn last_known_leader(&self) -> Option<NodeId> {
        let [last] = *self.before.last_known_elr.as_slice() else { return None };
        let no_clean_candidate = self.eligible.is_empty() && self.isr.is_empty();
        (self.view.has_elr() && no_clean_candidate && self.may_lead(last)).then_some(last)
    }

    fn set_leader(&mut self, record: &mut PartitionChangeRecord) {
        let ElectionResult { leader, is_clean } = self.elect();
        if leader != NO_LEADER {
            debug_assert!(self.view.may_lead(self.transition, leader), "a leader is a live broker");
            let has_all = self.isr.contains(&leader) || self.eligible.contains(&leader);
            debug_assert!(!is_clean || has_all, "a clean election chooses from the ISR or the ELR");
            let may_lose = matches!(self.election, Election::Unclean | Election::UncleanAllowEmpty);
            debug_assert!(
                is_clean || may_lose || self.isr.is_empty(),
                "only an unclean election skips the ISR"
            );
        }
        if leader != self.before.leader {
            record.leader = leader.0;
            if self.eligible.contains(&leader) {
                self.isr = vec![leader];
                self.eligible.retain(|node| *node != leader && self.policy.min_isr > 1);
            }
            if !is_clean {
                if !self.is_online(leader) {
                    self.new_directory = Some((leader, self.view.image.default_directory(leader)));
                }
                record.isr = Some(vec![leader.0]);
                if self.before.leader_recovery_state != RECOVERING {
                    record.leader_recovery_state = RECOVERING;
                }
            }
        } else if !self.before.replicas.iter().all(|node| self.replicas.contains(node)) {
            record.leader = leader.0;
        }
    }

    fn set_isr(&mut self, record: &mut PartitionChangeRecord) {
        if record.isr.is_some() || !self.view.has_elr() {
            self.eligible.clear();
        }
        if self.eligible != self.before.eligible_leader_replicas {
            record.eligible_leader_replicas = Some(raw_ids(&self.eligible));
        }
        // Without ELR, the last member stays in the ISR, because it is the only replica with all committed records.
        let may_empty = !self.isr.is_empty() || self.view.has_elr();
        if record.isr.is_none() && may_empty && self.isr != self.before.isr {
            record.isr = Some(raw_ids(&self.isr));
        }
    }

    /// Records the last leader when the partition becomes leaderless, and clears it when a leader is elected.
    fn set_last_known_leader(&self, record: &mut PartitionChangeRecord) {
        let known = &self.before.last_known_elr;
        if !self.view.has_elr() {
            return;
        }
        let last = match (self.before.leader, &*self.before.isr) {
            // The leader was lost before ELR was enabled, so it has stayed in the ISR.
            (NO_LEADER, [last]) if record.isr == Some(Vec::new()) => {
                (!awaits_first_leader(self.view.image, self.before)).then_some(last.0)
            }
            (NO_LEADER, _) => None,
            (leader, _) => (record.leader == NO_LEADER.0).then_some(leader.0),
        };
        if let Some(last) = last.filter(|_| known.is_empty()) {
            record.last_known_elr = Some(vec![last]);
        } else if record.leader >= 0 && !known.is_empty() {
            record.last_known_elr = Some(Vec::new());
        }
    }

    fn set_assignment(&self, record: &mut PartitionChangeRecord) {
        let directories: Vec<Uuid> = self.replicas.iter().map(|node| self.directory(*node)).collect();
        if directories != self.before.directories {
            record.directories = Some(directories);
        }
        for (field, after, before) in [
            (&mut record.replicas, &self.replicas, &self.before.replicas),
            (&mut record.removing_replicas, &self.removing, &self.before.removing_replicas),
            (&mut record.adding_replicas, &self.adding, &self.before.adding_replicas),
        ] {
            if after != before {
                *field = Some(raw_ids(after));
            }
        }
        if self.recovery != self.before.leader_recovery_state {
            record.leader_recovery_state = self.recovery;
        }
    }

    fn directory(&self, node: NodeId) -> Uuid {
        let placed = self.new_directory.filter(|(broker, _)| *broker == node).map(|(_, directory)| directory);
        let place = || placed.or_else(|| self.before.directory(node));
        place().unwrap_or_else(|| self.view.image.default_directory(node))
    }
}

pub(super) fn raw_ids(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|node| node.0).collect()
}
