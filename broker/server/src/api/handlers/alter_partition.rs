//! AlterPartition (key 56, versions 2-3, controller listener): a leader changes the ISRs of its partitions.
//!
//! - Each partition is changed or rejected independently, and the response contains its new state. `core::controller` decides the
//!   errors. An outdated broker registration gets STALE_BROKER_EPOCH.
//! - Version 3 adds the epoch of each broker in the ISR, so that a broker that has restarted in the meantime is rejected
//!   (KIP-903).

use std::sync::Arc;

use milena_core::controller::TopicIdResults;
use milena_core::metadata::PartitionImage;
use milena_protocol::messages::alter_partition::{
    AlterPartitionRequest, AlterPartitionResponse, BrokerState, ResponsePartitionData, ResponseTopicData,
};
use milena_protocol::{ErrorCode, PartitionIndex};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    mut request: AlterPartitionRequest,
) -> AlterPartitionResponse {
    for partition in request.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        let unknown_epochs =
            partition.new_isr.iter().map(|id| BrokerState { broker_id: *id, broker_epoch: -1 });
        partition.new_isr_with_epochs.extend(unknown_epochs);
    }
    match broker.quorum.submit_for_peer(request).await.flatten() {
        Ok(topics) => {
            AlterPartitionResponse { topics: topics.into_iter().map(topic).collect(), ..Default::default() }
        }
        Err(rejection) => AlterPartitionResponse { error_code: rejection.code.code(), ..Default::default() },
    }
}

fn topic((id, partitions): TopicIdResults<PartitionImage, ErrorCode>) -> ResponseTopicData {
    ResponseTopicData { topic_id: id.0, partitions: partitions.into_iter().map(partition).collect() }
}

fn partition((index, result): (PartitionIndex, Result<PartitionImage, ErrorCode>)) -> ResponsePartitionData {
    let empty = ResponsePartitionData { partition_index: index.0, ..Default::default() };
    match result {
        Ok(partition) => ResponsePartitionData {
            leader_id: partition.leader.0,
            leader_epoch: partition.leader_epoch.0,
            isr: partition.isr.iter().map(|node| node.0).collect(),
            leader_recovery_state: partition.leader_recovery_state,
            partition_epoch: partition.partition_epoch,
            ..empty
        },
        Err(code) => ResponsePartitionData { error_code: code.code(), ..empty },
    }
}
