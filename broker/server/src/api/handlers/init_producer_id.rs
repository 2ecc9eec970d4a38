//! InitProducerId (key 22, versions 0-5): assigns a producer id and epoch.
//!
//! - Without a transactional id, every request gets a new producer id with epoch 0 (KIP-98). This also applies if the request
//!   contains the previous producer id (from version 3, KIP-360).
//! - With a transactional id, the coordinator bumps the epoch and fences the previous producer. That producer's open transaction
//!   is aborted, and the error is CONCURRENT_TRANSACTIONS until the abort completes. An empty id gets INVALID_REQUEST. A timeout
//!   above `transaction.max.timeout.ms` gets INVALID_TRANSACTION_TIMEOUT.
//! - The controller allocates producer ids in blocks of 1000. While no controller is available, the error is
//!   COORDINATOR_LOAD_IN_PROGRESS, which clients retry.
//!
//! Up to version 3, PRODUCER_FENCED is returned as INVALID_PRODUCER_EPOCH. Version 6 (KIP-939) is not advertised because it is
//! not stable in Apache Kafka.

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
    match init(broker, context, request).await {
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

async fn init(
    broker: &Broker,
    context: &RequestContext,
    request: InitProducerIdRequest,
) -> Result<Producer, ErrorCode> {
    if request.transactional_id.as_ref().is_some_and(|id| id.is_empty()) {
        return Err(ErrorCode::InvalidRequest);
    }
    // A request must have both the producer id and the epoch, or neither.
    if (request.producer_id == -1) != (request.producer_epoch == -1) {
        return Err(ErrorCode::InvalidRequest);
    }
    match request.transactional_id.clone() {
        Some(id) => init_transactional(broker, context, id, &request).await,
        None => Ok(Producer { id: transactions::fresh_id(broker).await?, epoch: ProducerEpoch(0) }),
    }
}

async fn init_transactional(
    broker: &Broker,
    context: &RequestContext,
    id: ByteString,
    request: &InitProducerIdRequest,
) -> Result<Producer, ErrorCode> {
    let level = transactions::level(&broker.image());
    let requested =
        Producer { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
    let init = |fresh_id| Init {
        id: id.clone(),
        timeout_ms: request.transaction_timeout_ms,
        expected: (request.producer_id != -1).then_some(requested),
        fresh: fresh_id,
        level,
    };
    transactions::producer(broker, broker.account(context), &id, init).await
}
