//! Truncation of follower logs. The checkpoints are lowered first, so that a crash cannot leave a checkpointed offset above the
//! log end.

use std::sync::Arc;

use milena_core::fetcher::{Position, StepError};
use milena_protocol::LeaderEpoch;

use super::Partitions;
use crate::replica::partition::{Partition, TruncationTarget};

/// A truncation that the leader of `leader_epoch` requires.
pub(crate) struct Truncation {
    pub(crate) partition: Arc<Partition>,
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) target: TruncationTarget,
}

impl Partitions {
    /// Truncates the logs, with at most one write of the checkpoints of each directory. Returns a result for each. Blocks.
    pub(crate) fn truncate(&self, truncations: &[Truncation]) -> Vec<Result<Position, StepError>> {
        // The lock prevents a checkpoint from storing the old offsets again before the logs are truncated.
        let _changes = self.0.lock_changes();
        let plan = |Truncation { partition, leader_epoch, target }: &Truncation| {
            let (target, end) = partition.plan_truncation(*leader_epoch, *target)?;
            partition.dir().checkpoints().lower(&partition.key, end);
            Ok(target)
        };
        let plans: Vec<_> = truncations.iter().map(plan).collect();
        let truncate = |(truncation, target): (&Truncation, Result<TruncationTarget, StepError>)| {
            let (partition, target) = (&truncation.partition, target?);
            let written = partition.dir().write_lowered(&*self.0.disk, &partition.key);
            written.map_err(|_| partition.rejected())?;
            partition.truncate_as_follower(truncation.leader_epoch, target)
        };
        truncations.iter().zip(plans).map(truncate).collect()
    }
}
