//! Limits the memory of the producers' batches that wait for a directory's writer threads.

use std::sync::OnceLock;

use milena_protocol::ErrorCode;

use crate::memory::Budget;
use crate::metrics::{Usage, UsageGuard};

/// The estimated size of a job without its batch.
const JOB_BYTES: usize = 512;

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    pub(crate) bytes: Usage,
    pub(crate) budget: OnceLock<Budget>,
}

impl Backlog {
    fn bytes_max(&self) -> usize {
        self.budget.get().copied().unwrap_or_default().write_queue()
    }

    /// Returns false if a connection must start no further request until its latest append has completed.
    pub(crate) fn allows_pipelining(&self) -> bool {
        self.bytes.get() <= self.bytes_max() / 8
    }

    /// Counts a batch. Its request is charged too, but a batch grows if its topic has another codec.
    pub(crate) fn charge(&self, batch_bytes: usize) -> Result<UsageGuard, ErrorCode> {
        let has_room = self.bytes.get() <= self.bytes_max();
        has_room.then(|| self.bytes.add(batch_bytes + JOB_BYTES)).ok_or(ErrorCode::KafkaStorageError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_backlog_rejects_batches_until_one_is_written() {
        let backlog = Backlog::default();
        let large = backlog.charge(backlog.bytes_max()).unwrap();
        assert_eq!(backlog.charge(1).err(), Some(ErrorCode::KafkaStorageError));
        drop(large);
        assert!(backlog.charge(1).is_ok());
    }
}
