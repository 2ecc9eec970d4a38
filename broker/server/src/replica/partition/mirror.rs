//! The leader of a mirrored partition. Followers replicate its log as they do for any partition.
//!
//! | topic state | the leader appends |
//! |---|---|
//! | following, promoting | the source's batches at their offsets, with its own leader epoch; and [`padding`] |
//! | stopped | abort markers for the open transactions |
//! | promoted | the batches of clients and coordinators |
//!
//! A promoted leader may lack mirrored records, after an unclean election or a loss of data. It then aborts the source's open
//! transactions and pads the log to the mirror end before it serves, so that local batches are never below that end.
//! A replica that missed a failover may instead have mirrored records above that end. It truncates them before it leads.

use std::sync::Arc;

use milena_core::config::effective::TopicConfig;
use milena_core::mirror::{MirroredTopic, TopicState};
use milena_core::partition::UNKNOWN_MIRROR_END;
use milena_protocol::messages::control_records::EndTxnMarker;
use milena_protocol::records::{BatchBuilder, ControlRecordType, RecordBatch, Rejection};
use milena_protocol::{ErrorCode, LeaderEpoch, Message as _, Offset, PartitionIndex};
use milena_storage::{Log, ReadLimits, StorageError};

use super::append::WriteOptions;
use super::follow::{groups, placed};
use super::{Partition, TruncationTarget};
use crate::runtime::clock::now;

mod padding;

/// The end of a mirrored log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MirrorTail {
    pub(crate) end: Offset,
    /// `None` if the log is empty or ends with padding.
    pub(crate) last_batch: Option<RecordBatch>,
}

/// The result of one fetch from the source.
#[derive(Debug, Clone)]
pub(crate) struct MirroredRecords {
    /// The log end offset that the caller expects.
    pub(crate) offset: Offset,
    /// The caller has checked their CRCs.
    pub(crate) batches: Vec<RecordBatch>,
    /// The source has no further batch below this offset, so the log is padded to end there.
    pub(crate) skip_to: Option<Offset>,
    /// The log start offset of the source.
    pub(crate) source_start: Offset,
}

impl Partition {
    /// Returns the topic's mirror keys, which stay after the promotion.
    pub(crate) fn mirror(&self) -> Option<Arc<MirroredTopic>> {
        self.config.load().mirror.clone()
    }

    /// Returns true if the topic is mirrored and not promoted.
    pub(crate) fn is_read_only(&self) -> bool {
        self.mirror_state().is_some_and(|state| state != TopicState::Promoted)
    }

    /// Rejects a producer if this replica leads a topic that is not promoted.
    pub(crate) fn check_writable(&self) -> Result<(), Rejection> {
        if !self.is_read_only() || !self.progress().is_leader {
            return Ok(());
        }
        let (topic, name) = (&self.topic, self.mirror().map(|it| it.mirror.clone()).unwrap_or_default());
        let message = format!(
            "Topic {topic} is read-only, because mirror {name} copies it from another cluster. Produce to that cluster, or run \
             `milena mirror promote {name}` first."
        );
        Err(Rejection::new(ErrorCode::PolicyViolation, message))
    }

    /// Returns the number of transactions that have no marker in the log.
    pub(crate) fn open_transaction_count(&self) -> usize {
        self.lock().producers().open_count()
    }

    /// Returns the high watermark, or -1 while the log of the next leader can end below it. An unused log moves its start and its
    /// high watermark to the source's start before the followers do.
    pub(crate) fn replicated_mirror_end(&self) -> Offset {
        let state = self.lock();
        let end = state.high_watermark();
        let is_replicated =
            end == Offset::ZERO || end > self.log().start_offset() || state.have_followers_reached(end);
        if is_replicated { end } else { Offset::NONE }
    }

    /// Returns the log end of a stopped topic, once no election can change it.
    pub(crate) fn final_mirror_end(&self) -> Option<Offset> {
        // The configuration changes under this lock, and never during an append.
        let state = self.lock();
        let is_final = self.mirror_state() == Some(TopicState::Stopped)
            && !self.progress().has_failed
            && state.producers().open_count() == 0
            && state.is_log_end_agreed(self.config.load().unclean_leader_election_enable);
        is_final.then_some(state.log_end())
    }

