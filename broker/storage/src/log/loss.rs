//! Tells damage that has destroyed whole batches from the partial write of a killed process, and remembers such a loss.
//!
//! The truncation removes the evidence, so recovery first creates a marker file. It stays until the owner has reported the loss.

use std::path::Path;
use std::sync::atomic::Ordering;

use milena_protocol::records::{BATCH_HEADER_BYTES, BatchError};

use super::Log;
use crate::disk::{Disk, Open, remove_if_there};
use crate::error::{Context, StorageError};
use crate::segment::Segment;
use crate::segment::scan::{BatchCheck, find_whole_batch};

/// An empty file in the directory of a log.
pub(super) const LOSS_MARKER: &str = ".milena_lost_batches";

impl Log {
    /// Whether this recovery, or an earlier one, found damage that no partial write explains. Only a recovery with
    /// [`super::Opening::has_kept_writes`] can tell.
    pub fn has_lost_batches(&self) -> bool {
        self.has_lost_batches.load(Ordering::Acquire)
    }

    /// Ends [`Log::has_lost_batches`], also for later starts.
    ///
    /// # Errors
    /// Disk errors. The call can be repeated.
    pub fn forget_lost_batches(&self) -> Result<(), StorageError> {
        if self.has_lost_batches() {
            remove_if_there(&*self.disk, &self.folder.join(LOSS_MARKER))?;
            self.disk.sync_dir(&self.folder).context("sync folder", &self.folder)?;
            self.has_lost_batches.store(false, Ordering::Release);
        }
        Ok(())
    }
}

/// Durably creates an empty file.
pub(super) fn create_marker(disk: &dyn Disk, folder: &Path, name: &str) -> Result<(), StorageError> {
    let marker = folder.join(name);
    disk.open(&marker, Open::Create).context("create", &marker)?;
    disk.sync_dir(folder).context("sync folder", folder)
}

/// Whether the bytes after the end of `segment` are the beginning of one batch, followed by the end of the file or by the
/// zeros of a preallocated one.
pub(super) fn ends_with_partial_write(segment: &Segment) -> Result<bool, StorageError> {
    let position = segment.end().position;
    let mut check = BatchCheck::new(segment, position);
    check.next().transpose()?;
    let is_short = matches!(check.damage(), Some(BatchError::Truncated { .. }));
    Ok((is_short || ends_with_zeros(segment)?) && find_whole_batch(segment, position.into())?.is_none())
}

fn ends_with_zeros(segment: &Segment) -> Result<bool, StorageError> {
    let mut last = [0; BATCH_HEADER_BYTES];
    let from =
        segment.file_size()?.saturating_sub(BATCH_HEADER_BYTES as u64).max(segment.end().position.into());
    segment.read_at(&mut last, from)?;
    Ok(last == [0; BATCH_HEADER_BYTES])
}
