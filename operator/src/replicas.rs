//! Computes replica assignments for changing replication factors and for rebalancing. This module does no I/O.
//!
//! A new replica goes to the rack that the partition uses least, and within that rack to the broker with the fewest replicas.
//! When a replica must be removed, the order of preference is: one that is out of sync, one that shares its rack, one on the
//! broker with the most replicas. The first replica, which is the preferred leader, is kept as long as it is in sync. A move
//! never reduces the number of racks that a partition uses.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::TopicPartition;
use milena_protocol::{ByteString, NodeId};

use crate::cluster::observe::kafka::{BrokerView, PartitionView};

/// The desired replicas of each partition, the preferred leader first.
pub(crate) type Assignments = BTreeMap<TopicPartition, Vec<NodeId>>;

/// Maximum number of partitions that the operator reassigns at a time.
pub(crate) const MOVING_MAX: usize = 100;
/// Brokers count as balanced if their replica counts differ by at most `mean / TOLERANCE_PARTS`, where `mean` is the mean replica
/// count per broker. A difference of one is always tolerated.
const TOLERANCE_PARTS: usize = 10;

/// The distribution of replicas across the brokers that can receive them.
#[derive(Debug, Clone)]
pub(crate) struct Spread {
    registered: usize,
    racks: BTreeMap<NodeId, Option<ByteString>>,
    replicas: BTreeMap<NodeId, usize>,
    leaders: BTreeMap<NodeId, usize>,
}

impl Spread {
    /// Counts the replicas of `partitions` as they will be after all running reassignments.
    pub(crate) fn new<'a>(
        brokers: &BTreeMap<NodeId, BrokerView>,
        partitions: impl IntoIterator<Item = &'a PartitionView>,
    ) -> Self {
        let active = brokers.iter().filter(|(_, broker)| !broker.fenced);
        let racks: BTreeMap<_, _> = active.map(|(id, broker)| (*id, broker.rack.clone())).collect();
        let none: BTreeMap<_, _> = racks.keys().map(|id| (*id, 0)).collect();
        let mut spread = Self { registered: brokers.len(), racks, replicas: none.clone(), leaders: none };
        for partition in partitions {
            spread.count(&partition.target(), 1);
        }
        spread
    }

    /// Returns the number of unfenced brokers.
    pub(crate) fn active(&self) -> usize {
        self.racks.len()
    }

    /// Returns the number of brokers to which Kafka assigns replicas of new topics. Fenced brokers count too. Returns 0 if all
    /// brokers are fenced, because a new partition needs an unfenced leader.
    pub(crate) fn assignable_brokers(&self) -> usize {
        if self.racks.is_empty() { 0 } else { self.registered }
    }

    fn count(&mut self, replicas: &[NodeId], change: isize) {
        let add = |counts: &mut BTreeMap<NodeId, usize>, node: &NodeId| {
            if let Some(count) = counts.get_mut(node) {
                *count = count.saturating_add_signed(change);
            }
        };
        replicas.iter().for_each(|node| add(&mut self.replicas, node));
        replicas.first().iter().for_each(|node| add(&mut self.leaders, node));
    }

    fn load(&self, node: NodeId) -> usize {
        self.replicas.get(&node).copied().unwrap_or(0)
    }

    /// Returns how many of `replicas` are in the rack of `node`.
    fn rack_uses(&self, node: NodeId, replicas: &[NodeId]) -> usize {
        let rack = self.racks.get(&node);
        replicas.iter().filter(|other| self.racks.get(other) == rack).count()
    }

    fn racks_of(&self, replicas: &[NodeId]) -> usize {
        replicas.iter().map(|node| self.racks.get(node)).collect::<BTreeSet<_>>().len()
    }

    /// Returns an assignment with `desired` replicas for `partition`, or `None` if there are too few brokers.
    pub(crate) fn resize(&mut self, partition: &PartitionView, desired: usize) -> Option<Vec<NodeId>> {
        let before = partition.target();
        let mut replicas = before.clone();
        while replicas.len() < desired {
            let free = self.racks.keys().copied().filter(|node| !replicas.contains(node));
            replicas.push(free.min_by_key(|node| (self.rack_uses(*node, &replicas), self.load(*node)))?);
        }
        while replicas.len() > desired.max(1) {
            let to_remove = replicas.iter().enumerate().max_by_key(|(at, node)| {
                let lags = !partition.isr.contains(node);
                (lags, *at > 0, self.rack_uses(**node, &replicas), self.load(**node), *at)
            });
            let (at, _) = to_remove?;
            replicas.remove(at);
        }
        self.count(&before, -1);
        self.count(&replicas, 1);
        Some(replicas)
    }

    /// Returns the overloaded brokers, most loaded first, and the least loaded broker. Returns `None` if the brokers are
    /// balanced.
    fn extremes(&self) -> Option<(Vec<NodeId>, NodeId)> {
        let (to, fewest) = self.replicas.iter().min_by_key(|(_, count)| **count)?;
        let mean = self.replicas.values().sum::<usize>() / self.replicas.len().max(1);
        let tolerance = (mean / TOLERANCE_PARTS).max(1);
        let mut from: Vec<_> = self
            .replicas
            .iter()
            .filter(|(_, count)| **count > fewest + tolerance)
            .map(|(id, _)| *id)
            .collect();
        from.sort_by_key(|node| std::cmp::Reverse(self.load(*node)));
        (!from.is_empty()).then_some((from, *to))
    }

    /// Returns `replicas` with `from` replaced by `to`, or `None` if that move is not allowed.
    fn moved(&self, replicas: &[NodeId], from: NodeId, to: NodeId) -> Option<Vec<NodeId>> {
        let at = replicas.iter().position(|node| *node == from)?;
        if replicas.contains(&to) {
            return None;
        }
        let mut moved = replicas.to_vec();
        moved[at] = to;
        (self.racks_of(&moved) >= self.racks_of(replicas)).then_some(moved)
    }
}

