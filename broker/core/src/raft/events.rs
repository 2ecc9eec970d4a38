//! The inputs and outputs of the Raft state machine.

use bytes::Bytes;
use milena_protocol::{LeaderEpoch, Offset};

use super::{Address, ElectionState, LogEnd, PeerRequest, PeerResponse, ReplicaKey, SnapshotChunk, VoterSet};
use crate::machine::CallId;

/// Identifies an outgoing request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The reason why a request got no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestFailure {
    /// The connection failed or was closed.
    Closed,
    /// No response arrived in time.
    TimedOut,
    /// The peer does not support the request.
    Unsupported,
}

/// An event for the state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// The process starts. This must be the first input, and must be given only once.
    Start,
    /// The deadline was reached.
    Deadline,
    /// A request from another node. An [`Output::Respond`] with the same call id responds to it, in this step or a later one.
    Request {
        /// Identifies the call.
        call_id: CallId,
        /// The request.
        request: PeerRequest,
    },
    /// An outgoing request has completed or failed.
    Response {
        /// The id from [`Output::Send`].
        id: RequestId,
        /// The response, or the reason why there is none.
        response: Result<PeerResponse, RequestFailure>,
    },
    /// The log is flushed to disk up to here. Sent after appends, truncations and the installation of a snapshot.
    Flushed(LogEnd),
    /// An [`Output::Append`] failed because the records were not valid batches that continue the log.
    Rejected,
    /// The log has a voters record at `offset`. It takes effect whether or not it is committed.
    Voters {
        /// The offset of the record.
        offset: Offset,
        /// The new voter set.
        voters: VoterSet,
    },
    /// The log was truncated. All records at or after `end` were removed.
    Truncated {
        /// The new end.
        end: LogEnd,
    },
    /// The process is shutting down, so another voter should become leader.
    Resign,
}

/// An action that the caller must execute. Outputs must be executed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Write `quorum-state` and sync it.
    Persist(ElectionState),
    /// Send a request, and report its result as [`Input::Response`].
    Send {
        /// Identifies the request.
        id: RequestId,
        /// The destination.
        to: Address,
        /// The request.
        request: PeerRequest,
    },
    /// Respond to a request.
    Respond {
        /// The call id of the request.
        call_id: CallId,
        /// The response.
        response: PeerResponse,
    },
    /// This node became leader. Append a LeaderChangeMessage as the first batch of the epoch, append the voters if the log does
    /// not have them yet, and flush.
    Lead {
        /// The new leader epoch.
        epoch: LeaderEpoch,
        /// All voters.
        voters: Vec<ReplicaKey>,
        /// The voters that voted for this node.
        granting: Vec<ReplicaKey>,
    },
    /// This node is no longer the leader.
    Resigned,
    /// Append a KRaftVoters record, then flush.
    AppendVoters(VoterSet),
    /// Append the leader's batches and flush, or report [`Input::Rejected`].
    Append(Bytes),
    /// Truncate the log where it diverges from the leader's log. The value is the diverging epoch, and the offset at which that
    /// epoch ends in the leader's log.
    Truncate(LogEnd),
    /// Store a chunk of the leader's snapshot. After the last chunk, replace the log with the snapshot.
    StoreSnapshot(SnapshotChunk),
    /// All records below this offset are committed.
    Commit(Offset),
    /// The leader, its epoch or its address changed.
    LeaderChanged,
    /// The new log has caught up. Before executing later outputs, record on disk that [`super::Settings::has_new_log`] is now
    /// false.
    CaughtUp,
    /// The leader lacks records that this node has committed, from this offset on. The node keeps its log, and retries.
    Diverged(Offset),
    /// The process must exit, because the epoch cannot increase.
    Fail(String),
}
