//! The log directories of this broker, and the placement of new logs.
//!
//! Each directory has an id (KIP-858), a health state ([`DirHealth`]), a clean shutdown marker and checkpoint files. A directory
//! that is unreadable at startup is offline, like one that fails later, and the others keep working. The process exits when the
//! metadata log directory or the last remaining directory fails.
//!
//! A new log goes to the directory that the metadata assigns. Without an assignment, it goes to the directory with the fewest
//! logs. Stalled, full and cordoned directories are avoided (KIP-1066). A log that may be in an offline directory is not
//! recreated elsewhere.
//!
//! Source: `LogManager` and `Partition.createLogInAssignedDirectoryId` of Apache Kafka.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::ensure;
use futures::FutureExt as _;
use futures::future::{join_all, select_all};
use milena_core::config::broker::log;
use milena_core::metadata::MetadataImage;
use milena_core::metadata::directory::UNASSIGNED;
use milena_protocol::{Offset, Uuid};
use milena_storage::dir::Offsets;
use milena_storage::{
    BrokerRun, CleanShutdown, Disk, PartitionKey, StorageError, has_earlier_power_loss, has_run_marker,
    machine_has_rebooted,
};
use milena_sync::Mutex;

use crate::config::{Config, LiveProperties};
use crate::disk_io::{DirIo, DiskIo};
use crate::metrics::StorageMetrics;
use crate::quorum::Directory;
use crate::rpc::update_queue::Key;

mod activity;
mod checkpoints;
mod created_logs;
mod flusher;
mod health;
mod run_markers;
mod usage;

use activity::Activity;
pub(super) use activity::Work;
pub(super) use checkpoints::{Checkpoints, File};
use created_logs::CreatedLogs;
use flusher::Flusher;
pub(super) use flusher::{SyncTarget, Waiter};
use health::DirHealth;
pub(crate) use health::Failure;
pub(super) use usage::Logs;

/// One log directory.
#[derive(Debug)]
pub(crate) struct LogDir {
    pub(crate) path: PathBuf,
    /// Nil if the directory was unreadable at startup.
    pub(crate) id: Uuid,
    pub(crate) health: DirHealth,
    pub(crate) io: Arc<DirIo>,
    pub(super) flusher: Flusher,
    /// True if the directory was usable at startup and is therefore part of the broker's registration.
    pub(super) was_online: bool,
    /// The clean shutdown marker of the last run, if it shut down cleanly.
    pub(super) clean_shutdown: Option<CleanShutdown>,
    /// The run marker of the previous broker process. Set only if the machine has not restarted since, so that all writes of that
    /// process were preserved.
    last_run: Option<BrokerRun>,
    /// True if the last run ended with a machine crash. Logs that were created but never written to may then be missing.
    machine_crashed: bool,
    /// True while logs may still need recovery from a power loss. The flag survives broker restarts until the logs are recovered.
    has_power_loss: AtomicBool,
    /// True if the last run ended with a clean shutdown that closed every log.
    pub(super) closed_all_logs: bool,
    /// See the table of locks in [`super::registry`].
    pub(super) changes: Mutex<()>,
    pub(super) truncations: Mutex<()>,
    pub(crate) activity: Activity,
    /// Never held during a disk call.
    pub(crate) usage: Mutex<usage::DiskUsage>,
    /// Held while a checkpoint file is written.
    pub(super) checkpoint_writes: Mutex<()>,
    /// The image with which `.milena_history` was last written. Held during that write.
    pub(super) stored_history: Mutex<Option<MetadataImage>>,
    /// Never held during a disk call.
    checkpoints: Mutex<Checkpoints>,
    /// True if a log was closed after a failure and has not been taken offline yet.
    pub(super) has_closed_logs: AtomicBool,
    /// Number of logs in this directory, including those being created.
    logs: AtomicUsize,
    /// Directories of future logs (copies for a move) that were found at startup.
    futures: Mutex<Vec<(PartitionKey, PathBuf)>>,
    /// True if the directory holds a future log that is no longer kept up to date. The next startup must not resume a move from
    /// that future log.
    pub(super) has_stale_copy: AtomicBool,
    /// Logs in the last run's checkpoint that were not found at startup. `None` if the checkpoint file is missing too.
    missing: Mutex<Option<BTreeSet<PartitionKey>>>,
    /// Logs created since the checkpoint was written, by this run (`created`) and by the last run (`created_in_last_run`).
    pub(super) created: CreatedLogs,
    pub(super) created_in_last_run: BTreeSet<Key>,
    /// Held during a sync of the whole file system, until its error is recorded.
    pub(super) disk_sync: Mutex<()>,
}

