//! Builds the requests that many tests send directly. A test changes other fields with the struct update syntax.
//!
//! A partition is a topic's name and an index. For a version that uses topic ids, the test also sets the id.

use bytes::Bytes;
use milena_protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use milena_protocol::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsTopic};
use milena_protocol::messages::fetch::{FetchPartition, FetchTopic};
use milena_protocol::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use milena_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::{
    CreateTopicsRequest, DeleteRecordsRequest, FetchRequest, FindCoordinatorRequest,
    IncrementalAlterConfigsRequest, ListOffsetsRequest, ProduceRequest,
};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{Records, Timestamp};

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

/// Builds an IncrementalAlterConfigs request that sets one key of a resource.
pub fn set_config(
    resource_type: i8,
    resource: &str,
    key: &str,
    value: &str,
) -> IncrementalAlterConfigsRequest {
    let configs = vec![AlterableConfig { name: key.into(), config_operation: 0, value: Some(value.into()) }];
    let resources = vec![AlterConfigsResource { resource_type, resource_name: resource.into(), configs }];
    IncrementalAlterConfigsRequest { resources, validate_only: false }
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
