//! A log: the segments of one replica in one directory. Records are appended at the end and deleted from the start.
//!
//! | call | caller | blocks on |
//! |---|---|---|
//! | [`Log::append`], [`Log::truncate_to`], [`Log::delete_below`] ... | the replica's owner, under its lock | each other |
//! | [`Log::read`], [`Log::offset_for_timestamp`], offsets, epochs | any thread | only the disk |
//! | [`Log::flush`], [`Log::checkpoint`] | any thread; the metadata log before every acknowledgement | the disk |
//!
//! The caller assigns offsets: it passes each batch with its base offset and leader epoch ([`AssignedBatch`]). The log derives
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
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use milena_protocol::records::RecordBatch;
use milena_protocol::{LeaderEpoch, Offset, Timestamp};
use milena_sync::{Mutex, MutexGuard};
use pending_deletes::PendingDeletes;

use crate::disk::Disk;
use crate::error::StorageError;
use crate::segment::{Indexer, Segment};
use crate::transactions::OpenTransactions;

mod append;
mod clean;
mod copy;
mod damage;
mod epochs;
mod first_segment;
mod flush;
mod inspect;
pub(crate) mod leftovers;
mod listing;
mod loss;
mod open;
mod pending_deletes;
mod read;
mod recover;
mod remote;
mod replaced;
mod replay;
mod retain;
mod roll;
mod side_files;
mod snapshots;
mod space;
mod summary;
mod truncate;
mod unreadable;
mod wal;

pub use clean::{CleanRules, CleanedSegment, CleanerThrottle, Cleaning, LastBatch, Rewrite, SegmentGroup};
pub use damage::{DamagedSegment, Hole, copied_end, gaps};
pub use epochs::EpochStart;
pub(crate) use epochs::epoch_at;
pub use inspect::Inspection;
pub use leftovers::Leftover;
pub use open::REBUILD_MARKER;
pub use read::{ReadLimits, TimestampedOffset};
pub use remote::Resume;
pub use replay::ProducersAt;
pub use retain::Cut;
pub use summary::{SegmentSummary, SegmentTimes};
pub use unreadable::set_aside_unreadable;

/// The segment settings of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogConfig {
    /// `segment.bytes`: a segment is rolled before it grows beyond this.
    pub segment_bytes: u32,
    /// `segment.ms`: a segment is rolled when its first record is older than this.
    pub segment_age_ms_max: i64,
    /// `index.interval.bytes`: the number of log bytes between index entries.
    pub index_interval_bytes: u32,
    /// `segment.index.bytes`: a segment is rolled when an index would grow beyond this.
    pub index_bytes_max: u32,
    /// `segment.jitter.ms`: the maximum jitter that is subtracted from `segment.ms`, so that logs do not all roll at once.
    pub segment_jitter_ms: i64,
    /// `file.delete.delay.ms`: how long the files of deleted segments remain as `.deleted`. Zero removes them immediately.
    pub file_delete_delay_ms: i64,
    /// Whether the records below the first segment may be in object storage, because the topic is tiered or restored.
    pub is_tiered: bool,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            segment_age_ms_max: 7 * 24 * 3_600_000,
            index_interval_bytes: 4096,
            index_bytes_max: 10 << 20,
            segment_jitter_ms: 0,
            file_delete_delay_ms: 0,
            is_tiered: false,
        }
    }
}

/// The information that [`Log::open`] needs about the log's previous state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogOpenOptions {
    /// True if the last shutdown was clean. The files are then intact, and only the log end must be looked up.
    pub clean: bool,
    /// The last [`Log::recovery_point`] before the crash. `None` means that nothing is known to be durable.
    pub recovery_point: Option<Offset>,
    /// The stored high watermark.
    pub high_watermark: Option<Offset>,
    /// The log start offset: records below it were deleted. If the log has no segment yet, its first segment starts here.
    /// The start in the `.milena_remote` file of a tiered log takes precedence.
    pub start_offset: Option<Offset>,
    /// The current time, for `segment.ms`.
    pub now: Timestamp,
    /// True if the log was written with at most one unsynced batch at a time, and without gaps between offsets. A crash can then
    /// damage only the last batch. If recovery finds valid batches after a damaged batch, it fails instead of truncating the log.
    pub one_unsynced_batch: bool,
    /// An exception to `one_unsynced_batch`: from this offset on, several batches in one segment may be unsynced.
    pub unsynced_from: Option<Offset>,
    /// True if the log was compacted, or Apache Kafka copied it from a compacted log. Recovery then accepts an offset gap between
    /// two segments. If false, recovery treats such a gap after the recovery point as data loss, and truncates the log there.
    pub may_have_gaps: bool,
    /// The offset up to which the cleaner has written and synced the log. Recovery accepts a gap that starts below this offset,
    /// even if `may_have_gaps` is false.
    pub cleaned_to: Option<Offset>,
    /// [`Log::size_bytes`] at the clean shutdown. If this value is `None` or differs from the actual size, the log end offset is
    /// read from the last segment.
    pub size_bytes: Option<u64>,
    /// True if the partition has other replicas.
    pub has_other_replicas: bool,
    /// True if the records are uploaded. Without this or other replicas, the log starts at the first segment that it still has.
    pub has_bucket: bool,
    /// True if a tool has copied the files. The log is then checked like a restored one if its size has changed.
    pub is_copy: bool,
    /// True if any file and any seal may be missing.
    pub is_restored: bool,
    /// The meaning of a gap after a segment of such a log, unless a seal explains it.
    pub on_gap: OnGap,
    /// Whether to rebuild the whole aborted index from the transaction markers.
    pub rebuilds_aborted_index: bool,
    /// True if the machine has not lost power since the last recovery. Only the last write can then be partial.
    pub has_kept_writes: bool,
    /// The current leader epoch of the partition or the quorum. If a batch has a higher epoch, recovery treats that epoch as
    /// damaged and ignores it.
    pub leader_epoch_max: Option<LeaderEpoch>,
}

