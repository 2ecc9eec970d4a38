//! Records as JSON Lines: one JSON object for each record.
//!
//! [`to_object`] builds the lines of `milena consume -o json`. [`parse`] reads these lines and the lines of the console's export,
//! for `milena produce --json` and the console's import. Keys, values and header values keep their bytes.
//!
//! | Field | Content |
//! |---|---|
//! | `key`, `value` | A string is text, and `null` or a missing field is null. Other JSON is taken exactly as it is written. |
//! | `key_base64`, `value_base64` | The same in base64 |
//! | `headers` | A list of `[name, value]` pairs, or of objects with `key` and either `value` or `value_base64` |
//! | `headers_base64` | All headers as pairs whose values are in base64 |
//! | `partition`, `timestamp` | Integers. The timestamp is in milliseconds since the Unix epoch. |
//! | `topic`, `offset` | The origin of the record, which [`parse`] ignores |
//!
//! If a line has a field both as text and in base64, the text must be the same data, with U+FFFD for bytes that are not UTF-8.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use milena_protocol::{PartitionIndex, Timestamp};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::{ConsumerRecord, ProducerRecord};

/// Why a line is not a valid record.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct InvalidLine(Cause);

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("{}", without_position(.0))]
    Json(#[from] serde_json::Error),
    #[error("not a JSON object")]
    NotAnObject,
    #[error("`{0}` is given both as text and as base64, with different content")]
    TextAndBase64(&'static str),
    #[error("invalid base64 in `{0}_base64`: {1}")]
    Base64(&'static str, base64::DecodeError),
    #[error("each header must be a pair of name and value, or an object with `key` and `value`")]
    Header,
}

/// Unknown fields are rejected, because a misspelt `value` would otherwise produce a tombstone.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    key: Option<Box<RawValue>>,
    key_base64: Option<String>,
    value: Option<Box<RawValue>>,
    value_base64: Option<String>,
    headers: Option<Vec<Box<RawValue>>>,
    headers_base64: Option<Vec<(String, Option<String>)>>,
    timestamp: Option<i64>,
    partition: Option<i32>,
    #[serde(rename = "topic")]
    _topic: Option<IgnoredAny>,
    #[serde(rename = "offset")]
    _offset: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HeaderObject {
    key: String,
    value: Option<Box<RawValue>>,
    value_base64: Option<String>,
}

type Header = (String, Option<Bytes>);

/// Returns the JSON object of a record. Its `Display` form is one line, without a line ending.
pub fn to_object(consumed: &ConsumerRecord) -> Value {
    let record = &consumed.record;
    let mut object = json!({
        "topic": &*consumed.topic,
        "partition": consumed.partition.0,
        "offset": record.offset.0,
        "timestamp": record.timestamp.0,
    });
    let base64 = |bytes: &[u8]| BASE64_STANDARD.encode(bytes);
    for (name, bytes) in [("key", record.key.as_deref()), ("value", record.value.as_deref())] {
        match bytes.map(str::from_utf8).transpose() {
            Ok(text) => object[name] = text.into(),
            Err(_) => object[format!("{name}_base64")] = bytes.map(base64).into(),
        }
    }
    let headers = || record.headers.iter().map(|header| (&*header.key, header.value.as_deref()));
    if !record.headers.is_empty() {
        object["headers"] =
            headers().map(|(name, value)| json!([name, value.map(String::from_utf8_lossy)])).collect();
    }
    if headers().filter_map(|(_, value)| value).any(|value| str::from_utf8(value).is_err()) {
        object["headers_base64"] = headers().map(|(name, value)| json!([name, value.map(base64)])).collect();
    }
    object
}

/// Parses one JSON object. The topic of the record is left empty.
///
/// # Errors
/// If `line` is not one JSON object, or has an unknown, repeated or invalid field.
pub fn parse(line: &[u8]) -> Result<ProducerRecord, InvalidLine> {
    record(line).map_err(InvalidLine)
}

fn record(line: &[u8]) -> Result<ProducerRecord, Cause> {
    // serde would also read a struct from an array.
    if !line.trim_ascii_start().starts_with(b"{") {
        return Err(Cause::NotAnObject);
    }
    let line: Line = serde_json::from_slice(line)?;
    Ok(ProducerRecord {
        topic: String::new(),
        partition: line.partition.map(PartitionIndex),
        key: field("key", line.key.as_deref(), line.key_base64.as_deref())?,
        value: field("value", line.value.as_deref(), line.value_base64.as_deref())?,
        headers: headers(&line)?,
        timestamp: line.timestamp.map(Timestamp),
    })
}

fn headers(line: &Line) -> Result<Vec<Header>, Cause> {
    let plain =
        line.headers.iter().flatten().map(|json| header(json.get())).collect::<Result<Vec<_>, _>>()?;
    let Some(encoded) = &line.headers_base64 else { return Ok(plain) };
    let decoded =
        encoded.iter().map(|(name, value)| Ok((name.clone(), field("headers", None, value.as_deref())?)));
    let decoded = decoded.collect::<Result<Vec<Header>, Cause>>()?;
    let texts = decoded.iter().map(|(name, value)| (name.clone(), value.as_deref().map(lossy_text)));
    if line.headers.is_some() && !texts.eq(plain) {
        return Err(Cause::TextAndBase64("headers"));
    }
    Ok(decoded)
}

fn header(json: &str) -> Result<Header, Cause> {
    if json.starts_with('{') {
        let HeaderObject { key, value, value_base64 } = serde_json::from_str(json)?;
        return Ok((key, field("value", value.as_deref(), value_base64.as_deref())?));
    }
    let (name, value) = serde_json::from_str::<(String, Option<&RawValue>)>(json)
        .or_else(|_| serde_json::from_str::<[String; 1]>(json).map(|[name]| (name, None)))
        .map_err(|_| Cause::Header)?;
    Ok((name, field("value", value, None)?))
}

fn field(name: &'static str, plain: Option<&RawValue>, base64: Option<&str>) -> Result<Option<Bytes>, Cause> {
    let plain = match plain.map(RawValue::get) {
        Some(json) if json.starts_with('"') => Some(Bytes::from(serde_json::from_str::<String>(json)?)),
        json => json.map(|json| Bytes::copy_from_slice(json.as_bytes())),
    };
    let Some(base64) = base64 else { return Ok(plain) };
    let decoded = BASE64_STANDARD.decode(base64).map_err(|error| Cause::Base64(name, error))?;
    if plain.is_some_and(|plain| plain != lossy_text(&decoded)) {
        return Err(Cause::TextAndBase64(name));
    }
    Ok(Some(decoded.into()))
}

fn lossy_text(bytes: &[u8]) -> Bytes {
    String::from_utf8_lossy(bytes).into_owned().into()
}

/// The position in an error is relative to a part of the input, so it would contradict the line number that the caller reports.
fn without_position(error: &serde_json::Error) -> String {
    let position = format!(" at line {} column {}", error.line(), error.column());
    error.to_string().trim_end_matches(position.as_str()).to_owned()
}

#[cfg(test)]
mod tests;
