//! Moves of replicas between the directories of this broker: AlterReplicaLogDirs (KIP-113, KIP-858).
//!
//! `num.replica.alter.log.dirs.threads` mover tasks (by default one per directory) copy the moving logs in turn, throttled by
//! `replica.alter.log.dirs.io.max.bytes.per.second`. When a copy has caught up, its directory is reported to the controller. Once
//! the metadata shows that directory, the copy replaces the log.
//!
//! After a clean shutdown, startup resumes unfinished moves. After a crash, these moves start again with an empty copy. If a
//! request names a replica that is not on this broker yet, the directory is stored and used when the replica is created.
//!
//! Source: `ReplicaManager.alterReplicaLogDirs` and `ReplicaAlterLogDirsThread` of Apache Kafka.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use milena_core::config::broker::server;
use milena_protocol::{ErrorCode, Offset, PartitionIndex, TopicId, Uuid};
use milena_storage::{PartitionKey, StorageError, dir};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::checkpoints::File;
use super::{HostedPartitions, Inner, LogDir, Partitions, absolute};
use crate::replica::partition::{Partition, Step, future_dir_name};
use crate::replica::throttle::Throttle;
use crate::runtime::task;

/// How long an idle mover task sleeps.
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of preferred directories stored for replicas that are not on this broker yet.
const PREFERRED_DIRS_MAX: usize = 10_000;
/// Maximum length of a directory name, in bytes.
const DIR_NAME_BYTES_MAX: usize = 255;

type Key = (TopicId, PartitionIndex);

/// The moves in progress.
pub(super) struct Moves {
    moving: Mutex<BTreeMap<Key, Move>>,
    /// The requested directories of replicas that are not on this broker yet.
    preferred_dirs: Mutex<BTreeMap<PartitionKey, Arc<LogDir>>>,
    throttle: Throttle,
}

#[derive(Clone)]
struct Move {
    partition: Arc<Partition>,
    /// True if the target directory may have been reported to the controller.
    is_reported: bool,
}

impl Moves {
    pub(super) fn new(throttle: Throttle) -> Self {
        Self { moving: Mutex::default(), preferred_dirs: Mutex::default(), throttle }
    }

    /// Removes and returns the preferred directory of a replica, if that directory is online.
    pub(super) fn take_preferred_dir(&self, key: &PartitionKey) -> Option<Arc<LogDir>> {
        self.preferred_dirs().remove(key).filter(|dir| dir.is_online())
    }

    /// Returns true if the target directory of a move may have been reported to the controller. `is_stored` is true if the
    /// metadata already assigns the replica to the target directory.
    pub(super) fn has_reported(&self, key: &Key, is_stored: bool) -> bool {
        self.moving().get_mut(key).is_some_and(|moving| {
            moving.is_reported |= is_stored;
            moving.is_reported
        })
    }

