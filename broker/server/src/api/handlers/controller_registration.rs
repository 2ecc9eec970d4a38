//! ControllerRegistration (key 70, version 0, controller listener): a controller process registers its endpoints and its
//! supported feature levels (KIP-919).
//!
//! - A new registration replaces the controller's previous registration. UpdateFeatures checks the registrations of all
//!   controllers.

use std::sync::Arc;

use milena_protocol::messages::controller_registration::{
    ControllerRegistrationRequest, ControllerRegistrationResponse,
};
use milena_protocol::messages::metadata_records::RegisterControllerRecord;
use milena_protocol::messages::metadata_records::register_controller_record::{
    ControllerEndpoint, ControllerFeature,
};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: ControllerRegistrationRequest,
) -> ControllerRegistrationResponse {
    match broker.quorum.submit_for_peer(record(request)).await.flatten() {
        Ok(()) => ControllerRegistrationResponse::default(),
        Err(rejection) => ControllerRegistrationResponse {
            error_code: rejection.code.code(),
            error_message: Some(rejection.text()),
            ..Default::default()
        },
    }
}

fn record(request: ControllerRegistrationRequest) -> RegisterControllerRecord {
    let end_points = request.listeners.into_iter().map(|listener| ControllerEndpoint {
        name: listener.name,
        host: listener.host,
        port: listener.port,
        security_protocol: listener.security_protocol,
    });
    let features = request.features.into_iter().map(|feature| ControllerFeature {
        name: feature.name,
        min_supported_version: feature.min_supported_version,
        max_supported_version: feature.max_supported_version,
    });
    RegisterControllerRecord {
        controller_id: request.controller_id,
        incarnation_id: request.incarnation_id,
        zk_migration_ready: false,
        end_points: end_points.collect(),
        features: features.collect(),
    }
}
