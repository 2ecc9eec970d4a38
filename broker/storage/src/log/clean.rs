//! Compaction: keeps only the latest record of each key, at its original offset (KIP-280's default strategy, KIP-534).
//!
//! | step | call | files in the directory |
//! |---|---|---|
//! | read the dirty range and record the latest offset of each key | [`Log::cleaning`] | - |
//! | group the inactive segments; each group becomes one segment | [`Cleaning::next_group`] | - |
//! | create the group's new segment | [`Log::begin_cleaned`] | `.log.cleaned`, `.index.cleaned` ... |
//! | write the group's retained records to it | [`Cleaning::fill`] | - |
//! | replace the group with it | [`Log::swap`] | `.cleaned` -> `.swap` -> live; the old ones `.deleted` |
//!
//! The caller chooses when to compact and which range, and may stop at any point. A new segment that has not replaced its group
//! is then discarded. The caller must not move or delete the directory during the steps that create or rename files. The long
//! steps hold no lock, so reads and appends continue. A reader sees either the old segments or the new segment, and both contain
//! every record that must be retained.
//!
//! Compaction always retains:
//!
//! - records at or after the end of the cleaned range,
//! - the last batch of each producer (possibly emptied), to preserve its sequence,
//! - the last batch of each new segment (possibly emptied), so that a gap between two segments shows a missing one,
//! - the first batch of each leader epoch above 0 (possibly emptied), unlike Kafka,
//! - all batches of those epochs below the log start offset (possibly emptied), because any of them may be the first,
//! - markers of transactions that still have records,
//! - tombstones and other markers, until their delete horizon.
//!
//! Source: `Cleaner` of Apache Kafka.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::records::{BatchError, DeleteHorizon, Filtered, Record, RecordBatch};
use milena_protocol::{Offset, ProducerEpoch, ProducerId, Timestamp};

use super::Log;
use crate::error::StorageError;
use crate::index::{Entry, OffsetEntry, TimeEntry};
use crate::segment::scan::take_checked;
use crate::segment::{Checker, Segment};

mod keys;
mod lost_markers;
mod output;
mod rewrite;
pub(super) mod swap;
mod transactions;

use keys::KeyTable;
pub use output::CleanedSegment;
pub use rewrite::Rewrite;
use transactions::{Transactions, TxnOutcome};

/// Compaction loads the aborted transactions for this many offsets into memory at a time.
const ABORTED_WINDOW_OFFSETS: i64 = 16_384;
/// After reading this many bytes, compaction checks the free space and writes the retained ones.
const STEP_BYTES: usize = 1 << 20;

/// The last batch of an idempotent producer. Compaction retains it, so that the producer's next sequence can be validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastBatch {
    /// The offset of its last record.
    Data(Offset),
    /// The producer has only a transaction marker, with this epoch.
    Marker(ProducerEpoch),
}

/// The retention settings and memory limits of a compaction.
#[derive(Debug, Clone)]
pub struct CleanRules {
    /// The current time, for delete horizons.
    pub now: Timestamp,
    /// `delete.retention.ms`.
    pub delete_retention_ms: i64,
    /// Retains tombstones and markers after their delete horizon, because their earlier records can exist elsewhere.
    pub keeps_tombstones: bool,
    /// The last batch of every producer in the producer state.
    pub producers: HashMap<ProducerId, LastBatch>,
    /// Maximum memory of the key table, in bytes.
    pub table_bytes_max: u64,
    /// The maximum load factor of the key table.
    pub table_load_factor: f64,
}

/// Called with a byte count before those bytes are processed. It may sleep to throttle the compaction, or return false to cancel
/// it.
pub type CleanerThrottle<'a> = dyn FnMut(u64) -> bool + 'a;

/// One compaction run on one log.
#[derive(Debug)]
pub struct Cleaning<'a> {
    log: &'a Log,
    /// The log's segments when this compaction started, except the segments that the compaction has already replaced.
    segments: Arc<Vec<Arc<Segment>>>,
    /// The log's truncation count at the start of the run.
    truncations: u64,
    rules: CleanRules,
    keys: KeyTable,
    transactions: Transactions,
    /// The end of the range whose keys are in the table.
    end: Offset,
    groups: VecDeque<SegmentGroup>,
}

