//! Authorization of consumer group and share group requests. The handlers of ShareFetch and ShareAcknowledge check the topics
//! themselves, because a share session can contain topics that the request does not list.

use milena_core::acl::{Kind, Operation};
use milena_protocol::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsResponsePartition as AlteredPartition,
    AlterShareGroupOffsetsResponseTopic as AlteredTopic,
};
use milena_protocol::messages::delete_share_group_offsets::DeleteShareGroupOffsetsResponseTopic as DeletedTopic;
use milena_protocol::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequestTopic as AskedTopic,
    DescribeShareGroupOffsetsResponseGroup as OffsetsGroup,
    DescribeShareGroupOffsetsResponsePartition as OffsetsPartition,
    DescribeShareGroupOffsetsResponseTopic as OffsetsTopic,
};
use milena_protocol::messages::*;

use super::{Access, CLUSTER_REFUSED, GROUP_REFUSED, Guard, Guarded, TOPIC_REFUSED, message, refused};

/// Builds a response, or a part of a response, that contains only an authorization error.
macro_rules! refusal {
    ($($part:ident)::+, $code:expr) => {{
        let mut part = $($part)::+::default();
        (part.error_code, part.error_message) = ($code, message($code));
        part
    }};
}

macro_rules! heartbeats {
    ($($request:ident),*) => {
        $(impl Guard for $request {
            fn guard(&mut self, access: &Access) -> Guarded<Self::Response> {
                if !access.may_group(Operation::Read, &self.group_id) {
                    return Guarded::Refused(refusal!(Self::Response, GROUP_REFUSED));
                }
                match self.subscribed_topic_names.iter().flatten().all(|it| access.may_topic(Operation::Describe, it)) {
                    true => Guarded::Go(None),
                    false => Guarded::Refused(refusal!(Self::Response, TOPIC_REFUSED)),
                }
            }
        })*
    };
}

heartbeats! { ConsumerGroupHeartbeatRequest, ShareGroupHeartbeatRequest }

macro_rules! of_sessions {
    ($($request:ident),*) => {
        $(impl Guard for $request {
            fn guard(&mut self, access: &Access) -> Guarded<Self::Response> {
                match self.group_id.as_ref().is_none_or(|group| access.may_group(Operation::Read, group)) {
                    true => Guarded::Go(None),
                    false => Guarded::Refused(refusal!(Self::Response, GROUP_REFUSED)),
                }
            }
        })*
    };
}

of_sessions! { ShareFetchRequest, ShareAcknowledgeRequest }

