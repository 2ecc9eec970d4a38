//! Delayed deletion of segment files. They are renamed to `.deleted` immediately, and removed after `file.delete.delay.ms` or
//! when the log is reopened. Readers that hold a segment can continue to read it.

use std::path::PathBuf;
use std::sync::Arc;

use milena_protocol::Timestamp;

use super::Log;
use super::clean::swap::DELETED;
use crate::disk::remove_if_exists;
use crate::error::{Context, StorageError};
use crate::segment::{EXTENSIONS, Segment};

/// Maximum number of pending files per log. Further files are removed immediately.
const FILES_MAX: usize = 10_000;

/// The `.deleted` files, each with the start time of its delay. The time is `None` until the next [`Log::sweep`] sets it.
pub(super) type PendingDeletes = Vec<(PathBuf, Option<Timestamp>)>;

impl Log {
    /// Renames the files of `segments` to `.deleted`, oldest first. The caller closes the log if this fails.
    pub(super) fn schedule_deletion(&self, segments: &[Arc<Segment>]) -> Result<(), StorageError> {
        let paths = segments.iter().flat_map(|segment| EXTENSIONS.map(|it| segment.path.with_extension(it)));
        for path in paths {
            if self.pending_deletes.lock().len() >= FILES_MAX {
                remove_if_exists(&*self.disk, &path)?;
                continue;
            }
            let target = path.with_added_extension(DELETED);
            match self.disk.rename(&path, &target).context("rename", &path) {
                Ok(()) => self.pending_deletes.lock().push((target, None)),
                Err(error) if error.is_missing() => {}
                // Renaming to a longer name can need disk space, but removing needs none.
                Err(error) if error.is_full() => remove_if_exists(&*self.disk, &path)?,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Removes the `.deleted` files whose `file.delete.delay.ms` has passed. The delay of a file starts at the first call of this
    /// function after the file was renamed. Then updates `.milena_remote` if that file is out of date.
    ///
    /// # Errors
    /// Disk errors. The remaining files are removed by the next call, or by recovery if the log is closed.
    pub fn sweep(&self, now: Timestamp) -> Result<(), StorageError> {
        if !self.has_pending_deletes() {
            return Ok(());
        }
        let delay_ms = self.lock_to_change()?.config.file_delete_delay_ms;
        self.remove_after(if self.is_low_on_space(0) { i64::MIN } else { delay_ms }, now)
    }

    /// Returns true if deleted files or an update of `.milena_remote` wait for [`Log::sweep`].
    pub fn has_pending_deletes(&self) -> bool {
        !self.pending_deletes.lock().is_empty()
            || !self.replaced.lock().is_empty()
            || self.remote.is_file_due()
    }

    /// Like [`Log::sweep`], but ignores the delay. Used when the disk is full.
    ///
    /// # Errors
    /// The same as [`Log::sweep`].
    pub fn sweep_now(&self) -> Result<(), StorageError> {
        self.check_open().and_then(|()| self.remove_after(i64::MIN, Timestamp(0)))
    }

    fn remove_after(&self, delay_ms: i64, now: Timestamp) -> Result<(), StorageError> {
        let is_due = |(_, since): &mut (PathBuf, Option<Timestamp>)| {
            now.ms_since(*since.get_or_insert(now)) >= delay_ms
        };
        let mut due: Vec<_> = self.pending_deletes.lock().extract_if(.., is_due).collect();
        while let Some((path, _)) = due.last() {
            if let Err(error) = self.close_unless_transient(|| remove_if_exists(&*self.disk, path)) {
                self.pending_deletes.lock().append(&mut due);
                return Err(error);
            }
            due.pop();
        }
        self.store_start_if_due()
    }

    /// Removes the files immediately if `file.delete.delay.ms` is zero or space is low. The caller must not hold the writer lock.
    pub(super) fn sweep_unless_delayed(&self) -> Result<(), StorageError> {
        let is_delayed = self.lock().config.file_delete_delay_ms > 0;
        if is_delayed && !self.is_low_on_space(0) { Ok(()) } else { self.sweep_now() }
    }
}
