//! Counts of partitions by state. Replay updates them, so that heartbeats, timers and metrics need not visit every partition.

use std::collections::BTreeMap;

use milena_protocol::NodeId;

use super::PartitionImage;

/// The number of partitions in each state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionCounts {
    /// All partitions.
    pub total: usize,
    /// Partitions without a leader.
    pub leaderless: usize,
    /// Partitions with a replica outside the ISR. A replica that a reassignment is adding does not count.
    pub under_replicated: usize,
    /// Partitions whose preferred replica is in the ISR but does not lead.
    pub imbalanced: usize,
    /// Partitions with a reassignment in progress.
    pub reassigning: usize,
    by_leader: BTreeMap<NodeId, usize>,
    by_isr_member: BTreeMap<NodeId, usize>,
    by_replica: BTreeMap<NodeId, usize>,
}

impl PartitionCounts {
    /// Returns true if `node` leads a partition.
    pub fn has_leader(&self, node: NodeId) -> bool {
        self.by_leader.contains_key(&node)
    }

    /// Returns true if `node` is in the ISR of a partition.
    pub fn has_isr_member(&self, node: NodeId) -> bool {
        self.by_isr_member.contains_key(&node)
    }

    /// Returns the numbers of replicas and of leaders on `node`.
    pub fn of(&self, node: NodeId) -> (usize, usize) {
        [&self.by_replica, &self.by_leader].map(|counts| counts.get(&node).copied().unwrap_or(0)).into()
    }

    pub(super) fn add(&mut self, partition: &PartitionImage) {
        self.update(partition, 1);
    }

    pub(super) fn remove(&mut self, partition: &PartitionImage) {
        self.update(partition, -1);
    }

    fn update(&mut self, partition: &PartitionImage, step: isize) {
        for (count, applies) in [
            (&mut self.total, true),
            (&mut self.leaderless, partition.leader.0 < 0),
            (&mut self.under_replicated, partition.lagging().next().is_some()),
            (&mut self.imbalanced, partition.is_imbalanced()),
            (&mut self.reassigning, partition.is_reassigning()),
        ] {
            *count = count.saturating_add_signed(step * isize::from(applies));
        }
        update_node(&mut self.by_leader, partition.leader, step);
        partition.replicas.iter().for_each(|node| update_node(&mut self.by_replica, *node, step));
        partition.isr.iter().for_each(|node| update_node(&mut self.by_isr_member, *node, step));
    }
}

fn update_node(counts: &mut BTreeMap<NodeId, usize>, node: NodeId, step: isize) {
    let count = counts.entry(node).or_default();
    *count = count.saturating_add_signed(step);
    if *count == 0 {
        counts.remove(&node);
    }
}
