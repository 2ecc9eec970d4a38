//! The requests and replies of the transaction coordinator, independent of wire versions.

use std::collections::BTreeSet;

use bytestring::ByteString;
use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId, Timestamp};

use super::{CommitReport, ReportCommits, Transaction, Transactions};
use crate::machine::typed_requests;

/// A topic name and a partition index.
pub type TopicPartition = (ByteString, i32);

/// A producer id and epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Producer {
    /// The producer id.
    pub id: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
}

/// A request to the transaction coordinator.
#[derive(Debug, Clone, PartialEq)]
pub enum Request {
    /// Assigns a producer id and epoch to the transactional id, and aborts any transaction that an earlier producer left open.
    Init(Init),
    /// Adds partitions to the transaction. The first partition begins the transaction.
    Add(AddPartitions),
    /// Checks whether partitions are part of the transaction.
    Verify(AddPartitions),
    /// Commits or aborts the transaction.
    End(End),
    /// Reports that all markers of the transaction are written.
    Marked(ByteString, Producer),
    /// Aborts a timed-out transaction. Sent in reaction to [`Effect::TimeOut`].
    TimeOut(TimeOut),
    /// Describes a transactional id.
    Describe(ByteString),
    /// Lists the transactional ids.
    List(ListFilter),
    /// Reports the commits to the backup.
    Commits(ReportCommits),
}

/// The reply to the [`Request`] of the same name.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// The assigned producer id and epoch. `None` means that an unused producer id is needed: repeat the request with `fresh`
    /// set.
    Init(Result<Option<Producer>, ErrorCode>),
    /// Whether the partitions were added to the transaction.
    Add(Result<(), ErrorCode>),
    /// The error code for each partition.
    Verify(Result<Vec<(TopicPartition, ErrorCode)>, ErrorCode>),
    /// The producer id and epoch for the next transaction. `None` has the same meaning as in `Init`.
    End(Result<Option<Producer>, ErrorCode>),
    /// The reply to requests that have no result.
    Done,
    /// The current state of the transactional id, if it exists.
    Describe(Option<Transaction>),
    /// The transactional ids that match the filter, each with its producer id and state name.
    List(Vec<(ByteString, ProducerId, &'static str)>),
    /// The pending and the newly completed commits.
    Commits(CommitReport),
}

typed_requests! {
    Transactions:
    Init(it) => Request::Init(it), Reply::Init(response) => response, Result<Option<Producer>, ErrorCode>;
    AddPartitions(it) => Request::Add(it), Reply::Add(response) => response, Result<(), ErrorCode>;
    Verify(it) => Request::Verify(it.0), Reply::Verify(response) => response,
        Result<Vec<(TopicPartition, ErrorCode)>, ErrorCode>;
    End(it) => Request::End(it), Reply::End(response) => response, Result<Option<Producer>, ErrorCode>;
    Marked(it) => Request::Marked(it.0, it.1), Reply::Done => (), ();
    TimeOut(it) => Request::TimeOut(it), Reply::Done => (), ();
    DescribeId(it) => Request::Describe(it.0), Reply::Describe(response) => response, Option<Transaction>;
    ReportCommits(it) => Request::Commits(it), Reply::Commits(response) => response, CommitReport;
    ListFilter(it) => Request::List(it), Reply::List(response) => response,
        Vec<(ByteString, ProducerId, &'static str)>;
}

/// Checks whether partitions are part of the transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct Verify(pub AddPartitions);

/// Reports that all markers of the transaction are written.
#[derive(Debug, Clone, PartialEq)]
pub struct Marked(pub ByteString, pub Producer);

/// Describes a transactional id.
#[derive(Debug, Clone, PartialEq)]
pub struct DescribeId(pub ByteString);

/// An action that the caller must execute after a commit or abort is recorded, or after a timeout.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Write the commit or abort markers, then send [`Request::Marked`].
    WriteMarkers(Markers),
    /// The transaction has timed out: send [`Request::TimeOut`].
    TimeOut(ByteString, Producer),
}

/// The commit or abort markers to write to every partition of a transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct Markers {
    /// The transactional id.
    pub id: ByteString,
    /// The producer id of the transaction.
    pub producer_id: ProducerId,
    /// The producer epoch to write in the markers.
    pub epoch: ProducerEpoch,
    /// The epoch of this coordinator.
    pub coordinator_epoch: i32,
    /// `true` for a commit, `false` for an abort.
    pub is_commit: bool,
    /// The transaction protocol version with which the transaction ended.
    pub version: i16,
    /// With backups, the time of the decision. It becomes the timestamp of the markers.
    pub decided: Option<Timestamp>,
    /// The partitions to write the markers to.
    pub partitions: BTreeSet<TopicPartition>,
}

/// An InitProducerId request for a transactional id.
#[derive(Debug, Clone, PartialEq)]
pub struct Init {
    /// The transactional id.
    pub id: ByteString,
    /// The transaction timeout.
    pub timeout_ms: i32,
    /// The client's current producer id and epoch (since version 3, KIP-360).
    pub expected: Option<Producer>,
    /// An unused producer id. Set when the request is repeated because the first reply was `None`.
    pub fresh: Option<ProducerId>,
    /// The finalized `transaction.version`.
    pub level: i16,
}

/// The partitions to add to a transaction, or to verify.
#[derive(Debug, Clone, PartialEq)]
pub struct AddPartitions {
    /// The transactional id.
    pub id: ByteString,
    /// The producer that sent the request.
    pub producer: Producer,
    /// The partitions to add or verify.
    pub partitions: BTreeSet<TopicPartition>,
    /// The transaction protocol version that the producer uses.
    pub version: i16,
}

/// An EndTxn request, which commits or aborts a transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct End {
    /// The transactional id.
    pub id: ByteString,
    /// The producer that sent the request.
    pub producer: Producer,
    /// `true` for a commit, `false` for an abort.
    pub is_commit: bool,
    /// The transaction protocol version that the producer uses.
    pub version: i16,
    /// An unused producer id. Set when the request is repeated because the first reply was `None`.
    pub fresh: Option<ProducerId>,
}

/// A request to abort a transaction that has exceeded its timeout.
#[derive(Debug, Clone, PartialEq)]
pub struct TimeOut {
    /// The transactional id.
    pub id: ByteString,
    /// The producer of the transaction.
    pub producer: Producer,
    /// An unused producer id. It replaces the current id if the producer epoch has reached its maximum.
    pub fresh: ProducerId,
    /// The finalized `transaction.version`.
    pub level: i16,
}

/// The filter of a ListTransactions request that needs the time. The handler applies the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListFilter {
    /// Matches only transactions that began more than this long ago. A negative value matches all.
    pub longer_than_ms: i64,
}
