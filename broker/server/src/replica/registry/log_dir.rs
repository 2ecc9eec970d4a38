//! The log directories of this broker, and which of them a log goes to.
//!
//! A directory has an id (KIP-858), a state ([`DirHealth`]), a mark of the last orderly stop, and files of offsets
//! beside its logs. One that cannot be looked into at the start is offline from the start, like one that fails later: the
//! others go on. The process ends when the directory of the metadata log fails, or the last one that is left.
//!
//! A new log goes where its record says, or, while nobody has decided, to the directory with the fewest logs
//! among those that are neither full nor cordoned (KIP-1066). A log that may lie in a directory which is offline is not
//! made again elsewhere.
//!
//! Source: `LogManager` and `Partition.createLogInAssignedDirectoryId` of Apache Kafka.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::ensure;
use futures::FutureExt as _;
use futures::future::{join_all, select_all};
use milena_core::config::broker::log;
use milena_core::metadata::directory::UNASSIGNED;
use milena_protocol::{Offset, Uuid};
use milena_storage::dir::Offsets;
use milena_storage::{
    CleanShutdown, Disk, PartitionKey, Run, StorageError, has_earlier_power_loss, machine_has_ended,
};

use super::checkpoints::Checkpoints;
use super::created_logs::{self, Made};
use super::health::DirHealth;
use crate::config::{Config, LiveProperties};
use crate::metrics::StorageMetrics;
use crate::quorum::Directory;
use crate::rpc::update_queue::Key;

/// One of them.
#[derive(Debug)]
pub(crate) struct LogDir {
    pub(crate) folder: PathBuf,
    /// Nil where it could not be read at the start.
    pub(crate) id: Uuid,
    pub(crate) health: DirHealth,
    /// It could be used at the start, and the controller is told that this broker has it.
    pub(super) was_online: bool,
    /// How the last run ended, if it was in order.
    pub(super) last_end: Option<CleanShutdown>,
    /// The last run, if the machine has run on since, and with it everything that was written.
    last_run: Option<Run>,
    /// The last run ended with the machine: logs that were made and never written to may be missing.
    lost_machine: bool,
    /// Logs may not be recovered yet from a power loss, before this run or before an earlier one.
    has_power_loss: AtomicBool,
    /// The last run ended with a clean shutdown that closed every log.
    pub(super) closed_all_logs: bool,
    pub(super) checkpoints: Mutex<Checkpoints>,
    /// A log was closed after a failure, and is not offline yet.
    pub(crate) has_closed_logs: AtomicBool,
    /// Logs that are here or are being made.
    logs: AtomicUsize,
    /// Folders of copies of logs that the start found.
    futures: Mutex<Vec<(PartitionKey, PathBuf)>>,
    /// The directory holds a copy of a log that no move keeps up to date. The next start must not resume it.
    pub(super) has_stale_copy: AtomicBool,
    /// Logs that the last run noted here, and that the start did not find; `None` where the notes are gone too.
    missing: Mutex<Option<BTreeSet<PartitionKey>>>,
    /// Logs that were made since the notes were written: by this run, and by the last one.
    pub(super) made: Made,
    pub(super) were_made: BTreeSet<Key>,
}

impl LogDir {
    /// A directory of which nothing is known but its name.
    pub(crate) fn new(folder: &Path, id: Uuid, metrics: StorageMetrics) -> Self {
        Self {
            folder: folder.to_owned(),
            id,
            health: DirHealth::new(folder, metrics),
            was_online: true,
            last_end: None,
            last_run: None,
            lost_machine: false,
            has_power_loss: AtomicBool::new(false),
            closed_all_logs: false,
            checkpoints: Mutex::default(),
            has_closed_logs: AtomicBool::new(false),
            logs: AtomicUsize::new(0),
            futures: Mutex::default(),
            has_stale_copy: AtomicBool::new(false),
            missing: Mutex::default(),
            made: Made::default(),
            were_made: BTreeSet::new(),
        }
    }

