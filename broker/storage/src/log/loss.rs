//! Detects and records the loss of complete batches. A killed process can leave a partly written last batch, which is not such a
//! loss.
//!
//! After recovery has truncated the log, the loss can no longer be detected. Recovery therefore first creates a marker file. The
//! file remains until the broker has reported the loss.

use std::path::Path;
use std::sync::atomic::Ordering;

use milena_protocol::records::BatchError;

use super::Log;
use crate::disk::{Disk, Open, remove_if_exists};
use crate::error::{Context, StorageError};
use crate::segment::Segment;
use crate::segment::scan::{BatchCheck, find_whole_batch};

/// An empty marker file in the log's directory, which records that batches were lost.
pub(super) const LOSS_MARKER: &str = ".milena_lost_batches";
/// A batch that ends with this many zeros in a preallocated file counts as partly written.
const UNWRITTEN_BYTES_MIN: usize = 8;

impl Log {
    /// Returns whether any recovery since the last [`Log::clear_lost_batches`] found damage other than a partly written last
    /// batch. Recovery checks for such damage only if [`super::LogOpenOptions::has_kept_writes`] is set.
    pub fn has_lost_batches(&self) -> bool {
        self.has_lost_batches.load(Ordering::Acquire)
    }

    /// Clears [`Log::has_lost_batches`] and removes the marker file.
    ///
    /// # Errors
    /// Disk errors. The call can be repeated.
    pub fn clear_lost_batches(&self) -> Result<(), StorageError> {
        if self.has_lost_batches() {
            remove_if_exists(&*self.disk, &self.dir.join(LOSS_MARKER))?;
            self.disk.sync_dir(&self.dir).context("sync directory", &self.dir)?;
            self.has_lost_batches.store(false, Ordering::Release);
        }
        Ok(())
    }
}

/// Durably creates an empty file.
pub(super) fn create_marker(disk: &dyn Disk, dir: &Path, name: &str) -> Result<(), StorageError> {
    let marker = dir.join(name);
    disk.open(&marker, Open::Create).context("create", &marker)?;
    disk.sync_dir(dir).context("sync directory", dir)
}

/// Returns whether the bytes after the end of `segment` are one partly written batch. Nothing may follow that batch, except the
/// zeros of a preallocated file.
pub(super) fn ends_with_partial_write(
    segment: &Segment,
    is_preallocated: bool,
) -> Result<bool, StorageError> {
    let (position, size) = (u64::from(segment.end().position), segment.file_size()?);
    let mut check = BatchCheck::new(segment, segment.end().position);
    check.next().transpose()?;
    let is_partial = if matches!(check.damage(), Some(BatchError::Truncated { .. })) {
        // If the CRC matches the bytes up to the end of the file, the batch is complete and only its length field is damaged.
        check.check_in_pieces(size - position)?.is_some()
    } else {
        let mut last = [0; UNWRITTEN_BYTES_MIN];
        segment.read_at(&mut last, position + check.declared_bytes() - UNWRITTEN_BYTES_MIN as u64)?;
        is_preallocated && last == [0; UNWRITTEN_BYTES_MIN]
    };
    Ok(is_partial && find_whole_batch(segment, position)?.is_none())
}
