//! The `.milena_made` file lists the logs created in a directory since its `replication-offset-checkpoint` was last written. Each
//! line has a topic id and a partition index.
//!
//! If neither file lists an assigned log, the broker was killed before it created that log. The lines are not synced: they
//! survive a killed process, and they are ignored after a machine crash.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use milena_protocol::{PartitionIndex, TopicId};
use milena_storage::{Disk, DiskFile, Open, StorageError};
use milena_sync::Mutex;

use crate::rpc::update_queue::Key;

const NAME: &str = ".milena_made";

#[derive(Debug, Default)]
pub(crate) struct CreatedLogs {
    /// The open file and its length, once a line has been written.
    file: Mutex<Option<(Arc<dyn DiskFile>, u64)>>,
    added: AtomicU64,
}

/// Returns the logs that the previous run listed in the file.
pub(super) fn read(disk: &dyn Disk, dir_path: &Path) -> Result<BTreeSet<Key>, StorageError> {
    let path = dir_path.join(NAME);
    let contents = match disk.read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => read.map_err(|source| StorageError::Io { action: "read", path, source })?,
    };
    let parse = |line: &str| {
        let (topic, index) = line.split_once(' ')?;
        Some((TopicId(topic.parse().ok()?), PartitionIndex(index.parse().ok()?)))
    };
    Ok(String::from_utf8_lossy(&contents).lines().filter_map(parse).collect())
}

impl CreatedLogs {
    /// Adds a log that is not yet listed in `.milena_made` or `replication-offset-checkpoint`.
    pub(crate) fn add(&self, disk: &dyn Disk, dir_path: &Path, log: Key) -> Result<(), StorageError> {
        let path = dir_path.join(NAME);
        let written = self.write(disk, &path, log);
        written.map_err(|source| StorageError::Io { action: "write", path, source })
    }

    fn write(&self, disk: &dyn Disk, path: &Path, (topic, index): Key) -> io::Result<()> {
        let mut opened = self.file.lock();
        self.added.fetch_add(1, Ordering::AcqRel);
        let (file, end) = match opened.take() {
            Some(opened) => opened,
            None => {
                let file = disk.open(path, Open::Create)?;
                // A machine crash may have left a partial last line.
                let end = file.len()?;
                file.write_all_at(&[b"\n"], end)?;
                (file, end + 1)
            }
        };
        let line = format!("{} {}\n", topic.0, index.0);
        file.write_all_at(&[line.as_bytes()], end)?;
        *opened = Some((file, end + line.len() as u64));
        Ok(())
    }

    /// Returns the number of logs that this process has added.
    pub(crate) fn added(&self) -> u64 {
        self.added.load(Ordering::Acquire)
    }

    /// Removes the file if `replication-offset-checkpoint` lists every log. It lists the first `listed` logs that were added.
    pub(crate) fn clear(&self, disk: &dyn Disk, dir_path: &Path, listed: u64) {
        let mut opened = self.file.lock();
        debug_assert!(listed <= self.added(), "a checkpoint lists only logs that were added");
        if self.added() != listed {
            return;
        }
        *opened = None;
        // A failed removal is harmless, because the lines are still correct.
        let _ = disk.remove_file(&dir_path.join(NAME));
    }
}
