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
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::{ErrorCode, PartitionIndex, Uuid};
use milena_storage::Doubt;
use milena_storage::{PartitionKey, StorageError, dir};
use milena_sync::Mutex;

use super::stalls::run_unless_stalled;
use super::{HostedPartitions, Inner, LogDir, Partitions};
use crate::replica::log_dir::absolute;
use crate::replica::partition::{LogCopy, Partition, future_dir_name};
use crate::replica::throttle::Throttle;
use crate::rpc::update_queue::Key;

mod mover;

/// Maximum number of preferred directories stored for replicas that are not on this broker yet.
const PREFERRED_DIRS_MAX: usize = 10_000;
/// Maximum length of a directory name, in bytes.
const DIR_NAME_BYTES_MAX: usize = 255;

/// The moves in progress.
pub(super) struct Moves {
    moving: Mutex<BTreeMap<Key, Move>>,
    /// The requested directories of replicas that are not on this broker yet.
    preferred_dirs: Mutex<BTreeMap<PartitionKey, Arc<LogDir>>>,
    throttle: Throttle,
}

struct Move {
    partition: Arc<Partition>,
    /// True if the target directory may have been reported to the controller.
    is_reported: bool,
}

impl Moves {
    pub(super) fn new(throttle: Throttle) -> Self {
        Self { moving: Mutex::default(), preferred_dirs: Mutex::default(), throttle }
    }

    pub(super) fn prefer_dir(&self, key: PartitionKey, dir: &Arc<LogDir>) {
        let mut preferred_dirs = self.preferred_dirs.lock();
        if preferred_dirs.len() < PREFERRED_DIRS_MAX || preferred_dirs.contains_key(&key) {
            preferred_dirs.insert(key, dir.clone());
        }
    }

    /// Removes and returns the preferred directory of a replica, if that directory is online and not stalled.
    pub(super) fn take_preferred_dir(&self, key: &PartitionKey) -> Option<Arc<LogDir>> {
        self.preferred_dirs.lock().remove(key).filter(|dir| dir.health.check_read().is_ok())
    }

    /// Returns true if the target directory of a move may have been reported to the controller. `is_stored` is true if the
    /// metadata already assigns the replica to the target directory.
    pub(super) fn has_reported(&self, key: &Key, is_stored: bool) -> bool {
        self.moving.lock().get_mut(key).is_some_and(|moving| {
            moving.is_reported |= is_stored;
            moving.is_reported
        })
    }

    /// Returns the partitions that are being moved.
    pub(super) fn partitions(&self) -> Vec<Arc<Partition>> {
        self.moving.lock().values().map(|it| it.partition.clone()).collect()
    }
}

impl Partitions {
    /// Runs [`Partitions::move_replica`], unless the replica's directory or the target stalls.
    pub(crate) async fn request_move(
        &self,
        topic: &str,
        index: PartitionIndex,
        path: &str,
    ) -> Result<(), ErrorCode> {
        // The rejection of an unknown directory does not block.
        let Some(target) = self.dir_at(path) else { return self.move_replica(topic, index, path) };
        let source = self.by_name(topic, index).map_or_else(|_| target.clone(), |partition| partition.dir());
        let (partitions, topic, path) = (self.clone(), topic.to_owned(), path.to_owned());
        let begin = move || partitions.move_replica(&topic, index, &path);
        let begun = run_unless_stalled("log mover", [source, target.clone()], begin).await;
        begun.unwrap_or(Err(ErrorCode::KafkaStorageError))
    }

    fn dir_at(&self, path: &str) -> Option<&Arc<LogDir>> {
        self.dirs().iter().find(|dir| absolute(&dir.path) == Path::new(path))
    }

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
        let dir = self.dir_at(path).ok_or(ErrorCode::LogDirNotFound)?;
        dir.health.check_read()?;
        if self.cordoned().contains(&dir.id) {
            return Err(ErrorCode::InvalidReplicaAssignment);
        }
        let changes = self.0.changes.lock();
        match self.by_name(topic, index) {
            Ok(partition) => {
                self.0.moves.preferred_dirs.lock().remove(&key);
                drop(changes);
                self.0.move_to(&partition, dir)
            }
            Err(ErrorCode::KafkaStorageError) => Err(ErrorCode::KafkaStorageError),
            Err(_) => {
                self.0.moves.prefer_dir(key, dir);
                Err(ErrorCode::ReplicaNotAvailable)
            }
        }
    }
}

