//! The follower side of a partition: appends the leader's batches unchanged and truncates records that the leader does not have.
//!
//! Only the fetchers ([`crate::replication::fetcher`]) call this module, and each call passes a leader epoch. The call changes
//! nothing if the replica has since become the leader or follows in another epoch.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_core::fetcher::truncation::{self, EpochEnd};
use milena_core::fetcher::{FetchedRecords, Position, StepError};
use milena_protocol::records::{BatchError, RecordBatch, batches};
use milena_protocol::{LeaderEpoch, Offset, Records};
use milena_storage::log::Resume;
use milena_storage::{AssignedBatch, Log, StorageError};
use tokio::sync::oneshot;

use super::append::WriteOptions;
use super::tier::remote_part;
use super::{Failure, Partition, producers};
use crate::replica::log_dir::Waiter;
use crate::runtime::clock::now;

/// Maximum number of offsets in a group of batches. One segment can span such a group and a gap of the same size before it.
pub(super) const GROUP_OFFSETS_MAX: i64 = (1 << 30) - 1;

/// The target of a log truncation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TruncationTarget {
    /// Truncate to the divergence offset, computed from this response of the leader.
    Diverged(EpochEnd),
    /// Truncate to this offset.
    At(Offset),
    /// Delete all records and restart the log at this offset.
    All(Offset),
    /// Truncate to the high watermark if the log has no leader epochs.
    ToHighWatermarkIfNoEpochs,
    /// Delete all local records, and continue at the end of a chunk in the bucket.
    Resume(Arc<Resume>),
}

impl Partition {
    /// Becomes a follower of the leader of `epoch` and notifies the waiting requests. Returns true if the leader changed. Blocks.
    pub(crate) fn follow(&self, epoch: LeaderEpoch, partition_epoch: i32) -> bool {
        let writes = self.lock_writes();
        let mut state = self.lock();
        let is_new_leader = state.follow(epoch, partition_epoch);
        self.publish(&state);
        drop((state, writes));
        if is_new_leader {
            // After a failure, `position` leaves out the unsynced records, and the next append repeats the sync.
            self.flush_if_due().ok();
        }
        is_new_leader
    }

    /// Whether this replica is throttled as follower. A member of the ISR never is, because producers wait for it.
    pub(crate) fn is_throttled_follower(&self) -> bool {
        !self.following.is_in_sync()
            && self.config.load().follower_replication_throttled_replicas.includes(self.index, self.node_id)
    }

    /// Returns the position to fetch from, which the leader treats as proof that the replica has the earlier records. This is the
    /// log end, unless uncommitted records still need a sync. Returns `None` if the log is closed, because a failed truncation
    /// may have changed only one of the offset and the epoch.
    pub(crate) fn position(&self) -> Option<Position> {
        let log = self.log();
        let end = log.end_offset();
        self.position_at(if self.is_sync_due() { log.durable_end().max(self.high_watermark()) } else { end })
    }

    /// Returns the log start offset to report, which the leader treats as proof that the earlier records stay deleted.
    pub(crate) fn stored_start(&self) -> Offset {
        self.log_start_offset().min(Offset(self.stored_start.load(Ordering::Acquire)))
    }

    pub(crate) fn set_stored_start(&self, start: Offset) {
        self.stored_start.store(start.min(self.log_start_offset()).0, Ordering::Release);
    }

    fn position_at(&self, offset: Offset) -> Option<Position> {
        let log = self.log();
        let end = log.end_offset();
        let last_epoch = if offset < end { log.epoch_of(offset + -1) } else { log.last_epoch() };
        let position =
            Position { log_end: offset.min(end), last_epoch: last_epoch.unwrap_or(LeaderEpoch::NONE) };
        (!log.is_closed() && self.failures.close_cause().is_none()).then_some(position)
    }

