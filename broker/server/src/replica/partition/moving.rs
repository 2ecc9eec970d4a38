//! Moves a log to another log directory of this broker (KIP-113). A copy (the future log) is filled from the current log. It
//! replaces the current log once it has all records and the controller knows the new directory (KIP-858).
//!
//! | step | caller | locks held |
//! |---|---|---|
//! | begin: the copy is opened in a directory `<topic>-<partition>.<unique>-future` | AlterReplicaLogDirs, startup | none |
//! | copy: some batches are copied unchanged | a mover task | the copy |
//! | truncate: the copy is truncated like the log, or closed | a follower | the log, the copy |
//! | promote: the copy's directory is renamed to the log's name | a mover task | the cleaner guard, the directory, the log, the copy |
//!
//! A log is not compacted while it has a copy. Copying waits for a compaction that was already running.
//!
//! The copy is an independent log that derives its indexes and producer state from the batches. The promotion does not change the
//! partition's producers, high watermark or followers. If the copy is closed, the move ends.
//!
//! A truncation or a cancellation does not wait for a stalled target directory: it discards the copy. If the target stalls during
//! such a call, the locks of the log stay held, so the log's directory stalls too.
//!
//! Source: `ReplicaAlterLogDirsThread` and `Partition.maybeReplaceCurrentWithFutureReplica` of Apache Kafka.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use milena_core::partition::Replica;
use milena_protocol::Uuid;
use milena_protocol::records::{RecordBatch, batches};
use milena_storage::log::Resume;
use milena_storage::{Disk, Log, LogOpenOptions, ReadLimits, StorageError, dir};
use milena_sync::{Mutex, MutexGuard};

use super::follow::{groups, placed};
use super::tier::remote_part;
use super::{CleanerGuard, DeferredProducers, Partition, ReplicaProducers, log_config};
use crate::replica::log_dir::LogDir;
use crate::runtime::clock::now;

/// Maximum number of bytes that one step copies.
const STEP_BYTES: usize = 1 << 20;

/// The copy of the log in the target directory.
pub(crate) struct LogCopy {
    log: Log,
    pub(crate) dir: Arc<LogDir>,
    /// The producer state at the end of the copy, for its snapshots. Locked while the copy is changed.
    state: Mutex<Replica>,
    /// True once the copy no longer follows the log.
    is_discarded: AtomicBool,
}

/// The result of one copy step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// This many bytes were copied, and more remain.
    Copied(usize),
    /// This many bytes were copied, and the copy has reached the log end offset from the start of the step.
    CaughtUp(usize),
    /// The copy is discarded, or copying waits for a compaction of the log or the confirmation of its start.
    Idle,
}

impl Partition {
    /// Starts to move the log. No truncation may run concurrently.
    pub(crate) fn begin_move(&self, copy: LogCopy) {
        debug_assert!(self.future().is_none(), "a log has at most one copy");
        debug_assert!(!self.is_in(&copy.dir), "a log moves to another directory");
        *self.future.lock() = Some(Arc::new(copy));
    }

    /// Returns the copy, if a move is in progress.
    pub(crate) fn future(&self) -> Option<Arc<LogCopy>> {
        self.future.lock().clone()
    }

    /// Returns the log directory of the copy, if a move is in progress.
    pub(crate) fn future_dir(&self) -> Option<Arc<LogDir>> {
        self.future().map(|future| future.dir.clone())
    }

    /// Ends the move and passes the copy's directory to `consume`. The last argument is false if the target directory is stalled
    /// or has failed. A copy step may then still be running, and `consume` must make no disk call.
    pub(crate) fn end_move(&self, consume: impl FnOnce(&LogDir, &Path, bool)) {
        let Some(future) = self.future.lock().take() else { return };
        future.discard();
        if future.dir.health.check_read().is_err() {
            return consume(&future.dir, future.log.dir(), false);
        }
        self.dir().io.depend_on(&future.dir.io, || {
            let _state = future.lock();
            future.log.retire();
            consume(&future.dir, future.log.dir(), true);
        });
    }

    /// Replaces the log with the copy, if one more step lets the copy catch up. The old partition directory is renamed to
    /// `renamed` within its log directory. Returns the old log directory. Blocks, and appends wait until it returns.
    pub(crate) fn promote(
        &self,
        disk: &Arc<dyn Disk>,
        renamed: &str,
    ) -> Result<Option<Arc<LogDir>>, StorageError> {
        let Some(_cleaner_guard) = CleanerGuard::try_new(self) else { return Ok(None) };
        // Retention holds this lock during long syncs.
        let Some(is_retired) = self.is_retired.try_lock() else { return Ok(None) };
        let _writes = self.lock_writes();
        let (Some(future), former) = (self.future(), self.log.load_full()) else { return Ok(None) };
        let mut state = future.lock();
        if *is_retired
            || future.is_discarded()
            || self.failures.close_cause().is_some()
            || !former.is_start_confirmed()
            || future.must_restart(&former)
        {
            return Ok(None);
        }
        // Under continuous writes, the copy can catch up completely only while appends are blocked.
        future.copy_step(&mut state, &former, self.segment_bytes())?;
        if future.log.end_offset() != former.end_offset() {
            return Ok(None);
        }
        future.log.advance_start(former.start_offset())?;
        future.log.write_snapshot(&DeferredProducers::new(self))?;
        future.log.close()?;
        let log_dir = self.dir();
        let log = future.swap_dirs(self, disk, &former, &log_dir.path.join(renamed))?;
        self.dir.store(future.dir.clone());
        self.log.store(Arc::new(log));
        *self.future.lock() = None;
        future.discard();
        former.retire();
        self.publish(&self.lock());
        Ok(Some(log_dir))
    }

