//! The free space that compactions and moves leave for appends.

use super::Log;
use crate::disk::Space;
use crate::error::StorageError;

/// Optional work checks the free space after this many bytes.
pub(super) const CHECK_INTERVAL_BYTES: u64 = 1 << 20;
/// Covers the writes until the next check, including buffered ones.
const FREE_BYTES_MIN: u64 = 4 * CHECK_INTERVAL_BYTES;
/// Limit for the further free space that work needs because of its size.
const MARGIN_BYTES_MAX: u64 = 256 << 20;

impl Log {
    /// Returns the space of the log's file system, or `None` if it is unknown.
    pub fn space(&self) -> Option<Space> {
        self.disk.space(&self.dir).ok().filter(|space| space.total_bytes > 0)
    }

    /// Checks whether optional work of `size_bytes` may write its next MiB. Larger work takes longer, so it leaves more space.
    ///
    /// # Errors
    /// `LowSpace`, unless the space is unknown.
    pub fn check_space(&self, size_bytes: u64) -> Result<(), StorageError> {
        match self.space() {
            Some(Space { usable_bytes, .. })
                if usable_bytes < FREE_BYTES_MIN + size_bytes.min(MARGIN_BYTES_MAX) =>
            {
                Err(StorageError::LowSpace { path: self.dir.clone(), usable_bytes })
            }
            _ => Ok(()),
        }
    }

    /// Removes deleted segments before their delay ends, if an output of `size_bytes` may need their space.
    pub(super) fn sweep_for(&self, size_bytes: u64) -> Result<(), StorageError> {
        let is_low = self.space().is_some_and(|space| space.usable_bytes < 2 * (size_bytes + FREE_BYTES_MIN));
        if is_low { self.sweep_now() } else { Ok(()) }
    }
}
