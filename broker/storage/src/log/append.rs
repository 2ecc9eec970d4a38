//! The write path of a log. Leaders, followers and replica copies all append through [`Log::append_with`].
//!
//! | step | if it fails |
//! |---|---|
//! | check the offsets; write pending index entries; roll | the log is unchanged, or has an empty new segment |
//! | write the leader epochs, the aborted index, then the batches | the files are truncated to what readers see |
//! | update the sparse indexes and the producer state in memory; publish the new end | cannot fail |

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::records::{BatchHeader, STAMP_BYTES};
use milena_protocol::{Offset, ProducerId, Timestamp};

use super::{AppendResult, AssignedBatch, Log, Writer};
use crate::aborted::AbortedTransaction;
use crate::dir;
use crate::error::{Context, StorageError};
use crate::producers::ProducerState;
use crate::segment::{Indexer, Segment, SegmentEnd, batch_size};
use crate::transactions::{Marker, OpenTransactions, is_transactional};

/// Maximum size of a segment. Apache Kafka reads index positions as signed 32-bit numbers.
const SEGMENT_BYTES_MAX: u64 = i32::MAX as u64;
/// The maximum number of offsets that one segment, and therefore one append, can span.
pub(super) const SEGMENT_OFFSETS_MAX: i64 = i32::MAX as i64;
/// The upper limit for offsets. It is far enough below `i64::MAX` that adding a length to an offset cannot overflow.
pub(super) const OFFSET_MAX: Offset = Offset(i64::MAX - (1 << 40));

/// The effect of an append on the open transactions.
#[derive(Default)]
struct TransactionChanges {
    aborted: Vec<AbortedTransaction>,
    /// For each transactional batch: its producer, and the first offset of that producer's open transaction before the batch. A
    /// failed append restores these values.
    undo: Vec<(ProducerId, Option<Offset>)>,
}