    fn open(directory: &Directory, disk: &dyn Disk, metrics: StorageMetrics) -> Result<Self, StorageError> {
        let mut dir = Self::new(&directory.folder, directory.id.unwrap_or_default(), metrics);
        match directory.id {
            Some(_) => match dir.read_last_run(disk) {
                // This error says nothing about the directory, which would stay offline for the whole run.
                Err(error) if error.is_out_of_files() => return Err(error),
                Err(error) => dir.health.fail(&error.to_string()),
                Ok(()) => {}
            },
            None => dir.health.fail("it could not be read at the start"),
        }
        dir.last_run = Run::read(disk, &dir.folder);
        if let (Some(CleanShutdown { broker_epoch }), None) = (dir.last_end, dir.last_run) {
            // The mark of the end is gone, should this process be killed before it registers.
            let run = Run { broker_epoch, registers_as: None };
            dir.last_run = run.write_as(disk, &dir.folder, dir.has_power_loss()).ok().map(|()| run);
        }
        dir.was_online = dir.is_online();
        Ok(dir)
    }

    fn read_last_run(&mut self, disk: &dyn Disk) -> Result<(), StorageError> {
        self.were_made = created_logs::read(disk, &self.folder)?;
        self.closed_all_logs = CleanShutdown::has_closed_all_logs(disk, &self.folder)?;
        self.last_end = CleanShutdown::take(disk, &self.folder)?;
        self.lost_machine = self.last_end.is_none() && machine_has_ended(disk, &self.folder)?;
        self.has_power_loss = (self.lost_machine || has_earlier_power_loss(disk, &self.folder)?).into();
        Ok(())
    }

    /// The last run as this directory knows it, if it has everything that was written.
    fn last_whole_run(&self) -> Option<Run> {
        let ended = self.last_end.map(|end| Run { broker_epoch: end.broker_epoch, registers_as: None });
        self.last_run.filter(|run| run.registers_as.is_some()).or(ended).or(self.last_run)
    }

    /// Compares the logs that the last run noted here with those that are `found`.
    pub(super) fn remember(&self, noted: Option<&Offsets>, found: &[PartitionKey]) {
        let found: BTreeSet<&PartitionKey> = found.iter().collect();
        let counts = |end: Offset| !self.lost_machine || end > Offset::ZERO;
        let missing = |noted: &Offsets| {
            let noted = noted.iter().filter(|(key, end)| !found.contains(key) && counts(**end));
            noted.map(|(key, _)| key.clone()).collect()
        };
        *self.missing() = noted.map(missing);
    }

    fn missing(&self) -> MutexGuard<'_, Option<BTreeSet<PartitionKey>>> {
        self.missing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the last run noted its logs here.
    pub(super) fn has_notes(&self) -> bool {
        self.missing().is_some()
    }

    /// Whether a log that was not found was here in the last run; `None` where nothing can say that.
    pub(super) fn had(&self, key: &PartitionKey, id: &Key) -> Option<bool> {
        let is_noted = self.missing().as_ref().is_none_or(|missing| missing.contains(key));
        match self.last_end.is_some() || self.last_run.is_some() {
            true => Some(is_noted || self.were_made.contains(id)),
            false if is_noted || self.lost_machine => Some(is_noted),
            false => None,
        }
    }

    /// Whether it can be used; a full one can.
    pub(crate) fn is_online(&self) -> bool {
        self.health.check_read().is_ok()
    }

    pub(super) fn has_power_loss(&self) -> bool {
        self.has_power_loss.load(Ordering::Relaxed)
    }

    /// Whether a log should have everything that the broker wrote to it. `was_recovered` since the last power loss.
    pub(super) fn has_kept_writes(&self, was_recovered: bool) -> bool {
        self.last_whole_run().is_some() && (was_recovered || !self.has_power_loss())
    }

