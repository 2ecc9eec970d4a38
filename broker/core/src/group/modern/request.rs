//! The coordinator's requests and replies for consumer groups and share groups.

use bytestring::ByteString;
use milena_protocol::messages::ConsumerGroupHeartbeatRequest;
use milena_protocol::{Offset, TopicId};

use super::{ModernType, Partitions, TopicPartition};

/// A heartbeat with which a member joins, stays or leaves.
#[derive(Debug, Clone, PartialEq)]
pub struct MemberHeartbeat {
    /// The type of the member's group.
    pub kind: ModernType,
    /// The request, in which a null field means that the value is unchanged. A share group heartbeat uses only some of the
    /// fields.
    pub request: ConsumerGroupHeartbeatRequest,
    /// The client id from the request header.
    pub client_id: ByteString,
    /// The client's address.
    pub client_host: ByteString,
}

/// The response to a heartbeat, and any work that the request handler must do for the group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    /// The member epoch.
    pub epoch: i32,
    /// The time until the next heartbeat is due.
    pub interval_ms: i32,
    /// The member's assignment. `None` means unchanged.
    pub assignment: Option<Partitions>,
    /// A regular expression whose matching topics the request handler must find, with the client's permissions. The handler
    /// reports the result as a [`ResolvedPattern`].
    pub unresolved: Option<ByteString>,
    /// Share partitions to initialize.
    pub initialization: Option<Initialization>,
}

/// The topics that a regular expression matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedPattern {
    /// The group.
    pub group: ByteString,
    /// The expression.
    pub pattern: ByteString,
    /// The matching topics, sorted by name.
    pub topics: Vec<ByteString>,
    /// The end offset of the metadata image that was searched.
    pub version: Offset,
}

/// Describes the group with this type and id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribeModern(pub ModernType, pub ByteString);

/// Share partitions whose state the share coordinators must initialize. Success is reported as [`SharedStep::Initialized`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Initialization {
    /// Increases with every attempt, so that a delayed request from an earlier attempt is fenced.
    pub state_epoch: i32,
    /// The start offset of each partition. -1 means that `share.auto.offset.reset` decides.
    pub starts: Vec<(TopicPartition, Offset)>,
}

/// Starts changing the start offsets of an empty share group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterStarts(pub ByteString, pub Vec<(TopicPartition, Offset)>);

/// An operation on the partitions for which a share group has state. The response lists the affected partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedPartitions(pub ByteString, pub SharedStep);

/// The operation of a [`SharedPartitions`] request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SharedStep {
    /// Lists the initialized partitions.
    List,
    /// Reports that all share coordinators have stored the initial state.
    Initialized(Initialization),
    /// Reports that the attempt with this state epoch failed.
    NotInitialized(i32),
    /// Starts deleting the state of these topics, or of all topics if `None`.
    Delete(Option<Vec<TopicId>>),
    /// Reports that the state of these topics was deleted.
    Deleted(Vec<TopicId>),
}
