//! The compression codecs of a records block. A block whose declared or actual size exceeds [`DECOMPRESSED_BYTES_MAX`] is an
//! error, and memory grows only with the bytes that are actually decompressed.
//!
//! Snappy has two framings. The Java client and most others write xerial framing: a 16-byte header, then blocks that each have a
//! big-endian length and raw snappy data. The other framing is a single raw block. LZ4 uses the standard frame format with
//! independent blocks, because the Java client supports only those.
//!
//! Source: the `compression` package of Apache Kafka's clients; snappy-java's stream header.

use std::io::{self, BufRead, Cursor, Read, Write};

use bytes::Bytes;

use super::BatchError;

mod lz4;
mod zstd_reader;

use zstd_reader::ZstdReader;

/// The largest records block after decompression, in bytes.
pub const DECOMPRESSED_BYTES_MAX: usize = 256 * 1024 * 1024;
/// First bytes of xerial's framing; two version numbers of four bytes follow.
const XERIAL_MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];
const XERIAL_HEADER_BYTES: usize = 16;
/// Uncompressed size of a block that we write in xerial's framing, in bytes; the Java client's default.
const XERIAL_BLOCK_BYTES: usize = 32 * 1024;
/// An upper limit for snappy's compression ratio: a copy element takes at least two bytes and decompresses to at most 64 bytes.
const SNAPPY_RATIO_MAX: usize = 32;

/// How a records block is compressed. The discriminants are the wire ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, strum::IntoStaticStr, strum::FromRepr)]
#[strum(serialize_all = "lowercase")]
#[repr(i16)]
pub enum Compression {
    /// Not compressed.
    #[default]
    None = 0,
    /// RFC 1952.
    Gzip = 1,
    /// Snappy in xerial's framing, or one raw block.
    Snappy = 2,
    /// LZ4 frames.
    Lz4 = 3,
    /// RFC 8878.
    Zstd = 4,
}

impl Compression {
    /// The name that `compression.type` uses.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Decompresses a whole block.
    pub(super) fn decompress(self, block: Bytes) -> Result<Bytes, BatchError> {
        if self == Self::None {
            return Ok(block);
        }
        let mut reader = self.reader(block)?;
        let mut out = Vec::new();
        reader
            .by_ref()
            .take(DECOMPRESSED_BYTES_MAX as u64 + 1)
            .read_to_end(&mut out)
            .map_err(|error| self.decompress_error(&error))?;
        if out.len() > DECOMPRESSED_BYTES_MAX {
            return Err(BatchError::TooLarge);
        }
        Ok(out.into())
    }

    /// Returns a streaming reader over the decompressed block. The caller must enforce the size limit.
    pub(super) fn reader(self, block: Bytes) -> Result<Box<dyn BufRead + Send>, BatchError> {
        self.reader_within(block, DECOMPRESSED_BYTES_MAX)
    }

    /// Like `reader`. A raw snappy block is not streamed, so one above `bytes_max` is an error.
    pub(super) fn reader_within(
        self,
        block: Bytes,
        bytes_max: usize,
    ) -> Result<Box<dyn BufRead + Send>, BatchError> {
        let block = Cursor::new(block);
        Ok(match self {
            Self::None => Box::new(block),
            Self::Gzip => Box::new(io::BufReader::new(flate2::bufread::MultiGzDecoder::new(block))),
            Self::Snappy => Box::new(SnappyReader::new(block.into_inner(), bytes_max)),
            Self::Lz4 => lz4::reader(block.into_inner()).map_err(|error| self.decompress_error(&error))?,
            Self::Zstd => {
                let reader =
                    ZstdReader::new(block.into_inner()).map_err(|error| self.decompress_error(&error))?;
                Box::new(reader)
            }
        })
    }

    /// Compresses a block at the codec's default level.
    pub(super) fn compress(self, block: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        self.encode(None, &mut &block[..], &mut out)?;
        Ok(out)
    }

