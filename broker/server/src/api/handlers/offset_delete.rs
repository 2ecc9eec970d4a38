//! OffsetDelete (key 47, version 0): deletes a group's committed offsets for some partitions (KIP-496).
//!
//! - These errors fail the whole request, and the response then lists no partitions: GROUP_ID_NOT_FOUND for an unknown group,
//!   INVALID_GROUP_ID for an empty id, and NON_EMPTY_GROUP for a group that has members and is not a consumer group.
//! - Topics to which members subscribe get GROUP_SUBSCRIBED_TO_TOPIC. Unknown topics and partitions get
//!   UNKNOWN_TOPIC_OR_PARTITION. The other offsets are still deleted.
//! - A partition without a committed offset is not an error.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::group::DeleteOffsets;
use milena_core::metadata::MetadataImage;
use milena_protocol::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestTopic, OffsetDeleteResponse, OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
};
use milena_protocol::{ErrorCode, PartitionIndex};

use crate::broker::Broker;
use crate::request::RequestContext;

type ByTopic = BTreeMap<ByteString, Vec<PartitionIndex>>;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let group = request.group_id;
    if group.is_empty() {
        return error_response(ErrorCode::InvalidGroupId);
    }
    let (known, missing) = resolve(&broker.image(), request.topics);
    let delete = DeleteOffsets { group: group.clone(), topics: known.into_iter().collect() };
    let deleted = match broker.coordinators.call(&group, delete).await.flatten() {
        Ok(deleted) => deleted,
        Err(error) => return error_response(error),
    };
    let mut topics: BTreeMap<ByteString, Vec<OffsetDeleteResponsePartition>> = BTreeMap::new();
    for (name, indexes) in missing {
        topics.entry(name).or_default().extend(results(indexes, ErrorCode::UnknownTopicOrPartition));
    }
    for (name, indexes, error) in deleted {
        topics.entry(name).or_default().extend(results(indexes, error));
    }
    let topics = topics.into_iter().map(|(name, partitions)| OffsetDeleteResponseTopic { name, partitions });
    OffsetDeleteResponse { topics: topics.collect(), ..Default::default() }
}

/// Splits the partitions into existing and missing ones.
fn resolve(image: &MetadataImage, topics: Vec<OffsetDeleteRequestTopic>) -> (ByTopic, ByTopic) {
    let (mut known, mut missing) = (ByTopic::new(), ByTopic::new());
    for topic in topics {
        let found = image.topic(&topic.name);
        if found.is_none() {
            // The response lists an unknown topic even if the request has no partitions for it.
            missing.entry(topic.name.clone()).or_default();
        }
        for index in topic.partitions.into_iter().map(|partition| PartitionIndex(partition.partition_index)) {
            let exists = found.is_some_and(|topic| topic.partition(index).is_some());
            let side = if exists { &mut known } else { &mut missing };
            side.entry(topic.name.clone()).or_default().push(index);
        }
    }
    (known, missing)
}

fn results(
    indexes: Vec<PartitionIndex>,
    error: ErrorCode,
) -> impl Iterator<Item = OffsetDeleteResponsePartition> {
    indexes.into_iter().map(move |index| OffsetDeleteResponsePartition {
        partition_index: index.0,
        error_code: error.code(),
    })
}

fn error_response(error: ErrorCode) -> OffsetDeleteResponse {
    OffsetDeleteResponse { error_code: error.code(), ..Default::default() }
}
