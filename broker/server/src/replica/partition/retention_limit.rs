//! The retention limit of a log: retention and the cleaner change only the records below it.
//!
//! If they want to pass the limit, they mark it as *reached*. The backup then lists the bucket, and raises the limit to the end
//! of the uploaded records. [`Uploads`] says when they cannot wait for that.

use milena_core::retention::{Expiry, Uploads};
use milena_protocol::{ErrorCode, LeaderEpoch, Offset};
use milena_sync::MutexGuard;

use super::Partition;
use super::retention::Retention;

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

    /// Returns `None` if the log has no limit.
    pub(super) fn uploads(&self) -> Option<Uploads> {
        let (offset, are_awaited, unreadable) =
            self.lock().map(|it| (it.offset, it.is_reached, it.unreadable))?;
        let start = self.0.local_start_offset();
        let stuck_at = unreadable.filter(|at| *at >= start && !self.0.damage().is_being_repaired());
        Some(Uploads { end: offset.max(start), are_awaited, stuck_at })
    }

    /// Records the decision of retention. Call it before the segments are deleted.
    pub(super) fn record_deletion(&self, expiry: Expiry) {
        if expiry.awaits_upload {
            self.mark_reached();
        }
        self.report_overrun(expiry.end);
    }

    /// Returns the offset below which the cleaner may change records, at most `wanted`. Marks a lower limit as reached. Blocks.
    pub(super) fn permitted_end(&self, wanted: Offset) -> Offset {
        let Some(uploads) = self.uploads().filter(|it| it.end < wanted) else { return wanted };
        self.mark_reached();
        uploads.permitted_end(wanted, Retention(self.0).disk_state())
    }

    fn mark_reached(&self) {
        let start = self.0.local_start_offset();
        if let Some(mut limit) = self.lock() {
            (limit.offset, limit.is_reached) = (limit.offset.max(start), true);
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