impl LogDir {
    /// Creates the state of a directory without reading from disk.
    pub(crate) fn new(path: &Path, id: Uuid, metrics: StorageMetrics) -> Self {
        let health = DirHealth::new(path, metrics);
        Self {
            path: path.to_owned(),
            id,
            io: health.io.clone(),
            health,
            flusher: Flusher::new(path),
            was_online: true,
            clean_shutdown: None,
            last_run: None,
            machine_crashed: false,
            has_power_loss: AtomicBool::new(false),
            closed_all_logs: false,
            changes: Mutex::default(),
            truncations: Mutex::default(),
            activity: Activity::default(),
            usage: Mutex::default(),
            stored_history: Mutex::default(),
            checkpoint_writes: Mutex::default(),
            checkpoints: Mutex::default(),
            has_closed_logs: AtomicBool::new(false),
            logs: AtomicUsize::new(0),
            futures: Mutex::default(),
            has_stale_copy: AtomicBool::new(false),
            missing: Mutex::default(),
            disk_sync: Mutex::default(),
            created: CreatedLogs::default(),
            created_in_last_run: BTreeSet::new(),
        }
    }

    fn open(
        directory: &Directory,
        disk: &dyn Disk,
        disk_io: &DiskIo,
        metrics: StorageMetrics,
    ) -> Result<Self, StorageError> {
        let mut dir = Self::new(&directory.path, directory.id.unwrap_or_default(), metrics);
        dir.io = disk_io.dir(&dir.path);
        dir.health.io = dir.io.clone();
        match directory.id {
            Some(_) => match dir.read_last_run(disk) {
                // Running out of file descriptors is not a fault of the directory. Fail the startup instead of keeping the
                // directory offline for the whole run.
                Err(error) if error.is_out_of_files() => return Err(error),
                Err(error) => dir.health.fail(&error.to_string()),
                Ok(()) => {}
            },
            None => dir.health.fail("the directory was unreadable at startup"),
        }
        dir.was_online = dir.is_online();
        if !dir.was_online {
            // Try to read the run marker even though the directory is offline. The replicas in the other directories stay
            // electable only if the last run of every directory is known.
            dir.last_run = BrokerRun::read(disk, &dir.path).ok().flatten();
        }
        Ok(dir)
    }

    fn read_last_run(&mut self, disk: &dyn Disk) -> Result<(), StorageError> {
        BrokerRun::discard_stale(disk, &self.path)?;
        self.created_in_last_run = created_logs::read(disk, &self.path)?;
        self.closed_all_logs = CleanShutdown::has_closed_all_logs(disk, &self.path)?;
        self.clean_shutdown = CleanShutdown::read(disk, &self.path)?;
        self.machine_crashed = self.clean_shutdown.is_none() && machine_has_rebooted(disk, &self.path)?;
        self.last_run = BrokerRun::read(disk, &self.path)?;
        // A remounted volume or a restored copy can lack unsynced writes, just as after a reboot.
        let may_lack_writes = self.last_intact_run().is_none() && has_run_marker(disk, &self.path)?;
        self.has_power_loss = (may_lack_writes || has_earlier_power_loss(disk, &self.path)?).into();
        BrokerRun::resume(disk, &self.path)?;
        let Some(CleanShutdown { broker_epoch }) = self.clean_shutdown else { return Ok(()) };
        if self.last_run != self.last_intact_run() {
            // Copy the epoch to the run marker, because the clean shutdown marker is removed below. Otherwise, if this process
            // ended before it registers, the next startup would assume a power loss.
            let run = BrokerRun { broker_epoch, registers_as: None };
            match run.write_as(disk, &self.path, self.has_power_loss()) {
                Ok(_) => self.last_run = Some(run),
                // A full directory must still open.
                Err(error) if error.is_full() => {}
                Err(error) => return Err(error),
            }
        }
        CleanShutdown::remove(disk, &self.path)
    }

