//! The offsets that the source deleted before they were copied.
//!
//! Like a follower, the copy continues at the source's log start, and then deletes its own records below that start. The missed
//! offsets can have had markers, so the copy aborts its open transactions there. One that is still open at the source begins
//! again with its next batch. If the offsets are too few for these markers, the copy waits until the source has deleted more.
//!
//! A copy with its own retention keeps the earlier records. It therefore fails if it may have missed a tombstone.

use std::ops::Range;

use milena_protocol::messages::control_records::EndTxnMarker;
use milena_protocol::records::{BatchBuilder, BatchHeader, ControlRecordType, RecordBatch};
use milena_protocol::{Message as _, Offset, ProducerEpoch, ProducerId, Timestamp};

#[derive(Debug, Default)]
pub(super) struct MissedOffsets {
    pub(super) count: i64,
    /// The last range, until the fetcher has taken it.
    pub(super) unreported: Option<Range<Offset>>,
    end: Offset,
}

impl MissedOffsets {
    /// Counts each offset once, although a failed append is repeated.
    pub(super) fn add(&mut self, offsets: Range<Offset>) {
        let new = offsets.start.max(self.end)..offsets.end;
        if !new.is_empty() {
            (self.count, self.end) = (self.count + (new.end - new.start), new.end);
            self.unreported = Some(new);
        }
    }
}

/// Returns as many markers as fit into `offsets`. They have no timestamp, and their coordinator epoch fences no coordinator.
pub fn abort_markers(
    producers: impl Iterator<Item = (ProducerId, ProducerEpoch)>,
    offsets: Range<Offset>,
) -> Vec<RecordBatch> {
    let value = EndTxnMarker { coordinator_epoch: -1 }.to_versioned_bytes(0);
    let markers = producers.zip(offsets.start.0..offsets.end.0).map(|((id, epoch), offset)| {
        let marker = BatchBuilder::control(ControlRecordType::Abort, Timestamp(-1), &value);
        marker.base_offset(Offset(offset)).producer(id, epoch, -1).transactional().build()
    });
    markers.collect()
}

/// Returns true for a marker that a mirror has written at a missed offset.
pub fn is_local_marker(header: &BatchHeader) -> bool {
    header.attributes.is_control() && header.max_timestamp == Timestamp(-1)
}
