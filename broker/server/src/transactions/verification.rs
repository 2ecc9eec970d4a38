//! Verifies with the transaction coordinator that a producer may write to partitions in its transaction (KIP-890).
//!
//! With transaction version 2, this request also adds the partitions to the transaction. That fails while the markers of the
//! previous transaction are being written. The writes take only milliseconds, so the broker waits and retries, and the client
//! does not have to.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::clamp;
use milena_core::config::broker::coordinators as keys;
use milena_core::transaction::{Producer, TopicPartition, Transactions};
use milena_protocol::ErrorCode;
use milena_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
};
use tokio::time::{Instant, sleep};

use super::by_topic;
use crate::broker::Broker;
use crate::coordinator::{Coordinators, TRANSACTIONS_TOPIC};

/// The partitions that a producer is about to write to.
#[derive(Debug, Clone)]
pub(crate) struct VerificationRequest {
    pub(crate) id: ByteString,
    pub(crate) producer: Producer,
    pub(crate) partitions: BTreeSet<TopicPartition>,
    /// True if the producer uses transaction version 2. Missing partitions are then added to the transaction.
    pub(crate) adds: bool,
}

/// Returns the coordinator's error code for each partition, or NETWORK_EXCEPTION if the coordinator does not respond.
pub(crate) async fn verify(
    broker: &Arc<Broker>,
    verification: &VerificationRequest,
) -> BTreeMap<TopicPartition, ErrorCode> {
    let ms = |key| clamp::millis(broker.config.properties.int(key));
    let pause = ms(&keys::ADD_PARTITIONS_TO_TXN_RETRY_BACKOFF_MS);
    let deadline = Instant::now() + ms(&keys::ADD_PARTITIONS_TO_TXN_RETRY_BACKOFF_MAX_MS);
    loop {
        let codes_by_partition = send_request(broker, verification).await;
        let code = |partition| match &codes_by_partition {
            Ok(codes) => codes.get(partition).copied().unwrap_or(ErrorCode::NetworkException),
            Err(code) => *code,
        };
        let codes: BTreeMap<_, _> =
            verification.partitions.iter().map(|partition| (partition.clone(), code(partition))).collect();
        let is_busy = codes.values().any(|code| *code == ErrorCode::ConcurrentTransactions);
        if !is_busy || !verification.adds || Instant::now() >= deadline {
            return codes;
        }
        sleep(pause).await;
    }
}

async fn send_request(
    broker: &Arc<Broker>,
    verification: &VerificationRequest,
) -> Result<BTreeMap<TopicPartition, ErrorCode>, ErrorCode> {
    let image = broker.image();
    let partition = Coordinators::<Transactions>::partition_of(&image, &verification.id);
    let leader = partition.and_then(|partition| image.leader(TRANSACTIONS_TOPIC, partition));
    drop(image);
    let leader = leader.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let topic = |(name, partitions)| AddPartitionsToTxnTopic { name, partitions };
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: verification.id.clone(),
        producer_id: verification.producer.id.0,
        producer_epoch: verification.producer.epoch.0,
        verify_only: !verification.adds,
        topics: by_topic(&verification.partitions).into_iter().map(topic).collect(),
    };
    let request = AddPartitionsToTxnRequest { transactions: vec![transaction], ..Default::default() };
    match broker.channel.send(leader, &request).await {
        Ok(response) if response.error_code == 0 => Ok(codes(response)),
        Ok(response) => Err(response.error_code.into()),
        Err(error) => {
            tracing::debug!(%leader, %error, "no response from the transaction coordinator");
            Err(ErrorCode::NetworkException)
        }
    }
}

fn codes(response: AddPartitionsToTxnResponse) -> BTreeMap<TopicPartition, ErrorCode> {
    let topics =
        response.results_by_transaction.into_iter().flat_map(|transaction| transaction.topic_results);
    let mut codes = BTreeMap::new();
    for topic in topics {
        for partition in topic.results_by_partition {
            let code = ErrorCode::from(partition.partition_error_code);
            codes.insert((topic.name.clone(), partition.partition_index), code);
        }
    }
    codes
}