    /// Compresses all of `block` into `out`. `level` is the codec's compression level, and is ignored for lz4 and snappy.
    pub(super) fn encode(
        self,
        level: Option<i32>,
        block: &mut dyn Read,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        match self {
            Self::None => io::copy(block, out).map(drop),
            Self::Gzip => {
                let level = level.and_then(|level| u32::try_from(level).ok());
                let level = level.map_or(flate2::Compression::default(), flate2::Compression::new);
                let mut encoder = flate2::write::GzEncoder::new(out, level);
                io::copy(block, &mut encoder)?;
                encoder.finish().map(drop)
            }
            Self::Snappy => encode_xerial(block, out),
            Self::Lz4 => {
                let mut encoder = lz4_flex::frame::FrameEncoder::new(out);
                io::copy(block, &mut encoder)?;
                Ok(encoder.finish().map(drop)?)
            }
            Self::Zstd => {
                let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL);
                let mut encoder = zstd::stream::write::Encoder::new(out, level)?;
                io::copy(block, &mut encoder)?;
                encoder.finish().map(drop)
            }
        }
    }

    pub(super) fn decompress_error(self, error: &io::Error) -> BatchError {
        if error.kind() == io::ErrorKind::FileTooLarge {
            return BatchError::TooLarge;
        }
        BatchError::Compressed { codec: self.name(), reason: error.to_string() }
    }
}

fn encode_xerial(block: &mut dyn Read, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(&XERIAL_MAGIC)?;
    out.write_all(&1_i32.to_be_bytes())?;
    out.write_all(&1_i32.to_be_bytes())?;
    let (mut encoder, mut chunk) = (snap::raw::Encoder::new(), Vec::with_capacity(XERIAL_BLOCK_BYTES));
    while block.take(XERIAL_BLOCK_BYTES as u64).read_to_end(&mut chunk)? > 0 {
        let compressed = encoder.compress_vec(&chunk)?;
        out.write_all(&u32::try_from(compressed.len()).map_err(io::Error::other)?.to_be_bytes())?;
        out.write_all(&compressed)?;
        chunk.clear();
    }
    Ok(())
}

/// Decompresses both framings of snappy, one raw block at a time.
struct SnappyReader {
    rest: Bytes,
    is_xerial: bool,
    bytes_max: usize,
    block: Cursor<Vec<u8>>,
}

impl SnappyReader {
    fn new(block: Bytes, bytes_max: usize) -> Self {
        let is_xerial = block.starts_with(&XERIAL_MAGIC) && block.len() >= XERIAL_HEADER_BYTES;
        let rest = if is_xerial { block.slice(XERIAL_HEADER_BYTES..) } else { block };
        Self { rest, is_xerial, bytes_max, block: Cursor::default() }
    }

    fn next_raw(&mut self) -> io::Result<Bytes> {
        if !self.is_xerial {
            return Ok(std::mem::take(&mut self.rest));
        }
        // The input may be several concatenated xerial streams, each with its own header. Skip such a header.
        if self.rest.starts_with(&XERIAL_MAGIC) && self.rest.len() >= XERIAL_HEADER_BYTES {
            self.rest = self.rest.slice(XERIAL_HEADER_BYTES..);
        }
        let Some(prefix) = self.rest.first_chunk::<4>() else {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "block length is truncated"));
        };
        let length = u32::from_be_bytes(*prefix) as usize;
        if length > self.rest.len() - 4 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "block is truncated"));
        }
        let _ = self.rest.split_to(4);
        Ok(self.rest.split_to(length))
    }

    fn refill(&mut self) -> io::Result<()> {
        while self.block.position() as usize >= self.block.get_ref().len() && !self.rest.is_empty() {
            let raw = self.next_raw()?;
            let length = snap::raw::decompress_len(&raw)?;
            if length > raw.len().saturating_mul(SNAPPY_RATIO_MAX).min(DECOMPRESSED_BYTES_MAX) {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "declared size is too large for the block",
                ));
            }
            if length > self.bytes_max {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            self.block = Cursor::new(snap::raw::Decoder::new().decompress_vec(&raw)?);
        }
        Ok(())
    }
}

impl BufRead for SnappyReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.refill()?;
        self.block.fill_buf()
    }

    fn consume(&mut self, amount: usize) {
        self.block.consume(amount);
    }
}

impl Read for SnappyReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.refill()?;
        self.block.read(out)
    }
}
