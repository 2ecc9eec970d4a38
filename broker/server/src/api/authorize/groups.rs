//! Authorization of group requests: membership, offsets and descriptions.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use milena_core::acl::{CLUSTER, Kind, Operation};
use milena_protocol::messages::delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};
use milena_protocol::messages::describe_groups::DescribedGroup;
use milena_protocol::messages::find_coordinator::Coordinator;
use milena_protocol::messages::offset_commit::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
use milena_protocol::messages::offset_delete::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
use milena_protocol::messages::offset_fetch::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use milena_protocol::messages::*;

use super::{
    Access, CLUSTER_DENIED, GROUP_DENIED, Guard, GuardOutcome, TOPIC_DENIED, TRANSACTION_DENIED, message,
    remove_denied, remove_rejected,
};

/// Implements `Guard` for requests of group members, which need the Read permission on the group.
macro_rules! member_apis {
    ($($request:ident -> $response:ident { $($field:ident: $value:expr),* };)*) => {
        $(impl Guard for $request {
            fn guard(&mut self, access: &Access) -> GuardOutcome<$response> {
                match access.authorize_group(Operation::Read, &self.group_id) {
                    true => GuardOutcome::Proceed(None),
                    false => GuardOutcome::Rejected($response {
                        error_code: GROUP_DENIED,
                        $($field: $value,)*
                        ..Default::default()
                    }),
                }
            }
        })*
    };
}

member_apis! {
    JoinGroupRequest -> JoinGroupResponse { generation_id: -1, protocol_name: None };
    SyncGroupRequest -> SyncGroupResponse {};
    HeartbeatRequest -> HeartbeatResponse {};
    LeaveGroupRequest -> LeaveGroupResponse {};
}

impl Guard for FindCoordinatorRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<FindCoordinatorResponse> {
        /// Values of the `key_type` field.
        const TRANSACTION: i8 = 1;
        const SHARE: i8 = 2;
        let key_type = self.key_type;
        let is_allowed = |key: &ByteString| match key_type {
            TRANSACTION => access.authorize_transaction(Operation::Describe, key),
            SHARE => access.authorize_cluster(Operation::ClusterAction),
            _ => access.authorize_group(Operation::Describe, key),
        };
        let error_code = match key_type {
            TRANSACTION => TRANSACTION_DENIED,
            SHARE => CLUSTER_DENIED,
            _ => GROUP_DENIED,
        };
        if access.version < 4 {
            return match is_allowed(&self.key) {
                true => GuardOutcome::Proceed(None),
                false => GuardOutcome::Rejected(FindCoordinatorResponse {
                    error_code,
                    error_message: message(error_code),
                    node_id: -1,
                    port: -1,
                    ..Default::default()
                }),
            };
        }
        let denied = remove_denied(&mut self.coordinator_keys, is_allowed);
        let coordinators = denied.into_iter().map(move |key| Coordinator {
            key,
            error_code,
            error_message: message(error_code),
            node_id: -1,
            port: -1,
            ..Default::default()
        });
        GuardOutcome::then(move |response: &mut FindCoordinatorResponse| {
            response.coordinators.extend(coordinators)
        })
    }
}

impl Guard for DescribeGroupsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<DescribeGroupsResponse> {
        let denied =
            remove_denied(&mut self.groups, |group| access.authorize_group(Operation::Describe, group));
        let (is_requested, access) = (self.include_authorized_operations, access.clone());
        GuardOutcome::then(move |response: &mut DescribeGroupsResponse| {
            for group in response.groups.iter_mut().filter(|_| is_requested) {
                group.authorized_operations =
                    access.allowed_operations(group.authorized_operations, Kind::Group, &group.group_id);
            }
            let described = |group_id| DescribedGroup {
                error_code: GROUP_DENIED,
                error_message: message(GROUP_DENIED),
                group_id,
                ..Default::default()
            };
            response.groups.extend(denied.into_iter().map(described));
        })
    }
}

impl Guard for DeleteGroupsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<DeleteGroupsResponse> {
        let denied =
            remove_denied(&mut self.groups_names, |group| access.authorize_group(Operation::Delete, group));
        let results = denied.into_iter().map(|group_id| DeletableGroupResult {
            group_id,
            error_code: GROUP_DENIED,
            error_message: None,
        });
        GuardOutcome::then(|response: &mut DeleteGroupsResponse| response.results.extend(results))
    }
}

impl Guard for ListGroupsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<ListGroupsResponse> {
        if access.is_allowed(Operation::Describe, Kind::Cluster, &CLUSTER) {
            return GuardOutcome::Proceed(None);
        }
        let access = access.clone();
        GuardOutcome::then(move |response: &mut ListGroupsResponse| {
            response
                .groups
                .retain(|group| access.is_allowed(Operation::Describe, Kind::Group, &group.group_id));
        })
    }
}

