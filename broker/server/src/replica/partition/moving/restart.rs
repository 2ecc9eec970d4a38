//! Restarts a copy whose next records are no longer on the disk. The copy inherits the remote part without reading the bucket.

use milena_core::partition::Replica;
use milena_storage::log::Resume;
use milena_storage::{Log, StorageError};

use super::LogCopy;
use crate::replica::partition::Partition;
use crate::replica::partition::tier::remote_part;

impl Partition {
    /// Empties the copy at the local start of `log`. Returns false without a change if `log` lost segments or records meanwhile.
    pub(super) fn restart_copy(
        &self,
        copy: &LogCopy,
        state: &mut Replica,
        log: &Log,
    ) -> Result<bool, StorageError> {
        let remote = remote_part(log);
        if remote.is_empty() {
            // This offset can be inside a batch, where no producer state exists.
            copy.log.truncate_fully(remote.start)?;
        } else {
            let (epochs, producers) = (log.epochs().to_vec(), self.producers_at(log, remote.end, None));
            if remote_part(log) != remote || matches!(producers, Err(StorageError::OutOfRange { .. })) {
                return Ok(false);
            }
            copy.log.resume(&Resume { log_start: remote.start, epochs, producers: producers? })?;
        }
        copy.restore_producers(state).map(|()| true)
    }
}
