//! The error type of this crate.

use std::io;
use std::path::{Path, PathBuf};

use milena_protocol::Offset;
use rustix::io::Errno;

/// The error numbers for "too many open files": `ENFILE` for the system's limit, and `EMFILE` for the limit of the process.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

/// A storage error, with the affected path.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A disk operation failed.
    #[error("{action} {}: {source}", path.display())]
    Io {
        /// The operation, as a present-tense verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A file has invalid contents.
    #[error("{} is corrupt at byte {position}: {reason}", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Where the damage begins, in bytes.
        position: u64,
        /// What is wrong there.
        reason: String,
    },
    /// A read begins in damage that an inspection has already found.
    #[error("offset {offset} in {} is damaged", path.display())]
    Damaged {
        /// The segment.
        path: PathBuf,
        /// The requested offset.
        offset: Offset,
    },
    /// The log is closed after an earlier failure. Recovery opens it again.
    #[error("{} is closed after an earlier failure", path.display())]
    Closed {
        /// The directory of the log.
        path: PathBuf,
    },
    /// The caller cancelled a compaction.
    #[error("cleaning {} was stopped", path.display())]
    Interrupted {
        /// The segment that was read.
        path: PathBuf,
    },
    /// Optional work stopped before it filled the disk.
    #[error("the disk of {} has only {usable_bytes} free bytes", path.display())]
    LowSpace {
        /// The directory of the log.
        path: PathBuf,
        /// The free space when the work stopped.
        usable_bytes: u64,
    },
    /// The requested offset is outside the log.
    #[error("offset {offset} is outside the range {start}..{end} of {}", path.display())]
    OutOfRange {
        /// The directory of the log.
        path: PathBuf,
        /// The requested offset.
        offset: Offset,
        /// Log start offset.
        start: Offset,
        /// Log end offset.
        end: Offset,
    },
}

impl StorageError {
    pub(crate) fn corrupt(path: &Path, position: u64, reason: impl ToString) -> Self {
        Self::Corrupt { path: path.to_owned(), position, reason: reason.to_string() }
    }

    /// Returns whether a write failed because the disk is full. A sync that fails for lack of space does not count, because
    /// earlier writes may then be lost.
    pub fn is_full(&self) -> bool {
        let is_full = matches!(self, Self::Io { source, .. }
            if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded));
        is_full && !self.is_sync()
    }

    /// Returns whether a file or directory does not exist.
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Returns whether a file is corrupt or missing, or has a sector that cannot be read.
    pub fn is_damage(&self) -> bool {
        self.is_unreadable()
            || self.is_missing()
            || matches!(self, Self::Corrupt { .. } | Self::Damaged { .. })
    }

    /// Returns whether the device or the file system could not read a sector.
    pub fn is_unreadable(&self) -> bool {
        matches!(self, Self::Io { action, source, .. } if action.starts_with("read")
            && matches!(Errno::from_io_error(source), Some(Errno::IO | Errno::BADMSG | Errno::ILSEQ | Errno::NODATA)))
    }

    /// Returns whether the process or the system has run out of file descriptors. A later attempt may succeed.
    pub fn is_out_of_files(&self) -> bool {
        matches!(self, Self::Io { source, .. } if matches!(source.raw_os_error(), Some(EMFILE | ENFILE)))
    }

    /// Returns whether the error is temporary and leaves the files in a known state. A change that fails this way can be undone.
    pub fn is_transient(&self) -> bool {
        self.is_full()
            || self.is_out_of_files()
            || matches!(self, Self::OutOfRange { .. } | Self::Interrupted { .. })
    }

    /// Returns whether a sync failed, which means that earlier writes may be lost.
    pub fn is_sync(&self) -> bool {
        // If the file could not be opened, the sync was never attempted and can be retried.
        matches!(self, Self::Io { action, .. } if action.starts_with("sync"))
            && !self.is_out_of_files()
            && !self.is_missing()
    }
}

/// Adds the action and the path to an `io::Error`.
pub(crate) trait Context<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, StorageError>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, StorageError> {
        self.map_err(|source| StorageError::Io { action, path: path.to_owned(), source })
    }
}
