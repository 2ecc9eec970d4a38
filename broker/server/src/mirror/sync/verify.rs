//! Reads both clusters for a comparison. `milena_core::mirror::sync::compare` has the rules.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use futures::future::{join, join_all, try_join_all};
use milena_client::{ClientError, Refused};
use milena_core::clamp;
use milena_core::metadata::{MetadataImage, ResourceType};
use milena_core::mirror::MirrorSettings;
use milena_core::mirror::divergence::{RecordDifference, compare_fetched};
use milena_core::mirror::sync::compare::{Comparison, Differences, PartitionSizes};
use milena_core::mirror::sync::share_groups::{describe_request, start_offsets};
use milena_core::mirror::sync::{Copies, SourceTopic, SourceTopics, copies, describe, source_topics, topics};
use milena_core::mirror::verify::{BLOCKER, INFO, OffsetRange, PENDING, VerifyMirrorResponse};
use milena_protocol::messages::list_offsets::{EARLIEST, LATEST};
use milena_protocol::messages::offset_fetch::{OffsetFetchRequestGroup, OffsetFetchResponseGroup};
use milena_protocol::messages::{
    DescribeLogDirsRequest, ListGroupsRequest, MetadataResponse, OffsetFetchRequest,
};
use milena_protocol::{ErrorCode, NodeId, Offset, PartitionIndex};
use tokio::time::Instant;

use super::side::Side;
use super::source::Source;
use super::source_groups::{self, GROUPS_PER_REQUEST_MAX};
use super::{SyncContext, rounds};
use crate::mirror::MirrorError;
use crate::rpc::broker_channel::BrokerChannel;
use crate::runtime::clock::now;
use crate::runtime::task;

/// One request starts to read no further records after this time.
const RECORDS_TIME_MAX: Duration = Duration::from_secs(3);
/// The number of ranges that are read at the same time.
const CONCURRENT_RANGES_MAX: usize = 4;
/// The size of a fetch for a sample, and for a comparison of all records.
const FETCH_BYTES: [i32; 2] = [16 << 10, 512 << 10];
/// The offsets of one sample.
const SAMPLE_OFFSETS: i64 = 16;

/// Connections to both clusters, and their metadata.
pub(crate) struct Verifier<'a> {
    context: &'a SyncContext,
    settings: &'a MirrorSettings,
    channel: BrokerChannel,
    source: Source,
    image: Arc<MetadataImage>,
    metadata: MetadataResponse,
}

impl<'a> Verifier<'a> {
    pub(crate) async fn connect(
        context: &'a SyncContext,
        settings: &'a MirrorSettings,
        servers: Vec<String>,
    ) -> Result<Self, MirrorError> {
        let image = context.quorum.image();
        let mut source = Source::connect(settings, &context.config.mirror_config_dir, servers).await?;
        let metadata = source.metadata().await?;
        source.connect_brokers(&metadata).await;
        let channel = BrokerChannel::new(context.local.clone(), context.quorum.clone(), &context.config);
        Ok(Self { context, settings, channel, source, image, metadata })
    }

    /// Compares everything except records, of which it takes samples. The groups are last, because they change most often.
    pub(crate) async fn quick(
        &self,
        selected: Option<&BTreeSet<ByteString>>,
    ) -> Result<VerifyMirrorResponse, MirrorError> {
        let (mut comparison, config) =
            (Comparison::new(self.settings, &self.image, &self.metadata, selected), &self.context.config);
        let names = Vec::from_iter(comparison.copies.keys().cloned());
        let configs = self.source.configs(ResourceType::Topic, &names).await?;
        comparison.configs(&configs, config.node_id, &config.properties);
        drop(configs);
        let ([here, there], topics) = (self.sides(), self.topics(&comparison.copies));
        let here = [here.offsets(&topics[0], EARLIEST).await, here.offsets(&topics[0], LATEST).await];
        let there = [there.offsets(&topics[1], EARLIEST).await, there.offsets(&topics[1], LATEST).await];
        let ranges = comparison.offsets(&here, &there);
        let sizes = if comparison.needs_sizes() { self.local_sizes().await? } else { PartitionSizes::new() };
        for (time, topics) in comparison.later_starts(now(), &sizes) {
            comparison.kept_records(&Side::Source(&self.source).offsets(&topics, time.0).await);
        }
        let samples = samples(&ranges);
        let (count, differences) = (samples.len(), &mut comparison.differences);
        if let unread @ 1.. = self.compare_ranges(&topics, samples, FETCH_BYTES[0], differences).await.len() {
            differences.add(INFO, format!("the sample has {} of {count} planned reads", count - unread));
        }
        if self.settings.acls {
            match self.source.acls().await {
                Err(ClientError::Refused(it)) if it.code == ErrorCode::SecurityDisabled => {}
                acls => comparison.acls(&acls?),
            }
        } else if config.rejects_acls() && self.source.has_acls().await? {
            comparison.differences.add(
                BLOCKER,
                "the source has ACLs, but here every client may read the copies; set authorizer.class.name",
            );
        }
        let offsets = self.local_group_offsets().await?;
        let reads = Vec::from_iter(
            self.source.brokers.values().map(|it| source_groups::read(it.clone(), self.settings, false)),
        );
        let groups = try_join_all(reads).await?;
        comparison.groups(&offsets, &groups, &there[1]);
        let shared =
            Vec::from_iter(groups.iter().flat_map(|it| &it.share_offsets).map(|it| it.group_id.clone()));
        comparison.share_configs(&self.source.configs(ResourceType::Group, &shared).await?);
        if !rounds::has_stable_coordinators(&self.metadata, &self.source.metadata().await?) {
            comparison.differences.add(PENDING, "a group coordinator of the source is offline or has moved");
        }
        Ok(VerifyMirrorResponse {
            differences: comparison.differences.into_list(),
            ranges,
            ..Default::default()
        })
    }

