//! `.milena_made`: the logs that a directory got since its `replication-offset-checkpoint` was written; the topic's id and the
//! partition's index, a line each.
//!
//! A log that neither of the two files lists was never made: the broker was killed before it came to that. The lines are not
//! synced: a killed process leaves them to the next one, and after the end of the machine they do not count.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use milena_protocol::{PartitionIndex, TopicId};
use milena_storage::{Disk, DiskFile, Open, StorageError};

use crate::rpc::update_queue::Key;

const NAME: &str = ".milena_made";

/// The file, once a line was written, and its length.
#[derive(Debug, Default)]
pub(super) struct Made(Mutex<Option<(Arc<dyn DiskFile>, u64)>>);

/// The logs that the last run left in the file.
pub(super) fn read(disk: &dyn Disk, folder: &Path) -> Result<BTreeSet<Key>, StorageError> {
    let path = folder.join(NAME);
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

impl Made {
    fn file(&self) -> MutexGuard<'_, Option<(Arc<dyn DiskFile>, u64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a log that neither file lists.
    pub(super) fn add(&self, disk: &dyn Disk, folder: &Path, log: Key) -> Result<(), StorageError> {
        let path = folder.join(NAME);
        let written = self.write(disk, &path, log);
        written.map_err(|source| StorageError::Io { action: "write", path, source })
    }

    fn write(&self, disk: &dyn Disk, path: &Path, (topic, index): Key) -> io::Result<()> {
        let mut opened = self.file();
        let (file, end) = match opened.take() {
            Some(opened) => opened,
            None => {
                let file = disk.open(path, Open::Create)?;
                // The end of the machine may have torn the last line.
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

    /// Removes the file: `replication-offset-checkpoint` lists every log.
    pub(super) fn clear(&self, disk: &dyn Disk, folder: &Path) {
        let mut opened = self.file();
        *opened = None;
        // The lines of a file that stays are true.
        let _ = disk.remove_file(&folder.join(NAME));
    }
}
