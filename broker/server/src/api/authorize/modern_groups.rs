//! Authorization of consumer group and share group requests. The handlers of ShareFetch and ShareAcknowledge check the topics
//! themselves, because a share session can contain topics that the request does not list.

use milena_core::acl::{Kind, Operation};
use milena_protocol::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsResponsePartition as AlteredPartition,
    AlterShareGroupOffsetsResponseTopic as AlteredTopic,
};
use milena_protocol::messages::delete_share_group_offsets::DeleteShareGroupOffsetsResponseTopic as DeletedTopic;
use milena_protocol::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequestTopic as RequestTopic,
    DescribeShareGroupOffsetsResponseGroup as OffsetsGroup,
    DescribeShareGroupOffsetsResponsePartition as OffsetsPartition,
    DescribeShareGroupOffsetsResponseTopic as OffsetsTopic,
};
use milena_protocol::messages::*;

use super::{
    Access, CLUSTER_DENIED, GROUP_DENIED, Guard, GuardOutcome, TOPIC_DENIED, message, remove_denied,
};

/// Builds a response, or a part of a response, that contains only an authorization error.
macro_rules! rejection {
    ($($part:ident)::+, $code:expr) => {{
        let mut part = $($part)::+::default();
        (part.error_code, part.error_message) = ($code, message($code));
        part
    }};
}

macro_rules! heartbeats {
    ($($request:ident),*) => {
        $(impl Guard for $request {
            fn guard(&mut self, access: &Access) -> GuardOutcome<Self::Response> {
                if !access.authorize_group(Operation::Read, &self.group_id) {
                    return GuardOutcome::Rejected(rejection!(Self::Response, GROUP_DENIED));
                }
                match self.subscribed_topic_names.iter().flatten().all(|it| access.authorize_topic(Operation::Describe, it)) {
                    true => GuardOutcome::Proceed(None),
                    false => GuardOutcome::Rejected(rejection!(Self::Response, TOPIC_DENIED)),
                }
            }
        })*
    };
}

heartbeats! { ConsumerGroupHeartbeatRequest, ShareGroupHeartbeatRequest }

macro_rules! session_apis {
    ($($request:ident),*) => {
        $(impl Guard for $request {
            fn guard(&mut self, access: &Access) -> GuardOutcome<Self::Response> {
                match self.group_id.as_ref().is_none_or(|group| access.authorize_group(Operation::Read, group)) {
                    true => GuardOutcome::Proceed(None),
                    false => GuardOutcome::Rejected(rejection!(Self::Response, GROUP_DENIED)),
                }
            }
        })*
    };
}

session_apis! { ShareFetchRequest, ShareAcknowledgeRequest }

/// Implements `Guard` for describe requests. The client needs the Describe permission on every topic that is assigned to a
/// member. Otherwise the description of the whole group is replaced by an error.
macro_rules! descriptions {
    ($($api:ident::$request:ident: $($assignment:ident),*;)*) => {
        $(impl Guard for $request {
            fn guard(&mut self, access: &Access) -> GuardOutcome<Self::Response> {
                use $api::DescribedGroup as Group;
                let denied = remove_denied(&mut self.group_ids, |group| access.authorize_group(Operation::Describe, group));
                let access = access.clone();
                GuardOutcome::then(move |response: &mut Self::Response| {
                    for group in &mut response.groups {
                        let assignments = group.members.iter().flat_map(|member| [$(&member.$assignment),*]);
                        let topics = assignments.flat_map(|assignment| &assignment.topic_partitions);
                        if !topics.into_iter().all(|topic| access.authorize_topic(Operation::Describe, &topic.topic_name)) {
                            *group = Group { group_id: group.group_id.clone(), ..rejection!(Group, TOPIC_DENIED) };
                        }
                        group.authorized_operations = access.allowed_operations(group.authorized_operations, Kind::Group, &group.group_id);
                    }
                    let groups = denied.into_iter().map(|group_id| Group { group_id, ..rejection!(Group, GROUP_DENIED) });
                    response.groups.splice(..0, groups);
                })
            }
        })*
    };
}

descriptions! {
    consumer_group_describe::ConsumerGroupDescribeRequest: assignment, target_assignment;
    share_group_describe::ShareGroupDescribeRequest: assignment;
}

