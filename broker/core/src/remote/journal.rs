//! The footer of a journal. It describes the batches that one broker's leaders committed in one backup interval.
//!
//! A restore reads a partition from its compacted copy, then from the chunks below `chunked`, and then from the journals of one
//! run. Commit decisions and markers have times from the coordinator's clock. All other times are from the writing broker.

use milena_protocol::{LeaderEpoch, NodeId, Offset, ProducerEpoch, ProducerId, Timestamp};

use crate::fetcher::Key;

/// Identifies a journal. The journals of one run sort by `sequence`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JournalName {
    /// The broker.
    pub node: NodeId,
    /// The time of the tick. The tick's journals include all records that were committed at this time.
    pub time: Timestamp,
    /// A random number that identifies the run.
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
    /// Identifies this journal, as its key does.
    pub name: JournalName,
    /// The broker's time just after it read the high watermarks and the metadata image for this tick. At least `name.time`.
    pub taken: Timestamp,
    /// True in a full tick, whose journals list all partitions that the broker leads. Other ticks list the changed ones.
    pub is_full: bool,
    /// Whether another journal of the same tick follows.
    pub is_partial: bool,
    /// When this journal was built, all journals of the run with a sequence below this value were in the bucket.
    pub stored_below: u64,
    /// The time in the key of a metadata object. That object is this broker's copy of the cluster metadata.
    pub metadata: Timestamp,
    /// How far the broker had applied the metadata log.
    pub metadata_offset: Offset,
    /// The first producer id that the controller has not assigned.
    pub next_producer_id: i64,
    /// The unfenced brokers.
    pub brokers: Vec<NodeId>,
    /// The difference between this broker's clock and the active controller's, if it has been measured.
    pub clock: Option<ClockOffset>,
    /// The transactions that this broker's coordinators are committing, or have finished committing since the previous journal.
    pub commits: Vec<Commit>,
    /// The partitions, sorted by key.
    pub entries: Vec<Entry>,
}

/// A comparison of a broker's clock with that of the active controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockOffset {
    /// The epoch of the controller. Two clock differences are comparable only if they have the same epoch.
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
    /// A time after all markers were replicated. `None` until then.
    pub completed: Option<Timestamp>,
    /// The partitions of the transaction.
    pub partitions: Vec<Key>,
}

/// A broker's statement about its backup of a partition. It applies until a later journal of the run changes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// The broker leads the partition, and the backup reaches the high watermark.
    Covered = 0,
    /// The broker leads the partition, but the backup does not reach the high watermark.
    Pending = 1,
    /// The broker no longer leads the partition.
    Released = 2,
}

/// The state of one partition in a journal, and the location of its new batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The partition.
    pub key: Key,
    /// The leader epoch in which the broker makes the claim.
    pub epoch: LeaderEpoch,
    /// Whether the broker leads the partition, and has backed it up to the high watermark.
    pub claim: Claim,
    /// The leader's log start offset.
    pub log_start: Offset,
    /// The lowest log start offset of all assigned replicas, if each has reported one.
    pub floor: Option<Offset>,
    /// The compacted copy that a restore reads instead of the chunks below its end.
    pub compacted_copy: Option<CompactedCopy>,
    /// A restore reads the records from this offset on from journals. Earlier records are in the compacted copy or in chunks.
    pub chunked: Offset,
    /// The time of the oldest journal that a restore reads for this partition's batches, or -1 if it reads none.
    pub journaled_from: Timestamp,
    /// The journals list every transaction marker after this time. For `__transaction_state`, they list every commit decision
    /// after it. 0 means that they omit none. If there is a compacted copy, it was complete by this time.
    pub since: Timestamp,
    /// The leader epochs with their first offsets. A full tick always lists them. Other ticks can leave the list empty if it has
    /// not changed since the partition's previous entry.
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
    /// All transaction markers in `base..end`.
    pub ended: Vec<EndedTransaction>,
    /// Whether the leader compacts the log. The stored metadata may not show this, because it omits per-broker defaults.
    pub is_compacted: bool,
}

/// Identifies a compacted copy whose upload is complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CompactedCopy {
    /// The time in the keys of its objects.
    pub id: Timestamp,
    /// The offset after the last one in the copy.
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
    /// True for a commit marker, and false for an abort marker.
    pub is_commit: bool,
    /// The timestamp of the marker, which is the time of the decision.
    pub time: Timestamp,
}
