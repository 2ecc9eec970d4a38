//! The `unsynced` file: the start offset of a group of batches that is being written and may not be fully synced.
//!
//! The file is synced before the first batch is written and removed once all batches are synced. Damage after that offset is
//! therefore treated as a partial write from a crash, even if complete batches follow it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use milena_protocol::Offset;
use milena_storage::Disk;

use super::damage::{corrupt, read_error};

const NAME: &str = "unsynced";

/// Handle to the `unsynced` file.
#[derive(Debug)]
pub(super) struct Unsynced {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Unsynced {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        Self { disk, path: dir.join(NAME) }
    }

    /// Returns the offset that the last run left in the file, or `None` if the file does not exist.
    pub(super) fn read(&self) -> anyhow::Result<Option<Offset>> {
        match self.disk.read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            contents => {
                let contents = contents.map_err(|error| read_error(&self.path, error))?;
                let offset = String::from_utf8_lossy(&contents).trim().parse();
                Ok(Some(Offset(offset.map_err(|error| corrupt(&self.path, 0, error))?)))
            }
        }
    }

    /// Records that batches from `offset` on are about to be written. The file is synced on return.
    pub(super) fn begin(&self, offset: Offset) -> anyhow::Result<()> {
        Ok(self.disk.replace(&self.path, offset.to_string().as_bytes(), true)?)
    }

    /// Removes the file after the batches are synced.
    pub(super) fn end(&self) -> anyhow::Result<()> {
        match self.disk.remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(error).with_context(|| format!("remove {}", self.path.display()))
            }
            _ => Ok(()),
        }
    }
}
