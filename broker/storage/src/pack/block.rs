//! Divides the batches of a chunk into blocks. A reader downloads and verifies whole blocks.

use std::ops::Range;

use bytes::Bytes;
use milena_protocol::records::{BATCH_HEADER_BYTES, BatchError, batches};
use milena_protocol::{Offset, Timestamp};

use super::field::struct_field;
use super::{PackError, require};
use crate::producers::crc_of;

/// Batches are added to a block until it has at least this size.
pub const BLOCK_BYTES: usize = 256 << 10;

/// One or more consecutive, complete batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Block {
    /// The offset after the last batch.
    pub end: Offset,
    /// Position of the first byte in the object.
    pub position: u64,
    /// Total size of the batches.
    pub size_bytes: u32,
    /// The largest timestamp of the batches, or -1 if none has a timestamp.
    pub max_timestamp: Timestamp,
    /// CRC-32C of all bytes. Unlike the CRC in a batch, it covers the base offset and the leader epoch.
    pub crc: u32,
}
struct_field!(Block: end, position, size_bytes, max_timestamp, crc);

impl Block {
    /// Checks that `bytes` are the contents of this block.
    ///
    /// # Errors
    /// `Damaged`.
    pub fn verify(&self, bytes: &[u8]) -> Result<(), PackError> {
        require(bytes.len() == self.size_bytes as usize, "a block has the wrong size")?;
        require(crc_of(bytes) == self.crc, "a block has the wrong CRC")
    }
}

/// Checks the batches in `bytes`, and returns their blocks. The first batch may begin below `base`, but must end above it.
pub(super) fn index(bytes: &Bytes, base: Offset) -> Result<Vec<Block>, PackError> {
    let (mut blocks, mut open) = (Vec::new(), 0_usize..0);
    let (mut end, mut max_timestamp) = (Offset::ZERO, Timestamp::NONE);
    for batch in batches(bytes.clone()) {
        let batch = batch.map_err(|error| match error {
            BatchError::Magic(_) => PackError::Damaged("a batch is not in record format v2"),
            _ => PackError::Damaged("a batch has the wrong length"),
        })?;
        require(batch.check_crc().is_ok(), "a batch has the wrong CRC")?;
        let header = batch.header();
        let ascends = header.base_offset >= end && header.next_offset() > header.base_offset.max(base);
        require(ascends, "the offsets of the batches do not ascend")?;
        (end, max_timestamp) = (header.next_offset(), max_timestamp.max(header.max_timestamp));
        open.end += batch.size_bytes();
        if open.len() >= BLOCK_BYTES || open.end == bytes.len() {
            // The size fits into `u32`, because a batch is smaller than 2 GiB.
            let (position, size_bytes) = (open.start as u64, open.len() as u32);
            blocks.push(Block {
                end,
                position,
                size_bytes,
                max_timestamp,
                crc: crc_of(&bytes[open.clone()]),
            });
            open.start = open.end;
            max_timestamp = Timestamp::NONE;
        }
    }
    Ok(blocks)
}

/// Checks that the blocks ascend within `offsets`, and fill exactly the first `size_bytes` of the object.
pub(super) fn check(blocks: &[Block], offsets: Range<Offset>, size_bytes: u64) -> Result<(), PackError> {
    let (mut end, mut position) = (offsets.start, 0_u64);
    for block in blocks {
        require(end < block.end && block.end <= offsets.end, "the offsets of a block are out of range")?;
        require(block.position == position, "the blocks are not contiguous")?;
        require(block.size_bytes as usize >= BATCH_HEADER_BYTES, "a block is smaller than a batch")?;
        end = block.end;
        position += u64::from(block.size_bytes);
    }
    require(position == size_bytes, "the blocks do not match the size of the object")
}
