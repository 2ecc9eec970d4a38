//! Describes the balance. The command, the console, the operator and the metrics all show this report.

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;
use milena_protocol::{NodeId, Timestamp};

use super::messages::{BalanceRequest, BalanceResponse, BrokerBalance, DescribedMove, Factor, ReplicaLoad};
use super::plan::Reason;
use super::{Balancer, PartitionId, throttle};
use crate::clamp;
use crate::metadata::{BrokerImage, MetadataImage, PartitionImage};
use crate::quantity::format_bytes;

/// Limit for the moves in one response.
const LISTED_MAX: usize = 10_000;
/// After this time, the remaining time follows from the progress instead of the rate.
const MEASURED_MS_MIN: i64 = 10_000;
/// After this time without progress, the report has no estimate.
const STALLED_MS: i64 = 20_000;

/// The state of the balance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr, strum::EnumString, strum::VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum State {
    /// Nothing moves, and a new plan would be empty.
    Even,
    /// Reassignments are running.
    Moving,
    /// The next move, or the next plan, waits for something that usually ends by itself.
    Waiting,
    /// There are moves to make, and the user has paused them.
    Paused,
    /// There are moves to make, and balancing is not enabled.
    Off,
    /// A drain, a replication factor or a spread over racks is impossible.
    Blocked,
}

/// The bytes of all moves since none were left.
#[derive(Debug, Clone, Default)]
pub(super) struct Progress {
    moves_left: usize,
    bytes_left: f64,
    bytes_total: f64,
    /// The most bytes that one broker must receive.
    broker_bytes_max: f64,
    /// The start of the copies, and `bytes_left` at that time.
    start: Option<(Timestamp, f64)>,
    /// The last time at which a move or a byte was done, or none was running.
    advanced_at: Timestamp,
}

/// A running or planned move. A reassignment that is not in the plan has no reason.
type Entry<'a> = (PartitionId, &'a PartitionImage, Vec<NodeId>, Option<Reason>);

