//! Segment sizes and timestamps, which the log's owner uses to decide what to compact.

use std::sync::Arc;

use milena_protocol::{Offset, Timestamp};

use super::Log;
use crate::error::StorageError;
use crate::segment::Segment;

/// The base offset and size of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentSummary {
    /// The base offset, which is also the file name.
    pub base_offset: Offset,
    /// The total size of the batches.
    pub size_bytes: u64,
}

/// The timestamps that determine the age of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentTimes {
    /// The largest timestamp of the first batch; -1 if it has none.
    pub first: Timestamp,
    /// The largest timestamp, or the file's modification time if no record has a timestamp.
    pub largest: Timestamp,
}

impl Log {
    /// Returns all segments in order, without accessing any file. The last one is the active segment.
    pub fn segments(&self) -> Vec<SegmentSummary> {
        let segments = self.segments.load();
        let summary = |segment: &Arc<Segment>| SegmentSummary {
            base_offset: segment.base_offset,
            size_bytes: segment.end().position.into(),
        };
        segments.iter().map(summary).collect()
    }

    /// Returns the timestamps of the segment at `base_offset`, if it still exists.
    ///
    /// # Errors
    /// Disk errors and `Corrupt`.
    pub fn segment_times(&self, base_offset: Offset) -> Result<Option<SegmentTimes>, StorageError> {
        let segments = self.segments.load_full();
        let index = segments.binary_search_by_key(&base_offset, |segment| segment.base_offset);
        let Some(segment) = index.ok().and_then(|index| segments.get(index)) else { return Ok(None) };
        let first = segment.walk(0, segment.end().position).next().transpose()?;
        Ok(Some(SegmentTimes {
            first: first.map_or(Timestamp(-1), |(_, header)| header.max_timestamp),
            largest: segment.largest_timestamp()?.unwrap_or(Timestamp(-1)),
        }))
    }
}
