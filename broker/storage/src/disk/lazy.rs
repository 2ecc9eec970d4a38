//! A disk wrapper that limits the number of open files. A file is opened on first use, and `open_files` decides when it is closed
//! again. A slice that is being sent to a socket keeps its file open by itself.
//!
//! On any disk, an open file stays readable after it is removed or replaced. To keep this guarantee, the wrapper opens a file
//! before its name is removed, and tracks renames of files and directories. A handle never opens a different file that now has
//! the same path.
//!
//! Closing a file with unsynced writes loses nothing, because the writes belong to the inode. If writeback fails, the kernel
//! reports the error to the next sync on any descriptor (since Linux 4.16). The error is lost only if the kernel evicts the inode
//! before that sync.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwapOption;
use milena_protocol::{Records, Timestamp};
use milena_sync::Mutex;

use super::{DirEntry, Disk, DiskFile, FileTimes, Open, Space, check_may_block};
use crate::error::StorageError;

mod location;
mod open_files;

use location::Location;
use open_files::OpenFiles;

/// A disk that limits the number of open files. Clones share the files.
#[derive(Debug, Clone)]
pub struct LazyDisk(Arc<Shared>);

/// These locks are never held during a disk call. They are taken after the `location` lock of a file.
#[derive(Debug)]
struct Shared {
    disk: Arc<dyn Disk>,
    /// All files that have a handle, by current location.
    files: Mutex<BTreeMap<Location, Weak<LazyFile>>>,
    open: OpenFiles,
}

impl LazyDisk {
    /// Wraps `disk`. At most `open_files_max` files stay open, in addition to those currently in use.
    pub fn new(disk: Arc<dyn Disk>, open_files_max: usize) -> Self {
        Self(Arc::new(Shared { disk, files: Mutex::default(), open: OpenFiles::new(open_files_max) }))
    }

    /// Closes the files that were not used since the previous call, except for a small number of recently opened files.
    pub fn close_idle_files(&self) {
        self.0.open.sweep();
    }

    /// Returns the existing handle for `path`, or registers a new one.
    fn file(&self, path: &Path) -> Arc<LazyFile> {
        let location = Location::new(path);
        let mut files = self.0.files.lock();
        if let Some(file) = files.get(&location).and_then(Weak::upgrade) {
            return file;
        }
        let location = location.sharing_dir(&files);
        let file = Arc::new(LazyFile {
            shared: self.0.clone(),
            location: Mutex::new(Some(location.clone())),
            descriptor: ArcSwapOption::empty(),
        });
        files.insert(location, Arc::downgrade(&file));
        file
    }

    /// Returns the handles for `path` itself and for all files below it.
    fn files_in(&self, path: &Path) -> Vec<Arc<LazyFile>> {
        let (itself, first) = (Location::new(path), Location::first_in(path));
        let files = self.0.files.lock();
        let inside =
            files.range(first.clone()..).take_while(|(location, _)| location.is_below_dir_of(&first));
        files.get(&itself).into_iter().chain(inside.map(|(_, file)| file)).filter_map(Weak::upgrade).collect()
    }

    /// If `path` has a handle, opens its file and excludes it from eviction, so that the handle stays usable. Call this before
    /// the file is removed or replaced.
    fn keep_open(&self, path: &Path) {
        let unlinked = Location::new(path);
        let file = self.0.files.lock().remove(&unlinked).and_then(|file| file.upgrade());
        let Some(file) = file else { return };
        let mut location = file.location.lock();
        // A concurrent rename may have moved the file.
        if location.as_ref() == Some(&unlinked) {
            // If the file cannot be opened now, every later call on its handle fails.
            file.open_at(location.take().as_ref(), Open::Existing).ok();
        }
    }
}