/// Adjacent segments that are compacted into one.
#[derive(Debug, Clone)]
pub struct SegmentGroup {
    segments: Vec<Arc<Segment>>,
    /// The base offset of the next segment.
    end: Offset,
    /// The log's truncation count when this compaction started. If the count changes, the compacted segment is discarded.
    /// Compaction drops a record because a newer record has the same key, and a truncation may have removed that newer record.
    truncations: u64,
}

impl Log {
    /// Starts a compaction by collecting the keys in `dirty`. The range must end at the base offset of a segment. Compaction does
    /// not change that segment.
    ///
    /// # Errors
    /// Disk errors and `Corrupt`. `Interrupted` if the throttle callback returns false.
    pub fn cleaning(
        &self,
        dirty: std::ops::Range<Offset>,
        rules: CleanRules,
        throttle: &mut CleanerThrottle<'_>,
    ) -> Result<Cleaning<'_>, StorageError> {
        let records = u64::try_from(dirty.end - dirty.start).unwrap_or(0);
        let keys = KeyTable::new(records, rules.table_bytes_max, rules.table_load_factor);
        let transactions = Transactions::default();
        let (end, groups) = (dirty.start, VecDeque::new());
        let (segments, truncations) = {
            let _writer = self.lock_to_change()?;
            (self.segments.load_full(), self.truncations.load(Ordering::Acquire))
        };
        let mut cleaning =
            Cleaning { log: self, segments, truncations, rules, keys, transactions, end, groups };
        cleaning.collect_keys(dirty, throttle)?;
        cleaning.transactions = Transactions::default();
        cleaning.group_segments();
        Ok(cleaning)
    }
}

