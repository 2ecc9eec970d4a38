//! UnregisterBroker (key 64, version 0): removes the registration of a broker that has left the cluster permanently.
//!
//! - The broker is removed from every ISR, but its replicas stay assigned to it. An unknown broker gets BROKER_ID_NOT_REGISTERED.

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
    let unregister = UnregisterBroker { broker: NodeId(request.broker_id) };
    match broker.quorum.submit(unregister).await.flatten() {
        Ok(()) => UnregisterBrokerResponse::default(),
        Err(rejection) => UnregisterBrokerResponse {
            error_code: rejection.code.code(),
            error_message: Some(rejection.text()),
            ..Default::default()
        },
    }
}
