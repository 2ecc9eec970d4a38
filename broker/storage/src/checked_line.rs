//! One line of text with a CRC-32C, for files that are overwritten in place. A power loss can leave a mix of two versions.

use crc_fast::{CrcAlgorithm, checksum};

/// The line is padded with spaces to this size, which fits in one sector.
pub const BYTES: usize = 256;

/// Adds the checksum, the padding and the line end.
pub fn encode(words: &str) -> String {
    format!("{:<width$}\n", format!("{words} {}", crc(words)), width = BYTES - 1)
}

/// Returns the words of a line whose checksum is correct.
pub fn decode(line: &[u8]) -> Option<&str> {
    let (words, stored) = std::str::from_utf8(line).ok()?.strip_suffix('\n')?.trim_end().rsplit_once(' ')?;
    (crc(words) == stored).then_some(words)
}

fn crc(words: &str) -> String {
    format!("{:08x}", checksum(CrcAlgorithm::Crc32Iscsi, words.as_bytes()))
}
