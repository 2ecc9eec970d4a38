//! What the coordinator is asked and what it answers, free of wire versions: `api/` translates.

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::messages::consumer_group_describe::DescribedGroup;
use milena_protocol::records::ControlRecordType;
use milena_protocol::{
    ErrorCode, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, Uuid,
};

use super::Coordinator;
use super::modern::Partitions;
use super::modern::request::*;
use crate::controller::Refusal;
use crate::machine::questions;

/// Everything a coordinator can be asked.
#[derive(Debug, Clone, PartialEq)]
pub enum Request {
    /// Become, or stay, a member.
    Join(JoinGroup),
    /// Give or take the assignment of a generation.
    Sync(SyncGroup),
    /// Stay alive.
    Heartbeat(Caller),
    /// Stop being a member.
    Leave(LeaveGroup),
    /// Join, stay in or leave a consumer group or a share group.
    Member(Box<MemberHeartbeat>),
    /// Store the topics of a regular expression.
    Resolved(ResolvedPattern),
    /// Look at a consumer group or a share group.
    DescribeModern(DescribeModern),
    /// Set the starts of a share group.
    AlterStarts(AlterStarts),
    /// Name or change the partitions that a share group has a state for.
    Shared(SharedPartitions),
    /// Store offsets.
    Commit(CommitOffsets),
    /// Read offsets.
    Fetch(FetchOffsets),
    /// Look at groups.
    Describe(Vec<ByteString>),
    /// Name the groups.
    List(ListFilter),
    /// Remove groups and their offsets.
    Delete(Vec<ByteString>),
    /// Remove offsets of a group that stays.
    DeleteOffsets(DeleteOffsets),
    /// Offsets of a transaction count, or never will.
    EndTransaction(EndTransaction),
    /// Say how far groups have read: so many groups, and so many offsets.
    Progress(usize),
    /// Topics are gone, and so are the offsets in them.
    TopicsDeleted(Vec<(ByteString, TopicId)>),
}

/// The answer to the [`Request`] of the same name.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// Admission to a generation.
    Join(Result<Joined, JoinRefused>),
    /// The member's assignment.
    Sync(Result<Synced, ErrorCode>),
    /// Alive, or what to do instead.
    Heartbeat(Result<(), ErrorCode>),
    /// What became of each member that was to leave.
    Leave(Vec<Left>),
    /// Epoch and assignment.
    Member(Result<Membership, Refusal>),
    /// The topics are stored.
    Resolved,
    /// The group. A share group leaves some fields empty.
    DescribeModern(Result<DescribedGroup, Refusal>),
    /// The work for share coordinators.
    AlterStarts(Result<Initialization, Refusal>),
    /// The partitions concerned.
    Shared(Result<Partitions, Refusal>),
    /// What became of each partition, or of all.
    Commit(Result<Vec<TopicErrors>, ErrorCode>),
    /// Offsets by topic.
    Fetch(Result<Vec<TopicOffsets>, ErrorCode>),
    /// One for each group asked for.
    Describe(Vec<(ByteString, Described)>),
    /// The groups that pass the filter.
    List(Vec<Listed>),
    /// What became of each group.
    Delete(Vec<(ByteString, ErrorCode)>),
    /// What became of each topic's partitions, or of all.
    DeleteOffsets(Result<Vec<DeletedOffsets>, ErrorCode>),
    /// The marker is in the log.
    EndTransaction,
    /// The first groups, by name.
    Progress(Vec<Progress>),
    /// Offsets of deleted topics are gone.
    TopicsDeleted,
}

questions! {
    Coordinator:
    JoinGroup(it) => Request::Join(it), Reply::Join(answer) => answer, Result<Joined, JoinRefused>;
    SyncGroup(it) => Request::Sync(it), Reply::Sync(answer) => answer, Result<Synced, ErrorCode>;
    Heartbeat(it) => Request::Heartbeat(it.0), Reply::Heartbeat(answer) => answer, Result<(), ErrorCode>;
    LeaveGroup(it) => Request::Leave(it), Reply::Leave(answer) => answer, Vec<Left>;
    CommitOffsets(it) => Request::Commit(it), Reply::Commit(answer) => answer,
        Result<Vec<TopicErrors>, ErrorCode>;
    FetchOffsets(it) => Request::Fetch(it), Reply::Fetch(answer) => answer, Result<Vec<TopicOffsets>, ErrorCode>;
    MemberHeartbeat(it) => Request::Member(Box::new(it)), Reply::Member(answer) => answer, Result<Membership, Refusal>;
    ResolvedPattern(it) => Request::Resolved(it), Reply::Resolved => (), ();
    DescribeModern(it) => Request::DescribeModern(it), Reply::DescribeModern(answer) => answer,
        Result<DescribedGroup, Refusal>;
    AlterStarts(it) => Request::AlterStarts(it), Reply::AlterStarts(answer) => answer, Result<Initialization, Refusal>;
    SharedPartitions(it) => Request::Shared(it), Reply::Shared(answer) => answer, Result<Partitions, Refusal>;
    DescribeGroups(it) => Request::Describe(it.0), Reply::Describe(answer) => answer,
        Vec<(ByteString, Described)>;
    ListFilter(it) => Request::List(it), Reply::List(answer) => answer, Vec<Listed>;
    DeleteGroups(it) => Request::Delete(it.0), Reply::Delete(answer) => answer, Vec<(ByteString, ErrorCode)>;
    DeleteOffsets(it) => Request::DeleteOffsets(it), Reply::DeleteOffsets(answer) => answer,
        Result<Vec<DeletedOffsets>, ErrorCode>;
    EndTransaction(it) => Request::EndTransaction(it), Reply::EndTransaction => (), ();
    ShowProgress(it) => Request::Progress(it.0), Reply::Progress(answer) => answer, Vec<Progress>;
}

