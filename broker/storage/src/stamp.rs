//! The stamp, `.milena_stamp`, shows that a copy was written over a log directory, for example with `cp -a` or `rsync`.
//!
//! It has its own file id, and whether the directory is open. Each start and each shutdown creates a new file, so an earlier
//! stamp has the wrong id. After a kill, a copy from the last run has the right one. The file times then show the restore.

use std::path::Path;
use std::time::Duration;

use crate::checked_line;
use crate::dir::{CleanShutdown, PartitionKey, read_optional};
use crate::disk::{Disk, Open, remove_if_exists};
use crate::error::{Context, StorageError};
use crate::log::leftovers;
use crate::run_marker::BrokerRun;

const STAMP: &str = ".milena_stamp";
const OPEN: &str = "open";
const CLOSED: &str = "closed";
/// A truncation keeps the modification time of a segment, but rounds it down to this unit.
const ROUNDING: Duration = Duration::from_millis(1);

/// Returns true if the directory was restored. For a copy of a running broker, also invalidates the markers of its last run.
///
/// # Errors
/// Disk errors, and [`StorageError::Corrupt`] if a restored log has segments that are not part of the copy. The call can be
/// repeated until [`open`] is called.
pub fn detect_restore(disk: &dyn Disk, dir: &Path) -> Result<bool, StorageError> {
    let contents = read_optional(disk, &dir.join(STAMP))?.unwrap_or_default();
    let line = contents.get(..checked_line::BYTES).and_then(checked_line::decode);
    let Some((id, state)) = line.and_then(|it| it.split_once(' ')) else { return Ok(false) };
    let is_restored = disk.file_id(&dir.join(STAMP)).as_deref() != Some(id)
        || (state == OPEN && has_copied_file(disk, dir)?);
    if is_restored {
        leftovers::check(disk, dir, state == OPEN)?;
    }
    if is_restored && state == OPEN {
        BrokerRun::revoke(disk, dir)?;
        // `cp -a` leaves the marker of a later shutdown in place.
        CleanShutdown::remove(disk, dir)?;
    }
    Ok(is_restored)
}

/// Creates the stamp of a directory that is in use.
///
/// # Errors
/// Disk errors, except a lack of space or file descriptors. The directory then has no stamp.
pub fn open(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    write(disk, dir, OPEN)
}

/// Replaces the stamp, if there is one, after the last change of the directory.
///
/// # Errors
/// The same as [`open`].
pub fn close(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    disk.file_id(&dir.join(STAMP)).map_or(Ok(()), |_| write(disk, dir, CLOSED))
}

fn write(disk: &dyn Disk, dir: &Path, state: &str) -> Result<(), StorageError> {
    let path = dir.join(STAMP);
    let written = disk.replace(&path, b"", false).and_then(|()| {
        let Some(id) = disk.file_id(&path) else { return Ok(()) };
        // The state is repeated to change the size: `rsync` skips a file that has the same size and the same second.
        let text = checked_line::encode(&format!("{id} {state}")) + state;
        disk.open(&path, Open::Existing)
            .and_then(|file| file.write_all_at(&[text.as_bytes()], 0))
            .context("write", &path)
    });
    match written {
        Err(error) if error.is_full() || error.is_out_of_files() => remove_if_exists(disk, &path),
        written => written,
    }
}

/// `cp -a` changes every file, but not its modification time. `rsync -a` creates a file with an earlier modification time for each
/// one that differs. The broker does the latter only for cleaned and restored segments, which are not last or predate the stamp.
fn has_copied_file(disk: &dyn Disk, dir: &Path) -> Result<bool, StorageError> {
    let Some(stamp) = disk.file_times(&dir.join(STAMP)) else { return Ok(false) };
    let is_copied = |path: &Path| {
        disk.file_times(path).is_some_and(|it| it.created > stamp.created.max(it.modified + ROUNDING))
    };
    let entries = disk.list(dir).context("list", dir)?;
    for log in entries.iter().filter(|it| PartitionKey::from_dir_name(&it.name).is_some()) {
        let path = dir.join(&log.name);
        // Recovery handles a log that cannot be listed.
        let names = disk.list(&path).unwrap_or_default().into_iter().map(|it| it.name);
        if names.filter(|name| name.ends_with(".log")).max().is_some_and(|last| is_copied(&path.join(last))) {
            return Ok(true);
        }
    }
    let mut checkpoints = entries.iter().filter(|it| it.name.ends_with("-checkpoint"));
    Ok(stamp.changed != stamp.modified || checkpoints.any(|it| is_copied(&dir.join(&it.name))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::FsDisk;

    #[test]
    fn rounded_time_of_a_truncated_segment_is_not_a_restore() {
        let root = tempfile::tempdir().unwrap();
        let (dir, path) = (root.path(), root.path().join("topic-0/0.log"));
        FsDisk.create_dir_all(path.parent().unwrap()).unwrap();
        open(&FsDisk, dir).unwrap();
        let created = |path: &Path| FsDisk.file_times(path).map(|it| it.created);
        let stamped = created(&dir.join(STAMP)).expect("the file system has creation times");
        while created(&path) <= Some(stamped) {
            FsDisk.replace(&path, b"", false).unwrap();
        }
        let segment = FsDisk.open(&path, Open::Existing).unwrap();
        let written = segment.modified().unwrap().unwrap();
        for (earlier_ms, is_restored) in [(0, false), (3_600_000, true)] {
            segment.set_modified(written.plus_ms(-earlier_ms)).unwrap();
            assert_eq!(detect_restore(&FsDisk, dir).unwrap(), is_restored);
        }
    }
}
