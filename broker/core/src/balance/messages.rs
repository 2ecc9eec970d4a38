//! The messages of ReportLoad and Balance, which Kafka does not have. They are not flexible, because the header of a request
//! outside the protocol's catalogue is not. A figure of -1 is unknown.

#![allow(missing_docs, reason = "the names of the fields without a comment say all")]

use milena_protocol::{ByteString, Message, PartitionIndex, Uuid};

/// The load of one broker, for the active controller.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 20005, response = ReportLoadResponse, versions = "0")]
pub struct ReportLoadRequest {
    pub broker_id: i32,
    pub broker_epoch: i64,
    /// The size of the volumes of the online log directories.
    #[field(default = -1)]
    pub total_bytes: i64,
    pub usable_bytes: i64,
    /// The result of [`super::OtherFiles`].
    pub other_bytes: i64,
    /// The broker's values of the keys in [`super::INTERNAL_FACTORS`].
    pub internal_factors: Vec<i32>,
    /// Replicas without records are omitted.
    pub replicas: Vec<ReplicaLoad>,
}

/// The local size of a replica, and the bytes per second that clients have written and read since the last report.
#[derive(Debug, Clone, PartialEq, Message)]
pub struct ReplicaLoad {
    pub topic_id: Uuid,
    pub partition: PartitionIndex,
    pub size_bytes: i64,
    /// The part of the size that a new replica would leave in the bucket.
    pub skipped_bytes: i64,
    pub produced: i64,
    pub consumed: i64,
}

#[derive(Debug, Clone, PartialEq, Message)]
#[message(versions = "0")]
pub struct ReportLoadResponse {
    pub error_code: i16,
    /// True if the controller wants frequent reports.
    pub is_busy: bool,
}

/// Describes the balance, after it has changed the [`super::wish::Wish`]. The default of each field changes nothing.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 20006, response = BalanceResponse, versions = "0")]
pub struct BalanceRequest {
    /// 1 or 0.
    #[field(default = -1)]
    pub enable: i8,
    /// 1 or 0.
    #[field(default = -1)]
    pub pause: i8,
    /// Pauses, and reverts the controller's running moves.
    pub cancels: bool,
    /// 0 selects the default.
    #[field(default = -1)]
    pub rate_bytes: i64,
    /// The time after which the replicas of a fenced broker are restored on others. 0 means never.
    #[field(default = -1)]
    pub restore_seconds: i32,
    #[field(nullable, default = null)]
    pub drain: Option<Vec<i32>>,
    #[field(nullable, default = null)]
    pub spare: Option<Vec<i32>>,
    pub factors: Vec<Factor>,
    /// Describes the result of the changes, and stores nothing.
    pub validate_only: bool,
    /// The moves to list: so many after the first `moves_skipped`.
    pub moves_max: i32,
    pub moves_skipped: i32,
}

impl BalanceRequest {
    /// Returns true if the request changes the cluster.
    pub fn alters(&self) -> bool {
        let (moves_max, moves_skipped) = (self.moves_max, self.moves_skipped);
        !self.validate_only && *self != Self { moves_max, moves_skipped, ..Self::default() }
    }
}

/// The replication factor that a topic must get.
#[derive(Debug, Clone, PartialEq, Message)]
pub struct Factor {
    pub topic: ByteString,
    pub replicas: i32,
}

/// The wish, and the progress towards it.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(versions = "0")]
pub struct BalanceResponse {
    pub error_code: i16,
    #[field(nullable, default = null)]
    pub error_message: Option<ByteString>,
    pub is_enabled: bool,
    pub is_paused: bool,
    pub rate_bytes: i64,
    /// The stored value, or -1.
    #[field(default = -1)]
    pub restore_seconds: i32,
    pub drain: Vec<i32>,
    pub spare: Vec<i32>,
    pub factors: Vec<Factor>,
    /// The name of a [`super::State`].
    pub state: ByteString,
    /// The progress, or the reason why there is none.
    pub message: ByteString,
    /// The reason why no replica leaves the brokers in `drain`.
    #[field(nullable, default = null)]
    pub drain_blocker: Option<ByteString>,
    /// The partitions whose move is running or planned.
    pub moves_left: i32,
    /// The bytes that they must copy.
    pub bytes_left: i64,
    /// The highest `bytes_left` since the moves began.
    pub bytes_total: i64,
    #[field(default = -1)]
    pub seconds_left: i64,
    /// True if running moves make no progress.
    pub is_stalled: bool,
    pub brokers: Vec<BrokerBalance>,
    /// The running moves come first.
    pub moves: Vec<DescribedMove>,
}

/// The share of one broker.
#[derive(Debug, Clone, PartialEq, Message)]
pub struct BrokerBalance {
    pub id: i32,
    #[field(nullable, default = null)]
    pub rack: Option<ByteString>,
    pub replicas: i64,
    pub leaders: i64,
    pub size_bytes: i64,
    pub disk_percent: i64,
    /// Bytes per second from clients.
    pub produced: i64,
    /// Bytes per second to clients.
    pub consumed: i64,
}

/// A running or planned move.
#[derive(Debug, Clone, PartialEq, Message)]
pub struct DescribedMove {
    pub topic: ByteString,
    pub partition: PartitionIndex,
    pub from: Vec<i32>,
    /// The first replica will lead.
    pub to: Vec<i32>,
    pub reason: ByteString,
    pub is_running: bool,
    pub size_bytes: i64,
    pub bytes_left: i64,
}
