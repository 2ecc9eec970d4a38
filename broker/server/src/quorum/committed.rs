//! `.milena_committed`: the end of the committed metadata, so that a restarted node knows its history and does not truncate it.
//!
//! The file has one line with the offset, the epoch and their checksum. It is overwritten at each commit, but synced only for a
//! new activation. A power loss can therefore lower the offset by the writes that the kernel has not flushed.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use milena_core::metadata::history::Activation;
use milena_core::raft::LogEnd;
use milena_protocol::{LeaderEpoch, Offset};
use milena_storage::{Disk, DiskFile, Open, StorageError, checked_line};

use super::damage::{corrupt, read_error};
use super::examine::MIXED_COPY;
use super::{new_log, snapshot};

pub(super) const NAME: &str = ".milena_committed";

pub(super) struct CommittedFile {
    file: Arc<dyn DiskFile>,
    synced: Option<Activation>,
}

impl CommittedFile {
    /// Opens or creates the file. Also returns the stored end, unless the file is new or damaged.
    pub(super) fn open(disk: &dyn Disk, dir: &Path) -> anyhow::Result<(Self, Option<LogEnd>)> {
        let (path, mut line) = (dir.join(NAME), [0; checked_line::BYTES]);
        let file = disk.open(&path, Open::Create).with_context(|| format!("open {}", path.display()))?;
        // One failed read can be temporary.
        let read = file.read_at(&mut line, 0).or_else(|_| file.read_at(&mut line, 0));
        let read = match read.map_err(|error| read_error(&path, error)) {
            Err(error) if error.is_unreadable() => {
                tracing::warn!(%error, "the committed end is unknown; this node restricts its votes until it has caught up");
                new_log::mark(disk, dir)?;
                0
            }
            read => read?,
        };
        if read == 0 {
            // Allocate a new block now, so that no commit needs free space.
            let written = file.set_len(0).and_then(|()| file.write_all_at(&[&[0; checked_line::BYTES]], 0));
            written.and_then(|()| disk.sync_dir(dir)).with_context(|| format!("write {}", path.display()))?;
        }
        Ok((Self { file, synced: None }, parse(&line[..read])))
    }

    pub(super) fn write(&mut self, end: LogEnd, activation: Option<Activation>) -> anyhow::Result<()> {
        let line = checked_line::encode(&format!("{} {}", end.offset, end.epoch));
        self.file.write_all_at(&[line.as_bytes()], 0).with_context(|| format!("write {NAME}"))?;
        if std::mem::replace(&mut self.synced, activation) != activation {
            self.file.sync().with_context(|| format!("sync {NAME}"))?;
        }
        Ok(())
    }
}

/// Returns the error for a log that ends below the stored end. Recovery cannot tell damage to the last batch from a partial write.
pub(super) fn lacks_offsets(dir: &Path, end: LogEnd) -> StorageError {
    let reason = format!(
        "it lacks the committed offsets from {} on; to accept their loss, run: milena recover restored",
        end.offset
    );
    corrupt(dir, 0, reason)
}

/// Returns the stored end without a change to any file.
pub(super) fn read(disk: &dyn Disk, dir: &Path) -> Option<LogEnd> {
    parse(&disk.read(&dir.join(NAME)).ok()?)
}

/// Fails if a snapshot is newer than the stored end. In a copy, it then comes from a later time.
pub(super) fn check_snapshots(disk: &dyn Disk, dir: &Path) -> anyhow::Result<()> {
    let entries = disk.list(dir).with_context(|| format!("list {}", dir.display()))?;
    let newest = entries.iter().filter_map(|entry| snapshot::parse_id(&entry.name)).map(|id| id.offset).max();
    match newest.zip(read(disk, dir)) {
        Some((newest, end)) if newest > end.offset => {
            bail!("the snapshot at offset {newest} in {} is newer than the copy; {MIXED_COPY}", dir.display())
        }
        _ => Ok(()),
    }
}

fn parse(line: &[u8]) -> Option<LogEnd> {
    let (offset, epoch) = checked_line::decode(line)?.split_once(' ')?;
    let offset = offset.parse().ok().filter(|offset| *offset > 0)?;
    Some(LogEnd { offset: Offset(offset), epoch: LeaderEpoch(epoch.parse().ok()?) })
}

#[cfg(test)]
mod tests {
    use milena_storage::MemDisk;
    use milena_storage::disk::FileDamage;

    use super::*;

    #[test]
    fn unreadable_end_restricts_votes_and_is_written_again() {
        let (disk, dir) = (MemDisk::new(), Path::new("/memory/log"));
        let end = LogEnd { offset: Offset(7), epoch: LeaderEpoch(2) };
        disk.create_dir_all(dir).unwrap();
        let open = || CommittedFile::open(&disk, dir);
        open().unwrap().0.write(end, None).unwrap();
        assert_eq!((open().unwrap().1, new_log::is_marked(&disk, dir).unwrap()), (Some(end), false));

        disk.damage(&dir.join(NAME), FileDamage::Unreadable, 0);
        let (mut file, stored) = open().unwrap();
        assert_eq!((stored, new_log::is_marked(&disk, dir).unwrap()), (None, true));
        file.write(end, None).unwrap();
        assert_eq!(open().unwrap().1, Some(end));
    }
}