    pub(super) fn segment_bytes(&self) -> usize {
        usize::try_from(self.config.load().segment_bytes).unwrap_or(usize::MAX)
    }
}

impl LogCopy {
    /// Opens or creates the copy at `path`, which is inside `log_dir`.
    pub(crate) fn open(
        partition: &Partition,
        disk: &Arc<dyn Disk>,
        log_dir: &Arc<LogDir>,
        path: &Path,
    ) -> Result<Self, StorageError> {
        let is_resumed = dir::read_topic_id(&**disk, path)? == Some(partition.topic_id);
        let opening = LogOpenOptions {
            clean: true,
            start_offset: Some(partition.log().start_offset()),
            now: now(),
            may_have_gaps: true,
            // An earlier Milena version may have omitted entries from the copy's index of aborted transactions.
            rebuilds_aborted_index: is_resumed,
            ..LogOpenOptions::default()
        };
        let log = Log::open(disk.clone(), path, log_config(&partition.config()), opening)?;
        if !is_resumed {
            dir::write_topic_id(&**disk, path, partition.topic_id)?;
            // Sync the topic id now. Without the id, another topic with the same name could inherit the copy's start offset,
            // which even an empty copy has.
            dir::sync_topic_id(&**disk, path)?;
        }
        if log.end_offset() > partition.log().end_offset() {
            log.truncate_fully(partition.log().start_offset())?;
        }
        let state = Replica::new(partition.node_id, log.end_offset(), partition.settings());
        let copy = Self {
            log,
            dir: log_dir.clone(),
            state: Mutex::new(state),
            is_discarded: AtomicBool::new(false),
        };
        copy.restore_producers(&mut copy.lock())?;
        Ok(copy)
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.log.size_bytes()
    }

    /// Returns the number of offsets by which the copy is behind the log of `partition`.
    pub(crate) fn lag(&self, partition: &Partition) -> i64 {
        (partition.log_end_offset() - self.log.end_offset()).max(0)
    }

