//! Builds the requests of a transactional producer and of a `read_committed` consumer, for tests that send them directly.

use milena_protocol::messages::add_partitions_to_txn::AddPartitionsToTxnTopic;
use milena_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use milena_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, FetchRequest, InitProducerIdRequest, ProduceRequest,
    TxnOffsetCommitRequest,
};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{ProducerEpoch, ProducerId, Timestamp};

use crate::clock::now_ms;
use crate::request;

const FETCH_BYTES: i32 = 1 << 20;

/// The producer id and epoch, as used by InitProducerId and EndTxn.
pub type Producer = (ProducerId, ProducerEpoch);

/// Builds an InitProducerId request for a transactional id.
pub fn init(id: &str, transaction_timeout_ms: i32) -> InitProducerIdRequest {
    InitProducerIdRequest { transactional_id: Some(id.into()), transaction_timeout_ms, ..Default::default() }
}

/// Builds a Produce request with one record for partition 0, with the current time.
pub fn produce(id: &str, topic: &str, producer: Producer, sequence: i32) -> ProduceRequest {
    produce_at(Timestamp(now_ms()), id, topic, producer, sequence)
}

/// Builds a Produce request with one record for partition 0, with the given timestamp.
pub fn produce_at(
    timestamp: Timestamp,
    id: &str,
    topic: &str,
    producer: Producer,
    sequence: i32,
) -> ProduceRequest {
    let mut batch = BatchBuilder::default().producer(producer.0, producer.1, sequence).transactional();
    batch.push(NewRecord { timestamp, value: Some(b"10"), ..NewRecord::default() });
    ProduceRequest {
        transactional_id: Some(id.into()),
        ..request::produce((topic, 0), -1, batch.build().into_bytes())
    }
}

/// Builds an AddPartitionsToTxn request for one partition, for the versions up to 3.
pub fn add(id: &str, producer: Producer, (topic, index): (&str, i32)) -> AddPartitionsToTxnRequest {
    AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: id.into(),
        v3_and_below_producer_id: producer.0.0,
        v3_and_below_producer_epoch: producer.1.0,
        v3_and_below_topics: vec![AddPartitionsToTxnTopic { name: topic.into(), partitions: vec![index] }],
        ..Default::default()
    }
}

/// Builds a TxnOffsetCommit request for partition 0, from a client that is not a member of the group.
pub fn commit(id: &str, producer: Producer, group: &str, topic: &str, offset: i64) -> TxnOffsetCommitRequest {
    let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset: offset, ..Default::default() }];
    TxnOffsetCommitRequest {
        transactional_id: id.into(),
        group_id: group.into(),
        producer_id: producer.0.0,
        producer_epoch: producer.1.0,
        topics: vec![TxnOffsetCommitRequestTopic { name: topic.into(), partitions, ..Default::default() }],
        ..Default::default()
    }
}

/// Builds an EndTxn request that commits or aborts the transaction.
pub fn end(id: &str, producer: Producer, committed: bool) -> EndTxnRequest {
    EndTxnRequest {
        transactional_id: id.into(),
        producer_id: producer.0.0,
        producer_epoch: producer.1.0,
        committed,
    }
}

/// Builds a `read_committed` Fetch request for partition 0.
pub fn read_committed(topic: &str) -> FetchRequest {
    FetchRequest { isolation_level: 1, max_bytes: FETCH_BYTES, ..request::fetch((topic, 0), 0, FETCH_BYTES) }
}
