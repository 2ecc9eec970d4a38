//! The retention limit of a log: retention and the cleaner change only the records below it.
//!
//! When they need to pass the limit, they mark it as *reached*. The backup then lists the bucket, and raises the limit to the end
//! of the uploaded records. If it is still reached at their next attempt and the disk is nearly full, they ignore it.

use std::ops::Range;

use milena_core::metadata::topic_name::TRANSACTION_STATE;
use milena_protocol::records::{RecordBatch, batches};
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp};
use milena_storage::{Log, ReadLimits, Retention, StorageError};
use milena_sync::MutexGuard;

#[cfg(test)]
use super::tests::host::volume_bytes;
use super::{Failure, Partition};
use crate::replica::log_dir::LogDir;
#[cfg(not(test))]
use crate::replica::log_dir::volume_bytes;

/// Above this use of a disk, retention and the cleaner do not wait for uploads.
const DISK_PERCENT_MAX: i64 = 90;
/// Limit for the bytes that are searched for the effects of a cleaning, and for one read of that search.
const SCAN_BYTES_MAX: u64 = 64 << 20;
const READ_BYTES_MAX: usize = 1 << 20;

/// Its lock is never held during a disk call, or while another lock is taken.
#[derive(Debug, Default)]
pub(super) struct State {
    offset: Offset,
    is_reached: bool,
    /// True if records above the limit were discarded, until the job has counted that.
    is_overrun: bool,
    /// The base of the last chunk that could not be built, because of damage or the message formats 0 and 1.
    unreadable: Option<Offset>,
    cleanings: Cleanings,
}

/// The cleanings that have begun since the log was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Cleanings {
    pub(crate) count: u64,
    /// They changed no record at or above this offset.
    pub(crate) end: Offset,
}

impl Partition {
    /// Includes the partition in the backup. A restore needs no records of `__transaction_state`.
    pub(crate) fn back_up(&self) {
        if &*self.topic != TRANSACTION_STATE {
            self.retention_limit.get_or_init(Box::default);
        }
    }

    pub(crate) fn is_backed_up(&self) -> bool {
        self.retention_limit.get().is_some()
    }

    /// Returns the offset at which retention or the cleaner waits for the backup.
    pub(crate) fn reached_limit(&self) -> Option<Offset> {
        self.lock_limit().filter(|limit| limit.is_reached).map(|limit| limit.offset)
    }

    /// Raises the limit to `covered_end`, which runs while no truncation can change the history. Returns whether the limit rose.
    /// Blocks.
    pub(crate) fn raise_limit(
        &self,
        epoch: LeaderEpoch,
        covered_end: impl FnOnce() -> Offset,
    ) -> Result<bool, ErrorCode> {
        self.change_in_epoch(epoch, || {
            let end = covered_end();
            let Some(mut limit) = self.lock_limit().filter(|limit| end > limit.offset) else {
                return Ok(false);
            };
            (limit.offset, limit.is_reached) = (end, false);
            Ok(true)
        })
    }

    /// Returns whether records were discarded without a backup since the last call.
    pub(crate) fn take_overrun(&self) -> bool {
        self.lock_limit().is_some_and(|mut limit| std::mem::take(&mut limit.is_overrun))
    }

    pub(crate) fn cleanings(&self) -> Cleanings {
        self.lock_limit().map(|limit| limit.cleanings).unwrap_or_default()
    }

    /// Returns true if the topic is compacted, or this replica knows that it was.
    pub(crate) fn is_or_was_compacted(&self) -> bool {
        self.config.load().cleanup_compact || self.cleaned_to() > self.local_start_offset()
    }

    /// Returns true if each of `offsets` is known to have its record and a leader epoch. The cleaner's checkpoint cannot show
    /// that, because a replica can have copied a log that was already cleaned. Blocks.
    pub(crate) fn has_all_records(&self, offsets: Range<Offset>) -> Result<bool, ErrorCode> {
        self.read_log(|log| is_dense(log, offsets))
    }

    /// Returns the offset below which `retention` may delete. The caller holds the directory lock.
    pub(super) fn deletable_end(&self, now: Timestamp, retention: Retention) -> Result<Offset, Failure> {
        let committed = self.high_watermark();
        let Some(unreadable) = self.lock_limit().map(|limit| limit.unreadable) else { return Ok(committed) };
        let wanted = self.change_log(|log| log.expired_end(now, retention, committed))?;
        // Uploads cannot continue until the unreadable records are deleted.
        let frees_uploads = unreadable.is_some_and(|at| (self.local_start_offset()..wanted).contains(&at));
        let end = if frees_uploads { wanted } else { self.permitted_end(wanted) };
        self.report_overrun(end);
        Ok(end.min(committed))
    }

    /// Returns how far the records below `wanted` may be discarded. Marks the limit as reached if it is lower. Blocks.
    pub(super) fn permitted_end(&self, wanted: Offset) -> Offset {
        let start = self.local_start_offset();
        let Some(mut limit) = self.lock_limit() else { return wanted };
        let offset = limit.offset.max(start);
        if wanted <= offset {
            return wanted;
        }
        limit.offset = offset;
        let was_reached = std::mem::replace(&mut limit.is_reached, true);
        drop(limit);
        let dir = self.dir();
        if dir.health.is_full() || (was_reached && is_nearly_full(&dir)) { wanted } else { offset }
    }

    /// Must precede the first change of a cleaning that ends at `end`.
    pub(super) fn record_cleaning(&self, end: Offset) {
        if let Some(mut limit) = self.lock_limit() {
            limit.cleanings =
                Cleanings { count: limit.cleanings.count + 1, end: limit.cleanings.end.max(end) };
        }
        self.report_overrun(end);
    }

    pub(super) fn record_unreadable(&self, base: Offset) {
        if let Some(mut limit) = self.lock_limit() {
            limit.unreadable = Some(base);
        }
    }

    /// The records that will replace those from `end` on are in no listing.
    pub(super) fn truncate_limit(&self, end: Offset) {
        if let Some(mut limit) = self.lock_limit() {
            limit.offset = limit.offset.min(end);
            limit.cleanings.end = limit.cleanings.end.min(end);
            limit.unreadable = None;
        }
    }

    fn report_overrun(&self, end: Offset) {
        let start = self.local_start_offset();
        let Some(mut limit) = self.lock_limit().filter(|limit| end > limit.offset.max(start)) else { return };
        limit.is_overrun = true;
        let from = limit.offset.max(start);
        drop(limit);
        tracing::warn!(
            topic = %self.topic, partition = self.index.0, from = from.0, to = end.0,
            "discarding records that the backup may lack, because the disk is nearly full or they cannot be uploaded"
        );
    }

    fn lock_limit(&self) -> Option<MutexGuard<'_, State>> {
        self.retention_limit.get().map(|limit| limit.lock())
    }
}

/// A volume of unknown size keeps its records until a write fails.
pub(super) fn is_nearly_full(dir: &LogDir) -> bool {
    // The path of an in-memory disk must not be looked up on the host.
    if cfg!(feature = "simulation") {
        return false;
    }
    let volume = dir.io.track(|| volume_bytes(&dir.path));
    volume.is_ok_and(|(total, usable)| usable < total / 100 * (100 - DISK_PERCENT_MAX))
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
