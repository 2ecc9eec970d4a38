//! The footer of journals and metadata objects. `milena-core` encodes its sections: the *payload*, and a journal's position.

use bytes::Bytes;

use super::PackError;
use super::footer::{FooterWriter, Kind, read_sections};
use crate::producers::crc_of;

const PAYLOAD: u16 = 1;
const POSITION: u16 = 0x8000;

/// Returns a footer that contains `payload`, with its trailer.
///
/// # Errors
/// `TooLarge`.
pub fn wrap(kind: Kind, payload: &[u8]) -> Result<Bytes, PackError> {
    FooterWriter::new(kind).bytes(PAYLOAD, payload).finish()
}

/// Returns the payload of a footer. `tail` is the end of the object, and includes the whole footer.
pub fn unwrap_footer(kind: Kind, tail: &Bytes) -> Result<Bytes, PackError> {
    let [payload] = read_sections(tail, kind, [PAYLOAD])?;
    Ok(tail.slice_ref(payload.bytes()?))
}

/// Like [`wrap`], for a journal. `position` is its writer's position in the metadata history.
///
/// # Errors
/// `TooLarge`.
pub fn wrap_journal(payload: &[u8], position: &str) -> Result<Bytes, PackError> {
    FooterWriter::new(Kind::Journal).bytes(PAYLOAD, payload).bytes(POSITION, position.as_bytes()).finish()
}

/// Returns the position that was passed to [`wrap_journal`], unless the footer is damaged or has none.
pub fn journal_position(tail: &[u8]) -> Option<&str> {
    let [_, position] = read_sections(tail, Kind::Journal, [PAYLOAD, POSITION]).ok()?;
    str::from_utf8(position.bytes().ok()?).ok()
}

/// Returns the CRC-32C of all of `bytes`.
pub fn checksum(bytes: &[u8]) -> u32 {
    crc_of(bytes)
}
