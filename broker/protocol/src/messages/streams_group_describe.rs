//! StreamsGroupDescribe: the request of key 89 and its response.

use crate::{ByteString, Message};

/// Streams group describe request, key 89, versions 0 to 1.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 89, response = StreamsGroupDescribeResponse, versions = "0-1", flexible = "0+")]
pub struct StreamsGroupDescribeRequest {
    pub group_ids: Vec<ByteString>,
    pub include_authorized_operations: bool,
    #[field(versions = "1+")]
    pub include_topology_description: bool,
}

/// Streams group describe response, key 89, versions 0 to 1.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(versions = "0-1", flexible = "0+")]
pub struct StreamsGroupDescribeResponse {
    pub throttle_time_ms: i32,
    pub groups: Vec<DescribedGroup>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct DescribedGroup {
    pub error_code: i16,
    #[field(nullable, default = null)]
    pub error_message: Option<ByteString>,
    pub group_id: ByteString,
    pub group_state: ByteString,
    pub group_epoch: i32,
    pub assignment_epoch: i32,
    #[field(nullable, default = null)]
    pub topology: Option<Topology>,
    pub members: Vec<Member>,
    #[field(default = -2147483648)]
    pub authorized_operations: i32,
    #[field(versions = "1+", nullable, default = null)]
    pub topology_description: Option<TopologyDescription>,
    #[field(versions = "1+")]
    pub topology_description_status: i8,
    #[field(versions = "1+", nullable, default = null)]
    pub assignor_name: Option<ByteString>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct Topology {
    pub epoch: i32,
    #[field(nullable, default = null)]
    pub subtopologies: Option<Vec<Subtopology>>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct Subtopology {
    pub subtopology_id: ByteString,
    pub source_topics: Vec<ByteString>,
    pub repartition_sink_topics: Vec<ByteString>,
    pub state_changelog_topics: Vec<TopicInfo>,
    pub repartition_source_topics: Vec<TopicInfo>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct Member {
    pub member_id: ByteString,
    pub member_epoch: i32,
    #[field(nullable, default = null)]
    pub instance_id: Option<ByteString>,
    #[field(nullable, default = null)]
    pub rack_id: Option<ByteString>,
    pub client_id: ByteString,
    pub client_host: ByteString,
    pub topology_epoch: i32,
    pub process_id: ByteString,
    #[field(nullable, default = null)]
    pub user_endpoint: Option<Endpoint>,
    pub client_tags: Vec<KeyValue>,
    pub task_offsets: Vec<TaskOffset>,
    pub task_end_offsets: Vec<TaskOffset>,
    pub assignment: Assignment,
    pub target_assignment: Assignment,
    pub is_classic: bool,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct Endpoint {
    pub host: ByteString,
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct TaskOffset {
    pub subtopology_id: ByteString,
    pub partition: i32,
    pub offset: i64,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct Assignment {
    pub active_tasks: Vec<TaskIds>,
    pub standby_tasks: Vec<TaskIds>,
    pub warmup_tasks: Vec<TaskIds>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct TaskIds {
    pub subtopology_id: ByteString,
    pub partitions: Vec<i32>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct KeyValue {
    pub key: ByteString,
    pub value: ByteString,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct TopicInfo {
    pub name: ByteString,
    pub partitions: i32,
    pub replication_factor: i16,
    pub topic_configs: Vec<KeyValue>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct TopologyDescription {
    #[field(versions = "1+")]
    pub subtopologies: Vec<TopologyDescriptionSubtopology>,
    #[field(versions = "1+")]
    pub global_stores: Vec<TopologyDescriptionGlobalStore>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct TopologyDescriptionSubtopology {
    #[field(versions = "1+")]
    pub subtopology_id: ByteString,
    #[field(versions = "1+")]
    pub nodes: Vec<TopologyDescriptionNode>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct TopologyDescriptionNode {
    #[field(versions = "1+")]
    pub name: ByteString,
    #[field(versions = "1+")]
    pub node_type: i8,
    #[field(versions = "1+")]
    pub source_topics: Vec<ByteString>,
    #[field(versions = "1+", nullable, default = null)]
    pub sink_topic: Option<ByteString>,
    #[field(versions = "1+")]
    pub stores: Vec<ByteString>,
    #[field(versions = "1+")]
    pub successors: Vec<ByteString>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct TopologyDescriptionGlobalStore {
    #[field(versions = "1+")]
    pub source: TopologyDescriptionNode,
    #[field(versions = "1+")]
    pub processor: TopologyDescriptionNode,
}
