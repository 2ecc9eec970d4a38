//! Sets up a partition on this broker: chooses its log directory, opens its log, and reports the directory to the controller.

use std::sync::Arc;

use milena_core::config::broker::server;
use milena_core::config::effective::TopicConfig;
use milena_core::metadata::directory::{CLOSED, UNASSIGNED};
use milena_core::metadata::topic_name::TRANSACTION_STATE;
use milena_core::metadata::{MetadataImage, PartitionImage, TopicImage};
use milena_protocol::{NodeId, Offset, PartitionIndex};
use milena_storage::log::{OnGap, set_aside_unreadable};
use milena_storage::{LogOpenOptions, PartitionKey, StorageError, dir};

use super::checkpoints::store_offsets;
use super::doubt::Trust;
use super::lost::{has_other_electable, is_electable};
use super::{Inner, LogDir, key, live_replica};
use crate::replica::log_dir::File;
use crate::replica::partition::{Partition, PartitionParams};
use crate::runtime::clock::now;

/// A log to open or to create.
pub(super) struct LogToOpen<'a> {
    pub(super) topic: &'a TopicImage,
    pub(super) index: PartitionIndex,
    pub(super) config: Arc<TopicConfig>,
    pub(super) dir: Arc<LogDir>,
    /// `None` for a log that is new in the directory.
    pub(super) recovery: Option<Recovery>,
    pub(super) trust: Trust,
}

/// A high watermark above any log end offset. Storing it marks a log as incomplete.
pub(super) const BEYOND_ANY_END: Offset = Offset(i64::MAX);

/// How an existing log is opened. The default values assume that the previous process was killed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Recovery {
    /// True if a clean shutdown closed the log.
    pub(super) is_clean: bool,
    /// The size of the log at that shutdown.
    pub(super) size_bytes: Option<u64>,
    /// True if startup has already found the topic id in the log's directory.
    pub(super) has_topic_id: bool,
    /// True if recovery must check the whole log instead of starting at the recovery point.
    pub(super) checks_whole_log: bool,
    pub(super) rebuilds_aborted_index: bool,
    /// True if the log should contain everything that was written to it, so that missing records cannot be due to a power loss.
    pub(super) has_kept_writes: bool,
}

impl LogToOpen<'_> {
    pub(super) fn key(&self) -> PartitionKey {
        key(self.topic, self.index)
    }

    pub(super) fn assigned(&self) -> Option<&PartitionImage> {
        self.topic.partition(self.index)
    }

    /// Returns true if the opened log ends below its checkpointed high watermark or log start offset. Also returns true if
    /// recovery dropped any batch because of corruption. The stored high watermark is a few seconds old, so even a batch above it
    /// may have been committed.
    pub(super) fn has_lost_records(&self, partition: &Partition) -> bool {
        let checkpoints = self.dir.checkpoints();
        let committed =
            [File::HighWatermarks, File::StartOffsets].map(|file| checkpoints.offset(file, partition.name()));
        partition.log().has_lost_batches()
            || committed.into_iter().flatten().any(|offset| offset > partition.log_end_offset())
    }

    fn opening(&self, node: NodeId, key: &PartitionKey, recovery: Recovery) -> LogOpenOptions {
        let checkpoints = self.dir.checkpoints();
        let recovery_point =
            checkpoints.offset(File::RecoveryPoints, key).filter(|_| !recovery.checks_whole_log);
        // Milena leaves gaps between segments only below the recovery point or the cleaner offset. Apache Kafka can leave them
        // anywhere in a compacted log. A gap can also mean that the end of a segment was lost, but only after a power loss.
        let may_have_gaps = checkpoints.was_absent(File::RecoveryPoints)
            || self.config.cleanup_compact && (!self.dir.has_power_loss() || recovery.checks_whole_log);
        let (evidence, assigned) = (&self.dir.evidence, self.assigned());
        let cleaned_to = checkpoints.offset(File::CleanerOffsets, key);
        let has_old_gaps = (self.config.cleanup_compact || cleaned_to.is_some()) && evidence.has_old_gaps();
        let on_gap = match assigned {
            Some(it) if !is_electable(node, it) && has_other_electable(node, it) => OnGap::Truncate,
            _ if has_old_gaps => OnGap::Accept,
            _ => OnGap::Repair,
        };
        LogOpenOptions {
            is_copy: self.dir.is_unchecked() && self.recovery.is_some(),
            is_restored: self.trust.is_restored && self.recovery.is_some(),
            on_gap,
            clean: recovery.is_clean,
            recovery_point,
            start_offset: checkpoints.offset(File::StartOffsets, key),
            high_watermark: checkpoints.offset(File::HighWatermarks, key),
            may_have_gaps,
            cleaned_to,
            size_bytes: recovery.size_bytes,
            has_other_replicas: assigned.is_some_and(|it| it.replicas.len() > 1),
            rebuilds_aborted_index: recovery.rebuilds_aborted_index,
            has_kept_writes: recovery.has_kept_writes,
            leader_epoch_max: assigned.map(|it| it.leader_epoch),
            ..LogOpenOptions::default()
        }
    }
}

