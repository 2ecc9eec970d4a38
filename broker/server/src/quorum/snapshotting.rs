//! Writes one snapshot at a time in the background, without blocking the quorum. A failed write is logged and not retried: the
//! log still has all records, and the next snapshot is scheduled as usual.

use std::path::PathBuf;
use std::sync::Arc;

use milena_storage::Disk;
use tokio::task::JoinHandle;

use super::snapshot::{self, Contents};
use super::snapshots::WrittenSnapshot;
use super::worker::now;
use crate::runtime::task;

/// The snapshot write in progress, if any.
#[derive(Debug, Default)]
pub(super) struct Snapshotting(Option<JoinHandle<Option<WrittenSnapshot>>>);

impl Snapshotting {
    pub(super) fn is_running(&self) -> bool {
        self.0.is_some()
    }

    /// Starts writing a snapshot on a blocking thread.
    pub(super) fn begin(&mut self, disk: Arc<dyn Disk>, dir: PathBuf, contents: Contents) {
        debug_assert!(!self.is_running(), "one snapshot is written at a time");
        self.0 = Some(task::spawn_blocking(move || {
            let (id, last_contained) = (contents.id, contents.last_contained);
            let name = snapshot::file_name(id);
            match snapshot::write(&*disk, &dir, contents, now()) {
                Ok(size_bytes) => {
                    tracing::info!(name, size_bytes, "wrote a metadata snapshot");
                    Some(WrittenSnapshot { id, size_bytes, last_contained })
                }
                Err(error) => {
                    tracing::error!(name, %error, "cannot write a metadata snapshot");
                    None
                }
            }
        }));
    }

    /// Waits until the current snapshot is on disk. Returns `None` if no write is in progress or the write failed.
    pub(super) async fn end(&mut self) -> Option<WrittenSnapshot> {
        let written = self.0.as_mut()?.await.ok().flatten();
        self.0 = None;
        written
    }
}
