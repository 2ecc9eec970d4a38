//! Decodes record keys and values to text and detects their format. The first matching format is used, in this order: records of
//! Kafka's internal topics; Avro, Protobuf or JSON after a schema id; JSON; UTF-8; Protobuf fields without a schema; hexadecimal.
//! Every record can therefore be displayed.

use std::sync::Arc;

use maud::{Markup, Render, html};
use milena_protocol::records::{Excerpt, Field};
use serde::Serialize;
use serde::de::IgnoredAny;

use crate::failure::Failure;
use crate::user::ConsoleUser;
use crate::{Console, text};

mod avro;
mod error;
mod highlight;
mod internal;
mod json;
mod protobuf;
mod registry;
#[cfg(test)]
mod tests;

pub use registry::Registry;

/// The formats that a console user can choose.
pub(crate) const FORMATS: [&str; 5] = ["auto", "text", "hex", "integer", "protobuf"];
/// Maximum size of a key or value that is decoded as Avro or Protobuf. The decoded tree needs many times that size in memory.
const STRUCTURED_BYTES_MAX: usize = 256 * 1024;
/// Maximum size of a key or value in a one-line preview.
const LINE_BYTES_MAX: usize = 240;

/// The text that a page displays for a key, value or header.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, derive_more::Display)]
#[display("{text}{}", if *is_cut { "…" } else { "" })]
pub(crate) struct DisplayValue {
    pub(crate) text: String,
    /// The format that was used to decode the bytes.
    pub(crate) format: &'static str,
    pub(crate) size_bytes: usize,
    /// Whether the text is truncated.
    pub(crate) is_cut: bool,
    /// Why decoding with the schema failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) note: Option<String>,
}

