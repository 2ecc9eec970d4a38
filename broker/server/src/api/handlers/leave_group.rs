//! LeaveGroup (key 13, versions 0-5): removes members immediately, without waiting for their sessions to expire.
//!
//! - A static member can be removed by its instance id alone. Admin clients use this.
//! - The remaining members rebalance.
//! - Each member is handled independently. An unknown member gets UNKNOWN_MEMBER_ID, and a replaced static member gets
//!   FENCED_INSTANCE_ID.
//!
//! Up to version 2 the request has one member, whose error is the top-level error. From version 3 it has a list of members
//! (KIP-345). Version 5 adds a reason (KIP-800).

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::group::{LeaveGroup, LeaveResult};
use milena_protocol::ErrorCode;
use milena_protocol::messages::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberResponse};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: LeaveGroupRequest,
) -> LeaveGroupResponse {
    if request.group_id.is_empty() {
        return error_response(ErrorCode::InvalidGroupId);
    }
    let members = members(context, &request);
    let leave = LeaveGroup { group: request.group_id.clone(), members };
    match broker.coordinators.call(&request.group_id, leave).await {
        Ok(left) if context.version >= 3 => {
            LeaveGroupResponse { members: left.into_iter().map(respond).collect(), ..Default::default() }
        }
        Ok(left) => error_response(left.first().map_or(ErrorCode::UnknownMemberId, |left| left.error)),
        Err(error) => error_response(error),
    }
}

fn members(context: &RequestContext, request: &LeaveGroupRequest) -> Vec<(ByteString, Option<ByteString>)> {
    if context.version < 3 {
        return vec![(request.member_id.clone(), None)];
    }
    let members = request.members.iter();
    members.map(|member| (member.member_id.clone(), member.group_instance_id.clone())).collect()
}

fn respond(left: LeaveResult) -> MemberResponse {
    MemberResponse { member_id: left.member, group_instance_id: left.instance, error_code: left.error.code() }
}

fn error_response(error: ErrorCode) -> LeaveGroupResponse {
    LeaveGroupResponse { error_code: error.code(), ..Default::default() }
}
