//! Iterates over the batches of a segment. Lookups read only the headers. Recovery reads whole batches and checks their CRCs.

use bytes::{Buf as _, Bytes};
use crc_fast::{CrcAlgorithm, Digest};
use milena_protocol::records::{BATCH_HEADER_BYTES, BatchError, BatchHeader, RecordBatch};

use super::{Segment, batch_size, legacy};
use crate::error::StorageError;

/// Bytes read at once while walking headers.
const WALK_BYTES: usize = 4 * 1024;
/// Bytes read at once while walking the headers of many batches.
const FAR_WALK_BYTES: usize = 64 * 1024;
/// Bytes read at once while checking whole batches.
const CHECK_BYTES: usize = 1024 * 1024;
/// The position of the first byte that the CRC covers in a batch of format 2. This is the attributes field.
const CRC_COVERS_FROM: u64 = 21;
/// A search for a valid batch computes CRCs over at most the file size plus this many bytes. The limit is needed because record
/// data can look like batch headers, and each false header costs one CRC check.
const SEARCH_EXTRA_BYTES_MAX: u64 = 256 << 20;

/// Yields the position and header of each batch in a range that is known to hold whole batches.
pub(crate) struct HeaderWalk<'a> {
    segment: &'a Segment,
    position: u32,
    end: u32,
    chunk: Vec<u8>,
    chunk_start: u32,
    chunk_bytes: usize,
}

impl<'a> HeaderWalk<'a> {
    pub(super) fn new(segment: &'a Segment, position: u32, end: u32) -> Self {
        Self { segment, position, end, chunk: Vec::new(), chunk_start: 0, chunk_bytes: WALK_BYTES }
    }

    /// Reads larger chunks, which is faster for long walks.
    pub(crate) fn with_large_reads(self) -> Self {
        Self { chunk_bytes: FAR_WALK_BYTES, ..self }
    }

    fn header(&mut self) -> Result<BatchHeader, StorageError> {
        let within = self.position.checked_sub(self.chunk_start).map(|at| at as usize);
        let cached = within.and_then(|at| self.chunk.get(at..at + BATCH_HEADER_BYTES)).is_some();
        if !cached {
            let left = (self.end - self.position) as usize;
            self.chunk.resize(self.chunk_bytes.min(left), 0);
            let read = self.segment.read_at(&mut self.chunk, self.position.into())?;
            self.chunk.truncate(read);
            self.chunk_start = self.position;
        }
        let at = (self.position - self.chunk_start) as usize;
        parse_header(&self.chunk[at..])
            .map_err(|error| StorageError::corrupt(&self.segment.path, self.position.into(), error))
    }
}

pub(crate) fn parse_header(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
    if legacy::is_legacy(bytes) { legacy::parse_header(bytes) } else { BatchHeader::parse(bytes) }
}

/// Returns the digest for the CRC of the batch that begins with `bytes`, and the position of the first byte that it covers.
pub(crate) fn digest_for(bytes: &[u8]) -> (Digest, u64) {
    match legacy::is_legacy(bytes) {
        true => (Digest::new(CrcAlgorithm::Crc32IsoHdlc), legacy::MAGIC_AT as u64),
        false => (Digest::new(CrcAlgorithm::Crc32Iscsi), CRC_COVERS_FROM),
    }
}

/// Removes the first batch from `bytes`, unless it is damaged. The batch is `None` for the message formats 0 and 1.
pub(crate) fn take_checked(bytes: &mut Bytes) -> Result<(BatchHeader, Option<RecordBatch>), BatchError> {
    let (header, batch) = if legacy::is_legacy(bytes) {
        (legacy::check(bytes)?, None)
    } else {
        let batch = RecordBatch::take(&mut bytes.clone())?;
        batch.check_crc()?;
        (*batch.header(), Some(batch))
    };
    bytes.advance(header.size_bytes());
    Ok((header, batch))
}

impl Iterator for HeaderWalk<'_> {
    type Item = Result<(u32, BatchHeader), StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.position >= self.end {
            return None;
        }
        let position = self.position;
        let header = self.header();
        // Stop after an error, or after a batch whose declared size extends past the range.
        let next = header.as_ref().ok().and_then(|header| position.checked_add(batch_size(header)));
        self.position = next.unwrap_or(self.end).min(self.end);
        Some(header.map(|header| (position, header)))
    }
}

/// Reads batches from the file and checks their CRCs. It stops at the first batch that is truncated or corrupt.
pub(crate) struct BatchCheck<'a> {
    segment: &'a Segment,
    position: u64,
    chunk: Bytes,
    damage: Option<BatchError>,
}

impl<'a> BatchCheck<'a> {
    pub(crate) fn new(segment: &'a Segment, position: u32) -> Self {
        Self { segment, position: position.into(), chunk: Bytes::new(), damage: None }
    }

    /// Returns the reason why the iteration stopped before the end of the file.
    pub(crate) fn damage(&self) -> Option<&BatchError> {
        self.damage.as_ref()
    }

    fn read(&mut self, size: usize) -> Result<bool, StorageError> {
        let mut buffer = vec![0; size];
        let read = self.segment.read_at(&mut buffer, self.position)?;
        buffer.truncate(read);
        let grew = read > self.chunk.len();
        self.chunk = buffer.into();
        Ok(grew)
    }

    /// Returns the declared size of the next batch, or the size of a header if its header is invalid.
    pub(crate) fn declared_bytes(&self) -> u64 {
        parse_header(&self.chunk).map_or(BATCH_HEADER_BYTES, |header| header.size_bytes()) as u64
    }

