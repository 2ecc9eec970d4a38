//! Moves a log to another log directory of this broker (KIP-113). A copy (the future log) is filled from the current log. It
//! replaces the current log once it has all records and the controller knows the new directory (KIP-858).
//!
//! | step | caller | locks held |
//! |---|---|---|
//! | begin: the copy is opened in a directory `<topic>-<partition>.<unique>-future` | AlterReplicaLogDirs, startup | the copy |
//! | copy: some batches are copied unchanged | a mover task | the copy |
//! | truncate: the copy is truncated like the log, or closed | a follower | the log, the copy |
//! | promote: the copy's directory is renamed to the log's name | a mover task | the cleaner guard, the directory, the log, the copy |
//!
//! A log is not compacted while it has a copy. Copying waits for a compaction that was already running.
//!
//! The copy is an independent log that derives its indexes and producer state from the batches. The promotion does not change the
//! partition's producers, high watermark or followers. If the copy is closed, the move ends.
//!
//! Source: `ReplicaAlterLogDirsThread` and `Partition.maybeReplaceCurrentWithFutureReplica` of Apache Kafka.

use std::path::Path;
use std::sync::{Arc, MutexGuard, PoisonError};

use milena_core::partition::Replica;
use milena_protocol::Uuid;
use milena_protocol::records::{RecordBatch, batches};
use milena_storage::{Disk, Log, LogOpenOptions, ReadLimits, StorageError, dir};

use super::follow::{groups, placed};
use super::{DeferredProducers, Partition, ReplicaProducers, log_config, now, producers, replica_rules};
use crate::replica::registry::LogDir;

/// Maximum number of bytes that one step copies.
const STEP_BYTES: usize = 1 << 20;

/// The copy of the log in the target directory.
pub(super) struct Future {
    log: Log,
    dir: Arc<LogDir>,
    /// The producer state at the end of the copy, for its snapshots.
    state: Replica,
}

/// The result of one copy step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// This many bytes were copied, and more remain.
    Copied(usize),
    /// This many bytes were copied, and the copy has reached the log end offset from the start of the step.
    CaughtUp(usize),
    /// There is no copy, or copying waits for a compaction of the log.
    Idle,
}

/// The state of a copy, as reported to clients.
pub(crate) struct FutureLog {
    pub(crate) dir: Arc<LogDir>,
    pub(crate) size_bytes: u64,
    /// Number of offsets by which the copy is behind the log.
    pub(crate) lag: i64,
}

impl Partition {
    /// Opens or creates the copy at `path`, which is inside `log_dir`.
    pub(crate) fn begin_move(
        &self,
        disk: &Arc<dyn Disk>,
        log_dir: &Arc<LogDir>,
        path: &Path,
    ) -> Result<(), StorageError> {
        let mut future = self.future();
        let is_resumed = dir::read_topic_id(&**disk, path)? == Some(self.topic_id);
        let opening = LogOpenOptions {
            clean: true,
            start_offset: Some(self.log().start_offset()),
            now: now(),
            may_have_gaps: true,
            // An earlier Milena version may have omitted entries from the copy's index of aborted transactions.
            rebuilds_aborted_index: is_resumed,
            ..LogOpenOptions::default()
        };
        let config = self.config.load();
        let log = Log::open(disk.clone(), path, log_config(&config), opening)?;
        if !is_resumed {
            dir::write_topic_id(&**disk, path, self.topic_id)?;
            // Sync the topic id now. Without the id, another topic with the same name could inherit the copy's start offset,
            // which even an empty copy has.
            dir::sync_topic_id(&**disk, path)?;
        }
        if log.end_offset() > self.log().end_offset() {
            log.truncate_fully(self.log().start_offset())?;
        }
        let state = Replica::new(self.node_id, log.end_offset(), replica_rules(&config, self.lag_ms_max));
        let mut copy = Future { log, dir: log_dir.clone(), state };
        copy.restore_producers()?;
        *future = Some(copy);
        Ok(())
    }

    /// Whether the move cannot continue, because its copy is closed.
    pub(crate) fn is_future_closed(&self) -> bool {
        self.future().as_ref().is_some_and(|future| future.log.is_closed())
    }

    /// Prepares the copy for a clean shutdown, as [`Partition::close`] does for the log.
    pub(crate) fn close_future(&self) -> Result<(), StorageError> {
        self.future().as_ref().map_or(Ok(()), |future| future.log.finish())
    }

