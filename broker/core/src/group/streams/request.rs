//! The coordinator's requests and replies for streams groups.

use bytestring::ByteString;
use milena_protocol::messages::StreamsGroupTopologyDescriptionUpdateRequest;
use milena_protocol::messages::create_topics::CreatableTopic;
use milena_protocol::messages::streams_group_describe::DescribedGroup;
use milena_protocol::messages::streams_group_heartbeat::{
    Status, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
};

use crate::controller::Rejection;
use crate::group::Coordinator;
use crate::group::request::{Reply, Request};
use crate::machine::typed_requests;

/// A heartbeat with which a member of a streams group joins, stays or leaves.
#[derive(Debug, Clone, PartialEq)]
pub struct StreamsHeartbeat {
    /// The request, in which a null field means that the value is unchanged.
    pub request: StreamsGroupHeartbeatRequest,
    /// The version of the request.
    pub version: i16,
    /// The client id from the request header.
    pub client_id: ByteString,
    /// The client's address.
    pub client_host: ByteString,
}

/// The response to a heartbeat, and the work that the request handler must do for the group.
#[derive(Debug, Clone, PartialEq)]
pub struct StreamsMembership {
    /// The response.
    pub response: StreamsGroupHeartbeatResponse,
    /// The internal topics that the request handler must create, with the client's permissions.
    pub missing_topics: Vec<CreatableTopic>,
}

/// Describes a streams group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribeStreams {
    /// The group id.
    pub group: ByteString,
    /// Whether the reply includes the topology description.
    pub includes_description: bool,
}

/// Stores the topology description that a member has sent.
#[derive(Debug, Clone, PartialEq)]
pub struct StoreDescription(pub StreamsGroupTopologyDescriptionUpdateRequest);

/// A condition that a successful heartbeat response reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i8)]
pub enum StreamsStatus {
    /// The member's topology epoch is below the group's.
    StaleTopology = 0,
    /// A source topic does not exist.
    MissingSourceTopics = 1,
    /// The partition counts of the topics do not fit the topology.
    IncorrectlyPartitionedTopics = 2,
    /// A repartition topic or changelog topic does not exist.
    MissingInternalTopics = 3,
    /// A member has requested the shutdown of the application.
    ShutdownApplication = 4,
    /// The coordinator has postponed the next target assignment.
    AssignmentDelayed = 5,
    /// The member lacks a client tag that the group requires. Clients of version 0 do not know this status.
    MissingClientTags = 6,
}

impl StreamsStatus {
    /// Returns the status code of the protocol.
    pub const fn code(self) -> i8 {
        self as i8
    }

    /// Returns the entry for a response's status list.
    pub fn with_detail(self, detail: impl Into<ByteString>) -> Status {
        Status { status_code: self.code(), status_detail: detail.into() }
    }
}

typed_requests! {
    Coordinator:
    StreamsHeartbeat(it) => Request::StreamsMember(Box::new(it)), Reply::StreamsMember(response) => response,
        Result<StreamsMembership, Rejection>;
    DescribeStreams(it) => Request::DescribeStreams(it), Reply::DescribeStreams(response) => response,
        Result<DescribedGroup, Rejection>;
    StoreDescription(it) => Request::StoreDescription(it), Reply::StoreDescription(response) => response,
        Result<(), Rejection>;
}
