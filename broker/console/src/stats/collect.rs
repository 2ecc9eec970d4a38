//! One survey: asks each broker in small requests, so that none of them holds up the broker's other clients.

use std::collections::BTreeMap;
use std::time::Instant;

use milena_client::admin::{CommittedOffset, OffsetSpec, TopicPartition};
use milena_client::{Admin, ClientError};
use milena_core::metadata::MetadataImage;
use milena_protocol::{ByteString, NodeId};

use super::{Disk, GroupFigures, PartitionFigures, Survey, TopicFigures, TopicLag};
use crate::series::{self, Series};

const PARTITIONS_PER_REQUEST_MAX: usize = 200;
/// Topics, and topics of groups, that have a graph each. A series takes up to 4 KiB.
const SERIES_MAX: usize = 2500;

struct Collector<'a> {
    admin: &'a Admin,
    image: &'a MetadataImage,
    former: &'a Survey,
    next: Survey,
    now: u32,
    lag_series: usize,
}

pub(super) async fn survey(admin: &Admin, image: &MetadataImage, former: &Survey) -> Survey {
    let began = Instant::now();
    let topics = image.topics().map(|topic| {
        let partitions = topic.partitions().map(|_| PartitionFigures::default()).collect();
        (topic.id, TopicFigures { partitions, ..TopicFigures::default() })
    });
    let next = Survey { began: Some(began), topics: topics.collect(), ..Survey::default() };
    let mut collector = Collector { admin, image, former, next, now: series::now(), lag_series: 0 };
    let brokers: Vec<_> = image.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).collect();
    for &broker in &brokers {
        if let Err(error) = collector.partitions(broker).await {
            collector.next.failures.insert(broker, error.to_string());
        }
    }
    for broker in brokers {
        if let Err(error) = collector.groups(broker).await {
            collector.next.failures.insert(broker, error.to_string());
        }
    }
    if let Some(earlier) = former.began {
        collector.rates(began.duration_since(earlier).as_secs_f64());
    }
    collector.keep_missed_groups();
    collector.totals();
    Survey { took: began.elapsed(), ..collector.next }
}