    fn moving(&self) -> MutexGuard<'_, BTreeMap<Key, Move>> {
        self.moving.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn preferred_dirs(&self) -> MutexGuard<'_, BTreeMap<PartitionKey, Arc<LogDir>>> {
        self.preferred_dirs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Partitions {
    /// Starts moving a replica to the directory `path` and cancels any move to another directory. If the replica is not on this
    /// broker, stores `path` as its preferred directory. Blocks.
    pub(crate) fn move_replica(
        &self,
        topic: &str,
        index: PartitionIndex,
        path: &str,
    ) -> Result<(), ErrorCode> {
        let key = PartitionKey { topic: topic.to_owned(), index };
        if future_dir_name(&key.to_string(), Uuid::nil()).len() > DIR_NAME_BYTES_MAX {
            return Err(ErrorCode::InvalidTopicException);
        }
        let requested = self.dirs().iter().find(|dir| absolute(&dir.path) == Path::new(path));
        let dir = requested.ok_or(ErrorCode::LogDirNotFound)?;
        if !dir.is_online() {
            return Err(ErrorCode::KafkaStorageError);
        }
        if self.cordoned().contains(&dir.id) {
            return Err(ErrorCode::InvalidReplicaAssignment);
        }
        let _changes = self.0.lock_changes();
        match self.by_name(topic, index) {
            Ok(partition) => self.0.move_to(&partition, dir),
            Err(ErrorCode::KafkaStorageError) => Err(ErrorCode::KafkaStorageError),
            Err(_) => {
                let mut preferred_dirs = self.0.moves.preferred_dirs();
                if preferred_dirs.len() < PREFERRED_DIRS_MAX || preferred_dirs.contains_key(&key) {
                    preferred_dirs.insert(key, dir.clone());
                }
                Err(ErrorCode::ReplicaNotAvailable)
            }
        }
    }

    /// Starts the mover tasks. They run until `stop` is cancelled.
    pub(super) fn move_in_background(&self, tasks: &TaskTracker, stop: &CancellationToken) {
        if self.dirs().len() < 2 {
            return;
        }
        let configured = self.0.properties.integer(&server::NUM_REPLICA_ALTER_LOG_DIRS_THREADS);
        let movers = configured.and_then(|count| usize::try_from(count).ok()).unwrap_or(self.dirs().len());
        for _ in 0..movers {
            let (partitions, stop) = (self.clone(), stop.clone());
            let move_logs = async move {
                while !stop.is_cancelled() {
                    let worker = partitions.clone();
                    let is_idle = partitions.0.moves.moving().is_empty();
                    let done = || {
                        task::spawn_blocking(task::report_panic("log mover", move || worker.advance_moves()))
                    };
                    if !is_idle && done().await.unwrap_or(false) {
                        continue;
                    }
                    stop.run_until_cancelled(tokio::time::sleep(PAUSE)).await;
                }
            };
            task::spawn_essential("log mover", tasks.track_future(move_logs));
        }
    }

    /// Runs one step of every move. Returns true if any copy is still behind.
    pub(super) fn advance_moves(&self) -> bool {
        let moving: Vec<(Key, Move)> =
            self.0.moves.moving().iter().map(|(key, it)| (*key, it.clone())).collect();
        let mut has_more = false;
        for (key, Move { partition, is_reported }) in moving {
            let Some(target) = partition.future_dir() else {
                self.0.moves.moving().remove(&key);
                continue;
            };
            if self.0.moves.throttle.is_exceeded() || target.health.check_write().is_err() {
                continue;
            }
            if partition.is_future_closed() {
                self.move_failed(&partition, &StorageError::Closed { path: target.path.clone() });
                continue;
            }
            let stepped = partition.copy_some().and_then(|step| match step {
                Step::Copied(bytes) => {
                    self.0.moves.throttle.record(bytes);
                    has_more = true;
                    Ok(())
                }
                Step::CaughtUp(bytes) => {
                    self.0.moves.throttle.record(bytes);
                    self.complete_move(&partition, &target, is_reported)
                }
                Step::Idle => Ok(()),
            });
            if let Err(error) = stepped {
                self.move_failed(&partition, &error);
            }
        }
        has_more
    }

    /// Reports a caught-up copy to the controller. Once the metadata shows the target directory, replaces the log with the copy.
    fn complete_move(
        &self,
        partition: &Arc<Partition>,
        target: &LogDir,
        is_reported: bool,
    ) -> Result<(), StorageError> {
        let key = (partition.topic_id, partition.index);
        let image = self.0.hosted.load().image.clone();
        let assigned = image.partition(&partition.topic, partition.index);
        if assigned.and_then(|assigned| assigned.directory(self.0.node_id)) != Some(target.id) {
            if !is_reported {
                // Sync the target directory before it is reported. Otherwise, a log that moved out of the target earlier could
                // reappear there after a power loss.
                self.0.disk.sync_dir(&target.path).map_err(|source| StorageError::Io {
                    action: "sync directory",
                    path: target.path.clone(),
                    source,
                })?;
            }
            if !is_reported && let Some(moving) = self.0.moves.moving().get_mut(&key) {
                moving.is_reported = true;
                self.0.assignments.submit(key, target.id);
            }
            return Ok(());
        }
        let renamed = partition.key.deleted_dir_name(Uuid::new_v4());
        let _changes = self.0.lock_changes();
        if partition.future_dir().is_none_or(|dir| !std::ptr::eq(&*dir, target)) {
            return Ok(());
        }
        // After a crash, the checkpoint lines must describe the copy and not an earlier log with the same name.
        target.checkpoints().update(&File::ALL, partition);
        target.checkpoints().set(File::RecoveryPoints, &partition.key, Offset::ZERO);
        target.write_checkpoints(&*self.0.disk, &File::ALL)?;
        let Some(former) = partition.promote(&self.0.disk, &renamed)? else { return Ok(()) };
        former.checkpoints().remove(&partition.key);
        self.0.moves.moving().remove(&key);
        former.decrement_log_count();
        self.0.pending_deletes.add(former.path.join(renamed), partition.file_delete_delay_ms());
        let (from, to) = (former.path.display(), target.path.display());
        tracing::info!(topic = %partition.topic, partition = partition.index.0, %from, %to, "replica moved");
        self.0.write_checkpoints(&self.0.hosted.load(), &File::ALL)
    }

    /// Handles a failed move step. A transient failure is retried in the next step; any other failure cancels the move.
    fn move_failed(&self, partition: &Partition, error: &StorageError) {
        let path = match error {
            StorageError::Io { path, .. } => path.as_path(),
            _ => Path::new(""),
        };
        let dir = self.dirs().iter().find(|dir| path.starts_with(&dir.path));
        if let Some(dir) = dir {
            dir.health.report(error);
        }
        if partition.future_dir().is_some() && (!error.is_transient() || partition.is_future_closed()) {
            tracing::error!(topic = %partition.topic, partition = partition.index.0, %error, "cancelling the move to another log directory");
            let _changes = self.0.lock_changes();
            self.0.cancel_move(partition);
        }
    }
}

impl Inner {
    fn move_to(&self, partition: &Arc<Partition>, dir: &Arc<LogDir>) -> Result<(), ErrorCode> {
        let target = partition.future_dir();
        if target.as_ref().is_some_and(|target| Arc::ptr_eq(target, dir)) {
            return Ok(());
        }
        self.cancel_move(partition);
        if partition.is_in(dir) {
            return Ok(());
        }
        if self.dirs.all().iter().any(|dir| !dir.is_online()) {
            return Err(ErrorCode::KafkaStorageError);
        }
        let path = dir.path.join(future_dir_name(&partition.key.to_string(), Uuid::new_v4()));
        self.begin_move(partition, dir, &path).map_err(|error| {
            if !dir.health.report(&error) {
                tracing::error!(topic = %partition.topic, partition = partition.index.0, %error, "cannot start the move to another log directory");
            }
            ErrorCode::KafkaStorageError
        })
    }