/// See [`LogOpenOptions::on_gap`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnGap {
    /// It is the result of a compaction by Apache Kafka or an earlier version.
    #[default]
    Accept,
    /// It is damage.
    Repair,
    /// The log ends there, because another replica has all committed records.
    Truncate,
}

/// A batch with its assigned offset and leader epoch, which replace the batch's first 16 bytes when it is written.
#[derive(Debug, Clone, Copy)]
pub struct AssignedBatch<'a> {
    /// A complete batch with a valid CRC.
    pub batch: &'a RecordBatch,
    /// Must be at or after the log end offset.
    pub base_offset: Offset,
    /// Must not be lower than the epoch of the previous batch.
    pub leader_epoch: LeaderEpoch,
}

/// The result of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendResult {
    /// The new log end offset.
    pub end_offset: Offset,
}

/// A truncation that recovery performed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repair {
    /// The last segment that remains.
    pub path: PathBuf,
    /// The remaining size of that segment, in bytes.
    pub position: u64,
    /// The bytes that were removed from this segment and the later ones.
    pub bytes: u64,
    /// A description of the damage.
    pub reason: String,
    /// The files that hold the removed bytes.
    pub side_files: Vec<PathBuf>,
}

/// A log on disk.
#[derive(Debug)]
pub struct Log {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Sorted by base offset and never empty. The last one is the active segment.
    segments: ArcSwap<Vec<Arc<Segment>>>,
    start_offset: AtomicI64,
    /// The former start offset while a copy or a truncation exposes the records below it, and otherwise 0.
    pending_start: AtomicI64,
    remote: remote::RemoteState,
    /// The records below this offset are durable.
    durable_end: AtomicI64,
    /// The records, indexes and epochs below this offset are durable.
    recovery_point: AtomicI64,
    /// The number of truncations of the log end.
    truncations: AtomicU64,
    /// Ascending in epoch and offset.
    epochs: ArcSwap<Vec<EpochStart>>,
    /// Counts the file creations and removals in the directory. `names_synced` counts how many of them are durable.
    names_changed: AtomicU64,
    names_synced: AtomicU64,
    epochs_changed: AtomicU64,
    epochs_synced: AtomicU64,
    /// The offsets of the producer snapshots.
    snapshots: Mutex<BTreeSet<Offset>>,
    /// False if no segment has an entry in its aborted index.
    has_aborted: AtomicBool,
    /// [`LogOpenOptions::leader_epoch_max`].
    opened_in: Option<LeaderEpoch>,
    scanned_bytes: u64,
    has_other_replicas: bool,
    repair: Option<Box<Repair>>,
    has_lost_batches: AtomicBool,
    has_accepted_gap: bool,
    has_rebuilt_epochs: bool,
    is_marked_mixed: AtomicBool,
    /// True if a segment became suspect or damaged since [`Log::take_report`].
    has_report: AtomicBool,
    pending_deletes: Mutex<PendingDeletes>,
    /// The side files of [`Log::truncate_to_replace`].
    replaced: Mutex<Vec<replaced::Replaced>>,
    /// Held during a sync or a truncation. It is taken before `writer`.
    syncs: Mutex<()>,
    wal: wal::Membership,
    is_closed: AtomicBool,
    /// True after [`Log::retire`]: another log may now use the same directory name. It is set under the `writer` lock.
    is_retired: AtomicBool,
    writer: Mutex<Writer>,
}

/// The state that only writers use.
#[derive(Debug)]
struct Writer {
    config: LogConfig,
    /// True while the log is empty and its topic id may not be durable.
    must_sync_topic_id: bool,
    /// The indexing state of the active segment. After a clean shutdown it may be `None` until the first append reads it from the
    /// segment.
    indexer: Option<Indexer>,
    /// The open transactions. `None` until [`Log::replay`] or a transactional append has read them from the log.
    transactions: Option<OpenTransactions>,
    /// When the active segment was created or opened.
    opened: Timestamp,
    /// True if the leader epoch checkpoint differs from the epochs in memory. The file must then be written before the next
    /// append.
    has_stale_epochs: bool,
}

