//! Deletes records at the start of a partition (retention and DeleteRecords) and removes the files of deleted segments.

use milena_core::config::effective::TopicConfig;
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp};
use milena_storage::{Log, Retention};

use super::retention_limit::is_nearly_full;
use super::tier::{RemotePart, remote_part};
use super::{DeferredProducers, Failure, Partition};
use crate::runtime::clock::now;

/// Retention by time pauses this long after a restore, so that the records of an old backup do not expire at once.
const RESTORE_PAUSE_MS: i64 = 24 * 60 * 60 * 1_000;

impl Partition {
    /// Deletes the segments that the topic's retention no longer keeps, and returns their number.
    pub(crate) fn clean(&self) -> Result<usize, Failure> {
        if !self.config.load().cleanup_delete && remote_part(&self.log()).is_empty() {
            return Ok(0);
        }
        let deleted = self.with_dir_lock(|| {
            RemotePart(self).discard_unless_tiered()?;
            let (config, now) = (self.config.load(), now());
            if !config.cleanup_delete {
                return Ok(0);
            }
            let retention = self.segment_retention(&config, now);
            let rolled = self.roll_if_expired(now, retention, self.high_watermark());
            let (kept_from, flushed) = self.prepare_deletion(|| self.flush_if_old());
            let limit = self.retention_limit().deletable_end(now, retention);
            let deleted = limit.and_then(|limit| {
                self.change_log(|log| log.delete_old(now, retention, limit.min(kept_from)))
            });
            self.publish(&self.lock());
            rolled.and(flushed).and(deleted)
        })?;
        Ok(deleted.unwrap_or(0))
    }

    /// Returns the limits by which local segments can be deleted without a listing of the bucket. Blocks.
    fn segment_retention(&self, config: &TopicConfig, now: Timestamp) -> Retention {
        let (dir, has_remote) = (self.dir(), !remote_part(&self.log()).is_empty());
        // All restored records have expired `retention.ms` after the restore. Only tiering adds newer ones to the remote part.
        let has_expired = config.restored_at.is_some_and(|at| now.ms_since(at) > config.retention_ms)
            && !(has_remote && config.remote_storage_enable);
        // Deleting a segment also discards the remote part, whose timestamps can be later.
        let is_old = |at| config.retention_ms >= 0 && now.ms_since(at) > config.retention_ms;
        let has_old_remote = || {
            self.progress().is_leader
                && self.read_log(Log::remote_timestamp).is_ok_and(|it| it.is_some_and(is_old))
        };
        let waits = has_remote && !has_old_remote() || is_paused(config, now);
        let ignores_age = waits && !(has_expired && (dir.health.is_full() || is_nearly_full(&self.log())));
        retention_of(if ignores_age { -1 } else { config.retention_ms }, config.retention_bytes)
    }

    /// Rolls if the log ends at or below `limit`, and all its records have expired. The caller holds the directory lock.
    pub(super) fn roll_if_expired(
        &self,
        now: Timestamp,
        retention: Retention,
        limit: Offset,
    ) -> Result<(), Failure> {
        let _writes = self.lock_writes();
        self.change_log(|log| log.roll_if_expired(now, retention, limit, &DeferredProducers::new(self)))
    }

    /// Runs `flush` to sync the producer snapshots, which keep the producer state of deleted batches. Returns the offset below
    /// which segments may be deleted, and the result of the flush.
    pub(super) fn prepare_deletion(
        &self,
        flush: impl FnOnce() -> Result<(), Failure>,
    ) -> (Offset, Result<(), Failure>) {
        debug_assert!(self.is_retired.is_locked(), "the caller holds the directory lock");
        // Read this offset before the flush. If a segment rolls concurrently, the flush does not sync the new producer snapshot.
        let active = self.log().active_base_offset();
        let flushed = flush();
        // On a full disk, delete even if the flush failed, because a flush cannot succeed until the deletion has freed space.
        let can_delete = flushed.is_ok() || self.dir().health.is_full();
        (if can_delete { active } else { active.min(self.recovery_point()) }, flushed)
    }

    /// Removes the files of deleted segments after `file.delete.delay.ms`, or at once if the disk is full.
    pub(crate) fn sweep(&self) -> Result<(), Failure> {
        let is_full = self.dir().health.is_full();
        self.with_dir_lock(|| {
            self.change_log(|log| if is_full { log.sweep_now() } else { log.sweep(now()) })
        })?;
        if self.producer_count() > 0 && self.log().lacks_snapshot() {
            // On a full disk, the producer snapshot fits only after these files are removed.
            self.checkpoint()?;
        }
        Ok(())
    }

    /// Returns the log start offset that results from deleting the records below `requested`. If `requested` is -1, uses the high
    /// watermark.
    pub(crate) fn plan_new_start(&self, requested: Offset) -> Result<Offset, ErrorCode> {
        let config = self.config.load();
        self.lock().plan_new_start(requested, config.cleanup_compact && !config.cleanup_delete)
    }

    /// Moves the log start offset up to `offset`, deletes the segments below, and returns the log start offset.
    pub(crate) fn move_start(&self, offset: Offset) -> Result<Offset, ErrorCode> {
        self.with_dir_lock(|| self.raise_start(offset))?.ok_or(ErrorCode::NotLeaderOrFollower)?;
        Ok(self.log().start_offset())
    }

    /// Like [`Partition::move_start`], for a caller that holds the directory lock.
    pub(super) fn raise_start(&self, offset: Offset) -> Result<(), ErrorCode> {
        // Check the offset again. If the log was truncated after `plan_new_start`, the records below `offset` may now be
        // uncommitted.
        if offset > self.high_watermark() {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        // The start offset moves even if the flush fails. Retention then deletes the segments below it.
        let (kept_from, _) = self.prepare_deletion(|| {
            let unsynced = self.recovery_point() + 1..=offset;
            let needs_flush = !unsynced.is_empty()
                && self.log().segments().iter().any(|it| unsynced.contains(&it.base_offset));
            if needs_flush { self.flush() } else { Ok(()) }
        });
        let moved = self.change_log(|log| log.advance_start_keeping(offset, kept_from));
        self.publish(&self.lock());
        Ok(moved?)
    }

    /// Runs `change` under the directory lock if the leader epoch is still `epoch`. Publishes the new state even if it fails.
    pub(super) fn change_in_epoch<T>(
        &self,
        epoch: LeaderEpoch,
        change: impl FnOnce() -> Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        let changed = self.with_dir_lock(|| {
            if self.progress().leader_epoch != epoch {
                return Err(ErrorCode::FencedLeaderEpoch);
            }
            let changed = change();
            self.publish(&self.lock());
            changed
        });
        changed?.ok_or(ErrorCode::NotLeaderOrFollower)
    }
}

fn is_paused(config: &TopicConfig, now: Timestamp) -> bool {
    config.restored_at.is_some_and(|at| now.ms_since(at) < RESTORE_PAUSE_MS)
}

pub(super) fn total_retention(config: &TopicConfig, now: Timestamp) -> Retention {
    retention_of(if is_paused(config, now) { -1 } else { config.retention_ms }, config.retention_bytes)
}

/// Converts the values of two retention keys. A negative value means no limit.
pub(super) fn retention_of(ms: i64, bytes: i64) -> Retention {
    Retention { age_ms_max: (ms >= 0).then_some(ms), bytes_max: u64::try_from(bytes).ok() }
}
