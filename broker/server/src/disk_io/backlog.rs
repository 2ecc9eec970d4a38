//! Limits the memory of the producers' batches that wait for a directory's writer threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use milena_protocol::ErrorCode;

/// Above this size, a connection starts no further request until its latest append has completed.
const PIPELINED_BYTES_MAX: usize = 16 << 20;
/// Above this size, appends are rejected. Batches stay queued when their connection closes, so the first limit is not enough.
const BYTES_MAX: usize = 128 << 20;
/// The estimated size of a job without its batch.
const JOB_BYTES: usize = 512;

#[derive(Debug, Default)]
pub(crate) struct Backlog(Arc<AtomicUsize>);

/// Counts a batch until it is dropped.
pub(crate) struct Charge {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl Backlog {
    pub(crate) fn allows_pipelining(&self) -> bool {
        self.0.load(Ordering::Relaxed) <= PIPELINED_BYTES_MAX
    }

    pub(crate) fn charge(&self, batch_bytes: usize) -> Result<Charge, ErrorCode> {
        let charge = Charge { total: self.0.clone(), bytes: batch_bytes + JOB_BYTES };
        let before = self.0.fetch_add(charge.bytes, Ordering::Relaxed);
        if before > BYTES_MAX { Err(ErrorCode::KafkaStorageError) } else { Ok(charge) }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_backlog_rejects_batches_until_one_is_written() {
        let backlog = Backlog::default();
        let large = backlog.charge(BYTES_MAX).unwrap();
        assert_eq!(backlog.charge(1).err(), Some(ErrorCode::KafkaStorageError));
        drop(large);
        assert!(backlog.charge(1).is_ok());
    }
}
