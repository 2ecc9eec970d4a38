//! Runs one round of a background task for all directories, on the calling thread.

use milena_core::partition::dirtiest;
use milena_storage::StorageError;
use tokio_util::sync::CancellationToken;

use crate::replica::log_dir::File;
use crate::replica::registry::Partitions;

impl Partitions {
    pub(crate) fn report_failures(&self) {
        self.dirs().iter().for_each(|dir| self.report_failures_in(dir));
        self.dirs().iter().for_each(|dir| dir.renew_marker(&*self.0.disk));
    }

    pub(crate) fn reopen_logs(&self) {
        self.dirs().iter().for_each(|dir| self.reopen_logs_in(dir));
    }

    pub(super) fn sweep_logs(&self) {
        self.dirs().iter().for_each(|dir| self.sweep_logs_in(dir));
    }

    pub(super) fn flush_and_sweep(&self) {
        self.dirs().iter().for_each(|dir| self.flush_and_sweep_in(dir));
    }

    pub(super) fn sync_topic_ids(&self) {
        self.dirs().iter().for_each(|dir| self.sync_topic_ids_in(dir));
    }

    pub(super) fn clean(&self) {
        self.dirs().iter().for_each(|dir| self.clean_in(dir));
    }

    pub(super) fn write_recovery_points(&self) -> Result<(), StorageError> {
        self.checkpoint(File::RecoveryPoints)
    }

    pub(super) fn write_start_offsets(&self) -> Result<(), StorageError> {
        self.checkpoint(File::StartOffsets)
    }

    pub(super) fn write_high_watermarks(&self) -> Result<(), StorageError> {
        self.checkpoint(File::HighWatermarks)
    }

    fn checkpoint(&self, file: File) -> Result<(), StorageError> {
        let written: Vec<_> = self.0.dirs.online().map(|dir| self.checkpoint_in(dir, file)).collect();
        written.into_iter().collect()
    }

    pub(super) fn compact_dirtiest(&self, threads: u32, stop: &CancellationToken) -> bool {
        let planned = dirtiest(self.dirs().iter().filter_map(|dir| self.dirtiest_in(dir)));
        planned.is_some_and(|(partition, plan)| self.compact(&partition, &plan, threads, stop))
    }

    /// Returns true if any copy is still behind.
    pub(super) fn advance_moves(&self) -> bool {
        self.0.moves.partitions().iter().filter(|partition| self.advance_move(partition)).count() > 0
    }
}
