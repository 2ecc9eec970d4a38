//! Deletes records at the start of a partition (retention and DeleteRecords) and removes the files of deleted segments.
//! [`retention::decide`] chooses the segments that expire.

use milena_core::retention::{self, DiskState, Expiry, Limits, LogState, RemoteRecords};
use milena_protocol::{ErrorCode, LeaderEpoch, Offset};
use milena_storage::Log;

use super::tier::{RemotePart, remote_part};
use super::{DeferredProducers, Failure, Partition};
use crate::runtime::clock::now;

/// Applies the decisions of [`retention::decide`] to a partition.
pub(super) struct Retention<'a>(pub(super) &'a Partition);

impl Retention<'_> {
    fn delete_expired(&self, limits: Limits, kept_from: Offset) -> Result<usize, Failure> {
        let (log, limit) = (self.state(self.0.high_watermark().min(kept_from)), self.0.retention_limit());
        let Some(expiry) = self.expiry(limits, LogState { uploads: limit.uploads(), ..log })? else {
            return Ok(0);
        };
        limit.record_deletion(expiry);
        let segments = self.0.change_log(|log| log.delete_below(expiry.end))?;
        if segments > 0 {
            let start = self.0.log().start_offset().0;
            tracing::info!(topic = %self.0.topic, partition = self.0.index.0, segments, start, reason = ?expiry.reason, "deleted old segments");
        }
        Ok(segments)
    }

    /// Returns the facts by which segments can be deleted without a listing of the bucket. Blocks.
    fn state(&self, deletable_end: Offset) -> LogState {
        let (config, log) = (self.0.config.load(), self.0.log());
        let remote = (!remote_part(&log).is_empty()).then(|| RemoteRecords {
            timestamp: self
                .0
                .progress()
                .is_leader
                .then(|| self.0.read_log(Log::remote_timestamp).ok()?)
                .flatten(),
            are_tiered: config.remote_storage_enable,
        });
        let needs_disk = config.restored_at.is_some() || self.0.retention_limit().is_enabled();
        let disk = if needs_disk { self.disk_state() } else { DiskState::HasSpace };
        LogState { start: log.start_offset(), deletable_end, remote, uploads: None, disk }
    }

    /// Blocks.
    pub(super) fn disk_state(&self) -> DiskState {
        if self.0.dir().health.is_full() {
            return DiskState::Full;
        }
        self.0
            .log()
            .space()
            .map_or(DiskState::HasSpace, |it| DiskState::from_space(it.usable_bytes, it.total_bytes))
    }

    /// The caller holds the directory lock, so that the log is not truncated.
    pub(super) fn expiry(&self, limits: Limits, state: LogState) -> Result<Option<Expiry>, Failure> {
        let now = now();
        let segments =
            self.0.change_log(|log| log.inspect_segments(limits.cutoff(now, state), limits.bytes_max))?;
        Ok(retention::decide(now, &segments, limits, state))
    }

    /// Rolls if all records have expired, because the active segment cannot be deleted. The caller holds the directory lock.
    pub(super) fn roll_if_expired(&self, limits: Limits, state: LogState) -> Result<(), Failure> {
        let Some(Expiry { end, .. }) = self.expiry(limits, state)? else { return Ok(()) };
        let _writes = self.0.lock_writes();
        self.0.change_log(|log| log.roll_at(end, now(), &DeferredProducers::new(self.0)))
    }
}

impl Partition {
    /// Deletes the segments that the topic's retention no longer keeps, and returns their number.
    pub(crate) fn clean(&self) -> Result<usize, Failure> {
        if !self.config.load().cleanup_delete && remote_part(&self.log()).is_empty() {
            return Ok(0);
        }
        let deleted = self.with_dir_lock(|| {
            RemotePart(self).discard_unless_tiered()?;
            let config = self.config.load();
            if !config.cleanup_delete {
                return Ok(0);
            }
            let (retention, limits) = (Retention(self), Limits::total(&config));
            let rolled = retention.roll_if_expired(limits, retention.state(self.high_watermark()));
            let (kept_from, flushed) = self.prepare_deletion(|| self.flush_if_old());
            let deleted = retention.delete_expired(limits, kept_from);
            self.publish(&self.lock());
            rolled.and(flushed).and(deleted)
        })?;
        Ok(deleted.unwrap_or(0))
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
        let side_files = self.with_dir_lock(|| {
            self.change_log(|log| {
                if is_full { log.sweep_now() } else { log.sweep(now()) }.and_then(|()| log.remove_replaced())
            })
        })?;
        for (side_file, differs) in side_files.into_iter().flatten() {
            match differs {
                true => {
                    tracing::error!(partition = %self.name(), ?side_file, "truncated committed records that the leader lacks")
                }
                false => {
                    tracing::info!(partition = %self.name(), ?side_file, "kept an old segment whose offsets are now only in the bucket")
                }
            }
        }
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
