//! Collects cluster statistics. Each broker is queried with small requests, so that its other clients are not delayed.
//! Long loops yield regularly, because pages are rendered on the same thread.

use std::collections::BTreeMap;
use std::time::Instant;

use milena_client::admin::{GroupProgress, OffsetSpec, TopicPartition};
use milena_client::{Admin, ClientError};
use milena_core::balance::messages::BalanceRequest;
use milena_core::check_logs::CheckLogsRequest;
use milena_core::metadata::{MetadataImage, TopicImage};
use milena_protocol::{ByteString, NodeId};
use tokio::task::consume_budget;

use super::{ClusterStats, Disk, GroupStats, PartitionStats, TopicLag, TopicStats};
use crate::series::{self, Series};

const PARTITIONS_PER_REQUEST_MAX: usize = 200;
/// Maximum number of time series. The limit applies separately to topic rates and to group lag. A series uses up to 4 KiB.
const SERIES_MAX: usize = 2500;

struct Collector<'a> {
    admin: &'a Admin,
    image: &'a MetadataImage,
    previous: &'a ClusterStats,
    next: ClusterStats,
    now: u32,
    lag_series: usize,
}

pub(super) async fn cluster_stats(
    admin: &Admin,
    image: &MetadataImage,
    previous: &ClusterStats,
) -> ClusterStats {
    let started_at = Instant::now();
    let mut next = ClusterStats { started_at: Some(started_at), ..ClusterStats::default() };
    next.topics.reserve(previous.topics.len());
    for topic in image.topics() {
        consume_budget().await;
        let partitions = topic
            .partitions()
            .map(|(_, partition)| PartitionStats {
                sizes: Vec::with_capacity(partition.replicas.len()),
                ..PartitionStats::default()
            })
            .collect();
        next.topics.insert(topic.id, TopicStats { partitions, ..TopicStats::default() });
    }
    let mut collector = Collector { admin, image, previous, next, now: series::now(), lag_series: 0 };
    let brokers: Vec<_> = image.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).collect();
    for &broker in &brokers {
        if let Err(error) = collector.partitions(broker).await {
            collector.next.facts.failures.insert(broker, error.to_string());
        }
    }
    for broker in brokers {
        if let Err(error) = collector.groups(broker).await {
            collector.next.facts.failures.insert(broker, error.to_string());
        }
    }
    if image.partition_counts().reassigning > 0 {
        let report = async { admin.connection().await?.send(&BalanceRequest::default()).await };
        collector.next.facts.are_moves_stalled = report.await.is_ok_and(|it| it.is_stalled);
    }
    if let Some(earlier) = previous.started_at {
        collector.rates(started_at.duration_since(earlier).as_secs_f64()).await;
    }
    collector.keep_missed_groups();
    collector.totals();
    ClusterStats { duration: started_at.elapsed(), ..collector.next }
}

