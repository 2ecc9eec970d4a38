//! AlterReplicaLogDirs (key 34, versions 1-2): moves replicas between the log directories of this broker (KIP-113).
//!
//! - A directory is identified by its absolute path. An unknown directory gets LOG_DIR_NOT_FOUND, an offline directory
//!   KAFKA_STORAGE_ERROR, and a cordoned directory INVALID_REPLICA_ASSIGNMENT (KIP-1066).
//! - If the replica is already in the target directory, it stays there, and any ongoing move is cancelled.
//! - A replica that is not on this broker gets REPLICA_NOT_AVAILABLE. If the replica is later assigned to this broker, it is
//!   created in the requested directory.
//! - No move starts while any directory is offline, or while its source or target is stalled (KAFKA_STORAGE_ERROR).
//! - The response does not wait for the move. DescribeLogDirs shows the progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::messages::alter_replica_log_dirs::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
};
use milena_protocol::{ErrorCode, PartitionIndex};

use crate::broker::Broker;
use crate::request::HandlerResult;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: AlterReplicaLogDirsRequest,
) -> HandlerResult<AlterReplicaLogDirsResponse> {
    let results = alter(broker, request).await;
    HandlerResult::Send(AlterReplicaLogDirsResponse { results, ..AlterReplicaLogDirsResponse::default() })
}

async fn alter(broker: &Broker, request: AlterReplicaLogDirsRequest) -> Vec<AlterReplicaLogDirTopicResult> {
    let mut by_topic = BTreeMap::<ByteString, Vec<AlterReplicaLogDirPartitionResult>>::new();
    for dir in request.dirs {
        for topic in dir.topics {
            for partition_index in topic.partitions {
                let index = PartitionIndex(partition_index);
                let moved = broker.partitions.request_move(&topic.name, index, &dir.path).await;
                let error_code = moved.err().map_or(0, ErrorCode::code);
                let result = AlterReplicaLogDirPartitionResult { partition_index, error_code };
                by_topic.entry(topic.name.clone()).or_default().push(result);
            }
        }
    }
    let result = |(topic_name, partitions)| AlterReplicaLogDirTopicResult { topic_name, partitions };
    by_topic.into_iter().map(result).collect()
}
