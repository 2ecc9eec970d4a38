//! The plan of a restore, and the point that it restores: a consistent state of all partitions in a backup.

use std::collections::BTreeMap;

use milena_protocol::{LeaderEpoch, NodeId, Offset, Timestamp};

use super::{CompactedCopy, EndedTransaction, History, JournalName, OpenTransaction, Timeline};
use crate::fetcher::Key;

/// Describes what a restore reads and changes. The `start` object of the new timeline stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The URL of the source. `None` means the bucket in which this plan is stored.
    pub url: Option<String>,
    /// The timeline that is restored.
    pub source: Timeline,
    /// The point that is restored.
    pub point: Point,
    /// True with `restore.partial`: partitions can end at different times, so transactions can be incomplete.
    pub is_partial: bool,
    /// The leader epoch of the batches that the restore adds. All leaders of the restored cluster have higher epochs.
    pub epoch: LeaderEpoch,
    /// The first producer id of the restored cluster.
    pub next_producer_id: i64,
}

/// The state of a cluster at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Point {
    /// Each partition has at least the records that were committed at this time, by its leader's clock.
    pub time: Timestamp,
    /// An upper bound of the difference between the clocks of any two brokers.
    pub margin_ms: i64,
    /// The broker and the time in the key of the point's metadata object.
    pub metadata: (NodeId, Timestamp),
    /// The first producer id that the controller had not assigned.
    pub next_producer_id: i64,
    /// The time of the oldest journal that is needed to compute or read the point.
    pub needs_from: Timestamp,
    /// The cut of each partition. `__transaction_state` is restored empty, at offset 0.
    pub partitions: BTreeMap<Key, PartitionCut>,
}

/// The state of one partition at a point: its offsets, the objects with its records, and the markers that a restore changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionCut {
    /// The epoch of the leader.
    pub epoch: LeaderEpoch,
    /// The log start offset.
    pub log_start: Offset,
    /// The lowest log start offset of all assigned replicas, if the leader knew it.
    pub floor: Option<Offset>,
    /// The end offset of the source's records. It excludes the markers that the restore adds.
    pub end: Offset,
    /// The leader epochs that start below `end`, with their first offsets.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// The compacted copy that a restore reads instead of the chunks below its end.
    pub compacted_copy: Option<CompactedCopy>,
    /// Journals have the records from this offset on. Earlier records are in the compacted copy or in chunks. At most `end`.
    pub chunked: Offset,
    /// The last journal with an entry for the partition.
    pub journal: JournalName,
    /// The time of the oldest journal that a restore reads for batches, or -1 if it reads none. It is in the run of `journal`.
    pub journaled_from: Timestamp,
    /// True if the leader downloads the log before it serves requests. Otherwise the records become the log's remote part.
    pub is_downloaded: bool,
    /// The commit markers that become abort markers, sorted by offset.
    pub reverted: Vec<EndedTransaction>,
    /// The open transactions. The restore appends a marker for each at `end`, in this order. `true` means a commit marker.
    pub added: Vec<(OpenTransaction, bool)>,
}

impl PartitionCut {
    /// Returns the end of the log after the added markers.
    pub fn restored_end(&self) -> Offset {
        self.end + self.added.len() as i64
    }

    /// Returns the first offset of the earliest transaction that gets a new or changed marker. That offset can be below the log
    /// start. Returns `end` if there is no such transaction.
    pub fn unchanged_end(&self) -> Offset {
        let reverted = self.reverted.iter().map(|it| it.first);
        reverted.chain(self.added.iter().map(|(it, _)| it.first)).fold(self.end, Offset::min)
    }

    /// Returns the history of the restored log. It includes `plan_epoch` only if the restore adds markers.
    pub fn history(&self, plan_epoch: LeaderEpoch) -> History {
        let kept = self.epochs.iter().copied().filter(|(_, start)| *start < self.end);
        let added = (!self.added.is_empty()).then_some((plan_epoch, self.end));
        History { epochs: kept.chain(added).collect(), end: self.restored_end() }
    }

    /// Returns whether a log can have these offsets and epochs.
    pub(super) fn is_valid(&self) -> bool {
        (Offset::ZERO..=self.end).contains(&self.log_start)
            && self.epochs.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1)
    }
}
