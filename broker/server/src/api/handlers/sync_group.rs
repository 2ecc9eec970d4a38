//! SyncGroup (key 14, versions 0-5): the leader sends the assignment for the generation, and each member receives its part.
//!
//! - The response is sent when the leader's request has arrived and the assignment is committed.
//! - If a rebalance starts in the meantime, the error is REBALANCE_IN_PROGRESS. A wrong generation gets ILLEGAL_GENERATION.
//! - A stable group responds immediately with the current assignment.
//!
//! Version 3 adds static members (KIP-345). Version 5 requires the protocol type and name. If they are missing or differ from the
//! group's, the error is INCONSISTENT_GROUP_PROTOCOL (KIP-559).

use std::sync::Arc;

use milena_core::group::{Caller, SyncGroup};
use milena_protocol::ErrorCode;
use milena_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: SyncGroupRequest,
) -> SyncGroupResponse {
    if context.version >= 5 && (request.protocol_type.is_none() || request.protocol_name.is_none()) {
        return error_response(ErrorCode::InconsistentGroupProtocol);
    }
    let group = request.group_id.clone();
    match broker.coordinators.call_for(broker.account(context), &group, sync(request)).await.flatten() {
        Ok(synced) => SyncGroupResponse {
            protocol_type: synced.protocol_type,
            protocol_name: synced.protocol,
            assignment: synced.assignment,
            ..Default::default()
        },
        Err(error) => error_response(error),
    }
}

fn sync(request: SyncGroupRequest) -> SyncGroup {
    let assignments = request.assignments.into_iter();
    SyncGroup {
        caller: Caller {
            group: request.group_id,
            member: request.member_id,
            instance: request.group_instance_id,
            generation: request.generation_id,
        },
        protocol_type: request.protocol_type,
        protocol: request.protocol_name,
        assignments: assignments.map(|assigned| (assigned.member_id, assigned.assignment)).collect(),
    }
}

fn error_response(error: ErrorCode) -> SyncGroupResponse {
    SyncGroupResponse { error_code: error.code(), ..Default::default() }
}
