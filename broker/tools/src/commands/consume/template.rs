//! The `--format` of `milena consume`: text with `%` placeholders and backslash escapes.
//!
//! An unknown placeholder or escape is printed unchanged. A line break follows each record, unless the format ends with the
//! escape `\n`.

use std::io::{self, Write as _};

use milena_client::ConsumerRecord;

pub(super) fn write(template: &str, from: &ConsumerRecord, out: &mut Vec<u8>) -> io::Result<()> {
    let (record, mut rest) = (&from.record, template.as_bytes());
    loop {
        rest = match rest {
            [] | [b'\\', b'n'] => return writeln!(out),
            [b'%', letter, rest @ ..] => {
                match letter {
                    b't' => write!(out, "{}", from.topic)?,
                    b'p' => write!(out, "{}", from.partition)?,
                    b'o' => write!(out, "{}", record.offset)?,
                    b'T' => write!(out, "{}", record.timestamp.0)?,
                    b'k' => out.extend_from_slice(record.key.as_deref().unwrap_or_default()),
                    b'v' => out.extend_from_slice(record.value.as_deref().unwrap_or_default()),
                    other => out.extend_from_slice(&[b'%', *other]),
                }
                rest
            }
            [first, after_first @ ..] => {
                let (byte, rest) = escape(rest).unwrap_or((*first, after_first));
                out.push(byte);
                rest
            }
        };
    }
}

/// If `text` starts with an escape, returns its byte and the remaining text.
fn escape(text: &[u8]) -> Option<(u8, &[u8])> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    match text.strip_prefix(b"\\")? {
        [b'n', rest @ ..] => Some((b'\n', rest)),
        [b'r', rest @ ..] => Some((b'\r', rest)),
        [b't', rest @ ..] => Some((b'\t', rest)),
        [b'\\', rest @ ..] => Some((b'\\', rest)),
        [b'x', high, low, rest @ ..] => Some((u8::try_from(digit(*high)? * 16 + digit(*low)?).ok()?, rest)),
        _ => None,
    }
}
