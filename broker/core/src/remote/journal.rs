//! The footer of a *journal*: the object in which a broker stores the batches that its leaders committed in one interval.
//!
//! A partition at a point in time consists of a compacted copy, the chunks below `chunked`, and the journals of one run. All times
//! are by the clock of the journal's broker, except the times of decisions, which are by the clock of their coordinator.

use milena_protocol::{LeaderEpoch, NodeId, Offset, ProducerEpoch, ProducerId, Timestamp};

use crate::fetcher::Key;

/// Identifies a journal. The journals of one run sort by `sequence`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JournalName {
    /// The broker.
    pub node: NodeId,
    /// The tick. The journal includes everything that was committed at this time.
    pub time: Timestamp,
    /// A random number that identifies the broker's process.
    pub run: u64,
    /// Counts the journals of the run from 0, without gaps.
    pub sequence: u64,
}

impl JournalName {
    /// Returns the last path segment of the journal's key.
    pub fn name(&self) -> String {
        format!("{:013}-{:020}-{:020}", self.time.0, self.run, self.sequence)
    }

    /// Parses the last path segment of a key. Accepts only the exact output of [`Self::name`].
    pub fn parse(node: NodeId, name: &str) -> Option<Self> {
        let mut fields = name.split('-');
        let parsed = Self {
            node,
            time: Timestamp(fields.next()?.parse().ok()?),
            run: fields.next()?.parse().ok()?,
            sequence: fields.next()?.parse().ok()?,
        };
        (parsed.name() == name).then_some(parsed)
    }
}

/// The footer of a journal. All journals of one tick have the same time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Journal {
    /// The name.
    pub name: JournalName,
    /// A time after the broker took the high watermarks and its metadata image.
    pub taken: Timestamp,
    /// Whether the journals of this tick together list all led partitions. Otherwise they list only those that changed.
    pub is_full: bool,
    /// Whether another journal of the same tick follows.
    pub is_partial: bool,
    /// All journals of the run with a lower sequence were stored when this one was built.
    pub stored_below: u64,
    /// The time in the key of the broker's metadata object.
    pub metadata: Timestamp,
    /// The next offset of the broker's metadata image.
    pub metadata_offset: Offset,
    /// The first producer id that the controller has not assigned.
    pub next_producer_id: i64,
    /// The unfenced brokers.
    pub brokers: Vec<NodeId>,
    /// The difference from the controller's clock, if it has been measured.
    pub clock: Option<ClockOffset>,
    /// The commits of this broker's coordinators that are pending, or have completed since the previous journal.
    pub commits: Vec<Commit>,
    /// The partitions, sorted by key.
    pub entries: Vec<Entry>,
}

/// A comparison of a broker's clock with that of the active controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockOffset {
    /// The epoch of the controller. Only offsets of the same epoch are comparable.
    pub controller_epoch: LeaderEpoch,
    /// The controller's time minus the broker's time.
    pub clock_offset_ms: i64,
}

/// A coordinator's decision to commit a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// The producer id of the transaction's batches.
    pub producer: ProducerId,
    /// The time of the decision. It is also the timestamp of the markers.
    pub decided: Timestamp,
    /// A time after all markers were committed. `None` while pending.
    pub completed: Option<Timestamp>,
    /// The partitions of the transaction.
    pub partitions: Vec<Key>,
}

/// The state of a partition on a broker. It holds until a later journal of the run changes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// The broker leads the partition, and the backup reaches the high watermark.
    Covered = 0,
    /// The broker leads the partition, but the backup does not reach the high watermark.
    Pending = 1,
    /// The broker no longer leads the partition.
    Released = 2,
}

/// One partition in a journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The partition.
    pub key: Key,
    /// The leader epoch of the claim.
    pub epoch: LeaderEpoch,
    /// The claim.
    pub claim: Claim,
    /// The leader's log start offset.
    pub log_start: Offset,
    /// The lowest log start offset of all assigned replicas, if each has reported one.
    pub floor: Option<Offset>,
    /// The compacted copy that replaces the chunks below its end.
    pub compacted_copy: Option<CompactedCopy>,
    /// The compacted copy and the chunks cover the log below this offset.
    pub chunked: Offset,
    /// The time of the run's oldest journal with batches at or above `chunked`, or -1.
    pub journaled_from: Timestamp,
    /// The journals of the run list every marker after this time, and the compacted copy has no later cleaning. It is 0 if that has
    /// always been so. For `__transaction_state`, they list every commit of the coordinator after this time.
    pub since: Timestamp,
    /// The leader epochs with their first offsets. Empty if unchanged, except in a full journal.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// The first offset in this journal.
    pub base: Offset,
    /// The offset after the last one in this journal.
    pub end: Offset,
    /// The position of the batches in the object.
    pub position: u64,
    /// The size of the batches.
    pub size_bytes: u32,
    /// The CRC-32C of the batches.
    pub crc: u32,
    /// All transactions that are open at `end`.
    pub open: Vec<OpenTransaction>,
    /// All markers in `base..end`.
    pub ended: Vec<EndedTransaction>,
    /// Whether the leader compacts the log. The metadata does not show a policy from the broker's own configuration.
    pub is_compacted: bool,
}

/// A complete copy of a compacted log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CompactedCopy {
    /// The time in its keys.
    pub id: Timestamp,
    /// The offset after the last one.
    pub end: Offset,
}

/// A transaction that has records in a partition, but no marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenTransaction {
    /// The producer id.
    pub producer: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
    /// The offset of the first record.
    pub first: Offset,
}

/// A transaction marker in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndedTransaction {
    /// The producer id.
    pub producer: ProducerId,
    /// The offset of the transaction's first record, or `marker` if it has none.
    pub first: Offset,
    /// The offset of the marker.
    pub marker: Offset,
    /// Whether the marker commits.
    pub is_commit: bool,
    /// The timestamp of the marker, which is the time of the decision.
    pub time: Timestamp,
}