    fn begin_move(
        &self,
        partition: &Arc<Partition>,
        dir: &Arc<LogDir>,
        path: &Path,
    ) -> Result<(), StorageError> {
        let begun = partition.begin_move(&self.disk, dir, path);
        begun.inspect_err(|_| self.delete_copy(&partition.key, dir, path, 0))?;
        dir.increment_log_count();
        let moving = Move { partition: partition.clone(), is_reported: false };
        self.moves.moving().insert((partition.topic_id, partition.index), moving);
        Ok(())
    }

    /// Cancels a move and deletes the copy. If the target was already reported, reports the log's current directory again.
    pub(super) fn cancel_move(&self, partition: &Partition) {
        let key = (partition.topic_id, partition.index);
        let moving = self.moves.moving().remove(&key);
        partition.end_move(|dir, path| {
            dir.decrement_log_count();
            dir.checkpoints().remove(&partition.key);
            if dir.is_online() {
                self.delete_copy(&partition.key, dir, path, partition.file_delete_delay_ms());
            }
        });
        if moving.is_some_and(|moving| moving.is_reported) {
            self.assignments.submit(key, partition.dir().id);
        }
    }

    /// Deletes a copy. If the rename fails, the copy is removed under its current name. That is safe because the name is unique.
    fn delete_copy(&self, key: &PartitionKey, dir: &LogDir, path: &Path, delay_ms: i64) {
        let renamed = dir.path.join(key.deleted_dir_name(Uuid::new_v4()));
        match self.disk.rename(path, &renamed) {
            Ok(()) => self.pending_deletes.add(renamed, delay_ms),
            Err(_) => {
                dir.has_stale_copy.store(true, Ordering::Relaxed);
                self.pending_deletes.add(path.to_owned(), 0);
            }
        }
    }

    /// Resumes the moves whose copies were found at startup.
    pub(super) fn resume_moves(&self, hosted: &HostedPartitions) {
        for dir in self.dirs.online() {
            for (key, path) in dir.take_futures() {
                let topic = hosted.by_name.get(key.topic.as_str());
                let partition = topic.and_then(|topic| topic.get(&key.index));
                let is_copy = |partition: &&Arc<Partition>| self.is_copy(partition, dir, &path);
                match partition.filter(is_copy) {
                    Some(partition) => self.resume_move(partition, dir, path),
                    None if self.may_be_only_copy(hosted, &key, &path) => {
                        dir.has_stale_copy.store(true, Ordering::Relaxed)
                    }
                    None => self.delete_copy(&key, dir, &path, 0),
                }
            }
        }
    }

    /// Whether the future log at `path` may hold the only data of a replica: the replica is assigned to this broker, but its log
    /// is not open.
    fn may_be_only_copy(&self, hosted: &HostedPartitions, key: &PartitionKey, path: &Path) -> bool {
        let Some(topic) = hosted.image.topic(&key.topic) else { return false };
        let is_open = hosted.by_id.get(&topic.id).is_some_and(|it| it.contains_key(&key.index));
        let has_same_topic_id =
            || dir::read_topic_id(&*self.disk, path).map_or(true, |id| id == Some(topic.id));
        !is_open && self.assignment(&hosted.image, &(topic.id, key.index)).is_some() && has_same_topic_id()
    }

    fn is_copy(&self, partition: &Arc<Partition>, dir: &LogDir, path: &Path) -> bool {
        let topic_id = dir::read_topic_id(&*self.disk, path).ok().flatten();
        topic_id == Some(partition.topic_id) && !partition.is_in(dir) && partition.future_dir().is_none()
    }

    fn resume_move(&self, partition: &Arc<Partition>, dir: &Arc<LogDir>, found: PathBuf) {
        let is_consistent = dir.closed_all_logs && partition.dir().closed_all_logs;
        let mut path = found;
        if !is_consistent {
            // After a crash, the copy may no longer be a prefix of the log.
            self.delete_copy(&partition.key, dir, &path, 0);
            path = dir.path.join(future_dir_name(&partition.key.to_string(), Uuid::new_v4()));
        }
        if let Err(error) = self.begin_move(partition, dir, &path) {
            dir.health.report(&error);
            tracing::error!(topic = %partition.topic, partition = partition.index.0, %error, "cannot resume the move; the log stays in its directory");
        }
    }
}
