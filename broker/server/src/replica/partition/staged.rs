//! Writes the log of a restored partition in the staging directory, without syncs. All calls block.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use milena_core::config::effective::TopicConfig;
use milena_core::fetcher::Key;
use milena_core::mirror::TopicState;
use milena_core::partition::Replica;
use milena_core::remote::PartitionCut;
use milena_protocol::records::{BatchBuilder, RecordBatch};
use milena_protocol::{LeaderEpoch, NodeId, Offset, Timestamp, TopicId};
use milena_storage::{AssignedBatch, Disk, EpochStart, Log, LogConfig, LogOpenOptions, StorageError};

use super::follow::{groups, placed};
use super::{ReplicaProducers, log_config, replica_rules};
use crate::runtime::clock::now;

/// A log that a restore is writing. No `Partition` uses it yet.
pub(crate) struct StagedLog {
    topic_id: TopicId,
    log: Log,
    segment_bytes: usize,
    restored: Range<Offset>,
    epochs: Vec<EpochStart>,
    plan_epoch: LeaderEpoch,
    producers: Replica,
    /// An empty producer state, which the final snapshot stores instead of `producers`. `None` for a mirrored topic, which keeps
    /// its producers because the mirror's source continues their transactions.
    no_producers: Option<Replica>,
}

impl StagedLog {
    /// Creates an empty log. It begins at the log start offset if the partition is downloaded, and otherwise at the restored end.
    pub(crate) fn create(
        disk: Arc<dyn Disk>,
        path: &Path,
        key: Key,
        config: &TopicConfig,
        cut: &PartitionCut,
        plan_epoch: LeaderEpoch,
    ) -> Result<Self, StorageError> {
        let end = cut.restored_end();
        // Open the log as not tiered, because a tiered log would sync `.milena_remote`.
        let log_config = LogConfig { is_tiered: false, ..log_config(config) };
        let start_offset = Some(if cut.is_downloaded { cut.log_start } else { end });
        let options = LogOpenOptions { start_offset, now: now(), ..LogOpenOptions::default() };
        let new_replica = || {
            let mut replica = Replica::new(NodeId::NONE, end, replica_rules(config, key.partition, 0));
            replica.restore_high_watermark(end);
            replica
        };
        let epochs = cut.history(plan_epoch).epochs.into_iter();
        Ok(Self {
            log: Log::open(disk, path, log_config, options)?,
            topic_id: key.topic_id,
            segment_bytes: log_config.segment_bytes as usize,
            restored: cut.log_start..end,
            epochs: epochs.map(|(epoch, start_offset)| EpochStart { epoch, start_offset }).collect(),
            plan_epoch,
            producers: new_replica(),
            no_producers: config
                .mirror
                .as_ref()
                .is_none_or(|it| it.state == TopicState::Promoted)
                .then(new_replica),
        })
    }

    /// Appends batches with their own offsets and epochs.
    pub(crate) fn append(&mut self, batches: Vec<RecordBatch>) -> Result<(), StorageError> {
        groups(batches, self.segment_bytes).try_for_each(|group| self.write(&placed(&group)))
    }

    /// Appends `added` after the restored records, and writes the log's other files. Returns the range of its offsets.
    pub(crate) fn finish(
        mut self,
        added: &[RecordBatch],
        backed_up_at: Timestamp,
    ) -> Result<Range<Offset>, StorageError> {
        if self.log.end_offset() < self.restored.end {
            // The last batches were compacted or omitted. Append an empty batch, so that their offsets are not assigned again.
            let base_offset = self.restored.end + -1;
            let leader_epoch = self.epochs.last().map_or(self.plan_epoch, |last| last.epoch);
            self.write(&[AssignedBatch {
                batch: &BatchBuilder::default().build(),
                base_offset,
                leader_epoch,
            }])?;
        }
        for batch in added {
            let (base_offset, leader_epoch) = (self.log.end_offset(), self.plan_epoch);
            self.write(&[AssignedBatch { batch, base_offset, leader_epoch }])?;
        }
        let (start, end) = (self.restored.start, self.log.end_offset());
        if end > Offset::ZERO {
            let replica = self.no_producers.as_mut().unwrap_or(&mut self.producers);
            self.log.write_snapshot(&ReplicaProducers::new(replica, now()))?;
        }
        // Write the topic id after the batches, because the first append would sync its file.
        self.log.write_topic_id(self.topic_id)?;
        self.log.finish_restored(start, &self.epochs, backed_up_at)?;
        Ok(start..end)
    }

    fn write(&mut self, batches: &[AssignedBatch<'_>]) -> Result<(), StorageError> {
        self.log
            .append_copied(batches, now(), &mut ReplicaProducers::new(&mut self.producers, now()))
            .map(drop)
    }
}