    /// Queues the append of the records fetched from the leader of `epoch`, and the update of the high watermark and the log
    /// start offset. Never blocks. The future resolves after the sync, if `flush.messages` requires one. If the directory stalls,
    /// it tells the fetcher to retry from the same offset.
    pub(crate) fn append_from_leader(
        self: &Arc<Self>,
        fetched: FetchedRecords,
        epoch: LeaderEpoch,
    ) -> impl Future<Output = Result<Position, StepError>> + Send + use<> {
        let (partition, offset) = (self.clone(), fetched.offset);
        let queued = (!self.try_apply_without_disk(&fetched, epoch)).then(|| {
            self.enqueue(move |partition| {
                let appended = partition.append_unsynced(fetched, epoch);
                // Sync even if the append was rejected. An earlier append may have ended after the fetcher stopped waiting.
                let sync = partition.is_sync_due().then(|| {
                    let (sender, receiver) = oneshot::channel();
                    partition.dir().request_sync(partition.clone(), Waiter::Fetcher(sender));
                    receiver
                });
                (appended, sync)
            })
        });
        async move {
            let Some(queued) = queued else { return partition.position().ok_or(StepError::Failed) };
            let retry = |failure| step_error(failure, partition.position_at(offset));
            let (appended, sync) = queued.wait().await.map_err(|_| retry(Failure::Undone))?;
            if let Some(sync) = sync {
                let dir = partition.dir();
                let Ok(Ok(synced)) = dir.io.unless_stalled(sync).await else {
                    return Err(retry(Failure::Undone));
                };
                synced.map_err(retry)?;
            }
            partition.finish_append(appended, epoch)
        }
    }

    /// Like [`Partition::append_from_leader`], on the calling thread.
    #[cfg(test)]
    pub(crate) fn append_fetched(
        &self,
        fetched: FetchedRecords,
        epoch: LeaderEpoch,
    ) -> Result<Position, StepError> {
        let offset = fetched.offset;
        let appended = self.append_unsynced(fetched, epoch);
        self.flush_if_due().map_err(|failure| step_error(failure, self.position_at(offset)))?;
        self.finish_append(appended, epoch)
    }

    /// Completes an append whose records need no further sync. `appended` is the result of `append_unsynced`.
    fn finish_append(
        &self,
        appended: Result<Offset, Failure>,
        epoch: LeaderEpoch,
    ) -> Result<Position, StepError> {
        let high_watermark = appended.map_err(|failure| step_error(failure, self.position()))?;
        let mut state = self.lock();
        if high_watermark > state.high_watermark() && state.check_follower(epoch).is_ok() {
            state.update_high_watermark(high_watermark);
            self.publish(&state);
        }
        drop(state);
        self.position().ok_or(StepError::Failed)
    }

    /// Applies a response that changes only the high watermark, unless a write is running. Returns whether it was applied.
    fn try_apply_without_disk(&self, fetched: &FetchedRecords, epoch: LeaderEpoch) -> bool {
        if !fetched.records.is_empty() || fetched.log_start > self.log().start_offset() || self.is_sync_due()
        {
            return false;
        }
        let Some(_writes) = self.writes.try_lock() else { return false };
        let mut state = self.lock();
        let applies = state.check_follower(epoch).is_ok() && self.dir.load().is_online();
        if applies {
            state.update_high_watermark(fetched.high_watermark.min(fetched.offset));
            self.publish(&state);
        }
        applies
    }

    /// Returns the high watermark that applies after the sync, if one is due.
    fn append_unsynced(&self, fetched: FetchedRecords, epoch: LeaderEpoch) -> Result<Offset, Failure> {
        let mut batches = complete_batches(fetched.records, epoch).map_err(|error| self.damaged(&error))?;
        let writes = self.lock_writes();
        self.lock().check_follower(epoch).map_err(|_| Failure::Undone)?;
        let dir = self.dir();
        if !dir.is_online() {
            return Err(Failure::Closed);
        }
        // A full directory still applies the leader's offsets, because they let it delete segments.
        let lacks_space = dir.health.is_full() && !std::mem::take(&mut batches).is_empty();
        if !batches.is_empty()
            && (dir.health.check_write().is_err() || self.log().end_offset() != fetched.offset)
        {
            return Err(Failure::Undone);
        }
        if !batches.is_empty() && fetched.high_watermark > fetched.offset {
            dir.usage.lock().has_copied = true;
        }
        // The log can extend beyond the fetch offset. The leader has not compared those records with its own.
        let validated_end = batches.last().map_or(fetched.offset, |last| last.header().next_offset());
        let mut groups = groups(batches, self.segment_bytes());
        let appended =
            groups.try_for_each(|group| self.write(&placed(&group), WriteOptions::default(), now()).1);
        // The high watermark waits for the sync, because `position` may report it to the leader.
        let reportable_end = if self.is_sync_due() { fetched.offset } else { validated_end };
        let mut state = self.lock();
        debug_assert!(state.check_follower(epoch).is_ok(), "the role stays during an append");
        state.update_high_watermark(fetched.high_watermark.min(reportable_end));
        let start = fetched.log_start.min(state.high_watermark());
        self.publish(&state);
        drop((state, writes));
        appended?;
        if start > self.log().start_offset() {
            self.move_start(start).map_err(|_| Failure::Undone)?;
        }
        if lacks_space { Err(Failure::Undone) } else { Ok(fetched.high_watermark.min(validated_end)) }
    }