impl Balancer {
    /// Returns the moves, the running ones first.
    fn entries<'a>(&self, image: &'a MetadataImage) -> Vec<Entry<'a>> {
        let planned =
            self.plan.moves.iter().filter_map(|it| {
                Some((it.id, image.partition_by_id(it.id)?, it.to.clone(), Some(it.reason)))
            });
        let is_hidden = self.is_only_shown && image.partition_counts().reassigning > 0;
        let mut entries = Vec::from_iter(planned.take_while(|_| !is_hidden));
        let known = BTreeSet::from_iter(entries.iter().filter(|it| it.1.is_reassigning()).map(|it| it.0));
        for topic in image.topics().take_while(|_| image.partition_counts().reassigning > known.len()) {
            let others = topic
                .partitions()
                .filter(|(index, it)| it.is_reassigning() && !known.contains(&(topic.id, *index)));
            entries.extend(others.map(|(index, it)| ((topic.id, index), it, it.target().collect(), None)));
        }
        entries.sort_by_key(|it| !it.1.is_reassigning());
        entries
    }

    /// Returns the bytes that each new replica of a move has yet to copy.
    fn copies<'a>(&'a self, (id, partition, to, _): &'a Entry<'_>) -> impl Iterator<Item = (NodeId, f64)> {
        let is_new =
            |node: &&NodeId| !partition.replicas.contains(node) || partition.adding_replicas.contains(node);
        to.iter().filter(is_new).map(|node| (*node, self.loads.bytes_left(*id, *node)))
    }

    pub(super) fn update_progress(&mut self, now: Timestamp, image: &MetadataImage) {
        let (entries, mut by_broker) = (self.entries(image), BTreeMap::<NodeId, f64>::new());
        for (node, bytes) in entries.iter().flat_map(|it| self.copies(it)) {
            *by_broker.entry(node).or_default() += bytes;
        }
        let bytes_left = by_broker.values().fold(0.0, |sum, bytes| sum + bytes);
        let is_running = self.executing.is_some() || image.partition_counts().reassigning > 0;
        let (before, continues) = (&self.progress, is_running && self.progress.start.is_some());
        let is_stalled = continues && entries.len() >= before.moves_left && bytes_left >= before.bytes_left;
        self.progress = Progress {
            advanced_at: if is_stalled { before.advanced_at } else { now },
            moves_left: entries.len(),
            bytes_left,
            bytes_total: if continues { before.bytes_total.max(bytes_left) } else { bytes_left },
            broker_bytes_max: by_broker.into_values().fold(0.0, f64::max),
            start: is_running
                .then(|| self.progress.start.filter(|it| it.1 >= bytes_left).unwrap_or((now, bytes_left))),
        };
    }

    fn seconds_left(&self, now: Timestamp) -> i64 {
        let Progress { bytes_left, broker_bytes_max, start, .. } = self.progress;
        let measured =
            start.filter(|(at, bytes)| now.ms_since(*at) >= MEASURED_MS_MIN && *bytes > bytes_left);
        let measured =
            measured.map(|(at, bytes)| now.ms_since(at) as f64 / 1_000.0 * bytes_left / (bytes - bytes_left));
        measured.unwrap_or(0.0).max(broker_bytes_max / self.wish.rate() as f64).ceil() as i64
    }

    fn state(&self, now: Timestamp, image: &MetadataImage) -> (State, String) {
        let Progress { moves_left, bytes_left, bytes_total, .. } = self.progress;
        let [left, total] = [bytes_left, bytes_total].map(|bytes| format_bytes(bytes as u64));
        let planned = format!("{moves_left} partitions would move, with {left} to copy");
        let is_moving =
            image.partition_counts().reassigning > 0 || self.executing.is_some() && self.waits_for.is_none();
        let blocker = self
            .plan
            .blocker
            .as_ref()
            .filter(|_| moves_left == 0 || self.is_only_shown && !self.wish.factors.is_empty());
        if let Some(reason) = &self.plan.drain_blocker {
            (State::Blocked, reason.clone())
        } else if is_moving {
            let (time, stalled) =
                (SignedDuration::from_secs(self.seconds_left(now)), now.ms_since(self.progress.advanced_at));
            let time = if stalled < STALLED_MS {
                format!("about {time:#}")
            } else {
                format!("no progress for {} s", stalled / 1_000)
            };
            let remark = throttle::foreign_rate(image).map_or(String::new(), |it| format!("; {it}"));
            (
                State::Moving,
                format!("{moves_left} partitions left: {left} of {total} to copy, {time}{remark}"),
            )
        } else if moves_left > 0 && self.wish.is_paused {
            (State::Paused, planned)
        } else if let Some(blocker) = blocker {
            (State::Blocked, blocker.clone())
        } else if moves_left > 0 && !self.wish.is_enabled && self.is_only_shown {
            (State::Off, planned)
        } else if let Some(reason) = &self.waits_for {
            (State::Waiting, reason.clone())
        } else if moves_left > 0 {
            (State::Waiting, format!("{planned}, if the load stays uneven"))
        } else {
            let cause = |it: &BrokerImage| match self.wish.drain.contains(&it.id) {
                true => Some(format!("broker {} is drained", it.id)),
                false => (!it.takes_replicas()).then(|| format!("broker {} is cordoned", it.id)),
            };
            (State::Even, Vec::from_iter(image.brokers().filter_map(cause)).join(", "))
        }
    }

    /// Describes the result of the last round, whose image was `image`.
    pub fn report(&self, now: Timestamp, image: &MetadataImage, request: &BalanceRequest) -> BalanceResponse {
        let (wish, (state, message)) = (&self.wish, self.state(now, image));
        let factor = |(id, replicas): (_, &usize)| {
            Some(Factor { topic: image.topic_by_id(id)?.name.clone(), replicas: *replicas as i32 })
        };
        let listed = clamp::count(request.moves_max).min(LISTED_MAX);
        let entries = if listed > 0 { self.entries(image) } else { Vec::new() };
        let entries = entries.iter().skip(clamp::count(request.moves_skipped)).take(listed);
        BalanceResponse {
            is_enabled: wish.is_enabled,
            is_paused: wish.is_paused,
            rate_bytes: wish.rate(),
            restore_seconds: wish.restore_seconds.unwrap_or(-1),
            drain: wish.drain.iter().map(|node| node.0).collect(),
            spare: wish.spare.iter().map(|node| node.0).collect(),
            factors: wish.factors.iter().filter_map(|(id, replicas)| factor((*id, replicas))).collect(),
            state: <&str>::from(state).into(),
            message: message.into(),
            drain_blocker: self.plan.drain_blocker.as_deref().map(Into::into),
            moves_left: i32::try_from(self.progress.moves_left).unwrap_or(i32::MAX),
            bytes_left: self.progress.bytes_left as i64,
            bytes_total: self.progress.bytes_total as i64,
            seconds_left: self.seconds_left(now),
            is_stalled: image.partition_counts().reassigning > 0
                && now.ms_since(self.progress.advanced_at) >= STALLED_MS,
            brokers: self.brokers(image),
            moves: entries.map(|it| self.describe(image, it)).collect(),
            ..BalanceResponse::default()
        }
    }

    fn describe(&self, image: &MetadataImage, entry: &Entry<'_>) -> DescribedMove {
        let (id, partition, to, reason) = entry;
        let mut from =
            Vec::from_iter(partition.replicas.iter().filter(|it| !partition.adding_replicas.contains(it)));
        from.sort_by_key(|node| **node != partition.leader);
        DescribedMove {
            topic: image.topic_by_id(id.0).map(|it| it.name.clone()).unwrap_or_default(),
            partition: id.1,
            from: from.into_iter().map(|node| node.0).collect(),
            to: to.iter().map(|node| node.0).collect(),
            reason: reason.map_or("reassignment", Into::into).into(),
            is_running: partition.is_reassigning(),
            size_bytes: self.loads.partition(*id).size as i64,
            bytes_left: self.copies(entry).map(|(_, bytes)| bytes as i64).fold(0, i64::saturating_add),
        }
    }

    fn brokers(&self, image: &MetadataImage) -> Vec<BrokerBalance> {
        let describe = |broker: &BrokerImage| {
            let load = self.loads.current(broker).filter(|_| !broker.fenced);
            let sum = |value: fn(&ReplicaLoad) -> i64| {
                load.map_or(-1, |it| it.report.replicas.iter().map(value).fold(0, i64::saturating_add))
            };
            let volumes = load.map(|it| &it.report).filter(|it| it.total_bytes > 0);
            let (replicas, leaders) = image.partition_counts().of(broker.id);
            BrokerBalance {
                id: broker.id.0,
                rack: broker.rack.clone(),
                replicas: replicas as i64,
                leaders: leaders as i64,
                size_bytes: sum(|it| it.size_bytes),
                disk_percent: volumes
                    .map_or(-1, |it| (100.0 - 100.0 * it.usable_bytes as f64 / it.total_bytes as f64) as i64),
                produced: sum(|it| it.produced),
                consumed: sum(|it| it.consumed),
            }
        };
        image.brokers().map(describe).collect()
    }
}

impl BalanceResponse {
    /// Returns the state, or `None` for one of a later version.
    pub fn known_state(&self) -> Option<State> {
        self.state.parse().ok()
    }

    /// Returns by how many percent the highest broker exceeds the mean in each measure. A measure is omitted if it is unknown for
    /// a broker. Drained brokers do not count.
    pub fn skew(&self) -> Vec<(&'static str, i64)> {
        let staying = || self.brokers.iter().filter(|it| !self.drain.contains(&it.id));
        let skew = |name, value: fn(&BrokerBalance) -> i64| {
            let (highest, sum) =
                (staying().map(value).max()?, staying().map(|it| value(it) as f64).sum::<f64>());
            let percent =
                if sum > 0.0 { (highest as f64 * staying().count() as f64 / sum - 1.0) * 100.0 } else { 0.0 };
            staying().all(|it| value(it) >= 0).then_some((name, percent.round() as i64))
        };
        let measures = [
            skew("replicas", |it| it.replicas),
            skew("leaders", |it| it.leaders),
            skew("bytes", |it| it.size_bytes),
            skew("traffic", |it| it.produced.saturating_add(it.consumed)),
        ];
        measures.into_iter().flatten().collect()
    }
}
