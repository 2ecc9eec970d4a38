//! A copy that is written over a log leaves the segments that it does not have. Recovery finds those after a gap. This check
//! finds the ones that recovery would accept. The start does not remove them, because they can be the only copy of their records.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use milena_protocol::{Offset, Timestamp};

use super::copy::read_end;
use super::listing;
use super::side_files::SideFiles;
use crate::dir::{EPOCHS_FILE, PartitionKey, RECOVERY_POINTS, read_log_sizes, read_offsets};
use crate::disk::{Disk, FileTimes};
use crate::error::{Context, StorageError};
use crate::run_marker::RunState;
use crate::segment::{ListedSegment, Segment, segment_path};
use crate::verdict::{MARKER_AGE_MAX, ROUNDING};

/// A segment that is not part of the copy in its directory.
#[derive(Debug, derive_more::Display)]
#[display("{} {problem}", segment_path(dir, listed.base_offset, "log").display())]
pub struct Leftover {
    dir: PathBuf,
    listed: ListedSegment,
    problem: &'static str,
}

impl Leftover {
    /// Turns the segment into a side file.
    pub fn set_aside(&self, disk: &dyn Disk, now: Timestamp) -> Result<(), StorageError> {
        SideFiles::new(disk, &self.dir, now).take_segment(self.listed.base_offset, self.listed.log_bytes)?;
        disk.sync_dir(&self.dir).context("sync directory", &self.dir)
    }
}

/// Reads the last batches of each inactive segment in a log directory. Changes no file, and leaves corrupt segments to recovery.
pub(crate) fn find(disk: &dyn Disk, dir: &Path, state: RunState) -> Result<Vec<Leftover>, StorageError> {
    let (ends, sizes) =
        (read_offsets(disk, dir, RECOVERY_POINTS)?.unwrap_or_default(), read_log_sizes(disk, dir)?);
    let mut found = Vec::new();
    for entry in disk.list(dir).context("list", dir)? {
        let Some(key) = PartitionKey::from_dir_name(&entry.name) else { continue };
        let shutdown =
            ends.get(&key).copied().zip(sizes.get(&key).copied()).filter(|_| state == RunState::Closed);
        found.extend(find_in_log(disk, &dir.join(&entry.name), state == RunState::Running, shutdown)?);
    }
    Ok(found)
}

/// Returns true if a tool has put another state of a log into the directory. `marked_at` is the last write of the run marker, unless
/// the whole directory is a copy. `is_closed` is true after a shutdown, which stores the sizes of the logs.
pub(crate) fn has_other_logs(
    disk: &dyn Disk,
    dir: &Path,
    marked_at: Option<SystemTime>,
    is_closed: bool,
) -> Result<bool, StorageError> {
    let logs: Vec<_> = if is_closed {
        read_log_sizes(disk, dir)?.into_iter().map(|(key, bytes)| (key, Some(bytes))).collect()
    } else {
        let entries = disk.list(dir).context("list", dir)?;
        entries.iter().filter_map(|it| Some((PartitionKey::from_dir_name(&it.name)?, None))).collect()
    };
    let mut results =
        logs.iter().map(|(key, bytes)| differs(disk, &dir.join(key.to_string()), marked_at, *bytes));
    results.find(|it| !matches!(it, Ok(false))).unwrap_or(Ok(false))
}

/// A copy that is written over a log lacks its last segment, which `chown` would change too. A killed broker has also changed files
/// after `marked_at`, but it sets the times of none of these.
fn differs(
    disk: &dyn Disk,
    dir: &Path,
    marked_at: Option<SystemTime>,
    bytes: Option<u64>,
) -> Result<bool, StorageError> {
    let changed =
        |path: &Path| disk.file_times(path).filter(|it| marked_at.is_some_and(|at| it.changed > at));
    let touched = |path: &Path| changed(path).filter(|it| it.changed != it.modified);
    // A running broker can write this file before the marker, and rename it afterwards.
    let margin = if bytes.is_some() { Duration::ZERO } else { MARKER_AGE_MAX };
    let has_old_epochs =
        changed(&dir.join(EPOCHS_FILE)).is_some_and(|it| Some(it.modified + margin) < marked_at);
    let is_rewritten =
        changed(&dir.join("partition.metadata")).is_some_and(|it| Some(it.modified) > marked_at);
    let dir_time = touched(dir).map(|it| it.modified + ROUNDING);
    let is_touched = marked_at.is_none() || has_old_epochs || is_rewritten || dir_time.is_some();
    if !is_touched && changed(dir).is_none() {
        return Ok(false);
    }
    let segments = segments_in(disk, dir)?;
    let path = |it: &ListedSegment| segment_path(dir, it.base_offset, "log");
    let is_written_over = |(last, earlier): (&ListedSegment, &[ListedSegment])| {
        let (last, times) = (path(last), disk.file_times(&path(last)));
        // The creation of a segment raises the time of its directory, unless a tool sets that time back.
        let is_newer = |it: FileTimes| {
            dir_time.is_some_and(|at| it.created > Some(at) && it.created <= Some(it.modified))
        };
        // `rsync -r` sets no times, but the cleaner does.
        let is_replaced = |it: FileTimes| it.created > marked_at && it.created <= Some(it.modified);
        has_old_epochs && touched(&last).is_none()
            || is_rewritten && changed(&last).is_none()
            || times.is_some_and(is_newer)
            || times.is_some_and(|it| it.created <= marked_at)
                && earlier.iter().filter_map(|it| changed(&path(it))).any(is_replaced)
    };
    Ok(segments.split_last().filter(|_| segments.len() > 1).is_some_and(is_written_over)
        || is_touched && bytes.is_some_and(|it| it != segments.iter().map(|it| it.log_bytes).sum::<u64>()))
}

