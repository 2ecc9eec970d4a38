//! The facts about a segment that `storage` reads and the retention in `core` needs.

use std::ops::Range;

use crate::{Offset, Timestamp};

/// A segment, or a chunk in the bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The offsets up to the base of the next segment, or up to the log end.
    pub offsets: Range<Offset>,
    /// The size of the batches.
    pub size_bytes: u64,
    /// The time from which the age counts.
    pub time: SegmentTime,
}

/// The time of a segment's newest record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SegmentTime {
    /// The largest timestamp, or the time of the last write if no record has one.
    At(Timestamp),
    /// Damage hides the time.
    Damaged,
    /// The time was not read, or cannot be read now.
    Unknown,
}
