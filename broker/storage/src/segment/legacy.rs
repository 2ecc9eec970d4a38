//! Entries in the message formats 0 and 1, which Kafka wrote before 0.11. The log never writes such entries. It parses their
//! headers so that recovery does not mistake the entries for damage. Readers get the entries unchanged.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | offset; of the last record, if the entry is compressed |
//! | 8 | 4 | length of the rest |
//! | 12 | 4 | CRC-32 of everything after it |
//! | 16 | 1 | magic, 0 or 1 |
//! | 17 | 1 | attributes |
//! | 18 | 8 | timestamp, with magic 1 only |
//!
//! Source: `LegacyRecord` of Apache Kafka.

use crc_fast::{CrcAlgorithm, checksum};
use milena_protocol::records::{Attributes, BatchError, BatchHeader};
use milena_protocol::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

/// The bytes of the shortest entry, which has magic 0 and neither key nor value.
const ENTRY_BYTES_MIN: usize = 26;
const LENGTH_MIN: i32 = 14;
pub(super) const MAGIC_AT: usize = 16;

pub(super) fn is_legacy(bytes: &[u8]) -> bool {
    matches!(bytes.get(MAGIC_AT), Some(0 | 1))
}

/// Parses a legacy entry as the header of a batch with one offset.
pub(super) fn parse_header(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
    let Some(bytes) = bytes.first_chunk::<ENTRY_BYTES_MIN>() else {
        return Err(BatchError::Truncated { needed: ENTRY_BYTES_MIN, available: bytes.len() });
    };
    let batch_length = i32::from_be_bytes(field(bytes, 8));
    if !(LENGTH_MIN..i32::MAX / 2).contains(&batch_length) {
        return Err(BatchError::Length(batch_length));
    }
    let timestamp =
        if bytes[MAGIC_AT] == 1 { Timestamp(i64::from_be_bytes(field(bytes, 18))) } else { Timestamp::NONE };
    Ok(BatchHeader {
        base_offset: Offset(i64::from_be_bytes(field(bytes, 0))),
        batch_length,
        leader_epoch: LeaderEpoch::NONE,
        crc: u32::from_be_bytes(field(bytes, 12)),
        attributes: Attributes(0),
        last_offset_delta: 0,
        base_timestamp: timestamp,
        max_timestamp: timestamp,
        producer_id: ProducerId(-1),
        producer_epoch: ProducerEpoch::NONE,
        base_sequence: -1,
        count: 1,
    })
}

/// Checks the entry at the start of `bytes`.
pub(super) fn check(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
    let header = parse_header(bytes)?;
    let Some(covered) = bytes.get(MAGIC_AT..header.size_bytes()) else {
        return Err(BatchError::Truncated { needed: header.size_bytes(), available: bytes.len() });
    };
    let computed = (checksum(CrcAlgorithm::Crc32IsoHdlc, covered) & u64::from(u32::MAX)) as u32;
    if computed == header.crc { Ok(header) } else { Err(BatchError::Crc { stored: header.crc, computed }) }
}

fn field<const N: usize>(bytes: &[u8; ENTRY_BYTES_MIN], at: usize) -> [u8; N] {
    std::array::from_fn(|index| bytes[at + index])
}
