//! Connects a replica's producer state to its log, which writes producer snapshots and applies batches to the state.

use milena_core::partition::{BatchMetadata, Marker, ProducerSnapshotEntry, Replica};
use milena_protocol::records::BatchHeader;
use milena_protocol::{Offset, ProducerId, Timestamp};
use milena_storage::log::ProducersAt;
use milena_storage::{Log, ProducerEntry, ProducerState, StorageError};

use super::Partition;
use crate::runtime::clock::now;

/// Number of offsets to scan at the end of a log. The scan finds the batches and transaction markers that a producer snapshot
/// omits.
const RECALLED_OFFSETS: i64 = 100_000;
/// The scan also covers the last segments up to this size, because a gap in a mirrored log can span many offsets.
const RECALLED_BYTES: u64 = 1024 * 1024;

pub(super) struct ReplicaProducers<'a> {
    pub(super) replica: &'a mut Replica,
    pub(super) now: Timestamp,
    /// The value of [`Marker::has_own_epoch`] for a marker that this leader appends. The marker's batch does not store this flag.
    pub(super) has_own_epoch: bool,
}

impl<'a> ReplicaProducers<'a> {
    pub(super) fn new(replica: &'a mut Replica, now: Timestamp) -> Self {
        Self { replica, now, has_own_epoch: false }
    }
}

impl ProducerState for ReplicaProducers<'_> {
    fn snapshot(&self) -> Option<Vec<ProducerEntry>> {
        Some(self.replica.producers().iter().map(to_entry).collect())
    }

    fn restore(&mut self, entries: Vec<ProducerEntry>) {
        entries.iter().for_each(|entry| self.replica.restore(from_entry(entry, self.now)));
    }

    fn apply(&mut self, header: &BatchHeader, marker: Option<milena_storage::Marker>) {
        if milena_storage::Marker::is_other_control(header, marker) {
            let header = BatchHeader { producer_id: ProducerId(-1), ..*header };
            return self.replica.apply(&header, header.base_offset, self.now);
        }
        self.replica.apply(header, header.base_offset, self.now);
        if let Some(milena_storage::Marker { coordinator_epoch, .. }) = marker {
            self.replica.on_marker(header, Marker { coordinator_epoch, has_own_epoch: self.has_own_epoch });
        }
    }
}

/// The producer state of a partition, for log calls that must not hold its state lock. It collects the appended batches. The
/// caller holds the `writes` lock.
pub(super) struct DeferredProducers<'a> {
    partition: &'a Partition,
    appended: Vec<(BatchHeader, Option<milena_storage::Marker>)>,
}

impl<'a> DeferredProducers<'a> {
    pub(super) fn new(partition: &'a Partition) -> Self {
        debug_assert!(partition.writes.is_locked(), "the caller holds the `writes` lock");
        Self { partition, appended: Vec::new() }
    }

    pub(super) fn apply_to(self, producers: &mut ReplicaProducers<'_>) {
        self.appended.into_iter().for_each(|(header, marker)| producers.apply(&header, marker));
    }
}

impl ProducerState for DeferredProducers<'_> {
    fn snapshot(&self) -> Option<Vec<ProducerEntry>> {
        assert!(self.appended.is_empty(), "a snapshot must include all appended batches");
        Some(self.partition.lock().producers().iter().map(to_entry).collect())
    }

    fn restore(&mut self, entries: Vec<ProducerEntry>) {
        ReplicaProducers::new(&mut self.partition.lock(), now()).restore(entries);
    }

    fn apply(&mut self, header: &BatchHeader, marker: Option<milena_storage::Marker>) {
        self.appended.push((*header, marker));
    }
}

impl Partition {
    /// See [`Log::producers_at`]. Blocks.
    pub(crate) fn producers_at(
        &self,
        log: &Log,
        offset: Offset,
        seed: Option<&ProducersAt>,
    ) -> Result<ProducersAt, StorageError> {
        let mut scratch = Replica::new(self.node_id, offset, self.settings());
        scratch.restore_high_watermark(offset);
        log.producers_at(offset, seed, &mut ReplicaProducers::new(&mut scratch, now()))
    }
}

