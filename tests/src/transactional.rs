//! Builds the requests of a transactional producer and of a `read_committed` consumer, for tests that send them directly.

use milena_protocol::messages::{EndTxnRequest, FetchRequest, InitProducerIdRequest, ProduceRequest};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{ProducerEpoch, ProducerId, Timestamp};

use crate::clock::now_ms;
use crate::request;

const FETCH_BYTES: i32 = 1 << 20;

/// The producer id and epoch, as used by InitProducerId and EndTxn.
pub type Producer = (ProducerId, ProducerEpoch);

/// Builds an InitProducerId request for a transactional id.
pub fn init(id: &'static str, transaction_timeout_ms: i32) -> InitProducerIdRequest {
    InitProducerIdRequest { transactional_id: Some(id.into()), transaction_timeout_ms, ..Default::default() }
}

/// Builds a Produce request with one record for partition 0, with the current time.
pub fn produce(id: &'static str, topic: &'static str, producer: Producer, sequence: i32) -> ProduceRequest {
    produce_at(Timestamp(now_ms()), id, topic, producer, sequence)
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
    ProduceRequest {
        transactional_id: Some(id.into()),
        ..request::produce((topic, 0), -1, batch.build().into_bytes())
    }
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
    FetchRequest { isolation_level: 1, max_bytes: FETCH_BYTES, ..request::fetch((topic, 0), 0, FETCH_BYTES) }
}
