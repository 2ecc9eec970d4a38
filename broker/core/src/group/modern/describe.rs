//! Describes a consumer group or share group for the admin API.

use milena_protocol::TopicId;
use milena_protocol::messages::consumer_group_describe::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};

use super::request::DescribeModern;
use super::{PendingChanges, TopicPartition, by_topic};
use crate::controller::Rejection;
use crate::group::StepContext;
use crate::group::table::Groups;

pub(in crate::group) fn describe(
    groups: &Groups,
    context: &StepContext<'_>,
    DescribeModern(kind, id): DescribeModern,
) -> Result<DescribedGroup, Rejection> {
    let group = PendingChanges::open(groups, &id, kind)?.group;
    let members = group.members.iter().map(|(id, member)| Member {
        member_id: id.clone(),
        instance_id: member.subscription.instance_id.clone(),
        rack_id: member.subscription.rack_id.clone(),
        member_epoch: member.current.epoch,
        client_id: member.subscription.client_id.clone(),
        client_host: member.subscription.client_host.clone(),
        subscribed_topic_names: member.subscription.subscribed_topic_names.clone(),
        subscribed_topic_regex: member.subscription.subscribed_topic_regex.clone(),
        assignment: named(context, member.current.held()),
        target_assignment: named(context, group.target(id).iter().copied()),
        member_type: i8::from(member.classic().is_none()),
    });
    Ok(DescribedGroup {
        group_id: id,
        group_state: group.state().into(),
        group_epoch: group.epoch,
        assignment_epoch: group.target_epoch,
        assignor_name: group.assignor(context.settings).name().into(),
        members: members.collect(),
        ..DescribedGroup::default()
    })
}

/// Converts partitions to an assignment with topic names. Deleted topics are omitted.
fn named(context: &StepContext<'_>, partitions: impl Iterator<Item = TopicPartition>) -> Assignment {
    let topics = by_topic(partitions).filter_map(|(topic_id, partitions)| {
        let topic_name = context.topics.image.topic_by_id(TopicId(topic_id))?.name.clone();
        Some(TopicPartitions { topic_id, topic_name, partitions })
    });
    Assignment { topic_partitions: topics.collect() }
}
