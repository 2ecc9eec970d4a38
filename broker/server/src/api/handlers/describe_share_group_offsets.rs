//! DescribeShareGroupOffsets (key 90, versions 0-1): the start offsets of share groups.
//!
//! - If the request has no topic list, the response contains every partition for which the group has state.
//! - An unknown partition, or a partition without a start offset, has offset -1.
//! - Version 1 adds the lag: the number of records, at or after the start offset, that have not completed delivery (KIP-1226).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytestring::ByteString;
use futures::{StreamExt as _, stream};
use milena_core::controller::Rejection;
use milena_core::group::{ModernType, SharedStep, by_topic};
use milena_core::metadata::TopicImage;
use milena_core::metadata::topic_name::SHARE_GROUP_STATE;
use milena_core::share::ShareKey;
use milena_protocol::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest as Request, DescribeShareGroupOffsetsRequestGroup as RequestGroup,
    DescribeShareGroupOffsetsRequestTopic as RequestTopic, DescribeShareGroupOffsetsResponse as Response,
    DescribeShareGroupOffsetsResponseGroup as Group, DescribeShareGroupOffsetsResponsePartition as Partition,
    DescribeShareGroupOffsetsResponseTopic as Topic,
};
use milena_protocol::messages::list_offsets::{
    LATEST, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use milena_protocol::{ErrorCode, PartitionIndex, TopicId};

use crate::api::handlers::modern_groups::{
    CONCURRENT_PARTITIONS_MAX, check_enabled, rejected, run_share_step,
};
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(broker: &Arc<Broker>, _context: &RequestContext, request: Request) -> Response {
    let (mut visited, mut groups) = (BTreeSet::new(), Vec::new());
    for RequestGroup { group_id, topics } in request.groups {
        if visited.insert(group_id.clone()) {
            groups.push(match describe(broker, &group_id, topics).await {
                Ok(topics) => Group { group_id, topics, ..Group::default() },
                Err(rejection) => Group { group_id, ..rejected!(Group, rejection) },
            });
        }
    }
    Response { groups, ..Response::default() }
}

/// Returns the start offsets and lags of the `requested` partitions, or else of all that the group has.
pub(crate) async fn describe(
    broker: &Broker,
    group: &ByteString,
    requested: Option<Vec<RequestTopic>>,
) -> Result<Vec<Topic>, Rejection> {
    check_enabled(broker, ModernType::Share)?;
    let requested = match requested {
        Some(requested) => requested,
        None => initialized(broker, group).await?,
    };
    let (image, mut topics) = (broker.image(), Vec::new());
    for RequestTopic { topic_name, partitions } in requested {
        let topic = image.topic(&topic_name);
        let stored = topic.filter(|_| image.topic(SHARE_GROUP_STATE).is_some());
        let partitions = stream::iter(partitions).map(|partition_index| async move {
            let found = partition(broker, group, stored, PartitionIndex(partition_index)).await;
            Partition { partition_index, ..found.unwrap_or_else(|code| rejected!(Partition, code.into())) }
        });
        let partitions = partitions.buffered(CONCURRENT_PARTITIONS_MAX).collect().await;
        topics.push(Topic {
            topic_name,
            topic_id: topic.map(|topic| topic.id.0).unwrap_or_default(),
            partitions,
        });
    }
    Ok(topics)
}

async fn initialized(broker: &Broker, group: &ByteString) -> Result<Vec<RequestTopic>, Rejection> {
    let partitions = match run_share_step(broker, group, SharedStep::List).await {
        Err(rejection) if rejection.code == ErrorCode::GroupIdNotFound => return Ok(Vec::new()),
        listed => listed?,
    };
    let image = broker.image();
    let named = |(id, partitions)| {
        Some(RequestTopic { topic_name: image.topic_by_id(TopicId(id))?.name.clone(), partitions })
    };
    Ok(by_topic(partitions).filter_map(named).collect())
}

async fn partition(
    broker: &Broker,
    group: &str,
    topic: Option<&TopicImage>,
    index: PartitionIndex,
) -> Result<Partition, ErrorCode> {
    let Some((topic, partition_image)) = topic.and_then(|topic| Some((topic, topic.partition(index)?)))
    else {
        return Ok(Partition { start_offset: -1, ..Partition::default() });
    };
    let stored = broker.shares.persister.summary(&ShareKey::new(group, (topic.id, index))).await?;
    let found = Partition {
        start_offset: stored.start_offset,
        leader_epoch: stored.leader_epoch.max(0),
        ..Partition::default()
    };
    if stored.start_offset < 0 || stored.delivery_complete_count < 0 {
        return Ok(found);
    }
    let partitions =
        vec![ListOffsetsPartition { partition_index: index.0, timestamp: LATEST, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: topic.name.clone(), partitions }];
    let listed = broker
        .channel
        .send(partition_image.leader, &ListOffsetsRequest { replica_id: -1, topics, ..Default::default() })
        .await;
    let end = listed
        .ok()
        .and_then(|mut listed| listed.topics.pop()?.partitions.pop())
        .ok_or(ErrorCode::LeaderNotAvailable)?;
    let lag =
        end.offset.saturating_sub(stored.start_offset).saturating_sub(stored.delivery_complete_count.into());
    if end.error_code == 0 { Ok(Partition { lag: lag.max(0), ..found }) } else { Err(end.error_code.into()) }
}
