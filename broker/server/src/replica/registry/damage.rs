//! The steps of a repair that change checkpoints or the metadata. All of them block.

use std::sync::Arc;

use milena_core::metadata::PartitionImage;
use milena_protocol::Offset;
use milena_storage::StorageError;

use super::Partitions;
use crate::replica::log_dir::File;
use crate::replica::partition::Partition;

impl Partitions {
    /// Returns the metadata of a hosted partition. Does not block.
    pub(crate) fn assignment(&self, partition: &Partition) -> Option<PartitionImage> {
        self.0.assignment(&self.0.hosted.load().image, &partition.id()).map(|(_, assigned)| assigned.clone())
    }

    /// Ends the leadership of a damaged replica, if another one can lead. The replica then joins the ISR again.
    pub(crate) fn resign_damaged(&self, partition: &Partition) {
        let progress = partition.progress();
        *partition.failures().resigns_in.lock() = progress.is_leader.then_some(progress.leader_epoch);
        self.0.publish(|hosted| {
            if hosted.has_in(&partition.dir(), partition) {
                self.0.report_directory(&hosted.image, partition);
            }
        });
    }

    /// Stores the offsets that explain the gaps of rewritten segments to recovery.
    ///
    /// With `has_foreign_batches`, the next cleaning begins at the log start. It could otherwise remove a tombstone, and keep a
    /// copied value of its key.
    pub(crate) fn store_before_swap(
        &self,
        partition: &Arc<Partition>,
        has_foreign_batches: bool,
    ) -> Result<(), StorageError> {
        self.write_checkpoint_for(partition, File::RecoveryPoints)?;
        if has_foreign_batches && partition.config().cleanup_compact {
            partition.cleaner().resume(Offset::NONE);
            self.write_checkpoint_for(partition, File::CleanerOffsets)?;
        }
        self.store_starts(&partition.dir(), std::slice::from_ref(partition))
    }
}
