//! The sizes, free space and traffic that brokers report. The load of a partition does not depend on its brokers, so a report that
//! was sent before a move stays true after it.

use std::collections::{BTreeMap, VecDeque};

use milena_protocol::{NodeId, Timestamp, TopicId};

use super::PartitionId;
use super::messages::ReportLoadRequest;
use crate::clamp;
use crate::config::Key;
use crate::config::broker::coordinators as keys;
use crate::config::min_isr::FILE_FEATURE;
use crate::metadata::{BrokerImage, MetadataImage, topic_name};

/// The internal topics, with the keys of their replication factors.
pub static INTERNAL_FACTORS: [(&str, &Key); 3] = [
    (topic_name::CONSUMER_OFFSETS, &keys::OFFSETS_TOPIC_REPLICATION_FACTOR),
    (topic_name::SHARE_GROUP_STATE, &keys::SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR),
    (topic_name::TRANSACTION_STATE, &keys::TRANSACTION_STATE_LOG_REPLICATION_FACTOR),
];
/// The time over which traffic is averaged.
const AVERAGE_MS: f64 = 60_000.0;
/// Other files count once they have been on a disk for this long. The files of a deleted replica stay for a minute, and a broker
/// with many replicas reports every 105 seconds.
const OTHER_FILES_MS: i64 = 120_000;
/// A new replica needs room for the records that arrive during its copy, and in this time.
const GROWTH_SECONDS: f64 = 60.0;

/// Returns the time between two reports of a broker with `replicas` replicas, or two rounds for so many partitions.
pub fn report_interval_ms(replicas: usize, is_busy: bool) -> i64 {
    let replicas = i64::try_from(replicas).unwrap_or(i64::MAX).min(100_000);
    if is_busy { 1_000 + replicas / 25 } else { 5_000 + replicas }
}

/// Returns false for a broker of Apache Kafka or of Milena 0.3.0.
pub(crate) fn reports_load(broker: &BrokerImage) -> bool {
    broker.features.iter().any(|(name, ..)| *name == FILE_FEATURE)
}

/// The size of a partition's largest replica, and its traffic from and to clients in bytes per second.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PartitionLoad {
    pub(super) size: f64,
    /// The part of `size` that a new replica leaves in the bucket.
    pub(super) skipped: f64,
    pub(super) produced: f64,
    pub(super) consumed: f64,
    /// Like `produced`, but from the last reports instead of the average.
    pub(super) produced_now: f64,
}

impl PartitionLoad {
    /// Returns the bytes that a new replica copies.
    pub(super) fn copied(&self) -> f64 {
        (self.size - self.skipped).max(0.0)
    }

    /// Returns the disk space that a new replica needs if it is copied at `rate`.
    pub(super) fn room(&self, rate: i64) -> f64 {
        let size = self.copied();
        size + (self.produced * (size / rate as f64 + GROWTH_SECONDS)).min(self.size)
    }
}

/// The volumes of one broker, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Disk {
    pub(super) capacity: f64,
    pub(super) used: f64,
    /// The lasting part of `used` that is not records.
    pub(super) other: f64,
}

/// Finds the lasting bytes on a broker's volumes that are not records. The broker keeps it, so a new controller has no gap.
#[derive(Debug, Clone, Default)]
pub struct OtherFiles {
    /// The times and sizes of the recent measurements that no later one is below.
    minima: VecDeque<(Timestamp, i64)>,
}

impl OtherFiles {
    /// Adds a measurement, and returns the lowest of the recent ones.
    pub fn lasting(&mut self, now: Timestamp, other: i64) -> i64 {
        self.minima.retain(|(at, size)| now.ms_since(*at) < OTHER_FILES_MS && *size < other);
        self.minima.push_back((now, other));
        self.minima[0].1
    }

    /// Sets `other_bytes`.
    pub fn complete(&mut self, now: Timestamp, report: &mut ReportLoadRequest) {
        let records: i64 = report.replicas.iter().map(|it| it.size_bytes).sum();
        report.other_bytes = self.lasting(now, (report.total_bytes - report.usable_bytes - records).max(0));
    }
}

/// The last report of a broker.
#[derive(Debug, Clone, Default)]
pub(super) struct BrokerLoad {
    pub(super) report: ReportLoadRequest,
    sizes: BTreeMap<PartitionId, i64>,
    /// The first round in which the broker was down.
    pub(super) down_since: Option<Timestamp>,
}

impl BrokerLoad {
    pub(super) fn size_of(&self, partition: PartitionId) -> f64 {
        self.sizes.get(&partition).map_or(0.0, |size| *size as f64)
    }

    /// If other files fill more than half of a volume, it is shared with other programs. Their files then lower the capacity, and
    /// do not count as used.
    pub(super) fn disk(&self) -> Option<Disk> {
        let (total, other) = (self.report.total_bytes as f64, self.report.other_bytes as f64);
        let shared = if other > total / 2.0 { other } else { 0.0 };
        let used = total - self.report.usable_bytes as f64 - shared;
        (total > 0.0).then_some(Disk { capacity: (total - shared).max(1.0), used, other: other - shared })
    }
}

