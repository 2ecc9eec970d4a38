//! Copies the offsets of the partitions to the checkpoint files of their directories.

use std::sync::Arc;

use milena_storage::StorageError;

use super::{HostedPartitions, Inner, LogDir, Partitions};
use crate::replica::log_dir::{Checkpoints, File, Work};
use crate::replica::partition::Partition;
use crate::runtime::turn::with_yields;

impl Partitions {
    /// The periodic write of one file. Recovery points that are far behind are advanced first.
    pub(super) fn checkpoint_in(&self, dir: &LogDir, file: File) -> Result<(), StorageError> {
        if file == File::RecoveryPoints {
            for partition in self.0.due(dir, Work::AdvanceRecoveryPoint) {
                // After a failure, the recovery point is unchanged.
                partition.checkpoint_if_far().ok();
            }
        }
        self.0.store_history(dir, &self.0.hosted.load_full().image)?;
        self.0.write_current(dir, &[file])
    }

    /// Makes the log start offsets of some partitions of `dir` durable, with one write. Blocks.
    pub(crate) fn store_starts(
        &self,
        dir: &LogDir,
        partitions: &[Arc<Partition>],
    ) -> Result<(), StorageError> {
        let starts: Vec<_> = partitions.iter().map(|it| (it, it.log_start_offset())).collect();
        partitions.iter().for_each(|it| dir.activity.add(it.id()));
        self.0.write_current(dir, &[File::StartOffsets])?;
        starts.into_iter().filter(|(it, _)| it.is_in(dir)).for_each(|(it, start)| it.set_stored_start(start));
        Ok(())
    }

    /// Makes the partition's current offset durable in one checkpoint file.
    pub(super) fn write_checkpoint_for(&self, partition: &Partition, file: File) -> Result<(), StorageError> {
        loop {
            let dir = partition.dir();
            dir.activity.add(partition.id());
            self.0.write_current(&dir, &[file])?;
            // Repeat only if a move has completed in the meantime.
            if partition.is_in(&dir) {
                return Ok(());
            }
        }
    }
}

impl Inner {
    /// Copies the offsets of the changed partitions to the lines, and writes the stale ones of `files`.
    pub(super) fn write_current(&self, dir: &LogDir, files: &[File]) -> Result<(), StorageError> {
        let truncations = dir.truncations.lock();
        for partition in with_yields(self.due(dir, Work::StoreOffsets).into_iter()) {
            let mut checkpoints = dir.checkpoints();
            // Checked under the lock, so that the removed lines of a deleted log are not added again.
            if self.hosted.load().has_in(dir, &partition) {
                store_offsets(&mut checkpoints, &File::ALL, &partition);
            }
        }
        drop(truncations);
        dir.write_all_logs(&*self.disk, files)
    }

    /// Writes `files` with the offsets of all partitions. For startup and shutdown, when no log is truncated or deleted.
    pub(super) fn write_checkpoints_in(
        &self,
        dir: &LogDir,
        hosted: &HostedPartitions,
        files: &[File],
    ) -> Result<(), StorageError> {
        hosted
            .partitions()
            .filter(|it| it.is_in(dir))
            .for_each(|it| store_offsets(&mut dir.checkpoints(), files, it));
        dir.write_all_logs(&*self.disk, files)
    }
}

/// Sets the lines of `files` to the current offsets of a partition.
pub(super) fn store_offsets(checkpoints: &mut Checkpoints, files: &[File], partition: &Partition) {
    checkpoints.update(files, partition.name(), |file| match file {
        File::RecoveryPoints => partition.recovery_point(),
        File::StartOffsets => partition.log_start_offset(),
        File::HighWatermarks => partition.high_watermark(),
        File::CleanerOffsets => partition.cleaner().cleaned_to(),
    });
}
