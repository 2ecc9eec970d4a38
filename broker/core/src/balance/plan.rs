//! Derives the moves from the image, the wish and the load. The plan starts from the state after all running reassignments.
//!
//! The goals have the order of [`Reason`]. A change serves one goal and harms no earlier one, so planning ends, and a second plan
//! is empty. The changes of a partition are merged into one move, and a replica that returns to its broker is never copied.

use std::collections::BTreeSet;

use milena_protocol::NodeId;

use self::layout::{BYTES, Layout, TRAFFIC};
use super::PartitionId;
use super::load::Loads;
use super::throttle::own_moves;
use super::wish::Wish;
use crate::metadata::{MetadataImage, PartitionImage};

mod layout;
mod required;
mod spread;
mod weights;

/// No move takes a disk above this share of its capacity.
pub(super) const DISK_MAX: f64 = 0.85;
/// Replicas leave a disk that is fuller than this.
const DISK_HIGH: f64 = 0.80;
/// A move for balance takes no disk above this. The distance to [`DISK_HIGH`] keeps a replica from moving back.
const DISK_LOW: f64 = 0.75;
/// A smaller change of [`Measures`] is noise.
const NOISE: Measures = [0.15, 0.03, 0.03];
/// Limit for the repetitions of all goals. A later goal can make room for an earlier one.
const ROUNDS_MAX: usize = 20;

/// A broker's traffic, its bytes, and the used share of its disk.
pub(super) type Measures = [f64; 3];

/// The reason why a move is impossible, as a message for users.
#[derive(Debug)]
pub(super) struct Obstacle(pub(super) String);

/// The goal that a move serves, most important first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub(super) enum Reason {
    ReplicationFactor,
    Restore,
    Drain,
    Racks,
    Disk,
    Replicas,
    Leaders,
    Traffic,
    Bytes,
}

/// The goals of a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// Replication factors, brokers that are gone, drains, and the leaders of the partitions that they change.
    Required,
    All,
}

/// The change of one partition. It can take several reassignments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Move {
    pub(super) id: PartitionId,
    pub(super) from: Vec<NodeId>,
    /// The first replica must lead.
    pub(super) to: Vec<NodeId>,
    pub(super) reason: Reason,
}

impl Move {
    fn is_done(&self, partition: &PartitionImage) -> bool {
        partition.replicas.len() == self.to.len()
            && partition.has_preferred_leader()
            && self.to.first() == Some(&partition.leader)
            && self.to.iter().all(|node| partition.replicas.contains(node))
            && !partition.is_reassigning()
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Plan {
    /// Ordered by their reasons.
    pub(super) moves: Vec<Move>,
    /// The reason why the drain is not planned at all.
    pub(super) drain_blocker: Option<String>,
    /// The reason why a partition does not get its replication factor or its racks.
    pub(super) blocker: Option<String>,
    /// The load of each broker before the moves.
    pub(super) measures: Vec<Measures>,
}

impl Plan {
    /// Returns the most important reason. If the same assignment had an empty plan with `baseline`, a reason counts only if its
    /// load has clearly changed since. Noise would otherwise cross a limit sooner or later, or lead the search to another result.
    pub(super) fn cause(&self, baseline: Option<&[Measures]>) -> Option<Reason> {
        let [traffic, bytes, fullness] = [0, 1, 2].map(|kind| {
            let Some(baseline) = baseline else { return true };
            let mean = baseline.iter().map(|it| it[kind]).sum::<f64>() / baseline.len() as f64;
            let mut pairs = baseline.iter().zip(&self.measures).map(|(old, new)| (old[kind], new[kind]));
            pairs.any(|(old, new)| (new - old).abs() > old.max(mean) * NOISE[kind])
        });
        self.moves.iter().map(|it| it.reason).find(|reason| match reason {
            Reason::ReplicationFactor | Reason::Restore | Reason::Drain => true,
            Reason::Traffic => traffic,
            _ => bytes || fullness,
        })
    }

    /// Removes the moves that are done. Returns false if a partition was changed in another way.
    pub(super) fn drop_finished(&mut self, image: &MetadataImage) -> bool {
        let mut is_valid = true;
        self.moves.retain(|it| {
            let Some(partition) = image.partition_by_id(it.id) else { return false };
            is_valid &= partition.target().all(|node| it.from.contains(&node) || it.to.contains(&node));
            !it.is_done(partition)
        });
        is_valid
    }
}

pub(super) fn plan(image: &MetadataImage, wish: &Wish, loads: &Loads, scope: Scope) -> Plan {
    let mut layout = Layout::new(image, wish, loads, scope);
    let measures =
        layout.brokers.iter().map(|it| [it.weights[TRAFFIC], it.weights[BYTES], it.fullness(0.0)]).collect();
    let drain_blocker = layout.meet_requirements().err().map(|it| it.0);
    if drain_blocker.is_some() {
        layout = Layout::new(image, wish, loads, scope);
        layout.brokers.iter_mut().for_each(|broker| broker.stays = true);
        layout.meet_requirements().ok();
    }
    let balances = scope == Scope::All && drain_blocker.is_none();
    if balances {
        balance(&mut layout);
    } else {
        layout.partitions.iter_mut().for_each(|it| it.is_fixed = it.reason.is_none());
        layout.spread_leaders();
    }
    let mut moves = Vec::new();
    for partition in &layout.partitions {
        let may_elect = balances && !partition.is_fixed && !partition.image.is_reassigning();
        let is_led_by_other = may_elect && !partition.image.has_preferred_leader();
        let Some(reason) = partition.reason.or(is_led_by_other.then_some(Reason::Leaders)) else { continue };
        let to = partition.replicas.iter().map(|at| layout.brokers[*at].id).collect();
        let planned = Move { id: partition.id, from: partition.image.target().collect(), to, reason };
        moves.extend(Some(planned).filter(|it| !it.is_done(partition.image)));
    }
    moves.sort_by_key(|it| it.reason);
    Plan { moves, drain_blocker, blocker: layout.blocker, measures }
}

fn balance(layout: &mut Layout<'_>) {
    for _ in 0..ROUNDS_MAX {
        let before = layout.changes;
        layout.repair_racks();
        layout.relieve_disks();
        layout.spread_replicas();
        layout.spread_leaders();
        layout.even_weights();
        if layout.changes == before {
            return;
        }
    }
}

/// Returns the partitions that a user is reassigning.
fn foreign_moves(image: &MetadataImage) -> BTreeSet<PartitionId> {
    let mut found = BTreeSet::new();
    for topic in image.topics().take_while(|_| image.partition_counts().reassigning > 0) {
        let own = own_moves(image, topic);
        let moving = topic.partitions().filter(|(index, it)| it.is_reassigning() && !own.contains(index));
        found.extend(moving.map(|(index, _)| (topic.id, index)));
    }
    found
}