    /// Returns the last run recorded in this directory, if none of its writes were lost.
    fn last_intact_run(&self) -> Option<BrokerRun> {
        let ended =
            self.clean_shutdown.map(|end| BrokerRun { broker_epoch: end.broker_epoch, registers_as: None });
        // The registration in the run marker has completed if the clean shutdown marker has a newer epoch. Do not repeat a
        // completed registration, because the broker would keep the same epoch. A copy of the directory from the time of the
        // shutdown could then be mistaken for the current directory.
        let is_pending = |run: &BrokerRun| {
            run.registers_as.is_some() && ended.is_none_or(|end| end.broker_epoch <= run.broker_epoch)
        };
        self.last_run.filter(is_pending).or(ended).or(self.last_run)
    }

    /// Records which logs of the last run's checkpoint are not among the `found` logs.
    pub(super) fn record_missing_logs(&self, checkpointed: Option<&Offsets>, found: &[PartitionKey]) {
        let found: BTreeSet<&PartitionKey> = found.iter().collect();
        let counts = |end: Offset| !self.machine_crashed || end > Offset::ZERO;
        let missing = |checkpointed: &Offsets| {
            let checkpointed = checkpointed.iter().filter(|(key, end)| !found.contains(key) && counts(**end));
            checkpointed.map(|(key, _)| key.clone()).collect()
        };
        *self.missing.lock() = checkpointed.map(missing);
    }

    /// Returns true if the last run left a checkpoint that lists its logs.
    pub(super) fn has_log_list(&self) -> bool {
        self.missing.lock().is_some()
    }

    /// For a log that startup did not find, returns whether it existed here in the last run. Returns `None` if that is unknown.
    pub(super) fn had_log(&self, key: &PartitionKey, id: &Key) -> Option<bool> {
        let is_checkpointed = self.missing.lock().as_ref().is_none_or(|missing| missing.contains(key));
        match self.clean_shutdown.is_some() || self.last_run.is_some() {
            true => Some(is_checkpointed || self.created_in_last_run.contains(id)),
            false if is_checkpointed || self.machine_crashed => Some(is_checkpointed),
            false => None,
        }
    }

    /// Returns true unless the directory has failed. A full or stalled directory is online.
    pub(crate) fn is_online(&self) -> bool {
        !self.health.has_failed()
    }

    pub(super) fn has_power_loss(&self) -> bool {
        self.has_power_loss.load(Ordering::Relaxed)
    }

    /// Returns true if a log should contain everything that the broker wrote to it. `was_recovered` is true if the log was
    /// recovered after the last power loss.
    pub(super) fn has_kept_writes(&self, was_recovered: bool) -> bool {
        self.last_intact_run().is_some() && (was_recovered || !self.has_power_loss())
    }

    pub(super) fn found_future(&self, key: PartitionKey, path: PathBuf) {
        self.futures.lock().push((key, path));
    }

    pub(super) fn take_futures(&self) -> Vec<(PartitionKey, PathBuf)> {
        std::mem::take(&mut *self.futures.lock())
    }

    /// Increments the log count for a log that is in this directory or is about to be created in it.
    pub(super) fn increment_log_count(&self) {
        self.logs.fetch_add(1, Ordering::Relaxed);
    }

