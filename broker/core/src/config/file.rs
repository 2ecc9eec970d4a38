//! Parses properties files like `java.util.Properties`: ISO 8859-1, escapes and continuation lines. If a key appears twice, the
//! last value is used.
//!
//! Unlike Java, this also accepts files that an editor saved in Unicode. A byte-order mark selects the encoding.

use std::borrow::Cow;
use std::collections::BTreeMap;

use encoding_rs::{Encoding, UTF_8, mem};
use java_properties::{PropertiesError, PropertiesIter};
use thiserror::Error;

/// An error in a properties file.
#[derive(Debug, Error)]
pub enum FileError {
    /// The file has bytes that are invalid in its encoding.
    #[error("the file is not valid {0}")]
    Encoding(&'static str),
    /// The file is binary, or is in UTF-16 without a byte-order mark.
    #[error("the file has NUL characters: save it as plain text")]
    Nul,
    /// A `\u` that is not followed by four hexadecimal digits.
    #[error(transparent)]
    Syntax(#[from] PropertiesError),
}

/// Parses a properties file into a map from name to value.
pub fn entries(file: &[u8]) -> Result<BTreeMap<String, String>, FileError> {
    match Encoding::for_bom(file) {
        Some(_) => parse(&decode(file)?),
        None => parse(&mem::decode_latin1(file)),
    }
}

/// Like [`entries`], for text that is already decoded.
pub fn parse(text: &str) -> Result<BTreeMap<String, String>, FileError> {
    if text.contains('\0') {
        return Err(FileError::Nul);
    }
    let text = join_surrogates(text);
    let mut entries = BTreeMap::new();
    // Always pass UTF-8 to the parser. It panics on text that has a byte-order mark and ends inside a character.
    PropertiesIter::new_with_encoding(text.as_bytes(), UTF_8).read_into(|name, value| {
        entries.insert(name, value);
    })?;
    Ok(entries)
}

/// Applies the escapes and continuation lines of a properties file to one value. A line end without a backslash stays in the
/// value. Returns `None` if a `\u` escape is not a character.
pub fn unescape(value: &str) -> Option<String> {
    let text = join_surrogates(&value.replace("\r\n", "\n"));
    let (mut unescaped, mut rest) = (String::new(), text.as_str());
    while let Some((before, escape)) = rest.split_once('\\') {
        unescaped.push_str(before);
        let mut characters = escape.chars();
        let escaped = characters.next();
        rest = characters.as_str();
        match escaped {
            None | Some('\n' | '\r') => rest = rest.trim_start_matches([' ', '\t', '\x0c']),
            Some('t') => unescaped.push('\t'),
            Some('n') => unescaped.push('\n'),
            Some('r') => unescaped.push('\r'),
            Some('f') => unescaped.push('\x0c'),
            Some('u') => {
                let (digits, after) = rest.split_at_checked(4)?;
                let code =
                    digits.chars().try_fold(0, |code: u32, digit| Some(code * 16 + digit.to_digit(16)?))?;
                unescaped.push(char::from_u32(code)?);
                rest = after;
            }
            Some(other) => unescaped.push(other),
        }
    }
    Some(unescaped + rest)
}

/// Replaces escaped surrogate pairs with the character. Java writes a character above U+FFFF as two `\u` escapes, which the
/// parser would treat as two invalid escapes.
fn join_surrogates(text: &str) -> String {
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok();
    let (mut joined, mut rest) = (String::new(), text);
    while let Some(at) = rest.find('\\') {
        let (before, escape) = rest.split_at(at);
        joined.push_str(before);
        let pair = unit(escape).zip(escape.get(6..).and_then(unit));
        let character = pair.and_then(|(high, low)| char::decode_utf16([high, low]).next()?.ok());
        // Replace the two escapes only if they form a surrogate pair. Two ordinary characters stay separate.
        if let Some(character) = character.filter(|character| character.len_utf16() == 2) {
            joined.push(character);
            rest = &escape[12..];
            continue;
        }
        // Copy the backslash together with the next character, so that the second backslash of `\\` does not start an escape.
        let length = 1 + escape[1..].chars().next().map_or(0, char::len_utf8);
        joined.push_str(&escape[..length]);
        rest = &escape[length..];
    }
    joined.push_str(rest);
    joined
}

/// Formats an entry as a line that [`entries`] parses back to the same name and value.
pub fn line(name: &str, value: &str) -> String {
    let mut line = format!("{name}=");
    for (at, character) in value.chars().enumerate() {
        match character {
            '\\' => line.push_str("\\\\"),
            ' ' if at == 0 => line.push_str("\\ "),
            ' '..='~' => line.push(character),
            _ => {
                let mut units = [0; 2];
                line.extend(character.encode_utf16(&mut units).iter().map(|unit| format!("\\u{unit:04x}")));
            }
        }
    }
    line.push('\n');
    line
}

/// Decodes a file in UTF-8, or in the encoding that its byte-order mark names.
pub fn decode(file: &[u8]) -> Result<Cow<'_, str>, FileError> {
    let (text, encoding, is_malformed) = UTF_8.decode(file);
    if is_malformed { Err(FileError::Encoding(encoding.name())) } else { Ok(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(file: &[u8]) -> Vec<(String, String)> {
        entries(file).unwrap().into_iter().collect()
    }

    #[test]
    fn written_lines_round_trip() {
        assert_eq!(read(b"a=\\ud834\\udd1e\\\\ud834\\u0041"), [("a".into(), "𝄞\\ud834A".into())]);
        // The operator's pods restart if this spelling changes.
        assert_eq!(line("a", " ä\\\t\n😀"), "a=\\ \\u00e4\\\\\\u0009\\u000a\\ud83d\\ude00\n");
        let values = ["", " a = b ", "C:\\data\\", "ä€𝄞", "#a\nb\r\t!", "\\u0041"];
        for value in values {
            assert_eq!(read(line("a.b", value).as_bytes()), [("a.b".to_owned(), value.to_owned())]);
        }
    }

    #[test]
    fn bytes_are_decoded_as_latin_1() {
        assert_eq!(read(b"a=\xe4\x80\na = b\\\n  c\n!d"), [("a".into(), "bc".into())]);
        assert_eq!(read(b"1=\xc3\xa4"), [("1".into(), "\u{c3}\u{a4}".into())]);
        assert!(entries(b"a=\\u00g0").is_err());
    }

    #[test]
    fn a_file_saved_in_unicode_is_the_same_file() {
        let text = "# M\u{fc}nchen\r\nbroker.rack=M\u{fc}nchen \r\nnode.id=1\r\n";
        let utf_16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        let (little, big) = (utf_16(u16::to_le_bytes), utf_16(u16::to_be_bytes));
        let marked = |mark: &[u8], bytes: &[u8]| [mark, bytes].concat();
        let files = [
            marked(b"\xef\xbb\xbf", text.as_bytes()),
            marked(b"\xff\xfe", &little),
            marked(b"\xfe\xff", &big),
        ];
        for file in files {
            let expected = [("broker.rack", "M\u{fc}nchen "), ("node.id", "1")];
            assert_eq!(read(&file), expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
    }

    #[test]
    fn invalid_bytes_for_the_detected_encoding_are_rejected() {
        let error_text = |file: &[u8]| entries(file).unwrap_err().to_string();
        assert!(error_text(b"\xef\xbb\xbfa=\xe4\n").contains("UTF-8"));
        assert!(error_text(b"\xff\xfea\0=").contains("UTF-16LE"));
        assert!(error_text(b"a\0=\0b\0").contains("NUL"));
    }
}
