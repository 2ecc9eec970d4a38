//! A `Disk` wrapper that tracks the running calls of each directory and measures sync times. Dropping one of its files never
//! blocks (see `descriptors`).

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use milena_protocol::{Records, Timestamp};
use milena_storage::disk::{DirEntry, Disk, DiskFile, FileTimes, Open, Space, is_nonblocking};

use super::descriptors::DroppedFile;
use super::{DirIo, DiskIo};
use crate::metrics::Histogram;
use crate::runtime::turn;

#[derive(Debug)]
pub(super) struct MonitoredDisk {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dirs: DiskIo,
    pub(super) sync_time: Arc<Histogram>,
}

#[derive(Debug)]
struct MonitoredFile {
    /// `None` only during the drop.
    file: Option<Arc<dyn DiskFile>>,
    /// The descriptor that the slices of this file share.
    sliced: OnceLock<Arc<File>>,
    dir: Arc<DirIo>,
    sync_time: Arc<Histogram>,
}

impl MonitoredFile {
    fn file(&self) -> &dyn DiskFile {
        self.file.as_deref().expect("only the drop takes the file")
    }

    fn track_read<T>(&self, read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        // A cache miss starts read-ahead even in a nonblocking read, and that waits if the queue of a hung device is full.
        if is_nonblocking() && self.dir.status().is_slow {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        turn::yield_if_due();
        self.dir.calls.track(read)
    }
}

impl Drop for MonitoredFile {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            self.dir.descriptors.close_later(DroppedFile { file, sliced: self.sliced.take() });
        }
    }
}

fn measured<T>(time: &Histogram, work: impl FnOnce() -> T) -> T {
    let started = Instant::now();
    let result = work();
    time.observe_time(started.elapsed());
    result
}

impl MonitoredDisk {
    fn remove(&self, path: &Path, remove: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let dir = self.dirs.dir(path);
        // Removing a file frees no space while the file is open.
        dir.close_dropped();
        dir.bulk_calls.track(remove)
    }
}

impl Disk for MonitoredDisk {
    fn open(&self, path: &Path, open: Open) -> io::Result<Arc<dyn DiskFile>> {
        let dir = self.dirs.dir(path);
        dir.close_if_queue_is_full();
        let file = dir.calls.track(|| self.disk.open(path, open))?;
        Ok(Arc::new(MonitoredFile {
            file: Some(file),
            sliced: OnceLock::new(),
            dir,
            sync_time: self.sync_time.clone(),
        }))
    }

    fn boot_id(&self) -> Option<String> {
        self.disk.boot_id()
    }

    fn file_id(&self, path: &Path) -> Option<String> {
        self.dirs.dir(path).calls.track(|| self.disk.file_id(path))
    }

    fn file_times(&self, path: &Path) -> Option<FileTimes> {
        self.dirs.dir(path).calls.track(|| self.disk.file_times(path))
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.dirs.dir(path).calls.track(|| self.disk.space(path))
    }

    fn mount_id(&self, path: &Path) -> Option<String> {
        self.dirs.dir(path).calls.track(|| self.disk.mount_id(path))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.dirs.dir(path).calls.track(|| self.disk.create_dir_all(path))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.dirs.dir(path).bulk_calls.track(|| self.disk.list(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.dirs.dir(from).calls.track(|| self.disk.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.remove(path, || self.disk.remove_file(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.remove(path, || self.disk.remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        measured(&self.sync_time, || self.dirs.dir(path).bulk_calls.track(|| self.disk.sync_dir(path)))
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        measured(&self.sync_time, || self.dirs.dir(path).bulk_calls.track(|| self.disk.sync_all(path)))
    }
}

impl DiskFile for MonitoredFile {
    fn len(&self) -> io::Result<u64> {
        self.dir.calls.track(|| self.file().len())
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.track_read(|| self.file().read_at(buffer, position))
    }

    fn write_all_at(&self, parts: &[&[u8]], position: u64) -> io::Result<()> {
        self.dir.calls.track(|| self.file().write_all_at(parts, position))
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.dir.bulk_calls.track(|| self.file().set_len(length))
    }

    fn sync(&self) -> io::Result<()> {
        measured(&self.sync_time, || self.dir.bulk_calls.track(|| self.file().sync()))
    }

    fn modified(&self) -> io::Result<Option<Timestamp>> {
        self.dir.calls.track(|| self.file().modified())
    }

    fn set_modified(&self, to: Timestamp) -> io::Result<()> {
        self.dir.calls.track(|| self.file().set_modified(to))
    }

    fn read_uncached(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.track_read(|| self.file().read_uncached(buffer, position))
    }

    fn attribute(&self) -> io::Result<Vec<u8>> {
        self.dir.calls.track(|| self.file().attribute())
    }

    fn set_attribute(&self, value: &[u8]) -> io::Result<()> {
        self.dir.calls.track(|| self.file().set_attribute(value))
    }

    fn slice(&self, position: u64, length: u64) -> io::Result<Records> {
        let records = self.track_read(|| self.file().slice(position, length))?;
        if let Records::File(slice) = &records {
            self.sliced.get_or_init(|| {
                self.dir.descriptors.add_sliced(&slice.file);
                slice.file.clone()
            });
        }
        Ok(records)
    }
}