/// Returns reassignments that balance the replicas across the brokers, for at most `MOVING_MAX` partitions. Partitions that are
/// already moving are not changed.
pub(crate) fn rebalance(brokers: &BTreeMap<NodeId, BrokerView>, partitions: &[PartitionView]) -> Assignments {
    let mut spread = Spread::new(brokers, partitions);
    let mut targets: Vec<_> = partitions.iter().map(PartitionView::target).collect();
    let mut moves = Assignments::new();
    while moves.len() < MOVING_MAX
        && let Some((from, to)) = spread.extremes()
    {
        let found = from.into_iter().find_map(|from| {
            let leads = spread.leaders.get(&from) > spread.leaders.get(&to);
            pick(&spread, partitions, &targets, from, to, leads)
        });
        let Some((at, replicas)) = found else { break };
        spread.count(&targets[at], -1);
        spread.count(&replicas, 1);
        targets[at] = replicas.clone();
        moves.insert(partitions[at].key(), replicas);
    }
    moves
}

/// Picks a partition whose replica may move from `from` to `to`. If `leads` is true, it prefers a partition that `from` leads.
fn pick(
    spread: &Spread,
    partitions: &[PartitionView],
    targets: &[Vec<NodeId>],
    from: NodeId,
    to: NodeId,
    leads: bool,
) -> Option<(usize, Vec<NodeId>)> {
    let moved = |at: usize| {
        if partitions[at].is_moving() {
            return None;
        }
        Some((at, spread.moved(&targets[at], from, to)?))
    };
    let mut fitting = (0..targets.len()).filter(|at| (targets[*at].first() == Some(&from)) == leads);
    fitting.find_map(moved).or_else(|| (0..targets.len()).find_map(moved))
}

#[cfg(test)]
mod tests;
