//! Writes and indents JSON. Size and nesting depth are limited, because a few bytes of a record can decode to a huge or deeply
//! nested value.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::ser::Formatter;

/// Maximum nesting depth of objects.
pub(super) const DEPTH_MAX: usize = 24;

/// Serializes `value` as JSON. The output is truncated to `bytes_max + 1` bytes.
pub(super) fn write(value: &impl Serialize, bytes_max: usize) -> Result<String, serde_json::Error> {
    let mut buffer = vec![0; bytes_max + 1];
    let mut remaining = &mut buffer[..];
    let outcome = value.serialize(&mut serde_json::Serializer::with_formatter(&mut remaining, Depth(0)));
    let length = bytes_max + 1 - remaining.len();
    match outcome {
        Err(error) if length <= bytes_max => Err(error),
        _ => Ok(String::from_utf8_lossy(&buffer[..length]).into_owned()),
    }
}

struct Depth(usize);

impl Formatter for Depth {
    fn begin_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.0 += 1;
        if self.0 > DEPTH_MAX {
            return Err(io::Error::other(format!("the record is nested more than {DEPTH_MAX} deep")));
        }
        writer.write_all(b"{")
    }

    fn end_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.0 -= 1;
        writer.write_all(b"}")
    }
}

/// Indents complete or truncated JSON by changing only whitespace. The JSON is not parsed, because a parser would round numbers
/// and drop duplicate keys.
pub(super) fn indent(json: &str) -> String {
    let mut text = String::new();
    let (mut depth, mut is_in_string, mut is_escaped, mut previous) = (0_usize, false, false, ' ');
    for letter in json.chars() {
        if is_in_string {
            is_in_string = is_escaped || letter != '"';
            is_escaped = !is_escaped && letter == '\\';
            text.push(letter);
        } else if !letter.is_whitespace() {
            let (opened, closes) = (matches!(previous, '{' | '['), matches!(letter, '}' | ']'));
            depth = (depth + usize::from(opened)).saturating_sub(usize::from(closes));
            if opened != closes || previous == ',' {
                text += &format!("\n{:1$}", "", 2 * depth.min(DEPTH_MAX));
            } else if previous == ':' {
                text.push(' ');
            }
            text.push(letter);
            (is_in_string, previous) = (letter == '"', letter);
        }
    }
    text
}
