//! The follower side of a partition: appends the leader's batches unchanged and truncates records that the leader does not have.
//!
//! Only the fetchers ([`crate::replication::fetcher`]) call this module, and each call passes a leader epoch. The call changes
//! nothing if the replica has since become the leader or follows in another epoch.

use std::collections::VecDeque;

use milena_core::fetcher::truncation::{self, EpochEnd};
use milena_core::fetcher::{FetchedRecords, Position, StepError};
use milena_protocol::records::{BatchError, RecordBatch, batches};
use milena_protocol::{LeaderEpoch, Offset, Records};
use milena_storage::{AssignedBatch, Log, StorageError};

use super::append::WriteOptions;
use super::{Failure, Partition, now, producers};

/// The target of a log truncation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TruncationTarget {
    /// Truncate to the divergence offset, computed from this response of the leader.
    Diverged(EpochEnd),
    /// Truncate to this offset.
    At(Offset),
    /// Delete all records and restart the log at this offset.
    All(Offset),
    /// Truncate to the high watermark if the log has no leader epochs.
    ToHighWatermarkIfNoEpochs,
}

impl Partition {
    /// Becomes a follower of the leader of `epoch` and notifies the waiting requests. Returns true if the leader changed. Blocks.
    pub(crate) fn follow(&self, epoch: LeaderEpoch, partition_epoch: i32) -> bool {
        let _writes = self.lock_writes();
        let mut state = self.lock();
        let is_new_leader = state.follow(epoch, partition_epoch);
        self.publish(&state);
        is_new_leader
    }

    /// Whether this replica is throttled as follower.
    pub(crate) fn is_throttled_follower(&self) -> bool {
        self.config.load().follower_replication_throttled_replicas.includes(self.index, self.node_id)
    }

    /// Returns the log end offset and the last epoch of the log, or `None` if the log is closed. In a closed log, a failed
    /// truncation may have changed only one of the two values. The leader would treat a fetch from such a position as proof that
    /// the replica is in sync.
    pub(crate) fn position(&self) -> Option<Position> {
        let log = self.log();
        let position =
            Position { log_end: log.end_offset(), last_epoch: log.last_epoch().unwrap_or(LeaderEpoch::NONE) };
        (!log.is_closed() && self.close_cause().is_none()).then_some(position)
    }

    /// Returns true if appending `fetched` may block on a sync, either for `flush.messages` or before segments are deleted.
    pub(crate) fn may_sync(&self, fetched: &FetchedRecords) -> bool {
        self.config.load().flush_messages < i64::MAX || fetched.log_start > self.log().start_offset()
    }

    /// Appends the records fetched from the leader of `epoch`, and updates the high watermark and the log start offset. Blocks if
    /// `flush.messages` requires a sync, so that the next fetch offset covers only synced records.
    pub(crate) fn append_fetched(
        &self,
        fetched: FetchedRecords,
        epoch: LeaderEpoch,
    ) -> Result<Position, StepError> {
        let offset = fetched.offset;
        let appended = self.append_unsynced(fetched, epoch);
        // Flush even if the append was rejected. The error also gives the fetcher the log end offset as its next fetch offset.
        let is_due = self.log().end_offset() - self.log().durable_end() >= self.config.load().flush_messages;
        if is_due && let Err(failure) = self.flush() {
            let last_epoch = self.log().epoch_of(offset + -1).unwrap_or(LeaderEpoch::NONE);
            return Err(step_error(failure, Some(Position { log_end: offset, last_epoch })));
        }
        appended
    }

    fn append_unsynced(&self, fetched: FetchedRecords, epoch: LeaderEpoch) -> Result<Position, StepError> {
        let batches = complete_batches(fetched.records, epoch).map_err(|error| self.damaged(&error))?;
        let writes = self.lock_writes();
        self.lock().check_follower(epoch).map_err(|_| self.rejected())?;
        self.dir.load().health.check_read().map_err(|_| StepError::Failed)?;
        if !batches.is_empty() {
            self.dir.load().health.check_write().map_err(|_| self.rejected())?;
            if self.log().end_offset() != fetched.offset {
                return Err(self.rejected());
            }
        }
        let mut groups = groups(batches, self.segment_bytes());
        let appended =
            groups.try_for_each(|group| self.write(&placed(&group), WriteOptions::default(), now()).1);
        let mut state = self.lock();
        state.update_high_watermark(fetched.high_watermark);
        let start = fetched.log_start.min(state.high_watermark());
        self.publish(&state);
        drop((state, writes));
        appended.map_err(|failure| step_error(failure, self.position()))?;
        if start > self.log().start_offset() {
            self.move_start(start).map_err(|_| self.rejected())?;
        }
        self.position().ok_or(StepError::Failed)
    }

