//! The footer of journals and metadata objects. It has one section, the *payload*, which `milena-core` encodes.

use bytes::Bytes;

use super::PackError;
use super::footer::{FooterWriter, Kind, read_sections};
use crate::producers::crc_of;

const PAYLOAD: u16 = 1;

/// Returns a footer that contains `payload`, with its trailer.
///
/// # Errors
/// `TooLarge`.
pub fn wrap(kind: Kind, payload: &[u8]) -> Result<Bytes, PackError> {
    FooterWriter::new(kind).bytes(PAYLOAD, payload).finish()
}

/// Returns the payload of a footer. `tail` is the end of the object, and includes the whole footer.
///
/// # Errors
/// Any [`PackError`].
pub fn unwrap_footer(kind: Kind, tail: &Bytes) -> Result<Bytes, PackError> {
    let [payload] = read_sections(tail, kind, [PAYLOAD])?;
    Ok(tail.slice_ref(payload.bytes()?))
}

/// Returns the CRC-32C of all of `bytes`.
pub fn checksum(bytes: &[u8]) -> u32 {
    crc_of(bytes)
}
