//! Finds segments that overlap. A copy that is written over a log leaves the segments that began at other offsets, and recovery
//! would not read those below the recovery point.

use std::path::Path;

use super::listing;
use crate::disk::Disk;
use crate::error::StorageError;
use crate::segment::{Indexer, ListedSegment, Segment, segment_path};

/// Reads the last batches of each inactive segment in `dir`. Changes no file, and leaves unreadable ones to recovery.
pub(crate) fn check(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    let (segments, _) = listing::segments(&disk.list(dir).unwrap_or_default());
    let end = |listed: &ListedSegment| {
        // A missing index would be created.
        listed.index_bytes.and(listed.time_index_bytes)?;
        let segment = Segment::listed(disk, dir, listed).ok()?;
        Some(Indexer::at_end(&segment, listed.log_bytes.try_into().ok()?).ok()?.1.offset)
    };
    for (segment, next) in segments.iter().zip(segments.iter().skip(1)) {
        if let Some(end) = end(segment).filter(|end| *end > next.base_offset) {
            let reason = format!(
                "the previous segment ends only at offset {end}; if a copy was written over this directory, restore it into an \
                 empty directory instead; see docs/operations/recover-a-node.md"
            );
            return Err(StorageError::corrupt(&segment_path(dir, next.base_offset, "log"), 0, reason));
        }
    }
    Ok(())
}
