//! UnregisterBroker (key 64, version 0): a broker that is gone for good is forgotten.
//!
//! - It leaves every ISR; its replicas stay assigned to it. BROKER_ID_NOT_REGISTERED where nobody knows it.

use std::sync::Arc;

use milena_core::controller::UnregisterBroker;
use milena_protocol::NodeId;
use milena_protocol::messages::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let forget = UnregisterBroker { broker: NodeId(request.broker_id) };
    match broker.quorum.submit(forget).await.flatten() {
        Ok(()) => UnregisterBrokerResponse::default(),
        Err(refusal) => UnregisterBrokerResponse {
            error_code: refusal.code.code(),
            error_message: Some(refusal.text()),
            ..Default::default()
        },
    }
}