impl Cleaning<'_> {
    /// Returns the offset up to which the log is clean once all groups are swapped. It equals the start of the dirty range if the
    /// key table cannot hold the keys of even one batch.
    pub fn end_offset(&self) -> Offset {
        self.end
    }

    /// Returns the number of keys in the dirty range.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Returns the next group of segments to compact.
    pub fn next_group(&mut self) -> Option<SegmentGroup> {
        self.groups.pop_front()
    }

    /// Writes the retained records of `group` to `cleaned`, and syncs it.
    ///
    /// # Errors
    /// Disk errors, `Corrupt` and `LowSpace`. `Interrupted` if the throttle callback returns false. The output must then be discarded.
    pub fn fill(
        &mut self,
        group: &SegmentGroup,
        cleaned: &mut CleanedSegment,
        throttle: &mut CleanerThrottle<'_>,
    ) -> Result<(), StorageError> {
        debug_assert_eq!(cleaned.segment.base_offset, group.base_offset(), "the output belongs to the group");
        // Drop the segments that were already replaced. Otherwise their files would stay open and keep using disk space.
        Arc::make_mut(&mut self.segments).retain(|segment| segment.base_offset >= group.base_offset());
        let mut step_bytes = 0;
        for segment in &group.segments {
            each_batch(
                self.log.checker(&self.segments, segment, Offset::ZERO)?,
                Offset::ZERO,
                throttle,
                |position, batch| {
                    let outcome = self.classify(segment, position, batch)?;
                    let retained = self
                        .filter(batch, outcome, group.end)
                        .map_err(|error| StorageError::corrupt(&segment.path, position, error))?;
                    debug_assert!(
                        retained.iter().all(|it| identity(it) == identity(batch)),
                        "a batch keeps its identity"
                    );
                    if let TxnOutcome::Aborts(aborted) = outcome {
                        cleaned.push_aborted(self.log, aborted)?;
                    }
                    retained.map_or(Ok(()), |retained| cleaned.push(retained.header(), retained.bytes()))?;
                    step_bytes += batch.size_bytes();
                    if step_bytes >= STEP_BYTES {
                        cleaned.write(self.log)?;
                        step_bytes = 0;
                    }
                    Ok(true)
                },
            )?;
        }
        cleaned.finish(self.log, group.segments.last().and_then(|last| last.modified()))
    }

    /// Classifies the next batch, after loading the aborted transactions that it may belong to.
    fn classify(
        &mut self,
        segment: &Segment,
        position: u64,
        batch: &RecordBatch,
    ) -> Result<TxnOutcome, StorageError> {
        let header = batch.header();
        if header.last_offset() >= self.transactions.loaded_end {
            let end = Offset(header.next_offset().0.saturating_add(ABORTED_WINDOW_OFFSETS));
            self.transactions.load(self.log.aborted_in(&self.segments, header.base_offset, end)?, end);
        }
        self.transactions
            .classify(batch)
            .map_err(|error| StorageError::corrupt(&segment.path, position, error))
    }

    fn collect_keys(
        &mut self,
        dirty: std::ops::Range<Offset>,
        throttle: &mut CleanerThrottle<'_>,
    ) -> Result<(), StorageError> {
        let segments = self.segments.clone();
        for (index, segment) in segments.iter().enumerate() {
            let next = segments.get(index + 1).map_or(dirty.end, |next| next.base_offset);
            if segment.base_offset >= dirty.end || next <= dirty.start {
                continue;
            }
            let mut is_full = false;
            each_batch(
                self.log.checker(&segments, segment, dirty.start)?,
                dirty.start,
                throttle,
                |position, batch| {
                    let outcome = self.classify(segment, position, batch)?;
                    let has_room = self.add_keys(batch, outcome, dirty.start);
                    is_full =
                        !has_room.map_err(|error| StorageError::corrupt(&segment.path, position, error))?;
                    Ok(!is_full)
                },
            )?;
            if is_full {
                return Ok(());
            }
            self.end = next.min(dirty.end);
        }
        // Retention may have deleted all dirty segments since the plan.
        self.end = dirty.end;
        Ok(())
    }

    /// Adds the keys of the batch to the table. Returns false if they do not all fit.
    fn add_keys(
        &mut self,
        batch: &RecordBatch,
        outcome: TxnOutcome,
        start: Offset,
    ) -> Result<bool, BatchError> {
        let header = batch.header();
        if outcome == TxnOutcome::Needed && !header.attributes.is_control() {
            for record in batch.records()?.without_headers() {
                let record = record?;
                let Some(key) = record.key.filter(|_| record.offset >= start) else { continue };
                if !self.keys.put(&key, record.offset) {
                    return Ok(false);
                }
            }
        }
        self.end = self.end.max(header.next_offset());
        Ok(true)
    }

    /// Returns the retained part of a batch.
    fn filter(
        &self,
        batch: &RecordBatch,
        outcome: TxnOutcome,
        group_end: Offset,
    ) -> Result<Option<RecordBatch>, BatchError> {
        let header = *batch.header();
        let is_marker = header.attributes.is_control();
        let has_expired = !self.rules.keeps_tombstones
            && header.attributes.has_delete_horizon()
            && header.base_timestamp <= self.rules.now;
        let is_unneeded = outcome == TxnOutcome::Unneeded;
        let horizon = DeleteHorizon {
            at: Timestamp(self.rules.now.0.saturating_add(self.rules.delete_retention_ms)),
            always: is_unneeded && is_marker,
        };
        let filtered = if is_unneeded && (!is_marker || has_expired) {
            Filtered::Empty
        } else {
            batch.filter_ignoring_headers(horizon, |record| {
                is_marker || self.should_retain(record, has_expired)
            })?
        };
        Ok(match filtered {
            Filtered::Same => Some(batch.clone()),
            Filtered::Changed(changed) => Some(changed),
            Filtered::Empty => self.must_retain_empty(batch, group_end).then(|| batch.emptied()),
        })
    }

    /// Returns whether a record is the latest for its key and is not an expired tombstone.
    fn should_retain(&self, record: &Record, has_expired: bool) -> bool {
        if record.offset >= self.end {
            return true;
        }
        let Some(key) = &record.key else { return false };
        let is_last = self.keys.get(key).is_none_or(|last| record.offset >= last);
        is_last && (record.value.is_some() || !has_expired)
    }

    /// Returns whether an empty batch must be retained. The module's documentation lists the cases.
    fn must_retain_empty(&self, batch: &RecordBatch, group_end: Offset) -> bool {
        let header = batch.header();
        let is_last_of_producer = match self.rules.producers.get(&header.producer_id) {
            _ if !header.has_producer_id() => false,
            Some(LastBatch::Data(offset)) => header.last_offset() == *offset,
            Some(LastBatch::Marker(epoch)) => {
                header.attributes.is_control() && header.producer_epoch == *epoch
            }
            None => false,
        };
        is_last_of_producer || header.next_offset() == group_end || self.may_begin_epoch(batch)
    }

    /// A new replica or a moved log derives its epochs from the batches. If one began too late there, that replica could become
    /// the leader and let a follower keep uncommitted records of the previous epoch. The log has no epochs below its start, but a
    /// restart can lower the start again.
    fn may_begin_epoch(&self, batch: &RecordBatch) -> bool {
        let header = batch.header();
        let epoch = self.log.epoch_of(header.last_offset());
        header.leader_epoch.0 > 0 && (epoch.is_none() || self.log.epoch_of(header.base_offset + -1) != epoch)
    }

    fn group_segments(&mut self) {
        let (segments, truncations) = (self.segments.clone(), self.truncations);
        let config = self.log.lock().config;
        let mut group: Option<(SegmentGroup, Size)> = None;
        for (segment, next) in segments.iter().zip(segments.iter().skip(1)) {
            if segment.base_offset >= self.end {
                break;
            }
            let (size, end) = (Size::from_segment(segment), next.base_offset);
            match &mut group {
                Some((group, total)) if total.fits(&size, &config) && group.can_span(end) => {
                    group.segments.push(segment.clone());
                    group.end = end;
                    *total = total.plus(&size);
                }
                _ => {
                    let begun = (SegmentGroup { segments: vec![segment.clone()], end, truncations }, size);
                    self.groups.extend(group.replace(begun).map(|(group, _)| group));
                }
            }
        }
        self.groups.extend(group.map(|(group, _)| group));
        debug_assert!(
            self.groups.iter().is_sorted_by(|a, b| a.end == b.base_offset()),
            "groups are adjacent"
        );
    }
}

