//! The free space that compactions and moves leave for appends.

use super::Log;
use crate::disk::Space;
use crate::error::StorageError;

/// Optional work always leaves this much. A full directory needs as much to accept appends again.
const FREE_BYTES_MIN: u64 = 1 << 20;
/// Limit for the further free space that work leaves because of its size.
const MARGIN_BYTES_MAX: u64 = 256 << 20;

impl Log {
    /// Returns the space of the log's file system, or `None` if it is unknown.
    pub fn space(&self) -> Option<Space> {
        self.disk.space(&self.dir).ok().filter(|space| space.total_bytes > 0)
    }

    /// Checks whether optional work may write `bytes`. The margin is for the appends that arrive before the work ends.
    ///
    /// # Errors
    /// `LowSpace`, unless the space is unknown.
    pub fn check_space(&self, bytes: u64, margin_bytes: u64) -> Result<(), StorageError> {
        match self.space() {
            Some(Space { usable_bytes, .. })
                if usable_bytes < bytes + FREE_BYTES_MIN + margin_bytes.min(MARGIN_BYTES_MAX) =>
            {
                Err(StorageError::LowSpace { path: self.dir.clone(), usable_bytes })
            }
            _ => Ok(()),
        }
    }

    /// Returns true if appends, or a write of `bytes`, may soon need the space of deleted segments.
    pub(super) fn is_low_on_space(&self, bytes: u64) -> bool {
        self.check_space(bytes, MARGIN_BYTES_MAX).is_err()
    }
}