impl Guard for OffsetCommitRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<OffsetCommitResponse> {
        let to_response =
            |topic: offset_commit::OffsetCommitRequestTopic, error_code| OffsetCommitResponseTopic {
                name: topic.name,
                topic_id: topic.topic_id,
                partitions: topic
                    .partitions
                    .iter()
                    .map(|it| OffsetCommitResponsePartition {
                        partition_index: it.partition_index,
                        error_code,
                    })
                    .collect(),
            };
        if !access.authorize_group(Operation::Read, &self.group_id) {
            let topics = std::mem::take(&mut self.topics).into_iter();
            let topics = topics.map(|topic| to_response(topic, GROUP_DENIED)).collect();
            return GuardOutcome::Rejected(OffsetCommitResponse { topics, ..Default::default() });
        }
        let denied = remove_rejected(&mut self.topics, |topic| {
            access.check_topic(Operation::Read, &topic.name, topic.topic_id)
        });
        GuardOutcome::then(move |response: &mut OffsetCommitResponse| {
            response.topics.extend(denied.into_iter().map(|(topic, code)| to_response(topic, code)));
        })
    }
}

impl Guard for OffsetDeleteRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<OffsetDeleteResponse> {
        if !access.authorize_group(Operation::Delete, &self.group_id) {
            return GuardOutcome::Rejected(OffsetDeleteResponse {
                error_code: GROUP_DENIED,
                ..Default::default()
            });
        }
        let denied =
            remove_denied(&mut self.topics, |topic| access.authorize_topic(Operation::Read, &topic.name));
        let topics = denied.into_iter().map(|topic| OffsetDeleteResponseTopic {
            name: topic.name,
            partitions: topic
                .partitions
                .iter()
                .map(|it| OffsetDeleteResponsePartition {
                    partition_index: it.partition_index,
                    error_code: TOPIC_DENIED,
                })
                .collect(),
        });
        GuardOutcome::then(|response: &mut OffsetDeleteResponse| {
            if response.error_code == 0 {
                response.topics.extend(topics);
            }
        })
    }
}

impl Guard for OffsetFetchRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<OffsetFetchResponse> {
        if access.version < 8 { one_group(self, access) } else { many_groups(self, access) }
    }
}

fn one_group(request: &mut OffsetFetchRequest, access: &Access) -> GuardOutcome<OffsetFetchResponse> {
    let reject = |error_code| {
        move |partition_index: &i32| OffsetFetchResponsePartition {
            partition_index: *partition_index,
            committed_offset: -1,
            committed_leader_epoch: -1,
            metadata: Some(ByteString::new()),
            error_code,
        }
    };
    if !access.authorize_group(Operation::Describe, &request.group_id) {
        // Versions before 2 have no top-level error code.
        let topics = request.topics.take().into_iter().flatten().filter(|_| access.version < 2);
        let topics = topics.map(|topic| OffsetFetchResponseTopic {
            name: topic.name,
            partitions: topic.partition_indexes.iter().map(reject(GROUP_DENIED)).collect(),
        });
        let topics = topics.collect();
        return GuardOutcome::Rejected(OffsetFetchResponse {
            topics,
            error_code: GROUP_DENIED,
            ..Default::default()
        });
    }
    let Some(topics) = &mut request.topics else {
        let access = access.clone();
        return GuardOutcome::then(move |response: &mut OffsetFetchResponse| {
            response.topics.retain(|topic| access.is_allowed(Operation::Describe, Kind::Topic, &topic.name));
        });
    };
    let denied = remove_denied(topics, |topic| access.authorize_topic(Operation::Describe, &topic.name));
    GuardOutcome::then(move |response: &mut OffsetFetchResponse| {
        response.topics.extend(denied.into_iter().map(|topic| OffsetFetchResponseTopic {
            name: topic.name,
            partitions: topic.partition_indexes.iter().map(reject(TOPIC_DENIED)).collect(),
        }));
    })
}

fn many_groups(request: &mut OffsetFetchRequest, access: &Access) -> GuardOutcome<OffsetFetchResponse> {
    // Remove repeated entries for the same group, because the handler responds only to the first entry.
    let mut group_ids = BTreeSet::new();
    request.groups.retain(|group| group_ids.insert(group.group_id.clone()));
    let mut denied_topics_by_group = BTreeMap::new();
    let denied_groups = remove_denied(&mut request.groups, |group| {
        access.authorize_group(Operation::Describe, &group.group_id)
    });
    for group in &mut request.groups {
        let Some(topics) = &mut group.topics else { continue };
        let topics = remove_rejected(topics, |topic| {
            access.check_topic(Operation::Describe, &topic.name, topic.topic_id)
        });
        let topics = topics.into_iter().map(|(topic, error_code)| OffsetFetchResponseTopics {
            name: topic.name,
            topic_id: topic.topic_id,
            partitions: topic
                .partition_indexes
                .iter()
                .map(|index| OffsetFetchResponsePartitions {
                    partition_index: *index,
                    committed_offset: -1,
                    committed_leader_epoch: -1,
                    metadata: Some(ByteString::new()),
                    error_code,
                })
                .collect(),
        });
        denied_topics_by_group.insert(group.group_id.clone(), topics.collect::<Vec<_>>());
    }
    let access = access.clone();
    GuardOutcome::then(move |response: &mut OffsetFetchResponse| {
        for group in &mut response.groups {
            // The handler sets the topic name in every API version. The name is empty only if the topic id is unknown.
            group.topics.retain(|topic| topic.name.is_empty() || access.lists_topic(&topic.name));
            group.topics.extend(denied_topics_by_group.remove(&group.group_id).unwrap_or_default());
        }
        response.groups.extend(denied_groups.into_iter().map(|group| OffsetFetchResponseGroup {
            group_id: group.group_id,
            error_code: GROUP_DENIED,
            ..Default::default()
        }));
    })
}
