//! Appends batches that already have their offsets to the log of a leader. [`padding`] fills the gaps between them.

use std::sync::Arc;

use milena_core::config::effective::TopicConfig;
use milena_protocol::records::RecordBatch;
use milena_protocol::{ErrorCode, LeaderEpoch, Offset};

use super::Partition;
use super::append::WriteOptions;
use super::follow::{groups, placed};
use crate::runtime::clock::now;

pub(super) mod padding;

/// Appends as the leader of `epoch`. The code that creates it must hold the `writes` lock, and publish the state afterwards.
pub(crate) struct OffsetWriter<'a> {
    pub(super) partition: &'a Partition,
    pub(super) epoch: LeaderEpoch,
}

impl Partition {
    /// Runs `write` as the leader of `epoch`, and publishes the new state even if it fails. Returns the log end offset. Fails
    /// with POLICY_VIOLATION if `is_allowed` rejects the topic's configuration. Blocks.
    pub(crate) fn append_at_offsets(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        is_allowed: impl FnOnce(&TopicConfig) -> bool,
        write: impl FnOnce(&OffsetWriter<'_>) -> Result<(), ErrorCode>,
    ) -> Result<Offset, ErrorCode> {
        let _writes = self.lock_writes();
        self.check_leader(epoch)?;
        if !is_allowed(&self.config.load()) {
            return Err(ErrorCode::PolicyViolation);
        }
        self.dir.load().health.check_write()?;
        let written = write(&OffsetWriter { partition: self, epoch });
        let state = self.lock();
        self.publish(&state);
        self.flush_if_awaited(&state);
        written.map(|()| state.log_end())
    }
}

impl OffsetWriter<'_> {
    /// Makes a log that has no batches and no epochs begin at `start`. Followers get OFFSET_OUT_OF_RANGE and restart there too.
    pub(crate) fn start_unused_log_at(&self, start: Offset) -> Result<(), ErrorCode> {
        let log = self.partition.log();
        if start <= log.end_offset() || log.last_epoch().is_some() || log.size_bytes() > 0 {
            return Ok(());
        }
        if start > padding::OFFSET_MAX {
            return Err(ErrorCode::InvalidRecord);
        }
        self.partition.change_log(|log| log.truncate_fully(start))?;
        let mut state = self.partition.lock();
        state.truncated(start);
        state.update_high_watermark(start);
        Ok(())
    }

    /// Appends the batches at their own offsets, with this leader's epoch. Pads the log to end at `skip_to` or later.
    pub(crate) fn append(&self, batches: Vec<RecordBatch>, skip_to: Option<Offset>) -> Result<(), ErrorCode> {
        debug_assert!(self.partition.lock().is_leader(), "only a leader appends with its own epoch");
        let (partition, log, epoch) = (self.partition, self.partition.log(), self.epoch);
        let position = padding::Position {
            end: log.end_offset(),
            is_empty: log.start_offset() == log.end_offset(),
            begins_epoch: log.last_epoch() != Some(epoch),
        };
        let batches = padding::pad(position, batches, skip_to).ok_or(ErrorCode::InvalidRecord)?;
        for group in groups(batches, partition.segment_bytes()) {
            let mut assigned = placed(&group);
            assigned.iter_mut().for_each(|batch| batch.leader_epoch = epoch);
            let end = group.last().map_or(position.end, |last| last.header().next_offset());
            let awaits_sync = end - log.durable_end() >= partition.config.load().flush_messages;
            partition.write(&assigned, WriteOptions { awaits_sync, has_own_epoch: false }, now()).1?;
            group.iter().for_each(|batch| {
                partition.traffic.appended(batch.size_bytes(), batch.header().count);
                partition.unreported.produced(batch.size_bytes());
            });
        }
        Ok(())
    }
}
