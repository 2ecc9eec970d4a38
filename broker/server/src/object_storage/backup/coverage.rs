//! Computes the coverage of a leader's log: the offsets that its compacted copy and chunks contain. Journals have the rest.
//!
//! A log loses its coverage if the cleaner compacts records that are not uploaded yet. Only a new compacted copy repairs that.
//! Further chunks would not, because the cleaner may have removed a tombstone. An older chunk would still have the key's value,
//! and a restore would bring the deleted key back.

use std::ops::Range;
use std::sync::Arc;

use milena_core::remote::CompactedCopy;
use milena_protocol::records::{RecordBatch, batches};
use milena_protocol::{ErrorCode, Offset, Timestamp};
use milena_storage::{Log, ReadLimits, StorageError};

use crate::object_storage::RemoteStorage;
use crate::object_storage::backup::compacted_copies::StoredCopy;
use crate::object_storage::catalogs::Entry;
use crate::replica::partition::{Partition, TierState};
use crate::runtime::clock::now;

/// For this long after a new compacted copy is complete, journals still refer to the older objects. A point can use a copy only
/// three margins after its completion, so switching at once would leave a period without points. Tests use a shorter delay.
pub(crate) const COMPACTED_COPY_DELAY_MS: i64 =
    if cfg!(any(test, feature = "simulation")) { 500 } else { 5_000 };
/// Limits for the scan in [`has_all_records`]: the bytes in total, and the bytes of one read.
const SCAN_BYTES_MAX: u64 = 64 << 20;
const READ_BYTES_MAX: usize = 1 << 20;

/// The part of a log that a restore can read without journals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Coverage {
    /// The offset after the covered records. It is never below the local start. It can fall if a listing shows a lost chunk.
    pub(crate) end: Offset,
    pub(crate) compacted_copy: Option<CompactedCopy>,
    /// The time at which this leader completed or found the compacted copy, or 0.
    pub(crate) since: Timestamp,
}

/// A leader's current compacted copy, if any, and the values that decide when it needs a new one.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Baseline {
    pub(crate) compacted_copy: Option<StoredCopy>,
    pub(crate) since: Timestamp,
    /// The cleaner may have compacted the records below this offset, possibly on another replica or before a restart.
    pub(crate) cleaned_end: Offset,
    /// If the local start is below this offset, the log needs a new compacted copy, and has no coverage until then.
    pub(crate) required_end: Offset,
    /// The log's count of cleaner runs when the baseline was set.
    pub(crate) cleanings: u64,
}

impl RemoteStorage {
    /// Returns the coverage in the current leader epoch, without I/O. If the leader has none yet, schedules the partition's job.
    pub(crate) fn coverage(&self, partition: &Arc<Partition>) -> Option<Coverage> {
        if !is_backed_up(partition) {
            return Some(Coverage {
                end: partition.high_watermark(),
                compacted_copy: None,
                since: Timestamp(0),
            });
        }
        let entry = self.catalogs.entry(partition);
        if !entry.is_leader {
            return None;
        }
        // After a replaced timeline, even a log without local records must wait for its listing, which copies its chunks.
        if partition.local_start_offset() == partition.log_end_offset()
            && entry.baseline().is_none()
            && !self.has_predecessors()
            || entry.baseline().is_none() && self.has_restored_baseline(partition, entry.epoch)
        {
            entry.lock_baseline().get_or_insert_default();
        }
        let coverage = entry.journal_coverage(partition).filter(|_| entry.is_for(partition));
        if coverage.is_none() && entry.baseline().is_none() {
            self.baseline_requests.add(partition.key());
        } else if coverage.is_none() {
            self.request_chunk(partition);
        }
        coverage
    }

    /// Schedules the partition's job now, so that due chunks are uploaded without waiting for the next task interval.
    pub(crate) fn request_chunk(&self, partition: &Arc<Partition>) {
        if is_backed_up(partition) {
            self.requests.add(partition.key());
        }
    }
}

impl Entry {
    pub(crate) fn baseline(&self) -> Option<Baseline> {
        *self.lock_baseline()
    }

    pub(crate) fn coverage(&self, partition: &Partition) -> Option<Coverage> {
        self.coverage_from(self.baseline()?, partition)
    }

