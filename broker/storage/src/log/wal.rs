//! A log's use of the [`Wal`](crate::Wal). Only appends to the active segment go to the WAL, and only if all earlier
//! bytes and all file names of the log are durable.
//!
//! | transition | trigger | steps |
//! |---|---|---|
//! | join | a direct sync of a segment that was synced before | create a token; sync the directory |
//! | leave | a truncation; a compaction or a join after a roll | sync the segment; remove the token; sync the directory |
//!
//! Both run under the sync lock. A commit does not take that lock, so it never waits for a sync of a single log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::{Offset, Uuid};
use milena_sync::{Mutex, MutexGuard};

use super::Log;
use crate::disk::{Disk, Open};
use crate::error::{Context as _, StorageError};
use crate::segment::SegmentEnd;
use crate::wal::{Entry, Token};

/// `Some` while a token of the log may exist. The lock is never held during a disk call.
#[derive(Debug, Default)]
pub(super) struct Membership(Mutex<Option<Box<Member>>>);

#[derive(Debug, Clone, Copy)]
struct Member {
    token: Token,
    /// The bytes of the segment below this position are synced or in the WAL.
    durable_position: u32,
    /// False until the token is durable, and from the start of its removal.
    is_active: bool,
    /// True after a failed sync. The WAL may then have the only copy of some records.
    has_failed_sync: bool,
}

/// The end of the bytes that were copied to the WAL.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Copied {
    pub(crate) token: Token,
    end: SegmentEnd,
}

impl Membership {
    fn lock(&self) -> MutexGuard<'_, Option<Box<Member>>> {
        self.0.lock()
    }

    fn member(&self) -> Option<Member> {
        self.lock().as_deref().copied()
    }

    fn active_in(&self, base_offset: Offset) -> Option<Member> {
        self.member().filter(|member| member.is_active && member.token.base_offset == base_offset)
    }

    fn update(&self, change: impl FnOnce(&mut Member)) {
        if let Some(member) = self.lock().as_deref_mut() {
            change(member);
        }
    }

    /// Returns whether records below the durable end may be synced only in the WAL.
    pub(super) fn has_token(&self) -> bool {
        self.lock().is_some()
    }

    /// Records a direct sync of the segment at `base_offset`.
    pub(super) fn on_sync(&self, base_offset: Offset, position: u32) {
        self.update(|member| {
            if member.token.base_offset == base_offset {
                member.durable_position = member.durable_position.max(position);
            }
        });
    }

    pub(super) fn on_error(&self, error: &StorageError) {
        self.update(|member| member.has_failed_sync |= error.is_sync());
    }
}

impl Log {
    /// Like [`Log::flush`]. If the active segment was synced before, also prepares it for [`crate::Wal::commit`].
    ///
    /// # Errors
    /// The same as [`Log::flush`].
    pub fn flush_and_join_wal(&self) -> Result<(), StorageError> {
        self.with_sync_lock(|| {
            let active = self.active();
            let (base_offset, position) = (active.base_offset, active.end().position);
            let joins = self.durable_end() > base_offset && self.wal.active_in(base_offset).is_none();
            self.flush_locked()?;
            if !joins || !self.wal_name().is_some_and(Entry::is_log_name) {
                return Ok(());
            }
            match self.join_wal(base_offset, position) {
                // The records are durable, and the next call tries again. A move or a deletion can rename the directory.
                Err(error) if error.is_transient() || error.is_missing() => Ok(()),
                joined => joined,
            }
        })
    }

    fn join_wal(&self, base_offset: Offset, durable_position: u32) -> Result<(), StorageError> {
        self.leave_wal()?;
        // The lock keeps the token out of the directory of a later log with the same name.
        let writer = self.lock();
        if self.is_retired() {
            return Ok(());
        }
        debug_assert!(!self.wal.has_token(), "a log has one token");
        let token = Token { base_offset, id: Uuid::new_v4() };
        let member = Member { token, durable_position, is_active: false, has_failed_sync: false };
        *self.wal.lock() = Some(Box::new(member));
        let path = token.path(self.dir());
        let file = self.disk.open(&path, Open::Create).context("create", &path)?;
        drop(writer);
        file.sync().context("sync", &path)?;
        self.disk.sync_dir(self.dir()).context("sync directory", self.dir())?;
        self.wal.update(|member| member.is_active = true);
        Ok(())
    }

