//! A log: the segments of one replica in one folder, appended at one end, read anywhere, deleted at the other end.
//!
//! | call | who | blocks on |
//! |---|---|---|
//! | [`Log::append`], [`Log::truncate_to`], [`Log::delete_old`] ... | the one owner of the replica, under its lock | each other |
//! | [`Log::read`], [`Log::offset_for_timestamp`], offsets, epochs | anyone | nothing but the disk |
//! | [`Log::flush`], [`Log::checkpoint`] | anyone; the metadata log before every acknowledgement | the disk |
//!
//! The caller assigns offsets: it passes each batch with its base offset and leader epoch ([`Placed`]). The log derives
//! everything else from the batches: the sparse indexes, the aborted index, the leader epochs and the producer state.
//!
//! A change that fails has one of two results:
//!
//! | result | when | afterwards |
//! |---|---|---|
//! | undone | the error is transient, and the log could restore its state | the log is as before the call |
//! | closed | any other error | every read and change fails with `Closed`; the owner opens the log again |
//!
//! The log closes itself, so a caller that ignores an error cannot continue with a half-changed log.
//!
//! Source: `UnifiedLog`, `LogSegment` and `LogLoader` of Apache Kafka, for the files and when they change.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use milena_protocol::records::RecordBatch;
use milena_protocol::{LeaderEpoch, Offset, Timestamp};

use crate::disk::Disk;
use crate::error::StorageError;
use crate::segment::{Indexer, Segment};
use crate::transactions::OpenTransactions;
use pending_deletes::Condemned;

mod append;
mod clean;
mod epochs;
mod flush;
mod listing;
mod loss;
mod open;
mod pending_deletes;
mod read;
mod recover;
mod replay;
mod retain;
mod roll;
mod side_files;
mod snapshots;
mod summary;
mod truncate;

pub use clean::{CleanRules, Cleaned, Cleaning, Group, LastBatch, Pace};
pub use epochs::EpochStart;
pub use read::{ReadLimits, TimestampedOffset};
pub use retain::Retention;
pub use summary::{SegmentSummary, SegmentTimes};

/// How a log is cut into segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogConfig {
    /// `segment.bytes`: a segment is rolled before it grows beyond this.
    pub segment_bytes: u32,
    /// `segment.ms`: a segment is rolled when its first record is older than this.
    pub segment_age_ms_max: i64,
    /// `index.interval.bytes`: distance of index entries.
    pub index_interval_bytes: u32,
    /// `segment.index.bytes`: a segment is rolled when an index would grow beyond this.
    pub index_bytes_max: u32,
    /// `segment.jitter.ms`: how much earlier a segment may be rolled for its age, so that not all are at once.
    pub segment_jitter_ms: i64,
    /// `preallocate`: a new segment's file has its full size at once.
    pub preallocate: bool,
    /// `file.delete.delay.ms`: how long files of deleted segments stay as `.deleted`; not at all where it is zero.
    pub file_delete_delay_ms: i64,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            segment_age_ms_max: 7 * 24 * 3_600_000,
            index_interval_bytes: 4096,
            index_bytes_max: 10 << 20,
            segment_jitter_ms: 0,
            preallocate: false,
            file_delete_delay_ms: 0,
        }
    }
}

/// What is known about a log before it is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Opening {
    /// The last stop was in order: everything on disk is whole, only the end is looked up.
    pub clean: bool,
    /// What [`Log::recovery_point`] said last before the crash; absent means that nothing is known to be durable.
    pub recovery_point: Option<Offset>,
    /// Records below this offset were deleted. It is also the base of a log that has no segment yet.
    pub start_offset: Option<Offset>,
    /// The clock, for `segment.ms`.
    pub now: Timestamp,
    /// The owner never left more than one batch unsynced, and no gap between offsets: whole batches after a damaged one
    /// are then no trace of a crash, and opening fails instead of cutting them off.
    pub one_unsynced_batch: bool,
    /// From here on the owner left more unsynced all the same, in one segment.
    pub unsynced_from: Option<Offset>,
    /// A gap between two segments beyond the recovery point is no sign of a loss: the log was compacted, or Apache Kafka
    /// copied it from a compacted one. Without this, recovery truncates the log at such a gap.
    pub may_have_gaps: bool,
    /// The same holds for a gap that begins below this offset, up to which the cleaner has written and synced the log.
    pub cleaned_to: Option<Offset>,
    /// [`Log::size_bytes`] at the clean shutdown. Without it, or with another size, the end of the log is looked up.
    pub size_bytes: Option<u64>,
    /// Derives the whole aborted index from the transaction markers again.
    pub rebuilds_aborted_index: bool,
    /// The machine has not lost power since the last recovery, so only the last write can be partial.
    pub has_kept_writes: bool,
}

/// A batch and where it goes. The stamp is written in place of the batch's own first 16 bytes.
#[derive(Debug, Clone, Copy)]
pub struct Placed<'a> {
    /// Whole, with a valid CRC.
    pub batch: &'a RecordBatch,
    /// At or after the log end offset.
    pub base_offset: Offset,
    /// Never lower than that of the batch before.
    pub leader_epoch: LeaderEpoch,
}

/// The result of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    /// The new log end offset.
    pub end_offset: Offset,
}

/// A truncation by recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repair {
    /// The last segment that remains.
    pub path: PathBuf,
    /// Its remaining bytes.
    pub position: u64,
    /// The bytes that were removed from this segment and the later ones.
    pub bytes: u64,
    /// The damage.
    pub reason: String,
    /// The files that hold the removed bytes.
    pub side_files: Vec<PathBuf>,
}

