//! What the coordinator is asked about consumer groups and share groups, and what it answers.

use bytestring::ByteString;
use milena_protocol::messages::ConsumerGroupHeartbeatRequest;
use milena_protocol::{Offset, TopicId};

use super::{ModernType, Partitions, TopicPartition};

/// A member joins, stays or leaves.
#[derive(Debug, Clone, PartialEq)]
pub struct MemberHeartbeat {
    /// The type of its group.
    pub kind: ModernType,
    /// A field without a value means "as before". The heartbeat of a share group has a part of these fields.
    pub request: ConsumerGroupHeartbeatRequest,
    /// As the connection says.
    pub client_id: ByteString,
    /// As the connection says.
    pub client_host: ByteString,
}

/// The answer to a heartbeat, and the work that its caller does for the group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    /// The member epoch.
    pub epoch: i32,
    /// When the next heartbeat is due.
    pub interval_ms: i32,
    /// `None` means "as before".
    pub assignment: Option<Partitions>,
    /// A regular expression to resolve with the caller's permissions; [`ResolvedPattern`] brings the result.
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
    /// In the order of their names.
    pub topics: Vec<ByteString>,
    /// Where the metadata ended that was searched.
    pub version: Offset,
}

/// Look at a group of this type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribeModern(pub ModernType, pub ByteString);

/// Share partitions that get a new state from their share coordinators. [`SharedStep::Initialized`] brings the result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Initialization {
    /// Greater with every attempt, so that a late request of an earlier attempt is fenced.
    pub state_epoch: i32,
    /// The start offset of each partition; -1 leaves it to `share.auto.offset.reset`.
    pub starts: Vec<(TopicPartition, Offset)>,
}

/// Begin to set the start offsets of a share group without members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterStarts(pub ByteString, pub Vec<(TopicPartition, Offset)>);

/// A step with the partitions that a share group has a state for. The answer lists the partitions concerned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedPartitions(pub ByteString, pub SharedStep);

/// See [`SharedPartitions`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SharedStep {
    /// Name those that are initialized.
    List,
    /// Every share coordinator has stored its part.
    Initialized(Initialization),
    /// The attempt with this state epoch has failed.
    NotInitialized(i32),
    /// Begin to delete the state of these topics, or of all.
    Delete(Option<Vec<TopicId>>),
    /// The state of these topics is gone.
    Deleted(Vec<TopicId>),
}
