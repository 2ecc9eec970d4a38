//! The records of `__transaction_state`, in Kafka's format.
//!
//! A value is encoded with version 1 only if it holds data that version 0 cannot represent. This happens only in a cluster whose
//! finalized `transaction.version` allows it.

use std::collections::BTreeMap;

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::messages::transaction_records::transaction_log::PartitionsSchema;
use milena_protocol::messages::transaction_records::{TransactionLogKey, TransactionLogValue};
use milena_protocol::{
    DecodeError, DecodeReason, Decoder, Message as _, ProducerEpoch, ProducerId, Record as _, Timestamp,
};

use super::state::{State, Transaction};

/// A record with the new state of a transactional id.
#[derive(Debug, Clone, PartialEq)]
pub struct TransactionRecord {
    /// The transactional id.
    pub id: ByteString,
    /// The new state. `None` is a tombstone, which removes the id.
    pub value: Option<Transaction>,
}

impl TransactionRecord {
    /// Encodes the key and value for the log.
    pub fn encode(&self) -> (Bytes, Option<Bytes>) {
        let key = TransactionLogKey { transactional_id: self.id.clone() };
        (key.to_key_bytes(), self.value.as_ref().map(encode_value))
    }

    /// Decodes a log record. Returns `None` for an unknown record type.
    ///
    /// # Errors
    /// Fails if the bytes do not match the type or version in their first two bytes.
    pub fn decode(key: Bytes, value: Option<Bytes>) -> Result<Option<Self>, DecodeError> {
        let mut decoder = Decoder::new(key);
        if decoder.i16()? != TransactionLogKey::KEY {
            return Ok(None);
        }
        let id = TransactionLogKey::decode(&mut decoder, 0)?.transactional_id;
        let value = value.map(decode_value).transpose()?;
        Ok(Some(Self { id: ByteString::from(&*id), value }))
    }
}

fn encode_value(transaction: &Transaction) -> Bytes {
    let mut topics: BTreeMap<&ByteString, Vec<i32>> = BTreeMap::new();
    for (topic, partition) in &transaction.partitions {
        topics.entry(topic).or_default().push(*partition);
    }
    let topics = topics
        .into_iter()
        .map(|(topic, partition_ids)| PartitionsSchema { topic: topic.clone(), partition_ids });
    let value = TransactionLogValue {
        producer_id: transaction.producer_id.0,
        previous_producer_id: transaction.previous_producer_id.0,
        next_producer_id: transaction.next_producer_id.0,
        producer_epoch: transaction.epoch.0,
        next_producer_epoch: -1,
        transaction_timeout_ms: transaction.timeout_ms,
        transaction_status: transaction.state as i8,
        transaction_partitions: (transaction.state != State::Empty).then(|| topics.collect()),
        transaction_last_update_timestamp_ms: transaction.updated_at.0,
        transaction_start_timestamp_ms: transaction.started_at.0,
        client_transaction_version: transaction.version,
    };
    value.to_versioned_bytes(i16::from(transaction.version > 0))
}

fn decode_value(bytes: Bytes) -> Result<Transaction, DecodeError> {
    let mut decoder = Decoder::new(bytes);
    let version = decoder.i16()?;
    let value = TransactionLogValue::decode(&mut decoder, version)?;
    let unknown = || decoder.error(DecodeReason::Type(u32::from(value.transaction_status.cast_unsigned())));
    let state = State::from_repr(value.transaction_status).ok_or_else(unknown)?;
    let topics = value.transaction_partitions.unwrap_or_default();
    let partitions = topics.iter().flat_map(|topic| {
        let name = ByteString::from(&*topic.topic);
        topic.partition_ids.iter().map(move |partition| (name.clone(), *partition))
    });
    Ok(Transaction {
        producer_id: ProducerId(value.producer_id),
        epoch: ProducerEpoch(value.producer_epoch),
        last_epoch: ProducerEpoch::NONE,
        previous_producer_id: ProducerId(value.previous_producer_id),
        next_producer_id: ProducerId(value.next_producer_id),
        timeout_ms: value.transaction_timeout_ms,
        state,
        partitions: partitions.collect(),
        started_at: Timestamp(value.transaction_start_timestamp_ms),
        updated_at: Timestamp(value.transaction_last_update_timestamp_ms),
        version: value.client_transaction_version,
    })
}
