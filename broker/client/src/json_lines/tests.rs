//! Tests of the JSON Lines reader and writer.

use milena_protocol::records::{Record, RecordHeader};
use milena_protocol::{LeaderEpoch, Offset};

use super::*;

/// A record with `data` as its key, its value and the first of two headers of the same name.
fn consumed(data: Option<&'static [u8]>) -> ConsumerRecord {
    let data = data.map(Bytes::from_static);
    let headers = [data.clone(), None].map(|value| RecordHeader { key: "h".into(), value }).to_vec();
    ConsumerRecord {
        topic: "t".into(),
        partition: PartitionIndex(1),
        leader_epoch: LeaderEpoch(0),
        is_append_time: false,
        delivery_count: None,
        record: Record {
            offset: Offset(2),
            timestamp: Timestamp(3),
            key: data.clone(),
            value: data,
            headers,
        },
    }
}

#[test]
fn written_lines_are_read_with_the_same_bytes() {
    let samples: [&'static [u8]; 7] =
        [b"", b"null", b"\"x\"", b" {\"a\": 1.10}\r\n", b"1e999", b"\0", b"\xff\0"];
    for data in samples.map(Some).into_iter().chain([None]) {
        let line = to_object(&consumed(data)).to_string();
        let data = data.map(Bytes::from_static);
        let expected = ProducerRecord {
            topic: String::new(),
            partition: Some(PartitionIndex(1)),
            key: data.clone(),
            value: data.clone(),
            headers: vec![("h".to_owned(), data), ("h".to_owned(), None)],
            timestamp: Some(Timestamp(3)),
        };
        assert_eq!(parse(line.as_bytes()).unwrap(), expected, "{line}");
    }
}

#[test]
fn headers_are_written_as_pairs_of_text_and_binary_ones_add_a_field() {
    let text = json!({"topic": "t", "partition": 1, "offset": 2, "timestamp": 3, "key": "a", "value": "a",
        "headers": [["h", "a"], ["h", null]]});
    assert_eq!(to_object(&consumed(Some(b"a"))), text);
    let binary = json!({"topic": "t", "partition": 1, "offset": 2, "timestamp": 3,
        "key_base64": "/w==", "value_base64": "/w==",
        "headers": [["h", "\u{fffd}"], ["h", null]], "headers_base64": [["h", "/w=="], ["h", null]]});
    assert_eq!(to_object(&consumed(Some(b"\xff"))), binary);
}

#[test]
fn json_values_keep_their_text() {
    for json in ["12345678901234567890123", "1e999", "-0.10", "true", r#"{"b": [1, "\u00e4"], "a":2, "a":3}"#]
    {
        let line = format!(r#" {{"key": {json} , "value": {json} , "headers": [ ["h", {json} ] ]}} "#);
        let record = parse(line.as_bytes()).unwrap();
        assert_eq!([&record.key, &record.value, &record.headers[0].1], [&Some(Bytes::from(json)); 3]);
    }
}

#[test]
fn headers_are_read_as_pairs_and_as_objects() {
    let line = br#"{"headers": [["a"], {"key": "b"}, {"key": "c", "value": "x"}, {"key": "d", "value_base64": "eQ=="}]}"#;
    let expected = [("a", None), ("b", None), ("c", Some("x")), ("d", Some("y"))];
    assert_eq!(
        parse(line).unwrap().headers,
        expected.map(|(name, value)| (name.to_owned(), value.map(Bytes::from)))
    );
    assert_eq!(parse(br#"{"headers": null, "timestamp": null}"#).unwrap(), ProducerRecord::default());
}

#[test]
fn invalid_lines_are_rejected_with_their_cause() {
    for (line, cause) in [
        (r#"{"key":"a","payload":"x"}"#, "unknown field `payload`"),
        (r#"{"headers":[{"key":"a","val":"x"}]}"#, "unknown field `val`"),
        (r#"{"value":"a","value":"b"}"#, "duplicate field `value`"),
        (r#"{"value":"a"} {"value":"b"}"#, "trailing characters"),
        (r#"{"value":"\ud800"}"#, "hex escape"),
        (r#"{"value_base64":1}"#, "expected a string"),
        (r#"{"key_base64":"?"}"#, "invalid base64 in `key_base64`"),
        (r#"{"value":"a","value_base64":"/w=="}"#, "`value` is given both"),
        (r#"{"headers":[],"headers_base64":[["a",null]]}"#, "`headers` is given both"),
        (r#"{"headers":[["a","b","c"]]}"#, "each header must be a pair"),
        (r#"{"headers":{"a":"b"}}"#, "expected a sequence"),
        (r#"{"timestamp":"today"}"#, "expected i64"),
        (r#"["a"]"#, "not a JSON object"),
    ] {
        let message = parse(line.as_bytes()).unwrap_err().to_string();
        assert!(message.contains(cause) && !message.contains("at line"), "{line}: {message}");
    }
}
