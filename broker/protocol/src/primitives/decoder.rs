//! Reads primitives from one frame, never past its end.

use bytes::Bytes;
use bytestring::ByteString;
use uuid::Uuid;

/// Maximum length of a string in bytes. As in Apache Kafka, it applies to both the flexible and the non-flexible encoding.
pub const STRING_BYTES_MAX: usize = i16::MAX as usize;
/// Maximum bytes of memory that a message's collections may use per byte of its frame. Legitimate messages stay within the limit.
/// The worst legitimate case is an array of one-character strings, which uses 16 bytes of memory for each byte on the wire.
pub const DECODED_BYTES_PER_BYTE_MAX: usize = 16;
/// Memory that a message's collections may always use, regardless of the frame size.
const DECODED_BYTES_FREE: usize = 1024 * 1024;

/// The estimates of [`Decoder::cost`]. A server keeps an array element in several structures, and returns a result for it.
const ELEMENT_COST: usize = 256;
const ELEMENT_COPIES: usize = 8;
const STRING_COPIES: usize = 4;
const TAG_COST: usize = 64;

/// An error while decoding a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{reason} at byte {position}")]
pub struct DecodeError {
    /// The byte position in the frame at which decoding failed.
    pub position: usize,
    /// The cause of the error.
    pub reason: DecodeReason,
}

/// The reasons of a [`DecodeError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeReason {
    /// A value is longer than the rest of the frame.
    #[error("{wanted} bytes needed, {left} left")]
    Truncated {
        /// The size of the value, in bytes.
        wanted: u64,
        /// The bytes remaining in the frame.
        left: usize,
    },
    /// A varint has more bytes, or bits, than its type.
    #[error("varint is too long")]
    Varint,
    /// A field that must have a value is null.
    #[error("null where a value is required")]
    Null,
    /// A string is not UTF-8.
    #[error("string is not UTF-8")]
    Utf8,
    /// A string is longer than [`STRING_BYTES_MAX`].
    #[error("string of {0} bytes is too long")]
    LongString(usize),
    /// A tagged field is shorter or longer than its declared size.
    #[error("tagged field does not match its declared size")]
    TagSize,
    /// The collections of the message would take more than [`DECODED_BYTES_PER_BYTE_MAX`] allows.
    #[error("decoded arrays would exceed the memory limit of the message")]
    Memory,
    /// Unexpected bytes follow the end of the message.
    #[error("{0} trailing bytes after the message")]
    Trailing(usize),
    /// The message does not support this version.
    #[error("version {0} is unknown")]
    Version(i16),
    /// The frame type or message type is not known.
    #[error("type {0} is unknown")]
    Type(u32),
}

/// A cursor over one frame. Strings and byte fields are returned as slices of the frame.
#[derive(Debug, Clone)]
pub struct Decoder {
    bytes: Bytes,
    position: usize,
    /// Where reading must stop: the end of the frame, or of the tagged field that is being read.
    end: usize,
    flexible: bool,
    /// Memory that collections may still take.
    memory_left: usize,
    cost: usize,
    cost_max: usize,
    longest_string: usize,
    copies_strings: bool,
}

macro_rules! fixed {
    ($($name:ident: $type:ty;)*) => {
        $(
            #[doc = concat!("The next big-endian `", stringify!($type), "`.")]
            pub fn $name(&mut self) -> Result<$type, DecodeError> {
                self.array().map(<$type>::from_be_bytes)
            }
        )*
    };
}

impl Decoder {
    /// Creates a decoder at the start of `bytes`. It uses the non-flexible encoding until [`Decoder::set_flexible`] is called.
    pub fn new(bytes: Bytes) -> Self {
        let memory_left =
            DECODED_BYTES_FREE.saturating_add(bytes.len().saturating_mul(DECODED_BYTES_PER_BYTE_MAX));
        Self {
            end: bytes.len(),
            bytes,
            position: 0,
            flexible: false,
            memory_left,
            cost: 0,
            cost_max: usize::MAX,
            longest_string: 0,
            copies_strings: false,
        }
    }

