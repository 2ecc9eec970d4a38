//! The retention limit of a log: retention and the cleaner change only the records below it.
//!
//! If they want to pass the limit, they mark it as *reached*. The backup then lists the bucket, and raises the limit to the end
//! of the uploaded records. They ignore the limit if the disk is full, or if it is nearly full and the limit was already reached.

use milena_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp};
use milena_storage::{Log, Retention};
use milena_sync::MutexGuard;

use super::{Failure, Partition};

/// If more than this percentage of a disk is used, retention and the cleaner do not wait for uploads.
const DISK_PERCENT_MAX: u64 = 90;

/// The retention limit of one log. Its lock is never held during a disk call, or while another lock is taken.
#[derive(Debug, Default)]
pub(super) struct State {
    offset: Offset,
    is_reached: bool,
    /// True if records above the limit were discarded, until the replica's job has counted that in the metrics.
    is_overrun: bool,
    /// The base offset of the last chunk that could not be built, because the log is damaged or has message format v0 or v1.
    unreadable: Option<Offset>,
    cleanings: Cleanings,
}

/// Counts how often the cleaner has started on this log since it was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Cleanings {
    pub(crate) count: u64,
    /// The cleaner has changed no record at or above this offset.
    pub(crate) end: Offset,
}

pub(crate) struct RetentionLimit<'a>(&'a Partition);

impl Partition {
    pub(crate) fn retention_limit(&self) -> RetentionLimit<'_> {
        RetentionLimit(self)
    }
}

impl RetentionLimit<'_> {
    /// Turns the limit on, at offset 0. Before this call, the log has no limit.
    pub(crate) fn enable(&self) {
        self.0.retention_limit.get_or_init(Box::default);
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.0.retention_limit.get().is_some()
    }

    /// Returns the limit if retention or the cleaner waits for it to rise.
    pub(crate) fn reached(&self) -> Option<Offset> {
        self.lock().filter(|limit| limit.is_reached).map(|limit| limit.offset)
    }

    /// Raises the limit to the result of `covered_end`. The log cannot be truncated during that call. Returns true if the limit
    /// rose. Blocks.
    pub(crate) fn raise(
        &self,
        epoch: LeaderEpoch,
        covered_end: impl FnOnce() -> Offset,
    ) -> Result<bool, ErrorCode> {
        self.0.change_in_epoch(epoch, || {
            let end = covered_end();
            let Some(mut limit) = self.lock().filter(|limit| end > limit.offset) else {
                return Ok(false);
            };
            (limit.offset, limit.is_reached) = (end, false);
            Ok(true)
        })
    }

    /// Returns whether records were discarded without a backup since the last call.
    pub(crate) fn take_overrun(&self) -> bool {
        self.lock().is_some_and(|mut limit| std::mem::take(&mut limit.is_overrun))
    }

    pub(crate) fn cleanings(&self) -> Cleanings {
        self.lock().map(|limit| limit.cleanings).unwrap_or_default()
    }

    /// Returns the offset below which `retention` may delete. The caller holds the directory lock.
    pub(super) fn deletable_end(&self, now: Timestamp, retention: Retention) -> Result<Offset, Failure> {
        let committed = self.0.high_watermark();
        let Some(unreadable) = self.lock().map(|limit| limit.unreadable) else { return Ok(committed) };
        let wanted = self.0.change_log(|log| log.expired_end(now, retention, committed))?;
        // Ignore the limit if that deletes unreadable records, because uploads cannot continue until they are deleted.
        let frees_uploads = !self.0.damage().is_being_repaired()
            && unreadable.is_some_and(|at| (self.0.local_start_offset()..wanted).contains(&at));
        let end = if frees_uploads { wanted } else { self.permitted_end(wanted) };
        self.report_overrun(end);
        Ok(end.min(committed))
    }

    /// Returns the offset below which records may be discarded, at most `wanted`. Marks a lower limit as reached. Blocks.
    pub(super) fn permitted_end(&self, wanted: Offset) -> Offset {
        let start = self.0.local_start_offset();
        let Some(mut limit) = self.lock() else { return wanted };
        let offset = limit.offset.max(start);
        if wanted <= offset {
            return wanted;
        }
        limit.offset = offset;
        let was_reached = std::mem::replace(&mut limit.is_reached, true);
        drop(limit);
        if self.0.dir().health.is_full() || (was_reached && is_nearly_full(&self.0.log())) {
            wanted
        } else {
            offset
        }
    }

    /// Records that the cleaner will compact the log below `end`. Call it before the cleaner changes any record.
    pub(super) fn record_cleaning(&self, end: Offset) {
        self.count_cleaning(end);
        self.report_overrun(end);
    }

    /// Like [`Self::record_cleaning`], for records that the cleaner of another replica has compacted.
    pub(super) fn count_cleaning(&self, end: Offset) {
        if let Some(mut limit) = self.lock() {
            limit.cleanings =
                Cleanings { count: limit.cleanings.count + 1, end: limit.cleanings.end.max(end) };
        }
    }

    pub(crate) fn set_unreadable(&self, base: Option<Offset>) {
        if let Some(mut limit) = self.lock() {
            limit.unreadable = base;
        }
    }

    /// Lowers the limit after a truncation to `end`, because the records that are appended from there on are not uploaded.
    pub(super) fn truncate(&self, end: Offset) {
        if let Some(mut limit) = self.lock() {
            limit.offset = limit.offset.min(end);
            limit.cleanings.end = limit.cleanings.end.min(end);
            limit.unreadable = None;
        }
    }

    fn report_overrun(&self, end: Offset) {
        let start = self.0.local_start_offset();
        let Some(mut limit) = self.lock().filter(|limit| end > limit.offset.max(start)) else { return };
        limit.is_overrun = true;
        let from = limit.offset.max(start);
        drop(limit);
        tracing::warn!(
            topic = %self.0.topic, partition = self.0.index.0, from = from.0, to = end.0,
            "discarding records that the backup may lack, because the disk is nearly full or they cannot be uploaded"
        );
    }

    fn lock(&self) -> Option<MutexGuard<'_, State>> {
        self.0.retention_limit.get().map(|limit| limit.lock())
    }
}

/// Returns true above [`DISK_PERCENT_MAX`]. Returns false if the volume's size is unknown, so records stay until a write fails.
pub(super) fn is_nearly_full(log: &Log) -> bool {
    log.space().is_some_and(|space| space.usable_bytes < space.total_bytes / 100 * (100 - DISK_PERCENT_MAX))
}
