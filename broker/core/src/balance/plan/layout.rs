//! The assignment that a plan changes, with the sums of each broker and topic. Brokers, topics and partitions are referred to by
//! their positions.

use std::ops::Range;

use milena_protocol::NodeId;

use super::{Reason, Scope, foreign_moves};
use crate::balance::PartitionId;
use crate::balance::load::{Disk, Loads, PartitionLoad};
use crate::balance::wish::Wish;
use crate::metadata::{BrokerImage, MetadataImage, PartitionImage, TopicImage};

/// The positions in [`Counts`].
pub(super) const REPLICAS: usize = 0;
pub(super) const LEADERS: usize = 1;
pub(super) type Counts = [i64; 2];
/// The positions in [`Weights`].
pub(super) const TRAFFIC: usize = 0;
pub(super) const BYTES: usize = 1;
pub(super) type Weights = [f64; 2];

pub(super) struct Broker {
    pub(super) id: NodeId,
    /// The same for all brokers without a rack, and `None` for a broker that is not registered.
    pub(super) rack: Option<usize>,
    /// False if the broker must give up its replicas.
    pub(super) stays: bool,
    /// True if the broker may get replicas, at least once it is up.
    pub(super) takes: bool,
    pub(super) is_up: bool,
    /// True if the broker has been down so long that others get its replicas, where they can.
    pub(super) is_gone: bool,
    pub(super) is_spare: bool,
    pub(super) is_measured: bool,
    disk: Option<Disk>,
    pub(super) counts: Counts,
    pub(super) weights: Weights,
}

impl Broker {
    /// Returns the used share of the disk with `more` bytes, or 0 if it is unknown.
    pub(super) fn fullness(&self, more: f64) -> f64 {
        self.disk.map_or(0.0, |disk| (disk.other + self.weights[BYTES] + more) / disk.capacity)
    }

    pub(super) fn may_lead(&self) -> bool {
        self.stays && self.is_up && !self.is_spare
    }
}

pub(super) struct Topic<'a> {
    pub(super) image: &'a TopicImage,
    /// Ordered by size, so that the cheapest moves are found first.
    pub(super) partitions: Range<usize>,
    /// Has only the brokers that have had a replica.
    pub(super) counts: Vec<(usize, Counts)>,
}

pub(super) struct Partition<'a> {
    pub(super) id: PartitionId,
    pub(super) image: &'a PartitionImage,
    pub(super) topic: usize,
    /// The leader comes first.
    pub(super) replicas: Vec<usize>,
    pub(super) load: PartitionLoad,
    /// True while a user reassigns the partition.
    pub(super) is_foreign: bool,
    /// True if the partition must not move for balance.
    pub(super) is_fixed: bool,
    pub(super) reason: Option<Reason>,
}

impl Partition<'_> {
    /// Returns the load that one replica causes. A leader also serves the consumers and the followers.
    pub(super) fn weights(&self, is_leader: bool) -> Weights {
        let PartitionLoad { size, produced, consumed, .. } = self.load;
        [if is_leader { produced * self.replicas.len() as f64 + consumed } else { produced }, size]
    }
}

pub(super) struct Layout<'a> {
    pub(super) wish: &'a Wish,
    pub(super) loads: &'a Loads,
    pub(super) brokers: Vec<Broker>,
    pub(super) topics: Vec<Topic<'a>>,
    pub(super) partitions: Vec<Partition<'a>>,
    /// The number of calls of [`Self::assign`].
    pub(super) changes: usize,
    pub(super) blocker: Option<String>,
}

impl<'a> Layout<'a> {
    pub(super) fn new(image: &'a MetadataImage, wish: &'a Wish, loads: &'a Loads, scope: Scope) -> Self {
        let (topics, partitions) = (Vec::new(), Vec::with_capacity(image.partition_counts().total));
        let mut layout =
            Self { wish, loads, brokers: Vec::new(), topics, partitions, changes: 0, blocker: None };
        for broker in image.brokers() {
            let rack = image.brokers().position(|other| other.rack == broker.rack);
            layout.add_broker(broker.id, rack, Some(broker));
        }
        let (foreign, registered) = (foreign_moves(image), layout.brokers.len());
        for (topic, topic_image) in image.topics().enumerate() {
            let first = layout.partitions.len();
            for (index, image) in topic_image.partitions() {
                let id = (topic_image.id, index);
                let replicas = image.target().map(|node| layout.position(node, registered)).collect();
                let (load, is_foreign) = (loads.partition(id), foreign.contains(&id));
                let is_fixed = is_foreign || image.leader == NodeId::NONE || image.lagging().next().is_some();
                layout.partitions.push(Partition {
                    id,
                    image,
                    topic,
                    replicas,
                    load,
                    is_foreign,
                    is_fixed,
                    reason: None,
                });
            }
            layout.partitions[first..].sort_by(|a, b| a.load.size.total_cmp(&b.load.size));
            let partitions = first..layout.partitions.len();
            layout.topics.push(Topic {
                image: topic_image,
                partitions: partitions.clone(),
                counts: Vec::new(),
            });
            partitions.for_each(|partition| layout.account(partition, 1));
        }
        // Balancing replaces the replicas of brokers that are not registered.
        layout.brokers[registered..]
            .iter_mut()
            .for_each(|it| it.stays &= !wish.is_enabled && scope == Scope::Required);
        layout
    }

