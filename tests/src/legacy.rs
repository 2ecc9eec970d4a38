//! Stages records in format v1, which no supported Kafka version writes.

use std::path::Path;
use std::{fs, io};

use crc_fast::{CrcAlgorithm, checksum};
use milena_protocol::Timestamp;
use milena_protocol::records::BatchHeader;

/// Encodes an uncompressed message of format v1 with a null key, as stored in a log.
pub fn message_v1(offset: i64, timestamp: Timestamp, value: &[u8]) -> Vec<u8> {
    let length = |bytes: usize| i32::try_from(bytes).expect("a small message").to_be_bytes();
    let (magic, attributes) = (1_u8, 0_u8);
    let mut message = vec![magic, attributes];
    message.extend(timestamp.0.to_be_bytes());
    message.extend((-1_i32).to_be_bytes());
    message.extend(length(value.len()));
    message.extend_from_slice(value);
    let crc = u32::try_from(checksum(CrcAlgorithm::Crc32IsoHdlc, &message)).expect("32 bits");
    let mut entry = offset.to_be_bytes().to_vec();
    entry.extend(length(4 + message.len()));
    entry.extend(crc.to_be_bytes());
    entry.extend(message);
    entry
}

/// Replaces the first batch of `segment`, which must have one record, with a v1 message of the same size.
pub fn replace_first_batch(segment: &Path) -> io::Result<()> {
    let mut bytes = fs::read(segment)?;
    let header = BatchHeader::parse(&bytes).map_err(io::Error::other)?;
    let message =
        |value_bytes: usize| message_v1(header.base_offset.0, header.max_timestamp, &vec![b'v'; value_bytes]);
    let size = header.size_bytes();
    bytes[..size].copy_from_slice(&message(size - message(0).len()));
    fs::write(segment, bytes)
}