macro_rules! broker_apis {
    ($($api:ident::{$request:ident, $topic:ident};)*) => {
        $(impl Guard for $request {
            fn guard(&mut self, access: &Access) -> GuardOutcome<Self::Response> {
                if access.authorize_cluster(Operation::ClusterAction) {
                    return GuardOutcome::Proceed(None);
                }
                let result = |partition| $api::PartitionResult { partition, ..rejection!($api::PartitionResult, CLUSTER_DENIED) };
                let results = self.topics.iter().map(|topic| $api::$topic {
                    topic_id: topic.topic_id,
                    partitions: topic.partitions.iter().map(|requested| result(requested.partition)).collect(),
                });
                GuardOutcome::Rejected(Self::Response { results: results.collect() })
            }

            fn is_from_node(&self) -> bool {
                true
            }
        })*
    };
}

broker_apis! {
    initialize_share_group_state::{InitializeShareGroupStateRequest, InitializeStateResult};
    read_share_group_state::{ReadShareGroupStateRequest, ReadStateResult};
    write_share_group_state::{WriteShareGroupStateRequest, WriteStateResult};
    delete_share_group_state::{DeleteShareGroupStateRequest, DeleteStateResult};
    read_share_group_state_summary::{ReadShareGroupStateSummaryRequest, ReadStateSummaryResult};
}

impl Guard for DescribeShareGroupOffsetsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<Self::Response> {
        let groups = remove_denied(&mut self.groups, |group| {
            access.authorize_group(Operation::Describe, &group.group_id)
        });
        let is_allowed =
            |topic: &RequestTopic| access.authorize_topic(Operation::Describe, &topic.topic_name);
        let topics = self
            .groups
            .iter_mut()
            .filter_map(|it| Some((it.group_id.clone(), remove_denied(it.topics.as_mut()?, is_allowed))));
        let (mut topics, access) = (std::collections::BTreeMap::from_iter(topics), access.clone());
        GuardOutcome::then(move |response: &mut Self::Response| {
            for group in &mut response.groups {
                group
                    .topics
                    .retain(|topic| access.is_allowed(Operation::Describe, Kind::Topic, &topic.topic_name));
                group.topics.extend(topics.remove(&group.group_id).into_iter().flatten().map(denied_topic));
            }
            let group = |group_id| OffsetsGroup { group_id, ..rejection!(OffsetsGroup, GROUP_DENIED) };
            response.groups.extend(groups.into_iter().map(|requested| group(requested.group_id)));
        })
    }
}

fn denied_topic(RequestTopic { topic_name, partitions }: RequestTopic) -> OffsetsTopic {
    let partition = |partition_index| OffsetsPartition {
        partition_index,
        start_offset: -1,
        ..rejection!(OffsetsPartition, TOPIC_DENIED)
    };
    OffsetsTopic {
        topic_name,
        partitions: partitions.into_iter().map(partition).collect(),
        ..OffsetsTopic::default()
    }
}

impl Guard for AlterShareGroupOffsetsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<Self::Response> {
        if !access.authorize_group(Operation::Read, &self.group_id) {
            return GuardOutcome::Rejected(rejection!(Self::Response, GROUP_DENIED));
        }
        let denied = remove_denied(&mut self.topics, |topic| {
            access.authorize_topic(Operation::Read, &topic.topic_name)
        });
        let partition = |partition_index| AlteredPartition {
            partition_index,
            ..rejection!(AlteredPartition, TOPIC_DENIED)
        };
        let topics = denied.into_iter().map(move |topic| AlteredTopic {
            topic_name: topic.topic_name,
            partitions: topic
                .partitions
                .iter()
                .map(|requested| partition(requested.partition_index))
                .collect(),
            ..AlteredTopic::default()
        });
        GuardOutcome::then(|response: &mut Self::Response| {
            if response.error_code == 0 {
                response.responses.extend(topics);
            }
        })
    }
}

impl Guard for DeleteShareGroupOffsetsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<Self::Response> {
        if !access.authorize_group(Operation::Delete, &self.group_id) {
            return GuardOutcome::Rejected(rejection!(Self::Response, GROUP_DENIED));
        }
        let denied = remove_denied(&mut self.topics, |topic| {
            access.authorize_topic(Operation::Read, &topic.topic_name)
        });
        let topics = denied
            .into_iter()
            .map(|it| DeletedTopic { topic_name: it.topic_name, ..rejection!(DeletedTopic, TOPIC_DENIED) });
        GuardOutcome::then(|response: &mut Self::Response| {
            if response.error_code == 0 {
                response.responses.extend(topics);
            }
        })
    }
}
