//! Chooses the reassignments that start or are cancelled in one round.
//!
//! A move first elects its leader if that needs no copy. It then adds one replica at a time, because each one loads the leader.
//! A disk must have room for the new replica while the old replicas are still on it.

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::{NodeId, Timestamp};

use super::PartitionId;
use super::load::Loads;
use super::plan::{DISK_MAX, Move, Obstacle, Reason};
use super::throttle::own_moves;
use super::wish::Wish;
use crate::controller::{MoveReplicas, MoveStep};
use crate::metadata::{MetadataImage, PartitionImage};

/// Limit for the running reassignments, and for the steps of one round.
const STEPS_MAX: usize = 300;
/// A broker starts no further copy while it needs this long for the running ones.
const BACKLOG_SECONDS: f64 = 5.0;
/// A move is cancelled if its target is down for this long. A restart is shorter.
const TARGET_DOWN_MS: i64 = 60_000;

/// The bytes that the running reassignments have yet to copy to a broker.
#[derive(Default, Clone, Copy)]
struct Inbound {
    bytes: f64,
    /// Like `bytes`, with the expected growth.
    room: f64,
}

pub(super) struct Steps<'a> {
    image: &'a MetadataImage,
    wish: &'a Wish,
    loads: &'a Loads,
    /// The running reassignments, and whether the controller has started them.
    running: Vec<(PartitionId, &'a PartitionImage, bool)>,
    inbound: BTreeMap<NodeId, Inbound>,
    request: MoveReplicas,
    obstacle: Option<String>,
}

impl<'a> Steps<'a> {
    pub(super) fn new(image: &'a MetadataImage, wish: &'a Wish, loads: &'a Loads) -> Self {
        let request = MoveReplicas { steps: Vec::new(), live: BTreeMap::new() };
        let mut steps = Self {
            image,
            wish,
            loads,
            running: Vec::new(),
            inbound: BTreeMap::new(),
            request,
            obstacle: None,
        };
        for topic in image.topics().take_while(|_| image.partition_counts().reassigning > 0) {
            let own = own_moves(image, topic);
            for (index, partition) in topic.partitions().filter(|(_, it)| it.is_reassigning()) {
                steps.running.push(((topic.id, index), partition, own.contains(&index)));
                partition.adding_replicas.iter().for_each(|node| steps.count_copy((topic.id, index), *node));
            }
        }
        steps
    }

    /// Returns the request for the controller, and the reason why the first move that waits does so.
    pub(super) fn finish(self) -> (MoveReplicas, Option<String>) {
        (self.request, self.obstacle)
    }

    fn count_copy(&mut self, id: PartitionId, node: NodeId) {
        let (load, left) = (self.loads.partition(id), self.loads.bytes_left(id, node));
        let inbound = self.inbound.entry(node).or_default();
        inbound.bytes += left;
        inbound.room += left + load.room(self.wish.rate()) - load.copied();
        self.request.live.insert(id, load.produced_now as i64);
    }

    /// Returns the used share of a broker's disk with `more` bytes, or 0 if it is unknown.
    fn fullness(&self, node: NodeId, more: f64) -> f64 {
        let disk = self.loads.broker(node).and_then(|it| it.disk());
        disk.map_or(0.0, |disk| (disk.used + more) / disk.capacity)
    }

    /// Cancels the own moves whose target is lost, is drained or has filled up. A user's is cancelled only if its target is both
    /// down and drained, because it would then block the drain for ever.
    pub(super) fn cancel_hopeless(&mut self, now: Timestamp) {
        for (id, partition, is_own) in std::mem::take(&mut self.running) {
            let is_hopeless = |node: &NodeId| {
                let (is_drained, load) = (self.wish.drain.contains(node), self.loads.broker(*node));
                let is_lost =
                    load.is_none_or(|it| it.down_since.is_some_and(|at| now.ms_since(at) >= TARGET_DOWN_MS));
                let is_full = self.fullness(*node, self.loads.bytes_left(id, *node)) > DISK_MAX;
                if is_own {
                    is_drained || is_lost || is_full
                } else {
                    is_drained && !self.image.is_active(*node)
                }
            };
            if partition.adding_replicas.iter().any(is_hopeless) {
                self.push(id, partition, None, true);
            }
        }
    }

