//! The file system interface that storage uses. [`FsDisk`] and [`MemDisk`] implement it, and [`LazyDisk`] wraps either.
//! [`ReservingDisk`] is [`FsDisk`] with reserved space for the metadata log.

use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use milena_protocol::{Records, Timestamp};

use crate::error::{Context as _, StorageError};

mod crash;
mod fs;
mod lazy;
mod memory;
mod mount_id;
mod name;
mod nonblocking;
pub mod page_cache;
mod reserve;
mod volume;

pub use crash::{Crash, crash_everywhere};
pub use fs::FsDisk;
pub use lazy::LazyDisk;
pub use memory::{Call, FileDamage, MemDisk, Survival};
pub use nonblocking::{allow_blocking, check_may_block, is_nonblocking, nonblocking};
pub use reserve::ReservingDisk;
pub use volume::Volume;

/// Whether a missing file is an error or is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Open {
    /// The file must exist.
    Existing,
    /// The file is created if it does not exist.
    Create,
    /// The file appeared in a directory listing. The disk may open the file only on its first use. If the file is missing, that
    /// first use fails.
    Listed,
}

/// An entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The file name, without the directory.
    pub name: String,
    /// Whether the entry is a directory.
    pub is_dir: bool,
    /// The file size, or 0 for a directory.
    pub size_bytes: u64,
}

/// The times that a file system keeps for a file.
#[derive(Debug, Clone, Copy)]
pub struct FileTimes {
    /// The creation of the file, if the file system stores it.
    pub created: Option<SystemTime>,
    /// The last write. A program can set this time.
    pub modified: SystemTime,
    /// The last write, or the last change of the name, the owner, the mode or the modification time.
    pub changed: SystemTime,
}

/// The size of a file system, and its free space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// The size.
    pub total_bytes: u64,
    /// The bytes that are available to an unprivileged process.
    pub usable_bytes: u64,
}

/// A file system.
pub trait Disk: Send + Sync + Debug {
    /// Opens a file for reading and writing.
    fn open(&self, path: &Path, open: Open) -> io::Result<Arc<dyn DiskFile>>;
    /// Creates a directory and its missing parents.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Lists a directory, in no particular order.
    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
    /// Renames a file or directory, replacing any existing file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file. Open files stay readable.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and its contents.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Makes the creations, renames and removals in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Syncs the whole file system that contains `path`.
    fn sync_all(&self, path: &Path) -> io::Result<()>;
    /// Returns an id for the machine's current boot, or `None` if it is unknown. Unsynced writes survive a process crash but may
    /// be lost when the boot id changes.
    fn boot_id(&self) -> Option<String>;
    /// Returns an id for the file, without whitespace. A copy of the file has a different id. Returns `None` if it is unknown.
    fn file_id(&self, path: &Path) -> Option<String>;
    /// Returns an id, without whitespace, for the current mount of the file system that contains `path`, or `None` if the id is
    /// unknown. A volume snapshot that is mounted at the same path has a different id. Ids are only comparable within one boot.
    fn mount_id(&self, path: &Path) -> Option<String>;

    /// Returns the times of a file, or `None` if they are unknown.
    fn file_times(&self, _path: &Path) -> Option<FileTimes> {
        None
    }

    /// Returns the space of the file system that contains `path`.
    fn space(&self, _path: &Path) -> io::Result<Space> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Fails if the file does not exist, even if it is still open.
    fn check_exists(&self, path: &Path) -> io::Result<()> {
        self.open(path, Open::Existing).map(drop)
    }

    /// Reads a whole file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let file = self.open(path, Open::Existing)?;
        let mut contents = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        let read = file.read_at(&mut contents, 0)?;
        contents.truncate(read);
        Ok(contents)
    }

    /// Replaces a file atomically: readers see either the old or the new contents. If `durable` is true, the new contents survive
    /// a machine crash once this returns.
    ///
    /// # Errors
    /// Disk errors. After a "write" error the old contents remain. After a "sync" error a crash may leave either version.
    fn replace(&self, path: &Path, contents: &[u8], durable: bool) -> Result<(), StorageError> {
        let temporary = path.with_added_extension("tmp");
        let write = || {
            let file = self.open(&temporary, Open::Create)?;
            file.set_len(0)?;
            file.write_all_at(&[contents], 0)?;
            if path.as_os_str().as_encoded_bytes().ends_with(b"-checkpoint") {
                file.set_attribute(crate::checkpoint::checksum(&*file, contents)?.as_flattened())?;
            }
            if durable {
                file.sync()?;
            }
            self.rename(&temporary, path)
        };
        // Remove the temporary file on failure. If a later call reused the file, a power loss could bring back the contents of
        // this failed write.
        write().inspect_err(|_| _ = self.remove_file(&temporary)).context("write", path)?;
        match (durable, path.parent()) {
            (true, Some(parent)) => self.sync_dir(parent).context("sync", parent),
            _ => Ok(()),
        }
    }
}

/// Removes a file if it exists.
pub(crate) fn remove_if_exists(disk: &dyn Disk, path: &Path) -> Result<(), StorageError> {
    match disk.remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.context("remove", path),
    }
}

/// An open file.
pub trait DiskFile: Send + Sync + Debug {
    /// Size in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Reads until `buffer` is full or the file ends. Returns the number of bytes read.
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize>;
    /// Writes `parts` consecutively, starting at `position`. A failure may leave a partial write.
    fn write_all_at(&self, parts: &[&[u8]], position: u64) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, length: u64) -> io::Result<()>;
    /// Makes the contents durable.
    fn sync(&self) -> io::Result<()>;
    /// Returns the modification time, or `None` on a disk without a clock.
    fn modified(&self) -> io::Result<Option<Timestamp>>;
    /// Sets the modification time that [`DiskFile::modified`] returns.
    fn set_modified(&self, at: Timestamp) -> io::Result<()>;
    /// Returns a range of the file to send to a socket. The bytes are read as late as possible.
    fn slice(&self, position: u64, length: u64) -> io::Result<Records>;

    /// Like [`DiskFile::read_at`], but neither uses nor fills the page cache, if the file system can bypass it.
    fn read_uncached(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.read_at(buffer, position)
    }

    /// Returns the file's extended attribute `user.milena`. It is empty if it is not set or not supported.
    fn attribute(&self) -> io::Result<Vec<u8>> {
        Ok(Vec::new())
    }

    /// Sets [`DiskFile::attribute`], if the file system supports it. A power loss can undo this.
    fn set_attribute(&self, _value: &[u8]) -> io::Result<()> {
        Ok(())
    }

    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}
