//! Evens the traffic and then the bytes of the brokers, with changes that keep the counts even: a heavy partition moves alone, or
//! swaps with a light one. Elections are tried before copies.
//!
//! Measurements are noisy. A plan without other changes therefore keeps these only if they clearly relieve a broker that is clearly
//! overloaded. It then goes on to a much finer tolerance, so that noise does not start the next plan.

use super::layout::{BYTES, LEADERS, Layout, REPLICAS, TRAFFIC};
use super::{DISK_LOW, Reason};

/// A broker is relieved until it exceeds the mean by this share.
const TOLERANCE: f64 = 0.05;
/// Changes on their own need a broker that exceeds the mean by this share, and loses [`GAIN_MIN`] of the mean.
const OVERLOAD: f64 = 0.15;
const GAIN_MIN: f64 = 0.10;
/// An excess below these bytes per second and bytes does not matter.
const EXCESS_MIN: [f64; 2] = [(128 << 10) as f64, (1 << 30) as f64];
/// A partner in a swap has at most this share of the heavy partition's weight.
const PARTNER_SHARE_MAX: f64 = 0.75;
/// Limit for the shifts that one search examines, partners included. The heaviest partitions come first.
const SHIFTS_MAX: usize = 300_000;

/// One partition's role that goes from one broker to another.
#[derive(Clone, Copy)]
struct Shift {
    partition: usize,
    from: usize,
    to: usize,
}

/// The search for the changes of one kind of weight.
struct Search {
    kind: usize,
    /// The weights above which a broker is overloaded.
    limits: [f64; 2],
    /// The partitions that may move, lightest first; and the same for each topic.
    order: Vec<usize>,
    by_topic: Vec<Vec<usize>>,
    shifts_left: usize,
    /// The replicas and the reason before each change.
    undo: Vec<(usize, Vec<usize>, Option<Reason>)>,
}

