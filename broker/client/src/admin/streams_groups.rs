//! Streams groups (KIP-1071): their topologies, members and tasks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::PartitionIndex;
use milena_protocol::messages::streams_group_describe::{
    Assignment, Member, StreamsGroupDescribeRequest, Subtopology, TaskIds, TopicInfo,
};

use super::groups::{is_of_other_type, sorted};
use super::{
    Admin, BrokerDescription, GroupDescription, GroupEpochs, MemberDescription, TopicPartition, text,
};
use crate::{ClientError, Refused, address};

/// The state, topology and members of a streams group.
#[derive(Debug, Clone, PartialEq)]
pub struct StreamsGroupDescription {
    /// Its state, such as `Stable` or `NotReady`.
    pub state: String,
    /// The name of its task assignor. It is empty if the broker does not report one.
    pub assignor: String,
    /// The epochs of the group and of its target assignment.
    pub epochs: GroupEpochs,
    /// The epoch of its topology.
    pub topology_epoch: i32,
    /// Its subtopologies, by id.
    pub subtopologies: BTreeMap<String, SubtopologyDescription>,
    /// Its members, sorted by id.
    pub members: Vec<StreamsMemberDescription>,
    /// The broker that coordinates it.
    pub coordinator: BrokerDescription,
}

/// The topics that the tasks of one subtopology read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubtopologyDescription {
    /// The source topics, without repartition topics.
    pub source_topics: BTreeSet<String>,
    /// The repartition topics.
    pub repartition_source_topics: BTreeSet<String>,
    /// The changelog topics of its state stores. A source topic can also be a changelog topic.
    pub changelog_topics: BTreeSet<String>,
}

/// A member of a streams group, which is one stream thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamsMemberDescription {
    /// The member id.
    pub id: String,
    /// The group instance id, for a static member.
    pub instance: Option<String>,
    /// The member's client id.
    pub client_id: String,
    /// The member's host address.
    pub host: String,
    /// The id that all members in one instance of the application share.
    pub process_id: String,
    /// The `host:port` for interactive queries, from `application.server`.
    pub endpoint: Option<String>,
    /// The member epoch.
    pub epoch: i32,
    /// The assigned tasks.
    pub tasks: StreamsTasks,
    /// The tasks that the member will have after the rebalance.
    pub target: StreamsTasks,
    /// Whether the member uses the classic protocol.
    pub is_classic: bool,
}

/// The tasks of a member. Each list is sorted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamsTasks {
    /// Tasks that process records.
    pub active: Vec<TaskId>,
    /// Tasks that keep a copy of the state of an active task.
    pub standby: Vec<TaskId>,
    /// Tasks that restore their state before they become active.
    pub warmup: Vec<TaskId>,
}

/// The id of a task. It is displayed as in the logs of Kafka Streams: `0_3` is partition 3 of subtopology 0.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{subtopology}_{partition}")]
pub struct TaskId {
    /// The id of the subtopology.
    pub subtopology: String,
    /// The partition that the task reads in each input topic.
    pub partition: PartitionIndex,
}