    /// Returns the cause and the remedy if the end cannot become final through replication within the ISR.
    pub(crate) fn mirror_end_obstacle(&self) -> Option<String> {
        let state = self.lock();
        if state.is_under_min_isr() {
            let text =
                "too few replicas are in sync; start their brokers, or lower the topic's min.insync.replicas";
            return Some(text.to_owned());
        }
        let node = state.unchecked_replica().filter(|_| self.config.load().unclean_leader_election_enable)?;
        Some(format!(
            "broker {node} may have a longer log and can be elected; start it, or set the topic's \
             unclean.leader.election.enable to false"
        ))
    }

    /// Returns true if this replica could confuse the source's producers with local ones without the topic's mirror keys.
    pub(crate) async fn needs_mirror_keys(self: &Arc<Self>) -> Result<bool, ErrorCode> {
        let end = mirror_end(&self.config.load(), self.index);
        if end == Offset::ZERO {
            return Ok(false);
        }
        let queued = self.enqueue(move |partition| {
            // A future log can still have segments that this log has deleted.
            if partition.future_log().is_some() {
                return Ok(true);
            }
            partition.read_log(|log| log.may_restore_producers_below(end))
        });
        queued.wait().await?
    }

    /// Returns the end of the log after the queued appends.
    pub(crate) async fn mirror_tail(self: &Arc<Self>, epoch: LeaderEpoch) -> Result<MirrorTail, ErrorCode> {
        let queued = self.enqueue(move |partition| {
            let _writes = partition.lock_writes();
            partition.check_leader(epoch)?;
            partition.read_log(read_tail)
        });
        queued.wait().await?
    }

    /// Returns `delete.retention.ms` if the topic is compacted.
    pub(crate) fn delete_retention_ms(&self) -> Option<i64> {
        let config = self.config.load();
        config.cleanup_compact.then_some(config.delete_retention_ms)
    }

    /// Returns the time since the last append. `None` if the log has no batches, or the disk has no clock.
    pub(crate) async fn idle_ms(self: &Arc<Self>) -> Result<Option<i64>, ErrorCode> {
        let queued = self.enqueue(|partition| {
            let _writes = partition.lock_writes();
            partition.read_log(Log::last_modified)
        });
        Ok(queued.wait().await??.map(|at| now().ms_since(at)))
    }

    /// Queues an append at once. The future returns the new log end. After an error, the log may have some of the batches.
    ///
    /// Fails with POLICY_VIOLATION unless the topic is following or promoting, with OFFSET_OUT_OF_RANGE if the log does not end
    /// at `records.offset`, and with INVALID_RECORD if the log cannot store the offsets of the batches.
    pub(crate) fn append_mirrored(
        self: &Arc<Self>,
        records: MirroredRecords,
        epoch: LeaderEpoch,
    ) -> impl Future<Output = Result<Offset, ErrorCode>> + Send + use<> {
        let queued = self.enqueue(move |partition| partition.append_mirrored_blocking(records, epoch));
        async move { queued.wait().await? }
    }

    /// Like [`Partition::append_mirrored`], on the calling thread.
    pub(crate) fn append_mirrored_blocking(
        self: &Arc<Self>,
        records: MirroredRecords,
        epoch: LeaderEpoch,
    ) -> Result<Offset, ErrorCode> {
        let MirroredRecords { offset, batches, skip_to, source_start } = records;
        let end = self.change_as_leader(epoch, &[TopicState::Following, TopicState::Promoting], || {
            if offset != self.log_end_offset() {
                return Err(ErrorCode::OffsetOutOfRange);
            }
            self.start_unused_log_at(source_start)?;
            self.write_padded(batches, skip_to, epoch)
        })?;
        let start = source_start.min(self.high_watermark());
        if start > self.log_start_offset() {
            self.move_start(start)?;
        }
        Ok(end)
    }