impl Inner {
    fn move_to(&self, partition: &Arc<Partition>, dir: &Arc<LogDir>) -> Result<(), ErrorCode> {
        let target = partition.future_dir();
        if target.as_ref().is_some_and(|target| Arc::ptr_eq(target, dir)) {
            return Ok(());
        }
        self.while_hosted(partition, || self.cancel_move(partition)).ok_or(ErrorCode::ReplicaNotAvailable)?;
        if partition.is_in(dir) {
            return Ok(());
        }
        if self.dirs.all().iter().any(|dir| !dir.is_online()) {
            return Err(ErrorCode::KafkaStorageError);
        }
        let path = dir.path.join(future_dir_name(&partition.name().to_string(), Uuid::new_v4()));
        let copy = self.open_copy(partition, dir, &path).map_err(|error| {
            if !dir.health.report(&error) {
                tracing::error!(topic = %partition.topic(), partition = partition.index().0, %error, "cannot start the move to another log directory");
            }
            ErrorCode::KafkaStorageError
        })?;
        let begun = self.while_hosted(partition, || {
            let is_valid = dir.is_online()
                && partition.future_dir().is_none()
                && !partition.is_in(dir)
                && !copy.starts_after(partition);
            is_valid.then(|| self.begin_move(partition, dir, copy))
        });
        begun.flatten().ok_or_else(|| {
            self.delete_copy(partition.name(), dir, &path, 0);
            ErrorCode::ReplicaNotAvailable
        })
    }

    /// Runs `work` while the log cannot be deleted, truncated or moved. Returns `None` if it has just been deleted or moved.
    fn while_hosted<T>(&self, partition: &Partition, work: impl FnOnce() -> T) -> Option<T> {
        let dir = partition.dir();
        let _locks = (dir.changes.lock(), dir.truncations.lock());
        let is_hosted = self.hosted.load().has_in(&dir, partition);
        is_hosted.then(work)
    }

    fn open_copy(
        &self,
        partition: &Partition,
        dir: &Arc<LogDir>,
        path: &Path,
    ) -> Result<LogCopy, StorageError> {
        LogCopy::open(partition, &self.disk, dir, path)
            .inspect_err(|_| self.delete_copy(partition.name(), dir, path, 0))
    }

    fn begin_move(&self, partition: &Arc<Partition>, dir: &LogDir, copy: LogCopy) {
        partition.begin_move(copy);
        dir.increment_log_count();
        let moving = Move { partition: partition.clone(), is_reported: false };
        self.moves.moving.lock().insert(partition.id(), moving);
    }

    /// Cancels a move and deletes the copy. If the target was already reported, reports the log's current directory again.
    pub(super) fn cancel_move(&self, partition: &Partition) {
        let key = partition.id();
        let moving = self.moves.moving.lock().remove(&key);
        partition.end_move(|dir, path, is_usable| {
            dir.decrement_log_count();
            if is_usable {
                self.delete_copy(partition.name(), dir, path, partition.config().file_delete_delay_ms);
            } else if dir.is_online() {
                dir.has_stale_copy.store(true, Ordering::Relaxed);
                self.pending_deletes.add(path.to_owned(), 0);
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
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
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
        topic_id == Some(partition.topic_id()) && !partition.is_in(dir) && partition.future_dir().is_none()
    }

    fn resume_move(&self, partition: &Arc<Partition>, dir: &Arc<LogDir>, found: PathBuf) {
        let is_consistent = [dir, &partition.dir()]
            .iter()
            .all(|it| it.evidence.has_closed_all_logs() && it.doubt() == Doubt::None);
        let mut path = found;
        if !is_consistent {
            // After a crash, the copy may no longer be a prefix of the log.
            self.delete_copy(partition.name(), dir, &path, 0);
            path = dir.path.join(future_dir_name(&partition.name().to_string(), Uuid::new_v4()));
        }
        let opened = self.open_copy(partition, dir, &path);
        if let Err(error) = opened.map(|copy| self.begin_move(partition, dir, copy)) {
            dir.health.report(&error);
            tracing::error!(topic = %partition.topic(), partition = partition.index().0, %error, "cannot resume the move; the log stays in its directory");
        }
    }
}