    /// Sets the baseline after a compacted copy is complete. Keeps the old baseline for [`Self::journal_coverage`] if that
    /// baseline still has a coverage.
    pub(crate) fn replace_baseline(&self, baseline: Baseline, partition: &Partition) {
        let mut previous = self.lock_previous_baseline();
        let replaced = self.lock_baseline().replace(baseline);
        *previous = replaced.filter(|it| self.coverage_from(*it, partition).is_some());
    }

    /// Returns the coverage for journals. After a new compacted copy, they keep the previous baseline for
    /// [`COMPACTED_COPY_DELAY_MS`], or until it becomes invalid. At all other times they use the current baseline.
    fn journal_coverage(&self, partition: &Partition) -> Option<Coverage> {
        let mut previous = self.lock_previous_baseline();
        let current = self.coverage(partition)?;
        let Some(baseline) = *previous else { return Some(current) };
        let is_recent = (0..COMPACTED_COPY_DELAY_MS).contains(&now().ms_since(current.since));
        let earlier = self
            .coverage_from(baseline, partition)
            .filter(|_| is_recent && TierState::of(partition).allows_compacted_copies());
        if earlier.is_none() {
            // Never return to the previous baseline. Garbage collection assumes that points never go back to an older copy.
            *previous = None;
        }
        Some(earlier.unwrap_or(current))
    }

    fn coverage_from(&self, baseline: Baseline, partition: &Partition) -> Option<Coverage> {
        let (catalog, state) = (self.catalog(partition), TierState::of(partition));
        let covered_end = |from: Offset| catalog.as_ref().map_or(from, |catalog| catalog.covered_end(from));
        let start = state.remote.end;
        // A log with a remote part stops using its compacted copy once ordinary chunks reach the copy's end.
        let unneeded_end = if state.remote.is_empty() { start } else { covered_end(start) };
        let compacted_copy =
            baseline.compacted_copy.map(|it| it.compacted_copy).filter(|it| it.end > unneeded_end);
        let end = covered_end(compacted_copy.map_or(start, |it| it.end));
        let needs_compacted_copy = state.allows_compacted_copies()
            && (start < baseline.required_end
                || end < baseline.cleaned_end.max(partition.retention_limit().cleanings().end));
        (state.is_confirmed && !needs_compacted_copy).then_some(Coverage {
            end,
            compacted_copy,
            since: baseline.since,
        })
    }

    /// Returns the offset below which the cleaner may have removed records.
    pub(crate) fn cleaned_end(&self, partition: &Partition) -> Offset {
        self.baseline()
            .map_or(Offset::ZERO, |it| it.cleaned_end.max(partition.retention_limit().cleanings().end))
    }
}

pub(crate) fn is_backed_up(partition: &Partition) -> bool {
    partition.retention_limit().is_enabled()
}

/// Returns true if a scan finds a record at every offset in `offsets`. That proves that compaction has removed none. Returns
/// false without a scan if the log has no leader epoch, or has more than [`SCAN_BYTES_MAX`] from `offsets.start` on. Blocks.
///
/// The cleaner's checkpoint would not prove this, because the replica may have fetched a log that was already compacted.
pub(crate) fn has_all_records(partition: &Partition, offsets: Range<Offset>) -> Result<bool, ErrorCode> {
    partition.read_log(|log| is_dense(log, offsets))
}

fn is_dense(log: &Log, offsets: Range<Offset>) -> Result<bool, StorageError> {
    if log.last_epoch().is_none() || log.bytes_from(offsets.start)? > SCAN_BYTES_MAX {
        return Ok(false);
    }
    let limits = ReadLimits { end_offset: offsets.end, bytes_max: READ_BYTES_MAX, at_least_one: true };
    let mut next = offsets.start;
    while next < offsets.end {
        let failed = |source| StorageError::Io { action: "read", path: log.dir().into(), source };
        let bytes = log.read(next, limits)?.into_bytes().map_err(failed)?;
        if bytes.is_empty() {
            return Ok(false);
        }
        for batch in batches(bytes) {
            match batch {
                Ok(batch) if is_complete_at(&batch, next) => next = batch.header().next_offset(),
                _ => return Ok(false),
            }
        }
    }
    Ok(true)
}

fn is_complete_at(batch: &RecordBatch, offset: Offset) -> bool {
    let header = batch.header();
    let offsets = header.base_offset..header.next_offset();
    offsets.contains(&offset) && i64::from(header.count) == offsets.end - offsets.start
}
