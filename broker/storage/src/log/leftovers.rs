//! A copy that is written over a log leaves the segments that it does not have. Recovery finds those after a gap, and those after
//! the end of a stopped broker's copy. This check rejects the ones that recovery would accept.

use std::path::Path;

use super::listing;
use crate::disk::Disk;
use crate::error::StorageError;
use crate::segment::{Indexer, ListedSegment, Segment, segment_path};

/// Reads the last batches of each inactive segment in `dir`. Changes no file, and leaves unreadable ones to recovery.
pub(crate) fn check(disk: &dyn Disk, dir: &Path, was_running: bool) -> Result<(), StorageError> {
    let (segments, _) = listing::segments(&disk.list(dir).unwrap_or_default());
    let end = |listed: &ListedSegment| {
        // A missing index would be created.
        listed.index_bytes.and(listed.time_index_bytes)?;
        let segment = Segment::listed(disk, dir, listed).ok()?;
        Some(Indexer::at_end(&segment, listed.log_bytes.try_into().ok()?).ok()?.1.offset)
    };
    let path = |listed: &ListedSegment| segment_path(dir, listed.base_offset, "log");
    for (segment, next) in segments.iter().zip(segments.iter().skip(1)) {
        let problem = match end(segment) {
            Some(end) if end > next.base_offset => "it overlaps the previous segment",
            Some(end)
                if end == next.base_offset
                    && was_running
                    && is_end_of_copy(disk, &path(segment), &path(next)) =>
            {
                "only the previous segment was restored"
            }
            _ => continue,
        };
        let reason = format!(
            "{problem}; if a copy was written over this directory, restore it into an empty directory instead; see \
             docs/operations/recover-a-node.md"
        );
        return Err(StorageError::corrupt(&path(next), 0, reason));
    }
    Ok(())
}

/// Returns true if `cp -a` has written over the log and `segment`, but not over `next`. A broker writes `partition.metadata` once.
fn is_end_of_copy(disk: &dyn Disk, segment: &Path, next: &Path) -> bool {
    let times = [&next.with_file_name("partition.metadata"), segment, next].map(|path| disk.file_times(path));
    let [Some(log), Some(segment), Some(next)] = times else { return false };
    next.changed == next.modified
        && [log, segment]
            .iter()
            .all(|copied| copied.modified < next.modified && next.changed < copied.changed)
}
