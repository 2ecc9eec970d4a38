//! Keeps disk calls away from the tasks that serve the network, and detects stalled directories.
//!
//! Each log directory and the metadata directory has a [`DirIo`]: bounded thread pools, and a status that `monitor` derives from
//! the age of the oldest running disk call. A wait for a job ends with [`Stalled`] when the directory stalls. A job that has not
//! started by then never runs. A job that has started can still take effect later.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_storage::Disk;
use milena_sync::Mutex;
use tokio::sync::{oneshot, watch};

use crate::logging::LineLimit;
use crate::metrics::Histogram;
use crate::runtime::{task, turn};

mod backlog;
mod calls;
mod descriptors;
mod monitor;
mod monitored_disk;
mod pool;
mod slices;

use backlog::Backlog;
use calls::RunningCalls;
use descriptors::Descriptors;
pub(crate) use descriptors::limit_open_files;
pub(crate) use monitor::PROBE_FILE;
use monitored_disk::MonitoredDisk;
pub(crate) use pool::{Job, Pool};

/// Maximum number of threads that read from one directory.
const READERS_MAX: usize = 16;
/// Maximum number of threads that append to the logs of one directory.
const WRITERS_MAX: usize = 8;

/// The directory stalled before the job ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the log directory is stalled")]
pub(crate) struct Stalled;

impl From<Stalled> for ErrorCode {
    fn from(_: Stalled) -> Self {
        Self::KafkaStorageError
    }
}

/// How the disk of a directory responds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DirStatus {
    /// A disk call has lasted a fifth of `log.dir.stall.timeout.ms`.
    pub(crate) is_slow: bool,
    /// A disk call has lasted `log.dir.stall.timeout.ms`, and the disk is still slow.
    pub(crate) is_stalled: bool,
    /// The directory is stalled, or the backoff after its last stall has not expired. Its replicas should serve only partitions
    /// that no other replica can serve.
    pub(crate) is_unstable: bool,
}

/// The directories of this process. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskIo(Arc<[Arc<DirIo>]>);

impl DiskIo {
    pub(crate) fn new<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Self {
        let mut paths: Vec<_> = paths.into_iter().collect();
        // A nested directory comes before its parent, so that `containing` finds it first.
        paths.sort_unstable_by(|a, b| b.cmp(a));
        paths.dedup();
        Self(paths.into_iter().map(|path| DirIo::new(path)).collect())
    }

    pub(crate) fn all(&self) -> &[Arc<DirIo>] {
        &self.0
    }

    /// Returns the directory that contains `path`. For any other path, returns a new directory that is not monitored.
    pub(crate) fn dir(&self, path: &Path) -> Arc<DirIo> {
        self.containing(path).cloned().unwrap_or_else(|| DirIo::new(path))
    }

    fn containing(&self, path: &Path) -> Option<&Arc<DirIo>> {
        self.0.iter().find(|dir| path.starts_with(&dir.path))
    }

    /// Wraps `disk` so that its calls are tracked, and starts to monitor them. `sync_time` records the duration of each sync.
    pub(crate) fn monitor(
        &self,
        disk: Arc<dyn Disk>,
        stall_timeout: Duration,
        sync_time: Arc<Histogram>,
    ) -> Arc<dyn Disk> {
        let disk: Arc<dyn Disk> = Arc::new(MonitoredDisk { disk, dirs: self.clone(), sync_time });
        for dir in self.all() {
            task::spawn_essential("file closer", descriptors::run(dir.clone()));
            task::spawn_essential("disk monitor", monitor::run(dir.clone(), disk.clone(), stall_timeout));
        }
        disk
    }
}

/// The threads and the status of one directory.
#[derive(Debug)]
pub(crate) struct DirIo {
    pub(crate) path: PathBuf,
    status: watch::Sender<DirStatus>,
    /// Counts the starts and the ends of stalls, so it is odd during a stall.
    stall_changes: AtomicU64,
    calls: RunningCalls,
    /// Syncs and removals. Their duration grows with the size of the file, even on a healthy disk.
    bulk_calls: RunningCalls,
    /// The age of the oldest call at the monitor's last tick.
    call_age: AtomicUsize,
    /// The directories of the running calls of [`DirIo::depend_on`].
    dependencies: Mutex<Vec<Weak<Arc<DirIo>>>>,
    pub(crate) backlog: Backlog,
    /// Limits the errors that can repeat for every partition.
    pub(crate) error_lines: LineLimit,
    descriptors: Descriptors,
    readers: Arc<Pool>,
    writers: Arc<Pool>,
}