/// Rewrites the snapshots that a power loss destroyed. `new_replica` returns a replica without producers.
pub(super) fn repair_snapshots(
    log: &Log,
    new_replica: impl Fn() -> Replica,
    now: Timestamp,
) -> Result<(), StorageError> {
    let repair = |offset| log.repair_snapshot(offset, &mut ReplicaProducers::new(&mut new_replica(), now));
    match log.unsynced_base_offsets().into_iter().try_for_each(repair) {
        // The log must still open, so that retention can free the space or delete the damaged segment.
        Err(error) if error.is_full() || matches!(error, StorageError::Corrupt { .. }) => {
            tracing::warn!(%error, "cannot repair a producer snapshot; opening the log without it");
            Ok(())
        }
        repaired => repaired,
    }
}

/// Restores the producer state of a replica from its log. The state must be empty.
pub(super) fn restore(
    log: &Log,
    replica: &mut Replica,
    is_mirrored: bool,
    now: Timestamp,
) -> Result<(), StorageError> {
    let snapshot_offset = log.replay(&mut ReplicaProducers::new(replica, now))?;
    if replica.high_watermark() >= snapshot_offset {
        return Ok(());
    }
    // A coordinator repeats a lost marker, so a limited scan is enough. A failover instead aborts a transaction whose copied
    // commit marker is lost, so consumers must not have read any of its records.
    if replica.is_below_mirror_end() {
        let ended = log.transactions_ended_from(replica.high_watermark())?;
        replica.restore_unreplicated_markers(ended);
    } else if replica.may_have_markers() || is_mirrored {
        // A snapshot does not show the markers that a follower got before it learned of the promotion.
        replica.reload_unreplicated_markers(&producer_batches_before(log, snapshot_offset)?);
    }
    Ok(())
}

/// Returns the producers' batches at the end of the log. A snapshot holds only the last batch of a producer.
pub(super) fn recent_batches(log: &Log) -> Result<Vec<BatchHeader>, StorageError> {
    producer_batches_before(log, log.end_offset())
}

fn producer_batches_before(log: &Log, end: Offset) -> Result<Vec<BatchHeader>, StorageError> {
    let from = log.start_of_last_segments(RECALLED_BYTES).unwrap_or(end).min(end + -RECALLED_OFFSETS);
    let is_relevant = |header: &BatchHeader| header.has_producer_id() && header.base_offset < end;
    // A read error can be transient. The scan is limited anyway, so lasting damage only shortens it.
    for from in [from, from, log.active_base_offset()] {
        let mut headers = Vec::new();
        match log.headers_from(from.max(log.local_start_offset()), |header| {
            headers.extend(is_relevant(header).then_some(*header))
        }) {
            Err(error) if log.report(&error) => {}
            scanned => return scanned.map(|()| headers),
        }
    }
    Ok(Vec::new())
}

fn from_entry(entry: &ProducerEntry, now: Timestamp) -> ProducerSnapshotEntry {
    let batch = BatchMetadata {
        last_sequence: entry.last_sequence,
        last_offset: entry.last_offset,
        offset_delta: entry.offset_delta,
        timestamp: entry.timestamp,
    };
    ProducerSnapshotEntry {
        producer_id: entry.producer_id,
        epoch: entry.epoch,
        last_batch: (entry.last_sequence >= 0).then_some(batch),
        last_seen: now,
        last_timestamp: entry.timestamp,
        transaction_start: Some(entry.transaction_start).filter(|start| start.0 >= 0),
        coordinator_epoch: entry.coordinator_epoch,
    }
}

fn to_entry(producer: ProducerSnapshotEntry) -> ProducerEntry {
    let none = BatchMetadata {
        last_sequence: -1,
        last_offset: Offset::NONE,
        offset_delta: 0,
        timestamp: producer.last_timestamp,
    };
    let batch = producer.last_batch.unwrap_or(none);
    ProducerEntry {
        producer_id: producer.producer_id,
        epoch: producer.epoch,
        last_sequence: batch.last_sequence,
        last_offset: batch.last_offset,
        offset_delta: batch.offset_delta,
        timestamp: batch.timestamp,
        coordinator_epoch: producer.coordinator_epoch,
        transaction_start: producer.transaction_start.unwrap_or(Offset::NONE),
    }
}