impl Layout<'_> {
    pub(super) fn even_weights(&mut self) {
        let knows_traffic = self.loads.knows_traffic();
        let staying = || self.brokers.iter().filter(|it| it.stays);
        if staying().any(|it| !it.is_measured) {
            return;
        }
        let means = [TRAFFIC, BYTES]
            .map(|kind| staying().map(|it| it.weights[kind]).sum::<f64>() / staying().count() as f64);
        let limits = |share: f64| {
            [TRAFFIC, BYTES].map(|kind| means[kind] + (means[kind] * share).max(EXCESS_MIN[kind]))
        };
        for kind in [TRAFFIC, BYTES].into_iter().filter(|kind| *kind == BYTES || knows_traffic) {
            let (changes, before) =
                (self.changes, Vec::from_iter(self.brokers.iter().map(|it| it.weights[kind])));
            let trigger = limits(if changes > 0 { TOLERANCE } else { OVERLOAD })[kind];
            if !before.iter().any(|weight| *weight > trigger) {
                continue;
            }
            let mut search = self.search(kind, limits(TOLERANCE));
            while kind == TRAFFIC && self.relieve(&mut search, false) || self.relieve(&mut search, true) {}
            let mut weights =
                before.iter().zip(&self.brokers).map(|(before, it)| (*before, it.weights[kind]));
            if changes == 0 && !weights.any(|(old, new)| old > trigger && old - new >= means[kind] * GAIN_MIN)
            {
                for (at, replicas, reason) in search.undo.into_iter().rev() {
                    self.assign(at, Reason::Bytes, |it| *it = replicas);
                    self.partitions[at].reason = reason;
                }
                self.changes = 0;
            }
        }
    }

    fn search(&self, kind: usize, limits: [f64; 2]) -> Search {
        let mut order =
            Vec::from_iter((0..self.partitions.len()).filter(|at| !self.partitions[*at].is_fixed));
        order.sort_by_cached_key(|at| self.partitions[*at].weights(true)[kind] as u64);
        let mut by_topic = vec![Vec::new(); self.topics.len()];
        order.iter().for_each(|at| by_topic[self.partitions[*at].topic].push(*at));
        Search { kind, limits, order, by_topic, shifts_left: SHIFTS_MAX, undo: Vec::new() }
    }

    /// Tries each partition once, heaviest first, with copies or with elections. Returns true if any has changed.
    fn relieve(&mut self, search: &mut Search, copies: bool) -> bool {
        let (kind, before) = (search.kind, self.changes);
        let mut lightest = Vec::from_iter(0..self.brokers.len());
        let mut is_sorted = false;
        for rank in (0..search.order.len()).rev() {
            if search.shifts_left == 0 {
                break;
            }
            if !std::mem::replace(&mut is_sorted, true) {
                lightest.sort_by(|a, b| {
                    self.brokers[*a].weights[kind].total_cmp(&self.brokers[*b].weights[kind])
                });
            }
            let partition = search.order[rank];
            let (replicas, limit) = (&self.partitions[partition].replicas, search.limits[kind]);
            let sources = replicas.iter().copied().filter(|from| self.brokers[*from].weights[kind] > limit);
            let mut shifts = sources.flat_map(|from| {
                let targets = lightest.iter().copied().take_while(move |to| *to != from);
                targets.filter(|to| replicas.contains(to) != copies).map(move |to| Shift {
                    partition,
                    from,
                    to,
                })
            });
            let found = shifts.find_map(|it| Some((it, self.complete(search, it)?)));
            let Some((heavy, light)) = found else { continue };
            for Shift { partition, from, to } in [heavy].into_iter().chain(light) {
                let it = &self.partitions[partition];
                search.undo.push((partition, it.replicas.clone(), it.reason));
                self.shift(
                    partition,
                    if kind == TRAFFIC { Reason::Traffic } else { Reason::Bytes },
                    from,
                    to,
                );
            }
            is_sorted = false;
        }
        self.changes > before
    }

    /// Returns `Some(None)` if `heavy` helps alone, or the partner with which it helps.
    fn complete(&self, search: &mut Search, heavy: Shift) -> Option<Option<Shift>> {
        let Shift { partition, from, to } = heavy;
        let (counts, weights) = (self.moved_counts(heavy), self.moved_weights(heavy));
        search.shifts_left = search.shifts_left.checked_sub(1)?;
        if weights[search.kind] < 1.0 || !self.is_allowed(heavy) {
            return None;
        }
        let has_more =
            |kind: usize| !counts[kind] || self.brokers[from].counts[kind] > self.brokers[to].counts[kind];
        let keeps_topic = self.keeps_topic(heavy);
        if keeps_topic && has_more(REPLICAS) && has_more(LEADERS) && self.helps(search, heavy, weights) {
            return Some(None);
        }
        let topic = self.partitions[partition].topic;
        let limit = self.partitions[partition].weights(true)[search.kind] * PARTNER_SHARE_MAX;
        let is_light = |at: &&usize| self.partitions[**at].weights(true)[search.kind] <= limit;
        let others = search.order.iter().take_while(is_light).take_while(|_| keeps_topic);
        let partners =
            search.by_topic[topic].iter().take_while(is_light).chain(others).take(search.shifts_left);
        let mut examined = 0;
        let found = partners
            .inspect(|_| examined += 1)
            .map(|at| Shift { partition: *at, from: to, to: from })
            .find(|light| {
                let (it, returned) = (&self.partitions[light.partition], self.moved_weights(*light));
                it.replicas.contains(&to)
                    && self.moved_counts(*light) == counts
                    && returned[search.kind] <= weights[search.kind] * PARTNER_SHARE_MAX
                    && self.helps(
                        search,
                        heavy,
                        [weights[TRAFFIC] - returned[TRAFFIC], weights[BYTES] - returned[BYTES]],
                    )
                    && (it.topic == topic || self.keeps_topic(*light))
                    && self.is_allowed(*light)
            });
        search.shifts_left -= examined;
        found.map(Some)
    }

    /// Returns true if the target stays clearly below the source's old weight. Bytes must not overload a broker with traffic.
    fn helps(&self, search: &Search, Shift { from, to, .. }: Shift, moved: [f64; 2]) -> bool {
        let (from, to, kind) = (self.brokers[from].weights, self.brokers[to].weights, search.kind);
        let traffic =
            if moved[TRAFFIC] > 0.0 { to[TRAFFIC] + moved[TRAFFIC] } else { from[TRAFFIC] - moved[TRAFFIC] };
        to[kind] + moved[kind] * 1.5 <= from[kind]
            && (kind == TRAFFIC || moved[TRAFFIC] == 0.0 || traffic <= search.limits[TRAFFIC])
    }

    fn is_allowed(&self, shift: Shift) -> bool {
        let Shift { partition, from, to } = shift;
        match self.moved_counts(shift) {
            [true, _] => self.keeps_racks(partition, from, to) && self.has_room(partition, to, DISK_LOW),
            [false, leads] => leads && self.brokers[to].may_lead(),
        }
    }

    fn keeps_topic(&self, shift: Shift) -> bool {
        let [from, to] = [shift.from, shift.to].map(|at| self.topic_counts(shift.partition, at));
        self.moved_counts(shift).into_iter().enumerate().all(|(kind, moves)| !moves || from[kind] > to[kind])
    }

    /// Returns whether a replica moves, and whether the leadership does.
    fn moved_counts(&self, Shift { partition, from, to }: Shift) -> [bool; 2] {
        let replicas = &self.partitions[partition].replicas;
        [!replicas.contains(&to), replicas[0] == from]
    }

    fn moved_weights(&self, shift: Shift) -> [f64; 2] {
        let (partition, [copies, leads]) = (&self.partitions[shift.partition], self.moved_counts(shift));
        let (given, kept) =
            (partition.weights(leads), if copies { [0.0; 2] } else { partition.weights(false) });
        [given[TRAFFIC] - kept[TRAFFIC], given[BYTES] - kept[BYTES]]
    }
}