    /// Decrements the log count for a log that was removed or could not be created.
    pub(super) fn decrement_log_count(&self) {
        self.logs.fetch_sub(1, Ordering::Relaxed);
    }
}

/// All log directories, in the order of `log.dirs`.
#[derive(Debug)]
pub(super) struct LogDirs {
    all: Vec<Arc<LogDir>>,
    /// The directory that also holds the metadata log, if any.
    metadata_dir: Option<Arc<LogDir>>,
    live: LiveProperties,
    /// Locked while run marker files are written or removed.
    markers: Mutex<run_markers::Markers>,
}

impl LogDirs {
    /// Opens the formatted directories.
    pub(super) fn open(
        config: &Config,
        directories: &[Directory],
        disk: &dyn Disk,
        disk_io: &DiskIo,
        live: LiveProperties,
        metrics: &StorageMetrics,
    ) -> anyhow::Result<Self> {
        let open = |directory| LogDir::open(directory, disk, disk_io, metrics.clone()).map(Arc::new);
        let all: Vec<_> = directories.iter().map(open).collect::<Result<_, _>>()?;
        let metadata_dir = all.iter().find(|dir| dir.path == config.metadata_dir).cloned();
        ensure!(all.iter().any(|dir| dir.is_online()), "none of the log directories can be used");
        if let Some(dir) = &metadata_dir {
            ensure!(dir.is_online(), "log directory {} cannot be used", dir.path.display());
        }
        Ok(Self { all, metadata_dir, live, markers: Mutex::default() })
    }

    pub(super) fn all(&self) -> &[Arc<LogDir>] {
        &self.all
    }

    pub(super) fn online(&self) -> impl Iterator<Item = &Arc<LogDir>> {
        self.all.iter().filter(|dir| dir.is_online())
    }

    /// Chooses the directory for a log that was not found in any online directory, and increments the chosen directory's log
    /// count. Returns `None` while the log may be in an offline directory.
    pub(super) fn place(&self, assigned: Uuid) -> Option<Arc<LogDir>> {
        let assigned_dir = self.online().find(|dir| dir.id == assigned);
        let is_free = || assigned == UNASSIGNED || self.all.iter().all(|dir| dir.is_online());
        let dir = assigned_dir.or_else(|| if is_free() { self.emptiest() } else { None })?;
        dir.increment_log_count();
        Some(dir.clone())
    }

    /// Returns the online directory with the fewest logs. Chooses a stalled, full or cordoned one only if there is no other.
    fn emptiest(&self) -> Option<&Arc<LogDir>> {
        let cordoned = self.cordoned();
        let is_unfit = |dir: &Arc<LogDir>| dir.health.check_write().is_err() || cordoned.contains(&dir.id);
        self.online()
            .min_by_key(|dir| (is_unfit(dir), dir.io.status().is_unstable, dir.logs.load(Ordering::Relaxed)))
    }

    /// Returns the ids of the directories that accept no new replicas.
    pub(super) fn cordoned(&self) -> Vec<Uuid> {
        let properties = self.live.current();
        let configured = properties.list(&log::CORDONED_LOG_DIRS);
        let is_cordoned = |dir: &&Arc<LogDir>| {
            configured.iter().any(|name| *name == "*" || absolute(Path::new(name)) == absolute(&dir.path))
        };
        self.all.iter().filter(is_cordoned).map(|dir| dir.id).collect()
    }

    /// Waits until the metadata log directory or all directories have failed, and returns the reason.
    pub(super) async fn failed(&self) -> String {
        let all = join_all(self.all.iter().map(|dir| dir.health.failed())).map(|reasons| reasons.join(", "));
        let Some(dir) = &self.metadata_dir else { return all.await };
        let (reason, ..) = select_all([all.boxed(), dir.health.failed().boxed()]).await;
        reason
    }
}

/// Returns the absolute path, which is the form that clients see.
pub(crate) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
