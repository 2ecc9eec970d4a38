//! OffsetForLeaderEpoch (key 23, versions 2-4): returns the end offset of a leader epoch, so that a reader can detect whether its
//! log has diverged from the leader's (KIP-101, KIP-279, KIP-320).
//!
//! - The response has the largest epoch that is not above the requested one, and the start offset of the next epoch. The newest
//!   epoch ends at the log end offset. If the requested epoch is older than every epoch in the log, the result is the start
//!   offset of the log's first epoch.
//! - Epoch -1, or an epoch newer than the leader's, returns (-1, -1) without an error.
//! - If the client sends its current leader epoch, a mismatch gets FENCED_LEADER_EPOCH or UNKNOWN_LEADER_EPOCH.
//! - Only the leader serves the request. As in Apache Kafka, `replica_id` (version 3) is ignored.

use std::sync::Arc;

use milena_protocol::messages::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition,
    OffsetForLeaderTopic, OffsetForLeaderTopicResult,
};
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let topic = |topic: OffsetForLeaderTopic| {
        let end = |partition| partition_result(partition, end_of_epoch(broker, &topic.topic, partition));
        let partitions = topic.partitions.iter().map(end).collect();
        OffsetForLeaderTopicResult { topic: topic.topic, partitions }
    };
    OffsetForLeaderEpochResponse {
        topics: request.topics.into_iter().map(topic).collect(),
        ..OffsetForLeaderEpochResponse::default()
    }
}

fn end_of_epoch(
    broker: &Broker,
    topic: &str,
    request: &OffsetForLeaderPartition,
) -> Result<(LeaderEpoch, Offset), ErrorCode> {
    let partition = broker.partitions.by_name(topic, PartitionIndex(request.partition))?;
    partition.check_leader(LeaderEpoch(request.current_leader_epoch))?;
    Ok(partition.end_of_epoch(LeaderEpoch(request.leader_epoch)))
}

fn partition_result(
    request: &OffsetForLeaderPartition,
    found: Result<(LeaderEpoch, Offset), ErrorCode>,
) -> EpochEndOffset {
    let empty = EpochEndOffset { partition: request.partition, ..EpochEndOffset::default() };
    match found {
        Ok((epoch, end)) => EpochEndOffset { leader_epoch: epoch.0, end_offset: end.0, ..empty },
        Err(code) => EpochEndOffset { error_code: code.code(), ..empty },
    }
}
