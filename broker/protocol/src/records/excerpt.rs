//! Record excerpts for display: records in which each long key, value and header is truncated.
//!
//! An uncompressed batch in a file is read in place, and the rest of a long field is skipped. An excerpt of a 60 MB record
//! therefore costs only a few small reads. The checksum of such a batch is not verified. The `record` module documents the
//! layout.

use bytes::Bytes;

use super::record::{decode_unsigned, zigzag_decode};
use super::{BATCH_HEADER_BYTES, BatchError, BatchHeader, Compression, RecordBatch};
use crate::{FileSlice, Offset, Timestamp};

/// Maximum number of headers in an excerpt.
const HEADERS_MAX: usize = 10_000;
const VARLONG_BYTES_MAX: usize = 10;

/// A key, a value, or the name or value of a header.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Field {
    /// The field's bytes, possibly truncated.
    pub bytes: Bytes,
    /// Size of the whole field.
    pub size_bytes: usize,
}

impl Field {
    /// Returns whether the field is complete.
    pub fn is_whole(&self) -> bool {
        self.bytes.len() == self.size_bytes
    }
}

/// A record whose fields may be truncated. `None` means null.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Excerpt {
    /// Absolute offset.
    pub offset: Offset,
    /// The record's own timestamp, or the append time of the batch.
    pub timestamp: Timestamp,
    /// The key.
    pub key: Option<Field>,
    /// The value.
    pub value: Option<Field>,
    /// Names and values of the first headers.
    pub headers: Vec<(Field, Option<Field>)>,
    /// The total number of headers in the record.
    pub header_count: usize,
}

/// Iterates the records of one batch; ends after the last one or the first error.
#[derive(Debug)]
pub struct Excerpts {
    header: BatchHeader,
    source: Source,
    field_bytes_max: usize,
    index: i32,
    position: usize,
    /// The end of the current record while one is being read. Otherwise the end of the batch.
    end: usize,
}

#[derive(Debug)]
enum Source {
    Memory(Bytes),
    File(FileSlice),
}

impl Source {
    fn read(&self, position: usize, length: usize) -> Option<Bytes> {
        match self {
            Self::Memory(block) => Some(block.slice(position..position + length)),
            Self::File(slice) => {
                let position = slice.position + position as u64;
                FileSlice { file: slice.file.clone(), position, len: length as u64 }.read().ok()
            }
        }
    }
}

impl Excerpts {
    /// Iterates over the records of a batch in memory.
    pub fn of(batch: &RecordBatch, field_bytes_max: usize) -> Result<Self, BatchError> {
        let header = *batch.header();
        let block = header.attributes.compression()?.decompress(batch.payload())?;
        let end = block.len();
        Ok(Self { header, source: Source::Memory(block), field_bytes_max, index: 0, position: 0, end })
    }

    /// Iterates over the records of the first batch in `slice`. Returns `None` if that batch is compressed, truncated or
    /// unreadable.
    pub fn in_file(slice: FileSlice, field_bytes_max: usize) -> Option<Self> {
        let available = usize::try_from(slice.len).ok()?;
        let source = Source::File(slice);
        let header = BatchHeader::parse(&source.read(0, BATCH_HEADER_BYTES.min(available))?).ok()?;
        let (position, end) = (BATCH_HEADER_BYTES, header.size_bytes());
        let is_plain = header.attributes.compression().ok()? == Compression::None;
        (is_plain && (position..=available).contains(&end)).then_some(Self {
            header,
            source,
            field_bytes_max,
            index: 0,
            position,
            end,
        })
    }

    /// The header of the batch.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    fn record(&mut self) -> Option<Excerpt> {
        let (batch_end, length) = (self.end, self.number()?);
        self.end = self.position + self.checked_length(length)?;
        // The attributes are unused.
        self.position += self.checked_length(1)?;
        let own_time = Timestamp(self.header.base_timestamp.0.wrapping_add(self.number()?));
        let timestamp =
            if self.header.attributes.is_log_append_time() { self.header.max_timestamp } else { own_time };
        let offset = Offset(self.header.base_offset.0.wrapping_add(self.number()?));
        let (key, value) = (self.field()?, self.field()?);
        let header_count = usize::try_from(self.number()?).ok()?;
        let headers = (0..header_count.min(HEADERS_MAX)).map(|_| Some((self.field()??, self.field()?)));
        let headers = headers.collect::<Option<_>>()?;
        (self.position, self.end) = (self.end, batch_end);
        Some(Excerpt { offset, timestamp, key, value, headers, header_count })
    }

    fn number(&mut self) -> Option<i64> {
        let bytes = self.source.read(self.position, VARLONG_BYTES_MAX.min(self.end - self.position))?;
        let (raw, size) = decode_unsigned(&bytes, VARLONG_BYTES_MAX)?;
        self.position += size;
        Some(zigzag_decode(raw))
    }

    /// Reads one field. `Some(None)` means null.
    fn field(&mut self) -> Option<Option<Field>> {
        let size_bytes = match self.number()? {
            -1 => return Some(None),
            length => self.checked_length(length)?,
        };
        let bytes = self.source.read(self.position, size_bytes.min(self.field_bytes_max))?;
        self.position += size_bytes;
        Some(Some(Field { bytes, size_bytes }))
    }

    /// Returns `length` if at least that many bytes remain.
    fn checked_length(&self, length: i64) -> Option<usize> {
        usize::try_from(length).ok().filter(|length| *length <= self.end - self.position)
    }
}

impl Iterator for Excerpts {
    type Item = Result<Excerpt, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let index = self.index;
        if index >= self.header.count {
            return None;
        }
        let record = self.record();
        self.index = if record.is_some() { index + 1 } else { self.header.count };
        Some(record.ok_or(BatchError::Record { index, reason: "a field is truncated or unreadable" }))
    }
}
