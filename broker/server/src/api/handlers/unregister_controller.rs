//! UnregisterController (key 94, version 0): removes the registration of a controller that has left the cluster permanently.
//!
//! - The voters do not change. A controller that still runs registers again.
//! - The active controller's own id gets INVALID_REQUEST, and an unknown id gets CONTROLLER_ID_NOT_REGISTERED.
//! - UNSUPPORTED_VERSION if `metadata.version` is below 4.4-IV2.

use std::sync::Arc;

use milena_core::controller::UnregisterController;
use milena_protocol::NodeId;
use milena_protocol::messages::unregister_controller::{
    UnregisterControllerRequest, UnregisterControllerResponse,
};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: UnregisterControllerRequest,
) -> UnregisterControllerResponse {
    let unregister = UnregisterController { controller: NodeId(request.controller_id) };
    match broker.quorum.submit(unregister).await.flatten() {
        Ok(()) => UnregisterControllerResponse::default(),
        Err(rejection) => UnregisterControllerResponse {
            error_code: rejection.code.code(),
            error_message: Some(rejection.text()),
            ..Default::default()
        },
    }
}
