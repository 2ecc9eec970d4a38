//! Scans the records of a block for validation. It streams the block and skips the record contents, so it uses constant memory.
//!
//! The layout and limits are those of [`super::record`]. Before a byte is skipped, it is counted against the record's declared
//! length and against [`DECOMPRESSED_BYTES_MAX`].
//!
//! Almost every record is completely in the reader's buffer, and [`scan_buffered`] checks it there in one step. A record that is
//! not completely buffered, or is malformed, is read byte by byte. That slower path also identifies the error.

use std::io::{self, BufRead};

use super::record::{decode_unsigned, zigzag_decode};
use super::{BatchError, Compression, DECOMPRESSED_BYTES_MAX};

/// The fields of one record that validation needs.
pub(super) struct ScannedRecord {
    pub(super) index: i32,
    pub(super) timestamp_delta: i64,
    pub(super) has_key: bool,
}

/// Calls `visit` for each of the `count` records that `reader` yields.
///
/// # Errors
/// `Record`, `Compressed`, `TooLarge`, and `RecordTooLarge` for a declared length above `record_bytes_max`.
pub(super) fn scan<R: BufRead>(
    reader: R,
    count: i32,
    codec: Compression,
    record_bytes_max: usize,
    mut visit: impl FnMut(&ScannedRecord),
) -> Result<(), BatchError> {
    let mut scanner = Scanner { reader, record_bytes_max, left: 0, total: 0 };
    for index in 0..count {
        let scanned = scanner.record(index).map_err(|error| error.into_batch_error(index, codec))?;
        visit(&scanned);
    }
    match scanner.reader.fill_buf() {
        Ok([]) => Ok(()),
        Ok(_) => Err(BatchError::Record { index: count, reason: "bytes remain after the last record" }),
        Err(error) => Err(codec.decompress_error(&error)),
    }
}

/// The stream ended without an I/O error, but in the middle of a record.
const TRUNCATED: ScanError = ScanError::Malformed("record is truncated");

#[derive(derive_more::From)]
enum ScanError {
    Malformed(&'static str),
    TooLarge,
    RecordTooLarge {
        size_bytes: usize,
        bytes_max: usize,
    },
    #[from]
    Io(io::Error),
}

impl ScanError {
    fn into_batch_error(self, index: i32, codec: Compression) -> BatchError {
        match self {
            Self::Malformed(reason) => BatchError::Record { index, reason },
            Self::TooLarge => BatchError::TooLarge,
            Self::RecordTooLarge { size_bytes, bytes_max } => {
                BatchError::RecordTooLarge { size_bytes, bytes_max }
            }
            Self::Io(error) => codec.decompress_error(&error),
        }
    }
}

/// Reads records from a stream and skips their contents.
struct Scanner<R> {
    reader: R,
    record_bytes_max: usize,
    /// Bytes left in the current record. While the record's length field is being read, this limits the size of that field.
    left: u64,
    /// Bytes read so far.
    total: u64,
}

impl<R: BufRead> Scanner<R> {
    fn record(&mut self, index: i32) -> Result<ScannedRecord, ScanError> {
        // `size` includes the length field, so the slower path decides about a record near the limit.
        if let Some((scanned, size)) = scan_buffered(self.reader.fill_buf()?, index)
            && size <= self.record_bytes_max
        {
            self.left = size as u64;
            self.charge(size as u64)?;
            self.reader.consume(size);
            return Ok(scanned);
        }
        self.record_by_bytes(index)
    }

    fn record_by_bytes(&mut self, index: i32) -> Result<ScannedRecord, ScanError> {
        self.left = 5;
        let length = self.varint()?;
        let size_bytes = usize::try_from(length).map_err(|_| ScanError::Malformed("negative length"))?;
        if size_bytes > self.record_bytes_max {
            return Err(ScanError::RecordTooLarge { size_bytes, bytes_max: self.record_bytes_max });
        }
        self.left = size_bytes as u64;
        self.skip(1)?;
        let timestamp_delta = self.varlong(10)?;
        if self.varint()? != i64::from(index) {
            return Err(ScanError::Malformed("offset delta is not consecutive"));
        }
        let has_key = self.skip_nullable()?;
        self.skip_nullable()?;
        self.skip_headers()?;
        if self.left != 0 {
            return Err(ScanError::Malformed("record is shorter than its declared length"));
        }
        Ok(ScannedRecord { index, timestamp_delta, has_key })
    }