/// The reports of all brokers.
#[derive(Debug, Clone, Default)]
pub(super) struct Loads {
    brokers: BTreeMap<NodeId, BrokerLoad>,
    partitions: BTreeMap<PartitionId, PartitionLoad>,
    has_new_report: bool,
    merged_at: Timestamp,
    /// The first and the last merge of complete reports.
    averaged: Option<(Timestamp, Timestamp)>,
}

impl Loads {
    pub(super) fn record(&mut self, report: ReportLoadRequest) {
        let load = self.brokers.entry(NodeId(report.broker_id)).or_default();
        load.sizes =
            report.replicas.iter().map(|it| ((TopicId(it.topic_id), it.partition), it.size_bytes)).collect();
        (load.report, self.has_new_report) = (report, true);
    }

    /// Derives the load of the partitions from the latest reports.
    pub(super) fn merge(&mut self, now: Timestamp, image: &MetadataImage) {
        self.merged_at = now;
        self.brokers.retain(|id, _| image.broker(*id).is_some());
        for broker in image.brokers() {
            let down_since = &mut self.brokers.entry(broker.id).or_default().down_since;
            *down_since = broker.fenced.then(|| down_since.unwrap_or(now));
        }
        if self.missing(image).is_some() || !std::mem::take(&mut self.has_new_report) {
            return;
        }
        let (first, last) = self.averaged.unwrap_or((now, now));
        self.averaged = Some((first, now));
        let span_ms = (now.ms_since(first) as f64).min(AVERAGE_MS);
        let weight = if span_ms > 0.0 { (now.ms_since(last) as f64 / span_ms).min(1.0) } else { 1.0 };
        for load in self.partitions.values_mut() {
            let (produced, consumed) = (load.produced * (1.0 - weight), load.consumed * (1.0 - weight));
            *load = PartitionLoad { produced, consumed, ..PartitionLoad::default() };
        }
        for broker in self.brokers.values() {
            let share = if broker.down_since.is_some() { 0.0 } else { 1.0 };
            for replica in &broker.report.replicas {
                let load = self.partitions.entry((TopicId(replica.topic_id), replica.partition)).or_default();
                load.size = load.size.max(replica.size_bytes as f64);
                load.skipped = load.skipped.max(replica.skipped_bytes as f64);
                load.produced_now += share * replica.produced as f64;
                load.produced += share * weight * replica.produced as f64;
                load.consumed += share * weight * replica.consumed as f64;
            }
        }
        self.partitions.retain(|_, load| load.size + load.produced + load.consumed >= 1.0);
    }

    /// Returns true if the broker had been down for `ms` at the last merge.
    pub(super) fn is_down_for(&self, id: NodeId, ms: i64) -> bool {
        self.broker(id).and_then(|it| it.down_since).is_some_and(|at| self.merged_at.ms_since(at) >= ms)
    }

    /// Returns false while a new controller has too few measurements to move anything for traffic.
    pub(super) fn knows_traffic(&self) -> bool {
        self.averaged.is_some_and(|(first, last)| last.ms_since(first) as f64 >= AVERAGE_MS / 2.0)
    }

    /// Returns an active broker that has yet to report.
    pub(super) fn missing(&self, image: &MetadataImage) -> Option<NodeId> {
        let is_missing = |it: &&BrokerImage| it.is_active() && reports_load(it) && self.current(it).is_none();
        image.brokers().find(is_missing).map(|it| it.id)
    }

    /// Returns the report of the broker's current process.
    pub(super) fn current(&self, broker: &BrokerImage) -> Option<&BrokerLoad> {
        self.broker(broker.id).filter(|it| it.report.broker_epoch == broker.epoch)
    }

    pub(super) fn broker(&self, id: NodeId) -> Option<&BrokerLoad> {
        self.brokers.get(&id)
    }

    pub(super) fn partition(&self, id: PartitionId) -> PartitionLoad {
        self.partitions.get(&id).copied().unwrap_or_default()
    }

    /// Returns the bytes that the replica on `broker` has yet to copy.
    pub(super) fn bytes_left(&self, id: PartitionId, broker: NodeId) -> f64 {
        (self.partition(id).copied() - self.broker(broker).map_or(0.0, |it| it.size_of(id))).max(0.0)
    }

    /// Returns the highest replication factor that a broker has configured for `topic`, or `None` if that is not internal.
    pub(super) fn internal_factor(&self, topic: &str) -> Option<usize> {
        let at = INTERNAL_FACTORS.iter().position(|(name, _)| *name == topic)?;
        let factors = self.brokers.values().filter_map(|it| it.report.internal_factors.get(at));
        Some(factors.max().map_or(0, |factor| clamp::count(*factor)))
    }
}