impl SegmentGroup {
    fn size_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| u64::from(segment.end().position)).sum()
    }

    fn base_offset(&self) -> Offset {
        self.segments.first().map_or(self.end, |first| first.base_offset)
    }

    /// Returns whether all offsets below `end` fit into 32 bits relative to the group's base offset.
    fn can_span(&self, end: Offset) -> bool {
        end - self.base_offset() <= i64::from(i32::MAX)
    }
}

/// The sizes of a segment's files, in bytes.
#[derive(Debug, Clone, Copy)]
struct Size {
    log: u64,
    offsets: u64,
    times: u64,
}

impl Size {
    fn from_segment(segment: &Segment) -> Self {
        Self {
            log: segment.end().position.into(),
            offsets: (segment.offsets.len() * OffsetEntry::SIZE) as u64,
            times: (segment.times.len() * TimeEntry::SIZE) as u64,
        }
    }

    fn plus(&self, other: &Self) -> Self {
        Self {
            log: self.log + other.log,
            offsets: self.offsets + other.offsets,
            times: self.times + other.times,
        }
    }

    fn fits(&self, other: &Self, config: &super::LogConfig) -> bool {
        let sum = self.plus(other);
        sum.log <= u64::from(config.segment_bytes)
            && sum.offsets.max(sum.times) <= u64::from(config.index_bytes_max)
    }
}

/// Returns the fields on which replication and duplicate detection depend.
fn identity(batch: &RecordBatch) -> impl PartialEq + use<> {
    let it = batch.header();
    (it.base_offset, it.last_offset(), it.leader_epoch, it.producer_id, it.producer_epoch, it.base_sequence)
}

/// Calls `visit` for every batch that ends after `from`, until it returns false.
fn each_batch(
    mut batches: Checker,
    from: Offset,
    throttle: &mut CleanerThrottle<'_>,
    mut visit: impl FnMut(u64, &RecordBatch) -> Result<bool, StorageError>,
) -> Result<(), StorageError> {
    let segment = batches.segment.clone();
    while let Some((position, header)) = batches.next(Offset(i64::MAX))? {
        if header.last_offset() < from {
            continue;
        }
        let (_, batch) = take_checked(&mut batches.bytes(position, &header)?)
            .map_err(|error| segment.corrupt(position, error))?;
        let batch = batch
            .ok_or_else(|| segment.corrupt(position, "the message formats 0 and 1 cannot be compacted"))?;
        if !throttle(batch.size_bytes() as u64) {
            return Err(StorageError::Interrupted { path: segment.path.to_path_buf() });
        }
        if !visit(position.into(), &batch)? {
            break;
        }
    }
    Ok(())
}