    /// Compares the first records of `ranges`. The response has the rest.
    pub(crate) async fn records(&self, ranges: Vec<OffsetRange>) -> VerifyMirrorResponse {
        let (topics, mut differences) =
            (self.topics(&copies(&self.image, &self.settings.name)), Differences::default());
        let ranges = self.compare_ranges(&topics, ranges, FETCH_BYTES[1], &mut differences).await;
        VerifyMirrorResponse { differences: differences.into_list(), ranges, ..Default::default() }
    }

    /// Finds the records and topics that the source has got after the promotion.
    pub(crate) async fn late_writes(&self) -> VerifyMirrorResponse {
        let (copies, mut differences) = (copies(&self.image, &self.settings.name), Differences::default());
        let source = source_topics(&self.metadata);
        for name in topics::skipped(self.settings, &self.image, &source) {
            differences.add(BLOCKER, format!("topic {name} has no copy"));
        }
        for ((name, index), end) in self.source.ends(&copies, &source).await {
            if let Some(error) = describe::promoted(&copies[&name], index, end.ok()).error {
                differences.add(BLOCKER, format!("{name}-{index}: {error}"));
            }
        }
        VerifyMirrorResponse { differences: differences.into_list(), ..Default::default() }
    }

    fn sides(&self) -> [Side<'_>; 2] {
        [Side::Here(&self.channel), Side::Source(&self.source)]
    }

    /// Returns the leaders of `copies` on each side.
    fn topics(&self, copies: &Copies) -> [SourceTopics; 2] {
        let mut source = source_topics(&self.metadata);
        source.retain(|name, topic| copies.get(name).is_some_and(|copy| copy.is_copy_of(topic)));
        let here = copies.keys().filter_map(|name| self.image.topic(name)).map(|topic| {
            let leaders = topic.partitions().map(|(index, it)| (index, it.leader)).collect();
            let replicas = clamp::count(topic.replication_factor());
            (topic.name.clone(), SourceTopic { id: topic.id, leaders, replicas })
        });
        [here.collect(), source]
    }

    /// Returns the offsets that remain. A range ends at its first difference.
    async fn compare_ranges(
        &self,
        topics: &[SourceTopics; 2],
        ranges: Vec<OffsetRange>,
        fetch_bytes: i32,
        differences: &mut Differences,
    ) -> Vec<OffsetRange> {
        let (started_at, mut waiting) = (Instant::now(), ranges.into_iter());
        let (mut active, mut stalled) = (Vec::new(), Vec::new());
        loop {
            active.extend(waiting.by_ref().take(CONCURRENT_RANGES_MAX - active.len()));
            if active.is_empty() || started_at.elapsed() >= RECORDS_TIME_MAX {
                return active.into_iter().chain(waiting).chain(stalled).collect();
            }
            let steps = Vec::from_iter(active.iter().map(|range| self.step(topics, range, fetch_bytes)));
            for (result, range) in join_all(steps).await.into_iter().zip(std::mem::take(&mut active)) {
                let partition = format!("{}-{}", range.topic, range.index);
                match result {
                    Ok(Ok(start)) if start <= range.start => stalled.push(range),
                    Ok(Ok(start)) => {
                        active.extend((start < range.end).then_some(OffsetRange { start, ..range }))
                    }
                    Ok(Err(difference)) => differences.add(
                        BLOCKER,
                        format!("{partition} {difference}; its later records are not compared"),
                    ),
                    Err(error) => {
                        differences.add(
                            PENDING,
                            format!("{partition} cannot be read at offset {}: {error}", range.start),
                        );
                        stalled.push(range);
                    }
                }
            }
        }
    }

