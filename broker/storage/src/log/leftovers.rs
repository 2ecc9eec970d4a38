//! A copy that is written over a log leaves the segments that it does not have. Recovery finds those after a gap. This check
//! rejects the ones that recovery would accept. It does not remove them, because they can be the only copy of their records.

use std::io::ErrorKind;
use std::path::Path;

use milena_protocol::Offset;

use super::listing;
use crate::dir::{CleanShutdown, PartitionKey, read_log_sizes, read_recovery_points};
use crate::disk::Disk;
use crate::error::{Context, StorageError};
use crate::segment::{Indexer, ListedSegment, Segment, segment_path};

/// Reads the last batches of each inactive segment in a log directory. Changes no file, and leaves corrupt segments to recovery.
pub(crate) fn check(disk: &dyn Disk, dir: &Path, was_running: bool) -> Result<(), StorageError> {
    let is_clean = !was_running && CleanShutdown::has_closed_all_logs(disk, dir)?;
    let (ends, sizes) = (read_recovery_points(disk, dir)?.unwrap_or_default(), read_log_sizes(disk, dir)?);
    for entry in disk.list(dir).context("list", dir)? {
        let Some(key) = PartitionKey::from_dir_name(&entry.name) else { continue };
        let shutdown = ends.get(&key).copied().zip(sizes.get(&key).copied()).filter(|_| is_clean);
        check_log(disk, &dir.join(&entry.name), was_running, shutdown)?;
    }
    Ok(())
}

/// `shutdown` has the end and the size of the log when its broker stopped.
fn check_log(
    disk: &dyn Disk,
    dir: &Path,
    was_running: bool,
    shutdown: Option<(Offset, u64)>,
) -> Result<(), StorageError> {
    let (segments, _) = match disk.list(dir) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(()),
        entries => listing::segments(&entries.context("list", dir)?),
    };
    let path = |listed: &ListedSegment| segment_path(dir, listed.base_offset, "log");
    let mut bytes = 0;
    for (segment, next) in segments.iter().zip(segments.iter().skip(1)) {
        bytes += segment.log_bytes;
        let Some(end) = read_end(disk, dir, segment)?.filter(|end| *end >= next.base_offset) else {
            continue;
        };
        let problem = if end > next.base_offset {
            "it overlaps the previous segment"
        } else if next.log_bytes > 0 && shutdown == Some((end, bytes)) {
            "it is newer than the last shutdown"
        } else if was_running && is_end_of_copy(disk, &path(segment), &path(next)) {
            "only the previous segment was restored"
        } else {
            continue;
        };
        let reason = format!(
            "{problem}; if a copy was written over this directory, restore it into an empty directory instead; see \
             docs/operations/recover-a-node.md"
        );
        return Err(StorageError::corrupt(&path(next), 0, reason));
    }
    Ok(())
}

fn read_end(disk: &dyn Disk, dir: &Path, listed: &ListedSegment) -> Result<Option<Offset>, StorageError> {
    // A missing index would be created.
    let has_indexes = listed.index_bytes.and(listed.time_index_bytes).is_some();
    let Some(size) = listed.log_bytes.try_into().ok().filter(|_| has_indexes) else { return Ok(None) };
    match Segment::listed(disk, dir, listed).and_then(|segment| Indexer::at_end(&segment, size)) {
        Err(StorageError::Corrupt { .. }) => Ok(None),
        read => read.map(|(_, end)| Some(end.offset)),
    }
}

/// Returns true if `cp -a` has written over the log and `segment`, but not over `next`. A broker writes `partition.metadata` once.
/// An extended attribute changes the times of that file and of a `.log` file in the same way as a copy, but not those of an index.
fn is_end_of_copy(disk: &dyn Disk, segment: &Path, next: &Path) -> bool {
    let [index, next_index] = [segment, next].map(|it| it.with_extension("index"));
    let times = [&next.with_file_name("partition.metadata"), segment, &index, next, &next_index]
        .map(|path| disk.file_times(path));
    let [Some(log), Some(segment), Some(index), Some(next), Some(next_index)] = times else { return false };
    next_index.changed == next_index.modified
        && [log, segment, index]
            .iter()
            .all(|copied| copied.modified < next.modified && next.changed < copied.changed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Call, FsDisk, MemDisk};

    #[test]
    fn link_to_a_log_is_followed_and_a_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("orders-0"), "").unwrap();
        check(&FsDisk, dir.path(), false).unwrap();
        std::os::unix::fs::symlink("orders-1", dir.path().join("orders-1")).unwrap();
        assert!(matches!(check(&FsDisk, dir.path(), false), Err(StorageError::Io { action: "list", .. })));
    }

    #[test]
    fn disk_error_fails_the_check_but_invalid_batches_do_not() {
        let (disk, dir) = (MemDisk::new(), Path::new("/orders-0"));
        disk.create_dir_all(dir).unwrap();
        for (offset, extension) in [(0, "log"), (0, "index"), (0, "timeindex"), (3, "log")] {
            disk.replace(&segment_path(dir, Offset(offset), extension), b"bad", false).unwrap();
        }
        check_log(&disk, dir, false, None).unwrap();
        disk.inject_error(Call::Open, Some(24));
        assert!(check_log(&disk, dir, false, None).unwrap_err().is_out_of_files());
    }
}
