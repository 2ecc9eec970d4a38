//! ListTransactions (key 66, versions 0-2): lists the transactional ids that this broker coordinates (KIP-664).
//!
//! - Clients send the request to every broker and merge the responses. While a coordinator is loading, the error is
//!   COORDINATOR_LOAD_IN_PROGRESS.
//! - State names that Kafka does not define are returned in `unknown_state_filters` and match nothing.
//! - Version 1 filters by duration (KIP-994). Version 2 filters by a pattern that must match the whole id (KIP-1152). An invalid
//!   pattern gets INVALID_REGULAR_EXPRESSION.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::transaction::{ListFilter, State};
use milena_protocol::messages::list_transactions::{
    ListTransactionsRequest, ListTransactionsResponse, TransactionState,
};
use milena_protocol::{ErrorCode, ProducerId};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let unknown = request.state_filters.iter().filter(|name| !State::is_name(name)).cloned();
    let unknown_state_filters = unknown.collect();
    let reject = |code: ErrorCode| ListTransactionsResponse { error_code: code.code(), ..Default::default() };
    let filter = ListFilter {
        states: request.state_filters,
        producers: request.producer_id_filters.into_iter().map(ProducerId).collect(),
        longer_than_ms: if context.version >= 1 { request.duration_filter } else { -1 },
        pattern: None,
    };
    let Ok(filter) = filter.matching(request.transactional_id_pattern.as_deref()) else {
        return reject(ErrorCode::InvalidRegularExpression);
    };
    let mut transaction_states = Vec::new();
    for listed in broker.transactions.call_all(&filter).await {
        match listed {
            Ok(listed) => transaction_states.extend(listed.into_iter().map(respond)),
            // Another broker has just become the leader of this `__transaction_state` partition, and lists these ids instead.
            Err(ErrorCode::NotCoordinator) => {}
            Err(code) => return reject(code),
        }
    }
    ListTransactionsResponse { unknown_state_filters, transaction_states, ..Default::default() }
}

fn respond((transactional_id, producer, state): (ByteString, ProducerId, &'static str)) -> TransactionState {
    TransactionState {
        transactional_id,
        producer_id: producer.0,
        transaction_state: ByteString::from_static(state),
    }
}