impl Inner {
    /// Chooses the directory for a log that is not open, and increments that directory's log count. Returns `None` in three
    /// cases: the log is offline, it may be in a failed directory, or it is lost and must not be recreated yet.
    pub(super) fn place(
        &self,
        topic: &TopicImage,
        index: PartitionIndex,
        assigned: &PartitionImage,
    ) -> Option<Arc<LogDir>> {
        if self.offline.lock().contains_key(&(topic.id, index))
            || !self.may_create(&(topic.id, index), assigned)
        {
            return None;
        }
        if let Some(dir) = self.moves.take_preferred_dir(&key(topic, index)) {
            dir.increment_log_count();
            return Some(dir);
        }
        self.dirs.place(assigned.directory(self.node_id).unwrap_or(UNASSIGNED))
    }

    /// Reports a replica's directory to the controller unless the metadata already has it. If the directory is stalled or stays
    /// full and another replica can lead, reports [`CLOSED`] instead, so that this replica stops leading and leaves the ISR.
    /// A damaged leader does so until its epoch ends.
    pub(super) fn report_directory(&self, image: &MetadataImage, partition: &Partition) {
        if let Some((_, assigned)) = self.assignment(image, &partition.id()) {
            self.report_assigned(image, partition, assigned);
        }
    }

    /// Like [`Inner::report_directory`]. `assigned` is the partition's entry in `image`.
    pub(super) fn report_assigned(
        &self,
        image: &MetadataImage,
        partition: &Partition,
        assigned: &PartitionImage,
    ) {
        let (id, stored) = (partition.id(), assigned.directory(self.node_id));
        let target = partition.future_dir().filter(|it| self.moves.has_reported(&id, stored == Some(it.id)));
        // Read after the target, so that a move that completes now cannot cause a report of the former directory.
        let dir = partition.dir();
        let directory = match target {
            _ if self.is_closed_by_stall(image, partition, assigned) => CLOSED,
            _ if *partition.failures().resigns_in.lock() == Some(assigned.leader_epoch)
                && self.can_another_lead(image, assigned) =>
            {
                CLOSED
            }
            Some(target) => target.id,
            None if dir.health.stays_full() && self.can_another_lead(image, assigned) => CLOSED,
            None => dir.id,
        };
        // When Kafka's controller handles a directory assignment, it bases the election on the replica's previous directory. An
        // offline partition therefore gets a leader only after the same assignment is sent a second time.
        let awaits_election = assigned.leader == NodeId::NONE
            && directory != CLOSED
            && is_electable(self.node_id, assigned)
            && image.is_active(self.node_id);
        if stored != Some(directory) || awaits_election {
            self.assignments.submit(id, directory);
        }
    }

    /// Whether another replica leads, or is in sync and could take over from this one.
    pub(super) fn can_another_lead(&self, image: &MetadataImage, assigned: &PartitionImage) -> bool {
        if assigned.leader != self.node_id {
            return assigned.leader != NodeId::NONE;
        }
        let mut others = assigned.isr.iter().filter(|node| **node != self.node_id);
        others.any(|node| live_replica(image, assigned, *node).is_some_and(|broker| !broker.is_stopping))
    }

