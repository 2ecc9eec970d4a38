//! The health state of a log directory.
//!
//! | state | cause | produce | fetch, retention | state ends |
//! |---|---|---|---|---|
//! | online | | yes | yes | |
//! | full | a write failed for lack of space | KAFKA_STORAGE_ERROR | yes | automatically, when a probe finds free space |
//! | stalled | a disk call hangs | KAFKA_STORAGE_ERROR | KAFKA_STORAGE_ERROR | when the call returns and roles are current |
//! | failed | a failed sync or any other disk error | KAFKA_STORAGE_ERROR | KAFKA_STORAGE_ERROR | when the process restarts |
//!
//! A write that fails for lack of space leaves the log unchanged, so no recovery is needed once space is free. After a failed
//! sync, the contents of the disk are unknown. A second, successful sync proves nothing, because the kernel reports a failed
//! write only once. The logs of a failed directory are taken offline by the registry.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use milena_protocol::ErrorCode;
use milena_storage::{Disk, Open, StorageError};
use rustix::io::Errno;
use tokio::sync::watch;

use crate::disk_io::{DirIo, PROBE_FILE};
use crate::metrics::StorageMetrics;

/// Size of the probe file. It matches the default maximum batch size.
const PROBE_BYTES: usize = 1 << 20;

/// Errors that indicate a failure of the disk or its file system.
const DISK_ERRORS: [Errno; 9] = [
    Errno::IO,
    Errno::ROFS,
    Errno::NODEV,
    Errno::NXIO,
    Errno::STALE,
    Errno::UCLEAN,
    Errno::BADMSG,
    Errno::REMOTEIO,
    Errno::NOMEDIUM,
];

/// A failed change of a log. The failure has already been handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    #[error("the change was undone")]
    Undone,
    #[error("the log is closed")]
    Closed,
}

impl From<Failure> for ErrorCode {
    fn from(_: Failure) -> Self {
        Self::KafkaStorageError
    }
}

/// Tracks whether a log directory is online, full, stalled or failed.
#[derive(Debug)]
pub(crate) struct DirHealth {
    path: PathBuf,
    state: watch::Sender<State>,
    has_failed_probe: AtomicBool,
    pub(super) io: Arc<DirIo>,
    /// True while the replicas lack metadata changes that the rest of the broker has applied.
    is_outdated: AtomicBool,
    metrics: StorageMetrics,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Online,
    Full,
    Failed(String),
}

impl DirHealth {
    pub(crate) fn new(path: &Path, metrics: StorageMetrics) -> Self {
        let state = watch::Sender::new(State::Online);
        Self {
            path: path.to_owned(),
            state,
            has_failed_probe: AtomicBool::new(false),
            io: DirIo::new(path),
            is_outdated: AtomicBool::new(false),
            metrics,
        }
    }

    /// Fails if logs in the directory cannot be read.
    pub(crate) fn check_read(&self) -> Result<(), ErrorCode> {
        if self.has_failed() || self.is_stalled() { Err(ErrorCode::KafkaStorageError) } else { Ok(()) }
    }

    /// Fails if logs in the directory cannot be appended to.
    pub(crate) fn check_write(&self) -> Result<(), ErrorCode> {
        let is_online = *self.state.borrow() == State::Online;
        if is_online && !self.is_stalled() { Ok(()) } else { Err(ErrorCode::KafkaStorageError) }
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(*self.state.borrow(), State::Failed(_))
    }

    /// Returns true during a stall, and until the replicas have caught up with the metadata.
    pub(crate) fn is_stalled(&self) -> bool {
        self.io.is_stalled() || self.is_outdated.load(Ordering::Acquire)
    }

    /// Returns the previous value.
    pub(crate) fn set_outdated(&self, is_outdated: bool) -> bool {
        self.is_outdated.swap(is_outdated, Ordering::AcqRel)
    }

    pub(crate) fn is_full(&self) -> bool {
        *self.state.borrow() == State::Full
    }

    /// Whether the directory is full, and the last test write (`probe`) also failed.
    pub(crate) fn stays_full(&self) -> bool {
        self.is_full() && self.has_failed_probe.load(Ordering::Relaxed)
    }

    /// Updates the state after a storage error. Returns true if the error affects the whole directory; the first error that
    /// changes the state is logged here. Returns false for other errors, which the caller must log.
    pub(crate) fn report(&self, error: &StorageError) -> bool {
        let Some(state) = state_after(error) else { return false };
        self.enter(&state, &error.to_string());
        true
    }

    /// Marks the directory as failed, regardless of the disk's state.
    pub(crate) fn fail(&self, reason: &str) {
        self.enter(&State::Failed(reason.to_owned()), reason);
    }

    fn enter(&self, state: &State, error: &str) {
        let changed = self.state.send_if_modified(|known| {
            let is_worse = matches!((&*known, state), (State::Online, _) | (State::Full, State::Failed(_)));
            if is_worse {
                if *known == State::Online {
                    self.metrics.directory_offline(true);
                }
                known.clone_from(state);
            }
            is_worse
        });
        if changed {
            let path = self.path.display();
            let until = if *state == State::Full {
                "until space is available"
            } else {
                "until the broker is started again"
            };
            tracing::error!(%path, error, "log directory goes offline {until}");
        }
    }

    /// Brings a full directory back online if a test write succeeds. Returns true if the state changed. Blocks.
    pub(crate) fn probe(&self, disk: &dyn Disk) -> bool {
        let path = self.path.join(PROBE_FILE);
        let written = try_write(disk, &path);
        // Remove the file even after a failed write, because it uses space.
        let removed = disk.remove_file(&path);
        let has_failed = written.is_err() || removed.is_err();
        self.has_failed_probe.store(has_failed, Ordering::Relaxed);
        if has_failed {
            return false;
        }
        let changed = self.state.send_if_modified(|known| {
            let was_full = *known == State::Full;
            if was_full {
                self.metrics.directory_offline(false);
                *known = State::Online;
            }
            was_full
        });
        if changed {
            tracing::info!(path = %self.path.display(), "log directory has free space again and is online");
        }
        changed
    }

    /// Waits until the directory fails permanently and returns the reason.
    pub(crate) async fn failed(&self) -> String {
        let mut state = self.state.subscribe();
        loop {
            if let State::Failed(reason) = &*state.borrow_and_update() {
                return reason.clone();
            }
            // The wait cannot fail, because the channel's sender lives as long as `self`.
            state.changed().await.ok();
        }
    }
}

fn try_write(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let file = disk.open(path, Open::Create)?;
    file.write_all_at(&[&vec![0; PROBE_BYTES]], 0)?;
    // Some file systems allocate space only during the sync.
    file.sync()
}

/// Returns the directory state that an error implies, if any.
fn state_after(error: &StorageError) -> Option<State> {
    let StorageError::Io { source, .. } = error else { return None };
    if error.is_full() {
        return Some(State::Full);
    }
    // Other errors concern only one file, this process, or the machine's memory.
    let errno = source.raw_os_error().map(Errno::from_raw_os_error);
    let is_disk_failure = error.is_sync() || errno.is_some_and(|errno| DISK_ERRORS.contains(&errno));
    is_disk_failure.then(|| State::Failed(error.to_string()))
}

#[cfg(test)]
mod tests;
