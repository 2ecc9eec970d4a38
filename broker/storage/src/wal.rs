//! The write-ahead log (WAL) of a log directory, `.milena_journal`: makes the appends to many logs durable with one sync.
//!
//! [`Wal::commit`] copies the unsynced bytes of the logs to one file and syncs only that file. The file is filled with zeros
//! once and then overwritten, so its sync writes no file system metadata. It has two halves. While one half takes entries,
//! [`Wal::maintain`] syncs the segments that have entries in the other half, which can then be used again.
//!
//! At startup, [`Wal::replay`] writes the bytes back before any log is opened. Log recovery therefore finds the same files as
//! after a direct sync of each segment.
//!
//! Invariant: an entry counts only while its token file exists in the log's directory, and until then the entry's bytes do not
//! change in the segment (see `log::wal`). Old entries are therefore harmless, and a replay can be repeated.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use milena_sync::{Mutex, MutexGuard};

use crate::Log;
use crate::disk::{Disk, DiskFile, Open, remove_if_exists};
use crate::error::{Context as _, StorageError};

mod entry;
mod replay;
mod token;

pub(crate) use entry::Entry;
pub(crate) use token::Token;

const WAL_FILE: &str = ".milena_journal";
/// Reserves space for the bytes that a replay restores. It has the size of the WAL, and exists only beside it.
const RESERVE_FILE: &str = ".milena_journal_reserve";
/// The largest size of the file. A replay reads all of it into memory.
const WAL_BYTES_MAX: usize = 64 << 20;
/// A log with more unsynced bytes is synced directly, so that they are written only once.
const ENTRY_BYTES_MAX: usize = 256 << 10;
/// The WAL and its reserve are created only if the free space is this many times their size.
const FREE_SPACE_FACTOR: u64 = 4;
/// The file is filled in small writes, because the kernel can cache a large write as one unit.
static ZEROS: [u8; 16 << 10] = [0; 16 << 10];

/// The WAL of one log directory. All calls can block.
#[derive(Debug)]
pub struct Wal {
    dir: PathBuf,
    half_bytes: usize,
    /// Held during [`Wal::maintain`] and [`Wal::remove`]. It is taken before `state`.
    maintenance: Mutex<()>,
    state: Mutex<State>,
}

/// The logs that have entries in one half, with their directories. A deleted log must not keep its files open.
type WalLogs = BTreeMap<Token, (PathBuf, Weak<Log>)>;

#[derive(Debug, Default)]
struct State {
    /// The disk of the logs. `None` until a log is ready to use the WAL.
    disk: Option<Arc<dyn Disk>>,
    file: Option<Arc<dyn DiskFile>>,
    /// True after a permanent error or [`Wal::remove`]. The file is not written again.
    is_closed: bool,
    half_start: usize,
    used_bytes: usize,
    current: WalLogs,
    /// The other half is free if this is empty.
    previous: WalLogs,
    /// The length of `previous` when the halves were switched.
    previous_total: usize,
}

impl Wal {
    /// Returns a WAL of `size_bytes` for the logs in `dir`. The file is created when a log first needs it.
    /// [`Wal::replay`] must succeed before a log in `dir` is opened.
    pub fn new(dir: &Path, size_bytes: usize) -> Self {
        let half_bytes = size_bytes.min(WAL_BYTES_MAX) / 2;
        Self { dir: dir.to_owned(), half_bytes, maintenance: Mutex::default(), state: Mutex::default() }
    }

    /// Makes the earlier appends to `logs` durable with one sync. Returns for each log whether that was possible. The caller must
    /// sync the other logs with [`Log::flush_and_join_wal`].
    ///
    /// # Errors
    /// Disk errors. The caller must then sync all of `logs`. Unless the error is transient, the WAL takes no more entries.
    pub fn commit(&self, logs: &[Arc<Log>]) -> Result<Vec<bool>, StorageError> {
        let state = &mut *self.state();
        let Some(file) = state.file.clone().filter(|_| !state.is_closed) else {
            state.disk = state.disk.take().or_else(|| logs.iter().find_map(|log| log.wal_disk()));
            return Ok(vec![false; logs.len()]);
        };
        let entry_bytes_max = ENTRY_BYTES_MAX.min(self.half_bytes / 2);
        if self.half_bytes - state.used_bytes < entry_bytes_max && state.previous.is_empty() {
            state.previous = std::mem::take(&mut state.current);
            state.previous_total = state.previous.len();
            (state.half_start, state.used_bytes) = (self.half_bytes - state.half_start, 0);
        }
        let (mut buffer, mut copies) = (Vec::new(), Vec::with_capacity(logs.len()));
        for log in logs {
            let bytes_max = entry_bytes_max.min(self.half_bytes - state.used_bytes - buffer.len());
            // A replica can move to another directory while it waits.
            let is_here = log.dir().parent() == Some(self.dir.as_path());
            let copy = if is_here { log.copy_unsynced(&mut buffer, bytes_max) } else { None };
            if let Some(copy) = &copy {
                state
                    .current
                    .entry(copy.token)
                    .or_insert_with(|| (log.dir().to_owned(), Arc::downgrade(log)));
            }
            copies.push(copy);
        }
        if !buffer.is_empty() {
            assert!(state.used_bytes + buffer.len() <= self.half_bytes, "entries stay within their half");
            debug_assert!(!state.current.is_empty(), "the logs with entries in a half are tracked");
            let (path, position) = (self.dir.join(WAL_FILE), (state.half_start + state.used_bytes) as u64);
            file.write_all_at(&[&buffer], position)
                .context("write", &path)
                .and_then(|()| file.sync().context("sync", &path))
                .inspect_err(|error| state.is_closed |= !error.is_transient())?;
            state.used_bytes += buffer.len();
        }
        Ok(logs.iter().zip(copies).map(|(log, copy)| copy.is_some_and(|it| log.confirm_copy(it))).collect())
    }

