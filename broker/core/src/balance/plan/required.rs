//! The goals that protect records: replication factors, brokers that are gone, drains, racks and room on disks.
//!
//! A broker that is down keeps its rack, until it counts as gone. A replica waits for it rather than share a rack with another one.

use std::collections::BTreeSet;

use milena_protocol::NodeId;

use super::layout::{Layout, REPLICAS};
use super::{DISK_HIGH, DISK_LOW, DISK_MAX, Obstacle, Reason};
use crate::quantity::format_bytes;

/// Limit for the topics that a message names.
const NAMED_MAX: usize = 3;

impl Layout<'_> {
    /// Gives each partition its number of replicas, on brokers that stay. Fails with the reason why the drain is impossible.
    pub(super) fn meet_requirements(&mut self) -> Result<(), Obstacle> {
        let staying = self.brokers.iter().filter(|it| it.stays).count();
        let taking = self.brokers.iter().filter(|it| it.takes).count();
        let mut affected = Vec::new();
        for topic in &self.topics {
            let wished = self.wish.factors.get(&topic.image.id).copied();
            let internal = self.loads.internal_factor(&topic.image.name);
            for at in topic.partitions.clone().filter(|at| !self.partitions[*at].is_foreign) {
                let count = self.partitions[at].replicas.len();
                let wanted = wished.unwrap_or(count.max(internal.unwrap_or(0).min(taking)));
                let wanted = if internal.is_some() { wanted.min(staying).max(1) } else { wanted };
                let has_gone = self.partitions[at].replicas.iter().any(|it| self.brokers[*it].is_gone);
                affected.extend(
                    (wanted != count || has_gone || self.leaver(at).is_some()).then_some((at, wanted)),
                );
            }
        }
        let too_wide = affected.iter().filter(|(at, wanted)| *wanted > staying && self.leaver(*at).is_some());
        let names =
            BTreeSet::from_iter(too_wide.map(|(at, _)| &*self.topics[self.partitions[*at].topic].image.name));
        if !names.is_empty() {
            let named = Vec::from_iter(names.iter().copied().take(NAMED_MAX)).join(", ");
            let more = if names.len() > NAMED_MAX {
                format!(" and {} more", names.len() - NAMED_MAX)
            } else {
                String::new()
            };
            return Err(Obstacle(format!(
                "{named}{more}: more replicas than the {staying} brokers that would remain"
            )));
        }
        affected.sort_by(|(a, _), (b, _)| {
            self.partitions[*b].load.size.total_cmp(&self.partitions[*a].load.size)
        });
        affected.into_iter().try_for_each(|(at, wanted)| self.resize(at, wanted))
    }

    fn leaver(&self, partition: usize) -> Option<usize> {
        self.partitions[partition].replicas.iter().copied().find(|at| !self.brokers[*at].stays)
    }

    fn resize(&mut self, at: usize, wanted: usize) -> Result<(), Obstacle> {
        while self.partitions[at].replicas.len() > wanted {
            let partition = &self.partitions[at];
            let surplus = partition.replicas.iter().copied().max_by_key(|broker| {
                let (it, follows) = (&self.brokers[*broker], *broker != partition.replicas[0]);
                let lags = !partition.image.isr.contains(&it.id);
                (
                    it.rack.is_none(),
                    self.rack_uses(at, *broker, None),
                    !it.stays,
                    lags,
                    follows,
                    self.occupancy(at, *broker, REPLICAS),
                )
            });
            self.assign(at, Reason::ReplicationFactor, |replicas| replicas.retain(|it| Some(*it) != surplus));
        }
        while let Some(from) = self.leaver(at) {
            let to = self.successor(at, from).ok_or_else(|| {
                Obstacle(format!(
                    "{} cannot leave broker {}: {}",
                    self.name(at),
                    self.brokers[from].id,
                    self.no_room(at)
                ))
            })?;
            self.shift(at, Reason::Drain, from, to);
        }
        self.restore(at);
        while self.partitions[at].replicas.len() < wanted {
            let Some(to) = self.best_target(at, None, DISK_MAX, |_| true) else {
                let staying = self.brokers.iter().filter(|it| it.stays).count();
                let cause = if staying < wanted {
                    format!("only {staying} brokers are registered and not drained")
                } else {
                    self.no_room(at)
                };
                self.blocker = Some(format!("{} cannot get {wanted} replicas: {cause}", self.name(at)));
                break;
            };
            self.assign(at, Reason::ReplicationFactor, |replicas| replicas.push(to));
        }
        let partition = &self.partitions[at];
        let leader = partition.replicas.iter().position(|it| self.brokers[*it].may_lead());
        if let Some((position @ 1.., reason)) = leader.zip(partition.reason) {
            self.assign(at, reason, |replicas| replicas.swap(0, position));
        }
        Ok(())
    }

    /// Replaces the replicas on brokers that are gone. A partition without a leader keeps them, because one has its records.
    fn restore(&mut self, at: usize) {
        for from in self.partitions[at].replicas.clone() {
            if !self.brokers[from].is_gone || self.partitions[at].image.leader == NodeId::NONE {
                continue;
            }
            let is_other = |to: usize| self.brokers[to].is_up && !self.partitions[at].replicas.contains(&to);
            match self.best_target(at, Some(from), DISK_MAX, is_other) {
                Some(to) => self.shift(at, Reason::Restore, from, to),
                None if (0..self.brokers.len()).any(is_other) => {
                    let message = format!("{} cannot be restored: {}", self.name(at), self.no_room(at));
                    self.blocker.get_or_insert(message);
                }
                None => {}
            }
        }
    }

    /// Returns the broker for the replica that leaves `from`. The racks get worse only if no remaining broker could keep them.
    fn successor(&self, at: usize, from: usize) -> Option<usize> {
        let remains = |to: &usize| {
            self.brokers[*to].stays
                && !self.brokers[*to].is_gone
                && !self.partitions[at].replicas.contains(to)
        };
        let fewest =
            (0..self.brokers.len()).filter(remains).map(|to| self.rack_uses(at, to, Some(from))).min()?;
        let uses_max = fewest.max(self.rack_uses(at, from, Some(from)));
        let is_suitable = |to: usize| self.rack_uses(at, to, Some(from)) <= uses_max;
        // A replica that a lower replication factor would remove needs no room to stay.
        let has_copy = |to: &usize| self.partitions[at].image.isr.contains(&self.brokers[*to].id);
        let kept = (0..self.brokers.len()).filter(remains).filter(has_copy).find(|to| is_suitable(*to));
        self.best_target(at, Some(from), DISK_MAX, is_suitable).or(kept)
    }

    /// Returns the best broker for a replica that is new, or leaves `from`.
    fn best_target(
        &self,
        at: usize,
        from: Option<usize>,
        limit: f64,
        is_allowed: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        let candidates =
            (0..self.brokers.len()).filter(|to| self.has_room(at, *to, limit) && is_allowed(*to));
        candidates.min_by_key(|to| {
            let it = &self.brokers[*to];
            (self.rack_uses(at, *to, from), !it.is_up, it.is_spare, self.occupancy(at, *to, REPLICAS))
        })
    }

    fn no_room(&self, at: usize) -> String {
        let (size, percent) = (format_bytes(self.partitions[at].load.size as u64), DISK_MAX * 100.0);
        format!(
            "each broker in a suitable rack is drained or cordoned, or would be over {percent:.0}% full with its {size}"
        )
    }

    /// Moves replicas that share a rack to racks with fewer.
    pub(super) fn repair_racks(&mut self) {
        if self.brokers.iter().all(|it| it.rack == self.brokers[0].rack) {
            return;
        }
        for at in 0..self.partitions.len() {
            while !self.partitions[at].is_fixed {
                let sharing =
                    self.partitions[at].replicas.iter().map(|it| (self.rack_uses(at, *it, Some(*it)), *it));
                let worst = sharing
                    .filter(|(uses, _)| *uses > 0)
                    .max_by_key(|(uses, it)| (*uses, self.occupancy(at, *it, REPLICAS)));
                let Some((uses, from)) = worst else { break };
                let is_better = |to: usize| self.rack_uses(at, to, Some(from)) < uses;
                if let Some(to) = self.best_target(at, Some(from), DISK_MAX, is_better) {
                    self.shift(at, Reason::Racks, from, to);
                    continue;
                }
                let is_full = |to: usize| self.has_room(at, to, f64::INFINITY) && is_better(to);
                if self.blocker.is_none() && (0..self.brokers.len()).any(is_full) {
                    self.blocker =
                        Some(format!("{} cannot get another rack: {}", self.name(at), self.no_room(at)));
                }
                break;
            }
        }
    }

    /// Returns the bytes by which the in-sync replicas that stay on `broker` are smaller than the largest ones of their partitions.
    fn overestimate(&self, broker: usize) -> f64 {
        let id = self.brokers[broker].id;
        let kept =
            self.partitions.iter().filter(|it| it.replicas.contains(&broker) && it.image.isr.contains(&id));
        self.loads.broker(id).map_or(0.0, |load| kept.map(|it| it.load.size - load.size_of(it.id)).sum())
    }

    /// Moves the largest replicas off each disk above [`DISK_HIGH`], until it is at [`DISK_LOW`].
    pub(super) fn relieve_disks(&mut self) {
        for from in 0..self.brokers.len() {
            let broker = &self.brokers[from];
            if broker.fullness(0.0) <= DISK_HIGH || broker.fullness(-self.overestimate(from)) <= DISK_HIGH {
                continue;
            }
            let can_move = |at: &usize| {
                let it = &self.partitions[*at];
                !it.is_fixed && it.replicas.contains(&from) && it.load.size > 0.0
            };
            let mut largest = Vec::from_iter((0..self.partitions.len()).filter(can_move));
            largest.sort_by(|a, b| self.partitions[*b].load.size.total_cmp(&self.partitions[*a].load.size));
            for at in largest {
                if self.brokers[from].fullness(0.0) > DISK_LOW
                    && let Some(to) =
                        self.best_target(at, Some(from), DISK_LOW, |to| self.keeps_racks(at, from, to))
                {
                    self.shift(at, Reason::Disk, from, to);
                }
            }
        }
    }
}
