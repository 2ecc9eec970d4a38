//! Builds the requests that many tests send directly. A test changes other fields with the struct update syntax.
//!
//! A partition is a topic's name and an index. For a version that uses topic ids, the test also sets the id.

use bytes::Bytes;
use milena_protocol::messages::create_acls::AclCreation;
use milena_protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use milena_protocol::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsTopic};
use milena_protocol::messages::delete_topics::DeleteTopicState;
use milena_protocol::messages::describe_configs::DescribeConfigsResource;
use milena_protocol::messages::fetch::{FetchPartition, FetchTopic};
use milena_protocol::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use milena_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::metadata::MetadataRequestTopic;
use milena_protocol::messages::offset_commit::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use milena_protocol::messages::offset_fetch::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use milena_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::{
    ConsumerGroupHeartbeatRequest, CreateTopicsRequest, DeleteRecordsRequest, DeleteTopicsRequest,
    DescribeConfigsRequest, FetchRequest, FindCoordinatorRequest, IncrementalAlterConfigsRequest,
    ListOffsetsRequest, MetadataRequest, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest,
    ShareGroupHeartbeatRequest,
};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{Records, Timestamp, Uuid};

const TIMEOUT_MS: i32 = 30_000;

/// Describes a new topic whose replicas the controller places.
pub fn topic(name: &str, partitions: i32, replicas: i16, configs: &[(&str, &str)]) -> CreatableTopic {
    let configs = configs
        .iter()
        .map(|&(name, value)| CreatableTopicConfig { name: name.into(), value: Some(value.into()) });
    CreatableTopic {
        name: name.into(),
        num_partitions: partitions,
        replication_factor: replicas,
        assignments: Vec::new(),
        configs: configs.collect(),
    }
}

/// Describes a new topic with the given brokers for each partition.
pub fn assigned_topic(name: &str, replicas: &[&[i32]], configs: &[(&str, &str)]) -> CreatableTopic {
    let assignments = (0..).zip(replicas).map(|(partition_index, brokers)| CreatableReplicaAssignment {
        partition_index,
        broker_ids: brokers.to_vec(),
    });
    CreatableTopic { assignments: assignments.collect(), ..topic(name, -1, -1, configs) }
}

/// Builds a CreateTopics request.
pub fn create_topics(
    topics: impl IntoIterator<Item = CreatableTopic>,
    timeout_ms: i32,
) -> CreateTopicsRequest {
    CreateTopicsRequest { topics: topics.into_iter().collect(), timeout_ms, validate_only: false }
}

/// Builds a DeleteTopics request for any version.
pub fn delete_topic(name: &str, timeout_ms: i32) -> DeleteTopicsRequest {
    let topics = vec![DeleteTopicState { name: Some(name.into()), ..Default::default() }];
    DeleteTopicsRequest { topics, topic_names: vec![name.into()], timeout_ms }
}

/// Builds a Metadata request for one topic.
pub fn metadata(topic: &str, allow_auto_topic_creation: bool) -> MetadataRequest {
    let topics = Some(vec![MetadataRequestTopic { name: Some(topic.into()), ..Default::default() }]);
    MetadataRequest { topics, allow_auto_topic_creation, ..Default::default() }
}

/// Builds an IncrementalAlterConfigs request that sets one key of a resource.
pub fn set_config(
    resource_type: i8,
    resource: &str,
    key: &str,
    value: &str,
) -> IncrementalAlterConfigsRequest {
    alter_configs((resource_type, resource), 0, &[(key, Some(value))])
}

/// Builds an IncrementalAlterConfigs request that applies one operation to several keys. 0 sets a value, and 1 deletes it.
pub fn alter_configs(
    (resource_type, resource): (i8, &str),
    config_operation: i8,
    values: &[(&str, Option<&str>)],
) -> IncrementalAlterConfigsRequest {
    let config = |&(key, value): &(&str, Option<&str>)| AlterableConfig {
        name: key.into(),
        config_operation,
        value: value.map(Into::into),
    };
    let configs = values.iter().map(config).collect();
    let resources = vec![AlterConfigsResource { resource_type, resource_name: resource.into(), configs }];
    IncrementalAlterConfigsRequest { resources, validate_only: false }
}

/// Builds a DescribeConfigs request for one key of a resource, or for all its keys.
pub fn describe_config(resource_type: i8, name: &str, key: Option<&str>) -> DescribeConfigsRequest {
    let configuration_keys = key.map(|key| vec![key.into()]);
    let resource = DescribeConfigsResource { resource_type, resource_name: name.into(), configuration_keys };
    DescribeConfigsRequest { resources: vec![resource], ..Default::default() }
}

