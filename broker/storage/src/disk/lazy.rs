//! A disk wrapper that limits the number of open files. A file is opened on first use, and closed again when other files are used
//! more often.
//!
//! Eviction uses the clock algorithm: a file that was used since the last sweep stays open for one more sweep. A slice that is
//! being sent to a socket keeps its file open by itself.
//!
//! On any disk, an open file stays readable after it is removed or replaced. To keep this guarantee, the wrapper opens a file
//! before its name is removed, and tracks renames of files and directories. A handle never opens a different file that now has
//! the same path.
//!
//! Closing a file with unsynced writes loses nothing, because the writes belong to the inode. If writeback fails, the kernel
//! reports the error to the next sync on any descriptor (since Linux 4.16). The error is lost only if the kernel evicts the inode
//! before that sync.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use arc_swap::ArcSwapOption;
use milena_protocol::{Records, Timestamp};

use super::{DirEntry, Disk, DiskFile, Open};
use crate::error::StorageError;

/// A disk that limits the number of open files. Clones share the files.
#[derive(Debug, Clone)]
pub struct LazyDisk(Arc<Shared>);

/// Locks are taken in this order: the path of a file, `open`, `files`.
#[derive(Debug)]
struct Shared {
    disk: Arc<dyn Disk>,
    open_files_max: usize,
    /// All files that have a handle, by current path. The key is a string because strings compare several times faster than
    /// paths.
    files: Mutex<BTreeMap<OsString, Weak<LazyFile>>>,
    /// The open files, with the next eviction candidate first.
    open: Mutex<VecDeque<Weak<LazyFile>>>,
}

impl LazyDisk {
    /// Wraps `disk`. At most `open_files_max` files stay open, in addition to those currently in use.
    pub fn new(disk: Arc<dyn Disk>, open_files_max: usize) -> Self {
        let (files, open) = (Mutex::default(), Mutex::default());
        Self(Arc::new(Shared { disk, open_files_max, files, open }))
    }

    /// Returns the existing handle for `path`, or registers a new one.
    fn file(&self, path: &Path) -> Arc<LazyFile> {
        let mut files = lock(&self.0.files);
        if let Some(file) = files.get(path.as_os_str()).and_then(Weak::upgrade) {
            return file;
        }
        let file = Arc::new_cyclic(|me| LazyFile {
            me: me.clone(),
            shared: self.0.clone(),
            path: Mutex::new(path.to_owned()),
            file: ArcSwapOption::empty(),
            is_used: AtomicBool::new(false),
            is_unlinked: AtomicBool::new(false),
        });
        files.insert(path.into(), Arc::downgrade(&file));
        file
    }

    /// Returns the handles for `path` itself and for all files below it.
    fn files_in(&self, path: &Path) -> Vec<Arc<LazyFile>> {
        let files = lock(&self.0.files);
        let dir = path.join("").into_os_string();
        let is_inside = |name: &OsString| name.as_encoded_bytes().starts_with(dir.as_encoded_bytes());
        let inside = files.range(dir.clone()..).take_while(|(name, _)| is_inside(name));
        let itself = files.get(path.as_os_str());
        itself.into_iter().chain(inside.map(|(_, file)| file)).filter_map(Weak::upgrade).collect()
    }

    /// If `path` has a handle, opens its file and excludes it from eviction, so that the handle stays usable. Call this before
    /// the file is removed or replaced.
    fn keep_open(&self, path: &Path) {
        let file = lock(&self.0.files).remove(path.as_os_str()).and_then(|file| file.upgrade());
        if let Some(file) = file {
            let path = lock(&file.path);
            // If the file cannot be opened now, every later call on its handle fails.
            let opened = file.open_as(&path).ok();
            // Hold the `open` lock, because eviction checks `is_unlinked` under that lock.
            let _open = lock(&self.0.open);
            file.is_unlinked.store(true, Ordering::Relaxed);
            file.file.store(opened.map(Arc::new));
        }
    }
}

