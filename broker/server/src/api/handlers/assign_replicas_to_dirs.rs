//! AssignReplicasToDirs (key 73, version 0, controller listener): a broker reports the log directories of its replicas.
//!
//! - `core::controller` accepts or rejects each partition independently (KIP-858). An outdated broker registration gets
//!   STALE_BROKER_EPOCH.

use std::sync::Arc;

use milena_core::controller::TopicIdResults;
use milena_protocol::messages::assign_replicas_to_dirs::{
    AssignReplicasToDirsRequest, AssignReplicasToDirsResponse, ResponseDirectoryData, ResponsePartitionData,
    ResponseTopicData,
};
use milena_protocol::{ErrorCode, PartitionIndex};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: AssignReplicasToDirsRequest,
) -> AssignReplicasToDirsResponse {
    match broker.quorum.submit_for_peer(request).await.flatten() {
        Ok(directories) => {
            let directory = |(id, topics): (_, Vec<_>)| ResponseDirectoryData {
                id,
                topics: topics.into_iter().map(topic).collect(),
            };
            AssignReplicasToDirsResponse {
                directories: directories.into_iter().map(directory).collect(),
                ..Default::default()
            }
        }
        Err(rejection) => {
            AssignReplicasToDirsResponse { error_code: rejection.code.code(), ..Default::default() }
        }
    }
}

fn topic((id, partitions): TopicIdResults<(), ErrorCode>) -> ResponseTopicData {
    let partition = |(index, result): (PartitionIndex, Result<(), ErrorCode>)| ResponsePartitionData {
        partition_index: index.0,
        error_code: result.err().map_or(0, ErrorCode::code),
    };
    ResponseTopicData { topic_id: id.0, partitions: partitions.into_iter().map(partition).collect() }
}