    /// Makes decoding fail with [`DecodeReason::Memory`] when [`Decoder::cost`] exceeds `cost_max`.
    #[must_use]
    pub fn with_cost_max(self, cost_max: usize) -> Self {
        Self { cost_max, ..self }
    }

    /// Makes the decoder copy strings, so that a stored name does not keep the whole frame in memory.
    #[must_use]
    pub fn with_copied_strings(self) -> Self {
        Self { copies_strings: true, ..self }
    }

    /// Estimates the bytes that a server needs to handle the strings and arrays read so far, and to respond to them.
    pub fn cost(&self) -> usize {
        self.cost
    }

    fn add_cost(&mut self, count: usize, each: usize) -> Result<(), DecodeError> {
        self.cost = self.cost.saturating_add(count.saturating_mul(each));
        if self.cost > self.cost_max { Err(self.error(DecodeReason::Memory)) } else { Ok(()) }
    }

    /// Whether lengths are compact and structs carry tagged fields.
    pub fn flexible(&self) -> bool {
        self.flexible
    }

    /// Selects the flexible or the non-flexible encoding. Returns the previous setting.
    pub fn set_flexible(&mut self, flexible: bool) -> bool {
        std::mem::replace(&mut self.flexible, flexible)
    }

    /// Bytes read so far.
    pub fn position(&self) -> usize {
        self.position
    }

    /// Bytes not read yet.
    pub fn remaining(&self) -> usize {
        self.end - self.position
    }

    /// The bytes not read yet, as a slice of the frame.
    pub fn rest(&self) -> Bytes {
        self.bytes.slice(self.position..self.end)
    }