    fn skip_headers(&mut self) -> Result<(), ScanError> {
        let count = self.varint()?;
        if count < 0 {
            return Err(ScanError::Malformed("negative number of headers"));
        }
        for _ in 0..count {
            if !self.skip_nullable()? {
                return Err(ScanError::Malformed("header key is null"));
            }
            self.skip_nullable()?;
        }
        Ok(())
    }

    /// Skips a length and that many bytes. Returns false for null.
    fn skip_nullable(&mut self) -> Result<bool, ScanError> {
        let length = self.varint()?;
        if length < 0 {
            return if length == -1 { Ok(false) } else { Err(ScanError::Malformed("negative field length")) };
        }
        self.skip(length.cast_unsigned())?;
        Ok(true)
    }

    fn skip(&mut self, count: u64) -> Result<(), ScanError> {
        self.charge(count)?;
        let mut rest = count;
        while rest > 0 {
            let available = self.reader.fill_buf()?.len() as u64;
            if available == 0 {
                return Err(TRUNCATED);
            }
            let step = available.min(rest);
            self.reader.consume(usize::try_from(step).unwrap_or(usize::MAX));
            rest -= step;
        }
        Ok(())
    }

    fn charge(&mut self, count: u64) -> Result<(), ScanError> {
        self.left =
            self.left.checked_sub(count).ok_or(ScanError::Malformed("record exceeds its declared length"))?;
        self.total += count;
        if self.total > DECOMPRESSED_BYTES_MAX as u64 { Err(ScanError::TooLarge) } else { Ok(()) }
    }

    fn varint(&mut self) -> Result<i64, ScanError> {
        let value = self.varlong(5)?;
        i32::try_from(value).map(i64::from).map_err(|_| ScanError::Malformed("varint is out of range"))
    }

    fn varlong(&mut self, size_max: u32) -> Result<i64, ScanError> {
        let mut raw = 0_u64;
        for index in 0..size_max {
            self.charge(1)?;
            let Some(byte) = self.reader.fill_buf()?.first().copied() else {
                return Err(TRUNCATED);
            };
            self.reader.consume(1);
            raw |= u64::from(byte & 0x7f) << (index * 7);
            if byte & 0x80 == 0 {
                return Ok(zigzag_decode(raw));
            }
        }
        Err(ScanError::Malformed("varint is too long"))
    }
}

/// Returns the record at the start of `buffer` and its size, if the record is complete and valid.
fn scan_buffered(buffer: &[u8], index: i32) -> Option<(ScannedRecord, usize)> {
    let mut length = Body(buffer);
    let declared = usize::try_from(length.varint()?).ok()?;
    let body = length.0.get(..declared)?;
    let size = buffer.len() - length.0.len() + declared;
    let mut body = Body(body.get(1..)?);
    let timestamp_delta = body.varlong(10)?;
    if body.varint()? != index {
        return None;
    }
    let has_key = body.skip_nullable()?;
    body.skip_nullable()?;
    for _ in 0..u32::try_from(body.varint()?).ok()? {
        // The key of a header is never null.
        body.skip_nullable()?.then_some(())?;
        body.skip_nullable()?;
    }
    body.0.is_empty().then_some((ScannedRecord { index, timestamp_delta, has_key }, size))
}

/// The unread part of a record.
struct Body<'a>(&'a [u8]);

impl Body<'_> {
    fn skip_nullable(&mut self) -> Option<bool> {
        let length = self.varint()?;
        if length == -1 {
            return Some(false);
        }
        self.0 = self.0.get(usize::try_from(length).ok()?..)?;
        Some(true)
    }

    fn varint(&mut self) -> Option<i32> {
        i32::try_from(self.varlong(5)?).ok()
    }

    fn varlong(&mut self, size_max: usize) -> Option<i64> {
        let (first, rest) = self.0.split_first()?;
        if first & 0x80 == 0 {
            self.0 = rest;
            return Some(zigzag_decode(u64::from(*first)));
        }
        let (raw, size) = decode_unsigned(self.0, size_max)?;
        self.0 = &self.0[size..];
        Some(zigzag_decode(raw))
    }
}