/// Implements `Guard` for describe requests. A whole group is rejected if one of the listed assignments contains a topic that the
/// client may not describe.
macro_rules! descriptions {
    ($($api:ident::$request:ident: $($assignment:ident),*;)*) => {
        $(impl Guard for $request {
            fn guard(&mut self, access: &Access) -> Guarded<Self::Response> {
                use $api::DescribedGroup as Group;
                let denied = refused(&mut self.group_ids, |group| access.may_group(Operation::Describe, group));
                let access = access.clone();
                Guarded::then(move |response: &mut Self::Response| {
                    for group in &mut response.groups {
                        let assignments = group.members.iter().flat_map(|member| [$(&member.$assignment),*]);
                        let topics = assignments.flat_map(|assignment| &assignment.topic_partitions);
                        if !topics.into_iter().all(|topic| access.may_topic(Operation::Describe, &topic.topic_name)) {
                            *group = Group { group_id: group.group_id.clone(), ..refusal!(Group, TOPIC_REFUSED) };
                        }
                        group.authorized_operations = access.allowed(group.authorized_operations, Kind::Group, &group.group_id);
                    }
                    let groups = denied.into_iter().map(|group_id| Group { group_id, ..refusal!(Group, GROUP_REFUSED) });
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

macro_rules! of_brokers {
    ($($api:ident::{$request:ident, $topic:ident};)*) => {
        $(impl Guard for $request {
            fn guard(&mut self, access: &Access) -> Guarded<Self::Response> {
                if access.may_cluster(Operation::ClusterAction) {
                    return Guarded::Go(None);
                }
                let result = |partition| $api::PartitionResult { partition, ..refusal!($api::PartitionResult, CLUSTER_REFUSED) };
                let results = self.topics.iter().map(|topic| $api::$topic {
                    topic_id: topic.topic_id,
                    partitions: topic.partitions.iter().map(|requested| result(requested.partition)).collect(),
                });
                Guarded::Refused(Self::Response { results: results.collect() })
            }

            fn is_of_node(&self) -> bool {
                true
            }
        })*
    };
}

of_brokers! {
    initialize_share_group_state::{InitializeShareGroupStateRequest, InitializeStateResult};
    read_share_group_state::{ReadShareGroupStateRequest, ReadStateResult};
    write_share_group_state::{WriteShareGroupStateRequest, WriteStateResult};
    delete_share_group_state::{DeleteShareGroupStateRequest, DeleteStateResult};
    read_share_group_state_summary::{ReadShareGroupStateSummaryRequest, ReadStateSummaryResult};
}

impl Guard for DescribeShareGroupOffsetsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<Self::Response> {
        let groups =
            refused(&mut self.groups, |group| access.may_group(Operation::Describe, &group.group_id));
        let is_allowed = |topic: &AskedTopic| access.may_topic(Operation::Describe, &topic.topic_name);
        let topics = self
            .groups
            .iter_mut()
            .filter_map(|it| Some((it.group_id.clone(), refused(it.topics.as_mut()?, is_allowed))));
        let (mut topics, access) = (std::collections::BTreeMap::from_iter(topics), access.clone());
        Guarded::then(move |response: &mut Self::Response| {
            for group in &mut response.groups {
                group.topics.retain(|topic| access.sees(Operation::Describe, Kind::Topic, &topic.topic_name));
                group.topics.extend(topics.remove(&group.group_id).into_iter().flatten().map(hidden));
            }
            let group = |group_id| OffsetsGroup { group_id, ..refusal!(OffsetsGroup, GROUP_REFUSED) };
            response.groups.extend(groups.into_iter().map(|requested| group(requested.group_id)));
        })
    }
}

fn hidden(AskedTopic { topic_name, partitions }: AskedTopic) -> OffsetsTopic {
    let partition = |partition_index| OffsetsPartition {
        partition_index,
        start_offset: -1,
        ..refusal!(OffsetsPartition, TOPIC_REFUSED)
    };
    OffsetsTopic {
        topic_name,
        partitions: partitions.into_iter().map(partition).collect(),
        ..OffsetsTopic::default()
    }
}

impl Guard for AlterShareGroupOffsetsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<Self::Response> {
        if !access.may_group(Operation::Read, &self.group_id) {
            return Guarded::Refused(refusal!(Self::Response, GROUP_REFUSED));
        }
        let denied = refused(&mut self.topics, |topic| access.may_topic(Operation::Read, &topic.topic_name));
        let partition = |partition_index| AlteredPartition {
            partition_index,
            ..refusal!(AlteredPartition, TOPIC_REFUSED)
        };
        let topics = denied.into_iter().map(move |topic| AlteredTopic {
            topic_name: topic.topic_name,
            partitions: topic.partitions.iter().map(|requested| partition(requested.partition_index)).collect(),
            ..AlteredTopic::default()
        });
        Guarded::then(|response: &mut Self::Response| {
            if response.error_code == 0 {
                response.responses.extend(topics);
            }
        })
    }
}

impl Guard for DeleteShareGroupOffsetsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<Self::Response> {
        if !access.may_group(Operation::Delete, &self.group_id) {
            return Guarded::Refused(refusal!(Self::Response, GROUP_REFUSED));
        }
        let denied = refused(&mut self.topics, |topic| access.may_topic(Operation::Read, &topic.topic_name));
        let topics = denied
            .into_iter()
            .map(|it| DeletedTopic { topic_name: it.topic_name, ..refusal!(DeletedTopic, TOPIC_REFUSED) });
        Guarded::then(|response: &mut Self::Response| {
            if response.error_code == 0 {
                response.responses.extend(topics);
            }
        })
    }
}
