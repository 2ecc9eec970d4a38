//! Allocates producer ids from blocks that the controller assigns to this broker.
//!
//! A new block is requested when no ids are left. Concurrent callers each request their own block, so that none waits for
//! another, and the unused ids are shared. Ids left in a block at a crash are never used.

use std::ops::Range;

use milena_protocol::messages::allocate_producer_ids::AllocateProducerIdsRequest;
use milena_protocol::{ErrorCode, ProducerId};
use milena_sync::Mutex;

use super::Partitions;
use crate::rpc::controller_channel::ControllerChannel;

/// Maximum number of stored blocks. Extra blocks from a burst of concurrent requests are dropped.
const BLOCKS_KEPT_MAX: usize = 16;

/// Ids that are assigned to this broker but not yet to a producer.
#[derive(Debug, Default)]
pub(super) struct ProducerIds(Mutex<Vec<Range<i64>>>);

impl ProducerIds {
    fn take(&self) -> Option<ProducerId> {
        let mut blocks = self.0.lock();
        while let Some(block) = blocks.last_mut() {
            match block.next() {
                Some(id) => return Some(ProducerId(id)),
                None => drop(blocks.pop()),
            }
        }
        None
    }

    fn keep(&self, block: Range<i64>) {
        let mut blocks = self.0.lock();
        if blocks.len() < BLOCKS_KEPT_MAX {
            blocks.push(block);
        }
    }
}

impl Partitions {
    /// Returns an id that no producer of the cluster has used. `broker_epoch` is the epoch of this broker.
    pub(crate) async fn next_producer_id(
        &self,
        controller: &ControllerChannel,
        broker_epoch: i64,
    ) -> Result<ProducerId, ErrorCode> {
        if let Some(id) = self.0.producer_ids.take() {
            return Ok(id);
        }
        // Clients retry after this error.
        const RETRY_LATER: ErrorCode = ErrorCode::CoordinatorLoadInProgress;
        let request = AllocateProducerIdsRequest { broker_id: self.0.node_id.0, broker_epoch };
        let block = controller.send(&request).await.map_err(|error| {
            tracing::warn!(%error, "cannot allocate producer ids");
            RETRY_LATER
        })?;
        if block.error_code != 0 || block.producer_id_len < 1 {
            tracing::warn!(code = %ErrorCode::from(block.error_code), "cannot allocate producer ids");
            return Err(RETRY_LATER);
        }
        let first = block.producer_id_start;
        self.0
            .producer_ids
            .keep(first.saturating_add(1)..first.saturating_add(i64::from(block.producer_id_len)));
        Ok(ProducerId(first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_id_of_every_block_is_given_once() {
        let ids = ProducerIds::default();
        ids.keep(5..7);
        ids.keep(100..101);
        let mut ids_taken: Vec<i64> = std::iter::from_fn(|| ids.take()).map(|id| id.0).collect();
        ids_taken.sort_unstable();
        assert_eq!(ids_taken, [5, 6, 100]);
        assert_eq!(ids.take(), None);
    }
}
