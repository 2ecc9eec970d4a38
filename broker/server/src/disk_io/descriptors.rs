//! Limits the number of open files, and closes the files of each directory on a blocking thread.
//!
//! A close can wait for the disk: the last close of a deleted file frees its blocks. The last user of a file can be a network
//! task or a thread of another directory, so a dropped file waits in a queue until no response holds a slice of it.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::Arc;
use std::time::Duration;

use milena_storage::{Disk, DiskFile, LazyDisk};
use milena_sync::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::DirIo;
use crate::runtime::task;

/// Logs may use two thirds of the descriptors above this number. The others remain for connections.
const RESERVED_DESCRIPTORS: usize = 512;
const OPEN_FILES_MIN: usize = 128;
const OPEN_FILES_MAX: usize = 200_000;
/// The file of a formerly active log is closed after one to two of these intervals without a use.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// With this many files in the queue, a thread closes them before it opens another file.
const QUEUED_FILES_MAX: usize = 32;
/// The pause between two rounds of closes.
const CLOSE_INTERVAL: Duration = Duration::from_millis(50);

/// Raises the soft limit of descriptors to the hard limit, and wraps `disk` so that it uses only a part of them.
pub(crate) fn limit_open_files(disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
    // The simulation must not depend on the limits of its machine.
    let descriptors = if cfg!(feature = "simulation") { 1_024 } else { raise_descriptor_limit() };
    let disk = LazyDisk::new(disk, open_files_max(descriptors));
    let swept = disk.clone();
    task::spawn_essential("idle files", async move {
        loop {
            sleep(IDLE_INTERVAL).await;
            let disk = swept.clone();
            task::spawn_blocking(task::report_panic("idle files", move || disk.close_idle_files()))
                .await
                .ok();
        }
    });
    Arc::new(disk)
}

/// Returns the limit that is in effect afterwards.
fn raise_descriptor_limit() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let limit =
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).map_or(current, |()| maximum);
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

fn open_files_max(descriptors: usize) -> usize {
    (descriptors.saturating_sub(RESERVED_DESCRIPTORS) / 3 * 2).clamp(OPEN_FILES_MIN, OPEN_FILES_MAX)
}

/// The files of one directory that have slices or wait to be closed.
#[derive(Debug, Default)]
pub(super) struct Descriptors {
    state: Mutex<State>,
    queued: Notify,
}

#[derive(Debug, Default)]
struct State {
    sliced: BTreeSet<RawFd>,
    dropped: Vec<DroppedFile>,
    /// Dropped files of which a response still holds a slice.
    in_responses: Vec<Arc<File>>,
}

#[derive(Debug)]
pub(super) struct DroppedFile {
    pub(super) file: Arc<dyn DiskFile>,
    /// The descriptor that the file's slices share, if it had any.
    pub(super) sliced: Option<Arc<File>>,
}

impl Descriptors {
    pub(super) fn add_sliced(&self, file: &File) {
        self.state.lock().sliced.insert(file.as_raw_fd());
    }

    pub(super) fn has_sliced(&self, file: &File) -> bool {
        self.state.lock().sliced.contains(&file.as_raw_fd())
    }

    /// Never blocks, and needs no runtime.
    pub(super) fn close_later(&self, file: DroppedFile) {
        self.state.lock().dropped.push(file);
        self.queued.notify_one();
    }
}

pub(super) async fn run(dir: Arc<DirIo>) {
    loop {
        dir.descriptors.queued.notified().await;
        let dir = dir.clone();
        task::spawn_blocking(task::report_panic("file closer", move || dir.close_unused())).await.ok();
        sleep(CLOSE_INTERVAL).await;
    }
}

impl DirIo {
    /// Blocks.
    pub(super) fn close_if_queue_is_full(&self) {
        if self.descriptors.state.lock().dropped.len() >= QUEUED_FILES_MAX {
            self.close_dropped();
        }
    }

    /// Closes the queued files that no response uses. Blocks.
    pub(super) fn close_unused(&self) {
        let in_responses = std::mem::take(&mut self.descriptors.state.lock().in_responses);
        in_responses.into_iter().for_each(|file| self.close_sliced(file));
        self.close_dropped();
    }

    /// Blocks.
    pub(super) fn close_dropped(&self) {
        let dropped = std::mem::take(&mut self.descriptors.state.lock().dropped);
        for DroppedFile { file, sliced } in dropped {
            self.bulk_calls.track(|| drop(file));
            if let Some(file) = sliced {
                self.close_sliced(file);
            }
        }
    }

    fn close_sliced(&self, file: Arc<File>) {
        match Arc::try_unwrap(file) {
            Ok(file) => {
                self.descriptors.state.lock().sliced.remove(&file.as_raw_fd());
                self.bulk_calls.track(|| drop(file));
            }
            Err(file) => {
                self.descriptors.state.lock().in_responses.push(file);
                self.descriptors.queued.notify_one();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use milena_protocol::Records;
    use milena_storage::{FsDisk, MemDisk, Open};

    use super::*;
    use crate::disk_io::{DirStatus, DiskIo, MonitoredDisk};

    fn mk_disk(disk: impl Disk + 'static, path: &Path) -> MonitoredDisk {
        disk.create_dir_all(path).unwrap();
        let dirs = DiskIo::new([&path.to_owned()]);
        MonitoredDisk { disk: Arc::new(disk), dirs, sync_time: Arc::default() }
    }

    #[test]
    fn limit_leaves_descriptors_for_connections() {
        assert_eq!([256, 1_024, 20_000, usize::MAX].map(open_files_max), [128, 340, 12_992, 200_000]);
    }

    #[test]
    fn dropped_files_wait_in_a_bounded_queue() {
        let memory = MemDisk::new();
        let disk = mk_disk(memory.clone(), Path::new("/data"));
        for _ in 0..3 * QUEUED_FILES_MAX {
            disk.open(Path::new("/data/log"), Open::Create).unwrap();
            assert!((1..=QUEUED_FILES_MAX as u64).contains(&memory.open_files()));
        }
    }

    #[tokio::test]
    async fn slice_is_read_and_closed_by_its_directory() {
        let root = tempfile::tempdir().unwrap();
        let disk = mk_disk(FsDisk, root.path());
        let dir = disk.dirs.dir(root.path());
        let file = disk.open(&root.path().join("log"), Open::Create).unwrap();
        file.write_all_at(&[b"batch"], 0).unwrap();
        let Ok(Records::File(slice)) = file.slice(0, 5) else { panic!("expected a file slice") };
        drop(file);
        dir.close_unused();
        assert_eq!(disk.dirs.dir_of(&slice).copy(slice.clone()).await.unwrap(), "batch");
        dir.set_status(DirStatus { is_slow: true, is_stalled: true, is_unstable: true });
        assert!(disk.dirs.dir_of(&slice).copy(slice.clone()).await.is_err());

        let descriptor = Arc::downgrade(&slice.file);
        drop(slice);
        assert_eq!(descriptor.strong_count(), 1);
        dir.close_unused();
        assert_eq!(descriptor.strong_count(), 0);
    }
}