    /// Aborts the open transactions. Fails with POLICY_VIOLATION unless the topic is stopped.
    pub(crate) async fn stop_mirroring(self: &Arc<Self>, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        self.enqueue(move |partition| partition.stop_mirroring_blocking(epoch)).wait().await?
    }

    /// Like [`Partition::stop_mirroring`], on the calling thread.
    pub(crate) fn stop_mirroring_blocking(self: &Arc<Self>, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        let abort = || self.write_padded(self.abort_markers(), None, epoch);
        self.change_as_leader(epoch, &[TopicState::Stopped], abort).map(drop)
    }

    /// Returns the mirror end if the log has batches above it that were copied before the promotion and are not committed.
    pub(crate) fn exceeded_mirror_end(&self) -> Option<Offset> {
        let mirror = self.mirror()?;
        let (epoch, end) = (*mirror.epochs.get(&self.index)?, *mirror.ends.get(&self.index)?);
        (self.log_end_offset() > end && self.high_watermark() <= end && self.log().last_epoch()? < epoch)
            .then_some(end)
    }

    /// Resigns, and truncates the log to [`Partition::exceeded_mirror_end`]. `lower` first lowers the checkpoints to the new log end.
    /// After a failure, it closes the replica and returns false. Blocks.
    pub(crate) fn truncate_to_mirror_end(&self, lower: impl FnOnce(Offset) -> bool) -> bool {
        self.resign(self.progress().leader_epoch);
        // A fetcher may have truncated the log before the resignation.
        let Some(end) = self.exceeded_mirror_end() else { return true };
        tracing::warn!(
            topic = %self.topic, partition = self.index.0, mirror_end = end.0,
            "replica has missed a failover; truncating the copied records above the mirror end"
        );
        let truncate = || {
            let _writes = self.lock_writes();
            self.change_log(|log| self.truncate(log, TruncationTarget::At(end)))
        };
        let is_truncated = self.read_log(|log| log.end_after_truncation(end)).is_ok_and(lower)
            && matches!(self.with_dir_lock(truncate), Ok(Some(())));
        if !is_truncated {
            let _writes = self.lock_writes();
            self.close_for(&format!("cannot truncate the log to the mirror end {end}"));
        }
        is_truncated
    }

    /// Completes the log of a promoted leader up to the mirror end, or closes the replica. The caller holds the `writes` lock.
    pub(super) fn complete_promoted_log(&self) {
        if self.mirror_state() != Some(TopicState::Promoted) || !self.lock().is_leader() {
            return;
        }
        let (markers, epoch) = (self.abort_markers(), self.lock().leader_epoch());
        let (from, end) = (self.log_end_offset(), mirror_end(&self.config.load(), self.index));
        if from >= end && markers.is_empty() {
            return;
        }
        tracing::warn!(
            topic = %self.topic, partition = self.index.0, log_end = from.0, mirror_end = end.0,
            "leader lacks mirrored records; aborting the source's open transactions and skipping the missing offsets"
        );
        let complete = || -> Result<(), ErrorCode> {
            if end - from > padding::GAP_OFFSETS_MAX {
                self.start_unused_log_at(end)?;
            }
            self.write_padded(markers, Some(end), epoch)?;
            Ok(self.flush_if_due()?)
        };
        if let Err(code) = complete() {
            self.close_for(&format!("cannot extend the log to the mirror end {end}: {code}"));
        }
    }

    fn mirror_state(&self) -> Option<TopicState> {
        self.config.load().mirror.as_ref().map(|mirror| mirror.state)
    }

    /// Runs `change` if the topic is in one of `states`, and publishes its effect even if it fails. Returns the log end.
    fn change_as_leader(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        states: &[TopicState],
        change: impl FnOnce() -> Result<(), ErrorCode>,
    ) -> Result<Offset, ErrorCode> {
        let _writes = self.lock_writes();
        self.check_leader(epoch)?;
        if self.mirror_state().is_none_or(|state| !states.contains(&state)) {
            return Err(ErrorCode::PolicyViolation);
        }
        self.dir.load().health.check_write()?;
        let changed = change();
        let state = self.lock();
        self.publish(&state);
        if state.unsynced_from().is_some() {
            self.begin_flush(&state);
        }
        changed.map(|()| state.log_end())
    }

