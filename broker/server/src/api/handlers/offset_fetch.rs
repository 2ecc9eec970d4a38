//! OffsetFetch (key 9, versions 1-10): returns the committed offsets of groups.
//!
//! - Up to version 7 the request has one group. From version 8 it has a list of groups, each with its own error (KIP-709).
//! - A null topic list (from version 2) selects every topic that has a committed offset.
//! - A partition without a committed offset returns -1, empty metadata and no error, even if the group is unknown.
//! - An offset that was committed before its topic was deleted and recreated is ignored.
//! - With `require_stable` (version 7, KIP-447), an offset that an open transaction may change gets UNSTABLE_OFFSET_COMMIT, which
//!   clients retry.
//!
//! Version 1 has no top-level error code, so the error is set on each partition. Version 5 adds the leader epoch (KIP-320) and
//! version 9 the member epoch (KIP-848). Version 10 identifies topics by id.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytestring::ByteString;
use futures::{StreamExt as _, stream};
use milena_core::group::{Caller, FetchOffsets, TopicOffsets};
use milena_protocol::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics, OffsetFetchResponse,
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use milena_protocol::{ErrorCode, PartitionIndex, TopicId};

use crate::broker::Broker;
use crate::request::RequestContext;

/// The first version with a list of groups.
const BATCH_VERSION: i16 = 8;
/// Maximum number of groups of one request that are fetched concurrently.
const CONCURRENT_GROUPS_MAX: usize = 64;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    if context.version >= BATCH_VERSION {
        let mut visited = BTreeSet::new();
        let mut groups = request.groups;
        groups.retain(|group| visited.insert(group.group_id.clone()));
        let requires_stable = request.require_stable;
        let fetched = stream::iter(groups)
            .map(|group| fetch(broker, context, group, requires_stable))
            .buffered(CONCURRENT_GROUPS_MAX);
        return OffsetFetchResponse { groups: fetched.collect().await, ..Default::default() };
    }
    let topics = request.topics.map(|topics| {
        let topic = |topic: milena_protocol::messages::offset_fetch::OffsetFetchRequestTopic| {
            OffsetFetchRequestTopics {
                name: topic.name,
                partition_indexes: topic.partition_indexes,
                ..Default::default()
            }
        };
        topics.into_iter().map(topic).collect()
    });
    let group = OffsetFetchRequestGroup { group_id: request.group_id, topics, ..Default::default() };
    let result = fetch(broker, context, group, request.require_stable).await;
    OffsetFetchResponse {
        error_code: result.error_code,
        topics: result.topics.into_iter().map(single).collect(),
        ..Default::default()
    }
}

async fn fetch(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: OffsetFetchRequestGroup,
    requires_stable: bool,
) -> OffsetFetchResponseGroup {
    let (requested, unknown) = resolve(broker, context, request.topics.clone());
    let caller = (request.member_id.is_some() || request.member_epoch >= 0).then(|| Caller {
        member: request.member_id.clone().unwrap_or_default(),
        generation: request.member_epoch,
        ..Caller::default()
    });
    let fetch = FetchOffsets { group: request.group_id.clone(), caller, topics: requested, requires_stable };
    match broker.coordinators.call(&request.group_id, fetch).await.flatten() {
        Ok(topics) => {
            let known = topics.into_iter().filter_map(|topic| respond(broker, context, topic));
            OffsetFetchResponseGroup {
                group_id: request.group_id,
                topics: known.chain(unknown).collect(),
                ..Default::default()
            }
        }
        // Clients older than Kafka 3.9 look up the coordinator again only after NOT_COORDINATOR.
        Err(ErrorCode::CoordinatorNotAvailable) => group_error(context, request, ErrorCode::NotCoordinator),
        Err(error) => group_error(context, request, error),
    }
}

type RequestedPartitions = Option<Vec<(ByteString, TopicId, Vec<PartitionIndex>)>>;

/// Returns the partitions to fetch from the coordinator, and error results for unknown topic ids.
fn resolve(
    broker: &Broker,
    context: &RequestContext,
    topics: Option<Vec<OffsetFetchRequestTopics>>,
) -> (RequestedPartitions, Vec<OffsetFetchResponseTopics>) {
    let Some(topics) = topics else { return (None, Vec::new()) };
    let (image, mut requested, mut unknown) = (broker.image(), Vec::with_capacity(topics.len()), Vec::new());
    let mut visited = BTreeSet::new();
    for mut topic in topics {
        let (name, id) = (topic.name.clone(), topic.topic_id);
        topic.partition_indexes.retain(|index| visited.insert((name.clone(), id, *index)));
        let name = match context.version {
            10.. => image.topic_by_id(TopicId(topic.topic_id)).map(|topic| topic.name.clone()),
            _ => Some(topic.name.clone()),
        };
        match name {
            Some(name) => {
                let indexes = topic.partition_indexes.into_iter().map(PartitionIndex).collect();
                requested.push((name, TopicId(topic.topic_id), indexes));
            }
            None => unknown.push(failed(topic, ErrorCode::UnknownTopicId)),
        }
    }
    (Some(requested), unknown)
}

/// Builds the result for a topic. Returns `None` if this version needs a topic id and the topic has none.
fn respond(
    broker: &Broker,
    context: &RequestContext,
    topic: TopicOffsets,
) -> Option<OffsetFetchResponseTopics> {
    let id = if context.version >= 10 && topic.id.is_zero() {
        broker.image().topic(&topic.name)?.id
    } else {
        topic.id
    };
    let partitions = topic.partitions.into_iter().map(|partition| OffsetFetchResponsePartitions {
        partition_index: partition.index.0,
        committed_offset: partition.offset.0,
        committed_leader_epoch: partition.leader_epoch.0,
        metadata: Some(partition.metadata),
        error_code: if partition.is_unstable { ErrorCode::UnstableOffsetCommit.code() } else { 0 },
    });
    Some(OffsetFetchResponseTopics { name: topic.name, topic_id: id.0, partitions: partitions.collect() })
}

fn group_error(
    context: &RequestContext,
    request: OffsetFetchRequestGroup,
    error: ErrorCode,
) -> OffsetFetchResponseGroup {
    let (group_id, topics) = (request.group_id, request.topics.into_iter().flatten());
    if context.version >= 2 {
        return OffsetFetchResponseGroup { group_id, error_code: error.code(), ..Default::default() };
    }
    let topics = topics.map(|topic| failed(topic, error)).collect();
    OffsetFetchResponseGroup { group_id, topics, ..Default::default() }
}

fn failed(topic: OffsetFetchRequestTopics, error: ErrorCode) -> OffsetFetchResponseTopics {
    let partitions =
        topic.partition_indexes.into_iter().map(|partition_index| OffsetFetchResponsePartitions {
            partition_index,
            committed_offset: -1,
            committed_leader_epoch: -1,
            error_code: error.code(),
            ..Default::default()
        });
    OffsetFetchResponseTopics { name: topic.name, topic_id: topic.topic_id, partitions: partitions.collect() }
}

/// Converts a topic result to the format of the single-group versions.
fn single(topic: OffsetFetchResponseTopics) -> OffsetFetchResponseTopic {
    let partitions = topic.partitions.into_iter().map(|partition| OffsetFetchResponsePartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        metadata: partition.metadata,
        error_code: partition.error_code,
    });
    OffsetFetchResponseTopic { name: topic.name, partitions: partitions.collect() }
}
