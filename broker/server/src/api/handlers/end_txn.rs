//! EndTxn (key 26, versions 0-5): commit or abort a transaction.
//!
//! - The response is sent when the decision is in the coordinator's log. The coordinator then writes markers to every partition.
//!   Until all markers are written, the next transaction of the same id gets CONCURRENT_TRANSACTIONS.
//! - API version 5 uses transaction version 2: the response contains the producer id and epoch for the next transaction
//!   (KIP-890).
//!
//! Up to version 1, PRODUCER_FENCED is returned as INVALID_PRODUCER_EPOCH.

use std::sync::Arc;

use milena_core::transaction::{End, Producer, VERSION_WITH_EPOCHS};
use milena_protocol::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use milena_protocol::{ProducerEpoch, ProducerId};

use crate::broker::Broker;
use crate::request::RequestContext;
use crate::transactions;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: EndTxnRequest,
) -> EndTxnResponse {
    let end = |fresh_id| End {
        id: request.transactional_id.clone(),
        producer: Producer {
            id: ProducerId(request.producer_id),
            epoch: ProducerEpoch(request.producer_epoch),
        },
        is_commit: request.committed,
        version: if context.version >= 5 { VERSION_WITH_EPOCHS } else { 0 },
        fresh: fresh_id,
    };
    match transactions::producer(broker, broker.account(context), &request.transactional_id, end).await {
        Ok(next) => EndTxnResponse {
            producer_id: next.id.0,
            producer_epoch: next.epoch.0,
            ..EndTxnResponse::default()
        },
        Err(code) => {
            let code = if context.version < 2 { transactions::for_older_clients(code) } else { code };
            EndTxnResponse {
                error_code: code.code(),
                producer_id: -1,
                producer_epoch: -1,
                ..EndTxnResponse::default()
            }
        }
    }
}
