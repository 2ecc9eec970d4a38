//! What a coordinator needs of the log it lives in.
//!
//! The trait exists so that the task can be driven by tests without a disk; [`Led`](super::leader::Led) is the one
//! implementation of the broker.

use std::future::Future;

use bytes::Bytes;
use milena_core::partition::AppendOrigin;
use milena_protocol::records::{BatchError, RecordBatch, batches};
use milena_protocol::{ErrorCode, Offset};

use super::kind::Kind;

/// A partition of a coordinators' topic that this broker leads.
pub(crate) trait Journal: Clone + Send + Sync + 'static {
    /// Appends a batch and yields the offset after it.
    fn append(&self, batch: &RecordBatch, origin: AppendOrigin) -> Result<Offset, ErrorCode>;

    /// Whether everything below `end` is committed, and this broker leads.
    fn is_committed(&self, end: Offset) -> bool;

    /// Resolves once everything below `end` is committed; an error says that this broker leads no more.
    fn committed(&self, end: Offset) -> impl Future<Output = Result<(), ErrorCode>> + Send;

    /// The first offset there is and the one after the last.
    fn range(&self) -> (Offset, Offset);

    /// Whole committed batches from `offset` on, none where they end.
    fn read(&self, offset: Offset) -> Result<Bytes, ErrorCode>;
}

/// Gives `machine` every record of `bytes`; yields the offset after the last batch.
pub(super) fn replay<K: Kind>(bytes: Bytes, machine: &mut K) -> Result<Option<Offset>, BatchError> {
    let mut end = None;
    for batch in batches(bytes) {
        let batch = batch?;
        end = Some(batch.header().last_offset() + 1);
        K::decode(&batch, &mut |record| machine.replay(record))?;
    }
    Ok(end)
}
