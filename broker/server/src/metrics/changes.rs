//! Partitions that this broker began to lead, and changes of the replicas that are in sync where it leads. Every change
//! counts at one broker, so the sum over the cluster is right.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use milena_core::metadata::{MetadataDelta, PartitionImage};
use milena_protocol::NodeId;

use super::page::{Family, Page, family};

/// See the file.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    elections: AtomicU64,
    unclean: AtomicU64,
    shrinks: AtomicU64,
    expands: AtomicU64,
}

impl Changes {
    /// Takes in what changed in the metadata.
    pub(crate) fn apply(&self, node: NodeId, delta: &MetadataDelta) {
        for (before, after) in &delta.changed_topics {
            for (index, after) in after.partitions().filter(|(_, partition)| partition.leader == node) {
                if let Some(before) = before.partition(index) {
                    self.count(before, after);
                }
            }
        }
    }

    fn count(&self, before: &PartitionImage, after: &PartitionImage) {
        let add = |number: &AtomicU64, is_more: bool| number.fetch_add(u64::from(is_more), Ordering::Relaxed);
        if before.leader != after.leader {
            add(&self.elections, true);
            let could_lead =
                before.isr.contains(&after.leader) || before.eligible_leader_replicas.contains(&after.leader);
            add(&self.unclean, !could_lead);
        }
        add(&self.shrinks, before.isr.iter().any(|node| !after.isr.contains(node)));
        add(&self.expands, after.isr.iter().any(|node| !before.isr.contains(node)));
    }

    pub(crate) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        let value = |number: &AtomicU64| number.load(Ordering::Relaxed);
        page.counter(ELECTIONS, value(&self.elections))?;
        page.counter(UNCLEAN, value(&self.unclean))?;
        let changes = [("shrink", &self.shrinks), ("expand", &self.expands)];
        page.counters(ISR, changes.into_iter().map(|(change, number)| ([("change", change)], value(number))))
    }
}

const ELECTIONS: Family = family("milena_leader_elections", "Times that this broker took over a partition");
const UNCLEAN: Family =
    family("milena_unclean_leader_elections", "Those at which it was not in sync, so records may be lost");
const ISR: Family =
    family("milena_isr_changes", "Changes of the replicas in sync, of partitions that this broker leads");

#[cfg(test)]
mod tests {
    use milena_protocol::LeaderEpoch;

    use super::*;

    fn partition(leader: i32, isr: &[i32]) -> PartitionImage {
        let isr = isr.iter().copied().map(NodeId).collect();
        PartitionImage {
            replicas: Vec::new(),
            isr,
            removing_replicas: Vec::new(),
            adding_replicas: Vec::new(),
            eligible_leader_replicas: Vec::new(),
            last_known_elr: Vec::new(),
            directories: Vec::new(),
            leader: NodeId(leader),
            leader_recovery_state: 0,
            leader_epoch: LeaderEpoch(0),
            partition_epoch: 0,
        }
    }

    #[test]
    fn a_leader_that_was_not_in_sync_is_an_unclean_one() {
        let changes = Changes::default();
        changes.count(&partition(1, &[1, 2]), &partition(2, &[2]));
        changes.count(&partition(2, &[2]), &partition(2, &[2, 1]));
        changes.count(&partition(-1, &[2]), &partition(1, &[1]));
        let counted = [&changes.elections, &changes.unclean, &changes.shrinks, &changes.expands];
        assert_eq!(counted.map(|number| number.load(Ordering::Relaxed)), [2, 1, 2, 2]);
    }
}
