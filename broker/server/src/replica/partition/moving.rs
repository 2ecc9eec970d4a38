//! A log on its way to another directory of this broker (KIP-113): a copy beside the log is filled from it, and takes its
//! place once it holds all of it and the controller knows where it will be (KIP-858).
//!
//! | step | who | holds |
//! |---|---|---|
//! | begin: the copy is opened in a folder `<topic>-<partition>.<unique>-future` | AlterReplicaLogDirs, the start | the copy |
//! | copy: some batches go over as they are | a mover | the copy |
//! | cut: the copy is truncated like the log, or closed | a follower | the log, the copy |
//! | promote: the folder of the copy gets the name of the log's | a mover | the right to compact, the folder, the log, the copy |
//!
//! A log is not cleaned while there is a copy of it, and nothing is copied while a cleaning ends that began before.
//!
//! The copy is a log of its own: it derives its indexes and its producer state from the batches. The producers, the high
//! watermark and the followers of the partition stay as they are at the promotion. A closed copy ends the move.
//!
//! Source: `ReplicaAlterLogDirsThread` and `Partition.maybeReplaceCurrentWithFutureReplica` of Apache Kafka.

use std::path::Path;
use std::sync::{Arc, MutexGuard, PoisonError};

use milena_core::partition::Replica;
use milena_protocol::Uuid;
use milena_protocol::records::{RecordBatch, batches};
use milena_storage::{Disk, Log, Opening, ReadLimits, StorageError, dir};

use super::follow::{groups, placed};
use super::{Partition, ReplicaProducers, log_config, now, producers, replica_rules};
use crate::replica::registry::LogDir;

/// Bytes that one step copies.
const STEP_BYTES: usize = 1 << 20;

/// The copy.
pub(super) struct Future {
    log: Log,
    dir: Arc<LogDir>,
    /// The producer state at the end of the copy, for its snapshots.
    state: Replica,
}

/// What a step came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// So many bytes went over; there is more.
    Copied(usize),
    /// So many bytes went over, and the copy held all of the log a moment ago.
    CaughtUp(usize),
    /// There is no copy, or it waits for a cleaning of the log.
    Idle,
}

/// What clients are told of a copy.
pub(crate) struct FutureLog {
    pub(crate) dir: Arc<LogDir>,
    pub(crate) size_bytes: u64,
    /// Offsets that it is behind.
    pub(crate) lag: i64,
}

