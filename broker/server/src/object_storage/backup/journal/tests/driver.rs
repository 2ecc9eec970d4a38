//! Builds the journals of one partition on the caller's thread, for the model test.

use std::sync::Arc;

use bytes::Bytes;
use milena_core::metadata::MetadataImage;
use milena_core::remote::{Claim, Journal, JournalName};
use milena_protocol::{LeaderEpoch, NodeId, Offset, Timestamp};

use super::JOURNAL_BYTES_MAX;
use crate::object_storage::RemoteStorage;
use crate::object_storage::backup::journal::cursor::{Chunks, Copied, Cursor, Target, Tick, claim_only};
use crate::object_storage::backup::journal::with_footer;
use crate::replica::partition::Partition;
use crate::runtime::clock::now;

/// The state of one run.
pub(crate) struct JournalDriver {
    chunks: Arc<dyn Chunks>,
    /// The time of the last tick, and the next sequence.
    name: JournalName,
    cursor: Cursor,
    epoch: LeaderEpoch,
    is_late: bool,
}

impl JournalDriver {
    /// Longer than three margins, which is the time that a point needs after a new cursor or compacted copy.
    pub(crate) const INTERVAL_MS: i64 = 200;

    pub(crate) fn new(remote: Arc<RemoteStorage>, node: NodeId, run: u64) -> Self {
        let name = JournalName { node, time: Timestamp(0), run, sequence: 0 };
        Self { chunks: remote, name, cursor: Cursor::default(), epoch: LeaderEpoch::NONE, is_late: false }
    }

    /// Returns the footer and the object of the next journal, unless the clock was set back. The replica must lead.
    pub(crate) fn tick(&mut self, partition: &Arc<Partition>) -> Option<(Journal, Vec<Bytes>)> {
        self.name.time = Some(now()).filter(|time| time.ms_since(self.name.time) >= Self::INTERVAL_MS)?;
        let (name, epoch, mut bytes_left) = (self.name, partition.progress().leader_epoch, JOURNAL_BYTES_MAX);
        if self.epoch != epoch {
            (self.cursor, self.epoch, self.is_late) = (Cursor::default(), epoch, true);
        }
        let tick = Tick { time: name.time, is_full: name.sequence.is_multiple_of(4), is_late: self.is_late };
        let Copied { entry, parts } = Target::take(partition.clone(), tick, &self.chunks, &Arc::default())
            .and_then(|mut target| self.cursor.copy(&mut target, &mut bytes_left))
            .unwrap_or_else(|| claim_only(partition.key(), epoch, Claim::Pending).into());
        self.is_late = entry.claim == Claim::Pending;
        self.name.sequence += 1;
        let journal = Journal {
            name,
            taken: name.time,
            is_full: tick.is_full,
            is_partial: false,
            stored_below: name.sequence,
            metadata: Timestamp(0),
            metadata_offset: Offset(1),
            next_producer_id: 0,
            brokers: vec![name.node],
            clock: None,
            commits: Vec::new(),
            entries: vec![entry],
        };
        let object = with_footer(parts, &journal, &MetadataImage::default()).unwrap();
        Some((journal, object))
    }
}
