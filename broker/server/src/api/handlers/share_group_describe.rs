//! ShareGroupDescribe (key 77, version 1): returns the epochs, members and assignments of share groups.
//!
//! - An unknown group or a group of another type gets GROUP_ID_NOT_FOUND.

use std::sync::Arc;

use milena_core::group::ModernType;
use milena_protocol::messages::consumer_group_describe as consumer;
use milena_protocol::messages::share_group_describe::{
    Assignment, DescribedGroup, Member, ShareGroupDescribeRequest as Request,
    ShareGroupDescribeResponse as Response, TopicPartitions,
};

use crate::api::handlers::modern_groups::describe;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(broker: &Arc<Broker>, _context: &RequestContext, request: Request) -> Response {
    let groups =
        describe(broker, ModernType::Share, request.group_ids, request.include_authorized_operations);
    Response { groups: groups.await.into_iter().map(group).collect(), ..Response::default() }
}

fn group(group: consumer::DescribedGroup) -> DescribedGroup {
    DescribedGroup {
        error_code: group.error_code,
        error_message: group.error_message,
        group_id: group.group_id,
        group_state: group.group_state,
        group_epoch: group.group_epoch,
        assignment_epoch: group.assignment_epoch,
        assignor_name: group.assignor_name,
        members: group.members.into_iter().map(member).collect(),
        authorized_operations: group.authorized_operations,
    }
}

fn member(member: consumer::Member) -> Member {
    let topic = |consumer::TopicPartitions { topic_id, topic_name, partitions }| TopicPartitions {
        topic_id,
        topic_name,
        partitions,
    };
    Member {
        member_id: member.member_id,
        rack_id: member.rack_id,
        member_epoch: member.member_epoch,
        client_id: member.client_id,
        client_host: member.client_host,
        subscribed_topic_names: member.subscribed_topic_names,
        assignment: Assignment {
            topic_partitions: member.assignment.topic_partitions.into_iter().map(topic).collect(),
        },
    }
}
