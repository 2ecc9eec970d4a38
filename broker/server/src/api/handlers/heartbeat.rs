//! Heartbeat (key 12, versions 0-4): a member of a classic group reports that it is alive.
//!
//! - During a rebalance the error is REBALANCE_IN_PROGRESS, which makes the member send JoinGroup. There is no error while the
//!   group waits for the leader's assignment.
//! - A wrong generation gets ILLEGAL_GENERATION, and an unknown member gets UNKNOWN_MEMBER_ID.
//! - While the coordinator is loading, every heartbeat succeeds. Session timeouts start when loading is complete.
//!
//! Version 3 adds static members. A static member that was replaced gets FENCED_INSTANCE_ID (KIP-345).

use std::sync::Arc;

use milena_core::group::{Caller, Heartbeat};
use milena_protocol::ErrorCode;
use milena_protocol::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    let group = request.group_id.clone();
    let caller = Caller {
        group: request.group_id,
        member: request.member_id,
        instance: request.group_instance_id,
        generation: request.generation_id,
    };
    let error = match broker.coordinators.call(&group, Heartbeat(caller)).await.flatten() {
        Ok(()) | Err(ErrorCode::CoordinatorLoadInProgress) => ErrorCode::None,
        Err(error) => error,
    };
    HeartbeatResponse { error_code: error.code(), ..Default::default() }
}