    /// Returns the error for a rejected append or truncation. The error tells the fetcher to retry, unless the log is closed.
    pub(crate) fn rejected(&self) -> StepError {
        step_error(Failure::Undone, self.position())
    }

    fn damaged(&self, error: &BatchError) -> Failure {
        tracing::error!(topic = %self.topic, partition = self.index.0, %error, "the leader sent damaged records");
        Failure::Undone
    }

    /// Resolves `target` to an offset. Also returns the lowest log end offset during the truncation. The caller must lower the
    /// checkpoints to that log end offset before it calls [`Partition::truncate_as_follower`].
    pub(crate) fn plan_truncation(
        &self,
        epoch: LeaderEpoch,
        target: TruncationTarget,
    ) -> Result<(TruncationTarget, Offset), StepError> {
        let _writes = self.lock_writes();
        if !self.may_truncate(epoch, &target) {
            return Err(self.rejected());
        }
        let offset = self.truncation_offset(&target, self.high_watermark());
        if let TruncationTarget::All(_) | TruncationTarget::Resume(_) = target {
            return Ok((target, offset));
        }
        let end = self
            .damage()
            .check_truncation(offset)
            .and_then(|()| self.change_log(|log| log.end_after_truncation(offset)));
        Ok((TruncationTarget::At(offset), end.map_err(|failure| step_error(failure, self.position()))?))
    }

    /// Truncates the log as a follower of the leader of `epoch`. Blocks.
    pub(crate) fn truncate_as_follower(
        &self,
        epoch: LeaderEpoch,
        target: TruncationTarget,
    ) -> Result<Position, StepError> {
        let done = self.with_dir_lock(|| {
            let _writes = self.lock_writes();
            if !self.may_truncate(epoch, &target) {
                return Ok(Err(self.rejected()));
            }
            self.change_log(|log| self.truncate(log, target))
                .map(|()| self.position().ok_or(StepError::Failed))
        });
        done.map_err(|failure| step_error(failure, self.position()))?.unwrap_or(Err(StepError::Failed))
    }

    /// The caller holds the `writes` lock.
    fn may_truncate(&self, epoch: LeaderEpoch, target: &TruncationTarget) -> bool {
        let is_follower = self.lock().check_follower(epoch).is_ok();
        let TruncationTarget::Resume(resume) = target else { return is_follower };
        // Do not resume if the log has grown past that offset, because the leader already knows of those records. Also wait
        // until the topic's configuration allows a remote part, because retention would discard it otherwise.
        is_follower && self.log_end_offset() < resume.producers.offset && self.config.load().keeps_remote()
    }

    pub(super) fn truncate(&self, log: &Log, target: TruncationTarget) -> Result<(), StorageError> {
        debug_assert!(self.is_retired.is_locked() && self.writes.is_locked(), "the caller holds both locks");
        debug_assert!(!self.progress().is_leader, "a leader does not truncate");
        let (from, offset) = (log.end_offset(), self.truncation_offset(&target, self.high_watermark()));
        let remote = || Some(remote_part(log)).filter(|part| !part.is_empty());
        let remote_before = remote();
        let keeps_start = !matches!(target, TruncationTarget::All(_) | TruncationTarget::Resume(_));
        // The later part of a mixed log can have records that no other replica has.
        let later = self
            .following
            .mixed_after()
            .filter(|it| *it < from && matches!(target, TruncationTarget::All(_)));
        let is_committed =
            later.is_some() || keeps_start && offset.max(log.local_start_offset()) < self.high_watermark();
        let (end, truncated) = match target {
            TruncationTarget::All(_) if self.following.is_unconfirmed() => {
                let kept = later.map_or(Ok(true), |it| log.truncate_to_side_files(it, now()));
                (
                    offset,
                    kept.and_then(|_| log.truncate_to_replace(offset, self.high_watermark(), now()))
                        .map(|()| true),
                )
            }
            TruncationTarget::All(_) => (offset, log.truncate_fully(offset).map(|()| true)),
            TruncationTarget::Resume(resume) => (offset, log.resume(&resume).map(|()| true)),
            _ if is_committed => {
                (log.end_after_truncation(offset)?, log.truncate_to_side_files(offset, now()))
            }
            _ => (log.end_after_truncation(offset)?, log.truncate_to(offset)),
        };
        if truncated.is_ok() && log.start_offset() == log.end_offset() {
            self.following.confirm_unless(|_| false);
        }
        if !matches!(truncated, Ok(true)) && !log.is_closed() {
            return truncated.map(drop);
        }
        // Restoring the producers reads the log, so it works on a copy of the state.
        let mut state = self.lock().clone();
        // Update the state even if the log is closed, so that its next recovery does not report these records as lost.
        state.truncated(if truncated.is_ok() { log.end_offset() } else { end });
        self.stored_start.fetch_min(end.0, Ordering::AcqRel);
        self.cleaner().on_truncate(end);
        self.retention_limit().truncate(end);
        let restored = truncated.and_then(|_| {
            // Raise the high watermark to the local start offset, because only committed records are deleted or uploaded.
            state.update_high_watermark(log.local_start_offset());
            if let Some(future) = self.future() {
                future.truncate(self, remote() != remote_before);
            }
            producers::restore(log, &mut state, self.config().mirror.is_some(), now())
                .inspect_err(|_| log.abandon())
        });
        let (epoch, to, high_watermark) =
            (state.leader_epoch().0, state.log_end().0, state.high_watermark().0);
        let mut current = self.lock();
        *current = state;
        if current.unsynced_from().is_some() {
            // A sync may have ended since the state was copied.
            current.on_synced(log.durable_end(), now());
        }
        self.publish(&current);
        let (topic, partition, from) = (&self.topic, self.index.0, from.0);
        if is_committed {
            let side_files = log.dir().join("*.truncated");
            tracing::error!(%topic, partition, epoch, from, to, ?side_files, "truncated committed records that the leader may lack");
        } else {
            tracing::info!(%topic, partition, epoch, from, to, high_watermark, "truncated log to follow the leader");
        }
        restored
    }