impl DirIo {
    pub(crate) fn new(path: &Path) -> Arc<Self> {
        Arc::new(Self {
            path: path.to_owned(),
            status: watch::Sender::default(),
            stall_changes: AtomicU64::new(0),
            calls: RunningCalls::default(),
            bulk_calls: RunningCalls::default(),
            call_age: AtomicUsize::new(0),
            dependencies: Mutex::default(),
            backlog: Backlog::default(),
            error_lines: LineLimit::default(),
            descriptors: Descriptors::default(),
            readers: Pool::new("log reader", READERS_MAX),
            writers: Pool::for_brief_jobs("log writer", WRITERS_MAX),
        })
    }

    pub(crate) fn status(&self) -> DirStatus {
        *self.status.borrow()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<DirStatus> {
        self.status.subscribe()
    }

    /// Called by the monitor and by tests.
    pub(crate) fn set_status(&self, status: DirStatus) {
        self.status.send_if_modified(|published| {
            self.stall_changes
                .fetch_add(u64::from(published.is_stalled != status.is_stalled), Ordering::AcqRel);
            std::mem::replace(published, status) != status
        });
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.stall_changes.load(Ordering::Acquire) % 2 == 1
    }

    /// Returns the number of stalls since the process started.
    pub(crate) fn stall_count(&self) -> u64 {
        self.stall_changes.load(Ordering::Acquire).div_ceil(2)
    }

    /// Waits for `work`, unless the directory is stalled or stalls first.
    pub(crate) async fn unless_stalled<T>(&self, work: impl Future<Output = T>) -> Result<T, Stalled> {
        let stalled = async {
            // The wait cannot fail, because the channel's sender lives as long as `self`.
            self.watch().wait_for(|status| status.is_stalled).await.ok();
        };
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = stalled => Err(Stalled),
        }
    }

    /// Queues `work` for a reader thread at once.
    pub(crate) fn read<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        self: &Arc<Self>,
        work: F,
    ) -> impl Future<Output = Result<T, Stalled>> + Send + use<T, F> {
        self.submit(|| turn::yielding(work), |job| self.readers.submit(job)).wait()
    }

    /// Queues `job` for a writer thread. It runs even after a stall.
    pub(crate) fn write(&self, job: Job) {
        self.writers.submit(job);
    }

    /// Turns `work` into a job that does nothing after a stall, and passes it to `queue` unless the directory is stalled.
    pub(crate) fn submit<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce() -> T + Send + 'static,
        queue: impl FnOnce(Job),
    ) -> Pending<T> {
        let (sender, result) = oneshot::channel();
        let (dir, stall_changes) = (self.clone(), self.stall_changes.load(Ordering::Acquire));
        if stall_changes % 2 == 0 {
            queue(Box::new(move || {
                if dir.stall_changes.load(Ordering::Acquire) == stall_changes {
                    let done = work();
                    task::after_brief(move || drop(sender.send(done)));
                }
            }));
        }
        Pending { dir: self.clone(), result }
    }

    /// Runs `work`, which uses `other` while it holds locks of this directory. A hung call there then stalls this directory too.
    pub(crate) fn depend_on<T>(&self, other: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        let running = Arc::new(other.clone());
        self.dependencies.lock().push(Arc::downgrade(&running));
        work()
    }

    /// Publishes the age of this directory's oldest call. Returns the age that includes the calls of its dependencies.
    fn with_dependencies(&self, age: usize) -> usize {
        self.call_age.store(age, Ordering::Relaxed);
        let mut dependencies = self.dependencies.lock();
        dependencies.retain(|it| it.strong_count() > 0);
        dependencies
            .iter()
            .filter_map(Weak::upgrade)
            .map(|it| it.call_age.load(Ordering::Relaxed))
            .fold(age, usize::max)
    }

    /// Runs a disk call that does not use the monitored [`Disk`], so that the monitor sees it too.
    pub(crate) fn track<T>(&self, call: impl FnOnce() -> T) -> T {
        self.calls.track(call)
    }
}

/// The result of a queued job. The job runs even if this is dropped.
#[derive(Debug)]
pub(crate) struct Pending<T> {
    dir: Arc<DirIo>,
    result: oneshot::Receiver<T>,
}

impl<T> Pending<T> {
    pub(crate) async fn wait(self) -> Result<T, Stalled> {
        self.dir.unless_stalled(self.result).await?.map_err(|_| Stalled)
    }
}

#[cfg(test)]
mod tests;
