//! StreamsGroupTopologyDescriptionUpdate (key 93, version 0): a member sends the description of its topology (KIP-1331).
//!
//! - Without `group.streams.topology.description.plugin.class`, the coordinator returns UNSUPPORTED_VERSION.
//! - The sender must be a member, and must send the group's topology epoch.
//! - A description above the size limits gets STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED.

use std::sync::Arc;

use milena_core::controller::Rejection;
use milena_core::group::StoreDescription;
use milena_protocol::ErrorCode;
use milena_protocol::messages::{
    StreamsGroupTopologyDescriptionUpdateRequest as Request,
    StreamsGroupTopologyDescriptionUpdateResponse as Response,
};

use crate::api::handlers::modern_groups::{call_coordinator, check_streams_enabled, rejected};
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(broker: &Arc<Broker>, context: &RequestContext, request: Request) -> Response {
    match store(broker, context, request).await {
        Ok(()) => Response::default(),
        Err(rejection) if rejection.code == ErrorCode::PolicyViolation => Response {
            error_code: ErrorCode::StreamsTopologyDescriptionUpdateFailed.code(),
            ..rejected!(Response, rejection)
        },
        Err(rejection) => rejected!(Response, rejection),
    }
}

async fn store(broker: &Broker, context: &RequestContext, request: Request) -> Result<(), Rejection> {
    check_streams_enabled(broker)?;
    let group = request.group_id.clone();
    call_coordinator(broker, context, &group, StoreDescription(request)).await
}
