//! StreamsGroupTopologyDescriptionUpdate: the request of key 93 and its response.

use crate::{ByteString, Message};

/// Streams group topology description update request, key 93, version 0.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 93, response = StreamsGroupTopologyDescriptionUpdateResponse, versions = "0", flexible = "0+")]
pub struct StreamsGroupTopologyDescriptionUpdateRequest {
    pub group_id: ByteString,
    pub member_id: ByteString,
    pub topology_epoch: i32,
    pub topology_description: TopologyDescription,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct TopologyDescription {
    pub subtopologies: Vec<TopologyDescriptionSubtopology>,
    pub global_stores: Vec<TopologyDescriptionGlobalStore>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct TopologyDescriptionSubtopology {
    pub subtopology_id: ByteString,
    pub nodes: Vec<TopologyDescriptionNode>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct TopologyDescriptionNode {
    pub name: ByteString,
    pub node_type: i8,
    pub source_topics: Vec<ByteString>,
    #[field(nullable, default = null)]
    pub sink_topic: Option<ByteString>,
    pub stores: Vec<ByteString>,
    pub successors: Vec<ByteString>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct TopologyDescriptionGlobalStore {
    pub source: TopologyDescriptionNode,
    pub processor: TopologyDescriptionNode,
}

/// Streams group topology description update response, key 93, version 0.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(versions = "0", flexible = "0+")]
pub struct StreamsGroupTopologyDescriptionUpdateResponse {
    pub throttle_time_ms: i32,
    pub error_code: i16,
    #[field(nullable, default = null)]
    pub error_message: Option<ByteString>,
}
