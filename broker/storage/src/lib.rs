//! On-disk logs in Kafka's segment format, and the small metadata files next to them.
//!
//! A [`Log`] is a directory of segments: one replica of a partition, or the metadata log of the quorum. [`dir`] reads and writes
//! the other files of a log directory. All calls are synchronous and go through a [`Disk`]. A broker uses [`FsDisk`]. Tests and
//! the simulation use [`MemDisk`], which can lose unsynced writes. Every call that returns a [`StorageError`] can fail with a disk
//! error.
//!
//! Invariants: a reader never waits for an append, because it uses an immutable list of segments and atomic end positions. A
//! failed change is either undone or closes the log. Flushed records survive a machine crash, and all appended records survive a
//! process crash. Bytes from the disk never cause a panic.

pub mod checked_line;
pub mod dir;
pub mod disk;
pub mod log;
pub mod pack;

mod aborted;
mod checkpoint;
mod error;
mod index;
mod producers;
mod run_marker;
mod segment;
mod transactions;
mod verdict;
mod wal;

pub use aborted::AbortedTransaction;
pub use dir::{CleanShutdown, LogDirLock, MetaProperties, PartitionKey};
pub use disk::{Call, Disk, DiskFile, FsDisk, LazyDisk, MemDisk, Open, ReservingDisk, Survival};
pub use error::StorageError;
pub use log::{
    AppendResult, AssignedBatch, CleanRules, CleanedSegment, CleanerThrottle, Cleaning, EpochStart,
    LastBatch, Log, LogConfig, LogOpenOptions, ReadLimits, SegmentGroup, SegmentSummary, SegmentTimes,
    TimestampedOffset,
};
pub use producers::{ProducerEntry, ProducerState};
pub use run_marker::{BrokerRun, Doubt, RunMarker, RunState};
pub use transactions::Marker;
pub use verdict::{Evidence, Verdict};
pub use wal::Wal;
