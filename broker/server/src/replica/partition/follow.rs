//! A partition as follower: the leader's batches are appended as they are, what the leader has not is cut off.
//!
//! Called by the fetchers ([`crate::replication::fetcher`]) alone, and only for the epoch that the partition follows in: whoever
//! leads, or follows another, by now is left as it is.

use std::collections::VecDeque;

use milena_core::fetcher::truncation::{self, EpochEnd};
use milena_core::fetcher::{Fetched, Position, StepError};
use milena_core::partition::Replica;
use milena_protocol::records::{BatchError, RecordBatch, batches};
use milena_protocol::{LeaderEpoch, Offset, Records};
use milena_storage::{Log, Placed, StorageError};

use super::{Failure, Partition, now, producers};

/// How a log is cut off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cut {
    /// Where it agrees with a leader that answered this.
    Diverged(EpochEnd),
    /// At an offset.
    At(Offset),
    /// Everything; it begins at this offset.
    All(Offset),
    /// What is not known to be committed, if its records have no epochs.
    Unproven,
}

impl Partition {
    /// Follows the leader of `epoch`. Those who wait are told. Yields whether the leader is another than before.
    pub(crate) fn follow(&self, epoch: LeaderEpoch, partition_epoch: i32) -> bool {
        let mut state = self.lock();
        let is_news = state.follow(epoch, partition_epoch);
        self.publish(&state);
        is_news
    }

    /// Whether this replica is throttled as follower.
    pub(crate) fn is_throttled_follower(&self) -> bool {
        self.config.load().follower_replication_throttled_replicas.includes(self.index, self.node_id)
    }

    /// Where the log stands.
    pub(crate) fn position(&self) -> Position {
        let last_epoch = self.log().last_epoch().unwrap_or(LeaderEpoch::NONE);
        Position { log_end: self.log().end_offset(), last_epoch }
    }

    /// Whether appending `fetched` may wait for a sync: for `flush.messages`, or before segments are deleted.
    pub(crate) fn may_sync(&self, fetched: &Fetched) -> bool {
        self.config.load().flush_messages < i64::MAX || fetched.log_start > self.log().start_offset()
    }

    /// Appends what the leader of `epoch` has behind this log, and learns how far it is committed and where it starts.
    /// Blocks where `flush.messages` asks for a sync: what the next fetch says to be here is then on the disk.
    pub(crate) fn append_fetched(&self, fetched: Fetched, epoch: LeaderEpoch) -> Result<Position, StepError> {
        let offset = fetched.offset;
        let appended = self.append_unsynced(fetched, epoch);
        // A refusal says how far the log goes, too.
        let is_due = self.log().end_offset() - self.log().durable_end() >= self.config.load().flush_messages;
        if is_due && let Err(failure) = self.flush() {
            let last_epoch = self.log().epoch_of(offset + -1).unwrap_or(LeaderEpoch::NONE);
            return Err(step_error(failure, Position { log_end: offset, last_epoch }));
        }
        appended
    }

    fn append_unsynced(&self, fetched: Fetched, epoch: LeaderEpoch) -> Result<Position, StepError> {
        let batches = whole_batches(fetched.records, epoch).map_err(|error| self.damaged(&error))?;
        let mut state = self.lock();
        state.check_follower(epoch).map_err(|_| self.refused())?;
        self.dir.load().health.check_read().map_err(|_| StepError::Failed)?;
        if !batches.is_empty() {
            self.dir.load().health.check_write().map_err(|_| self.refused())?;
            if self.log().end_offset() != fetched.offset {
                return Err(self.refused());
            }
        }
        let mut groups = groups(batches, self.segment_bytes());
        let appended = groups.try_for_each(|group| self.write(&mut state, &placed(&group), false, now()));
        state.learn_high_watermark(fetched.high_watermark);
        let start = fetched.log_start.min(state.high_watermark());
        self.publish(&state);
        drop(state);
        appended.map_err(|failure| step_error(failure, self.position()))?;
        if start > self.log().start_offset() {
            self.move_start(start).map_err(|_| self.refused())?;
        }
        Ok(self.position())
    }

    fn refused(&self) -> StepError {
        StepError::Refused(self.position())
    }

    fn damaged(&self, error: &BatchError) -> StepError {
        tracing::error!(topic = %self.topic, partition = self.index.0, %error, "the leader sent damaged records");
        self.refused()
    }

