//! Describes a streams group for the admin API.

use bytestring::ByteString;
use milena_protocol::ErrorCode;
use milena_protocol::messages::streams_group_describe::{
    Assignment, DescribedGroup, Endpoint, KeyValue, Member as DescribedMember, TaskIds, TaskOffset,
};

use super::Member;
use super::assignor::ASSIGNOR_NAME;
use super::pending_changes::PendingChanges;
use super::request::DescribeStreams;
use super::task_offsets::MemberOffsets;
use super::tasks::{TaskId, TaskSet, Tasks, by_subtopology};
use crate::controller::Rejection;
use crate::group::StepContext;
use crate::group::table::Groups;

pub(in crate::group) fn describe(
    groups: &Groups,
    context: &mut StepContext<'_>,
    DescribeStreams { group: id, includes_description }: DescribeStreams,
) -> Result<DescribedGroup, Rejection> {
    let mut pending = existing_group(groups, &id)?;
    // A topology that cannot be configured is described as it is stored.
    let configured = pending.configured(context.topics).ok().map(|(_, configured)| configured);
    let group = &pending.group;
    let members = group.members.iter().map(|(id, member)| {
        described_member(id, member, &group.target(id), &pending.transient.task_offsets.of(id))
    });
    let mut described = DescribedGroup {
        group_id: id,
        group_state: group.state().into(),
        group_epoch: group.epoch(),
        assignment_epoch: group.target_epoch,
        topology: group.topology.as_ref().map(|topology| topology.describe(configured.as_deref())),
        members: members.collect(),
        assignor_name: Some(ASSIGNOR_NAME.into()),
        ..DescribedGroup::default()
    };
    if includes_description {
        groups.topology_descriptions.attach(&mut described);
    }
    Ok(described)
}

/// Opens a group. For an unknown id, Kafka's message differs from that of a heartbeat.
pub(super) fn existing_group(groups: &Groups, id: &ByteString) -> Result<PendingChanges, Rejection> {
    if !groups.contains(id) {
        return Err(Rejection::new(ErrorCode::GroupIdNotFound, format!("Group {id} not found.")));
    }
    PendingChanges::open(groups, id)
}

/// As in Kafka, the assignment omits the tasks that the member is revoking.
fn described_member(
    id: &ByteString,
    Member { metadata, current }: &Member,
    target: &Tasks,
    reported: &MemberOffsets,
) -> DescribedMember {
    let endpoint = metadata.user_endpoint.as_ref();
    let tags = metadata.client_tags.iter().cloned();
    DescribedMember {
        member_id: id.clone(),
        member_epoch: current.epoch,
        instance_id: metadata.instance_id.clone(),
        rack_id: metadata.rack_id.clone(),
        client_id: metadata.client_id.clone(),
        client_host: metadata.client_host.clone(),
        topology_epoch: metadata.topology_epoch,
        process_id: metadata.process_id.clone(),
        user_endpoint: endpoint.map(|it| Endpoint { host: it.host.clone(), port: it.port }),
        client_tags: tags.map(|tag| KeyValue { key: tag.key, value: tag.value }).collect(),
        task_offsets: reported.offsets.iter().map(task_offset).collect(),
        task_end_offsets: reported.end_offsets.iter().map(task_offset).collect(),
        assignment: assignment(&current.assigned),
        target_assignment: assignment(target),
        ..DescribedMember::default()
    }
}

fn assignment(tasks: &Tasks) -> Assignment {
    let ids = |tasks: &TaskSet| {
        let lists = by_subtopology(tasks).into_iter();
        lists.map(|(subtopology_id, partitions)| TaskIds { subtopology_id, partitions }).collect()
    };
    Assignment {
        active_tasks: ids(&tasks.active),
        standby_tasks: ids(&tasks.standby),
        warmup_tasks: ids(&tasks.warmup),
    }
}

fn task_offset((task, offset): &(TaskId, i64)) -> TaskOffset {
    TaskOffset { subtopology_id: task.subtopology.clone(), partition: task.partition, offset: *offset }
}
