//! File formats for record export and import. JSON Lines preserves every byte and can be imported. CSV contains decoded text, for
//! spreadsheets. [`json_lines`] describes the fields that an import reads.
//!
//! ```json
//! {"partition":0,"offset":7,"timestamp":1777885920000,"key":"k","value_base64":"/wA=","headers":[{"key":"origin","value":"shop"}]}
//! ```

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use milena_client::{ProducerRecord, json_lines};
use milena_protocol::PartitionIndex;
use milena_protocol::records::{Excerpt, Field};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::decode::{self, DisplayValue};
use crate::failure::Failure;
use crate::text;

/// The CSV header line. It starts with a byte-order mark so that spreadsheets detect UTF-8.
pub(super) const CSV_HEAD: &str = "\u{feff}partition,offset,time,key,value,headers\r\n";
const CSV_HEADER_BYTES_MAX: usize = 1024;
const IMPORTED_RECORDS_MAX: usize = 200_000;

/// Returns all headers of a record, so that the record can be copied. Fails if `record` holds only some of its headers.
pub(super) fn all_headers(
    record: &Excerpt,
) -> Result<impl Iterator<Item = (String, Option<&Field>)>, Failure> {
    if record.headers.len() < record.header_count {
        return Err(Failure::bad_request(format!(
            "Record {} has more than {} headers.",
            record.offset,
            record.headers.len()
        )));
    }
    Ok(record
        .headers
        .iter()
        .map(|(name, value)| (String::from_utf8_lossy(&name.bytes).into_owned(), value.as_ref())))
}

pub(super) fn json(partition: PartitionIndex, record: &Excerpt) -> Result<String, Failure> {
    let member = |name: &str, field: Option<&Field>| match field
        .map(|field| (decode::readable(&field.bytes), field))
    {
        None => format!(r#""{name}":null"#),
        Some((Some(text), _)) => format!(r#""{name}":{}"#, Value::from(text)),
        Some((None, field)) => format!(r#""{name}_base64":"{}""#, BASE64_STANDARD.encode(&field.bytes)),
    };
    let headers = all_headers(record)?
        .map(|(name, value)| format!(r#"{{"key":{},{}}}"#, Value::from(name), member("value", value)));
    let headers = headers.collect::<Vec<_>>().join(",");
    let (key, value) = (member("key", record.key.as_ref()), member("value", record.value.as_ref()));
    let position =
        format!(r#""partition":{partition},"offset":{},"timestamp":{}"#, record.offset, record.timestamp.0);
    Ok(format!("{{{position},{key},{value},\"headers\":[{headers}]}}\n"))
}

pub(super) fn csv(
    partition: PartitionIndex,
    record: &Excerpt,
    key: &DisplayValue,
    value: &DisplayValue,
) -> String {
    let displayed = |field| decode::header(field, CSV_HEADER_BYTES_MAX);
    let headers = record
        .headers
        .iter()
        .map(|(name, value)| format!("{}={}", displayed(Some(name)), displayed(value.as_ref())));
    let cells = [key.to_string(), value.to_string(), text::list(headers)].map(|text| cell(&text));
    format!("{partition},{},{},{}\r\n", record.offset, text::format_time(record.timestamp), cells.join(","))
}

/// Quotes a CSV cell and prevents formula injection. A spreadsheet evaluates a cell that starts like a formula, so an apostrophe
/// is inserted before such text. The same is done after each semicolon, tab and newline: a spreadsheet that splits lines at
/// semicolons or tabs ignores the quotes, and starts a new cell there.
fn cell(text: &str) -> String {
    let (mut cell, mut may_begin) = (String::from('"'), true);
    for letter in text.chars().map(text::visible) {
        match letter {
            '=' | '+' | '-' | '@' if may_begin => cell.push('\''),
            '"' => cell.push('"'),
            _ => {}
        }
        cell.push(letter);
        may_begin = matches!(letter, ';' | '\t' | '\r' | '\n') || may_begin && matches!(letter, ' ' | '"');
    }
    cell + "\""
}

/// Parses JSON Lines or a single JSON array into records. The topic of each record is left empty.
pub(super) fn parse(file: &str) -> Result<Vec<ProducerRecord>, Failure> {
    let file = file.trim_start_matches('\u{feff}');
    let (items, rest): (Vec<&RawValue>, _) = match file.trim_start().starts_with('[') {
        true => (
            serde_json::from_str(file)
                .map_err(|error| Failure::bad_request(format!("The file is not a JSON array: {error}.")))?,
            "",
        ),
        false => (Vec::new(), file),
    };
    let mut records = Vec::new();
    for line in
        items.into_iter().map(Ok).chain(serde_json::Deserializer::from_str(rest).into_iter::<&RawValue>())
    {
        if records.len() == IMPORTED_RECORDS_MAX {
            return Err(Failure::bad_request(format!(
                "The file has more than {IMPORTED_RECORDS_MAX} records."
            )));
        }
        let number = records.len() + 1;
        let invalid = |reason: String| Failure::bad_request(format!("Record {number}: {reason}."));
        let line = line.map_err(|error| invalid(error.to_string()))?;
        records.push(json_lines::parse(line.get().as_bytes()).map_err(|error| invalid(error.to_string()))?);
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cell_begins_a_formula() {
        for (text, expected) in [
            ("=1+1", r#""'=1+1""#),
            (" @SUM(A1)", r#"" '@SUM(A1)""#),
            ("a;=B1\n+C1", "\"a;'=B1\n'+C1\""),
            ("say \"a-b\"\x1b", "\"say \"\"a-b\"\"\u{241b}\""),
        ] {
            assert_eq!(cell(text), expected);
        }
    }

    #[test]
    fn values_may_be_text_json_base64_or_null() {
        let file = "{\"value\":\"a\"}\r\n\r\n{\"value\":{\"b\":1.10,\"a\":2}}\r{\"value_base64\":\"/w==\"} \n{\"value\":null}";
        let values: Vec<_> = parse(file).unwrap().into_iter().map(|record| record.value).collect();
        assert_eq!(
            values,
            [Some("a".into()), Some(r#"{"b":1.10,"a":2}"#.into()), Some(vec![255].into()), None]
        );
        assert_eq!(parse(" [{\"value\":1},\n{\"value\":2}]").unwrap()[1].value, Some("2".into()));
        let rejection = parse("{\"value\":1}\n{\"vaule\":2}").unwrap_err().to_string();
        assert!(rejection.starts_with("Record 2: unknown field `vaule`"), "{rejection}");
    }
}