    /// Returns an error if unread bytes remain.
    pub fn finish(&self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            left => Err(self.error(DecodeReason::Trailing(left))),
        }
    }

    /// Returns an error with `reason` at the current position.
    pub fn error(&self, reason: DecodeReason) -> DecodeError {
        DecodeError { position: self.position, reason }
    }

    fixed! {
        i8: i8;
        i16: i16;
        u16: u16;
        i32: i32;
        u32: u32;
        i64: i64;
        f64: f64;
    }

    /// Reads one byte. Any non-zero value is true.
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        Ok(self.i8()? != 0)
    }

    /// The next 16 bytes.
    pub fn uuid(&mut self) -> Result<Uuid, DecodeError> {
        self.array().map(Uuid::from_bytes)
    }

    /// The next `length` bytes as a slice of the frame.
    pub fn bytes(&mut self, length: usize) -> Result<Bytes, DecodeError> {
        self.check(length)?;
        let slice = self.bytes.slice(self.position..self.position + length);
        self.position += length;
        Ok(slice)
    }

    /// The next unsigned varint: at most five bytes and 32 bits.
    pub fn uvarint(&mut self) -> Result<u32, DecodeError> {
        let value = self.base128(5)?;
        u32::try_from(value).map_err(|_| self.error(DecodeReason::Varint))
    }

    /// The next zigzag varint of 32 bits.
    pub fn varint(&mut self) -> Result<i32, DecodeError> {
        let value = self.uvarint()?;
        Ok((value >> 1) as i32 ^ -((value & 1) as i32))
    }

    /// The next zigzag varint of 64 bits.
    pub fn varlong(&mut self) -> Result<i64, DecodeError> {
        let value = self.base128(10)?;
        Ok((value >> 1) as i64 ^ -((value & 1) as i64))
    }

    fn base128(&mut self, length_max: u32) -> Result<u64, DecodeError> {
        let mut value = 0u64;
        for index in 0..length_max {
            let [byte] = self.array()?;
            let bits = u64::from(byte & 0x7f);
            let shifted = bits << (7 * index);
            if shifted >> (7 * index) != bits {
                break;
            }
            value |= shifted;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(self.error(DecodeReason::Varint))
    }

    /// The next nullable string.
    pub fn string(&mut self) -> Result<Option<ByteString>, DecodeError> {
        let length = if self.flexible { self.compact_length()? } else { self.i16()?.into() };
        if let Some(length) = Self::length_or_null(length).filter(|length| *length > STRING_BYTES_MAX) {
            return Err(self.error(DecodeReason::LongString(length)));
        }
        let Some(bytes) = self.bytes_or_null(length)? else { return Ok(None) };
        self.longest_string = self.longest_string.max(bytes.len());
        self.add_cost(STRING_COPIES, bytes.len())?;
        let bytes = if self.copies_strings { Bytes::copy_from_slice(&bytes) } else { bytes };
        ByteString::try_from(bytes).map(Some).map_err(|_| self.error(DecodeReason::Utf8))
    }

    /// The next nullable byte field.
    pub fn blob(&mut self) -> Result<Option<Bytes>, DecodeError> {
        let length = if self.flexible { self.compact_length()? } else { self.i32()?.into() };
        self.bytes_or_null(length)
    }

    /// Reads the element count of a nullable array, and charges `element_bytes` per element to the memory limit.
    pub fn count(&mut self, element_bytes: usize) -> Result<Option<usize>, DecodeError> {
        let length = if self.flexible { self.compact_length()? } else { self.i32()?.into() };
        let Some(count) = Self::length_or_null(length) else { return Ok(None) };
        // Every element takes at least one byte. A count above the number of remaining bytes is therefore invalid, and is
        // rejected before memory is reserved.
        self.check(count)?;
        // The key or the error message of each element can repeat an earlier name, such as that of its topic.
        let each =
            element_bytes.saturating_mul(ELEMENT_COPIES).saturating_add(ELEMENT_COST + self.longest_string);
        self.add_cost(count, each)?;
        let memory = count.saturating_mul(element_bytes);
        self.memory_left = self.memory_left.checked_sub(memory).ok_or(self.error(DecodeReason::Memory))?;
        Ok(Some(count))
    }

    /// Reads the tagged fields at the end of a struct. `read` decodes known tags and returns `false` for unknown ones, which are
    /// skipped. Does nothing in the non-flexible encoding.
    pub fn tagged_fields(
        &mut self,
        read: &mut dyn FnMut(&mut Self, u32) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        if !self.flexible {
            return Ok(());
        }
        for _ in 0..self.uvarint()? {
            self.add_cost(1, TAG_COST)?;
            let tag = self.uvarint()?;
            let size = self.uvarint()? as usize;
            self.check(size)?;
            let field_end = self.position + size;
            let outer_end = std::mem::replace(&mut self.end, field_end);
            if !read(self, tag)? {
                self.position = field_end;
            }
            if self.position != field_end {
                return Err(self.error(DecodeReason::TagSize));
            }
            self.end = outer_end;
        }
        Ok(())
    }

    fn compact_length(&mut self) -> Result<i64, DecodeError> {
        Ok(i64::from(self.uvarint()?) - 1)
    }

    fn bytes_or_null(&mut self, length: i64) -> Result<Option<Bytes>, DecodeError> {
        match Self::length_or_null(length) {
            Some(length) => self.bytes(length).map(Some),
            None => Ok(None),
        }
    }

    /// Interprets a length as Kafka does: as a 32-bit integer, where any negative value means null.
    fn length_or_null(length: i64) -> Option<usize> {
        usize::try_from(length as i32).ok()
    }

    fn check(&self, needed: usize) -> Result<(), DecodeError> {
        if needed <= self.remaining() {
            return Ok(());
        }
        Err(self.error(DecodeReason::Truncated { wanted: needed as u64, left: self.remaining() }))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        match self.bytes[self.position..self.end].first_chunk() {
            Some(chunk) => {
                self.position += N;
                Ok(*chunk)
            }
            None => Err(self.error(DecodeReason::Truncated { wanted: N as u64, left: self.remaining() })),
        }
    }
}
