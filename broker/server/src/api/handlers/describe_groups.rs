//! DescribeGroups (key 15, versions 0-6): state, members and assignments of groups.
//!
//! - The member metadata and the protocol are returned only while the group is stable. The assignment is always returned.
//! - An unknown group or a group of another type is reported as Dead. From version 6 it also gets GROUP_ID_NOT_FOUND (KIP-1043).
//! - Version 3 adds the authorized operations of each group (KIP-430). Version 4 adds group instance ids.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::group::{DescribeGroups, DescribeResult, DescribedMember, Description};
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};

use crate::api::handlers::authorized_operations;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let mut groups = Vec::with_capacity(request.groups.len());
    // Ignore duplicate entries, because a small request could otherwise cause a very large response.
    let mut visited = BTreeSet::new();
    for id in request.groups.into_iter().filter(|id| visited.insert(id.clone())) {
        let mut group = describe(broker, context, id).await;
        if request.include_authorized_operations && group.error_code == ErrorCode::None.code() {
            group.authorized_operations = authorized_operations::GROUP;
        }
        groups.push(group);
    }
    DescribeGroupsResponse { groups, ..Default::default() }
}

async fn describe(broker: &Arc<Broker>, context: &RequestContext, id: ByteString) -> DescribedGroup {
    let error = match broker.coordinators.call(&id, DescribeGroups(vec![id.clone()])).await {
        Ok(mut found) => match found.pop() {
            Some((_, DescribeResult::Group(description))) => return respond(id, description),
            Some((_, DescribeResult::NotClassic)) => return unknown(context, id, "is not a classic group"),
            _ => return unknown(context, id, "not found"),
        },
        Err(error) => error,
    };
    DescribedGroup { group_id: id, error_code: error.code(), ..Default::default() }
}

fn unknown(context: &RequestContext, id: ByteString, reason: &str) -> DescribedGroup {
    let message = ByteString::from(format!("Group {id} {reason}."));
    let dead =
        DescribedGroup { group_id: id, group_state: ByteString::from_static("Dead"), ..Default::default() };
    if context.version < 6 {
        return dead;
    }
    DescribedGroup { error_code: ErrorCode::GroupIdNotFound.code(), error_message: Some(message), ..dead }
}

fn respond(id: ByteString, description: Description) -> DescribedGroup {
    DescribedGroup {
        group_id: id,
        group_state: ByteString::from_static(description.state),
        protocol_type: description.protocol_type,
        protocol_data: description.protocol,
        members: description.members.into_iter().map(member).collect(),
        ..Default::default()
    }
}

fn member(member: DescribedMember) -> DescribedGroupMember {
    DescribedGroupMember {
        member_id: member.member,
        group_instance_id: member.instance,
        client_id: member.client_id,
        client_host: member.client_host,
        member_metadata: member.metadata,
        member_assignment: member.assignment,
    }
}
