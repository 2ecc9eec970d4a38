//! The remote part of a tiered log. The log never calls the bucket. It only stores the log start offset and the leader epochs of
//! the remote part, in the file `.milena_remote`.
//!
//! After a restart, the log start may be too low, but never too high, because the leader deletes the chunks below it.
//!
//! | event | the file |
//! |---|---|
//! | the log start or the first segment's base offset rises | is replaced and synced first |
//! | a truncation or a recovery lowers the log start | is replaced and synced before the next append |
//! | the disk has no space for it | is removed, so that segments can still be deleted; [`Log::sweep`] writes it later |
//! | the log opens with a remote part and no valid file | is not written until [`Log::confirm_start`] |
//! | the log is not tiered and has no remote part | is removed |

use std::sync::atomic::{AtomicBool, Ordering};

use milena_protocol::Offset;

use super::append::OFFSET_MAX;
use super::replay::index_of;
use super::{EpochStart, Log, ProducersAt, Writer, epochs};
use crate::dir::EPOCHS_FILE;
use crate::disk::{Open, remove_if_exists};
use crate::error::{Context as _, StorageError};

mod file;
mod restored;

pub(super) use file::StoredStart;

pub(super) const REMOTE_FILE: &str = ".milena_remote";

/// The state from which a follower continues when it skips the records that are in the bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resume {
    /// The start of the remote part.
    pub log_start: Offset,
    /// The leader epochs of the remote part, ascending. Epochs that start after the remote part are ignored.
    pub epochs: Vec<EpochStart>,
    /// The producer state at the end of the remote part. The log continues at its offset.
    pub producers: ProducersAt,
}

/// The state of the file `.milena_remote`. The flags change only under the writer lock.
#[derive(Debug, Default)]
pub(super) struct RemoteState {
    /// True if the file may exist.
    has_file: AtomicBool,
    /// True if the file is outdated, so that the next [`Log::sweep`] must write or remove it.
    is_file_due: AtomicBool,
    /// True if the stored log start was lost, so that the current one may be too low.
    is_unconfirmed: AtomicBool,
}

impl RemoteState {
    pub(super) fn is_file_due(&self) -> bool {
        self.is_file_due.load(Ordering::Acquire)
    }

    /// Returns true if the epochs of the remote part may be stored only in `leader-epoch-checkpoint`, which must then be synced.
    pub(super) fn may_lack_file(&self) -> bool {
        self.is_file_due() || self.is_unconfirmed.load(Ordering::Acquire)
    }

    pub(super) fn set_file_due(&self, is_due: bool) {
        self.is_file_due.store(is_due, Ordering::Release);
    }
}

impl Log {
    /// Returns the first offset that [`Log::read`] accepts. It is above the log start if the log has a remote part.
    pub fn local_start_offset(&self) -> Offset {
        self.first_base_offset().max(self.start_offset())
    }

    /// Returns false if the log has a remote part, and its stored log start was lost. The current log start may then be too low.
    pub fn is_start_confirmed(&self) -> bool {
        !self.remote.is_unconfirmed.load(Ordering::Acquire)
    }

    /// Replaces a lost log start with `start`, but never lowers it, or raises it above the local start. Returns true if the start
    /// is now confirmed, which requires that the log has the leader epochs of the whole remote part.
    ///
    /// # Errors
    /// Disk errors. If the log stays open, the call can be repeated.
    pub fn confirm_start(&self, start: Offset) -> Result<bool, StorageError> {
        let mut writer = self.lock_to_change()?;
        if self.is_start_confirmed() {
            return Ok(true);
        }
        self.unlist_first(&mut writer, 0, start.min(self.local_start_offset()))?;
        if !self.is_start_confirmed() && self.epoch_of(self.start_offset()).is_some() {
            self.remote.is_unconfirmed.store(false, Ordering::Release);
            self.store_current_start(&writer)?;
        }
        Ok(self.is_start_confirmed())
    }

    /// Deletes the inactive segments that end at or below `end`, and returns their number. Their records must be in the bucket,
    /// because the log start and the epochs stay. Deletes nothing unless [`Log::is_start_confirmed`].
    ///
    /// # Errors
    /// The same as [`Log::delete_below`].
    pub fn offload(&self, end: Offset) -> Result<usize, StorageError> {
        let removed = {
            let mut writer = self.lock_to_change()?;
            let count = if self.is_start_confirmed() { index_of(&self.segments.load(), end) } else { 0 };
            self.unlist_first(&mut writer, count, self.start_offset())?
        };
        self.remove(&removed).map(|()| removed.len())
    }

