//! Counts the leader elections and ISR changes of partitions that this broker leads. Each change is counted on exactly one
//! broker, so the sum over the cluster is correct.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use milena_core::metadata::{MetadataDelta, PartitionImage};
use milena_protocol::NodeId;

use super::page::{Family, Page, family};

/// Counters for leader elections and ISR changes.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    elections: AtomicU64,
    unclean: AtomicU64,
    shrinks: AtomicU64,
    expands: AtomicU64,
}

impl Changes {
    /// Counts the changes in a metadata delta for the partitions that `node` leads.
    pub(crate) fn apply(&self, node: NodeId, delta: &MetadataDelta) {
        for (before, after) in delta.partition_updates().filter(|(_, after)| after.leader == node) {
            self.count(before, after);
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

const ELECTIONS: Family =
    family("milena_leader_elections", "Number of times that this broker became the leader of a partition");
const UNCLEAN: Family = family(
    "milena_unclean_leader_elections",
    "Elections that this broker won while out of sync, so records may be lost",
);
const ISR: Family = family("milena_isr_changes", "ISR changes of partitions that this broker leads");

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
