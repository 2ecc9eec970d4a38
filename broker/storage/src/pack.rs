//! The format of the objects in a bucket: record batches, followed by a footer that describes them.
//!
//! `footer` divides a footer into sections, `field` encodes the values in them, and `block` groups batches. `start`, `chunk` and
//! `payload` define the kinds of objects. `docs/development/object-format.md` has all layouts. This module does no I/O.
//!
//! Invariant: a damaged object never causes a panic. A stored length is checked before memory is allocated for it.

mod block;
mod chunk;
mod field;
mod footer;
mod payload;
mod start;

pub use block::{BLOCK_BYTES, Block};
pub use chunk::{ChunkFooter, ChunkInfo};
pub use footer::{FOOTER_BYTES_MAX, Kind, TRAILER_BYTES, footer_bytes};
pub use payload::{checksum, journal_position, unwrap_footer, wrap, wrap_journal};
pub use start::{decode_start, encode_restored_start, encode_start, start_plan};

/// Why an object cannot be read or built.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PackError {
    /// The bytes break a rule of the format.
    #[error("{0}")]
    Damaged(&'static str),
    /// The trailer has a format version that this release cannot read.
    #[error("object format version {0} is not supported")]
    UnknownVersion(u16),
    /// The footer exceeds [`FOOTER_BYTES_MAX`].
    #[error("the footer is larger than {FOOTER_BYTES_MAX} bytes")]
    TooLarge,
}

fn require(is_valid: bool, damage: &'static str) -> Result<(), PackError> {
    if is_valid { Ok(()) } else { Err(PackError::Damaged(damage)) }
}

#[cfg(test)]
mod tests;
