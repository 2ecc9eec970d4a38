//! The requests and responses that KRaft replicas exchange, independent of their wire encoding.

use std::ops::RangeInclusive;

use bytes::Bytes;
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset};

use super::voters::{Endpoint, Voter};
use super::{LogEnd, ReplicaKey};

/// Vote, key 52.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoteRequest {
    /// The candidate.
    pub candidate: ReplicaKey,
    /// The candidate's epoch.
    pub epoch: LeaderEpoch,
    /// The intended receiver. `None` before version 1.
    pub voter: Option<ReplicaKey>,
    /// The end of the candidate's log.
    pub log_end: LogEnd,
    /// True for a pre-vote, which only asks whether the vote would be granted (KIP-996).
    pub pre_vote: bool,
}

/// A Fetch request (API key 1) for the metadata log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchRequest {
    /// The fetching replica. A negative id is a reader that is not a replica.
    pub replica: ReplicaKey,
    /// The replica's current epoch.
    pub epoch: LeaderEpoch,
    /// The end of the replica's log.
    pub log_end: LogEnd,
    /// The replica's high watermark (KIP-1166). It is -1 if the replica has none, and `i64::MAX` if the request omits it.
    pub high_watermark: Offset,
    /// The maximum time to wait for records.
    pub wait_ms_max: i64,
}

/// A request of one replica to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerRequest {
    /// Requests a vote or pre-vote.
    Vote(VoteRequest),
    /// BeginQuorumEpoch, key 53: the sender is the leader.
    BeginEpoch {
        /// The sender.
        leader: NodeId,
        /// The leader epoch.
        epoch: LeaderEpoch,
        /// The intended receiver.
        voter: Option<ReplicaKey>,
        /// The sender's endpoints.
        endpoints: Vec<Endpoint>,
    },
    /// EndQuorumEpoch, key 54: the sender has resigned.
    EndEpoch {
        /// The sender.
        leader: NodeId,
        /// The leader epoch.
        epoch: LeaderEpoch,
        /// The preferred successors, the most up-to-date first.
        successors: Vec<ReplicaKey>,
        /// The sender's endpoints.
        endpoints: Vec<Endpoint>,
    },
    /// Requests records.
    Fetch(FetchRequest),
    /// FetchSnapshot, key 59: requests a chunk of a snapshot.
    FetchSnapshot {
        /// The fetching replica.
        replica: ReplicaKey,
        /// The replica's current epoch.
        epoch: LeaderEpoch,
        /// The snapshot id.
        id: LogEnd,
        /// The byte position to read from.
        position: u64,
    },
    /// ApiVersions, key 18: requests the levels of `kraft.version` that the receiver supports.
    ApiVersions,
    /// AddRaftVoter, key 80.
    AddVoter {
        /// The voter to add.
        voter: Voter,
        /// If true, respond when the change is committed instead of when it is appended.
        ack_when_committed: bool,
        /// The caller's timeout.
        timeout_ms: i64,
    },
    /// RemoveRaftVoter, key 81.
    RemoveVoter(ReplicaKey),
    /// UpdateRaftVoter, key 82: reports a voter's current endpoints.
    UpdateVoter {
        /// The voter with its current details.
        voter: Voter,
        /// The voter's current epoch.
        epoch: LeaderEpoch,
    },
}

/// The error code and leader information that responses have in common.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResponseStatus {
    /// The error code.
    pub error: ErrorCode,
    /// The leader, if the sender knows it.
    pub leader: Option<NodeId>,
    /// The sender's current epoch.
    pub epoch: LeaderEpoch,
    /// The leader's endpoints. Empty if the response has none.
    pub endpoints: Vec<Endpoint>,
}

/// The content of a Fetch response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FetchContent {
    /// Zero or more complete batches, as received by the fetching replica.
    Records(Bytes),
    /// Used only on the leader: the caller must respond with the log from this offset to its flushed end.
    ReadFrom(Offset),
    /// The replica's log diverges from the leader's log. The value is the diverging epoch, and the offset at which that epoch
    /// ends in the leader's log.
    Diverging(LogEnd),
    /// The leader's log starts after the fetch position, so the replica must fetch this snapshot.
    Snapshot(LogEnd),
}

/// A chunk of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The snapshot id: the end offset and last epoch of the records that the snapshot covers.
    pub id: LogEnd,
    /// The byte position of the chunk in the snapshot.
    pub position: u64,
    /// The size of the whole snapshot in bytes.
    pub size: u64,
    /// The chunk's data. On the leader, the state machine leaves this empty, and the caller must read the data from the snapshot.
    pub bytes: Bytes,
}

impl SnapshotChunk {
    /// Returns true if this is the last chunk.
    pub fn is_last(&self) -> bool {
        self.position + self.bytes.len() as u64 >= self.size
    }
}

/// A response from one replica to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerResponse {
    /// The response to Vote.
    Vote(ResponseStatus, /** Whether it is granted. */ bool),
    /// The response to BeginQuorumEpoch, EndQuorumEpoch and UpdateRaftVoter.
    Plain(ResponseStatus),
    /// The response to Fetch.
    Fetch {
        /// The error code and the current leader.
        status: ResponseStatus,
        /// The leader's high watermark, or -1 if it is not known yet.
        high_watermark: Offset,
        /// The fetched content. It has no records if there is an error.
        content: FetchContent,
    },
    /// The response to FetchSnapshot. It has no chunk if there is an error.
    Snapshot(ResponseStatus, Option<SnapshotChunk>),
    /// The response to ApiVersions: the supported levels of `kraft.version`.
    KraftVersions(Option<RangeInclusive<i16>>),
    /// The response to AddRaftVoter and RemoveRaftVoter.
    Membership {
        /// The error code.
        error: ErrorCode,
        /// Details in addition to the code.
        message: Option<String>,
    },
}
