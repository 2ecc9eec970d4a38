//! DescribeProducers (key 61, version 0): returns the idempotent producers that a partition has state for (KIP-664).
//!
//! - Any replica responds, not only the leader. A partition that is not on this broker gets NOT_LEADER_OR_FOLLOWER.
//! - An unknown topic gets UNKNOWN_TOPIC_OR_PARTITION, and an invalid name gets INVALID_TOPIC_EXCEPTION. Both errors have a
//!   message.
//! - The last sequence is -1 if the producer has written no batch in its epoch. The transaction start offset is -1 if no
//!   transaction is open. The coordinator epoch is -1 before the first marker.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_core::metadata::topic_name;
use milena_core::partition::ProducerSnapshotEntry;
use milena_protocol::messages::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, PartitionResponse, ProducerState, TopicRequest,
    TopicResponse,
};
use milena_protocol::{ErrorCode, PartitionIndex};

use crate::broker::Broker;
use crate::request::RequestContext;

/// A topic's error and its message.
type TopicError = (ErrorCode, String);

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    // Ignore duplicate entries, because a small request could otherwise cause a very large response.
    let mut visited = BTreeSet::new();
    let topic = |mut topic: TopicRequest| {
        topic.partition_indexes.retain(|index| visited.insert((topic.name.clone(), *index)));
        let rejection = check(broker, &topic.name).err();
        let partition = |index: &i32| match &rejection {
            Some((code, message)) => {
                PartitionResponse { error_message: Some(message.as_str().into()), ..failed(*index, *code) }
            }
            None => describe(broker, &topic.name, *index).unwrap_or_else(|code| failed(*index, code)),
        };
        let partitions = topic.partition_indexes.iter().map(partition).collect();
        TopicResponse { name: topic.name, partitions }
    };
    DescribeProducersResponse {
        topics: request.topics.into_iter().map(topic).collect(),
        ..DescribeProducersResponse::default()
    }
}

fn check(broker: &Broker, topic: &str) -> Result<(), TopicError> {
    topic_name::validate(topic).map_err(|error| (ErrorCode::InvalidTopicException, error.to_string()))?;
    let known = broker.image().topic(topic).is_some();
    let unknown = "This server does not host this topic-partition.";
    known.then_some(()).ok_or_else(|| (ErrorCode::UnknownTopicOrPartition, unknown.to_owned()))
}

fn describe(broker: &Broker, topic: &str, index: i32) -> Result<PartitionResponse, ErrorCode> {
    let producers = broker.partitions.by_name(topic, PartitionIndex(index))?.producers();
    Ok(PartitionResponse {
        partition_index: index,
        active_producers: producers.into_iter().map(state).collect(),
        ..PartitionResponse::default()
    })
}

fn state(producer: ProducerSnapshotEntry) -> ProducerState {
    ProducerState {
        producer_id: producer.producer_id.0,
        producer_epoch: i32::from(producer.epoch.0),
        last_sequence: producer.last_batch.map_or(-1, |batch| batch.last_sequence),
        last_timestamp: producer.last_timestamp.0,
        coordinator_epoch: producer.coordinator_epoch,
        current_txn_start_offset: producer.transaction_start.map_or(-1, |start| start.0),
    }
}

fn failed(partition_index: i32, code: ErrorCode) -> PartitionResponse {
    PartitionResponse { partition_index, error_code: code.code(), ..PartitionResponse::default() }
}
