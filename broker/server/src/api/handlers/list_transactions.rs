//! ListTransactions (key 66, versions 0-2): lists the transactional ids that this broker coordinates (KIP-664).
//!
//! - Clients send the request to every broker and merge the responses. While a coordinator is loading, the error is
//!   COORDINATOR_LOAD_IN_PROGRESS.
//! - State names that Kafka does not define are returned in `unknown_state_filters` and match nothing.
//! - Version 1 filters by duration (KIP-994). Version 2 filters by a pattern that must match the whole id (KIP-1152). An invalid
//!   or too slow pattern gets INVALID_REGULAR_EXPRESSION.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::acl::{Kind, Operation};
use milena_core::transaction::{ListFilter, State};
use milena_protocol::messages::list_transactions::{
    ListTransactionsRequest, ListTransactionsResponse, TransactionState,
};
use milena_protocol::{ErrorCode, ProducerId};

use crate::api::authorize::Access;
use crate::api::patterns;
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
    let filter =
        ListFilter { longer_than_ms: if context.version >= 1 { request.duration_filter } else { -1 } };
    let (states, producers) =
        (BTreeSet::from_iter(request.state_filters), BTreeSet::from_iter(request.producer_id_filters));
    let mut transaction_states = Vec::new();
    for listed in broker.transactions.call_all(&filter).await {
        match listed {
            Ok(listed) => transaction_states.extend(listed.into_iter().map(respond)),
            // Another broker has just become the leader of this `__transaction_state` partition, and lists these ids instead.
            Err(ErrorCode::NotCoordinator) => {}
            Err(code) => return reject(code),
        }
    }
    let access = Access::for_request(broker, context, "ListTransactions");
    let select = move || {
        transaction_states.retain(|it: &TransactionState| {
            let may_describe = |access: &Access| {
                access.is_allowed(Operation::Describe, Kind::TransactionalId, &it.transactional_id)
            };
            (states.is_empty() || states.contains(&it.transaction_state))
                && (producers.is_empty() || producers.contains(&it.producer_id))
                && access.as_ref().is_none_or(may_describe)
        });
        if let Some(pattern) = request.transactional_id_pattern.filter(|pattern| !pattern.is_empty()) {
            let matches = patterns::matching(
                &pattern,
                transaction_states.iter().map(|it| &it.transactional_id).collect(),
            )?;
            transaction_states.retain(|it| matches.contains(&it.transactional_id));
        }
        Some(ListTransactionsResponse { unknown_state_filters, transaction_states, ..Default::default() })
    };
    broker
        .account(context)
        .run_expensive(select)
        .await
        .unwrap_or_else(|| reject(ErrorCode::InvalidRegularExpression))
}

fn respond((transactional_id, producer, state): (ByteString, ProducerId, &'static str)) -> TransactionState {
    TransactionState {
        transactional_id,
        producer_id: producer.0,
        transaction_state: ByteString::from_static(state),
    }
}
