//! Reserves disk space, so that the metadata log stays writable when partition data has filled the file system.
//!
//! The broker exits if it cannot append to the metadata log, and then it can neither serve reads nor run retention. A
//! preallocated file therefore reserves some space. If a call on the metadata log fails with ENOSPC, the file is shrunk and the
//! call is retried. Once space is free, the file grows again before the next call.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_protocol::{Records, Timestamp};
use milena_sync::Mutex;
use rustix::fs::FallocateFlags;

use super::{DirEntry, Disk, DiskFile, FileTimes, FsDisk, Open, Space};

const RESERVE_FILE: &str = ".milena_reserve";
const RESERVE_BYTES_MAX: u64 = 32 << 20;
/// The reserve is at most the file system's size divided by this value.
const VOLUME_DIVISOR: u64 = 64;
/// The number of reserved bytes that are released in one step. Appends to partitions do not resume after such a step, because a
/// full log directory needs more free space than this to accept appends again.
const STEP_BYTES: u64 = 64 << 10;

/// The real file system, with reserved space for some files.
#[derive(Debug)]
pub struct ReservingDisk {
    may_use_reserve: fn(&Path) -> bool,
    reserve: Arc<Reserve>,
}

impl ReservingDisk {
    /// Reserves space in `log_dir` for the files that `may_use_reserve` accepts. The space is allocated on the first write to one
    /// of them.
    pub fn new(log_dir: &Path, may_use_reserve: fn(&Path) -> bool) -> Self {
        let reserve = Reserve { path: log_dir.join(RESERVE_FILE), is_complete: Mutex::new(false) };
        Self { may_use_reserve, reserve: Arc::new(reserve) }
    }
}

#[derive(Debug)]
struct Reserve {
    path: PathBuf,
    /// Whether the file has its full size. The mutex is held while the size changes.
    is_complete: Mutex<bool>,
}

impl Reserve {
    /// Runs `call`. While it fails for lack of space, releases part of the reserve and retries.
    fn retry_with_reserve<T>(&self, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        self.replenish();
        loop {
            match call() {
                Err(error) if is_full(&error) && self.release().unwrap_or(false) => {}
                result => return result,
            }
        }
    }

    /// Grows the reserve if it is below its full size. Errors are ignored, because the next call tries again.
    fn replenish(&self) {
        let mut is_complete = self.is_complete.lock();
        *is_complete = *is_complete || self.grow().unwrap_or(false);
    }

    /// Grows the reserve file, leaving `STEP_BYTES` free on the volume. Returns true if the file has reached its full size, or if
    /// the file system does not support `fallocate`.
    fn grow(&self) -> io::Result<bool> {
        let file = self.open()?;
        let volume = rustix::fs::fstatvfs(&file)?;
        let bytes = |blocks: u64| blocks.saturating_mul(volume.f_frsize);
        let full_size = (bytes(volume.f_blocks) / VOLUME_DIVISOR).min(RESERVE_BYTES_MAX);
        // Count only allocated blocks, because the file can be sparse if it was copied.
        let metadata = file.metadata()?;
        let reserved_bytes = metadata.len().min(metadata.blocks() * 512);
        let size =
            full_size.min(reserved_bytes.saturating_add(bytes(volume.f_bavail).saturating_sub(STEP_BYTES)));
        if size > reserved_bytes {
            match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, size) {
                Err(rustix::io::Errno::OPNOTSUPP) => return Ok(true),
                allocated => allocated?,
            }
        }
        Ok(size == full_size)
    }

    /// Shrinks the reserve file by `STEP_BYTES`. Returns false if the file was already empty.
    fn release(&self) -> io::Result<bool> {
        let mut is_complete = self.is_complete.lock();
        *is_complete = false;
        let file = self.open()?;
        let reserved_bytes = file.metadata()?.len();
        file.set_len(reserved_bytes.saturating_sub(STEP_BYTES))?;
        // Some file systems reuse the blocks only after their journal has recorded the truncation.
        file.sync_all()?;
        Ok(reserved_bytes > 0)
    }

    fn open(&self) -> io::Result<File> {
        OpenOptions::new().write(true).create(true).truncate(false).open(&self.path)
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

impl Disk for ReservingDisk {
    fn open(&self, path: &Path, open: Open) -> io::Result<Arc<dyn DiskFile>> {
        if !(self.may_use_reserve)(path) {
            return FsDisk.open(path, open);
        }
        let file = match open {
            Open::Create => self.reserve.retry_with_reserve(|| FsDisk.open(path, open))?,
            Open::Existing | Open::Listed => FsDisk.open(path, open)?,
        };
        Ok(Arc::new(ReservingFile { file, reserve: self.reserve.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if (self.may_use_reserve)(to) {
            return self.reserve.retry_with_reserve(|| FsDisk.rename(from, to));
        }
        FsDisk.rename(from, to)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        FsDisk.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        FsDisk.list(path)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        FsDisk.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        FsDisk.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        FsDisk.sync_dir(path)
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        FsDisk.sync_all(path)
    }

    fn boot_id(&self) -> Option<String> {
        FsDisk.boot_id()
    }

    fn file_id(&self, path: &Path) -> Option<String> {
        FsDisk.file_id(path)
    }

    fn file_times(&self, path: &Path) -> Option<FileTimes> {
        FsDisk.file_times(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        FsDisk.space(path)
    }

    fn mount_id(&self, path: &Path) -> Option<String> {
        FsDisk.mount_id(path)
    }
}

/// A file that releases reserved space and retries a write if the disk is full. The retry is safe because each write has an
/// explicit position. A failed sync is not retried.
#[derive(Debug)]
struct ReservingFile {
    file: Arc<dyn DiskFile>,
    reserve: Arc<Reserve>,
}

impl DiskFile for ReservingFile {
    fn write_all_at(&self, parts: &[&[u8]], position: u64) -> io::Result<()> {
        self.reserve.retry_with_reserve(|| self.file.write_all_at(parts, position))
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.reserve.retry_with_reserve(|| self.file.set_len(length))
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.file.read_at(buffer, position)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn modified(&self) -> io::Result<Option<Timestamp>> {
        self.file.modified()
    }

    fn set_modified(&self, at: Timestamp) -> io::Result<()> {
        self.file.set_modified(at)
    }

    fn slice(&self, position: u64, length: u64) -> io::Result<Records> {
        self.file.slice(position, length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparse_copy_of_the_reserve_is_allocated_again() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = File::create(dir.path().join(RESERVE_FILE)).unwrap();
        reserve.set_len(RESERVE_BYTES_MAX).unwrap();
        ReservingDisk::new(dir.path(), |_| true).open(&dir.path().join("log"), Open::Create).unwrap();
        assert!(reserve.metadata().unwrap().blocks() * 512 >= STEP_BYTES);
    }
}
