//! AlterPartitionReassignments (key 45, versions 0-1): starts or cancels moves of replicas to other brokers.
//!
//! - The response is sent when the reassignment has started. ListPartitionReassignments shows when it is complete. An entry
//!   without replicas cancels the ongoing reassignment, or gets NO_REASSIGNMENT_IN_PROGRESS.
//! - `core::controller` accepts or rejects each partition independently. REQUEST_TIMED_OUT after `timeout_ms`.
//! - From version 1, a request can forbid a change of the replication factor (KIP-860).

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::controller::Rejection;
use milena_protocol::PartitionIndex;
use milena_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartitionResponse,
    ReassignableTopicResponse,
};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    if request.topics.is_empty() {
        return AlterPartitionReassignmentsResponse::default();
    }
    let AlterPartitionReassignmentsRequest { timeout_ms, allow_replication_factor_change, .. } = request;
    let empty = AlterPartitionReassignmentsResponse {
        allow_replication_factor_change,
        error_message: None,
        ..Default::default()
    };
    match broker.quorum.submit_within(request, timeout_ms).await.flatten() {
        Ok(topics) => {
            let topic = |(name, partitions): (_, Vec<_>)| ReassignableTopicResponse {
                name,
                partitions: partitions.into_iter().map(partition).collect(),
            };
            AlterPartitionReassignmentsResponse {
                responses: topics.into_iter().map(topic).collect(),
                ..empty
            }
        }
        Err(rejection) => AlterPartitionReassignmentsResponse {
            error_code: rejection.code.code(),
            error_message: Some(rejection.text()),
            ..empty
        },
    }
}

fn partition((index, result): (PartitionIndex, Result<(), Rejection>)) -> ReassignablePartitionResponse {
    let rejection = result.err();
    ReassignablePartitionResponse {
        partition_index: index.0,
        error_code: rejection.as_ref().map_or(0, |rejection| rejection.code.code()),
        error_message: rejection.and_then(|rejection| rejection.message).map(ByteString::from),
    }
}