    /// Returns the log directory of the copy, if a move is in progress.
    pub(crate) fn future_dir(&self) -> Option<Arc<LogDir>> {
        self.future().as_ref().map(|future| future.dir.clone())
    }

    /// Returns the directory, size and lag of the copy, if a move is in progress.
    pub(crate) fn future_log(&self) -> Option<FutureLog> {
        self.future().as_ref().map(|future| FutureLog {
            dir: future.dir.clone(),
            size_bytes: future.log.size_bytes(),
            lag: (self.log().end_offset() - future.log.end_offset()).max(0),
        })
    }

    /// Ends the move and passes the copy's directory to `consume`.
    pub(crate) fn end_move<T>(&self, consume: impl FnOnce(&LogDir, &Path) -> T) -> Option<T> {
        let future = self.future().take()?;
        future.log.retire();
        Some(consume(&future.dir, future.log.dir()))
    }

    /// Copies the next batches from the log to the copy. Blocks.
    pub(crate) fn copy_some(&self) -> Result<Step, StorageError> {
        let mut guard = self.future();
        let Some(future) = guard.as_mut().filter(|_| !self.is_being_cleaned()) else { return Ok(Step::Idle) };
        let log = self.log();
        let (end, segment_bytes) = (log.end_offset(), self.segment_bytes());
        if future.must_restart(&log) {
            future.log.truncate_fully(log.start_offset())?;
            future.restore_producers()?;
        }
        let copied = match future.copy_step(&log, segment_bytes) {
            // The next records were deleted from the log in the meantime.
            Err(StorageError::OutOfRange { .. }) if future.must_restart(&log) => {
                return Ok(Step::Copied(0));
            }
            copied => copied?,
        };
        let is_caught_up = copied == 0 || future.log.end_offset() >= end;
        Ok(if is_caught_up { Step::CaughtUp(copied) } else { Step::Copied(copied) })
    }

    /// Truncates the copy to match the log. The caller has truncated the log and still holds its lock.
    pub(super) fn truncate_future(&self) {
        let Some(future) = &mut *self.future() else { return };
        let (start, end) = (self.log().start_offset(), self.log().end_offset());
        let truncated = if future.log.start_offset() > end || future.log.end_offset() < start {
            future.log.truncate_fully(start)
        } else {
            future.log.truncate_to(end).map(drop)
        };
        if let Err(error) = truncated.and_then(|()| future.restore_producers()) {
            future.log.abandon();
            future.dir.health.report(&error);
            tracing::error!(topic = %self.topic, partition = self.index.0, %error, "cannot truncate the copy of a log; closing it");
        }
    }

    /// Replaces the log with the copy, if one more step lets the copy catch up. The old partition directory is renamed to
    /// `renamed` within its log directory. Returns the old log directory. Blocks, and appends wait until it returns.
    pub(crate) fn promote(
        &self,
        disk: &Arc<dyn Disk>,
        renamed: &str,
    ) -> Result<Option<Arc<LogDir>>, StorageError> {
        // Sync most of the data before taking the locks that block appends.
        if let Some(future) = &*self.future() {
            future.log.flush()?;
        }
        let Some(_cleaner_guard) = self.try_lock_for_cleaning() else { return Ok(None) };
        let is_retired = self.is_retired.lock().unwrap_or_else(PoisonError::into_inner);
        let _writes = self.lock_writes();
        let mut guard = self.future();
        let (Some(future), former) = (guard.as_mut(), self.log.load_full()) else { return Ok(None) };
        if *is_retired || self.close_cause().is_some() || future.must_restart(&former) {
            return Ok(None);
        }
        // Under continuous writes, the copy can catch up completely only while appends are blocked.
        future.copy_step(&former, self.segment_bytes())?;
        if future.log.end_offset() != former.end_offset() {
            return Ok(None);
        }
        future.log.advance_start(former.start_offset())?;
        future.log.write_snapshot(&DeferredProducers::new(self))?;
        future.log.close()?;
        let log_dir = self.dir();
        let log = self.swap_dirs(disk, future, &former, &log_dir.path.join(renamed))?;
        self.dir.store(future.dir.clone());
        self.log.store(Arc::new(log));
        *guard = None;
        former.retire();
        self.publish(&self.lock());
        Ok(Some(log_dir))
    }