    fn truncation_offset(&self, target: &TruncationTarget, high_watermark: Offset) -> Offset {
        let log_end = self.log().end_offset();
        match target {
            TruncationTarget::Diverged(leader) => {
                let (epoch, end_offset) = self.log().end_of_epoch(leader.epoch);
                truncation::target(*leader, EpochEnd { epoch, end_offset }, log_end, high_watermark)
            }
            TruncationTarget::At(offset) | TruncationTarget::All(offset) => *offset,
            TruncationTarget::Resume(resume) => resume.log_start,
            TruncationTarget::ToHighWatermarkIfNoEpochs if self.log().last_epoch().is_none() => {
                high_watermark.max(self.local_start_offset())
            }
            TruncationTarget::ToHighWatermarkIfNoEpochs => log_end,
        }
    }
}

/// Converts a log failure to a fetcher error. If the log is unchanged, the fetcher retries from `position`.
fn step_error(failure: Failure, position: Option<Position>) -> StepError {
    match failure {
        Failure::Undone => position.map_or(StepError::Failed, StepError::Rejected),
        Failure::Closed => StepError::Failed,
    }
}

/// Prepares batches from another log for appending at their original offsets.
pub(super) fn placed(batches: &[RecordBatch]) -> Vec<AssignedBatch<'_>> {
    let place = |batch| {
        let header = RecordBatch::header(batch);
        AssignedBatch { batch, base_offset: header.base_offset, leader_epoch: header.leader_epoch }
    };
    batches.iter().map(place).collect()
}

/// Returns the batches written in `epoch` or earlier. Omits a last batch that the response size limit left incomplete.
fn complete_batches(records: Records, epoch: LeaderEpoch) -> Result<Vec<RecordBatch>, BatchError> {
    let Records::Bytes(bytes) = records else { return Ok(Vec::new()) };
    let mut complete = Vec::new();
    for batch in batches(bytes) {
        match batch {
            Ok(batch) if batch.header().leader_epoch > epoch => break,
            Ok(batch) => {
                batch.check_crc()?;
                complete.push(batch);
            }
            Err(BatchError::Truncated { .. }) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(complete)
}

/// Groups consecutive batches so that each group fits into one segment.
pub(super) fn groups(
    batches: Vec<RecordBatch>,
    segment_bytes: usize,
) -> impl Iterator<Item = Vec<RecordBatch>> {
    let mut left = VecDeque::from(batches);
    std::iter::from_fn(move || {
        let mut group = vec![left.pop_front()?];
        let mut bytes = group[0].size_bytes();
        let end_max = group[0].header().base_offset.0.saturating_add(GROUP_OFFSETS_MAX);
        let fits = |next: &RecordBatch, bytes| {
            bytes + next.size_bytes() <= segment_bytes && next.header().next_offset().0 <= end_max
        };
        while let Some(next) = left.pop_front_if(|next| fits(next, bytes)) {
            bytes += next.size_bytes();
            group.push(next);
        }
        Some(group)
    })
}