impl Disk for LazyDisk {
    fn open(&self, path: &Path, open: Open) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.file(path);
        if open != Open::Listed {
            let path = lock(&file.path);
            if file.file.load().is_none() {
                file.opened(self.0.disk.open(&path, open)?);
            }
        }
        Ok(file)
    }

    fn boot_id(&self) -> Option<String> {
        self.0.disk.boot_id()
    }

    fn file_id(&self, path: &Path) -> Option<String> {
        self.0.disk.file_id(path)
    }

    fn mount_id(&self, path: &Path) -> Option<String> {
        self.0.disk.mount_id(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.disk.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.0.disk.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.keep_open(to);
        let moved = self.files_in(from);
        let mut paths: Vec<_> = moved.iter().map(|file| lock(&file.path)).collect();
        self.0.disk.rename(from, to)?;
        let mut files = lock(&self.0.files);
        for (path, file) in paths.iter_mut().zip(&moved) {
            let Ok(rest) = path.strip_prefix(from) else { continue };
            let target = if rest.as_os_str().is_empty() { to.to_owned() } else { to.join(rest) };
            files.remove(path.as_os_str());
            files.insert(target.clone().into(), Arc::downgrade(file));
            **path = target;
        }
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.keep_open(path);
        self.0.disk.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.disk.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.disk.sync_dir(path)
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        self.0.disk.sync_all(path)
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.0.disk.read(path)
    }

    fn replace(&self, path: &Path, contents: &[u8], durable: bool) -> Result<(), StorageError> {
        self.keep_open(path);
        self.0.disk.replace(path, contents, durable)
    }
}

/// A file handle that opens its file on demand.
#[derive(Debug)]
struct LazyFile {
    me: Weak<LazyFile>,
    shared: Arc<Shared>,
    /// The current path. Locked while the file is being opened or renamed.
    path: Mutex<PathBuf>,
    file: ArcSwapOption<Arc<dyn DiskFile>>,
    /// Whether the file was used since the last eviction sweep.
    is_used: AtomicBool,
    /// True if the file was removed or replaced. It must then stay open, because it cannot be opened again.
    is_unlinked: AtomicBool,
}

impl LazyFile {
    fn file(&self) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(file) = &*self.file.load() {
            if !self.is_used.load(Ordering::Relaxed) {
                self.is_used.store(true, Ordering::Relaxed);
            }
            return Ok(Arc::clone(file));
        }
        let path = lock(&self.path);
        self.open_as(&path)
    }

    /// Opens the file. The caller must hold the `path` lock.
    fn open_as(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(file) = &*self.file.load() {
            return Ok(Arc::clone(file));
        }
        if self.is_unlinked.load(Ordering::Relaxed) {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the file was removed or replaced"));
        }
        let file = self.shared.disk.open(path, Open::Existing)?;
        self.opened(file.clone());
        Ok(file)
    }

    fn opened(&self, file: Arc<dyn DiskFile>) {
        self.file.store(Some(Arc::new(file)));
        self.is_used.store(true, Ordering::Relaxed);
        let mut open = lock(&self.shared.open);
        open.push_back(self.me.clone());
        // Visit each file at most twice, so that the loop ends even if all files are in use.
        for _ in 0..2 * open.len() {
            if open.len() <= self.shared.open_files_max {
                break;
            }
            let Some(other) = open.pop_front().and_then(|other| other.upgrade()) else { continue };
            if other.is_unlinked.load(Ordering::Relaxed) {
                continue;
            }
            if other.is_used.swap(false, Ordering::Relaxed) {
                open.push_back(other.me.clone());
            } else {
                other.file.store(None);
            }
        }
    }
}

impl Drop for LazyFile {
    fn drop(&mut self) {
        let path = self.path.get_mut().unwrap_or_else(PoisonError::into_inner);
        let mut files = lock(&self.shared.files);
        if files.get(path.as_os_str()).is_some_and(|file| file.ptr_eq(&self.me)) {
            files.remove(path.as_os_str());
        }
    }
}

impl DiskFile for LazyFile {
    fn len(&self) -> io::Result<u64> {
        self.file()?.len()
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.file()?.read_at(buffer, position)
    }

    fn write_all_at(&self, parts: &[&[u8]], position: u64) -> io::Result<()> {
        self.file()?.write_all_at(parts, position)
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.file()?.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.file()?.sync()
    }

    fn modified(&self) -> io::Result<Option<Timestamp>> {
        self.file()?.modified()
    }

    fn set_modified(&self, at: Timestamp) -> io::Result<()> {
        self.file()?.set_modified(at)
    }

    fn slice(&self, position: u64, length: u64) -> io::Result<Records> {
        self.file()?.slice(position, length)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