    /// Renames the copy to the log's name, opens it there, and renames the old log to `deleted`. After an error, the copy and the
    /// old log keep their previous names. A crash between the renames leaves two logs; the metadata then points to the directory
    /// of the copy.
    fn swap_dirs(
        &self,
        disk: &Arc<dyn Disk>,
        future: &Future,
        former: &Log,
        deleted: &Path,
    ) -> Result<Log, StorageError> {
        let failed = |action, path: &Path, source| StorageError::Io { action, path: path.to_owned(), source };
        let rename =
            |from: &Path, to: &Path| disk.rename(from, to).map_err(|source| failed("rename", from, source));
        let (copy, target) = (future.log.dir(), future.dir.path.join(self.key.to_string()));
        let opening = LogOpenOptions {
            clean: true,
            recovery_point: Some(former.end_offset()),
            start_offset: Some(former.start_offset()),
            size_bytes: Some(future.log.size_bytes()),
            now: now(),
            may_have_gaps: true,
            ..LogOpenOptions::default()
        };
        rename(copy, &target)?;
        let exchange = || {
            disk.sync_dir(&future.dir.path)
                .map_err(|source| failed("sync directory", &future.dir.path, source))?;
            let log = Log::open(disk.clone(), &target, log_config(&self.config.load()), opening)?;
            log.replay(&mut ())?;
            rename(former.dir(), deleted).map(|()| log)
        };
        exchange().inspect_err(|_| {
            if let Err(error) = rename(&target, copy) {
                future.log.abandon();
                future.dir.health.fail(&error.to_string());
            }
        })
    }

    pub(super) fn segment_bytes(&self) -> usize {
        usize::try_from(self.config.load().segment_bytes).unwrap_or(usize::MAX)
    }

    fn future(&self) -> MutexGuard<'_, Option<Future>> {
        self.future.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Future {
    /// Returns true if the copy ends below the start of `log` and must therefore restart from there.
    fn must_restart(&self, log: &Log) -> bool {
        self.log.end_offset() < log.start_offset()
    }

    fn restore_producers(&mut self) -> Result<(), StorageError> {
        self.state.truncated(self.log.end_offset());
        self.state.update_high_watermark(self.log.end_offset());
        producers::restore(&self.log, &mut self.state, now())
    }

    /// Copies the next batches from `log`: at most [`STEP_BYTES`], but at least one batch. Returns the number of bytes.
    fn copy_step(&mut self, log: &Log, segment_bytes: usize) -> Result<usize, StorageError> {
        let (from, end) = (self.log.end_offset(), log.end_offset());
        if from >= end {
            return Ok(0);
        }
        let limits = ReadLimits { end_offset: end, bytes_max: STEP_BYTES, at_least_one: true };
        let bytes = log.read(from, limits)?.into_bytes();
        let bytes =
            bytes.map_err(|source| StorageError::Io { action: "read", path: log.dir().into(), source })?;
        let copied = bytes.len();
        let checked = batches(bytes).map(|batch| batch.and_then(|batch| batch.check_crc().map(|()| batch)));
        let checked: Vec<RecordBatch> =
            checked.collect::<Result<_, _>>().map_err(|error| StorageError::Corrupt {
                path: log.dir().into(),
                position: 0,
                reason: format!("invalid batch at or after offset {from}: {error}"),
            })?;
        for group in groups(checked, segment_bytes) {
            let mut assigned = placed(&group);
            // The CRC does not cover a batch's leader epoch. A corrupt epoch that is too high would hide all later epochs of the
            // copy, so replace it with the epoch that `log` has recorded for this offset.
            for batch in assigned.iter_mut().filter(|batch| Some(batch.leader_epoch) > log.last_epoch()) {
                batch.leader_epoch = log.epoch_of(batch.base_offset).unwrap_or(batch.leader_epoch);
            }
            self.log.append_copied(&assigned, now(), &mut ReplicaProducers::new(&mut self.state, now()))?;
            self.state.update_high_watermark(self.log.end_offset());
        }
        Ok(copied)
    }
}

/// Returns the directory name for a copy of `log`. `unique` distinguishes it from other copies.
pub(crate) fn future_dir_name(log: &str, unique: Uuid) -> String {
    format!("{log}.{}{FUTURE_SUFFIX}", unique.simple())
}

/// Returns the name of the original log, if `name` is the directory name of a copy.
pub(crate) fn log_of_future(name: &str) -> Option<&str> {
    name.strip_suffix(FUTURE_SUFFIX)?.rsplit_once('.').map(|(log, _)| log)
}

/// Suffix of the directory name of a copy.
const FUTURE_SUFFIX: &str = "-future";