    /// Invalidates the log's WAL entries, so that their segment may be changed. The caller must hold the sync lock.
    pub(super) fn leave_wal(&self) -> Result<(), StorageError> {
        let Some(Member { token, .. }) = self.wal.member() else { return Ok(()) };
        self.wal.update(|member| member.is_active = false);
        token.revoke(&*self.disk, self.dir()).inspect_err(|error| self.wal.on_error(error))?;
        *self.wal.lock() = None;
        Ok(())
    }

    /// Invalidates the WAL entries of inactive segments, so that compaction may replace their files.
    pub(super) fn leave_wal_if_rolled(&self) -> Result<(), StorageError> {
        self.with_sync_lock(|| match self.wal.active_in(self.active_base_offset()) {
            Some(_) => Ok(()),
            None => self.leave_wal(),
        })
    }

    /// Returns the disk, if the log has joined the WAL.
    pub(crate) fn wal_disk(&self) -> Option<Arc<dyn Disk>> {
        self.wal.has_token().then(|| self.disk.clone())
    }

    fn wal_name(&self) -> Option<&str> {
        self.dir().file_name()?.to_str()
    }

    /// Adds an entry of at most `bytes_max` with the unsynced batches to `buffer`. Returns `None` if a direct sync is needed.
    pub(crate) fn copy_unsynced(&self, buffer: &mut Vec<u8>, bytes_max: usize) -> Option<Copied> {
        let Member { token, durable_position: position, is_active, .. } = self.wal.member()?;
        // Read the segment after the token. If a truncation changes the segment from here on, it revokes this token first.
        let (active, log_name) = (self.active(), self.wal_name()?);
        let end = active.end();
        let length = end.position.checked_sub(position)? as usize;
        let fits = Entry::HEADER_BYTES + log_name.len() + length <= bytes_max;
        if !(is_active && fits && token.base_offset == active.base_offset && self.has_synced_names()) {
            return None;
        }
        if length > 0 {
            let mut batches = vec![0; length];
            // A direct sync does not need this read.
            active.read_at(&mut batches, position.into()).ok().filter(|read| *read == length)?;
            debug_assert!(Entry::is_log_name(log_name), "a replay accepts the name of the log");
            Entry { log_name, token, position, batches: &batches }.encode(buffer);
        }
        Some(Copied { token, end })
    }

    /// Advances the durable end after the WAL was synced. Returns false if the log has left the WAL or is closed.
    pub(crate) fn confirm_copy(&self, copied: Copied) -> bool {
        let mut membership = self.wal.lock();
        let Some(member) = membership.as_deref_mut() else { return false };
        let is_valid = member.is_active && member.token == copied.token && !self.is_closed();
        if is_valid {
            debug_assert!(
                copied.end.offset <= self.end_offset(),
                "no truncation happens under an active token"
            );
            member.durable_position = member.durable_position.max(copied.end.position);
            self.durable_end.fetch_max(copied.end.offset.0, Ordering::AcqRel);
        }
        is_valid
    }

    /// Syncs the segment of `token`, so that its entries can be overwritten. Works on a closed log, unless a sync failed.
    pub(crate) fn sync_wal_range(&self, token: Token) -> Result<(), StorageError> {
        let _syncs = self.lock_syncs();
        match self.wal.member().filter(|member| member.token == token) {
            None => Ok(()),
            Some(member) if member.has_failed_sync => {
                Err(StorageError::Closed { path: self.dir().to_owned() })
            }
            Some(_) => self.close_unless_transient(|| token.sync_segment(&*self.disk, self.dir())),
        }
    }
}