fn segments_in(disk: &dyn Disk, dir: &Path) -> Result<Vec<ListedSegment>, StorageError> {
    match disk.list(dir) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Vec::new())
        }
        entries => Ok(listing::segments(&entries.context("list", dir)?).0),
    }
}

/// `shutdown` has the end and the size of the log when its broker stopped.
fn find_in_log(
    disk: &dyn Disk,
    dir: &Path,
    was_running: bool,
    shutdown: Option<(Offset, u64)>,
) -> Result<Option<Leftover>, StorageError> {
    let segments = segments_in(disk, dir)?;
    let path = |listed: &ListedSegment| segment_path(dir, listed.base_offset, "log");
    let mut bytes = 0;
    for (segment, next) in segments.iter().zip(segments.iter().skip(1)) {
        bytes += segment.log_bytes;
        // A missing index would be created.
        if segment.index_bytes.and(segment.time_index_bytes).is_none() {
            continue;
        }
        let problem = match read_end(&Segment::listed(disk, dir, segment)?, segment.log_bytes)?
            .map(|it| it.offset)
        {
            Some(end) if end > next.base_offset => "overlaps the previous segment",
            end if end != Some(next.base_offset) => continue,
            _ if next.log_bytes > 0 && shutdown == Some((next.base_offset, bytes)) => {
                "is newer than the last shutdown"
            }
            _ if was_running && is_end_of_copy(disk, &path(segment), &path(next)) => "is newer than the copy",
            _ => continue,
        };
        return Ok(Some(Leftover { dir: dir.to_owned(), listed: *next, problem }));
    }
    Ok(None)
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
        assert!(find(&FsDisk, dir.path(), RunState::Closed).unwrap().is_empty());
        std::os::unix::fs::symlink("orders-1", dir.path().join("orders-1")).unwrap();
        assert!(matches!(
            find(&FsDisk, dir.path(), RunState::Closed),
            Err(StorageError::Io { action: "list", .. })
        ));
    }

    #[test]
    fn epochs_that_a_killed_broker_has_renamed_after_its_marker_are_no_copy() {
        let dir = tempfile::tempdir().unwrap();
        for offset in [0, 3] {
            std::fs::write(segment_path(dir.path(), Offset(offset), "log"), "").unwrap();
        }
        let marked_at = SystemTime::now() - Duration::from_secs(1);
        let epochs = std::fs::File::create(dir.path().join(EPOCHS_FILE)).unwrap();
        for (age_seconds, is_copy) in [(2, false), (60, true)] {
            epochs.set_modified(marked_at - Duration::from_secs(age_seconds)).unwrap();
            assert_eq!(differs(&FsDisk, dir.path(), Some(marked_at), None).unwrap(), is_copy);
        }
    }

    #[test]
    fn disk_error_fails_the_check_but_invalid_batches_do_not() {
        let (disk, dir) = (MemDisk::new(), Path::new("/orders-0"));
        disk.create_dir_all(dir).unwrap();
        for (offset, extension) in [(0, "log"), (0, "index"), (0, "timeindex"), (3, "log")] {
            disk.replace(&segment_path(dir, Offset(offset), extension), b"bad", false).unwrap();
        }
        assert!(find_in_log(&disk, dir, false, None).unwrap().is_none());
        disk.inject_error(Call::Open, Some(24));
        assert!(find_in_log(&disk, dir, false, None).unwrap_err().is_out_of_files());
    }
}
