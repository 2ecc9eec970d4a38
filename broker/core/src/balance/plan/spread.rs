//! Evens the numbers of replicas and leaders. The partitions of a topic have similar loads, so each topic comes first: its counts
//! differ by at most one between brokers that could hold the same replica. The totals follow, within a tolerance.

use super::layout::{LEADERS, Layout, REPLICAS};
use super::{DISK_LOW, Reason};

/// The totals of two brokers may differ by this fraction of the mean, and at least by one.
const TOLERANCE_PARTS: i64 = 20;

/// The counts of one kind among the brokers that could get more.
#[derive(Clone, Copy)]
struct Bounds {
    lowest: i64,
    /// Rounded up.
    mean: i64,
}

impl Bounds {
    fn new(counts: impl Iterator<Item = i64>, brokers: usize) -> Self {
        let (listed, sum, lowest) =
            counts.fold((0, 0, i64::MAX), |(n, sum, low), it| (n + 1, sum + it, low.min(it)));
        let divisor = brokers.max(1) as i64;
        Self { lowest: if listed < brokers { 0 } else { lowest }, mean: (sum + divisor - 1) / divisor }
    }
}

impl Layout<'_> {
    pub(super) fn spread_replicas(&mut self) {
        self.spread(REPLICAS);
    }

    pub(super) fn spread_leaders(&mut self) {
        self.spread(LEADERS);
        for topic in 0..self.topics.len() {
            while self.pass_on_leadership(topic) {}
        }
    }

    fn can_gain(&self, broker: usize, kind: usize) -> bool {
        if kind == REPLICAS { self.brokers[broker].takes } else { self.brokers[broker].may_lead() }
    }

    /// The topics come before the totals, and the brokers above the mean give first. So few brokers give a replica and get another
    /// one later.
    fn spread(&mut self, kind: usize) {
        for (evens_totals, only_above_mean) in [(false, true), (false, false), (true, true), (true, false)] {
            while self.spread_once(kind, evens_totals, only_above_mean) {}
        }
    }

    /// Changes each partition at most once. Returns true if any has changed.
    fn spread_once(&mut self, kind: usize, evens_totals: bool, only_above_mean: bool) -> bool {
        let gaining = Vec::from_iter((0..self.brokers.len()).filter(|at| self.can_gain(*at, kind)));
        let all =
            Bounds::new(self.brokers.iter().filter(|it| it.stays).map(|it| it.counts[kind]), gaining.len());
        let tolerance = if evens_totals { (all.mean / TOLERANCE_PARTS).max(1) } else { i64::MAX };
        let before = self.changes;
        for topic in 0..self.topics.len() {
            let own = self.bounds(topic, kind, gaining.len());
            let is_source = |(count, total): (i64, i64)| match only_above_mean {
                true => {
                    count > own.mean
                        || total > all.mean && count >= own.mean && total - all.lowest > tolerance
                }
                false => count - own.lowest > 1 || count > own.lowest && total - all.lowest > tolerance,
            };
            // The possible targets, lowest first. Those of replicas are the same for the whole topic.
            let mut targets = Vec::new();
            for at in self.topics[topic].partitions.clone() {
                let partition = &self.partitions[at];
                let rank = |broker: &usize| (self.occupancy(at, *broker, kind), *broker);
                let holders = partition.replicas.iter().take(if kind == LEADERS { 1 } else { usize::MAX });
                let mut sources = holders.map(rank).filter(|(it, _)| is_source(*it)).peekable();
                if partition.is_fixed || sources.peek().is_none() {
                    continue;
                }
                if kind == LEADERS || targets.is_empty() {
                    targets.clear();
                    targets.extend(
                        if kind == LEADERS { &partition.replicas } else { &gaining }.iter().map(rank),
                    );
                }
                targets.sort();
                let found = sources.filter_map(|(high, from)| {
                    let gaps = targets.iter().map(|(low, to)| ((high.0 - low.0, high.1 - low.1), from, *to));
                    gaps.take_while(|(gap, ..)| *gap > (1, tolerance))
                        .find(|(.., to)| self.can_take(at, kind, from, *to))
                });
                let Some((_, from, to)) = found.max() else { continue };
                self.shift(at, if kind == LEADERS { Reason::Leaders } else { Reason::Replicas }, from, to);
                for (occupancy, broker) in targets.iter_mut().filter(|(_, it)| [from, to].contains(it)) {
                    *occupancy = self.occupancy(at, *broker, kind);
                }
            }
        }
        self.changes > before
    }

    fn bounds(&self, topic: usize, kind: usize, brokers: usize) -> Bounds {
        let counts = self.topics[topic].counts.iter().filter(|(at, _)| self.can_gain(*at, kind));
        Bounds::new(counts.map(|(_, counts)| counts[kind]), brokers)
    }

    /// Returns true if `to` can take the role of `from`.
    fn can_take(&self, at: usize, kind: usize, from: usize, to: usize) -> bool {
        match kind {
            LEADERS => self.brokers[to].may_lead(),
            _ => self.keeps_racks(at, from, to) && self.has_room(at, to, DISK_LOW),
        }
    }

    /// Evens two brokers that share no partition of the topic: each broker on a path between them passes one leadership on.
    fn pass_on_leadership(&mut self, topic: usize) -> bool {
        let (partitions, counts) = (self.topics[topic].partitions.clone(), &self.topics[topic].counts);
        let leaders = || counts.iter().filter(|(_, it)| it[REPLICAS] > 0).map(|(_, it)| it[LEADERS]);
        if leaders().max().unwrap_or(0) - leaders().min().unwrap_or(0) < 2 {
            return false;
        }
        // For each broker: the most leaders that a broker with a path to it has, and the last partition of that path.
        let mut paths = vec![(0, None); self.brokers.len()];
        counts.iter().for_each(|(at, it)| paths[*at].0 = it[LEADERS]);
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            for at in partitions.clone().filter(|at| !self.partitions[*at].is_fixed) {
                let replicas = &self.partitions[at].replicas;
                for to in replicas.iter().copied().filter(|to| self.brokers[*to].may_lead()) {
                    if paths[replicas[0]].0 > paths[to].0 {
                        (paths[to], has_changed) = ((paths[replicas[0]].0, Some(at)), true);
                    }
                }
            }
        }
        let gaps = counts.iter().map(|(at, it)| (paths[*at].0 - it[LEADERS], *at));
        let Some((2.., mut to)) = gaps.max() else { return false };
        while let Some(at) = paths[to].1 {
            let from = self.partitions[at].replicas[0];
            self.shift(at, Reason::Leaders, from, to);
            to = from;
        }
        true
    }
}
