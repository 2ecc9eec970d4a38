//! Computes the offset to which a follower truncates its log, so that the log becomes a prefix of the leader's log.
//!
//! The follower sends the epoch of its last record. The leader responds with its latest epoch that is not newer, and with the end
//! offset of that epoch. If the follower's log has this epoch, the logs match up to the smaller end offset. Otherwise none of the
//! follower's later epochs exist on the leader. The follower then truncates to the end of its next lower epoch and fetches again
//! with that epoch.
//!
//! Source: KIP-101, KIP-279; `AbstractFetcherThread.getOffsetTruncationState` and `fetchOffsetAndTruncate` of Apache Kafka.

use std::ops::Range;

use milena_protocol::{LeaderEpoch, Offset};

/// A leader epoch and its end offset in a log. Both are -1 if the log has no information about the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochEnd {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// The offset after its last record.
    pub end_offset: Offset,
}

/// Returns the offset to truncate to. The argument `leader` is the epoch from the fetch response. `own` is the same epoch in the
/// follower's log, or the next lower epoch that the follower has.
pub fn target(leader: EpochEnd, own: EpochEnd, log_end: Offset, high_watermark: Offset) -> Offset {
    let offset = if leader.end_offset < Offset::ZERO {
        high_watermark
    } else if leader.epoch < LeaderEpoch::ZERO || own.end_offset < Offset::ZERO {
        leader.end_offset
    } else if own.epoch != leader.epoch {
        own.end_offset
    } else {
        own.end_offset.min(leader.end_offset)
    };
    offset.min(log_end)
}

/// The action for a follower whose log end offset is outside the leader's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reset {
    /// The log end offset is now in range, so the log stays unchanged.
    Keep,
    /// Truncates the log to the leader's log end offset.
    Truncate(Offset),
    /// Deletes all records and restarts at the leader's log start offset.
    Restart(Offset),
}

/// Returns the action for a follower whose log ends at `log_end`. `leader` is the offset range of the leader's log.
pub fn reset(log_end: Offset, leader: Range<Offset>) -> Reset {
    if leader.end < log_end {
        Reset::Truncate(leader.end)
    } else if leader.start > log_end {
        Reset::Restart(leader.start)
    } else {
        Reset::Keep
    }
}