impl Log {
    /// Like [`Log::append_with`], for a log without producer state.
    ///
    /// # Errors
    /// The same as [`Log::append_with`].
    pub fn append(
        &self,
        batches: &[AssignedBatch<'_>],
        now: Timestamp,
    ) -> Result<AppendResult, StorageError> {
        self.append_with(batches, now, &mut ())
    }

    /// Appends `batches` in one write, without copying them, and applies them to `producers`. `now` is for `segment.ms`.
    ///
    /// # Errors
    /// `OutOfRange` for a base offset below the end, and disk errors. The append is undone or the log is closed.
    pub fn append_with(
        &self,
        batches: &[AssignedBatch<'_>],
        now: Timestamp,
        producers: &mut dyn ProducerState,
    ) -> Result<AppendResult, StorageError> {
        let mut writer = self.lock_to_change()?;
        let Some(last) = batches.last() else { return Ok(AppendResult { end_offset: self.end_offset() }) };
        let active = self.close_unless_transient(|| self.prepare(&mut writer, batches, now, producers))?;
        debug_assert!(Arc::ptr_eq(&active, &self.active()), "only the active segment grows");
        debug_assert!(batches[0].base_offset >= active.end().offset, "batches do not overlap the log");
        debug_assert!(last.end_offset() - active.base_offset <= SEGMENT_OFFSETS_MAX, "relative offsets fit");
        debug_assert!(
            writer.transactions.is_some() || !batches.iter().any(|it| is_transactional(it.batch.header())),
            "the open transactions are known before one changes"
        );
        let changes = writer.transactions.as_mut().map(|open| apply(open, batches)).unwrap_or_default();
        if let Err(error) =
            self.close_unless_transient(|| self.write(&mut writer, &active, batches, &changes.aborted))
        {
            if error.is_transient() {
                self.or_close(|| undo(&mut writer, &active, batches, &changes, &error))?;
            }
            return Err(error);
        }
        if !changes.aborted.is_empty() {
            active.aborted.publish(&changes.aborted);
            self.has_aborted.store(true, Ordering::Release);
        }
        let (mut position, interval_bytes) = (active.end().position, writer.config.index_interval_bytes);
        active.mark_recent(position);
        let indexer = writer.indexer.as_mut().expect("the append was prepared");
        for assigned in batches {
            let header = assigned.header();
            indexer.add(&active, position, &header, interval_bytes);
            producers.apply(&header, Marker::from_batch(assigned.batch));
            position += batch_size(&header);
        }
        let end_offset = last.end_offset();
        assert!(end_offset > active.end().offset, "an append must advance the log end offset");
        debug_assert!(u64::from(position) <= SEGMENT_BYTES_MAX, "positions fit into the index");
        debug_assert!(!writer.has_stale_epochs, "the epochs are stored before their batches");
        debug_assert!(
            last.leader_epoch.0 < 0 || self.last_epoch() >= Some(last.leader_epoch),
            "the epoch of each batch is recorded"
        );
        active.set_end(SegmentEnd { position, offset: end_offset });
        Ok(AppendResult { end_offset })
    }

    /// Appends batches copied from another log. This differs from [`Log::append_with`] in one case: this log is empty, and its
    /// start offset is in the middle of the first batch. That can happen when the source log also starts in the middle of that
    /// batch. This log then stores the whole batch and keeps its own start offset.
    ///
    /// # Errors
    /// As [`Log::append_with`].
    pub fn append_copied(
        &self,
        batches: &[AssignedBatch<'_>],
        now: Timestamp,
        producers: &mut dyn ProducerState,
    ) -> Result<AppendResult, StorageError> {
        let start = self.start_offset();
        let is_inside = |first: &AssignedBatch<'_>| first.base_offset < start && start < first.end_offset();
        let Some(first) = batches.first().filter(|first| start == self.end_offset() && is_inside(first))
        else {
            return self.append_with(batches, now, producers);
        };
        // This truncation need not lower the stored recovery point. That point is below the end of the first batch, so it does
        // not mark the batch as durable.
        self.or_close(|| {
            self.pending_start.store(start.0, Ordering::Release);
            self.truncate_fully(first.base_offset)?;
            let appended = self.append_with(batches, now, producers)?;
            self.advance_start(start)?;
            self.pending_start.store(0, Ordering::Release);
            Ok(appended)
        })
    }

    /// Runs the steps that need no undo if they fail. Returns the segment to append to.
    fn prepare(
        &self,
        writer: &mut Writer,
        batches: &[AssignedBatch<'_>],
        now: Timestamp,
        producers: &dyn ProducerState,
    ) -> Result<Arc<Segment>, StorageError> {
        let mut active = self.active();
        self.check_offsets(active.end().offset, batches)?;
        self.sync_topic_id_once(writer)?;
        writer.indexer(&active)?;
        if writer.transactions.is_none()
            && batches.iter().any(|assigned| is_transactional(assigned.batch.header()))
        {
            self.replay_into(writer, &mut ())?;
        }
        let bytes: u64 = batches.iter().map(|assigned| assigned.batch.size_bytes() as u64).sum();
        if let Some(base_offset) = self.base_of_next_segment(writer, &active, batches, now) {
            active = self.roll(writer, base_offset, now, producers)?;
        }
        if u64::from(active.end().position) + bytes > SEGMENT_BYTES_MAX {
            return Err(io::Error::from(io::ErrorKind::FileTooLarge)).context("append to", &active.path);
        }
        active.offsets.write_if_full()?;
        active.times.write_if_full()?;
        Ok(active)
    }

    /// Syncs the topic id before the first change. Creating a log does not sync it, so that thousands of logs can be created
    /// without waiting for the disk.
    pub(super) fn sync_topic_id_once(&self, writer: &mut Writer) -> Result<(), StorageError> {
        if writer.must_sync_topic_id {
            dir::sync_topic_id(&*self.disk, &self.dir)?;
            writer.must_sync_topic_id = false;
        }
        Ok(())
    }

    /// Records that the whole disk was synced after [`Log::write_topic_id`], so that the first append need not wait for a sync.
    pub fn mark_topic_id_durable(&self) {
        self.lock().must_sync_topic_id = false;
    }

    fn check_offsets(&self, mut end: Offset, batches: &[AssignedBatch<'_>]) -> Result<(), StorageError> {
        for assigned in batches {
            let is_valid = (end..OFFSET_MAX).contains(&assigned.base_offset)
                && assigned.batch.header().last_offset_delta >= 0
                && assigned.end_offset() - batches[0].base_offset <= SEGMENT_OFFSETS_MAX;
            if !is_valid {
                return Err(self.out_of_range(assigned.base_offset));
            }
            end = assigned.end_offset();
        }
        Ok(())
    }

    /// Writes the leader epochs and the aborted index before the batches. Unless the power fails, a batch on disk therefore
    /// always has its entries in both files.
    fn write(
        &self,
        writer: &mut Writer,
        active: &Segment,
        batches: &[AssignedBatch<'_>],
        aborted: &[AbortedTransaction],
    ) -> Result<(), StorageError> {
        let epochs = self.write_new_epochs(writer, batches)?;
        if !aborted.is_empty() {
            if !active.aborted.has_file() {
                active.aborted.create(&*self.disk)?;
                self.names_changed.fetch_add(1, Ordering::AcqRel);
            }
            active.aborted.write(&*self.disk, aborted)?;
        }
        write_batches(active, batches)?;
        if let Some(epochs) = epochs {
            self.publish_epochs(epochs);
            writer.has_stale_epochs = false;
        }
        Ok(())
    }
}

impl AssignedBatch<'_> {
    /// The offset that follows the batch.
    pub(super) fn end_offset(&self) -> Offset {
        self.base_offset + (i64::from(self.batch.header().last_offset_delta) + 1)
    }

    /// Returns the header with the assigned offset and epoch.
    fn header(&self) -> BatchHeader {
        BatchHeader { base_offset: self.base_offset, leader_epoch: self.leader_epoch, ..*self.batch.header() }
    }
}

impl Writer {
    /// Returns the indexer of the active segment. If startup did not read the segment's end, reads and verifies it now.
    pub(super) fn indexer(&mut self, active: &Segment) -> Result<&mut Indexer, StorageError> {
        if self.indexer.is_none() {
            let end = active.end();
            let (indexer, found) = Indexer::at_end(active, end.position)?;
            if found != end {
                let reason = format!("the segment ends at offset {}, expected {}", found.offset, end.offset);
                return Err(StorageError::corrupt(&active.path, end.position.into(), reason));
            }
            self.indexer = Some(indexer);
        }
        Ok(self.indexer.get_or_insert_default())
    }
}

fn apply(open: &mut OpenTransactions, batches: &[AssignedBatch<'_>]) -> TransactionChanges {
    let mut changes = TransactionChanges::default();
    for assigned in batches.iter().filter(|assigned| is_transactional(assigned.batch.header())) {
        let header = assigned.header();
        changes.undo.push((header.producer_id, open.first_offset(header.producer_id)));
        changes.aborted.extend(open.apply(&header, Marker::from_batch(assigned.batch)));
    }
    changes
}

fn undo(
    writer: &mut Writer,
    active: &Segment,
    batches: &[AssignedBatch<'_>],
    changes: &TransactionChanges,
    error: &StorageError,
) -> Result<(), StorageError> {
    if let Some(open) = &mut writer.transactions {
        changes.undo.iter().rev().for_each(|(producer, first_offset)| open.set(*producer, *first_offset));
    }
    if !changes.aborted.is_empty() {
        active.aborted.truncate(active.aborted.len())?;
    }
    // If the file could not be opened, no batch data was written.
    if !error.is_out_of_files() {
        active.truncate_to_end()?;
        if batches.len() > 1 {
            // The failed write may have left complete batches. Sync the truncation. Otherwise, after a power loss, those batches
            // could reappear in place of batches that were appended later.
            active.sync()?;
        }
    }
    Ok(())
}

fn write_batches(active: &Segment, batches: &[AssignedBatch<'_>]) -> Result<(), StorageError> {
    let position = active.end().position;
    if let [assigned] = batches {
        let stamp = assigned.batch.stamp(assigned.base_offset, assigned.leader_epoch);
        return active.write(&[&stamp, &assigned.batch.bytes()[STAMP_BYTES..]], position);
    }
    let stamps: Vec<[u8; STAMP_BYTES]> = batches
        .iter()
        .map(|assigned| assigned.batch.stamp(assigned.base_offset, assigned.leader_epoch))
        .collect();
    let parts: Vec<&[u8]> = batches
        .iter()
        .zip(&stamps)
        .flat_map(|(assigned, stamp)| [&stamp[..], &assigned.batch.bytes()[STAMP_BYTES..]])
        .collect();
    active.write(&parts, position)
}