impl Collector<'_> {
    fn partition(&mut self, (topic, index): &TopicPartition) -> Option<&mut PartitionFigures> {
        let topic = self.next.topics.get_mut(&self.image.topic(topic)?.id)?;
        topic.partitions.get_mut(usize::try_from(index.0).ok()?)
    }

    async fn partitions(&mut self, broker: NodeId) -> Result<(), ClientError> {
        let dirs = self.admin.describe_all_log_dirs(broker).await?;
        let disks = dirs
            .iter()
            .filter_map(|dir| Some(Disk { free_bytes: dir.usable_bytes?, total_bytes: dir.total_bytes? }));
        self.next.disks.extend(disks.min_by_key(|disk| disk.free_percent()).map(|disk| (broker, disk)));
        for key in dirs.iter().filter(|dir| dir.is_offline).flat_map(|dir| &dir.partitions).map(|it| &it.0) {
            if let Some(partition) = self.partition(key) {
                partition.on_full_disk.push(broker);
            }
        }
        let hosted: Vec<_> = dirs.into_iter().flat_map(|dir| dir.partitions).collect();
        for chunk in hosted.chunks(PARTITIONS_PER_REQUEST_MAX) {
            let mut led = BTreeMap::new();
            for (key, size) in chunk {
                self.partition(key).into_iter().for_each(|partition| partition.sizes.push((broker, *size)));
                if self.image.leader(&key.0, key.1) == Some(broker) {
                    led.insert(key.clone(), OffsetSpec::Latest);
                }
            }
            for (key, found) in self.admin.list_offsets(&led, false).await? {
                if let (Some(partition), Ok(found)) = (self.partition(&key), found) {
                    partition.end = Some(found.offset.0);
                }
            }
        }
        self.find_logs_missing_on(broker);
        Ok(())
    }

    /// The metadata does not show that the only replica of a partition cannot create its log.
    fn find_logs_missing_on(&mut self, broker: NodeId) {
        for topic in self.image.topics() {
            let Some(figures) = self.next.topics.get_mut(&topic.id) else { continue };
            for ((index, partition), figures) in topic.partitions().zip(&mut figures.partitions) {
                if partition.leader == broker && figures.sizes.iter().all(|(node, _)| *node != broker) {
                    figures.unlisted_by = Some(broker);
                    let before = self.former.partition(topic.id, index.0).and_then(|it| it.unlisted_by);
                    figures.leader_without_log = before.filter(|node| *node == broker);
                }
            }
        }
    }

    async fn groups(&mut self, broker: NodeId) -> Result<(), ClientError> {
        for group in self.admin.list_groups_at(broker).await? {
            let committed = match &*group.kind {
                "share" => self.admin.any_group_offsets(&group.id).await?,
                _ => self.admin.group_offsets_at(broker, &group.id).await?,
            };
            let id = ByteString::from(group.id);
            let lags = self.lags(&id, committed);
            self.next.groups.insert(id, GroupFigures { state: group.state, kind: group.kind, lags });
        }
        Ok(())
    }

    fn lags(
        &mut self,
        group: &ByteString,
        committed: BTreeMap<TopicPartition, CommittedOffset>,
    ) -> Vec<TopicLag> {
        let mut sums = BTreeMap::new();
        for (key, committed) in committed {
            let Some(end) = self.partition(&key).map(|partition| partition.end) else { continue };
            let sum = sums.entry(key.0).or_insert(Some(0));
            *sum = sum.zip(end).map(|(sum, end)| sum + committed.lag(end));
        }
        let former = self.former.groups.get(group);
        let with_history = |(topic, lag): (String, Option<i64>)| {
            let (topic, mut history) = (ByteString::from(topic), Series::default());
            if self.lag_series < SERIES_MAX {
                history = former
                    .and_then(|it| it.of_topic(&topic))
                    .map(|it| it.history.clone())
                    .unwrap_or_default();
                lag.into_iter().for_each(|lag| history.push(self.now, lag as f64));
                // A lag that stands still costs next to nothing.
                self.lag_series += usize::from(history.points().len() > 2);
            }
            TopicLag { topic, lag, history }
        };
        sums.into_iter().map(with_history).collect()
    }

    /// The groups of a coordinator that did not answer keep their graphs.
    fn keep_missed_groups(&mut self) {
        for (id, group) in self.former.groups.iter().filter(|_| !self.next.failures.is_empty()) {
            let unknown =
                |it: &TopicLag| TopicLag { topic: it.topic.clone(), lag: None, history: it.history.clone() };
            self.next.groups.entry(id.clone()).or_insert_with(|| GroupFigures {
                state: "Unknown".to_owned(),
                kind: group.kind.clone(),
                lags: group.lags.iter().map(unknown).collect(),
            });
        }
    }

    fn rates(&mut self, seconds: f64) {
        let mut series = 0;
        for id in self.image.topics().map(|topic| topic.id) {
            let (Some(topic), Some(former)) = (self.next.topics.get_mut(&id), self.former.topics.get(&id))
            else {
                continue;
            };
            let pairs = topic.partitions.iter().zip(&former.partitions);
            let written = pairs.filter_map(|(later, earlier)| Some((later.end? - earlier.end?).max(0)));
            let Some(written) = written.reduce(i64::saturating_add) else { continue };
            let rate = *topic.rate.insert(written as f64 / seconds);
            if (written > 0 || former.rates.highest() > 0.0) && series < SERIES_MAX {
                series += 1;
                topic.rates = former.rates.clone();
                topic.rates.push(self.now, rate);
            }
        }
    }

    fn totals(&mut self) {
        let Survey { topics, groups, totals, .. } = &mut self.next;
        let sizes =
            topics.values().flat_map(|topic| &topic.partitions).flat_map(|partition| &partition.sizes);
        let partitions = self.image.topics().flat_map(|topic| topic.partitions());
        let values = [
            topics.values().filter_map(|topic| topic.rate).fold(0.0, |sum, rate| sum + rate),
            groups.values().flat_map(|group| &group.lags).filter_map(|it| it.lag).sum::<i64>() as f64,
            sizes.map(|(_, size)| size).sum::<u64>() as f64,
            partitions.filter(|(_, partition)| !crate::overview::is_whole(partition)).count() as f64,
        ];
        totals.clone_from(&self.former.totals);
        totals.iter_mut().zip(values).for_each(|(series, value)| series.push(self.now, value));
    }
}