    pub(super) fn found_future(&self, key: PartitionKey, folder: PathBuf) {
        self.futures.lock().unwrap_or_else(PoisonError::into_inner).push((key, folder));
    }

    pub(super) fn take_futures(&self) -> Vec<(PartitionKey, PathBuf)> {
        std::mem::take(&mut *self.futures.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// A log is here, or is about to be.
    pub(super) fn takes_log(&self) {
        self.logs.fetch_add(1, Ordering::Relaxed);
    }

    /// A log is here no more, or could not be made.
    pub(super) fn loses_log(&self) {
        self.logs.fetch_sub(1, Ordering::Relaxed);
    }
}

/// All of them; in the order of `log.dirs`.
#[derive(Debug)]
pub(super) struct LogDirs {
    all: Vec<Arc<LogDir>>,
    /// Also holds the metadata log.
    of_metadata: Option<Arc<LogDir>>,
    live: LiveProperties,
    /// Held while marks are written or removed.
    marked: Mutex<Option<Marked>>,
}

/// The newest mark of this run.
#[derive(Debug)]
struct Marked {
    run: Run,
    /// Every online directory has it.
    is_written: bool,
}

impl LogDirs {
    /// Takes over formatted directories.
    pub(super) fn open(
        config: &Config,
        directories: &[Directory],
        disk: &dyn Disk,
        (live, metrics): (LiveProperties, &StorageMetrics),
    ) -> anyhow::Result<Self> {
        let open = |directory| LogDir::open(directory, disk, metrics.clone()).map(Arc::new);
        let all: Vec<_> = directories.iter().map(open).collect::<Result<_, _>>()?;
        let of_metadata = all.iter().find(|dir| dir.folder == config.metadata_dir).cloned();
        ensure!(all.iter().any(|dir| dir.is_online()), "none of the log directories can be used");
        if let Some(dir) = &of_metadata {
            ensure!(dir.is_online(), "log directory {} cannot be used", dir.folder.display());
        }
        Ok(Self { all, of_metadata, live, marked: Mutex::default() })
    }

    /// Marks that this broker runs, or is about to, unless a newer epoch is marked.
    pub(super) fn mark_run(&self, disk: &dyn Disk, run: Run) {
        let mut marked = self.marked.lock().unwrap_or_else(PoisonError::into_inner);
        if marked.as_ref().is_none_or(|marked| marked.run.broker_epoch <= run.broker_epoch) {
            let errors = self.write_marks(disk, run);
            for error in &errors {
                tracing::warn!(%error, "cannot mark this run; until a retry succeeds, a kill counts as a power loss");
            }
            *marked = Some(Marked { run, is_written: errors.is_empty() });
        }
    }

    /// Repeats a [`LogDirs::mark_run`] that failed.
    pub(super) fn retry_mark(&self, disk: &dyn Disk) {
        let mut marked = self.marked.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(marked) = marked.as_mut().filter(|marked| !marked.is_written) {
            marked.is_written = self.write_marks(disk, marked.run).is_empty();
        }
    }

    /// Records that every log of `dir` was recovered from a power loss.
    pub(super) fn forget_power_loss(&self, disk: &dyn Disk, dir: &LogDir) {
        dir.has_power_loss.store(false, Ordering::Relaxed);
        let mut marked = self.marked.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(marked) = marked.as_mut() {
            marked.is_written = self.write_marks(disk, marked.run).is_empty();
        }
    }

    /// A directory that rejects the mark keeps none, because the next start must not register as an earlier run did.
    fn write_marks(&self, disk: &dyn Disk, run: Run) -> Vec<StorageError> {
        let write = |dir: &Arc<LogDir>| {
            let error = run.write_as(disk, &dir.folder, dir.has_power_loss()).err()?;
            if let Err(error) = Run::revoke(disk, &dir.folder) {
                dir.health.fail(&error.to_string());
            }
            Some(error)
        };
        self.online().filter_map(write).collect()
    }

    /// Takes the marks off directories that failed: what was written there may be missing.
    pub(super) fn unmark_failed(&self, disk: &dyn Disk) {
        // A mark that is being written would come after.
        let _marked = self.marked.lock().unwrap_or_else(PoisonError::into_inner);
        for dir in self.all.iter().filter(|dir| dir.was_online && !dir.is_online()) {
            if let Err(error) = Run::revoke(disk, &dir.folder) {
                tracing::warn!(%error, "a failed directory keeps the mark of a run");
            }
        }
    }

    pub(super) fn all(&self) -> &[Arc<LogDir>] {
        &self.all
    }

    pub(super) fn online(&self) -> impl Iterator<Item = &Arc<LogDir>> {
        self.all.iter().filter(|dir| dir.is_online())
    }

    /// Where a log goes that is in no directory which can be looked into; `None` while it may be in one that is offline.
    /// It counts as there from now on.
    pub(super) fn place(&self, assigned: Uuid) -> Option<Arc<LogDir>> {
        let named = self.online().find(|dir| dir.id == assigned);
        let is_free = || assigned == UNASSIGNED || self.all.iter().all(|dir| dir.is_online());
        let dir = named.or_else(|| if is_free() { self.emptiest() } else { None })?;
        dir.takes_log();
        Some(dir.clone())
    }

    /// Among all that are online where each of them is full or cordoned.
    fn emptiest(&self) -> Option<&Arc<LogDir>> {
        let cordoned = self.cordoned();
        let is_unfit = |dir: &Arc<LogDir>| dir.health.check_write().is_err() || cordoned.contains(&dir.id);
        self.online().min_by_key(|dir| (is_unfit(dir), dir.logs.load(Ordering::Relaxed)))
    }

    /// The ids of those that take no new replicas.
    pub(super) fn cordoned(&self) -> Vec<Uuid> {
        let properties = self.live.current();
        let named = properties.list(&log::CORDONED_LOG_DIRS);
        let is_named = |dir: &&Arc<LogDir>| {
            named.iter().any(|name| *name == "*" || absolute(Path::new(name)) == absolute(&dir.folder))
        };
        self.all.iter().filter(is_named).map(|dir| dir.id).collect()
    }

    /// The run before this one, where it left everything it had written in every directory: it ended in order, or was
    /// killed on a machine that has run on since. None after a crash of the machine.
    ///
    /// One that was killed before it knew that it was registered may be so or not, and may have marked some directories
    /// and not others.
    pub(super) fn last_run(&self) -> Option<Run> {
        let runs = self.all.iter().map(|dir| dir.last_whole_run()).collect::<Option<Vec<Run>>>()?;
        let first = *runs.iter().find(|run| run.registers_as.is_some()).or(runs.first())?;
        let is_same = |run: &Run| match first.registers_as {
            Some(_) if run.registers_as.is_none() => run.broker_epoch >= first.broker_epoch,
            _ => *run == first,
        };
        runs.iter().all(is_same).then_some(first)
    }

    /// Resolves with the reason when what is left is not enough for this process.
    pub(super) async fn failed(&self) -> String {
        let all = join_all(self.all.iter().map(|dir| dir.health.failed())).map(|reasons| reasons.join(", "));
        let Some(dir) = &self.of_metadata else { return all.await };
        let (reason, ..) = select_all([all.boxed(), dir.health.failed().boxed()]).await;
        reason
    }
}

/// As it is told to clients.
pub(crate) fn absolute(folder: &Path) -> PathBuf {
    std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned())
}

/// All bytes of the volume of a folder, and those that a process without privileges may still write.
pub(crate) fn volume_bytes(folder: &Path) -> io::Result<(i64, i64)> {
    let volume = rustix::fs::statvfs(folder)?;
    let bytes = |blocks: u64| i64::try_from(blocks.saturating_mul(volume.f_frsize)).unwrap_or(i64::MAX);
    Ok((bytes(volume.f_blocks), bytes(volume.f_bavail)))
}
