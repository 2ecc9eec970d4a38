//! The log operations that a fetcher requests from its caller.

use milena_protocol::{LeaderEpoch, Offset, Records};

use super::truncation::EpochEnd;
use super::{Key, Position};

/// An operation to apply to a partition's log.
#[derive(Debug, Clone, PartialEq)]
pub struct Step {
    /// The partition.
    pub key: Key,
    /// The leader epoch that the step belongs to.
    pub leader_epoch: LeaderEpoch,
    /// The operation.
    pub action: Action,
}

/// The log operation of a [`Step`].
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Truncates the log to the offset that [`truncation::target`] computes.
    Diverged(EpochEnd),
    /// Truncates the log to this offset.
    Truncate(Offset),
    /// Deletes all records and restarts the log at this offset.
    Restart(Offset),
    /// Appends zero or more complete batches, unchanged, at the log end offset.
    Append(FetchedRecords),
}

/// Records fetched from the leader, with the leader's offsets.
#[derive(Debug, Clone, PartialEq)]
pub struct FetchedRecords {
    /// The offset to append at.
    pub offset: Offset,
    /// Whole batches.
    pub records: Records,
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The leader's log start offset.
    pub log_start: Offset,
}

/// The reason why a step failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepError {
    /// The step was not fully applied. Fetching resumes from this position.
    Rejected(Position),
    /// The log has failed or was removed.
    Failed,
}
