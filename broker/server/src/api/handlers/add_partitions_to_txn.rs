//! AddPartitionsToTxn (key 24, versions 0-5): adds partitions to a transaction, or verifies that they are part of it.
//!
//! - Producers send versions 0 to 3, with one transaction. Brokers send later versions before they append the first batch of a
//!   transaction (KIP-890). When a broker adds a partition, the coordinator uses transaction version 2.
//! - One invalid partition fails all partitions. An unknown partition gets UNKNOWN_TOPIC_OR_PARTITION, an internal topic gets
//!   TOPIC_AUTHORIZATION_FAILED, and the others get OPERATION_NOT_ATTEMPTED.
//! - With `verify_only`, a partition that is not in the transaction gets TRANSACTION_ABORTABLE.
//!
//! Up to version 1, PRODUCER_FENCED is returned as INVALID_PRODUCER_EPOCH.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use milena_core::metadata::topic_name;
use milena_core::transaction::{AddPartitions, Producer, TopicPartition, VERSION_WITH_EPOCHS, Verify};
use milena_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult, AddPartitionsToTxnTransaction,
};
use milena_protocol::{ErrorCode, PartitionIndex, ProducerEpoch, ProducerId};

use crate::broker::Broker;
use crate::request::RequestContext;
use crate::transactions;

/// The first version that is used between brokers.
const BROKERS_VERSION: i16 = 4;
/// Maximum number of transactions of one request that are processed concurrently.
const CONCURRENCY_MAX: usize = 64;

type Codes = BTreeMap<TopicPartition, ErrorCode>;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    if context.version >= BROKERS_VERSION {
        let results = stream::iter(request.transactions)
            .map(|transaction| handle_transaction(broker, context, transaction));
        let results_by_transaction = results.buffered(CONCURRENCY_MAX).collect().await;
        return AddPartitionsToTxnResponse { results_by_transaction, ..Default::default() };
    }
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: request.v3_and_below_transactional_id,
        producer_id: request.v3_and_below_producer_id,
        producer_epoch: request.v3_and_below_producer_epoch,
        verify_only: false,
        topics: request.v3_and_below_topics,
    };
    let results_by_topic_v3_and_below = handle_transaction(broker, context, transaction).await.topic_results;
    AddPartitionsToTxnResponse { results_by_topic_v3_and_below, ..Default::default() }
}

async fn handle_transaction(
    broker: &Arc<Broker>,
    context: &RequestContext,
    transaction: AddPartitionsToTxnTransaction,
) -> AddPartitionsToTxnResult {
    let requested = transaction
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|partition| (topic.name.clone(), *partition)));
    let partitions: BTreeSet<TopicPartition> = requested.collect();
    let codes = match validation_errors(broker, context, &partitions) {
        Some(codes) => codes,
        None => add_or_verify(broker, context, &transaction, partitions).await,
    };
    AddPartitionsToTxnResult {
        transactional_id: transaction.transactional_id,
        topic_results: by_topic(codes),
    }
}

/// Returns an error code for every partition if at least one partition is invalid.
fn validation_errors(
    broker: &Broker,
    context: &RequestContext,
    partitions: &BTreeSet<TopicPartition>,
) -> Option<Codes> {
    let image = broker.image();
    let code = |(topic, partition): &TopicPartition| {
        if context.version < BROKERS_VERSION && topic_name::is_internal(topic) {
            ErrorCode::TopicAuthorizationFailed
        } else if image.partition(topic, PartitionIndex(*partition)).is_none() {
            ErrorCode::UnknownTopicOrPartition
        } else {
            ErrorCode::OperationNotAttempted
        }
    };
    let codes: Codes = partitions.iter().map(|partition| (partition.clone(), code(partition))).collect();
    let all_valid = codes.values().all(|code| *code == ErrorCode::OperationNotAttempted);
    (!all_valid).then_some(codes)
}

async fn add_or_verify(
    broker: &Arc<Broker>,
    context: &RequestContext,
    transaction: &AddPartitionsToTxnTransaction,
    partitions: BTreeSet<TopicPartition>,
) -> Codes {
    let request = AddPartitions {
        id: transaction.transactional_id.clone(),
        producer: Producer {
            id: ProducerId(transaction.producer_id),
            epoch: ProducerEpoch(transaction.producer_epoch),
        },
        partitions: partitions.clone(),
        version: if context.version >= BROKERS_VERSION { VERSION_WITH_EPOCHS } else { 0 },
    };
    let code = if transaction.verify_only {
        match transactions::call_coordinator(broker, &transaction.transactional_id, Verify(request))
            .await
            .flatten()
        {
            Ok(codes) => return codes.into_iter().collect(),
            Err(code) => code,
        }
    } else {
        transactions::add(broker, broker.account(context), request).await.err().unwrap_or_default()
    };
    let code = if context.version < 2 { transactions::for_older_clients(code) } else { code };
    partitions.into_iter().map(|partition| (partition, code)).collect()
}

fn by_topic(codes: Codes) -> Vec<AddPartitionsToTxnTopicResult> {
    let mut topics: Vec<AddPartitionsToTxnTopicResult> = Vec::new();
    for ((name, partition_index), code) in codes {
        if topics.last().is_none_or(|last| last.name != name) {
            topics.push(AddPartitionsToTxnTopicResult { name, ..Default::default() });
        }
        let result = AddPartitionsToTxnPartitionResult { partition_index, partition_error_code: code.code() };
        topics.last_mut().into_iter().for_each(|last| last.results_by_partition.push(result.clone()));
    }
    topics
}
