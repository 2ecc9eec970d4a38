//! The messages of CheckLogs, which the broker, the console and `milena check` share. Kafka does not have this API.
//!
//! They are not flexible, because the header of a request outside the protocol's catalogue is not.

use milena_protocol::{ByteString, Message, Offset, PartitionIndex};

/// Limit for the ranges in [`ReplicaDamage::lost_text`].
const NAMED_MAX: usize = 100;

/// Describes the damage of a broker's replicas. Anything else needs the permission to alter the cluster.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 20002, response = CheckLogsResponse, versions = "0")]
pub struct CheckLogsRequest {
    /// Null selects all topics.
    #[field(nullable, default = null)]
    pub topic: Option<ByteString>,
    /// Whether the broker first begins to read the selected logs.
    pub begins_check: bool,
    /// Replicas from an earlier response, which give up the offsets that were lost then.
    pub accepted_losses: Vec<ReplicaDamage>,
}

/// The state of the selected replicas.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(versions = "0")]
pub struct CheckLogsResponse {
    /// The error of the whole request.
    pub error_code: i16,
    /// It changes when the broker restarts, which ends a check.
    pub broker_epoch: i64,
    /// The logs that a check has not finished.
    pub pending_logs: i64,
    /// Their unread bytes.
    pub pending_bytes: i64,
    /// The damaged replicas.
    pub damaged: Vec<ReplicaDamage>,
    /// The replicas that cannot be checked.
    pub unavailable: Vec<ReplicaDamage>,
    /// The last repairs, oldest first.
    pub repaired: Vec<ReplicaDamage>,
}

/// The current or former damage of one replica.
#[derive(Debug, Clone, PartialEq, Message)]
pub struct ReplicaDamage {
    /// The name of the topic.
    pub topic: ByteString,
    /// The index of the partition.
    pub partition: PartitionIndex,
    /// The first problem that was found.
    pub reason: ByteString,
    /// Why several attempts to repair it have failed.
    #[field(nullable, default = null)]
    pub error: Option<ByteString>,
    /// The offsets without a usable copy.
    pub lost: Vec<LostOffsets>,
    /// When the repair ended, in milliseconds since 1970.
    pub repaired_ms: i64,
}

/// A range of offsets.
#[derive(Debug, Clone, PartialEq, Message)]
pub struct LostOffsets {
    /// The first offset.
    pub start: Offset,
    /// The offset after the last one.
    pub end: Offset,
}

impl ReplicaDamage {
    /// Returns a list such as `10-19, 40-40`, or `None` if nothing is lost.
    pub fn lost_text(&self) -> Option<String> {
        let mut ranges: Vec<_> = self
            .lost
            .iter()
            .take(NAMED_MAX)
            .map(|it| format!("{}-{}", it.start, it.end.0.saturating_sub(1)))
            .collect();
        ranges.extend(
            (self.lost.len() > NAMED_MAX).then(|| format!("and {} more ranges", self.lost.len() - NAMED_MAX)),
        );
        (!ranges.is_empty()).then(|| ranges.join(", "))
    }
}