/// A log on disk.
#[derive(Debug)]
pub struct Log {
    disk: Arc<dyn Disk>,
    folder: PathBuf,
    /// By base offset, never empty; the last one is appended to.
    segments: ArcSwap<Vec<Arc<Segment>>>,
    start_offset: AtomicI64,
    /// The records below are durable.
    durable_end: AtomicI64,
    /// So are the indexes and epochs below.
    recovery_point: AtomicI64,
    /// How often the end moved back.
    truncations: AtomicU64,
    /// Ascending in epoch and offset.
    epochs: ArcSwap<Vec<EpochStart>>,
    /// How often names were added or removed, and how many of those changes are durable.
    names_changed: AtomicU64,
    names_synced: AtomicU64,
    epochs_changed: AtomicU64,
    epochs_synced: AtomicU64,
    /// The offsets of the producer snapshots.
    snapshots: Mutex<BTreeSet<Offset>>,
    /// False if no segment has an entry in its aborted index.
    has_aborted: AtomicBool,
    scanned_bytes: u64,
    repair: Option<Repair>,
    has_lost_batches: AtomicBool,
    condemned: Mutex<Condemned>,
    /// Held during a sync or a truncation. It is taken before `writer`.
    syncs: Mutex<()>,
    is_closed: AtomicBool,
    /// The folder's name may belong to another log by now. Set under the lock of `writer`.
    is_retired: AtomicBool,
    writer: Mutex<Writer>,
}

/// What only appends know.
#[derive(Debug)]
struct Writer {
    config: LogConfig,
    /// Nothing was appended yet: whose log it is becomes durable before.
    is_unused: bool,
    /// The state of the active segment. After a clean shutdown it is looked up before the first append.
    indexer: Option<Indexer>,
    /// `None` until the first replay.
    transactions: Option<OpenTransactions>,
    /// When the active segment was created or opened.
    opened: Timestamp,
    /// The file of the leader epochs differs from memory, and must be written before the next append.
    has_stale_epochs: bool,
}

impl Log {
    /// Opens the log in `folder`, makes it where there is none, and repairs it after a crash: segments that may hold
    /// unsynced bytes are read, everything from the first damaged batch on moves to side files, and the indexes are rebuilt.
    ///
    /// # Errors
    /// Of the disk. Damaged bytes are no error, but for `Corrupt` with [`Opening::one_unsynced_batch`].
    pub fn open(
        disk: Arc<dyn Disk>,
        folder: &Path,
        config: LogConfig,
        opening: Opening,
    ) -> Result<Self, StorageError> {
        open::open(disk, folder, config, opening)
    }

    /// The folder the log was opened in.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// What was cut off when the log was opened.
    pub fn repair(&self) -> Option<&Repair> {
        self.repair.as_ref()
    }

    /// The first offset that can be read.
    pub fn start_offset(&self) -> Offset {
        Offset(self.start_offset.load(Ordering::Acquire))
    }

    /// The offset that the next record gets.
    pub fn end_offset(&self) -> Offset {
        self.segments.load().last().map_or(Offset(0), |segment| segment.end().offset)
    }

    /// Where the segment begins that is appended to.
    pub fn active_base_offset(&self) -> Offset {
        self.segments.load().last().map_or(Offset(0), |segment| segment.base_offset)
    }

    fn first_base_offset(&self) -> Offset {
        self.segments.load().first().map_or(Offset(0), |segment| segment.base_offset)
    }

    fn active(&self) -> Arc<Segment> {
        self.segments.load().last().cloned().expect("a log always has a segment")
    }

    /// Bytes that were read and checked when the log was opened.
    pub fn scanned_bytes(&self) -> u64 {
        self.scanned_bytes
    }

    /// Bytes of all segments, indexes not counted.
    pub fn size_bytes(&self) -> u64 {
        self.segments.load().iter().map(|segment| u64::from(segment.end().position)).sum()
    }

    /// Number of segments.
    pub fn segment_count(&self) -> usize {
        self.segments.load().len()
    }

    /// Whether an append would have to wait. For tests that interleave calls on one thread.
    pub fn is_locked(&self) -> bool {
        self.writer.try_lock().is_err()
    }

    /// Changes the configuration for appends to come.
    pub fn set_config(&self, config: LogConfig) {
        self.lock().config = config;
    }

    /// Whether the log is closed after a failure.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Closes the log without writing anything, and waits for running syncs and appends. The directory may then be opened
    /// again.
    pub fn abandon(&self) {
        self.is_closed.store(true, Ordering::Release);
        let _syncs = self.lock_syncs();
        let _writer = self.lock();
    }

    fn check_open(&self) -> Result<(), StorageError> {
        if self.is_closed() { Err(StorageError::Closed { path: self.folder.clone() }) } else { Ok(()) }
    }

    /// Runs a change that leaves the log as it was after a transient error. Any other error closes the log.
    fn close_unless_transient<T>(
        &self,
        change: impl FnOnce() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        change().inspect_err(|error| {
            self.is_closed.fetch_or(!error.is_transient(), Ordering::AcqRel);
        })
    }

    /// Runs a change that cannot be undone. Any error closes the log.
    fn or_close<T>(&self, change: impl FnOnce() -> Result<T, StorageError>) -> Result<T, StorageError> {
        change().inspect_err(|_| self.is_closed.store(true, Ordering::Release))
    }

    /// Every change begins here.
    fn lock_to_change(&self) -> Result<MutexGuard<'_, Writer>, StorageError> {
        let writer = self.lock();
        self.check_open().map(|()| writer)
    }

    fn lock_syncs(&self) -> MutexGuard<'_, ()> {
        self.syncs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn out_of_range(&self, offset: Offset) -> StorageError {
        let (start, end) = (self.start_offset(), self.end_offset());
        StorageError::OutOfRange { path: self.folder.clone(), offset, start, end }
    }
}

#[cfg(test)]
mod tests;
