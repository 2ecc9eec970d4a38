//! The assignors, which compute each member's target assignment. As in Kafka 4.3, they ignore racks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::TopicId;

use super::{Partitions, TopicPartition};

/// The maximum number of balancing rounds over all topics when members have different subscriptions.
const ROUNDS_MAX: usize = 16;

/// A server-side assignment strategy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Assignor {
    /// Gives members equal numbers of partitions, and moves as few partitions as possible.
    Uniform,
    /// Gives each member a contiguous range of each topic's partitions. If two topics have the same partition count, a member
    /// gets the same partition indexes in both.
    Range,
    /// For share groups: every member gets a partition, and all partitions get the same number of members.
    Simple,
}

/// A member's subscribed topics and previous target assignment.
pub(super) struct Subscriber {
    pub(super) topics: BTreeSet<TopicId>,
    pub(super) target: Arc<Partitions>,
}

/// The partitions of the topics that have the same subscribers.
struct Pool {
    partitions: Vec<TopicPartition>,
    /// The partitions assigned to each subscriber. The key is the subscriber's index in the member list.
    shares: BTreeMap<usize, Vec<TopicPartition>>,
}

impl Assignor {
    /// Returns the name that clients use to select the assignor.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Returns the target assignment of each member, in the order of `members`.
    pub(super) fn assign(self, members: &[Subscriber], partitions: &Partitions) -> Vec<Partitions> {
        let mut pools = pools(members, partitions);
        let count: usize = pools.iter().map(|pool| pool.partitions.len()).sum();
        match self {
            Self::Uniform => uniform(members, &mut pools),
            Self::Range => pools.iter_mut().for_each(Pool::assign_ranges),
            Self::Simple => pools.iter_mut().for_each(Pool::share),
        }
        let mut targets = vec![Partitions::new(); members.len()];
        for (member, share) in pools.into_iter().flat_map(|pool| pool.shares) {
            debug_assert!(
                share.iter().all(|it| members[member].topics.contains(&it.0)),
                "a member gets only the topics that it subscribes to"
            );
            targets[member].extend(share);
        }
        let assigned: usize = targets.iter().map(Partitions::len).sum();
        debug_assert!(assigned >= count, "each subscribed partition is assigned");
        debug_assert!(
            self == Self::Simple || assigned <= count,
            "only share groups assign a partition twice"
        );
        targets
    }
}

/// Groups the partitions into pools. Pools with few subscribers come first because they are the most constrained.
fn pools(members: &[Subscriber], partitions: &Partitions) -> Vec<Pool> {
    let mut pools: BTreeMap<Vec<usize>, Vec<TopicPartition>> = BTreeMap::new();
    for topic in Vec::from_iter(partitions.iter().copied()).chunk_by(|one, other| one.0 == other.0) {
        let subscribers = (0..members.len()).filter(|member| members[*member].topics.contains(&topic[0].0));
        pools.entry(subscribers.collect()).or_default().extend(topic);
    }
    let pools = pools.into_iter().filter(|(subscribers, _)| !subscribers.is_empty());
    let pool = |(subscribers, partitions): (Vec<usize>, _)| Pool {
        partitions,
        shares: subscribers.into_iter().map(|member| (member, Vec::new())).collect(),
    };
    let mut pools: Vec<_> = pools.map(pool).collect();
    pools.sort_by_key(|pool| pool.shares.len());
    pools
}

fn uniform(members: &[Subscriber], pools: &mut [Pool]) {
    let owners = members
        .iter()
        .enumerate()
        .flat_map(|(position, it)| it.target.iter().map(move |partition| (*partition, position)));
    let (owners, mut loads) = (owners.collect(), vec![0; members.len()]);
    pools.iter_mut().for_each(|pool| pool.keep(&owners, &mut loads));
    pools.iter_mut().for_each(|pool| pool.assign_unowned(&mut loads));
    for _ in 0..ROUNDS_MAX {
        if pools.iter_mut().map(|pool| pool.balance(&mut loads)).sum::<usize>() == 0 {
            break;
        }
    }
}

impl Pool {
    /// Keeps partitions with their current owners.
    fn keep(&mut self, owners: &BTreeMap<TopicPartition, usize>, loads: &mut [usize]) {
        self.partitions.retain(|partition| {
            let share = owners.get(partition).and_then(|owner| self.shares.get_mut(owner));
            share.map(|share| share.push(*partition)).is_none()
        });
        for (member, share) in &mut self.shares {
            // Balancing takes partitions from the end of this list. Sort by index first, so that the partitions that move come
            // from many topics.
            share.sort_by_key(|(topic, index)| (*index, *topic));
            loads[*member] += share.len();
        }
    }

    fn by_load(&self, loads: &[usize]) -> BTreeSet<(usize, usize)> {
        self.shares.keys().map(|member| (loads[*member], *member)).collect()
    }

    /// Gives each unowned partition to the member that has the fewest partitions.
    fn assign_unowned(&mut self, loads: &mut [usize]) {
        let mut takers = self.by_load(loads);
        for partition in self.partitions.drain(..) {
            let Some((_, taker)) = takers.pop_first() else { return };
            self.shares.entry(taker).or_default().push(partition);
            loads[taker] += 1;
            takers.insert((loads[taker], taker));
        }
    }

