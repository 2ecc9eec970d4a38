//! AlterPartitionReassignments (key 45, versions 0-1): replicas move to other brokers, or stop doing so.
//!
//! - Answers when the reassignment has begun; ListPartitionReassignments tells when it is over. Without replicas a
//!   reassignment that goes on is cancelled, NO_REASSIGNMENT_IN_PROGRESS where none does.
//! - Each partition is accepted or refused by itself, as `core::controller` says. REQUEST_TIMED_OUT after `timeout_ms`.
//! - Version 1 on: a request may forbid that the number of replicas changes (KIP-860).

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::controller::Refusal;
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
        Err(refusal) => AlterPartitionReassignmentsResponse {
            error_code: refusal.code.code(),
            error_message: Some(refusal.text()),
            ..empty
        },
    }
}

fn partition((index, result): (PartitionIndex, Result<(), Refusal>)) -> ReassignablePartitionResponse {
    let refusal = result.err();
    ReassignablePartitionResponse {
        partition_index: index.0,
        error_code: refusal.as_ref().map_or(0, |refusal| refusal.code.code()),
        error_message: refusal.and_then(|refusal| refusal.message).map(ByteString::from),
    }
}
