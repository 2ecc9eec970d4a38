//! Deletion of the records at the start of logs, and of whole logs.
//!
//! The directory of a deleted log is renamed immediately and removed after `file.delete.delay.ms`. Both steps are retried until
//! they succeed. A retried rename checks the topic id first, because the name may belong to another log by then.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use milena_core::metadata::MetadataImage;
use milena_protocol::{ErrorCode, Offset, Timestamp, TopicId, Uuid};
use milena_storage::{PartitionKey, StorageError, dir};

use super::checkpoints::File;
use super::{Inner, Partitions};
use crate::replica::partition::{Partition, now};

/// The pause before a failed removal is retried.
const RETRY_MS: i64 = 10_000;

/// The deleted logs that are still on disk. After a restart, they are recognized by their directory names.
#[derive(Debug, Default)]
pub(super) struct PendingDeletes {
    /// Renamed directories, and the time at which each may be removed.
    renamed: Mutex<Vec<(Timestamp, PathBuf)>>,
    pending_renames: Mutex<Vec<PendingRename>>,
}

#[derive(Debug)]
struct PendingRename {
    log_dir: PathBuf,
    key: PartitionKey,
    topic_id: TopicId,
}

impl PendingDeletes {
    pub(super) fn add(&self, path: PathBuf, delay_ms: i64) {
        lock(&self.renamed).push((Timestamp(now().0.saturating_add(delay_ms)), path));
    }

    /// Adds a deleted log whose directory has not been renamed yet.
    pub(super) fn add_pending_rename(&self, log_dir: &Path, key: PartitionKey, topic_id: TopicId) {
        lock(&self.pending_renames).push(PendingRename { log_dir: log_dir.to_owned(), key, topic_id });
    }
}

/// A planned new log start offset of a partition.
#[derive(Clone)]
pub(crate) struct NewStart {
    pub(crate) partition: Arc<Partition>,
    pub(crate) offset: Offset,
}

impl Partitions {
    /// Removes the deleted logs that have waited for `file.delete.delay.ms`. Blocks.
    pub(super) fn sweep_logs(&self) {
        if !lock(&self.0.pending_deletes.pending_renames).is_empty() {
            let _changes = self.0.lock_changes();
            self.0.rename_deleted(&self.0.hosted.load().image);
        }
        let due: Vec<_> =
            lock(&self.0.pending_deletes.renamed).extract_if(.., |(due, _)| *due <= now()).collect();
        for (_, path) in due {
            match self.0.disk.remove_dir_all(&path) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    tracing::warn!(path = %path.display(), %error, "cannot remove deleted log; retrying later");
                    self.0.pending_deletes.add(path, RETRY_MS);
                }
                _ => {}
            }
        }
    }

    /// Moves log start offsets and makes them durable. Returns one log start offset or error for each plan. Blocks.
    pub(crate) fn move_starts(
        &self,
        plans: Vec<Result<NewStart, ErrorCode>>,
    ) -> Vec<Result<Offset, ErrorCode>> {
        let move_start = |plan: Result<NewStart, ErrorCode>| {
            let NewStart { partition, offset } = plan?;
            Ok((partition.move_start(offset)?, partition))
        };
        let moved: Vec<Result<_, ErrorCode>> = plans.into_iter().map(move_start).collect();
        let _changes = self.0.lock_changes();
        let is_moved_in = |dir| moved.iter().flatten().any(|(_, partition)| partition.is_in(dir));
        let write = |dir| self.0.write_checkpoints_in(dir, &self.0.hosted.load(), &[File::StartOffsets]);
        let failed: Vec<_> =
            self.dirs().iter().filter(|dir| is_moved_in(dir) && write(dir).is_err()).collect();
        let result = |moved: &Result<(Offset, Arc<Partition>), ErrorCode>| match moved {
            Ok((_, partition)) if failed.iter().any(|dir| partition.is_in(dir)) => {
                Err(ErrorCode::KafkaStorageError)
            }
            Ok((start, _)) => Ok(*start),
            Err(code) => Err(*code),
        };
        moved.iter().map(result).collect()
    }
}

impl Inner {
    /// Deletes the logs of partitions that are no longer on this broker. The caller must hold the `changes` lock.
    pub(super) fn delete(&self, removed: &[Arc<Partition>]) {
        removed.iter().for_each(|partition| partition.dir().checkpoints().remove(&partition.key));
        for dir in self.dirs.online().filter(|dir| removed.iter().any(|partition| partition.is_in(dir))) {
            // Continue after an error: on a full disk, this write succeeds only after the deletion has freed space. Continuing is
            // safe, because a new log with the same name is created only after the old checkpoint lines are removed from disk.
            dir.write_checkpoints(&*self.disk, &File::ALL).ok();
        }
        for partition in removed {
            self.cancel_move(partition);
            let dir = partition.dir();
            dir.decrement_log_count();
            let renamed = dir.path.join(partition.key.deleted_dir_name(Uuid::new_v4()));
            match partition.retire(|path| self.disk.rename(path, &renamed)) {
                Ok(()) => self.pending_deletes.add(renamed, partition.file_delete_delay_ms()),
                Err(error) => {
                    tracing::error!(path = %renamed.display(), %error, "cannot rename deleted log; retrying");
                    self.pending_deletes.add_pending_rename(
                        &dir.path,
                        partition.key.clone(),
                        partition.topic_id,
                    );
                }
            }
        }
    }

    /// Retries renaming the directories of deleted logs. The caller must hold the `changes` lock.
    pub(super) fn rename_deleted(&self, image: &MetadataImage) {
        let is_online = |log: &PendingRename| self.dirs.online().any(|dir| dir.path == log.log_dir);
        // Skip a replica that was assigned to this broker again, because the new replica uses the existing log.
        let is_deleted =
            |log: &PendingRename| self.assignment(image, &(log.topic_id, log.key.index)).is_none();
        // Postpone the rename while a log with the same name is being opened. That log can replace the directory at any moment.
        let must_retry = |log: &PendingRename| self.is_opening(&log.key) || self.rename_if_same(log).is_err();
        lock(&self.pending_deletes.pending_renames)
            .retain(|log| is_online(log) && is_deleted(log) && must_retry(log));
    }

    fn rename_if_same(&self, log: &PendingRename) -> Result<(), StorageError> {
        let path = log.log_dir.join(log.key.to_string());
        if dir::read_topic_id(&*self.disk, &path)? == Some(log.topic_id) {
            let renamed = log.log_dir.join(log.key.deleted_dir_name(Uuid::new_v4()));
            self.disk.rename(&path, &renamed).map_err(|source| StorageError::Io {
                action: "rename",
                path,
                source,
            })?;
            self.pending_deletes.add(renamed, 0);
        }
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