/// Stay alive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat(pub Caller);

/// Look at groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribeGroups(pub Vec<ByteString>);

/// Remove groups and their offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteGroups(pub Vec<ByteString>);

/// Say how far groups have read: so many groups, and so many offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShowProgress(pub usize);

/// Who speaks, in which generation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Caller {
    /// The group.
    pub group: ByteString,
    /// Empty for a caller that is no member.
    pub member: ByteString,
    /// `None` for a dynamic member.
    pub instance: Option<ByteString>,
    /// The generation the caller believes in, -1 for none.
    pub generation: i32,
}

/// A protocol that a member supports, with what it tells the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Protocol {
    /// The assignor's name, such as `range`.
    pub name: ByteString,
    /// Opaque to the coordinator, but for the topics subscribed to.
    pub metadata: Bytes,
}

/// A request to join.
#[derive(Debug, Clone, PartialEq)]
pub struct JoinGroup {
    /// The group.
    pub group: ByteString,
    /// Empty for a new member.
    pub member: ByteString,
    /// `None` for a dynamic member.
    pub instance: Option<ByteString>,
    /// As the connection says.
    pub client_id: ByteString,
    /// As the connection says.
    pub client_host: ByteString,
    /// Silence after which the member counts as gone.
    pub session_timeout_ms: i32,
    /// How long a rebalance waits for the member.
    pub rebalance_timeout_ms: i32,
    /// The kind of group, such as `consumer`.
    pub protocol_type: ByteString,
    /// In the order the member prefers them.
    pub protocols: Vec<Protocol>,
    /// New members must come back with the id they are given (version 4 on, KIP-394).
    pub requires_known_member: bool,
    /// A returning static leader may be told to skip the assignment (version 9 on, KIP-814).
    pub may_skip_assignment: bool,
    /// Random, for the id of a new member.
    pub random: Uuid,
}

/// Admission to a generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    /// The caller's id.
    pub member: ByteString,
    /// The generation that was joined.
    pub generation: i32,
    /// The kind of group.
    pub protocol_type: Option<ByteString>,
    /// What the members agreed on.
    pub protocol: Option<ByteString>,
    /// Who assigns.
    pub leader: ByteString,
    /// The leader is to keep the assignment that is in force.
    pub skip_assignment: bool,
    /// For the leader all members, for others none.
    pub members: Vec<JoinedMember>,
}

/// A member as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedMember {
    /// Its id.
    pub member: ByteString,
    /// `None` for a dynamic member.
    pub instance: Option<ByteString>,
    /// Its metadata for the protocol agreed on.
    pub metadata: Bytes,
}

/// No admission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRefused {
    /// Why.
    pub error: ErrorCode,
    /// The id to come back with, or the id that was sent, or empty.
    pub member: ByteString,
}

/// A request for the assignment; the leader brings everybody's.
#[derive(Debug, Clone, PartialEq)]
pub struct SyncGroup {
    /// Who speaks.
    pub caller: Caller,
    /// Checked from version 5 on.
    pub protocol_type: Option<ByteString>,
    /// Checked from version 5 on.
    pub protocol: Option<ByteString>,
    /// Member id and assignment; empty unless the leader speaks.
    pub assignments: Vec<(ByteString, Bytes)>,
}

/// An assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Synced {
    /// The kind of group.
    pub protocol_type: Option<ByteString>,
    /// What the members agreed on.
    pub protocol: Option<ByteString>,
    /// As the leader made it.
    pub assignment: Bytes,
}

/// A request to end memberships.
#[derive(Debug, Clone, PartialEq)]
pub struct LeaveGroup {
    /// The group.
    pub group: ByteString,
    /// Who leaves. A static member may be named by its instance id alone.
    pub members: Vec<(ByteString, Option<ByteString>)>,
}

/// What became of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Left {
    /// As in the request.
    pub member: ByteString,
    /// As in the request.
    pub instance: Option<ByteString>,
    /// `None` when it left.
    pub error: ErrorCode,
}

/// Offsets to be stored.
#[derive(Debug, Clone, PartialEq)]
pub struct CommitOffsets {
    /// Who speaks.
    pub caller: Caller,
    /// Explicit retention of versions 2 to 4, -1 for the broker's.
    pub retention_time_ms: i64,
    /// From version 9 on: members of consumer groups may commit, and an unknown group is GROUP_ID_NOT_FOUND.
    pub knows_member_epochs: bool,
    /// By topic.
    pub topics: Vec<TopicCommit>,
    /// The transaction that they are a part of.
    pub transaction: Option<TransactionPart>,
}

