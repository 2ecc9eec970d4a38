//! Completes a log that a restore has written under a temporary name.

use milena_protocol::{Offset, Timestamp};

use super::{REMOTE_FILE, file};
use crate::error::StorageError;
use crate::log::{EpochStart, Log, epochs};

impl Log {
    /// Like [`Log::finish`], but also stores `start` as the log start offset. If it is below the first segment, the log gets a
    /// remote part with `remote_epochs`. Syncs nothing: the caller syncs the disk before it renames the directory.
    ///
    /// Sets [`Log::last_modified`] to `backed_up_at`, or to the time of the last records if that is earlier. A mirror measures
    /// from there how long it was behind its source, and the backup does not have the time of the last append.
    ///
    /// # Errors
    /// `OutOfRange` if `start` is negative or above the log start, or if the epochs do not ascend. Disk errors.
    pub fn finish_restored(
        self,
        start: Offset,
        remote_epochs: &[EpochStart],
        backed_up_at: Timestamp,
    ) -> Result<(), StorageError> {
        if !(Offset::ZERO..=self.start_offset()).contains(&start) || !epochs::ascend(remote_epochs) {
            return Err(self.out_of_range(start));
        }
        self.finish()?;
        if let Some(last) = self.segments.load().iter().rfind(|it| it.end().position > 0) {
            last.set_modified(last.largest_timestamp()?.map_or(backed_up_at, |it| it.min(backed_up_at)))?;
        }
        let mut all = epochs::trimmed(remote_epochs, start);
        all.retain(|it| it.start_offset < self.first_base_offset());
        self.epochs.load().iter().for_each(|it| epochs::add(&mut all, it.epoch, it.start_offset));
        epochs::save(&*self.disk, &self.dir, &all, false)?;
        self.disk.replace(&self.dir.join(REMOTE_FILE), &file::encode(start, &all), false)
    }
}