    /// Returns the error for a rejected append or truncation. The error tells the fetcher to retry, unless the log is closed.
    pub(crate) fn rejected(&self) -> StepError {
        step_error(Failure::Undone, self.position())
    }

    fn damaged(&self, error: &BatchError) -> StepError {
        tracing::error!(topic = %self.topic, partition = self.index.0, %error, "the leader sent damaged records");
        self.rejected()
    }

    /// Resolves `target` to an offset. Also returns the log end offset after the truncation. The caller must lower the
    /// checkpoints to that log end offset before it calls [`Partition::truncate_as_follower`].
    pub(crate) fn plan_truncation(
        &self,
        epoch: LeaderEpoch,
        target: TruncationTarget,
    ) -> Result<(TruncationTarget, Offset), StepError> {
        let _writes = self.lock_writes();
        self.lock().check_follower(epoch).map_err(|_| self.rejected())?;
        let offset = self.truncation_offset(target, self.high_watermark());
        if let TruncationTarget::All(_) = target {
            return Ok((target, offset));
        }
        let end = self.change_log(|log| log.end_after_truncation(offset));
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
            if self.lock().check_follower(epoch).is_err() {
                return Ok(Err(self.rejected()));
            }
            self.change_log(|log| self.truncate(log, target))
                .map(|()| self.position().ok_or(StepError::Failed))
        });
        done.map_err(|failure| step_error(failure, self.position()))?.unwrap_or(Err(StepError::Failed))
    }

    fn truncate(&self, log: &Log, target: TruncationTarget) -> Result<(), StorageError> {
        let (from, offset) = (log.end_offset(), self.truncation_offset(target, self.high_watermark()));
        let end =
            if target == TruncationTarget::All(offset) { offset } else { log.end_after_truncation(offset)? };
        let truncated = match target {
            TruncationTarget::All(_) => log.truncate_fully(offset).map(|()| true),
            _ => log.truncate_to(offset),
        };
        if !matches!(truncated, Ok(true)) && !log.is_closed() {
            return truncated.map(drop);
        }
        // Restoring the producers reads the log, so it works on a copy of the state.
        let mut state = self.lock().clone();
        // Update the state even if the log is closed, so that its next recovery does not report these records as lost.
        state.truncated(end);
        self.compaction.on_truncate(end);
        let restored = truncated.and_then(|_| {
            // Raise the high watermark to the log start offset, because the leader deletes only committed records.
            state.update_high_watermark(log.start_offset());
            self.truncate_future();
            producers::restore(log, &mut state, now()).inspect_err(|_| log.abandon())
        });
        let (epoch, high_watermark) = (state.leader_epoch().0, state.high_watermark().0);
        let mut current = self.lock();
        *current = state;
        self.publish(&current);
        tracing::info!(topic = %self.topic, partition = self.index.0, epoch, from = from.0, to = end.0, high_watermark, "truncated log to follow the leader");
        restored
    }

    fn truncation_offset(&self, target: TruncationTarget, high_watermark: Offset) -> Offset {
        let log_end = self.log().end_offset();
        match target {
            TruncationTarget::Diverged(leader) => {
                let (epoch, end_offset) = self.log().end_of_epoch(leader.epoch);
                truncation::target(leader, EpochEnd { epoch, end_offset }, log_end, high_watermark)
            }
            TruncationTarget::At(offset) | TruncationTarget::All(offset) => offset,
            TruncationTarget::ToHighWatermarkIfNoEpochs if self.log().last_epoch().is_none() => {
                high_watermark.max(self.log().start_offset())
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
        let end_max = group[0].header().base_offset.0.saturating_add(i32::MAX.into());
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