    /// Moves a log without batches and epochs up to `start`. Followers get OFFSET_OUT_OF_RANGE and restart there too.
    fn start_unused_log_at(&self, start: Offset) -> Result<(), ErrorCode> {
        if start <= self.log_end_offset() || self.log().last_epoch().is_some() || self.size_bytes() > 0 {
            return Ok(());
        }
        if start > padding::OFFSET_MAX {
            return Err(ErrorCode::InvalidRecord);
        }
        self.change_log(|log| log.truncate_fully(start))?;
        let mut state = self.lock();
        state.truncated(start);
        state.update_high_watermark(start);
        Ok(())
    }

    /// Appends the batches at their own offsets. The caller holds the `writes` lock, and must publish the state.
    fn write_padded(
        &self,
        batches: Vec<RecordBatch>,
        skip_to: Option<Offset>,
        epoch: LeaderEpoch,
    ) -> Result<(), ErrorCode> {
        let log = self.log();
        let position = padding::Position {
            end: log.end_offset(),
            is_empty: log.start_offset() == log.end_offset(),
            begins_epoch: log.last_epoch() != Some(epoch),
        };
        let batches = padding::pad(position, batches, skip_to).ok_or(ErrorCode::InvalidRecord)?;
        for group in groups(batches, self.segment_bytes()) {
            let mut assigned = placed(&group);
            assigned.iter_mut().for_each(|batch| batch.leader_epoch = epoch);
            let end = group.last().map_or(position.end, |last| last.header().next_offset());
            let awaits_sync = end - log.durable_end() >= self.config.load().flush_messages;
            self.write(&assigned, WriteOptions { awaits_sync, has_own_epoch: false }, now()).1?;
            group.iter().for_each(|batch| self.traffic.appended(batch.size_bytes(), batch.header().count));
        }
        Ok(())
    }

    /// Returns markers for the source's open transactions. Their coordinator epoch is -1, which fences no coordinator.
    fn abort_markers(&self) -> Vec<RecordBatch> {
        let (state, value) = (self.lock(), EndTxnMarker { coordinator_epoch: -1 }.to_versioned_bytes(0));
        let markers =
            state.producers().open_at_source().zip(state.log_end().0..).map(|((id, epoch), offset)| {
                let marker = BatchBuilder::control(ControlRecordType::Abort, now(), &value);
                marker.base_offset(Offset(offset)).producer(id, epoch, -1).transactional().build()
            });
        markers.collect()
    }
}

/// Returns the offset at which local batches begin. A partition that was added after the promotion has no stored end.
pub(super) fn mirror_end(config: &TopicConfig, index: PartitionIndex) -> Offset {
    match &config.mirror {
        Some(mirror) if mirror.state != TopicState::Promoted => UNKNOWN_MIRROR_END,
        Some(mirror) => mirror.ends.get(&index).copied().unwrap_or(Offset::ZERO),
        None => Offset::ZERO,
    }
}

fn read_tail(log: &Log) -> Result<MirrorTail, StorageError> {
    let end = log.end_offset();
    let records = match log.read(end + -1, ReadLimits { end_offset: end, bytes_max: 0, at_least_one: true }) {
        Ok(records) if !records.is_empty() => records,
        Ok(_) | Err(StorageError::OutOfRange { .. }) => return Ok(MirrorTail { end, last_batch: None }),
        Err(error) => return Err(error),
    };
    let failed = |source| StorageError::Io { action: "read", path: log.dir().into(), source };
    let batch = RecordBatch::take(&mut records.into_bytes().map_err(failed)?).map_err(|error| {
        StorageError::Corrupt {
            path: log.dir().into(),
            position: 0,
            reason: format!("invalid batch before offset {end}: {error}"),
        }
    })?;
    Ok(MirrorTail { end, last_batch: (!padding::is_padding(batch.header())).then_some(batch) })
}