    /// Opens or creates a log. If the log's directory exists but has another topic id, first renames it to a `-stray` directory.
    pub(super) fn open_partition(&self, log: &LogToOpen<'_>) -> anyhow::Result<Partition> {
        let (key, topic, log_dir, disk) = (log.key(), log.topic, &log.dir, &*self.disk);
        let path = log_dir.path.join(key.to_string());
        let found = match log.recovery {
            Some(recovery) if recovery.has_topic_id => Some(topic.id),
            _ => dir::read_topic_id(disk, &path)?,
        };
        let is_other = found.is_some_and(|id| id != topic.id);
        let recovery = log.recovery.filter(|_| !is_other);
        if recovery.is_none() {
            log_dir.checkpoints().remove(&key);
            log_dir.write_lowered(disk, &key)?;
        }
        if is_other {
            self.set_aside(log_dir, &key, &path)?;
        }
        let high_watermark = log_dir.checkpoints().offset(File::HighWatermarks, &key);
        // A restore needs no records of `__transaction_state`.
        let has_bucket = self.backs_up && &*topic.name != TRANSACTION_STATE;
        let opening =
            LogOpenOptions { has_bucket, ..log.opening(self.node_id, &key, recovery.unwrap_or_default()) };
        let partition = Partition::open(PartitionParams {
            disk: &self.disk,
            path: &path,
            node_id: self.node_id,
            topic: topic.name.clone(),
            topic_id: topic.id,
            index: log.index,
            traffic: self.traffic.for_topic(topic.id),
            config: log.config.clone(),
            opening,
            high_watermark,
            dir: log_dir.clone(),
            lag_ms_max: self.properties.long(&server::REPLICA_LAG_TIME_MAX_MS),
            has_topic_id: found == Some(topic.id),
        })
        .map_err(|error| {
            let may_truncate = log.assigned().is_some_and(|it| has_other_electable(self.node_id, it));
            set_aside_unreadable(disk, &error, may_truncate, now()).err().unwrap_or(error)
        })?;
        if has_bucket {
            partition.retention_limit().enable();
        }
        // A power loss may have removed the `.milena_made` line of a log that is not in any checkpoint yet.
        let is_listed =
            high_watermark.is_some() || log_dir.created_in_last_run.contains(&(topic.id, log.index));
        if found != Some(topic.id) || !is_listed {
            if high_watermark.is_none() {
                // The next checkpoint replaces `.milena_made`, even if this log is not hosted by then.
                log_dir.checkpoints().set(File::HighWatermarks, &key, Offset::ZERO);
            }
            log_dir.created.add(disk, &log_dir.path, (topic.id, log.index))?;
        }
        let cleaned_to = log_dir.checkpoints().offset(File::CleanerOffsets, &key);
        // Any log that has gone back can have missed tombstones.
        let is_unconfirmed = log.trust.is_unconfirmed || log.has_lost_records(&partition);
        if let Some(assigned) = log.assigned() {
            let trust = Trust { is_unconfirmed, ..log.trust };
            trust.apply(&partition, (self.node_id, assigned), cleaned_to, high_watermark)?;
        }
        partition
            .cleaner()
            .resume(cleaned_to.map_or(Offset::NONE, |offset| offset.min(partition.log_end_offset())));
        if log.has_lost_records(&partition) {
            // The next startup must also detect the loss. The periodic checkpoint task retries a failed write.
            log_dir.write_checkpoints(disk, &[File::HighWatermarks]).ok();
        } else {
            self.lower_checkpoints(&partition)?;
        }
        Ok(partition)
    }

    /// Lowers the checkpoints to the offsets that recovery found. Must run before the log accepts appends.
    pub(super) fn lower_checkpoints(&self, partition: &Partition) -> Result<(), StorageError> {
        debug_assert!(partition.progress().leader_epoch.0 < 0, "the replica has had no role");
        let (dir, key) = (partition.dir(), partition.name());
        {
            let mut checkpoints = dir.checkpoints();
            checkpoints.lower(key, partition.log_end_offset());
            if checkpoints.offset(File::RecoveryPoints, key) > Some(partition.recovery_point()) {
                store_offsets(&mut checkpoints, &[File::RecoveryPoints], partition);
            }
        }
        dir.write_lowered(&*self.disk, key)
    }
}
