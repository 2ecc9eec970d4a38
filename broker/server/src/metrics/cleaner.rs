//! Log cleaner metrics.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::page::{Family, Page, family};
use super::{Histogram, Usage};

const TIME: Family = family("milena_cleaner_time_seconds", "Time to clean a compacted log once");
const READ: Family = family("milena_cleaner_read_bytes", "Bytes of segments that were cleaned");
const WRITTEN: Family =
    family("milena_cleaner_written_bytes", "Bytes that remained in the segments after cleaning");

/// Totals of completed cleaner runs. Clones of [`super::StorageMetrics`] share them.
#[derive(Debug, Default)]
pub(crate) struct Cleaner {
    /// The memory that the running cleanings may use.
    pub(crate) reserved_bytes: Usage,
    time: Histogram,
    read: AtomicU64,
    written: AtomicU64,
}

impl Cleaner {
    /// Records that a log was cleaned.
    pub(crate) fn cleaned(&self, bytes_before: u64, bytes_after: u64, time: Duration) {
        self.time.observe_time(time);
        self.read.fetch_add(bytes_before, Ordering::Relaxed);
        self.written.fetch_add(bytes_after, Ordering::Relaxed);
    }

    pub(crate) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        page.histogram(TIME, &self.time)?;
        page.counter(READ, self.read.load(Ordering::Relaxed))?;
        page.counter(WRITTEN, self.written.load(Ordering::Relaxed))
    }
}
