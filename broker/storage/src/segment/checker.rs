//! Reads the batches of an open segment, and fails at the first one that a reader must not get.
//!
//! The CRC covers neither the base offset nor the leader epoch of a batch, so these are compared with the adjacent batches.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use milena_protocol::records::{BATCH_HEADER_BYTES, BatchError, BatchHeader};
use milena_protocol::{LeaderEpoch, Offset};

use super::scan::{digest_for, parse_header};
use super::{Segment, SegmentEnd, batch_size};
use crate::error::{Context as _, StorageError};
use crate::log::{EpochStart, epoch_at};

/// Each read is twice as large as the previous one, within these limits. A read that skips a large batch is small again.
const READ_BYTES_MIN: u32 = 8 << 10;
const READ_BYTES_MAX: u32 = 128 << 10;
/// The size of a read that bypasses the page cache, and so has no read-ahead.
const UNCACHED_READ_BYTES: u32 = 1 << 20;

#[derive(Debug)]
pub(crate) struct Checker {
    pub(crate) segment: Arc<Segment>,
    /// The end of the previous batch.
    pub(crate) at: SegmentEnd,
    /// The size of the segment, and the base offset of the next one.
    pub(crate) end: SegmentEnd,
    pub(crate) is_uncached: bool,
    pub(crate) checks_crc: bool,
    /// A batch can have an epoch up to this one, even if a damaged checkpoint file lacks it.
    pub(crate) current_epoch: Option<LeaderEpoch>,
    epochs: Arc<Vec<EpochStart>>,
    previous_epoch: LeaderEpoch,
    buffer: Bytes,
    buffer_start: u32,
}

impl Checker {
    pub(crate) fn new(segment: &Arc<Segment>, end: SegmentEnd, epochs: Arc<Vec<EpochStart>>) -> Self {
        let (at, segment) = (SegmentEnd { position: 0, offset: segment.base_offset }, segment.clone());
        let (previous_epoch, buffer) = (LeaderEpoch::NONE, Bytes::new());
        Self {
            segment,
            at,
            end,
            is_uncached: false,
            checks_crc: true,
            current_epoch: None,
            epochs,
            previous_epoch,
            buffer,
            buffer_start: 0,
        }
    }

    /// Begins shortly before `offset`.
    pub(crate) fn near(
        segment: &Arc<Segment>,
        offset: Offset,
        end: SegmentEnd,
        epochs: Arc<Vec<EpochStart>>,
    ) -> Result<Self, StorageError> {
        let (mut checker, position) =
            (Self::new(segment, end, epochs), segment.position_before(offset, end)?);
        if position > 0 && position < end.position {
            let header = checker.header_at(position)?;
            segment.check_indexed(position, position, &header, offset)?;
            checker.at.offset = segment.findings().map_or(checker.at.offset, |_| header.base_offset);
        }
        checker.at.position = position;
        Ok(checker)
    }

    /// Returns the next batch and its position. Below `needed_from`, the CRC is checked only if a gap follows the batch.
    pub(crate) fn next(&mut self, needed_from: Offset) -> Result<Option<(u32, BatchHeader)>, StorageError> {
        let SegmentEnd { position, offset } = self.at;
        if position >= self.end.position {
            return if offset < self.end.offset {
                self.segment.check_end(self.end.offset).map(|()| None)
            } else {
                Ok(None)
            };
        }
        let header = self.header_at(position)?;
        let end = position.saturating_add(batch_size(&header));
        if end > self.end.position {
            return Err(self.segment.corrupt(position, "batch is longer than its segment"));
        }
        let is_in_range = (offset..self.end.offset).contains(&header.base_offset)
            && (header.base_offset..self.end.offset).contains(&header.last_offset());
        if !is_in_range {
            return Err(self.segment.corrupt(position, "batch has invalid offsets"));
        }
        if self.checks_crc
            && (header.next_offset() > needed_from
                || self.valid_header_at(end)?.is_none_or(|it| it.base_offset != header.next_offset()))
        {
            self.check_crc(position, &header)?;
        }
        if !self.fits(&header, end)? {
            return Err(self.segment.corrupt(position, "batch has an invalid base offset or leader epoch"));
        }
        (self.at, self.previous_epoch) =
            (SegmentEnd { position: end, offset: header.next_offset() }, header.leader_epoch);
        Ok(Some((position, header)))
    }

