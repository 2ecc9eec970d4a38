//! JoinGroup (key 11, versions 0-9): a member joins a classic group, or rejoins it during a rebalance.
//!
//! - The response is sent when every member has joined or timed out. An empty group first waits
//!   `group.initial.rebalance.delay.ms` for more members.
//! - Only the leader's response contains the list of members.
//! - A session timeout outside the range `group.min.session.timeout.ms` to `group.max.session.timeout.ms` gets
//!   INVALID_SESSION_TIMEOUT. Members beyond `group.max.size` get GROUP_MAX_SIZE_REACHED.
//! - While the coordinator is loading, the error is NOT_COORDINATOR. Apache Kafka returns COORDINATOR_LOAD_IN_PROGRESS, but
//!   sarama does not retry that error.
//!
//! Version 1 adds the rebalance timeout. From version 4, a new member must rejoin with its assigned id (KIP-394). Version 5 adds
//! static members (KIP-345), and version 8 adds a reason (KIP-800). Version 9 can instruct a static leader to skip the assignment
//! (KIP-814).

use std::sync::Arc;

use milena_core::group::{JoinGroup, JoinRejection, JoinResult, Protocol};
use milena_protocol::messages::join_group::{JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember};
use milena_protocol::{ErrorCode, Uuid};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: JoinGroupRequest,
) -> JoinGroupResponse {
    let (group, member) = (request.group_id.clone(), request.member_id.clone());
    let result =
        match broker.coordinators.call_for(broker.account(context), &group, join(context, request)).await {
            Ok(result) => result,
            Err(ErrorCode::CoordinatorLoadInProgress) => {
                Err(JoinRejection { error: ErrorCode::NotCoordinator, member })
            }
            Err(error) => Err(JoinRejection { error, member }),
        };
    match result {
        Ok(joined) => respond(joined),
        Err(JoinRejection { error, member }) => JoinGroupResponse {
            error_code: error.code(),
            // As in Kafka, an error response has a null protocol name in the versions that allow null.
            protocol_name: None,
            member_id: member,
            ..Default::default()
        },
    }
}

fn join(context: &RequestContext, request: JoinGroupRequest) -> JoinGroup {
    let protocols = request.protocols.into_iter();
    JoinGroup {
        group: request.group_id,
        member: request.member_id,
        instance: request.group_instance_id,
        client_id: context.client_id.clone(),
        client_host: context.client_host(),
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: match context.version {
            0 => request.session_timeout_ms,
            _ => request.rebalance_timeout_ms,
        },
        protocol_type: request.protocol_type,
        protocols: protocols
            .map(|protocol| Protocol { name: protocol.name, metadata: protocol.metadata })
            .collect(),
        requires_known_member: context.version >= 4,
        may_skip_assignment: context.version >= 9,
        random: Uuid::new_v4(),
    }
}

fn respond(joined: JoinResult) -> JoinGroupResponse {
    let members = joined.members.into_iter().map(|member| JoinGroupResponseMember {
        member_id: member.member,
        group_instance_id: member.instance,
        metadata: member.metadata,
    });
    JoinGroupResponse {
        generation_id: joined.generation,
        protocol_type: joined.protocol_type,
        protocol_name: joined.protocol,
        leader: joined.leader,
        skip_assignment: joined.skip_assignment,
        member_id: joined.member,
        members: members.collect(),
        ..Default::default()
    }
}
