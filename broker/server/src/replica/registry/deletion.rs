//! Deletion of the records at the start of logs, and of whole logs.
//!
//! The directory of a deleted log is renamed immediately and removed after `file.delete.delay.ms`. Both steps are retried until
//! they succeed. A retried rename checks the topic id first, because the name may belong to another log by then.
//!
//! A checkpoint line without a directory means that a log is lost, and the line has no topic id. If a full disk prevents the removal
//! of a deleted topic's line, its directory therefore keeps its name and its topic id. Only the other files are removed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_core::config::broker::log;
use milena_protocol::{ErrorCode, Offset, Timestamp, TopicId, Uuid};
use milena_storage::{PartitionKey, StorageError, dir};
use milena_sync::Mutex;

use super::{Inner, LogDir, Partitions};
use crate::replica::log_dir::File;
use crate::replica::partition::Partition;
use crate::runtime::clock::now;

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
        self.renamed.lock().push((Timestamp(now().0.saturating_add(delay_ms)), path));
    }

    pub(super) fn has_logs_in(&self, dir: &LogDir) -> bool {
        self.renamed.lock().iter().any(|(_, path)| path.parent() == Some(&*dir.path))
    }

    pub(super) fn has_renames_in(&self, dir: &LogDir) -> bool {
        self.pending_renames.lock().iter().any(|log| log.log_dir == dir.path)
    }

    /// Adds a deleted log whose directory has not been renamed yet.
    pub(super) fn add_pending_rename(&self, log_dir: &Path, key: PartitionKey, topic_id: TopicId) {
        self.pending_renames.lock().push(PendingRename { log_dir: log_dir.to_owned(), key, topic_id });
    }
}

/// A planned new log start offset of a partition.
#[derive(Clone)]
pub(crate) struct NewStart {
    pub(crate) partition: Arc<Partition>,
    pub(crate) offset: Offset,
}

impl Partitions {
    /// Removes the deleted logs of `dir` that have waited for `file.delete.delay.ms`, or all if it is full. Blocks.
    pub(super) fn sweep_logs_in(&self, dir: &LogDir) {
        if self.0.pending_deletes.has_renames_in(dir) {
            let _changes = dir.changes.lock();
            self.0.rename_deleted(dir);
        }
        let now = if dir.health.is_full() { Timestamp(i64::MAX) } else { now() };
        let is_due =
            |(due, path): &mut (Timestamp, PathBuf)| *due <= now && path.parent() == Some(&*dir.path);
        let due: Vec<_> = self.0.pending_deletes.renamed.lock().extract_if(.., is_due).collect();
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
        // The first write in a directory stores the offsets of all these partitions.
        let store = |moved: Result<(Offset, Arc<Partition>), ErrorCode>| {
            let (start, partition) = moved?;
            let written = self.write_checkpoint_for(&partition, File::StartOffsets);
            written.map(|()| start).map_err(|_| ErrorCode::KafkaStorageError)
        };
        moved.into_iter().map(store).collect()
    }
}

impl Inner {
    /// Returns the delay for a deleted log whose topic configuration is no longer known.
    pub(super) fn delete_delay_ms(&self) -> i64 {
        self.live.current().long(&log::LOG_SEGMENT_DELETE_DELAY_MS)
    }

    /// Deletes the logs in `dir` of partitions that are no longer hosted. The caller must hold the directory's `changes` lock.
    pub(super) fn delete(&self, dir: &LogDir, mut removed: Vec<Arc<Partition>>) {
        debug_assert!(dir.changes.is_locked(), "the caller holds the directory's `changes` lock");
        removed.retain(|partition| partition.is_in(dir));
        removed.iter().for_each(|partition| dir.checkpoints().remove(partition.name()));
        let keeps_names = !removed.is_empty() && !self.release_names(dir);
        for partition in &removed {
            self.cancel_move(partition);
            dir.activity.add(partition.id());
            dir.decrement_log_count();
            let renamed = dir.path.join(partition.name().deleted_dir_name(Uuid::new_v4()));
            match partition.retire(|path| (!keeps_names).then(|| self.disk.rename(path, &renamed))) {
                Some(Ok(())) => {
                    self.pending_deletes.add(renamed, partition.config().file_delete_delay_ms);
                    continue;
                }
                Some(Err(error)) => {
                    tracing::error!(path = %renamed.display(), %error, "cannot rename deleted log; retrying");
                }
                None => {}
            }
            self.pending_deletes.add_pending_rename(
                &dir.path,
                partition.name().clone(),
                partition.topic_id(),
            );
        }
    }

    /// Stores the removal of checkpoint lines. Returns false if the directories of their logs must keep their names for now.
    ///
    /// They never do with several log directories, because the old directory would hide the loss of the next log in another one.
    /// If all are full, a restart can therefore report that log as lost although it was never created. Other errors are safe,
    /// because a log is created only after the old lines are removed from disk.
    pub(super) fn release_names(&self, dir: &LogDir) -> bool {
        let is_due = dir.checkpoints().has_lowered(File::HighWatermarks);
        let written =
            if is_due { dir.write_checkpoints(&*self.disk, &[File::HighWatermarks]) } else { Ok(()) };
        self.dirs.all().len() > 1 || !written.is_err_and(|error| error.is_full())
    }

    /// Retries renaming the deleted logs of `dir`. The caller must hold the directory's `changes` lock.
    pub(super) fn rename_deleted(&self, dir: &LogDir) {
        debug_assert!(dir.changes.is_locked(), "the caller holds the directory's `changes` lock");
        let changes = self.changes.lock();
        let (hosted, pending) = (self.hosted.load_full(), &self.pending_deletes.pending_renames);
        let mut logs: Vec<_> = pending.lock().extract_if(.., |log| log.log_dir == dir.path).collect();
        drop(changes);
        // Skip a replica that was assigned to this broker again, because the new replica uses the existing log.
        let is_deleted =
            |log: &PendingRename| self.assignment(&hosted.image, &(log.topic_id, log.key.index)).is_none();
        // The log of an existing topic is never emptied in place, because it could be assigned to this broker again.
        let has_no_topic = |log: &PendingRename| hosted.image.topic_by_id(log.topic_id).is_none();
        let keeps_names = !logs.is_empty() && !self.release_names(dir);
        // Postpone the rename while a log with the same name is being opened. That log can replace the directory at any moment.
        let must_retry = |log: &PendingRename| {
            self.is_opening(&log.key)
                || !self.rename_if_same(log, keeps_names && has_no_topic(log)).unwrap_or(false)
        };
        logs.retain(|log| dir.is_online() && is_deleted(log) && must_retry(log));
        pending.lock().append(&mut logs);
    }

    /// Returns false if the log was only emptied, and must be renamed later.
    fn rename_if_same(&self, log: &PendingRename, keeps_name: bool) -> Result<bool, StorageError> {
        let path = log.log_dir.join(log.key.to_string());
        if dir::read_topic_id(&*self.disk, &path)? == Some(log.topic_id) {
            if keeps_name {
                return dir::remove_all_but_topic_id(&*self.disk, &path).map(|()| false);
            }
            let renamed = log.log_dir.join(log.key.deleted_dir_name(Uuid::new_v4()));
            self.disk.rename(&path, &renamed).map_err(|source| StorageError::Io {
                action: "rename",
                path,
                source,
            })?;
            self.pending_deletes.add(renamed, self.delete_delay_ms());
        }
        Ok(true)
    }
}