/// Describes an ACL that allows an operation on the resource with exactly this name, from any host.
pub fn allow(principal: &str, operation: i8, (resource_type, name): (i8, &str)) -> AclCreation {
    AclCreation {
        resource_type,
        resource_name: name.into(),
        resource_pattern_type: 3,
        principal: principal.into(),
        host: "*".into(),
        operation,
        permission_type: 3,
    }
}

/// Encodes an uncompressed batch with one record, which has no key.
pub fn batch(timestamp: Timestamp, value: &[u8]) -> Bytes {
    let mut batch = BatchBuilder::default();
    batch.push(NewRecord { timestamp, value: Some(value), ..NewRecord::default() });
    batch.build().into_bytes()
}

/// Builds a Produce request for one partition, with a timeout of 30 seconds.
pub fn produce((topic, index): (&str, i32), acks: i16, records: Bytes) -> ProduceRequest {
    let partition_data = vec![PartitionProduceData { index, records: Some(Records::Bytes(records)) }];
    let topic_data = vec![TopicProduceData { name: topic.into(), partition_data, ..Default::default() }];
    ProduceRequest { transactional_id: None, acks, timeout_ms: TIMEOUT_MS, topic_data }
}

/// Builds a consumer's Fetch request for one partition. It has no session and does not wait.
pub fn fetch((topic, partition): (&str, i32), fetch_offset: i64, partition_max_bytes: i32) -> FetchRequest {
    let partitions =
        vec![FetchPartition { partition, fetch_offset, partition_max_bytes, ..Default::default() }];
    let topics = vec![FetchTopic { topic: topic.into(), partitions, ..Default::default() }];
    FetchRequest { topics, ..Default::default() }
}

/// Builds a consumer's ListOffsets request for one partition. The timestamp -1 selects the end, and -2 the start.
pub fn list_offsets((topic, partition_index): (&str, i32), timestamp: i64) -> ListOffsetsRequest {
    let partitions = vec![ListOffsetsPartition { partition_index, timestamp, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: topic.into(), partitions }];
    ListOffsetsRequest { replica_id: -1, topics, ..Default::default() }
}

/// Builds a DeleteRecords request for the records of one partition below `offset`, with a timeout of 30 seconds.
pub fn delete_records((topic, partition_index): (&str, i32), offset: i64) -> DeleteRecordsRequest {
    let partitions = vec![DeleteRecordsPartition { partition_index, offset }];
    let topics = vec![DeleteRecordsTopic { name: topic.into(), partitions }];
    DeleteRecordsRequest { topics, timeout_ms: TIMEOUT_MS }
}

/// Builds a FindCoordinator request for any version. The key type is 0 for a group, and 1 for a transactional id.
pub fn find_coordinator(key_type: i8, key: &str) -> FindCoordinatorRequest {
    FindCoordinatorRequest { key: key.into(), key_type, coordinator_keys: vec![key.into()] }
}

/// Builds an OffsetCommit request for one partition, from a client that is not a member of the group.
pub fn commit(group: &str, partition: (&str, i32), offset: i64, metadata: &str) -> OffsetCommitRequest {
    let partitions = vec![OffsetCommitRequestPartition {
        partition_index: partition.1,
        committed_offset: offset,
        committed_metadata: Some(metadata.into()),
        ..Default::default()
    }];
    let topic = OffsetCommitRequestTopic { name: partition.0.into(), partitions, ..Default::default() };
    OffsetCommitRequest { group_id: group.into(), topics: vec![topic], ..Default::default() }
}

/// Builds an OffsetFetch request for partition 0 of a topic, for any version.
pub fn fetch_offset(group: &str, topic: &str, topic_id: Uuid) -> OffsetFetchRequest {
    let topics = vec![OffsetFetchRequestTopics { name: topic.into(), topic_id, partition_indexes: vec![0] }];
    let groups =
        vec![OffsetFetchRequestGroup { group_id: group.into(), topics: Some(topics), ..Default::default() }];
    let topics = vec![OffsetFetchRequestTopic { name: topic.into(), partition_indexes: vec![0] }];
    OffsetFetchRequest { group_id: group.into(), topics: Some(topics), groups, require_stable: false }
}

/// Builds the first heartbeat of a member of a consumer group (KIP-848), with a rebalance timeout of one minute.
pub fn join_consumer_group(group: &str, member: &str, topic: &str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        group_id: group.into(),
        member_id: member.into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec![topic.into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    }
}

/// Builds a heartbeat of a member of a share group. Only the first one, with epoch 0, names the topic.
pub fn share_heartbeat(group: &str, member: &str, epoch: i32, topic: &str) -> ShareGroupHeartbeatRequest {
    ShareGroupHeartbeatRequest {
        group_id: group.into(),
        member_id: member.into(),
        member_epoch: epoch,
        rack_id: None,
        subscribed_topic_names: (epoch == 0).then(|| vec![topic.into()]),
    }
}