    /// Returns whether [`Wal::maintain`] has work to do.
    pub fn needs_maintenance(&self) -> bool {
        let state = self.state();
        !state.is_closed && state.disk.is_some() && (state.file.is_none() || self.due_syncs(&state) > 0)
    }

    /// Returns how many logs of the other half must be synced now. Syncing all at once would delay the commits, so the syncs
    /// are spread over the time in which the current half becomes half full.
    fn due_syncs(&self, state: &State) -> usize {
        debug_assert!(state.previous.len() <= state.previous_total, "the other half gets no new logs");
        let left_bytes = self.half_bytes.saturating_sub(2 * state.used_bytes);
        state.previous.len().saturating_sub(state.previous_total * left_bytes / self.half_bytes)
    }

    /// Creates the file, or syncs logs of the half that is not in use. Commits do not wait for this call.
    ///
    /// # Errors
    /// Disk errors. The call can be repeated after a transient error. After any other, the WAL takes no more entries.
    pub fn maintain(&self) -> Result<(), StorageError> {
        let _maintenance = self.maintenance.lock();
        let state = self.state();
        let Some(disk) = state.disk.clone().filter(|_| !state.is_closed) else { return Ok(()) };
        let due =
            state.previous.iter().take(self.due_syncs(&state)).map(|(token, log)| (*token, log.clone()));
        let (has_file, due) = (state.file.is_some(), due.collect());
        drop(state);
        let done = if has_file { self.free_previous(&*disk, &due) } else { self.create(&*disk) };
        done.inspect_err(|error| self.state().is_closed |= !error.is_transient())
    }

    fn create(&self, disk: &dyn Disk) -> Result<(), StorageError> {
        // Even a failed attempt would fill the disk for a moment, and appends would fail.
        let needed_bytes = FREE_SPACE_FACTOR * 4 * self.half_bytes as u64;
        if disk.space(&self.dir).is_ok_and(|space| space.usable_bytes < needed_bytes) {
            return Err(io::Error::from(io::ErrorKind::StorageFull))
                .context("create", &self.dir.join(WAL_FILE));
        }
        let created = create_zeroed(disk, &self.dir.join(WAL_FILE), 2 * self.half_bytes).and_then(|file| {
            create_zeroed(disk, &self.dir.join(RESERVE_FILE), 2 * self.half_bytes).map(|_| file)
        });
        if created.is_err() {
            remove_files(disk, &self.dir)?;
        }
        let file = created?;
        disk.sync_dir(&self.dir).context("sync directory", &self.dir)?;
        self.state().file = Some(file);
        Ok(())
    }

    fn free_previous(&self, disk: &dyn Disk, due: &WalLogs) -> Result<(), StorageError> {
        for (token, (dir, log)) in due {
            match log.upgrade() {
                Some(log) => log.sync_wal_range(*token)?,
                // The log may be offline, and then still needs its records.
                None => token.sync_segment(disk, dir)?,
            }
        }
        // The halves were not switched in the meantime, unless `due` is empty.
        let mut state = self.state();
        due.keys().for_each(|token| _ = state.previous.remove(token));
        Ok(())
    }

    /// Closes the WAL and removes its files. Call this only after appends have ended and all logs are synced.
    ///
    /// # Errors
    /// Disk errors. The files may then remain, which is harmless.
    pub fn remove(&self) -> Result<(), StorageError> {
        let _maintenance = self.maintenance.lock();
        let state = std::mem::replace(&mut *self.state(), State { is_closed: true, ..State::default() });
        state.disk.map_or(Ok(()), |disk| remove_files(&*disk, &self.dir))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn create_zeroed(disk: &dyn Disk, path: &Path, size_bytes: usize) -> Result<Arc<dyn DiskFile>, StorageError> {
    let filled = disk.open(path, Open::Create).and_then(|file| {
        for position in (0..size_bytes).step_by(ZEROS.len()) {
            file.write_all_at(&[&ZEROS[..ZEROS.len().min(size_bytes - position)]], position as u64)?;
        }
        file.sync().map(|()| file)
    });
    filled.context("create", path)
}

fn remove_files(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    remove_if_exists(disk, &dir.join(RESERVE_FILE))?;
    remove_if_exists(disk, &dir.join(WAL_FILE))
}

/// Opens a file. Returns `None` if the file or its directory does not exist.
fn open_optional(disk: &dyn Disk, path: &Path) -> Result<Option<Arc<dyn DiskFile>>, StorageError> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match disk.open(path, Open::Existing) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        file => file.map(Some).context("open", path),
    }
}

#[cfg(test)]
mod tests;
