//! Allocates blocks of producer ids to brokers. An id is never allocated twice.
//!
//! The metadata log alone cannot ensure that: a cluster can start on empty volumes or on older copies while its producers keep
//! their ids. So each millisecond has its own block, and the controller skips the blocks of the past. Kafka accepts any increase.

use milena_protocol::messages::metadata_records::ProducerIdsRecord;
use milena_protocol::{ErrorCode, NodeId, ProducerId, Timestamp};

use super::{Controller, ControllerReply, Decision, PRODUCER_ID_BLOCK};

/// A later time counts as this one, in the year 2255. Ids then stay below 2^53, which JavaScript represents exactly.
const TIME_MS_MAX: i64 = 9_000_000_000_000;

impl Controller {
    pub(super) fn allocate_producer_ids(&mut self, now: Timestamp, broker: NodeId, epoch: i64) -> Decision {
        if let Err(rejection) = self.check_epoch(broker, epoch) {
            return (Vec::new(), ControllerReply::ProducerIds(Err(rejection)));
        }
        let first = self.image.next_producer_id().max(now.0.clamp(0, TIME_MS_MAX) * PRODUCER_ID_BLOCK);
        let Some(next_producer_id) = first.checked_add(PRODUCER_ID_BLOCK) else {
            return (Vec::new(), ControllerReply::ProducerIds(Err(ErrorCode::UnknownServerError.into())));
        };
        let record = ProducerIdsRecord { broker_id: broker.0, broker_epoch: epoch, next_producer_id };
        (vec![record.into()], ControllerReply::ProducerIds(Ok(ProducerId(first))))
    }
}
