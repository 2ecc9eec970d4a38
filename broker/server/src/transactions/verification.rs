//! Asks the coordinator of a transaction whether a producer may write to partitions in it (KIP-890).
//!
//! Producers of version 2 have their partitions added in this way. The transaction before may still lack markers; that takes
//! milliseconds, which are waited for here rather than by the client.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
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

/// Partitions that a producer wants to write to.
#[derive(Debug, Clone)]
pub(crate) struct Asked {
    pub(crate) id: ByteString,
    pub(crate) producer: Producer,
    pub(crate) partitions: BTreeSet<TopicPartition>,
    /// The producer speaks version 2: they are added unless they are there.
    pub(crate) adds: bool,
}

/// Yields what the coordinator says of each partition. Where it does not answer, that is NETWORK_EXCEPTION.
pub(crate) async fn verify(broker: &Arc<Broker>, asked: &Asked) -> BTreeMap<TopicPartition, ErrorCode> {
    let ms =
        |key| Duration::from_millis(u64::try_from(broker.config.properties.int(key)).unwrap_or_default());
    let pause = ms(&keys::ADD_PARTITIONS_TO_TXN_RETRY_BACKOFF_MS);
    let deadline = Instant::now() + ms(&keys::ADD_PARTITIONS_TO_TXN_RETRY_BACKOFF_MAX_MS);
    loop {
        let answered = ask(broker, asked).await;
        let code = |partition| match &answered {
            Ok(codes) => codes.get(partition).copied().unwrap_or(ErrorCode::NetworkException),
            Err(code) => *code,
        };
        let codes: BTreeMap<_, _> =
            asked.partitions.iter().map(|partition| (partition.clone(), code(partition))).collect();
        let is_busy = codes.values().any(|code| *code == ErrorCode::ConcurrentTransactions);
        if !is_busy || !asked.adds || Instant::now() >= deadline {
            return codes;
        }
        sleep(pause).await;
    }
}

async fn ask(broker: &Arc<Broker>, asked: &Asked) -> Result<BTreeMap<TopicPartition, ErrorCode>, ErrorCode> {
    let image = broker.image();
    let partition = Coordinators::<Transactions>::partition_of(&image, &asked.id);
    let leader = partition.and_then(|partition| image.leader(TRANSACTIONS_TOPIC, partition));
    drop(image);
    let leader = leader.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let topic = |(name, partitions)| AddPartitionsToTxnTopic { name, partitions };
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: asked.id.clone(),
        producer_id: asked.producer.id.0,
        producer_epoch: asked.producer.epoch.0,
        verify_only: !asked.adds,
        topics: by_topic(&asked.partitions).into_iter().map(topic).collect(),
    };
    let request = AddPartitionsToTxnRequest { transactions: vec![transaction], ..Default::default() };
    match broker.channel.send(leader, &request).await {
        Ok(answer) if answer.error_code == 0 => Ok(codes(answer)),
        Ok(answer) => Err(answer.error_code.into()),
        Err(error) => {
            tracing::debug!(%leader, %error, "the coordinator of a transaction does not answer");
            Err(ErrorCode::NetworkException)
        }
    }
}

fn codes(answer: AddPartitionsToTxnResponse) -> BTreeMap<TopicPartition, ErrorCode> {
    let topics = answer.results_by_transaction.into_iter().flat_map(|transaction| transaction.topic_results);
    let mut codes = BTreeMap::new();
    for topic in topics {
        for partition in topic.results_by_partition {
            let code = ErrorCode::from(partition.partition_error_code);
            codes.insert((topic.name.clone(), partition.partition_index), code);
        }
    }
    codes
}
