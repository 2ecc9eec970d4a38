//! Builds the requests of a transactional producer and of a `read_committed` consumer, for tests that send them directly.

use std::time::{SystemTime, UNIX_EPOCH};

use milena_protocol::messages::fetch::{FetchPartition, FetchTopic};
use milena_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::{EndTxnRequest, FetchRequest, InitProducerIdRequest, ProduceRequest};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{ProducerEpoch, ProducerId, Records, Timestamp};

const FETCH_BYTES: i32 = 1 << 20;

/// The producer id and epoch, as used by InitProducerId and EndTxn.
pub type Producer = (ProducerId, ProducerEpoch);

/// Builds an InitProducerId request for a transactional id.
pub fn init(id: &'static str, transaction_timeout_ms: i32) -> InitProducerIdRequest {
    InitProducerIdRequest { transactional_id: Some(id.into()), transaction_timeout_ms, ..Default::default() }
}

/// Builds a Produce request with one record for partition 0.
///
/// # Panics
/// If the system clock is before 1970.
pub fn produce(id: &'static str, topic: &'static str, producer: Producer, sequence: i32) -> ProduceRequest {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock that is set").as_millis();
    let timestamp = Timestamp(i64::try_from(now).unwrap_or(i64::MAX));
    produce_at(timestamp, id, topic, producer, sequence)
}

/// Builds a Produce request with one record for partition 0, with the given timestamp.
pub fn produce_at(
    timestamp: Timestamp,
    id: &'static str,
    topic: &'static str,
    producer: Producer,
    sequence: i32,
) -> ProduceRequest {
    let mut batch = BatchBuilder::default().producer(producer.0, producer.1, sequence).transactional();
    batch.push(NewRecord { timestamp, value: Some(b"10"), ..NewRecord::default() });
    let records = Some(Records::Bytes(batch.build().into_bytes()));
    let partition_data = vec![PartitionProduceData { index: 0, records }];
    let topic_data = vec![TopicProduceData { name: topic.into(), partition_data, ..Default::default() }];
    ProduceRequest { transactional_id: Some(id.into()), acks: -1, timeout_ms: 30_000, topic_data }
}

/// Builds an EndTxn request that commits or aborts the transaction.
pub fn end(id: &'static str, producer: Producer, committed: bool) -> EndTxnRequest {
    EndTxnRequest {
        transactional_id: id.into(),
        producer_id: producer.0.0,
        producer_epoch: producer.1.0,
        committed,
    }
}

/// Builds a `read_committed` Fetch request for partition 0.
pub fn read_committed(topic: &'static str) -> FetchRequest {
    let partition = FetchPartition { partition_max_bytes: FETCH_BYTES, ..FetchPartition::default() };
    let topic = FetchTopic { topic: topic.into(), partitions: vec![partition], ..FetchTopic::default() };
    FetchRequest { isolation_level: 1, max_bytes: FETCH_BYTES, topics: vec![topic], ..Default::default() }
}
