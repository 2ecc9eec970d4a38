//! A log that is copied again from its leader keeps each old segment as a side file until it has those records again, because the
//! leader can be damaged or lack them. The files also stay if the log is reopened before that.

use std::path::PathBuf;

use milena_protocol::{LeaderEpoch, Offset, Timestamp};

use super::Log;
use super::side_files::SideFiles;
use crate::disk::remove_if_exists;
use crate::error::StorageError;

#[derive(Debug, Clone)]
pub(super) struct Replaced {
    path: PathBuf,
    first: Offset,
    end: Offset,
    /// The last committed offset in the file or before it, with its epoch.
    last: Offset,
    epoch: Option<LeaderEpoch>,
}

impl Log {
    /// Like [`Log::truncate_fully`], but turns the segments into side files of the time `now`.
    ///
    /// # Errors
    /// The same as [`Log::truncate_fully`].
    pub fn truncate_to_replace(
        &self,
        offset: Offset,
        high_watermark: Offset,
        now: Timestamp,
    ) -> Result<(), StorageError> {
        let (mut side_files, segments) =
            (SideFiles::new(&*self.disk, &self.dir, now), self.segments.load_full());
        let replaced = segments.iter().filter(|it| it.end().position > 0).map(|it| {
            let last = it.end().offset.min(high_watermark) + -1;
            Replaced {
                path: side_files.path(it.base_offset, 0),
                first: it.base_offset,
                end: it.end().offset,
                last,
                epoch: self.epoch_of(last),
            }
        });
        let mut replaced = replaced.collect();
        self.lock_and_empty_at(offset, Some(&mut side_files))?;
        self.replaced.lock().append(&mut replaced);
        Ok(())
    }

    /// Removes the side files of [`Log::truncate_to_replace`] whose records the log has again. Keeps and returns those at whose
    /// offsets it has other records, or only chunks that it has not read.
    ///
    /// # Errors
    /// Disk errors. The next call removes the remaining files.
    pub fn remove_replaced(&self) -> Result<Vec<PathBuf>, StorageError> {
        let end = self.end_offset();
        let due: Vec<_> = self.replaced.lock().iter().filter(|it| it.end <= end).cloned().collect();
        let (copied, lost): (Vec<_>, Vec<_>) = due.iter().partition(|it| {
            it.last < self.start_offset()
                || it.first.max(self.start_offset()) >= self.local_start_offset()
                    && it.epoch.is_none_or(|epoch| self.epoch_of(it.last) == Some(epoch))
        });
        for file in copied {
            self.close_unless_transient(|| remove_if_exists(&*self.disk, &file.path))?;
        }
        self.replaced.lock().retain(|it| it.end > end);
        Ok(lost.into_iter().map(|it| it.path.clone()).collect())
    }
}