/// What makes offsets a part of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionPart {
    /// The producer.
    pub producer: ProducerId,
    /// In this epoch.
    pub epoch: ProducerEpoch,
    /// What shows the log that the partition is in the transaction.
    pub guard: u64,
}

/// The end of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndTransaction {
    /// Whose it is.
    pub producer: ProducerId,
    /// The epoch of the marker.
    pub epoch: ProducerEpoch,
    /// Or an abort.
    pub is_commit: bool,
    /// The epoch of the coordinator that decided it.
    pub coordinator_epoch: i32,
    /// The version of the protocol in which it was decided.
    pub version: i16,
}

impl EndTransaction {
    /// The type of its control record.
    pub fn kind(&self) -> ControlRecordType {
        if self.is_commit { ControlRecordType::Commit } else { ControlRecordType::Abort }
    }
}

/// Offsets of one topic.
#[derive(Debug, Clone, PartialEq)]
pub struct TopicCommit {
    /// Its name.
    pub name: ByteString,
    /// Its id.
    pub id: TopicId,
    /// By partition.
    pub partitions: Vec<PartitionCommit>,
}

/// The offset of one partition.
#[derive(Debug, Clone, PartialEq)]
pub struct PartitionCommit {
    /// Which.
    pub index: PartitionIndex,
    /// The next record to read.
    pub offset: Offset,
    /// The epoch of the last record read.
    pub leader_epoch: LeaderEpoch,
    /// Whatever the client likes; null reads back as empty.
    pub metadata: Option<ByteString>,
}

/// What became of the partitions of one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicErrors {
    /// Its name.
    pub name: ByteString,
    /// Its id.
    pub id: TopicId,
    /// By partition.
    pub partitions: Vec<(PartitionIndex, ErrorCode)>,
}

/// Offsets to be forgotten.
#[derive(Debug, Clone, PartialEq)]
pub struct DeleteOffsets {
    /// The group.
    pub group: ByteString,
    /// Topics that exist, with partitions that do.
    pub topics: Vec<(ByteString, Vec<PartitionIndex>)>,
}

/// What became of the partitions of a topic.
pub type DeletedOffsets = (ByteString, Vec<PartitionIndex>, ErrorCode);

/// A question for offsets.
#[derive(Debug, Clone, PartialEq)]
pub struct FetchOffsets {
    /// The group.
    pub group: ByteString,
    /// A member of a consumer group names itself and its epoch.
    pub caller: Option<Caller>,
    /// `None` for every topic with an offset.
    pub topics: Option<Vec<(ByteString, TopicId, Vec<PartitionIndex>)>>,
    /// Nothing that an open transaction may still change (KIP-447).
    pub requires_stable: bool,
}

/// Offsets of one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicOffsets {
    /// Its name.
    pub name: ByteString,
    /// Its id as far as known.
    pub id: TopicId,
    /// By partition.
    pub partitions: Vec<PartitionOffset>,
}

/// The offset of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionOffset {
    /// Which.
    pub index: PartitionIndex,
    /// -1 where none was committed.
    pub offset: Offset,
    /// -1 where none was committed.
    pub leader_epoch: LeaderEpoch,
    /// Empty where none was committed.
    pub metadata: ByteString,
    /// An open transaction may change it, and that matters to the caller.
    pub is_unstable: bool,
}

/// What is known of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Described {
    /// A classic group.
    Group(Description),
    /// A group that is not classic.
    OfAnotherType,
    /// Nothing.
    Unknown,
}

/// A group as it stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Description {
    /// Kafka's name of the state.
    pub state: &'static str,
    /// Empty for a group without members so far.
    pub protocol_type: ByteString,
    /// Empty unless the group is stable.
    pub protocol: ByteString,
    /// By member id.
    pub members: Vec<DescribedMember>,
}

/// A member as administrators see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedMember {
    /// Its id.
    pub member: ByteString,
    /// `None` for a dynamic member.
    pub instance: Option<ByteString>,
    /// As its connection said.
    pub client_id: ByteString,
    /// As its connection said.
    pub client_host: ByteString,
    /// Empty unless the group is stable.
    pub metadata: Bytes,
    /// As the leader made it.
    pub assignment: Bytes,
}

/// Which groups to list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListFilter {
    /// Names of states in any case; empty for all.
    pub states: Vec<ByteString>,
    /// Names of group types in any case; empty for all.
    pub types: Vec<ByteString>,
}

/// How far a group has read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// Its id.
    pub group: ByteString,
    /// How many members it has; 0 for types that are not built.
    pub members: usize,
    /// Grows with every rebalance.
    pub generation: i32,
    /// The next offset of each partition, by topic.
    pub offsets: Vec<(ByteString, PartitionIndex, Offset)>,
}

/// A group by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// Its id.
    pub group: ByteString,
    /// Empty for a group without members so far.
    pub protocol_type: ByteString,
    /// Kafka's name of the state.
    pub state: &'static str,
    /// Kafka's name of the type.
    pub group_type: &'static str,
}
