//! The log directories of this broker, and the placement of new logs.
//!
//! Each directory has an id (KIP-858), a health state ([`DirHealth`]), a run marker and checkpoint files. A directory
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
use milena_storage::{Disk, Doubt, Evidence, PartitionKey, RunMarker, StorageError, Verdict};
use milena_sync::Mutex;

use crate::config::{Config, LiveProperties};
use crate::disk_io::{DirIo, DiskIo};
use crate::metrics::StorageMetrics;
use crate::quorum::{Directory, Examined};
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
    /// The evidence of the last run.
    pub(super) evidence: Evidence,
    /// Never held during a disk call.
    doubt: Mutex<Doubt>,
    /// See [`RunMarker::is_unchecked`].
    is_unchecked: AtomicBool,
    /// The run marker without its doubt, or `None` once it is revoked. Held while it is written.
    marker: Mutex<Option<RunMarker>>,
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
            evidence: Evidence::default(),
            doubt: Mutex::new(Doubt::None),
            is_unchecked: AtomicBool::new(false),
            marker: Mutex::default(),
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
        examined: &Examined,
        disk: &dyn Disk,
        disk_io: &DiskIo,
        metrics: StorageMetrics,
    ) -> Result<Self, StorageError> {
        let mut dir = Self::new(&directory.path, directory.id.unwrap_or_default(), metrics);
        dir.io = disk_io.dir(&dir.path);
        dir.health.io = dir.io.clone();
        dir.evidence = examined.evidence.get(&dir.path).copied().unwrap_or_default();
        match directory.id.map(|_| created_logs::read(disk, &dir.path)) {
            Some(Ok(created)) => dir.created_in_last_run = created,
            Some(Err(error)) => dir.fail_at_start(error)?,
            None => dir.health.fail("the directory was unreadable at startup"),
        }
        Ok(dir)
    }

    /// Running out of file descriptors is not a fault of the directory, so it fails the start instead.
    fn fail_at_start(&self, error: StorageError) -> Result<(), StorageError> {
        if error.is_out_of_files() {
            return Err(error);
        }
        self.health.fail(&error.to_string());
        Ok(())
    }

    /// Records which logs of the last run's checkpoint are not among the `found` logs.
    pub(super) fn record_missing_logs(&self, checkpointed: Option<&Offsets>, found: &[PartitionKey]) {
        let found: BTreeSet<&PartitionKey> = found.iter().collect();
        let counts = |end: Offset| !self.has_crashed() || end > Offset::ZERO;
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
        match self.evidence.verdict().0 {
            _ if self.has_crashed() => Some(is_checkpointed),
            Verdict::Clean | Verdict::Killed => {
                Some(is_checkpointed || self.created_in_last_run.contains(id))
            }
            _ => is_checkpointed.then_some(true),
        }
    }

    /// Returns true if writes were lost, and the broker has not registered since. Logs without records may then be missing.
    fn has_crashed(&self) -> bool {
        self.evidence.doubt() == Doubt::LostWrites && self.evidence.intact_run().is_none()
    }

    /// Returns true unless the directory has failed. A full or stalled directory is online.
    pub(crate) fn is_online(&self) -> bool {
        !self.health.has_failed()
    }

    pub(super) fn doubt(&self) -> Doubt {
        *self.doubt.lock()
    }

    /// Returns true while logs may need recovery from a power loss or a restore.
    pub(super) fn has_power_loss(&self) -> bool {
        self.doubt() >= Doubt::LostWrites
    }

    /// Returns true if a log should contain everything that the broker wrote to it. `was_recovered` is true if the log was
    /// recovered after the last power loss.
    pub(super) fn has_kept_writes(&self, was_recovered: bool) -> bool {
        self.evidence.intact_run().is_some() && (was_recovered || !self.has_power_loss())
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
    /// The directory of the metadata log. It need not be one of `all`.
    metadata_dir: Arc<LogDir>,
    live: LiveProperties,
    /// Locked while run marker files are written or removed.
    markers: Mutex<run_markers::Markers>,
}

impl LogDirs {
    /// Opens the formatted directories.
    pub(super) fn open(
        config: &Config,
        directories: &[Directory],
        examined: &Examined,
        disk: &dyn Disk,
        disk_io: &DiskIo,
        live: LiveProperties,
        metrics: &StorageMetrics,
    ) -> anyhow::Result<Self> {
        let mut opened = directories.to_vec();
        let position = opened.iter().position(|it| it.path == config.metadata_dir).unwrap_or(opened.len());
        opened.extend(
            (position == opened.len())
                .then(|| Directory { path: config.metadata_dir.clone(), id: Some(Uuid::nil()) }),
        );
        let open = |directory| LogDir::open(directory, examined, disk, disk_io, metrics.clone());
        let mut all: Vec<_> = opened.iter().map(open).collect::<Result<_, _>>()?;
        // No other directory may have a later run than that of the metadata log.
        for index in [position].into_iter().chain((0..all.len()).filter(|it| *it != position)) {
            let (dir, has_replicas) = (&mut all[index], config.roles.is_broker && index < directories.len());
            if dir.is_online() {
                dir.begin_run(disk, examined.last_number() + 1, has_replicas)
                    .or_else(|error| dir.fail_at_start(error))?;
            }
            dir.was_online = dir.is_online();
            ensure!(
                dir.was_online || index != position,
                "log directory {} cannot be used",
                dir.path.display()
            );
        }
        let mut all: Vec<_> = all.into_iter().map(Arc::new).collect();
        let metadata_dir = all[position].clone();
        all.truncate(directories.len());
        ensure!(all.iter().any(|dir| dir.is_online()), "none of the log directories can be used");
        Ok(Self { all, metadata_dir, live, markers: Mutex::default() })
    }

    /// Returns the directory of the metadata log, unless it is one of [`LogDirs::all`].
    pub(super) fn metadata_only(&self) -> Option<&Arc<LogDir>> {
        Some(&self.metadata_dir).filter(|own| !self.all.iter().any(|dir| Arc::ptr_eq(dir, own)))
    }

    pub(super) fn is_as_new_as_metadata(&self, dir: &LogDir) -> bool {
        std::ptr::eq(dir, &*self.metadata_dir) || dir.evidence.is_as_new_as(&self.metadata_dir.evidence)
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
        let (reason, ..) = select_all([all.boxed(), self.metadata_dir.health.failed().boxed()]).await;
        reason
    }
}

/// Returns the absolute path, which is the form that clients see.
pub(crate) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
