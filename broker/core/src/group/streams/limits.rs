//! Applies the limits of streams groups to the description of a group that Kafka coordinates, for `milena migrate check`.
//!
//! A description omits the copartition groups, so the size of a topology is a lower bound.

use std::collections::BTreeMap;

use bytestring::ByteString;
use milena_protocol::messages::streams_group_describe::{
    DescribedGroup, KeyValue, Member, Subtopology, TopicInfo,
};
use milena_protocol::messages::streams_group_heartbeat::{self as wire, StreamsGroupHeartbeatRequest};

use super::FIRST_EPOCH;
use super::topology::Topology;
use super::validate::check_request;
use crate::clamp;
use crate::group::settings::{INTERNAL_PARTITIONS_MAX, STREAMS_MEMBERS_MAX, TASKS_MAX};

/// Returns one sentence for each exceeded limit. `partition_counts` has the existing topics by name.
pub(crate) fn exceeded_streams_limits(
    group: &DescribedGroup,
    partition_counts: &BTreeMap<ByteString, usize>,
) -> Vec<String> {
    let subtopologies =
        group.topology.as_ref().and_then(|it| it.subtopologies.as_deref()).unwrap_or_default();
    let existing = |name: &ByteString| partition_counts.get(name).copied();
    let (mut tasks, mut internal) = (0_usize, BTreeMap::new());
    for subtopology in subtopologies {
        let mut task_count = subtopology.source_topics.iter().filter_map(existing).max().unwrap_or(0);
        for topic in &subtopology.repartition_source_topics {
            let count = existing(&topic.name).unwrap_or(clamp::count(topic.partitions));
            internal.insert(&topic.name, count);
            task_count = task_count.max(count);
        }
        for topic in &subtopology.state_changelog_topics {
            internal.insert(&topic.name, task_count);
        }
        tasks = tasks.saturating_add(task_count);
    }
    let mut reasons = Vec::new();
    for (count, max, unit) in [
        (tasks, TASKS_MAX, "tasks"),
        (
            internal.into_values().fold(0, usize::saturating_add),
            INTERNAL_PARTITIONS_MAX,
            "partitions of internal topics",
        ),
        (group.members.len(), STREAMS_MEMBERS_MAX, "members"),
    ] {
        if count > max {
            reasons.push(format!("The group has {count} {unit}, but the limit is {max}."));
        }
    }
    let topology =
        wire::Topology { epoch: 0, subtopologies: subtopologies.iter().map(sent_subtopology).collect() };
    reasons.extend(Topology::from_request(&topology).err().map(|rejection| rejection.text().to_string()));
    let rejected =
        group.members.iter().find_map(|it| check_request(&sent_heartbeat(&group.group_id, it)).err());
    reasons
        .extend(rejected.map(|rejection| format!("A member's heartbeat would fail: {}", rejection.text())));
    reasons
}

fn sent_subtopology(subtopology: &Subtopology) -> wire::Subtopology {
    wire::Subtopology {
        subtopology_id: subtopology.subtopology_id.clone(),
        source_topics: subtopology.source_topics.clone(),
        state_changelog_topics: subtopology.state_changelog_topics.iter().map(sent_topic).collect(),
        repartition_sink_topics: subtopology.repartition_sink_topics.clone(),
        repartition_source_topics: subtopology.repartition_source_topics.iter().map(sent_topic).collect(),
        ..Default::default()
    }
}

/// A description has derived partition counts, which a member must not send.
fn sent_topic(topic: &TopicInfo) -> wire::TopicInfo {
    wire::TopicInfo {
        name: topic.name.clone(),
        partitions: 0,
        replication_factor: topic.replication_factor,
        topic_configs: sent_pairs(&topic.topic_configs),
    }
}

fn sent_heartbeat(group: &ByteString, member: &Member) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest {
        group_id: group.clone(),
        member_id: member.member_id.clone(),
        member_epoch: FIRST_EPOCH,
        instance_id: member.instance_id.clone(),
        rack_id: member.rack_id.clone(),
        process_id: Some(member.process_id.clone()),
        user_endpoint: member
            .user_endpoint
            .clone()
            .map(|it| wire::RequestEndpoint { host: it.host, port: it.port }),
        client_tags: Some(sent_pairs(&member.client_tags)),
        ..Default::default()
    }
}

fn sent_pairs(pairs: &[KeyValue]) -> Vec<wire::KeyValue> {
    pairs.iter().map(|it| wire::KeyValue { key: it.key.clone(), value: it.value.clone() }).collect()
}
