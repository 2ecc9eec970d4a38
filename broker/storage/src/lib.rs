//! Logs on disk in Kafka's segment format, and the small files that stand beside them.
//!
//! A [`Log`] is a folder of segments: one replica of a partition, or the metadata log of the quorum. [`dir`] reads and
//! writes what a log directory holds beside logs. Everything is synchronous and goes through a [`Disk`]: [`FsDisk`] for
//! a broker, [`MemDisk`] for tests and the simulation, which can lose unsynced writes.
//!
//! Invariants: a reader never waits for an append; it sees an immutable list of segments and atomic ends. A change that fails is
//! undone or closes the log. Flushed records survive a crash of the machine, and all appended records survive a crash of the
//! process. Bytes from the disk never cause a panic.

pub mod dir;
pub mod disk;
pub mod log;

mod aborted;
mod checkpoint;
mod error;
mod index;
mod producers;
mod run_marker;
mod segment;
mod transactions;

pub use aborted::AbortedTransaction;
pub use dir::{CleanShutdown, LogDirLock, MetaProperties, PartitionKey};
pub use disk::{Call, Disk, DiskFile, FsDisk, LazyDisk, MemDisk, Open, ReservingDisk, Survival};
pub use error::StorageError;
pub use log::{
    Appended, CleanRules, Cleaned, Cleaning, EpochStart, Group, LastBatch, Log, LogConfig, Opening, Pace,
    Placed, ReadLimits, Retention, SegmentSummary, SegmentTimes, TimestampedOffset,
};
pub use producers::{ProducerEntry, ProducerState};
pub use run_marker::{Run, has_earlier_power_loss, machine_has_ended, may_be_snapshot};
pub use transactions::Marker;