    fn push(
        &mut self,
        id: PartitionId,
        partition: &PartitionImage,
        replicas: Option<Vec<NodeId>>,
        is_required: bool,
    ) {
        self.request.steps.push(MoveStep {
            id,
            partition_epoch: partition.partition_epoch,
            replicas,
            is_required,
        });
    }

    /// Starts the next step of `planned`, if there is one that can start.
    pub(super) fn advance(&mut self, planned: &Move) {
        let Some(partition) = self.image.partition_by_id(planned.id) else { return };
        if partition.is_reassigning() || self.request.steps.len() >= STEPS_MAX {
            return;
        }
        match self.next_replicas(planned, partition) {
            Ok(Some(mut replicas)) => {
                replicas.sort_by_key(|node| (planned.to.first() != Some(node), *node != partition.leader));
                self.push(planned.id, partition, Some(replicas), planned.reason <= Reason::Drain);
            }
            Ok(None) => {}
            Err(Obstacle(obstacle)) => {
                let topic = self.image.topic_by_id(planned.id.0).map_or("", |it| &it.name);
                self.obstacle.get_or_insert_with(|| format!("{topic}-{}: {obstacle}", planned.id.1));
            }
        }
    }

    /// Returns the replicas after the next step, or `None` if the limits delay it.
    fn next_replicas(
        &mut self,
        planned: &Move,
        partition: &PartitionImage,
    ) -> Result<Option<Vec<NodeId>>, Obstacle> {
        let (current, to) = (&partition.replicas, &planned.to);
        if partition.leader == NodeId::NONE {
            return Err(Obstacle("no leader; start a replica, or give up its records with an unclean election or by deleting the topic".to_owned()));
        }
        let missing = Vec::from_iter(to.iter().copied().filter(|node| !current.contains(node)));
        if missing.is_empty() {
            let needed = if to.len() < current.len() { &to[..] } else { &to[..1] };
            let lagging = needed.iter().find(|node| !partition.isr.contains(node));
            return lagging
                .map_or(Ok(Some(to.clone())), |node| Err(Obstacle(format!("broker {node} is not in sync"))));
        }
        if partition.isr.contains(&to[0]) && partition.leader != to[0] {
            return Ok(Some(current.clone()));
        }
        if self.image.partition_counts().reassigning + self.request.steps.len() >= STEPS_MAX {
            return Ok(None);
        }
        let (mut result, racks_min) = (Ok(None), self.racks(current).min(self.racks(to)));
        for node in missing {
            let inbound = self.inbound.get(&node).copied().unwrap_or_default();
            let room = inbound.room + self.loads.partition(planned.id).room(self.wish.rate());
            if !self.image.is_active(node) {
                result = Err(Obstacle(format!("broker {node} is down")));
            } else if self.fullness(node, room) > DISK_MAX {
                result = Err(Obstacle(format!("broker {node} has no room yet")));
            } else if inbound.bytes < self.wish.rate() as f64 * BACKLOG_SECONDS {
                let replicas = self.with_replica(partition, to, node);
                if self.racks(&replicas) >= racks_min {
                    self.count_copy(planned.id, node);
                    return Ok(Some(replicas));
                }
            }
        }
        result
    }

    /// Returns the replicas with `node`. Unless the partition grows, it replaces the surplus replica that is needed least.
    fn with_replica(&self, partition: &PartitionImage, to: &[NodeId], node: NodeId) -> Vec<NodeId> {
        let without = |old: Option<NodeId>| {
            Vec::from_iter(partition.replicas.iter().copied().filter(|it| Some(*it) != old).chain([node]))
        };
        let surplus = partition
            .replicas
            .iter()
            .copied()
            .filter(|it| !to.contains(it) && partition.replicas.len() >= to.len());
        let leads = |old: NodeId| old == partition.leader;
        without(surplus.max_by_key(|old| {
            (self.racks(&without(Some(*old))), !partition.isr.contains(old), leads(*old) == (node == to[0]))
        }))
    }

    fn racks(&self, replicas: &[NodeId]) -> usize {
        BTreeSet::from_iter(replicas.iter().filter_map(|node| self.image.broker(*node)).map(|it| &it.rack))
            .len()
    }
}
