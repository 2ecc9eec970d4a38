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

/// A partition of a coordinator topic that this broker leads.
pub(crate) trait CoordinatorLog: Clone + Send + Sync + 'static {
    /// Appends a batch and returns the next offset.
    fn append(&self, batch: &RecordBatch, origin: AppendOrigin) -> Result<Offset, ErrorCode>;

    /// Returns true if all records below `end` are committed and this broker is still the leader.
    fn is_committed(&self, end: Offset) -> bool;

    /// Waits until all records below `end` are committed. Fails if this broker is no longer the leader.
    fn committed(&self, end: Offset) -> impl Future<Output = Result<(), ErrorCode>> + Send;

    /// Returns the log start offset and the log end offset.
    fn range(&self) -> (Offset, Offset);

    /// Reads complete, committed batches starting at `offset`. Returns no bytes at the end of the committed data.
    fn read(&self, offset: Offset) -> Result<Bytes, ErrorCode>;
}

/// Replays every record of `bytes` into `machine`. Returns the offset after the last batch.
pub(super) fn replay<K: Kind>(bytes: Bytes, machine: &mut K) -> Result<Option<Offset>, BatchError> {
    let mut end = None;
    for batch in batches(bytes) {
        let batch = batch?;
        end = Some(batch.header().last_offset() + 1);
        K::decode(&batch, &mut |record| machine.replay(record))?;
    }
    Ok(end)
}