    /// Replaces the log with one that has only a remote part. The caller first lowers its checkpoints to `resume.log_start`, and
    /// calls [`Log::replay`] afterwards. A crash leaves a prefix of the old log, an empty log at the new start, or the new log.
    ///
    /// # Errors
    /// `OutOfRange` if the offsets or the epochs do not ascend. Disk errors, after which the log is unchanged or closed.
    pub fn resume(&self, resume: &Resume) -> Result<(), StorageError> {
        let (start, end) = (resume.log_start, resume.producers.offset);
        if start < Offset::ZERO || !(start..OFFSET_MAX).contains(&end) || !epochs::ascend(&resume.epochs) {
            return Err(self.out_of_range(end));
        }
        let mut remote_epochs = epochs::trimmed(&resume.epochs, start);
        remote_epochs.retain(|epoch| epoch.start_offset < end);
        let _syncs = self.lock_syncs();
        let mut writer = self.lock_to_change()?;
        self.empty_at(&mut writer, start, None)?;
        self.or_close(|| {
            // Creating the segment at `end` commits the change. Until then, recovery ignores the snapshot and the new epochs.
            self.install_snapshot(&resume.producers)?;
            epochs::save(&*self.disk, &self.dir, &[], true)?;
            self.write_remote_file(&file::encode(start, &remote_epochs))?;
            self.remove_from_end(&self.segments.load_full(), None)?;
            self.set_epochs(&mut writer, remote_epochs);
            self.create_only_segment(&mut writer, start, end)?;
            debug_assert_eq!(
                self.start_offset()..self.end_offset(),
                start..end,
                "a resumed log has only the remote part"
            );
            self.write_stale_epochs(&mut writer)?;
            self.sync_names()
        })
    }

    /// Corrects `.milena_remote` after the log is opened, if the file differs from the recovered log.
    pub(super) fn open_remote(&self, stored: &StoredStart, has_file: bool) -> Result<(), StorageError> {
        let (writer, start) = (self.lock(), self.start_offset());
        let has_remote_part = start < self.first_base_offset();
        self.remote.has_file.store(has_file, Ordering::Release);
        let is_current = match stored {
            StoredStart::Local => true,
            StoredStart::File { start: stored, .. } => {
                *stored == start && (has_remote_part || writer.config.is_tiered)
            }
            StoredStart::Unknown => {
                self.remote.is_unconfirmed.store(has_remote_part, Ordering::Release);
                !has_file && start == Offset::ZERO
            }
        };
        if is_current { Ok(()) } else { self.store_current_start(&writer) }
    }

    /// Updates `.milena_remote` if a full disk or a new configuration has left it outdated. Takes the writer lock.
    pub(super) fn store_start_if_due(&self) -> Result<(), StorageError> {
        if !self.remote.is_file_due() {
            return Ok(());
        }
        let writer = self.lock_to_change()?;
        if self.is_retired() { Ok(()) } else { self.store_current_start(&writer) }
    }

    pub(super) fn store_current_start(&self, writer: &Writer) -> Result<(), StorageError> {
        self.store_start(writer, self.start_offset(), self.first_base_offset())
    }

    /// Updates `.milena_remote` for a log that starts at `start` and has its first segment at `first_base`. If the log stays open
    /// after an error, the file is unchanged or missing.
    pub(super) fn store_start(
        &self,
        writer: &Writer,
        start: Offset,
        first_base: Offset,
    ) -> Result<(), StorageError> {
        let has_remote_part = start < first_base;
        if has_remote_part && !self.is_start_confirmed() {
            self.remote.set_file_due(false);
            return Ok(());
        }
        self.remote.set_file_due(true);
        self.close_unless_transient(|| {
            if !has_remote_part && !writer.config.is_tiered {
                return self.remove_remote_file().map(|()| self.remote.set_file_due(false));
            }
            let contents = file::encode(start, &epochs::trimmed(&self.epochs.load(), start));
            match self.write_remote_file(&contents) {
                Err(error) if error.is_full() => self.remove_outdated_remote_file(&contents),
                written => written,
            }
        })?;
        self.remote.is_unconfirmed.store(false, Ordering::Release);
        Ok(())
    }

    fn write_remote_file(&self, contents: &[u8]) -> Result<(), StorageError> {
        self.remote.has_file.store(true, Ordering::Release);
        let written = self.disk.replace(&self.dir.join(REMOTE_FILE), contents, true);
        if matches!(written, Err(StorageError::Io { action: "sync", .. })) {
            // The file already has the new start, so the change cannot be undone.
            return self.or_close(|| written);
        }
        written.map(|()| self.remote.set_file_due(false))
    }

    /// Removes `.milena_remote` unless it already has `contents`. Unlike a write, this succeeds on a full disk.
    fn remove_outdated_remote_file(&self, contents: &[u8]) -> Result<(), StorageError> {
        if self.disk.read(&self.dir.join(REMOTE_FILE)).is_ok_and(|stored| stored == contents) {
            self.disk.sync_dir(&self.dir).context("sync directory", &self.dir)?;
            self.remote.set_file_due(false);
            return Ok(());
        }
        // Sync `leader-epoch-checkpoint` first, because it becomes the only file with the epochs of the remote part.
        let path = self.dir.join(EPOCHS_FILE);
        match self.disk.open(&path, Open::Existing).context("open", &path) {
            Err(error) if error.is_missing() => {}
            checkpoint => checkpoint?.sync().context("sync", &path)?,
        }
        self.remove_remote_file()
    }

    fn remove_remote_file(&self) -> Result<(), StorageError> {
        if self.remote.has_file.load(Ordering::Acquire) {
            remove_if_exists(&*self.disk, &self.dir.join(REMOTE_FILE))?;
            self.disk.sync_dir(&self.dir).context("sync directory", &self.dir)?;
            self.remote.has_file.store(false, Ordering::Release);
        }
        Ok(())
    }
}