impl Log {
    /// Opens the log in a directory, or creates the log. After a crash, this also runs recovery. Recovery reads the segments that
    /// may hold unsynced bytes, moves the first damaged batch and all later bytes to `.truncated` files, and rebuilds the
    /// indexes.
    ///
    /// # Errors
    /// Disk errors. Damaged data is normally repaired, but it can cause `Corrupt` if [`LogOpenOptions::one_unsynced_batch`] is
    /// set.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        config: LogConfig,
        options: LogOpenOptions,
    ) -> Result<Self, StorageError> {
        open::open(disk, dir, config, options).inspect(Self::check_recovered)
    }

    /// Recovery establishes these invariants for any files that it accepts.
    fn check_recovered(&self) {
        let (end, starts) = (self.end_offset(), self.epochs());
        debug_assert!((Offset::ZERO..=end).contains(&self.start_offset()), "the log start is within the log");
        debug_assert!(self.durable_end() <= end, "only existing records are durable");
        debug_assert!(epochs::ascend(&starts), "leader epochs and their offsets ascend");
        debug_assert!(starts.iter().all(|it| it.start_offset <= end), "no epoch starts after the log end");
        debug_assert!(self.snapshots.lock().last() <= Some(&end), "no snapshot is after the log end");
    }

    /// Returns the directory in which the log was opened.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the truncation that recovery performed when the log was opened, if any.
    pub fn repair(&self) -> Option<&Repair> {
        self.repair.as_deref()
    }

    /// The first offset that was not deleted. See also [`Log::local_start_offset`].
    pub fn start_offset(&self) -> Offset {
        Offset(self.start_offset.load(Ordering::Acquire))
    }

    /// The offset that the next record gets.
    pub fn end_offset(&self) -> Offset {
        self.segments.load().last().map_or(Offset(0), |segment| segment.end().offset)
    }

    /// Returns the base offset of the active segment.
    pub fn active_base_offset(&self) -> Offset {
        self.segments.load().last().map_or(Offset(0), |segment| segment.base_offset)
    }

    fn first_base_offset(&self) -> Offset {
        self.segments.load().first().map_or(Offset(0), |segment| segment.base_offset)
    }

    fn active(&self) -> Arc<Segment> {
        self.segments.load().last().cloned().expect("a log always has a segment")
    }

    fn publish_segments(&self, segments: Vec<Arc<Segment>>) {
        assert!(!segments.is_empty(), "a log always has a segment");
        debug_assert!(
            segments.is_sorted_by_key(|segment| segment.base_offset),
            "segments are in offset order"
        );
        debug_assert!(self.is_locked(), "segments change under the writer lock");
        self.segments.store(Arc::new(segments));
    }

    /// Bytes that were read and checked when the log was opened.
    pub fn scanned_bytes(&self) -> u64 {
        self.scanned_bytes
    }

    /// Returns [`LogOpenOptions::has_other_replicas`].
    pub fn has_other_replicas(&self) -> bool {
        self.has_other_replicas
    }

    /// Returns the total size of all segments, excluding indexes.
    pub fn size_bytes(&self) -> u64 {
        self.segments.load().iter().map(|segment| u64::from(segment.end().position)).sum()
    }

    /// Number of segments.
    pub fn segment_count(&self) -> usize {
        self.segments.load().len()
    }

    /// Whether an append would have to wait. For tests that interleave calls on one thread.
    pub fn is_locked(&self) -> bool {
        self.writer.try_lock().is_none()
    }

    /// Changes the configuration for future appends.
    pub fn set_config(&self, config: LogConfig) {
        let mut writer = self.lock();
        if writer.config.is_tiered != config.is_tiered {
            self.remote.set_file_due(true);
        }
        writer.config = config;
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
        if self.is_closed() { Err(StorageError::Closed { path: self.dir.clone() }) } else { Ok(()) }
    }

    /// Runs `change`, and closes the log if it fails with a permanent error. After a transient error the log stays open, so any
    /// partial change must be undone.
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

    /// Takes the writer lock and checks that the log is open. Every change starts with this call.
    fn lock_to_change(&self) -> Result<MutexGuard<'_, Writer>, StorageError> {
        let writer = self.lock();
        self.check_open().map(|()| writer)
    }

    fn lock_syncs(&self) -> MutexGuard<'_, ()> {
        self.syncs.lock()
    }

    fn lock(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock()
    }

    fn out_of_range(&self, offset: Offset) -> StorageError {
        let (start, end) = (self.start_offset(), self.end_offset());
        StorageError::OutOfRange { path: self.dir.clone(), offset, start, end }
    }
}

#[cfg(test)]
mod tests;
