//! DescribeTransactions (key 65, version 0): returns the current state of transactional ids (KIP-664).
//!
//! Only the coordinator of an id can describe it; other brokers return NOT_COORDINATOR. An unknown id gets
//! TRANSACTIONAL_ID_NOT_FOUND.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::transaction::{DescribeId, Transaction};
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TopicData, TransactionState,
};

use crate::broker::Broker;
use crate::request::RequestContext;
use crate::transactions;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let mut transaction_states = Vec::with_capacity(request.transactional_ids.len());
    for id in request.transactional_ids {
        let state = match transactions::call_coordinator(broker, &id, DescribeId(id.clone())).await {
            Ok(Some(transaction)) => describe(id, transaction),
            Ok(None) => failed(id, ErrorCode::TransactionalIdNotFound),
            Err(code) => failed(id, code),
        };
        transaction_states.push(state);
    }
    DescribeTransactionsResponse { transaction_states, ..Default::default() }
}

fn describe(transactional_id: ByteString, transaction: Transaction) -> TransactionState {
    let topics = transactions::by_topic(&transaction.partitions).into_iter();
    TransactionState {
        error_code: 0,
        transactional_id,
        transaction_state: ByteString::from_static(transaction.state.name()),
        transaction_timeout_ms: transaction.timeout_ms,
        transaction_start_time_ms: transaction.started_at.0,
        producer_id: transaction.producer_id.0,
        producer_epoch: transaction.epoch.0,
        topics: topics.map(|(topic, partitions)| TopicData { topic, partitions }).collect(),
    }
}

fn failed(transactional_id: ByteString, code: ErrorCode) -> TransactionState {
    TransactionState { transactional_id, error_code: code.code(), ..Default::default() }
}
