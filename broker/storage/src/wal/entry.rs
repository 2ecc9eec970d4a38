//! The format of a WAL entry. Entries follow each other from the start of each half. Numbers are big-endian.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 4 | CRC-32C of the rest of the entry |
//! | 4 | 8 | base offset of the segment |
//! | 12 | 16 | id of the token |
//! | 28 | 4 | position in the segment |
//! | 32 | 4 | length `b` of the batches |
//! | 36 | 1 | length `n` of the name |
//! | 37 | `n` | name of the log's directory |
//! | 37 + `n` | `b` | batches |

use bytes::{Buf as _, BufMut as _};
use crc_fast::{CrcAlgorithm, checksum};
use milena_protocol::{Offset, Uuid};

use super::Token;
use crate::PartitionKey;

const CRC_BYTES: usize = 4;

/// A range of bytes of one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry<'a> {
    pub(crate) log_name: &'a str,
    pub(crate) token: Token,
    pub(crate) position: u32,
    pub(crate) batches: &'a [u8],
}

impl<'a> Entry<'a> {
    pub(crate) const HEADER_BYTES: usize = 37;

    /// Returns whether an entry can have this log name. Such a name cannot lead out of the log directory.
    pub(crate) fn is_log_name(name: &str) -> bool {
        name.len() <= usize::from(u8::MAX)
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
            && PartitionKey::from_dir_name(name).is_some()
    }

    pub(crate) fn encode(&self, buffer: &mut Vec<u8>) {
        let start = buffer.len();
        buffer.put_u32(0);
        buffer.put_i64(self.token.base_offset.0);
        buffer.put_u128(self.token.id.as_u128());
        buffer.put_u32(self.position);
        buffer.put_u32(self.batches.len() as u32);
        buffer.put_u8(self.log_name.len() as u8);
        debug_assert_eq!(buffer.len() - start, Self::HEADER_BYTES, "the header has its declared size");
        buffer.put_slice(self.log_name.as_bytes());
        buffer.put_slice(self.batches);
        let (stored, covered) = buffer[start..].split_at_mut(CRC_BYTES);
        stored.copy_from_slice(&crc(covered).to_be_bytes());
    }

    /// Takes the first entry from `bytes`. Returns `None` if they do not begin with a valid entry.
    pub(super) fn decode(bytes: &mut &'a [u8]) -> Option<Self> {
        let all: &'a [u8] = bytes;
        let (mut header, rest) = all.split_at_checked(Self::HEADER_BYTES)?;
        let stored = header.get_u32();
        let token = Token { base_offset: Offset(header.get_i64()), id: Uuid::from_u128(header.get_u128()) };
        let (position, batch_bytes) = (header.get_u32(), header.get_u32());
        let (name, rest) = rest.split_at_checked(header.get_u8().into())?;
        let (batches, rest) = rest.split_at_checked(batch_bytes as usize)?;
        let log_name = std::str::from_utf8(name).ok().filter(|name| Self::is_log_name(name))?;
        *bytes = rest;
        (crc(&all[CRC_BYTES..all.len() - rest.len()]) == stored).then_some(Self {
            log_name,
            token,
            position,
            batches,
        })
    }
}

fn crc(bytes: &[u8]) -> u32 {
    checksum(CrcAlgorithm::Crc32Iscsi, bytes) as u32
}