    /// Returns the position of `node`. Adds it if it is not among the first `registered` brokers.
    fn position(&mut self, node: NodeId, registered: usize) -> usize {
        let found = self.brokers[..registered].binary_search_by_key(&node, |it| it.id).ok();
        found.or_else(|| self.brokers.iter().position(|it| it.id == node)).unwrap_or_else(|| {
            self.add_broker(node, None, None);
            self.brokers.len() - 1
        })
    }

    fn add_broker(&mut self, id: NodeId, rack: Option<usize>, image: Option<&BrokerImage>) {
        let stays = !self.wish.drain.contains(&id);
        let is_gone = self.wish.restore_ms().is_some_and(|ms| self.loads.is_down_for(id, ms));
        let load = image.and_then(|it| self.loads.current(it));
        self.brokers.push(Broker {
            id,
            rack,
            stays,
            is_gone,
            takes: stays && !is_gone && image.is_some_and(BrokerImage::takes_replicas),
            is_up: image.is_some_and(BrokerImage::is_active),
            is_spare: self.wish.spare.contains(&id),
            is_measured: load.is_some(),
            disk: load.and_then(|it| it.disk()),
            counts: [0; 2],
            weights: [0.0; 2],
        });
    }

    fn account(&mut self, partition: usize, sign: i64) {
        let partition = &self.partitions[partition];
        let of_topic = &mut self.topics[partition.topic].counts;
        for (position, at) in partition.replicas.iter().copied().enumerate() {
            let entry = of_topic.binary_search_by_key(&at, |(broker, _)| *broker).unwrap_or_else(|entry| {
                of_topic.insert(entry, (at, [0; 2]));
                entry
            });
            let (broker, weights) = (&mut self.brokers[at], partition.weights(position == 0));
            for (kind, count) in [sign, sign * i64::from(position == 0)].into_iter().enumerate() {
                of_topic[entry].1[kind] += count;
                broker.counts[kind] += count;
                broker.weights[kind] += sign as f64 * weights[kind];
            }
        }
    }

    /// Changes the replicas of a partition.
    pub(super) fn assign(&mut self, partition: usize, reason: Reason, change: impl FnOnce(&mut Vec<usize>)) {
        self.account(partition, -1);
        let changed = &mut self.partitions[partition];
        change(&mut changed.replicas);
        changed.reason = Some(changed.reason.map_or(reason, |first| first.min(reason)));
        self.account(partition, 1);
        self.changes += 1;
    }

    /// Gives `to` the role of `from`. If both have a replica, they exchange their roles.
    pub(super) fn shift(&mut self, partition: usize, reason: Reason, from: usize, to: usize) {
        let exchange = |at: &mut usize| {
            *at = if *at == from {
                to
            } else if *at == to {
                from
            } else {
                *at
            }
        };
        self.assign(partition, reason, |replicas| replicas.iter_mut().for_each(exchange));
    }

    /// Returns the replicas and leaders that `broker` has in the topic of `partition`.
    pub(super) fn topic_counts(&self, partition: usize, broker: usize) -> Counts {
        let counts = &self.topics[self.partitions[partition].topic].counts;
        counts.binary_search_by_key(&broker, |(at, _)| *at).map_or([0; 2], |entry| counts[entry].1)
    }

    /// Returns the key by which brokers are compared: the count of `kind` in the topic of `partition`, and then in all topics.
    pub(super) fn occupancy(&self, partition: usize, broker: usize, kind: usize) -> (i64, i64) {
        (self.topic_counts(partition, broker)[kind], self.brokers[broker].counts[kind])
    }

    /// Returns how many replicas of `partition` are in the rack of `broker`, apart from the one on `without`.
    pub(super) fn rack_uses(&self, partition: usize, broker: usize, without: Option<usize>) -> usize {
        let others = self.partitions[partition].replicas.iter().filter(|at| Some(**at) != without);
        others.filter(|at| self.brokers[**at].rack == self.brokers[broker].rack).count()
    }

    /// Returns true if `broker` may get a replica of `partition` without being fuller than `limit`.
    pub(super) fn has_room(&self, partition: usize, broker: usize, limit: f64) -> bool {
        let (partition, candidate) = (&self.partitions[partition], &self.brokers[broker]);
        candidate.takes
            && !partition.replicas.contains(&broker)
            && candidate.fullness(partition.load.room(self.wish.rate())) <= limit
    }

    /// Returns true if a replica can go from one broker to the other without a worse spread over racks.
    pub(super) fn keeps_racks(&self, partition: usize, from: usize, to: usize) -> bool {
        self.rack_uses(partition, to, Some(from)) <= self.rack_uses(partition, from, Some(from))
    }

    pub(super) fn name(&self, partition: usize) -> String {
        let partition = &self.partitions[partition];
        format!("{}-{}", self.topics[partition.topic].image.name, partition.id.1)
    }
}
