//! The log interface that a coordinator uses.
//!
//! The trait lets tests run the coordinator task without a disk. [`LeaderLog`](super::leader::LeaderLog) is the only
//! implementation in the broker.

use std::future::Future;

use bytes::Bytes;
use milena_core::partition::AppendOrigin;
use milena_protocol::records::{BatchError, RecordBatch, batches};
use milena_protocol::{ErrorCode, Offset};

use super::kind::Kind;
use super::memory::StateMemory;

/// A partition of a coordinator topic that this broker leads.
pub(crate) trait CoordinatorLog: Clone + Send + Sync + 'static {
    /// Appends a batch and returns the next offset. After NOT_LEADER_OR_FOLLOWER, the batch may still reach the log.
    fn append(
        &self,
        batch: RecordBatch,
        origin: AppendOrigin,
    ) -> impl Future<Output = Result<Offset, ErrorCode>> + Send;

    /// Returns true if all records below `end` are committed and this broker is still the leader.
    fn is_committed(&self, end: Offset) -> bool;

    /// Waits until all records below `end` are committed. Fails if this broker is no longer the leader.
    fn committed(&self, end: Offset) -> impl Future<Output = Result<(), ErrorCode>> + Send;

    /// Returns the log start offset and the log end offset, after all earlier appends have completed.
    fn range(&self) -> impl Future<Output = Result<(Offset, Offset), ErrorCode>> + Send;

    /// Waits for `work`, unless the log's directory stalls first.
    fn unless_stalled<T>(
        &self,
        work: impl Future<Output = T> + Send,
    ) -> impl Future<Output = Result<T, ErrorCode>> + Send {
        async { Ok(work.await) }
    }

    /// Reads complete, committed batches starting at `offset`. Returns no bytes at the end of the committed data.
    fn read(&self, offset: Offset) -> Result<Bytes, ErrorCode>;
}

/// Replays every record of `bytes` into `machine`. Returns the offset after the last batch.
pub(super) fn replay<K: Kind>(
    bytes: Bytes,
    machine: &mut K,
    memory: &mut StateMemory,
) -> Result<Option<Offset>, BatchError> {
    let mut end = None;
    for batch in batches(bytes) {
        let batch = batch?;
        end = Some(batch.header().last_offset() + 1);
        machine.follow_log_time(batch.header().max_timestamp);
        K::decode(&batch, &mut |record| {
            machine.replay(record);
            memory.apply::<K>(std::slice::from_ref(record), None);
        })?;
    }
    Ok(end)
}
