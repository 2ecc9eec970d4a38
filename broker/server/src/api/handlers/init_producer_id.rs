//! InitProducerId (key 22, versions 0-5): an id for a producer.
//!
//! - Without a transactional id every request gets a new id with epoch 0 (KIP-98), also one that names the id it had
//!   (version 3 on, KIP-360): the producer begins anew.
//! - With one the coordinator gives the next epoch and fences the producer before. What that left open is aborted, which is
//!   CONCURRENT_TRANSACTIONS until it is done. An empty id is INVALID_REQUEST, a time-out beyond
//!   `transaction.max.timeout.ms` INVALID_TRANSACTION_TIMEOUT.
//! - Ids come from the controller in blocks of 1000; while there is no controller the answer is
//!   COORDINATOR_LOAD_IN_PROGRESS, which clients retry.
//!
//! Up to version 3 PRODUCER_FENCED is INVALID_PRODUCER_EPOCH. Version 6 (KIP-939) is not stable in Apache Kafka and not
//! advertised.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::transaction::{Init, Producer};
use milena_protocol::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId};

use crate::broker::Broker;
use crate::request::RequestContext;
use crate::transactions;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    match init(broker, request).await {
        Ok(producer) => InitProducerIdResponse {
            producer_id: producer.id.0,
            producer_epoch: producer.epoch.0,
            ..InitProducerIdResponse::default()
        },
        Err(code) => {
            let code = if context.version < 4 { transactions::for_older_clients(code) } else { code };
            InitProducerIdResponse {
                error_code: code.code(),
                producer_epoch: -1,
                ..InitProducerIdResponse::default()
            }
        }
    }
}

async fn init(broker: &Broker, request: InitProducerIdRequest) -> Result<Producer, ErrorCode> {
    if request.transactional_id.as_ref().is_some_and(|id| id.is_empty()) {
        return Err(ErrorCode::InvalidRequest);
    }
    // Both are known to a producer, or neither.
    if (request.producer_id == -1) != (request.producer_epoch == -1) {
        return Err(ErrorCode::InvalidRequest);
    }
    match request.transactional_id.clone() {
        Some(id) => of_transactions(broker, id, &request).await,
        None => Ok(Producer { id: transactions::fresh_id(broker).await?, epoch: ProducerEpoch(0) }),
    }
}

async fn of_transactions(
    broker: &Broker,
    id: ByteString,
    request: &InitProducerIdRequest,
) -> Result<Producer, ErrorCode> {
    let level = transactions::level(&broker.image());
    let named =
        Producer { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
    let init = |fresh| Init {
        id: id.clone(),
        timeout_ms: request.transaction_timeout_ms,
        expected: (request.producer_id != -1).then_some(named),
        fresh,
        level,
    };
    transactions::producer(broker, &id, init).await
}
