//! Truncation of logs. The checkpoints are lowered first, so that a crash cannot leave a checkpointed offset above the
//! log end.

use std::sync::Arc;

use milena_core::fetcher::{Position, StepError};
use milena_protocol::LeaderEpoch;

use super::{Inner, Partitions};
use crate::replica::partition::{Partition, Promotion, TruncationTarget};

/// A truncation that the leader of `leader_epoch` requires.
pub(crate) struct Truncation {
    pub(crate) partition: Arc<Partition>,
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) target: TruncationTarget,
}

impl Inner {
    /// Removes copied batches above the mirror end, whose producer ids could make local batches look like duplicates. Returns false
    /// if the replica was closed instead. Blocks.
    pub(super) fn truncate_before_leading(&self, partition: &Partition) -> bool {
        if Promotion(partition).exceeded_end().is_none() {
            return true;
        }
        let dir = partition.dir();
        let _truncations = dir.truncations.lock();
        Promotion(partition).truncate_to_end(|end| {
            dir.checkpoints().lower(partition.name(), end);
            partition.mark_changed();
            dir.write_lowered(&*self.disk, partition.name()).is_ok()
        })
    }
}

impl Partitions {
    /// Truncates logs of one directory, and returns a result for each. Writes a checkpoint file only if it has an offset above a
    /// new log end, and at most once. Blocks.
    pub(crate) fn truncate(&self, truncations: &[Truncation]) -> Vec<Result<Position, StepError>> {
        let Some(dir) = truncations.first().map(|it| it.partition.dir()) else { return Vec::new() };
        // The lock prevents a checkpoint from storing the old offsets again before the logs are truncated.
        let _truncations = dir.truncations.lock();
        let plan = |Truncation { partition, leader_epoch, target }: &Truncation| {
            let (target, end) = partition.plan_truncation(*leader_epoch, target.clone())?;
            let mut checkpoints = dir.checkpoints();
            // The lines no longer belong to a partition that was deleted, moved or closed.
            if partition.progress().has_failed || !self.0.hosted.load().has_in(&dir, partition) {
                return Err(partition.rejected());
            }
            checkpoints.lower(partition.name(), end);
            partition.mark_changed();
            Ok(target)
        };
        let plans: Vec<_> = truncations.iter().map(plan).collect();
        let truncate = |(truncation, target): (&Truncation, Result<TruncationTarget, StepError>)| {
            let (partition, target) = (&truncation.partition, target?);
            let written = dir.write_lowered(&*self.0.disk, partition.name());
            written.map_err(|_| partition.rejected())?;
            partition.truncate_as_follower(truncation.leader_epoch, target)
        };
        truncations.iter().zip(plans).map(truncate).collect()
    }
}