    /// Returns true if the move cannot continue.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_discarded() || self.log.is_closed()
    }

    /// Prepares the copy for a clean shutdown, as [`Partition::close`] does for the log.
    pub(crate) fn close(&self) -> Result<(), StorageError> {
        self.change(Log::finish)
    }

    /// Syncs the copy, so that [`Partition::promote`] blocks appends only briefly.
    pub(crate) fn flush(&self) -> Result<(), StorageError> {
        self.change(Log::flush)
    }

    fn change(&self, change: fn(&Log) -> Result<(), StorageError>) -> Result<(), StorageError> {
        let _state = self.lock();
        if self.is_discarded() {
            Err(StorageError::Closed { path: self.log.dir().into() })
        } else {
            change(&self.log)
        }
    }

    /// Copies the next batches from the log of `partition`. Blocks.
    pub(crate) fn copy_some(&self, partition: &Partition) -> Result<Step, StorageError> {
        let mut state = self.lock();
        if self.is_discarded() || partition.cleaner().is_busy() || !partition.log().is_start_confirmed() {
            return Ok(Step::Idle);
        }
        state.set_settings(partition.settings(), now());
        let log = partition.log();
        let (end, segment_bytes) = (log.end_offset(), partition.segment_bytes());
        if self.must_restart(&log) && !self.restart(partition, &mut state, &log)? {
            return Ok(Step::Copied(0));
        }
        self.log.check_space(STEP_BYTES as u64, log.size_bytes().saturating_sub(self.log.size_bytes()))?;
        let copied = match self.copy_step(&mut state, &log, segment_bytes) {
            // The next records were deleted from the log in the meantime.
            Err(StorageError::OutOfRange { .. }) if self.must_restart(&log) => {
                return Ok(Step::Copied(0));
            }
            copied => copied?,
        };
        let is_caught_up = copied == 0 || self.log.end_offset() >= end;
        Ok(if is_caught_up { Step::CaughtUp(copied) } else { Step::Copied(copied) })
    }

    /// Empties the copy at the local start of `log`. Returns false without a change if `log` lost segments or records meanwhile.
    /// The copy gets the same remote part as `log`, without a request to the bucket.
    fn restart(&self, partition: &Partition, state: &mut Replica, log: &Log) -> Result<bool, StorageError> {
        let remote = remote_part(log);
        if remote.is_empty() {
            // This offset can be inside a batch, where no producer state exists.
            self.log.truncate_fully(remote.start)?;
        } else {
            let (epochs, producers) = (log.epochs().to_vec(), partition.producers_at(log, remote.end, None));
            if remote_part(log) != remote || matches!(producers, Err(StorageError::OutOfRange { .. })) {
                return Ok(false);
            }
            self.log.resume(&Resume { log_start: remote.start, epochs, producers: producers? })?;
        }
        self.restore_producers(state).map(|()| true)
    }

    /// Truncates the copy to match the log. The caller has truncated the log and still holds its lock.
    pub(super) fn truncate(&self, partition: &Partition, has_remote_changed: bool) {
        debug_assert!(partition.writes.is_locked(), "the caller holds the `writes` lock");
        if self.dir.health.check_read().is_err() {
            return self.discard();
        }
        partition.dir().io.depend_on(&self.dir.io, || self.truncate_now(partition, has_remote_changed));
    }

    fn truncate_now(&self, partition: &Partition, has_remote_changed: bool) {
        let mut state = self.lock();
        if self.is_discarded() {
            return;
        }
        let (start, end) = (partition.log().start_offset(), partition.log().end_offset());
        let is_disjoint = self.log.local_start_offset() > end || self.log.end_offset() < start;
        let truncated = if has_remote_changed || is_disjoint {
            self.log.truncate_fully(start)
        } else {
            self.log.truncate_to(end).map(drop)
        };
        if let Err(error) = truncated.and_then(|()| self.restore_producers(&mut state)) {
            self.log.abandon();
            self.dir.health.report(&error);
            tracing::error!(topic = %partition.topic, partition = partition.index.0, %error, "cannot truncate the copy of a log; closing it");
        }
    }

    /// Renames the copy to the log's name, opens it there, and renames the old log to `deleted`. After an error, the copy and the
    /// old log keep their previous names. A crash between the renames leaves two logs; the metadata then points to the directory
    /// of the copy.
    fn swap_dirs(
        &self,
        partition: &Partition,
        disk: &Arc<dyn Disk>,
        former: &Log,
        deleted: &Path,
    ) -> Result<Log, StorageError> {
        let failed = |action, path: &Path, source| StorageError::Io { action, path: path.to_owned(), source };
        let rename =
            |from: &Path, to: &Path| disk.rename(from, to).map_err(|source| failed("rename", from, source));
        let (copy, target) = (self.log.dir(), self.dir.path.join(partition.name.to_string()));
        let opening = LogOpenOptions {
            clean: true,
            recovery_point: Some(former.end_offset()),
            start_offset: Some(former.start_offset()),
            size_bytes: Some(self.log.size_bytes()),
            has_other_replicas: former.has_other_replicas(),
            now: now(),
            may_have_gaps: true,
            ..LogOpenOptions::default()
        };
        rename(copy, &target)?;
        let exchange = || {
            disk.sync_dir(&self.dir.path)
                .map_err(|source| failed("sync directory", &self.dir.path, source))?;
            let log = Log::open(disk.clone(), &target, log_config(&partition.config.load()), opening)?;
            log.replay(&mut ())?;
            rename(former.dir(), deleted).map(|()| log)
        };
        exchange().inspect_err(|_| {
            if let Err(error) = rename(&target, copy) {
                self.log.abandon();
                self.dir.health.fail(&error.to_string());
            }
        })
    }

    /// Returns true if this new, empty copy would omit records of `partition`, because its log has restarted at a lower offset.
    pub(crate) fn starts_after(&self, partition: &Partition) -> bool {
        self.log.end_offset() > partition.log_start_offset()
    }

    fn lock(&self) -> MutexGuard<'_, Replica> {
        self.state.lock()
    }

    fn discard(&self) {
        self.is_discarded.store(true, Ordering::Release);
    }

    fn is_discarded(&self) -> bool {
        self.is_discarded.load(Ordering::Acquire)
    }

    /// Returns true if the copy ends below the local start of `log` and must therefore restart from there.
    fn must_restart(&self, log: &Log) -> bool {
        self.log.end_offset() < log.local_start_offset()
    }

    fn restore_producers(&self, state: &mut Replica) -> Result<(), StorageError> {
        state.truncated(self.log.end_offset());
        state.update_high_watermark(self.log.end_offset());
        self.log.replay(&mut ReplicaProducers::new(state, now())).map(drop)
    }

    /// Copies the next batches from `log`: at most [`STEP_BYTES`], but at least one batch. Returns the number of bytes.
    fn copy_step(&self, state: &mut Replica, log: &Log, segment_bytes: usize) -> Result<usize, StorageError> {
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
            self.log.append_copied(&assigned, now(), &mut ReplicaProducers::new(state, now()))?;
            state.update_high_watermark(self.log.end_offset());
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