impl Disk for LazyDisk {
    fn open(&self, path: &Path, open: Open) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.file(path);
        if open != Open::Listed {
            file.open_at(file.location.lock().as_ref(), open)?;
        }
        Ok(file)
    }

    fn boot_id(&self) -> Option<String> {
        self.0.disk.boot_id()
    }

    fn file_id(&self, path: &Path) -> Option<String> {
        self.0.disk.file_id(path)
    }

    fn file_times(&self, path: &Path) -> Option<FileTimes> {
        self.0.disk.file_times(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.0.disk.space(path)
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
        let mut locations: Vec<_> = moved.iter().map(|file| file.location.lock()).collect();
        self.0.disk.rename(from, to)?;
        let mut files = self.0.files.lock();
        for (location, file) in locations.iter_mut().zip(&moved) {
            let Some(location) = &mut **location else { continue };
            let path = location.path();
            let Ok(rest) = path.strip_prefix(from) else { continue };
            let target = if rest.as_os_str().is_empty() { to.to_owned() } else { to.join(rest) };
            let target = Location::new(&target).sharing_dir(&files);
            files.remove(location);
            files.insert(target.clone(), Arc::downgrade(file));
            *location = target;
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

    fn check_exists(&self, path: &Path) -> io::Result<()> {
        self.0.disk.check_exists(path)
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
    shared: Arc<Shared>,
    /// Locked while the file is being opened, closed or renamed. `None` if the file was removed or replaced. It must then stay
    /// open, because it cannot be opened again.
    location: Mutex<Option<Location>>,
    descriptor: ArcSwapOption<Descriptor>,
}

#[derive(Debug)]
struct Descriptor {
    file: Arc<dyn DiskFile>,
    /// Whether the file was used since the last [`LazyFile::keep_or_close`].
    is_used: AtomicBool,
}

impl LazyFile {
    fn file(&self) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(descriptor) = &*self.descriptor.load() {
            if !descriptor.is_used.load(Ordering::Relaxed) {
                descriptor.is_used.store(true, Ordering::Relaxed);
            }
            return Ok(descriptor.file.clone());
        }
        check_may_block()?;
        self.open_at(self.location.lock().as_ref(), Open::Existing)
    }

    /// Opens the file unless it is open. The caller must hold the `location` lock.
    fn open_at(&self, location: Option<&Location>, open: Open) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(descriptor) = &*self.descriptor.load() {
            return Ok(descriptor.file.clone());
        }
        let Some(location) = location else {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the file was removed or replaced"));
        };
        let file = self.shared.disk.open(&location.path(), open)?;
        self.descriptor
            .store(Some(Arc::new(Descriptor { file: file.clone(), is_used: AtomicBool::new(true) })));
        let handle = self.shared.files.lock().get(location).filter(|handle| self.is(handle)).cloned();
        if let Some(handle) = handle {
            self.shared.open.add(handle, (open == Open::Existing).then_some(location));
        }
        Ok(file)
    }

    /// Closes the file unless it was used since the last call. Returns whether a later call may still close it.
    fn keep_or_close(&self) -> bool {
        // The holder of the lock may be waiting for a disk.
        let Some(location) = self.location.try_lock() else { return true };
        if location.is_none() {
            return false;
        }
        let is_used = self.descriptor.load_full().is_some_and(|it| it.is_used.swap(false, Ordering::Relaxed));
        if !is_used {
            self.descriptor.store(None);
        }
        is_used
    }

    fn is(&self, handle: &Weak<Self>) -> bool {
        std::ptr::eq(self, handle.as_ptr())
    }
}

impl Drop for LazyFile {
    fn drop(&mut self) {
        let Some(location) = self.location.get_mut().take() else {
            return;
        };
        let mut files = self.shared.files.lock();
        if files.get(&location).is_some_and(|handle| self.is(handle)) {
            files.remove(&location);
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

    fn read_uncached(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.file()?.read_uncached(buffer, position)
    }

    fn attribute(&self) -> io::Result<Vec<u8>> {
        self.file()?.attribute()
    }

    fn set_attribute(&self, value: &[u8]) -> io::Result<()> {
        self.file()?.set_attribute(value)
    }

    fn slice(&self, position: u64, length: u64) -> io::Result<Records> {
        self.file()?.slice(position, length)
    }
}

#[cfg(test)]
mod tests;