    /// Moves partitions from the members with the most to those with the fewest. Returns how many moved.
    fn balance(&mut self, loads: &mut [usize]) -> usize {
        let (mut order, mut moved) = (self.by_load(loads), 0);
        while let (Some((most, giver)), Some(&(fewest, taker))) = (order.pop_last(), order.first())
            && most > fewest + 1
        {
            let Some(partition) = self.shares.entry(giver).or_default().pop() else { continue };
            self.shares.entry(taker).or_default().push(partition);
            (loads[giver], loads[taker]) = (most - 1, fewest + 1);
            order.pop_first();
            order.extend([(most - 1, giver), (fewest + 1, taker)]);
            moved += 1;
        }
        moved
    }

    fn assign_ranges(&mut self) {
        let members = self.shares.len();
        for topic in self.partitions.chunk_by(|one, other| one.0 == other.0) {
            let mut rest = topic.iter();
            for (position, share) in self.shares.values_mut().enumerate() {
                share.extend(
                    rest.by_ref().take(topic.len() / members + usize::from(position < topic.len() % members)),
                );
            }
        }
    }

    fn share(&mut self) {
        let (members, partitions) = (self.shares.len(), self.partitions.len());
        let seats = members.next_multiple_of(partitions);
        for (position, share) in self.shares.values_mut().enumerate() {
            let own = position * seats / members..(position + 1) * seats / members;
            share.extend(own.map(|seat| self.partitions[seat % partitions]));
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::Uuid;
    use proptest::prelude::*;

    use super::super::topic_partitions;
    use super::*;

    fn topics(sizes: &[i32]) -> Partitions {
        let topic = |(id, size): (u128, &i32)| {
            Vec::from_iter(topic_partitions(Uuid::from_u128(id), &Vec::from_iter(0..*size)))
        };
        (0..).zip(sizes).flat_map(topic).collect()
    }

    fn subscribers(count: usize, all: &Partitions, targets: &[Partitions]) -> Vec<Subscriber> {
        let subscriber = |position| Subscriber {
            topics: all.iter().map(|(topic, _)| *topic).collect(),
            target: Arc::new(targets.get(position).cloned().unwrap_or_default()),
        };
        (0..count).map(subscriber).collect()
    }

    #[test]
    fn range_gives_a_member_the_same_indexes_of_each_topic() {
        let all = topics(&[5, 5]);
        let targets = Assignor::Range.assign(&subscribers(2, &all, &[]), &all);
        let indexes = |target: &Partitions| Vec::from_iter(target.iter().map(|(_, index)| index.0));
        assert_eq!((indexes(&targets[0]), indexes(&targets[1])), (vec![0, 1, 2, 0, 1, 2], vec![3, 4, 3, 4]));
    }

    #[test]
    fn uniform_evens_out_unequal_subscriptions() {
        let all = topics(&[4, 8]);
        let mut members = subscribers(3, &all, std::slice::from_ref(&all));
        members[2].topics.pop_last();
        let targets = Assignor::Uniform.assign(&members, &all);
        assert_eq!(targets.iter().map(Partitions::len).sum::<usize>(), all.len());
        assert!(targets[2].is_subset(&topics(&[4])));
        // No single move of a partition makes the numbers more even.
        for (member, target) in members.iter().zip(&targets) {
            let mut partitions_of_fuller_members =
                targets.iter().filter(|other| other.len() > target.len() + 1).flatten();
            assert!(
                partitions_of_fuller_members.all(|(topic, _)| !member.topics.contains(topic)),
                "{targets:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn uniform_is_even_and_moves_no_partition_between_members_that_stay(
            sizes in prop::collection::vec(1..20, 1..4), before in 1..12usize, after in 1..12usize,
        ) {
            let all = topics(&sizes);
            let first = Assignor::Uniform.assign(&subscribers(before, &all, &[]), &all);
            let second = Assignor::Uniform.assign(&subscribers(after, &all, &first), &all);
            let mut assigned = Vec::from_iter(second.iter().flatten());
            assigned.sort();
            prop_assert!(assigned.into_iter().eq(&all));
            prop_assert!(second.iter().all(|it| (all.len() / after..=all.len().div_ceil(after)).contains(&it.len())));
            for (old, new) in first.iter().zip(&second) {
                let (smaller, larger) = if after > before { (new, old) } else { (old, new) };
                prop_assert!(smaller.is_subset(larger));
            }
        }

        #[test]
        fn simple_leaves_no_member_idle_and_shares_all_partitions_equally(size in 1..20, count in 1..50usize) {
            let all = topics(&[size]);
            let targets = Assignor::Simple.assign(&subscribers(count, &all, &[]), &all);
            prop_assert!(targets.iter().all(|target| !target.is_empty()));
            for partition in &all {
                prop_assert_eq!(targets.iter().filter(|it| it.contains(partition)).count(), count.div_ceil(all.len()));
            }
        }
    }
}