impl Partition {
    /// Opens the copy in `folder`, which is in `home`, or makes it.
    pub(crate) fn begin_move(
        &self,
        disk: &Arc<dyn Disk>,
        home: &Arc<LogDir>,
        folder: &Path,
    ) -> Result<(), StorageError> {
        let mut future = self.future();
        let is_resumed = dir::read_topic_id(&**disk, folder)? == Some(self.topic_id);
        let opening = Opening {
            clean: true,
            start_offset: Some(self.log().start_offset()),
            now: now(),
            may_have_gaps: true,
            // An earlier version can have left out aborts.
            rebuilds_aborted_index: is_resumed,
            ..Opening::default()
        };
        let config = self.config.load();
        let log = Log::open(disk.clone(), folder, log_config(&config), opening)?;
        if !is_resumed {
            dir::write_topic_id(&**disk, folder, self.topic_id)?;
            // Even without records, the copy has a start offset that another topic must not inherit.
            dir::sync_topic_id(&**disk, folder)?;
        }
        if log.end_offset() > self.log().end_offset() {
            log.truncate_fully(self.log().start_offset())?;
        }
        let state = Replica::new(self.node_id, log.end_offset(), replica_rules(&config, self.lag_ms_max));
        let mut copy = Future { log, dir: home.clone(), state };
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

    /// The directory of the copy.
    pub(crate) fn future_dir(&self) -> Option<Arc<LogDir>> {
        self.future().as_ref().map(|future| future.dir.clone())
    }

    /// What there is of the copy.
    pub(crate) fn future_log(&self) -> Option<FutureLog> {
        self.future().as_ref().map(|future| FutureLog {
            dir: future.dir.clone(),
            size_bytes: future.log.size_bytes(),
            lag: (self.log().end_offset() - future.log.end_offset()).max(0),
        })
    }

    /// Ends the move and gives the folder of the copy to `take`.
    pub(crate) fn end_move<T>(&self, take: impl FnOnce(&LogDir, &Path) -> T) -> Option<T> {
        let future = self.future().take()?;
        future.log.retire();
        Some(take(&future.dir, future.log.folder()))
    }

    /// Copies some of what the copy lacks. Blocks.
    pub(crate) fn copy_some(&self) -> Result<Step, StorageError> {
        let mut guard = self.future();
        let Some(future) = guard.as_mut().filter(|_| !self.is_claimed()) else { return Ok(Step::Idle) };
        let log = self.log();
        let (end, segment_bytes) = (log.end_offset(), self.segment_bytes());
        if future.must_begin_anew(&log) {
            future.log.truncate_fully(log.start_offset())?;
            future.restore_producers()?;
        }
        let copied = match future.copy_step(&log, segment_bytes) {
            // What came next was deleted meanwhile.
            Err(StorageError::OutOfRange { .. }) if future.must_begin_anew(&log) => {
                return Ok(Step::Copied(0));
            }
            copied => copied?,
        };
        let is_caught_up = copied == 0 || future.log.end_offset() >= end;
        Ok(if is_caught_up { Step::CaughtUp(copied) } else { Step::Copied(copied) })
    }

    /// Cuts the copy off where the log was. The caller has cut the log, under its lock.
    pub(super) fn cut_future(&self) {
        let Some(future) = &mut *self.future() else { return };
        let (start, end) = (self.log().start_offset(), self.log().end_offset());
        let cut = if future.log.start_offset() > end || future.log.end_offset() < start {
            future.log.truncate_fully(start)
        } else {
            future.log.truncate_to(end).map(drop)
        };
        if let Err(error) = cut.and_then(|()| future.restore_producers()) {
            future.log.abandon();
            future.dir.health.report(&error);
            tracing::error!(topic = %self.topic, partition = self.index.0, %error, "cannot truncate the copy of a log; closing it");
        }
    }

    /// Puts the copy in the place of the log, if it lacks no more than a step copies. `renamed` is where the former folder
    /// goes, within its directory. Yields the former directory. Blocks; appends wait meanwhile.
    pub(crate) fn promote(
        &self,
        disk: &Arc<dyn Disk>,
        renamed: &str,
    ) -> Result<Option<Arc<LogDir>>, StorageError> {
        // Most of it is synced before anybody has to wait.
        if let Some(future) = &*self.future() {
            future.log.flush()?;
        }
        let Some(_claim) = self.claim() else { return Ok(None) };
        let is_retired = self.is_retired.lock().unwrap_or_else(PoisonError::into_inner);
        let mut state = self.lock();
        let mut guard = self.future();
        let (Some(future), former) = (guard.as_mut(), self.log.load_full()) else { return Ok(None) };
        if *is_retired || self.close_cause().is_some() || future.must_begin_anew(&former) {
            return Ok(None);
        }
        // Where records come all the time, the copy holds all of them only while nobody can append.
        future.copy_step(&former, self.segment_bytes())?;
        if future.log.end_offset() != former.end_offset() {
            return Ok(None);
        }
        future.log.advance_start(former.start_offset())?;
        future.log.write_snapshot(&ReplicaProducers::new(&mut state, now()))?;
        future.log.close()?;
        let home = self.dir();
        let log = self.exchange_folders(disk, future, &former, &home.folder.join(renamed))?;
        self.dir.store(future.dir.clone());
        self.log.store(Arc::new(log));
        *guard = None;
        former.retire();
        self.publish(&state);
        Ok(Some(home))
    }

    /// Gives the copy the name of the log, opens it there, and renames the log to `deleted`. After an error both have their
    /// earlier names. A crash in between leaves two logs, and the metadata names the directory of the copy.
    fn exchange_folders(
        &self,
        disk: &Arc<dyn Disk>,
        future: &Future,
        former: &Log,
        deleted: &Path,
    ) -> Result<Log, StorageError> {
        let failed = |action, path: &Path, source| StorageError::Io { action, path: path.to_owned(), source };
        let rename =
            |from: &Path, to: &Path| disk.rename(from, to).map_err(|source| failed("rename", from, source));
        let (copy, target) = (future.log.folder(), future.dir.folder.join(self.key.to_string()));
        let opening = Opening {
            clean: true,
            recovery_point: Some(former.end_offset()),
            start_offset: Some(former.start_offset()),
            size_bytes: Some(future.log.size_bytes()),
            now: now(),
            may_have_gaps: true,
            ..Opening::default()
        };
        rename(copy, &target)?;
        let exchange = || {
            disk.sync_dir(&future.dir.folder)
                .map_err(|source| failed("sync folder", &future.dir.folder, source))?;
            let log = Log::open(disk.clone(), &target, log_config(&self.config.load()), opening)?;
            log.replay(&mut ())?;
            rename(former.folder(), deleted).map(|()| log)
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
    /// Whether what is there does not lead to anything in `log`.
    fn must_begin_anew(&self, log: &Log) -> bool {
        self.log.end_offset() < log.start_offset()
    }

    fn restore_producers(&mut self) -> Result<(), StorageError> {
        self.state.truncated(self.log.end_offset());
        self.state.learn_high_watermark(self.log.end_offset());
        producers::restore(&self.log, &mut self.state, now())
    }

    /// Copies what follows in `log`: at most [`STEP_BYTES`], but at least a batch. Yields the bytes.
    fn copy_step(&mut self, log: &Log, segment_bytes: usize) -> Result<usize, StorageError> {
        let (from, end) = (self.log.end_offset(), log.end_offset());
        if from >= end {
            return Ok(0);
        }
        let limits = ReadLimits { end_offset: end, bytes_max: STEP_BYTES, at_least_one: true };
        let bytes = log.read(from, limits)?.into_bytes();
        let bytes =
            bytes.map_err(|source| StorageError::Io { action: "read", path: log.folder().into(), source })?;
        let copied = bytes.len();
        let checked = batches(bytes).map(|batch| batch.and_then(|batch| batch.check_crc().map(|()| batch)));
        let checked: Vec<RecordBatch> =
            checked.collect::<Result<_, _>>().map_err(|error| StorageError::Corrupt {
                path: log.folder().into(),
                position: 0,
                reason: format!("a batch from offset {from} on: {error}"),
            })?;
        for group in groups(checked, segment_bytes) {
            self.log.append_copied(
                &placed(&group),
                now(),
                &mut ReplicaProducers::new(&mut self.state, now()),
            )?;
            self.state.learn_high_watermark(self.log.end_offset());
        }
        Ok(copied)
    }
}

/// The name of the folder of a copy; `unique` keeps it apart from others.
pub(crate) fn future_folder(log: &str, unique: Uuid) -> String {
    format!("{log}.{}{FUTURE_SUFFIX}", unique.simple())
}

/// The name of the log of which a folder of this name is a copy.
pub(crate) fn log_of_future(name: &str) -> Option<&str> {
    name.strip_suffix(FUTURE_SUFFIX)?.rsplit_once('.').map(|(log, _)| log)
}

/// Ending of the folder of a copy.
const FUTURE_SUFFIX: &str = "-future";