    /// Compares one fetch from each side. Returns the next offset, or the difference.
    async fn step(
        &self,
        topics: &[SourceTopics; 2],
        range: &OffsetRange,
        fetch_bytes: i32,
    ) -> Result<Result<Offset, RecordDifference>, MirrorError> {
        let sides = self.sides();
        let fetched: [_; 2] = join(
            sides[0].fetch(&topics[0], range, fetch_bytes),
            sides[1].fetch(&topics[1], range, fetch_bytes),
        )
        .await
        .into();
        for side in 0..2 {
            // Retention continues during a comparison.
            if matches!(&fetched[side], Err(MirrorError::Rejected(it)) if it.code == ErrorCode::OffsetOutOfRange)
            {
                let mut topic = topics[side][&range.topic].clone();
                topic.leaders.retain(|index, _| *index == range.index);
                let starts = sides[side].offsets(&[(range.topic.clone(), topic)].into(), EARLIEST).await;
                if let Some(start) = starts.into_values().flatten().find(|start| *start > range.start) {
                    return Ok(Ok(start));
                }
            }
        }
        let [here, there] = fetched;
        let (range, fetched) = (range.clone(), [here?, there?]);
        task::spawn_blocking(move || compare_fetched(&range, fetched))
            .await
            .map_err(|_| MirrorError::Interrupted)
    }

    fn local_brokers(&self) -> Vec<NodeId> {
        self.image.brokers().filter(|it| !it.fenced).map(|it| it.id).collect()
    }

    /// Returns the size of the largest replica of each partition.
    async fn local_sizes(&self) -> Result<PartitionSizes, ClientError> {
        let (request, mut sizes) = (DescribeLogDirsRequest { topics: None }, PartitionSizes::new());
        for node in self.local_brokers() {
            let response = self.channel.send(node, &request).await?;
            Refused::check(response.error_code, None)?;
            for topic in response.results.iter().flat_map(|it| &it.topics) {
                for it in &topic.partitions {
                    let size =
                        sizes.entry((topic.name.clone(), PartitionIndex(it.partition_index))).or_default();
                    *size = it.partition_size.max(*size);
                }
            }
        }
        Ok(sizes)
    }

    async fn local_group_offsets(&self) -> Result<Vec<OffsetFetchResponseGroup>, ClientError> {
        let mut offsets = Vec::new();
        for node in self.local_brokers() {
            let mut listed = self.channel.send(node, &ListGroupsRequest::default()).await?;
            Refused::check(listed.error_code, None)?;
            listed.groups.retain(|it| self.settings.includes_group(&it.group_id));
            for chunk in listed.groups.chunks(GROUPS_PER_REQUEST_MAX) {
                let (share_groups, others) = source_groups::split_share_groups(chunk);
                if !share_groups.is_empty() {
                    let request = describe_request(share_groups);
                    offsets.extend(start_offsets(self.channel.send(node, &request).await?));
                }
                if !others.is_empty() {
                    let group =
                        |group_id| OffsetFetchRequestGroup { group_id, topics: None, ..Default::default() };
                    let request = OffsetFetchRequest {
                        groups: others.into_iter().map(group).collect(),
                        ..Default::default()
                    };
                    offsets.extend(self.channel.send(node, &request).await?.groups);
                }
            }
        }
        Ok(offsets)
    }
}

/// Returns the ends of all ranges, then their middles, then their starts. Those are the most likely to be in a bucket.
fn samples(ranges: &[OffsetRange]) -> Vec<OffsetRange> {
    let at = |place: usize| {
        ranges.iter().filter_map(move |range| {
            let rest = (range.end - range.start - SAMPLE_OFFSETS).max(0);
            let start = range.start + [rest, rest / 2, 0][place];
            (rest > 0 || place == 0).then(|| OffsetRange {
                start,
                end: range.end.min(start + SAMPLE_OFFSETS),
                ..range.clone()
            })
        })
    };
    (0..3).flat_map(at).collect()
}
