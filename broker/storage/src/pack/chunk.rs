//! The footer of a chunk. It lists the aborted transactions, for `read_committed` consumers. It also has the leader epochs and
//! the producer state, so that a new replica can start its log at the end of the chunk.

use std::ops::Range;

use bytes::Bytes;
use milena_protocol::{Offset, PartitionIndex, ProducerId, Timestamp, TopicId};

use super::block::{self, Block};
use super::field::struct_field;
use super::footer::{FooterWriter, Kind, footer_bytes, read_sections};
use super::{PackError, require};
use crate::{AbortedTransaction, EpochStart, ProducerEntry, producers};

const IDENTITY: u16 = 1;
const BLOCKS: u16 = 2;
const EPOCHS: u16 = 3;
const PRODUCERS: u16 = 4;
const ABORTED: u16 = 5;

/// The part of a footer that cannot be derived from the chunk's batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkInfo {
    /// The topic.
    pub topic_id: TopicId,
    /// The partition.
    pub partition: PartitionIndex,
    /// The first offset. It can be inside the first batch. It can also be below that batch, if the log has a gap there.
    pub base: Offset,
    /// The offset after the chunk. The last batch can end below it, if the log has a gap there.
    pub end: Offset,
    /// The leader's log start offset when it built the chunk.
    pub log_start: Offset,
    /// The leader epochs of `log_start..end`, ascending.
    pub epochs: Vec<EpochStart>,
    /// The producer state at `end`, with the transactions that are open there.
    pub producers: Vec<ProducerEntry>,
    /// The aborted transactions that overlap `base..end`, even if their markers come later.
    pub aborted: Vec<AbortedTransaction>,
}

/// The footer of a chunk: its offsets and transaction state, and the index of its blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkFooter {
    /// The offsets, leader epochs and transaction state.
    pub info: ChunkInfo,
    /// The blocks, in order. They fill the object from its first byte up to the footer. Empty if the chunk has no batches.
    pub blocks: Vec<Block>,
}

struct Identity {
    topic_id: TopicId,
    partition: PartitionIndex,
    base: Offset,
    end: Offset,
    log_start: Offset,
}
struct_field!(Identity: topic_id, partition, base, end, log_start);

impl ChunkFooter {
    /// Builds the footer for `batches`. Makes all checks of [`ChunkFooter::decode`], so that readers accept the result.
    ///
    /// # Errors
    /// `Damaged` if `info` is inconsistent, or a batch has the wrong format, length, CRC or offsets.
    pub fn build(info: ChunkInfo, batches: &Bytes) -> Result<Self, PackError> {
        let blocks = block::index(batches, info.base)?;
        Self { info, blocks }.checked(batches.len() as u64)
    }

    /// Returns the bytes that follow the batches in the object: the footer and the trailer.
    ///
    /// # Errors
    /// `TooLarge`.
    pub fn encode(&self) -> Result<Bytes, PackError> {
        let ChunkInfo { topic_id, partition, base, end, log_start, .. } = self.info;
        FooterWriter::new(Kind::Chunk)
            .value(IDENTITY, &Identity { topic_id, partition, base, end, log_start })
            .value(BLOCKS, &self.blocks)
            .value(EPOCHS, &self.info.epochs)
            .bytes(PRODUCERS, &producers::encode(&self.info.producers))
            .value(ABORTED, &self.info.aborted)
            .finish()
    }

    /// Decodes the footer of an object of size `object_bytes`. `tail` is the end of the object, at least [`footer_bytes`] long.
    pub fn decode(tail: &[u8], object_bytes: u64) -> Result<Self, PackError> {
        let [identity, blocks, epochs, snapshot, aborted] =
            read_sections(tail, Kind::Chunk, [IDENTITY, BLOCKS, EPOCHS, PRODUCERS, ABORTED])?;
        let Identity { topic_id, partition, base, end, log_start } = identity.value()?;
        let producers = producers::decode(snapshot.bytes()?)
            .ok_or(PackError::Damaged("the producer snapshot is invalid"))?;
        let (epochs, aborted) = (epochs.value()?, aborted.value()?);
        let info = ChunkInfo { topic_id, partition, base, end, log_start, epochs, producers, aborted };
        let batch_bytes = object_bytes.checked_sub(footer_bytes(tail)? as u64);
        let batch_bytes = batch_bytes.ok_or(PackError::Damaged("the footer is larger than the object"))?;
        Self { info, blocks: blocks.value()? }.checked(batch_bytes)
    }

    /// Returns the index of the first block that ends above `offset`.
    pub fn block_at(&self, offset: Offset) -> Option<usize> {
        let index = self.blocks.partition_point(|block| block.end <= offset);
        (index < self.blocks.len()).then_some(index)
    }

    /// Returns the largest timestamp of the batches, or -1 if none has a timestamp.
    pub fn max_timestamp(&self) -> Timestamp {
        self.blocks.iter().map(|block| block.max_timestamp).fold(Timestamp::NONE, Timestamp::max)
    }

    /// Returns the producer and the first offset of each aborted transaction that overlaps `offsets`, sorted by first offset.
    pub fn aborted_in(&self, offsets: Range<Offset>) -> Vec<(ProducerId, Offset)> {
        let aborted = self.info.aborted.iter();
        let overlapping =
            aborted.filter(|it| it.first_offset < offsets.end && it.last_offset >= offsets.start);
        let mut found: Vec<_> = overlapping.map(|it| (it.producer_id, it.first_offset)).collect();
        found.sort_by_key(|(_, first_offset)| *first_offset);
        found
    }

    fn checked(self, batch_bytes: u64) -> Result<Self, PackError> {
        let ChunkInfo { base, end, log_start, .. } = self.info;
        let offsets = Offset::ZERO..end;
        require(
            offsets.contains(&base) && offsets.contains(&log_start),
            "the offsets of the chunk are invalid",
        )?;
        let epochs = &self.info.epochs;
        let ascend = epochs.first().is_none_or(|first| first.epoch.0 >= 0 && first.start_offset.0 >= 0)
            && epochs.is_sorted_by(|a, b| a.epoch < b.epoch && a.start_offset <= b.start_offset);
        require(ascend, "the leader epochs do not ascend")?;
        block::check(&self.blocks, base..end, batch_bytes)?;
        Ok(self)
    }
}