/// The input topics of each subtopology with their partition counts, largest count first.
type Inputs<'a> = BTreeMap<&'a str, Vec<(&'a String, usize)>>;

impl SubtopologyDescription {
    fn input_topics(&self) -> impl Iterator<Item = &String> {
        self.source_topics.union(&self.repartition_source_topics)
    }
}

impl Admin {
    /// Describes a streams group. An unknown group, or a group of another type, gets the error `GROUP_ID_NOT_FOUND`.
    pub async fn describe_streams_group(&self, group: &str) -> Result<StreamsGroupDescription, ClientError> {
        let coordinator = self.coordinator(group).await?;
        let request = StreamsGroupDescribeRequest { group_ids: vec![text(group)], ..Default::default() };
        let described =
            self.broker(coordinator.id).await?.send(&request).await?.groups.pop().unwrap_or_default();
        Refused::check(described.error_code, described.error_message.as_ref())?;
        let topology = described.topology.unwrap_or_default();
        let mut members: Vec<_> = described.members.into_iter().map(member).collect();
        members.sort_by(|one, other| one.id.cmp(&other.id));
        Ok(StreamsGroupDescription {
            state: described.group_state.to_string(),
            assignor: described.assignor_name.unwrap_or_default().to_string(),
            epochs: GroupEpochs { group: described.group_epoch, target: described.assignment_epoch },
            topology_epoch: topology.epoch,
            subtopologies: topology.subtopologies.iter().flatten().map(subtopology).collect(),
            members,
            coordinator,
        })
    }

    /// Returns the repartition topics of a streams group. Returns none for other groups, or if streams groups are disabled.
    ///
    /// A reset of the source topics should skip these topics, because the application writes their records again.
    pub async fn repartition_topics(&self, group: &str) -> Result<BTreeSet<String>, ClientError> {
        let subtopologies = match self.describe_streams_group(group).await {
            Err(error) if is_of_other_type(&error) => return Ok(BTreeSet::new()),
            described => described?.subtopologies,
        };
        Ok(subtopologies.into_values().flat_map(|it| it.repartition_source_topics).collect())
    }

    /// Returns whether the coordinator lists `group` as a streams group. This also works if streams groups are disabled.
    pub(super) async fn is_streams_group(&self, group: &str) -> Result<bool, ClientError> {
        let coordinator = self.coordinator(group).await?;
        let listed = self.list_groups_at(coordinator.id).await?;
        Ok(listed.iter().any(|it| it.id == group && it.kind.eq_ignore_ascii_case("streams")))
    }

    /// Describes a streams group with the input partitions of the active tasks instead of the tasks.
    pub(super) async fn describe_streams_partitions(
        &self,
        group: &str,
    ) -> Result<GroupDescription, ClientError> {
        let group = self.describe_streams_group(group).await?;
        let names: BTreeSet<String> =
            group.subtopologies.values().flat_map(SubtopologyDescription::input_topics).cloned().collect();
        let topics = self.describe_topics(&Vec::from_iter(names)).await?;
        let mut inputs = Inputs::new();
        for (id, subtopology) in &group.subtopologies {
            let mut existing: Vec<_> = subtopology
                .input_topics()
                .filter_map(|name| Some((name, topics.get(name)?.as_ref().ok()?.partitions.len())))
                .collect();
            existing.sort_by_key(|(_, count)| Reverse(*count));
            inputs.insert(id.as_str(), existing);
        }
        let members = group.members.into_iter().map(|member| MemberDescription {
            id: member.id,
            instance: member.instance,
            client_id: member.client_id,
            host: member.host,
            partitions: input_partitions(&inputs, &member.tasks.active),
            epoch: Some(member.epoch),
            target: Some(input_partitions(&inputs, &member.target.active)),
            is_classic: member.is_classic,
        });
        Ok(GroupDescription {
            state: group.state,
            protocol_type: "streams".to_owned(),
            protocol: group.assignor,
            epochs: Some(group.epochs),
            members: members.collect(),
            coordinator: group.coordinator,
        })
    }
}

/// Returns the partitions that `tasks` read. A topic can have fewer partitions than its subtopology has tasks.
fn input_partitions(inputs: &Inputs<'_>, tasks: &[TaskId]) -> Vec<TopicPartition> {
    let mut partitions = BTreeSet::new();
    for task in tasks {
        let Ok(index) = usize::try_from(task.partition.0) else { continue };
        let topics = inputs.get(task.subtopology.as_str()).into_iter().flatten();
        let topics = topics.take_while(|(_, count)| index < *count);
        partitions.extend(topics.map(|&(name, _)| (name.clone(), task.partition)));
    }
    partitions.into_iter().collect()
}

fn subtopology(subtopology: &Subtopology) -> (String, SubtopologyDescription) {
    let names = |topics: &[TopicInfo]| topics.iter().map(|topic| topic.name.to_string()).collect();
    let description = SubtopologyDescription {
        source_topics: subtopology.source_topics.iter().map(ToString::to_string).collect(),
        repartition_source_topics: names(&subtopology.repartition_source_topics),
        changelog_topics: names(&subtopology.state_changelog_topics),
    };
    (subtopology.subtopology_id.to_string(), description)
}

fn member(member: Member) -> StreamsMemberDescription {
    StreamsMemberDescription {
        id: member.member_id.to_string(),
        instance: member.instance_id.as_ref().map(ToString::to_string),
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        process_id: member.process_id.to_string(),
        endpoint: member.user_endpoint.map(|endpoint| address(&endpoint.host, endpoint.port)),
        epoch: member.member_epoch,
        tasks: tasks(member.assignment),
        target: tasks(member.target_assignment),
        is_classic: member.is_classic,
    }
}

fn tasks(assignment: Assignment) -> StreamsTasks {
    let ids = |tasks: Vec<TaskIds>| {
        let pairs = sorted(tasks.into_iter().map(|it| (it.subtopology_id, it.partitions)));
        pairs.into_iter().map(|(subtopology, partition)| TaskId { subtopology, partition }).collect()
    };
    StreamsTasks {
        active: ids(assignment.active_tasks),
        standby: ids(assignment.standby_tasks),
        warmup: ids(assignment.warmup_tasks),
    }
}