/// The format name and the decoded text. The text may be slightly longer than the requested limit.
type Decoded = (&'static str, String);

/// Decodes the records of one request.
pub(crate) struct Decoder {
    console: Arc<Console>,
    topic: String,
    /// The key format and the value format.
    formats: [&'static str; 2],
    bytes_max: usize,
}

impl Decoder {
    pub(crate) fn from_request(user: &ConsoleUser, bytes_max: usize) -> Result<Self, Failure> {
        let fields = &user.fields;
        let formats = [fields.choice("key_as", &FORMATS)?, fields.choice("value_as", &FORMATS)?];
        Ok(Self { console: user.console.clone(), topic: fields.required("topic")?, formats, bytes_max })
    }

    /// Decodes the key and the value of `record`.
    pub(crate) async fn record(&self, record: &Excerpt) -> [DisplayValue; 2] {
        let [key, value] =
            internal::decode(&self.topic, record).map_or([None, None], |texts| texts.map(Some));
        [
            self.field(record.key.as_ref(), self.formats[0], key).await,
            self.field(record.value.as_ref(), self.formats[1], value).await,
        ]
    }

    async fn field(&self, field: Option<&Field>, format: &str, internal: Option<String>) -> DisplayValue {
        let Some(field) = field else { return DisplayValue::null() };
        let (mut known, mut note) = (internal.filter(|_| format == "auto").map(|text| ("kafka", text)), None);
        if let Some(registry) =
            self.console.settings.registry.as_ref().filter(|_| format == "auto" && known.is_none())
            && let Some((id, payload)) = structured(field).and_then(registry::split_schema_id)
        {
            match registry.decode(id, payload, self.bytes_max).await {
                Ok(decoded) => known = Some(decoded),
                Err(error) => note = Some(format!("Schema {id}: {error}")),
            }
        }
        let (format, text) = known.unwrap_or_else(|| without_schema(field, format, self.bytes_max));
        DisplayValue { note, ..DisplayValue::new(field, format, text, self.bytes_max) }
    }
}

/// Decodes the name or value of a header.
pub(crate) fn header(field: Option<&Field>, bytes_max: usize) -> DisplayValue {
    field.map_or_else(DisplayValue::null, |field| {
        let (format, text) = without_schema(field, "auto", bytes_max);
        DisplayValue::new(field, format, text, bytes_max)
    })
}

/// Returns the bytes as text if they are valid UTF-8 and all characters are printable.
pub(crate) fn readable(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| text.chars().all(|letter| text::visible(letter) == letter))
}

fn structured(field: &Field) -> Option<&[u8]> {
    (field.is_whole() && field.size_bytes <= STRUCTURED_BYTES_MAX).then_some(&field.bytes)
}

fn without_schema(field: &Field, format: &str, bytes_max: usize) -> Decoded {
    // Keep four bytes beyond the limit, so that truncation can be detected later: the decoded text is then longer than the limit,
    // even if the limit splits a multi-byte character.
    let beginning = &field.bytes[..field.bytes.len().min(bytes_max + 4)];
    let lossy = || ("text", String::from_utf8_lossy(beginning).into_owned());
    let fields = || Some(("protobuf fields", protobuf::raw_fields(structured(field)?, bytes_max)?));
    let decoded = match format {
        "auto" => as_text(beginning, field).or_else(fields).or_else(|| is_mostly_text(beginning).then(lossy)),
        "text" => Some(lossy()),
        "integer" => integer(&field.bytes).map(|number| ("integer", number.to_string())),
        "protobuf" => fields(),
        _ => None,
    };
    decoded.unwrap_or_else(|| ("hex", hex::encode(&beginning[..beginning.len().min(bytes_max / 2 + 1)])))
}

fn as_text(beginning: &[u8], field: &Field) -> Option<Decoded> {
    let is_cut = beginning.len() < field.size_bytes;
    let end = match str::from_utf8(beginning) {
        Err(error) if is_cut && error.error_len().is_none() => error.valid_up_to(),
        _ => beginning.len(),
    };
    let is_json = |text: &str| {
        text.trim_start().starts_with(['{', '['])
            && serde_json::from_str::<IgnoredAny>(text).err().is_none_or(|error| is_cut && error.is_eof())
    };
    if let Some(text) = readable(&beginning[..end]) {
        return Some((if is_json(text) { "json" } else { "text" }, text.to_owned()));
    }
    let behind_id = readable(registry::split_schema_id(structured(field)?)?.1)?;
    is_json(behind_id).then(|| ("json", behind_id.to_owned()))
}

/// Returns true if few characters are unprintable, as in log lines with colour codes or text in a legacy encoding.
fn is_mostly_text(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let odd = text
        .chars()
        .filter(|letter| text::visible(*letter) != *letter || *letter == char::REPLACEMENT_CHARACTER);
    odd.count() * 8 <= bytes.len()
}

/// Decodes the output of Java's Short, Integer and Long serializers.
fn integer(bytes: &[u8]) -> Option<i64> {
    let (first, rest) = bytes.split_first().filter(|_| [2, 4, 8].contains(&bytes.len()))?;
    Some(rest.iter().fold(first.cast_signed().into(), |number, byte| number << 8 | i64::from(*byte)))
}

impl DisplayValue {
    fn new(field: &Field, format: &'static str, mut text: String, bytes_max: usize) -> Self {
        let is_cut = text.len() > bytes_max;
        text.truncate(text.floor_char_boundary(bytes_max));
        Self { text, format, size_bytes: field.size_bytes, is_cut, note: None }
    }

    fn null() -> Self {
        Self { format: "null", ..Self::default() }
    }

    /// Returns a copy in which JSON text is indented, with one line per member.
    pub(crate) fn indented(&self) -> Self {
        Self {
            text: if self.is_json() { json::indent(&self.text) } else { self.text.clone() },
            ..self.clone()
        }
    }

    /// Renders the beginning of the text, for one line of a list.
    pub(crate) fn line(&self) -> Markup {
        let text = &self.text[..self.text.floor_char_boundary(LINE_BYTES_MAX)];
        html! {
            @if self.format == "null" { small { "null" } } @else { (self.coloured(text)) }
            @if self.is_cut || text.len() < self.text.len() { "…" }
        }
    }

    fn is_json(&self) -> bool {
        !["text", "hex"].contains(&self.format)
    }

    fn coloured(&self, text: &str) -> Markup {
        html! { @if self.is_json() { (highlight::json(text)) } @else { (text) } }
    }
}

impl Render for DisplayValue {
    fn render(&self) -> Markup {
        html! {
            // Browsers drop a newline at the start of a `pre` element. Add one, so that a leading newline of the text is kept.
            @if self.format == "null" { small { "null" } } @else { pre { "\n" (self.coloured(&self.to_string())) } }
            @if let Some(note) = &self.note { small { (note) } }
        }
    }
}