    /// Resolves `cut` to an offset. Returns it with the log end offset after it, to which the caller lowers the checkpoints
    /// before it calls [`Partition::cut`].
    pub(crate) fn plan_cut(&self, epoch: LeaderEpoch, cut: Cut) -> Result<(Cut, Offset), StepError> {
        let state = self.lock();
        state.check_follower(epoch).map_err(|_| self.refused())?;
        let offset = self.place_of(cut, state.high_watermark());
        if let Cut::All(_) = cut {
            return Ok((cut, offset));
        }
        let end = self.change_log(|log| log.end_after_truncation(offset));
        Ok((Cut::At(offset), end.map_err(|failure| step_error(failure, self.position()))?))
    }

    /// Truncates the log as follower of the leader of `epoch`. Blocks.
    pub(crate) fn cut(&self, epoch: LeaderEpoch, cut: Cut) -> Result<Position, StepError> {
        let done = self.in_folder(|| {
            let mut state = self.lock();
            if state.check_follower(epoch).is_err() {
                return Ok(Err(self.refused()));
            }
            self.change_log(|log| self.truncate(log, &mut state, cut)).map(|()| Ok(self.position()))
        });
        done.map_err(|failure| step_error(failure, self.position()))?.unwrap_or(Err(StepError::Failed))
    }

    fn truncate(&self, log: &Log, state: &mut Replica, cut: Cut) -> Result<(), StorageError> {
        let (from, offset) = (log.end_offset(), self.place_of(cut, state.high_watermark()));
        let end = if cut == Cut::All(offset) { offset } else { log.end_after_truncation(offset)? };
        let truncated = match cut {
            Cut::All(_) => log.truncate_fully(offset).map(|()| true),
            _ => log.truncate_to(offset),
        };
        if !matches!(truncated, Ok(true)) && !log.is_closed() {
            return truncated.map(drop);
        }
        // The next recovery of a closed log must not miss these records either.
        state.truncated(end);
        self.compaction.cut_at(end);
        let restored = truncated.and_then(|_| {
            // The records that the leader has deleted were committed.
            state.learn_high_watermark(log.start_offset());
            self.cut_future();
            producers::restore(log, state, now()).inspect_err(|_| log.abandon())
        });
        self.publish(state);
        let (epoch, high_watermark) = (state.leader_epoch().0, state.high_watermark().0);
        tracing::info!(topic = %self.topic, partition = self.index.0, epoch, from = from.0, to = end.0, high_watermark, "truncated log to follow the leader");
        restored
    }

    fn place_of(&self, cut: Cut, high_watermark: Offset) -> Offset {
        let log_end = self.log().end_offset();
        match cut {
            Cut::Diverged(leader) => {
                let (epoch, end_offset) = self.log().end_of_epoch(leader.epoch);
                truncation::target(leader, EpochEnd { epoch, end_offset }, log_end, high_watermark)
            }
            Cut::At(offset) | Cut::All(offset) => offset,
            Cut::Unproven if self.log().last_epoch().is_none() => {
                high_watermark.max(self.log().start_offset())
            }
            Cut::Unproven => log_end,
        }
    }
}

/// An undone step is tried again from `position`.
fn step_error(failure: Failure, position: Position) -> StepError {
    match failure {
        Failure::Undone => StepError::Refused(position),
        Failure::Closed => StepError::Failed,
    }
}

/// The batches of another log at the offsets that they have there.
pub(super) fn placed(batches: &[RecordBatch]) -> Vec<Placed<'_>> {
    let place = |batch| {
        let header = RecordBatch::header(batch);
        Placed { batch, base_offset: header.base_offset, leader_epoch: header.leader_epoch }
    };
    batches.iter().map(place).collect()
}

/// What the leader of `epoch`, or one before it, wrote. A last batch that is cut off by the size of the answer is left out.
fn whole_batches(records: Records, epoch: LeaderEpoch) -> Result<Vec<RecordBatch>, BatchError> {
    let Records::Bytes(bytes) = records else { return Ok(Vec::new()) };
    let mut whole = Vec::new();
    for batch in batches(bytes) {
        match batch {
            Ok(batch) if batch.header().leader_epoch > epoch => break,
            Ok(batch) => {
                batch.check_crc()?;
                whole.push(batch);
            }
            Err(BatchError::Truncated { .. }) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(whole)
}

/// Neighbours that fit a segment together.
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