impl Collector<'_> {
    fn partition(&mut self, (topic, index): &TopicPartition) -> Option<&mut PartitionStats> {
        let topic = self.next.topics.get_mut(&self.image.topic(topic)?.id)?;
        topic.partitions.get_mut(usize::try_from(index.0).ok()?)
    }

    async fn partitions(&mut self, broker: NodeId) -> Result<(), ClientError> {
        let dirs = self.admin.describe_all_log_dirs(broker).await?;
        let disks = (dirs.online.iter().chain(&dirs.offline))
            .filter_map(|dir| Some(Disk { free_bytes: dir.usable_bytes?, total_bytes: dir.total_bytes? }));
        if let Some(disk) = disks.min_by_key(|disk| disk.free_percent()) {
            self.next.disks.insert(broker, disk);
            self.next.facts.free_percent.insert(broker, disk.free_percent());
        }
        let hosted: Vec<_> =
            dirs.online.into_iter().chain(dirs.offline).flat_map(|dir| dir.partitions).collect();
        for chunk in hosted.chunks(PARTITIONS_PER_REQUEST_MAX) {
            let mut offset_specs = BTreeMap::new();
            for (key, size) in chunk {
                self.partition(key).into_iter().for_each(|partition| partition.sizes.push((broker, *size)));
                if self.image.leader(&key.0, key.1) == Some(broker) {
                    offset_specs.insert(key.clone(), OffsetSpec::Latest);
                }
            }
            consume_budget().await;
            if !offset_specs.is_empty() {
                self.offsets(broker, &offset_specs).await?;
            }
        }
        match self.admin.broker(broker).await?.send(&CheckLogsRequest::default()).await {
            // The broker runs Kafka or an earlier version.
            Err(ClientError::Version { .. }) => {}
            damage => _ = self.next.facts.logs.insert(broker, damage?),
        }
        Ok(())
    }

    /// Reads the end offsets, and then the start offsets of the partitions that have ever had a record.
    async fn offsets(
        &mut self,
        leader: NodeId,
        latest: &BTreeMap<TopicPartition, OffsetSpec>,
    ) -> Result<(), ClientError> {
        let mut earliest = BTreeMap::new();
        for (key, found) in self.admin.list_offsets_at(leader, latest, false).await? {
            let (Some(partition), Ok(found)) = (self.partition(&key), found) else { continue };
            partition.end = Some(found.offset.0);
            if found.offset.0 == 0 {
                partition.start = Some(0);
            } else {
                earliest.insert(key, OffsetSpec::Earliest);
            }
        }
        if earliest.is_empty() {
            return Ok(());
        }
        for (key, found) in self.admin.list_offsets_at(leader, &earliest, false).await? {
            if let (Some(partition), Ok(found)) = (self.partition(&key), found) {
                partition.start = Some(found.offset.0);
            }
        }
        Ok(())
    }

    async fn groups(&mut self, broker: NodeId) -> Result<(), ClientError> {
        for (group, progress) in self.admin.progress_at(broker).await? {
            let id = ByteString::from(group.id);
            let (members, lags) = match progress {
                Ok(progress) => (Some(progress.members()), self.lags(&id, &progress)),
                Err(_) => (None, self.previous.groups.get(&id).map(unknown_lags).unwrap_or_default()),
            };
            self.next.groups.insert(id, GroupStats { state: group.state, kind: group.kind, members, lags });
        }
        Ok(())
    }

    fn lags(&mut self, group: &ByteString, progress: &GroupProgress) -> Vec<TopicLag> {
        let mut sums = BTreeMap::new();
        for key in progress.positions.keys() {
            let Some(log) = self.partition(key).map(|it| Some(it.start?..it.end?)) else { continue };
            let sum = sums.entry(key.0.clone()).or_insert(Some(0));
            *sum = sum.zip(log.and_then(|log| progress.lag_in(key, &log))).map(|(sum, lag)| sum + lag);
        }
        let previous = self.previous.groups.get(group);
        let with_history = |(topic, lag): (String, Option<i64>)| {
            let (topic, mut history) = (ByteString::from(topic), Series::default());
            if self.lag_series < SERIES_MAX {
                history = previous
                    .and_then(|it| it.topic_lag(&topic))
                    .map(|it| it.history.clone())
                    .unwrap_or_default();
                lag.into_iter().for_each(|lag| history.push(self.now, lag as f64));
                // The series of a constant lag has only two points, so it does not count towards `SERIES_MAX`.
                self.lag_series += usize::from(history.points().len() > 2);
            }
            TopicLag { topic, lag, history }
        };
        sums.into_iter().map(with_history).collect()
    }

    /// Keeps the lag history of groups whose coordinator did not respond.
    fn keep_missed_groups(&mut self) {
        for (id, group) in self.previous.groups.iter().filter(|_| !self.next.facts.failures.is_empty()) {
            self.next.groups.entry(id.clone()).or_insert_with(|| GroupStats {
                state: "Unknown".to_owned(),
                kind: group.kind.clone(),
                members: None,
                lags: unknown_lags(group),
            });
        }
    }

    async fn rates(&mut self, seconds: f64) {
        let mut series = 0;
        for &TopicImage { id, .. } in self.image.topics() {
            consume_budget().await;
            let (Some(topic), Some(previous)) =
                (self.next.topics.get_mut(&id), self.previous.topics.get(&id))
            else {
                continue;
            };
            let pairs = topic.partitions.iter().zip(&previous.partitions);
            let written = pairs.filter_map(|(later, earlier)| Some((later.end? - earlier.end?).max(0)));
            let Some(written) = written.reduce(i64::saturating_add) else { continue };
            let rate = *topic.rate.insert(written as f64 / seconds);
            if (written > 0 || previous.rates.highest() > 0.0) && series < SERIES_MAX {
                series += 1;
                topic.rates = previous.rates.clone();
                topic.rates.push(self.now, rate);
            }
        }
    }

    fn totals(&mut self) {
        let ClusterStats { topics, groups, totals, .. } = &mut self.next;
        let sizes =
            topics.values().flat_map(|topic| &topic.partitions).flat_map(|partition| &partition.sizes);
        let partitions = self.image.topics().flat_map(|topic| topic.partitions());
        let values = [
            topics.values().filter_map(|topic| topic.rate).fold(0.0, |sum, rate| sum + rate),
            groups.values().flat_map(|group| &group.lags).filter_map(last_known).sum(),
            sizes.map(|(_, size)| size).sum::<u64>() as f64,
            partitions.filter(|(_, partition)| !super::is_healthy(partition)).count() as f64,
        ];
        totals.clone_from(&self.previous.totals);
        totals.iter_mut().zip(values).for_each(|(series, value)| series.push(self.now, value));
    }
}

fn unknown_lags(group: &GroupStats) -> Vec<TopicLag> {
    let unknown =
        |it: &TopicLag| TopicLag { topic: it.topic.clone(), lag: None, history: it.history.clone() };
    group.lags.iter().map(unknown).collect()
}

/// An unknown lag counts with its last value, so that the total does not fall while a broker is down.
fn last_known(lag: &TopicLag) -> Option<f64> {
    lag.lag.map(|lag| lag as f64).or_else(|| lag.history.points().back().map(|point| f64::from(point.1)))
}
