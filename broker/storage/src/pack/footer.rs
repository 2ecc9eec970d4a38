//! The end of every object: a footer of tagged sections, and a trailer of fixed size.
//!
//! | part | size | field |
//! |---|---|---|
//! | footer | 1 | kind |
//! | | 6 + n each | sections: a tag (2 bytes), the length n (4 bytes), and the contents |
//! | trailer | 4 | length of the footer |
//! | | 4 | CRC-32C of the footer |
//! | | 2 | version, 1 |
//! | | 4 | `MLNA` |

use bytes::Bytes;

use super::field::{Field, stored_length, struct_field};
use super::{PackError, require};
use crate::producers::crc_of;

/// Size of the trailer.
pub const TRAILER_BYTES: usize = 14;
/// Maximum size of a footer with its trailer.
pub const FOOTER_BYTES_MAX: usize = 64 << 20;
const VERSION: u16 = 1;
const MAGIC: u32 = u32::from_be_bytes(*b"MLNA");
/// A reader skips an unknown section whose tag is at least this value. For a lower unknown tag, it rejects the object.
const SKIPPABLE_TAG_MIN: u16 = 0x8000;

/// The kind of an object. Each kind has its own section tags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The first object of a timeline.
    Start = 1,
    /// Batches of one partition.
    Chunk = 2,
    /// The batches that one broker committed in one interval.
    Journal = 3,
    /// The metadata that a restore needs.
    Metadata = 4,
}

struct Trailer {
    length: u32,
    crc: u32,
    version: u16,
    magic: u32,
}
struct_field!(Trailer: length, crc, version, magic);

impl Trailer {
    /// Returns the bytes before the trailer, and the trailer.
    fn split(tail: &[u8]) -> Result<(&[u8], Self), PackError> {
        let (before, mut bytes) = tail.split_at(tail.len().saturating_sub(TRAILER_BYTES));
        let trailer = Self::read(&mut bytes).filter(|trailer| trailer.magic == MAGIC);
        let trailer = trailer.ok_or(PackError::Damaged("the object has no trailer"))?;
        if trailer.version != VERSION {
            return Err(PackError::UnknownVersion(trailer.version));
        }
        if trailer.length as usize > FOOTER_BYTES_MAX - TRAILER_BYTES {
            return Err(PackError::TooLarge);
        }
        Ok((before, trailer))
    }
}

/// Returns the size of the footer with its trailer. `tail` is the end of the object, at least [`TRAILER_BYTES`] long.
///
/// # Errors
/// `Damaged` if there is no trailer, `UnknownVersion`, or `TooLarge`.
pub fn footer_bytes(tail: &[u8]) -> Result<usize, PackError> {
    Trailer::split(tail).map(|(_, trailer)| trailer.length as usize + TRAILER_BYTES)
}

/// Builds a footer, one section at a time.
pub(super) struct FooterWriter(Vec<u8>);

impl FooterWriter {
    pub(super) fn new(kind: Kind) -> Self {
        Self(vec![kind as u8])
    }

    /// Adds a section with these contents.
    pub(super) fn bytes(mut self, tag: u16, contents: &[u8]) -> Self {
        tag.write(&mut self.0);
        stored_length(contents.len()).write(&mut self.0);
        self.0.extend_from_slice(contents);
        self
    }

    /// Adds a section with one value.
    pub(super) fn value(self, tag: u16, value: &impl Field) -> Self {
        let mut contents = Vec::new();
        value.write(&mut contents);
        self.bytes(tag, &contents)
    }

    /// Returns the footer with its trailer. Fails if it exceeds [`FOOTER_BYTES_MAX`].
    pub(super) fn finish(self) -> Result<Bytes, PackError> {
        let bytes = self.finish_small();
        footer_bytes(&bytes)?;
        Ok(bytes)
    }

    /// Returns the footer with its trailer, without checking its size. Use it only if the footer cannot reach the size limit.
    pub(super) fn finish_small(mut self) -> Bytes {
        let (length, crc) = (stored_length(self.0.len()), crc_of(&self.0));
        Trailer { length, crc, version: VERSION, magic: MAGIC }.write(&mut self.0);
        self.0.into()
    }
}

/// The contents of a section, if the footer has it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Section<'a>(Option<&'a [u8]>);

impl<'a> Section<'a> {
    /// Returns the contents of a required section.
    pub(super) fn bytes(self) -> Result<&'a [u8], PackError> {
        self.0.ok_or(PackError::Damaged("the footer lacks a section"))
    }

    /// Decodes a required section that holds exactly one value.
    pub(super) fn value<T: Field>(self) -> Result<T, PackError> {
        let mut bytes = self.bytes()?;
        let value = T::read(&mut bytes);
        value.filter(|_| bytes.is_empty()).ok_or(PackError::Damaged("a section has the wrong length"))
    }
}

/// Checks the footer at the end of `tail`, and returns one section for each of `tags`. Fails if the footer has any other tag
/// below [`SKIPPABLE_TAG_MIN`].
pub(super) fn read_sections<const N: usize>(
    tail: &[u8],
    kind: Kind,
    tags: [u16; N],
) -> Result<[Section<'_>; N], PackError> {
    let (before, trailer) = Trailer::split(tail)?;
    let start = before.len().checked_sub(trailer.length as usize);
    let mut footer = &before[start.ok_or(PackError::Damaged("the footer is truncated"))?..];
    require(crc_of(footer) == trailer.crc, "the footer has the wrong CRC")?;
    require(u8::read(&mut footer) == Some(kind as u8), "the object is of another kind")?;
    let mut sections = [Section(None); N];
    while !footer.is_empty() {
        let (tag, contents) =
            next_section(&mut footer).ok_or(PackError::Damaged("a section is truncated"))?;
        match tags.iter().position(|known| *known == tag) {
            Some(index) => require(sections[index].0.replace(contents).is_none(), "a section is repeated")?,
            None => require(tag >= SKIPPABLE_TAG_MIN, "a section needs a newer version of Milena")?,
        }
    }
    Ok(sections)
}

fn next_section<'a>(footer: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
    let (tag, length) = (u16::read(footer)?, u32::read(footer)?);
    let (contents, rest) = footer.split_at_checked(length as usize)?;
    *footer = rest;
    Some((tag, contents))
}