    /// Returns false if a batch has an unexpected base offset or epoch, and the next batch at `end` contradicts that value.
    fn fits(&mut self, header: &BatchHeader, end: u32) -> Result<bool, StorageError> {
        let (epoch, has_gap) = (header.leader_epoch, header.base_offset > self.at.offset);
        let is_expected = [LeaderEpoch::NONE, self.previous_epoch].contains(&epoch)
            || epoch_at(&self.epochs, header.last_offset()).is_none_or(|it| it == epoch);
        if is_expected && !has_gap {
            return Ok(true);
        }
        let next = self.valid_header_at(end)?;
        let epoch_max =
            next.map(|it| it.leader_epoch).or(self.epochs.last().map(|it| it.epoch).max(self.current_epoch));
        let is_in_order =
            epoch_max.is_none_or(|max| epoch == max || (self.previous_epoch..max).contains(&epoch));
        let overlaps = has_gap && next.is_some_and(|it| it.base_offset < header.next_offset());
        // Padding can look like a batch.
        Ok((is_expected || is_in_order)
            && (!overlaps || self.segment.is_sealed_at(SegmentEnd { position: end, ..self.end })?))
    }

    fn check_crc(&mut self, position: u32, header: &BatchHeader) -> Result<(), StorageError> {
        let (mut digest, covered_from) = digest_for(self.fill(position, BATCH_HEADER_BYTES as u32)?);
        let (mut from, end) = (position + covered_from as u32, position + batch_size(header));
        while from < end {
            let bytes = self.fill(from, 1)?;
            let count = bytes.len().min((end - from) as usize);
            digest.update(&bytes[..count]);
            from += count as u32;
        }
        match digest.finalize() as u32 {
            computed if computed == header.crc => Ok(()),
            computed => Err(self.segment.corrupt(position, BatchError::Crc { stored: header.crc, computed })),
        }
    }

    /// Returns the bytes of a batch that [`Checker::next`] returned. They may be read again, so the caller checks their CRC.
    pub(crate) fn bytes(&mut self, position: u32, header: &BatchHeader) -> Result<Bytes, StorageError> {
        self.fill(position, batch_size(header))?;
        Ok(self.buffer.slice((position - self.buffer_start) as usize..).slice(..header.size_bytes()))
    }

    /// Returns `None` at the end of the segment, and for damage.
    pub(crate) fn valid_header_at(&mut self, position: u32) -> Result<Option<BatchHeader>, StorageError> {
        match (position < self.end.position).then(|| self.header_at(position)) {
            Some(Err(error)) if error.is_damage() => Ok(None),
            header => header.transpose(),
        }
    }

    fn header_at(&mut self, position: u32) -> Result<BatchHeader, StorageError> {
        parse_header(self.fill(position, BATCH_HEADER_BYTES as u32)?)
            .map_err(|error| self.segment.corrupt(position, error))
    }

    /// Returns at least `count` bytes at `position`, or the rest of the segment.
    pub(crate) fn fill(&mut self, position: u32, count: u32) -> Result<&[u8], StorageError> {
        let left = self.end.position - position;
        let count = count.min(left);
        if position < self.buffer_start || (position - self.buffer_start + count) as usize > self.buffer.len()
        {
            let skipped = position.saturating_sub(self.buffer_start + self.buffer.len() as u32);
            let previous = if skipped < READ_BYTES_MIN { self.buffer.len() as u32 } else { 0 };
            let doubled = previous.saturating_mul(2).clamp(READ_BYTES_MIN, READ_BYTES_MAX);
            let mut size = if self.is_uncached { UNCACHED_READ_BYTES } else { doubled }.clamp(count, left);
            // An unreadable sector can be after the needed bytes.
            while let Err(error) = self.read(position, size) {
                if size == count || !error.is_damage() {
                    return Err(error);
                }
                size = (size / 16).max(count);
            }
            if self.buffer.len() < count as usize {
                return Err(self.segment.corrupt(position, "the file ends early"));
            }
        }
        Ok(&self.buffer[(position - self.buffer_start) as usize..])
    }

    fn read(&mut self, position: u32, size: u32) -> Result<(), StorageError> {
        let mut buffer: BytesMut = std::mem::take(&mut self.buffer).try_into_mut().unwrap_or_default();
        buffer.resize(size as usize, 0);
        let read = match self.is_uncached {
            true => self
                .segment
                .file
                .read_uncached(&mut buffer, position.into())
                .context("read", &self.segment.path),
            false => self.segment.read_at(&mut buffer, position.into()),
        };
        buffer.truncate(read?);
        (self.buffer, self.buffer_start) = (buffer.freeze(), position);
        Ok(())
    }
}