    /// Checks the CRC of the next batch as if the batch had `size` bytes. Reads the bytes in pieces, to limit memory use. Returns
    /// the damage, or `None` if the CRC matches.
    pub(crate) fn check_in_pieces(&self, size: u64) -> Result<Option<BatchError>, StorageError> {
        let stored = match parse_header(&self.chunk) {
            Ok(header) => header.crc,
            Err(damage) => return Ok(Some(damage)),
        };
        let ((mut digest, covered_from), mut piece) = (digest_for(&self.chunk), vec![0; CHECK_BYTES]);
        for from in (covered_from..size).step_by(CHECK_BYTES) {
            let piece = &mut piece[..(size - from).min(CHECK_BYTES as u64) as usize];
            self.segment.read_at(piece, self.position + from)?;
            digest.update(piece);
        }
        let computed = (digest.finalize() & u64::from(u32::MAX)) as u32;
        Ok((computed != stored).then_some(BatchError::Crc { stored, computed }))
    }

    fn take(&mut self) -> Result<Option<Result<BatchHeader, BatchError>>, StorageError> {
        loop {
            match take_checked(&mut self.chunk).map(|(header, _)| header) {
                Err(BatchError::Truncated { needed, .. }) => {
                    let left = self.segment.file_size()?.saturating_sub(self.position);
                    if left == 0 {
                        return Ok(None);
                    }
                    // A damaged length field must not cause an allocation as large as the rest of the file. A large batch is
                    // therefore first checked in pieces.
                    let size = (needed as u64).max(CHECK_BYTES as u64).min(left);
                    // `needed` is reliable only after a whole header or the rest of the file was read. Before that, the entry may
                    // be in format 0 or 1, and such an entry can be shorter than a batch header.
                    let knows_format = self.chunk.len() as u64 >= left.min(BATCH_HEADER_BYTES as u64);
                    if knows_format
                        && (CHECK_BYTES as u64 + 1..=left).contains(&(needed as u64))
                        && let Some(damage) = self.check_in_pieces(needed as u64)?
                    {
                        return Ok(Some(Err(damage)));
                    }
                    if knows_format && needed as u64 > left
                        || !self.read(usize::try_from(size).unwrap_or(usize::MAX))?
                    {
                        return Ok(Some(Err(BatchError::Truncated { needed, available: self.chunk.len() })));
                    }
                }
                result => return Ok(Some(result)),
            }
        }
    }
}

impl Iterator for BatchCheck<'_> {
    type Item = Result<BatchHeader, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.damage.is_some() {
            return None;
        }
        match self.take() {
            Ok(None) => None,
            Ok(Some(Ok(checked))) => {
                self.position += checked.size_bytes() as u64;
                Some(Ok(checked))
            }
            Ok(Some(Err(damage))) => {
                self.damage = Some(damage);
                None
            }
            Err(error) => Some(Err(error)),
        }
    }
}

/// Searches byte by byte for the first valid batch at or after `from`, and returns its position. If the search reaches its limit
/// (see [`SEARCH_EXTRA_BYTES_MAX`]), it assumes that the current candidate is valid and returns that position.
pub(crate) fn find_whole_batch(segment: &Segment, from: u64) -> Result<Option<u64>, StorageError> {
    let size = segment.file_size()?;
    let mut first_end = from;
    let mut budget = size + SEARCH_EXTRA_BYTES_MAX;
    let offsets = segment.end().offset..=segment.base_offset + i64::from(u32::MAX);
    for start in (from..size).step_by(CHECK_BYTES) {
        // The chunks overlap by one header.
        let mut chunk =
            vec![
                0;
                usize::try_from(size - start).unwrap_or(usize::MAX).min(CHECK_BYTES + BATCH_HEADER_BYTES)
            ];
        let read = segment.read_at(&mut chunk, start)?;
        if chunk.iter().fold(0, |all, byte| all | byte) == 0 {
            // Skip the zeros at the end of a preallocated segment.
            continue;
        }
        for at in 0..read.min(CHECK_BYTES) {
            let position = start + at as u64;
            let Ok(header) = parse_header(&chunk[at..read]) else { continue };
            let bytes = u64::from(batch_size(&header));
            // Accept any base offset in the first batch. The CRC does not cover that field, so it may be the only damaged part.
            let can_follow = position == from || offsets.contains(&header.base_offset);
            let is_legacy = legacy::is_legacy(&chunk[at..read]);
            if position == from && !is_legacy {
                first_end = from + bytes;
            }
            // Binary record data often looks like a legacy header. Ignore such a header if it is inside the first batch, or
            // declares more than 1 MB, which was Kafka's default limit for legacy entries.
            let is_unlikely = is_legacy && (position < first_end || bytes > CHECK_BYTES as u64);
            if !can_follow || is_unlikely || position + bytes > size {
                continue;
            }
            budget = budget.saturating_sub(bytes);
            if budget == 0 || is_whole(segment, position, bytes)? {
                return Ok(Some(position));
            }
        }
    }
    Ok(None)
}

fn is_whole(segment: &Segment, position: u64, bytes: u64) -> Result<bool, StorageError> {
    let mut check = BatchCheck { segment, position, chunk: Bytes::new(), damage: None };
    check.read(bytes.min(CHECK_BYTES as u64) as usize)?;
    check.next().transpose().map(|found| found.is_some())
}

impl Segment {
    /// Returns the headers from `position` to that of the segment's last offset. Padding after it can look like a batch.
    pub(crate) fn headers(&self, position: u32) -> impl Iterator<Item = Result<BatchHeader, StorageError>> {
        let (end, mut has_ended) = (self.end(), false);
        let mut walk = self.walk(position, end.position).with_large_reads();
        std::iter::from_fn(move || {
            let header = (!has_ended).then(|| walk.next())??.map(|(_, header)| header);
            has_ended = header.as_ref().is_ok_and(|it| it.next_offset() == end.offset);
            Some(header)
        })
    }
}
