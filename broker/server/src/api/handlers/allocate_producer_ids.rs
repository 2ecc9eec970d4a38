//! AllocateProducerIds (key 67, version 0): allocates a block of producer ids to a broker.
//!
//! - Brokers send it to the active controller. Other controllers respond with NOT_CONTROLLER.
//! - The block is written to the metadata log before it is returned, so two brokers never get the same block (KIP-730).
//! - STALE_BROKER_EPOCH if the broker epoch does not match the current registration.

use std::sync::Arc;

use milena_core::controller::{AllocateProducerIds, PRODUCER_ID_BLOCK};
use milena_protocol::NodeId;
use milena_protocol::messages::allocate_producer_ids::{
    AllocateProducerIdsRequest, AllocateProducerIdsResponse,
};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: AllocateProducerIdsRequest,
) -> AllocateProducerIdsResponse {
    let AllocateProducerIdsRequest { broker_id, broker_epoch } = request;
    let allocate = AllocateProducerIds { broker: NodeId(broker_id), broker_epoch };
    match broker.quorum.submit_for_peer(allocate).await.flatten() {
        Ok(first) => AllocateProducerIdsResponse {
            producer_id_start: first.0,
            producer_id_len: i32::try_from(PRODUCER_ID_BLOCK).unwrap_or(i32::MAX),
            ..Default::default()
        },
        Err(rejection) => {
            AllocateProducerIdsResponse { error_code: rejection.code.code(), ..Default::default() }
        }
    }
}
