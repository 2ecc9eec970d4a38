//! Tests format detection, and that very large or deeply nested records and schemas are truncated or rejected.

use super::error::SchemaError;
use super::registry::{Schema, Sources};
use super::*;

fn display(bytes: &[u8], format: &str, bytes_max: usize) -> (&'static str, String) {
    let field = Field { bytes: bytes.to_vec().into(), size_bytes: bytes.len() };
    let (format, text) = without_schema(&field, format, bytes_max);
    let displayed = DisplayValue::new(&field, format, text, bytes_max);
    (displayed.format, displayed.to_string())
}

async fn compile(kind: &str, main: &str, references: &[(&str, &str)]) -> Result<Schema, SchemaError> {
    let references = references.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
    Schema::compile(kind.to_owned(), Sources { main: main.to_owned(), references }).await
}

#[test]
fn first_matching_format_is_used() {
    let table: [(&[u8], &str, &str); 9] = [
        (b"{\"a\":1}", "json", "{\"a\":1}"),
        (b"[INFO] up", "text", "[INFO] up"),
        (b"", "text", ""),
        (b"\x1b[31mdisk is full", "text", "\x1b[31mdisk is full"),
        (b"\xff\x00", "hex", "ff00"),
        (b"\x08\x96\x01\x1a\x03\x08\x96\x01", "protobuf fields", r#"{"1":150,"3":{"1":150}}"#),
        (b"\0\0\0\0\x07\0\x12\x01a\x12\x01b", "protobuf fields", r#"{"2":["a","b"]}"#),
        (b"\0\0\0\0\x07{\"a\":1}", "json", "{\"a\":1}"),
        (b"\0\0\0\0\0\0\0\x2a", "hex", "000000000000002a"),
    ];
    for (bytes, format, text) in table {
        assert_eq!(display(bytes, "auto", 100), (format, text.to_owned()));
    }
    assert_eq!(display("schönöööö".as_bytes(), "auto", 4), ("text", "sch…".to_owned()));
    assert_eq!(display(b"{\"a\":\"long enough\"}", "auto", 6), ("json", "{\"a\":\"…".to_owned()));
    assert_eq!(display(b"\xff\xff\xff\xfe", "integer", 100), ("integer", "-2".to_owned()));
    assert_eq!(display(b"abc", "integer", 4), ("hex", "6162…".to_owned()));
}

#[test]
fn indenting_changes_only_whitespace() {
    let indented = json::indent(r#"{"b" : 1.10,"a":[],"c":["x, \"y\\"]}"#);
    assert_eq!(indented, "{\n  \"b\": 1.10,\n  \"a\": [],\n  \"c\": [\n    \"x, \\\"y\\\\\"\n  ]\n}");
}

#[tokio::test]
async fn an_avro_union_may_refer_to_other_schemas() {
    let paid = r#"{"type":"record","name":"shop.Paid","fields":[{"name":"cents","type":"long"}]}"#;
    let schema = compile("AVRO", r#"["string","shop.Paid"]"#, &[("shop.Paid", paid)]).await.unwrap();
    assert_eq!(schema.decode(b"\x02\x36", 100).unwrap(), ("avro", r#"{"cents":27}"#.to_owned()));
}

#[tokio::test]
async fn avro_types_are_shown_as_json() {
    let decimal = r#"{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}"#;
    let money = r#"{"type":"fixed","name":"M","size":2,"logicalType":"decimal","precision":4,"scale":3}"#;
    let table: [(&str, &[u8], &str); 11] = [
        (r#""float""#, &0.1_f32.to_le_bytes(), "0.1"),
        (r#""double""#, &f64::NAN.to_le_bytes(), "null"),
        (r#""bytes""#, b"\x04\x01\xff", "[1,255]"),
        (r#"{"type":"enum","name":"E","symbols":["a","b-c"]}"#, b"\x02", r#""b-c""#),
        (r#"{"type":"map","values":["null","int"]}"#, b"\x04\x02a\0\x02b\x02\x01\0", r#"{"a":null,"b":-1}"#),
        (r#"{"type":"long","logicalType":"timestamp-millis"}"#, b"\x36", "27"),
        (r#"{"type":"string","logicalType":"uuid"}"#, b"\x02x", r#""x""#),
        (decimal, b"\x04\xfb\x2e", r#""-12.34""#),
        (&format!(r#"[{money},{{"type":"array","items":"M"}}]"#), b"\x02\x02\0\x05\0", r#"["0.005"]"#),
        (
            r#"{"type":"fixed","name":"D","size":12,"logicalType":"duration"}"#,
            b"\x01\0\0\0\x02\0\0\0\x03\0\0\0",
            r#"{"months":1,"days":2,"milliseconds":3}"#,
        ),
        // Registries contain names and defaults that the specification does not allow.
        (
            r#"{"type":"record","name":"R","namespace":"db-1.shop","fields":[
                {"name":"z","type":"int","default":null},{"name":"a-b","type":["null","db-1.shop.R"]}]}"#,
            b"\x02\x02\x04\0",
            r#"{"z":1,"a-b":{"z":2,"a-b":null}}"#,
        ),
    ];
    for (text, record, json) in table {
        assert_eq!(compile("AVRO", text, &[]).await.unwrap().decode(record, 100).unwrap().1, json, "{text}");
    }
}

#[tokio::test]
async fn avro_references_may_have_any_order() {
    let record = |name: &str, kind: &str| {
        format!(r#"{{"type":"record","name":"{name}","fields":[{{"name":"f","type":{kind}}}]}}"#)
    };
    let (a, b, c) = (record("A", r#""C""#), record("B", r#""int""#), record("C", r#""B""#));
    let schema = compile("AVRO", r#""A""#, &[("A", &a), ("B", &b), ("C", &c)]).await.unwrap();
    assert_eq!(schema.decode(b"\x36", 100).unwrap().1, r#"{"f":{"f":{"f":27}}}"#);
}

#[tokio::test]
async fn avro_records_are_decoded_up_to_the_limits() {
    let list = r#"{"type":"record","name":"L","fields":[{"name":"n","type":["null","L"]}]}"#;
    let deepest = [vec![2; json::DEPTH_MAX - 1], vec![0]].concat();
    compile("AVRO", list, &[]).await.unwrap().decode(&deepest, 65_536).unwrap();
    let numbers = compile("AVRO", r#"{"type":"array","items":"int"}"#, &[]).await.unwrap();
    let longest = [&b"\xa0\xc2\x1e"[..], &[2; 250_000], &[0]].concat();
    assert_eq!(numbers.decode(&longest, 4).unwrap().1, "[1,1,");
}

#[tokio::test]
async fn huge_and_deep_records_are_truncated_or_rejected() {
    let nulls = compile("AVRO", r#"{"type":"array","items":"null"}"#, &[]).await.unwrap();
    assert_eq!(nulls.decode(b"\x80\x80\x80\x80\x01", 10).unwrap(), ("avro", "[null,null,".to_owned()));
    let list = r#"{"type":"record","name":"L","fields":[{"name":"n","type":["null","L"]}]}"#;
    assert!(compile("AVRO", list, &[]).await.unwrap().decode(&[2; 100_000], 65_536).is_err());

    let mut nested = Vec::new();
    for _ in 0..1000 {
        let mut head = vec![0x0a];
        prost_reflect::prost::encoding::encode_varint(nested.len() as u64, &mut head);
        nested = [head, nested].concat();
    }
    assert_eq!(display(&nested, "auto", 65_536).1.matches('{').count(), json::DEPTH_MAX);
    let list = compile("PROTOBUF", "syntax = 'proto3'; message L { L n = 1; }", &[]).await.unwrap();
    assert!(list.decode(&[&[0], &nested[..]].concat(), 65_536).is_err());
}

#[tokio::test]
async fn deep_schemas_are_rejected() {
    for depth in [1000, 50_000] {
        let text = "message M {".repeat(depth) + &"}".repeat(depth);
        assert!(compile("PROTOBUF", &text, &[]).await.is_err(), "{depth}");
        assert!(compile("AVRO", &("[".repeat(depth) + &"]".repeat(depth)), &[]).await.is_err(), "{depth}");
    }
}

/// Builds a schema in which each record contains the previous record twice, so the number of paths doubles with each level.
fn doubling_records(levels: usize) -> String {
    let record = |level: usize| {
        let inner = if level == 0 { "int".to_owned() } else { format!("R{}", level - 1) };
        let fields = format!(r#"[{{"name":"a","type":"{inner}"}},{{"name":"b","type":"{inner}"}}]"#);
        format!(r#"{{"type":"record","name":"R{level}","namespace":"shop","fields":{fields}}}"#)
    };
    format!("[{}]", (0..levels).map(record).collect::<Vec<_>>().join(","))
}

#[tokio::test]
async fn avro_schemas_that_are_expensive_to_compile_are_rejected() {
    compile("AVRO", &doubling_records(10), &[]).await.unwrap();
    let symbols: Vec<_> = (0..40_000).map(|number| format!("S{number}")).collect();
    let many_symbols = serde_json::json!({"type": "enum", "name": "E", "symbols": symbols});
    let long_namespace =
        serde_json::json!({"type": "fixed", "name": "F", "namespace": "n".repeat(2000), "size": 1});
    let array_of_itself = r#"{"type": "array", "name": "A", "items": "A"}"#.to_owned();
    let map_of_itself = r#"{"type": {"map": null}, "name": "A", "values": "A"}"#.to_owned();
    for text in [
        doubling_records(21),
        array_of_itself,
        map_of_itself,
        many_symbols.to_string(),
        long_namespace.to_string(),
    ] {
        assert!(compile("AVRO", &text, &[]).await.is_err(), "{text:.100}");
    }
}

#[tokio::test]
async fn protobuf_schemas_that_are_expensive_to_compile_are_rejected() {
    let name = "M".repeat(400);
    let ranges: Vec<_> = (1..200).map(|number| number.to_string()).collect();
    let declaration = format!("declaration = {{ number: 1 full_name: '{name}' }}");
    for text in [
        format!("package a{};", ".a".repeat(2000)),
        format!("package a{};", " /* ; */ . a".repeat(2000)),
        format!("message {name} {{ message {name} {{}} }}"),
    ] {
        assert!(compile("PROTOBUF", &text, &[]).await.is_err(), "{text:.100}");
    }
    for before in ["", "option a = { [ };"] {
        let text =
            format!("{before} message M {{ extensions {} to 200 [{declaration}]; }}", ranges.join(","));
        let error = compile("PROTOBUF", &text, &[]).await.unwrap_err().to_string();
        assert!(error.contains("too many extension ranges"), "{error}");
    }
    let imports = |count: usize| {
        (0..count).map(|file| format!("import public '{file}.proto';")).collect::<Vec<_>>().concat()
    };
    let files: Vec<_> = (0..12).map(|file| (format!("{file}.proto"), imports(file))).collect();
    let files: Vec<_> = files.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect();
    assert!(compile("PROTOBUF", &imports(12), &files).await.is_err());
}

#[tokio::test]
async fn ordinary_protobuf_schema_is_within_the_limits() {
    let long = "words ".repeat(200);
    let text = format!(
        "syntax = 'proto3'; // {long}
        package shop.orders; /* {long} */
        import public 'google/protobuf/timestamp.proto';
        option java_package = '\\'{long}';
        message Paid {{ reserved 2 to 5; int32 cents = 1; google.protobuf.Timestamp at = 6; }}"
    );
    let schema = compile("PROTOBUF", &text, &[]).await.unwrap();
    assert_eq!(schema.decode(b"\0\x08\x1b", 100).unwrap(), ("protobuf", r#"{"cents":27}"#.to_owned()));
}

#[tokio::test]
async fn views_of_one_schema_share_a_load_that_outlives_them() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let registry = super::Registry::new(&format!("http://{}", socket.local_addr().unwrap())).unwrap();
    let view = || registry.decode(1, &[], 100);
    let (mut stream, _) = tokio::select! {
        _ = futures::future::join(view(), view()) => panic!("the registry has not responded"),
        accepted = socket.accept() => accepted.unwrap(),
    };
    drop(socket);
    assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
    let body = serde_json::json!({"schema": doubling_records(45)}).to_string();
    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await.unwrap();
    let error = view().await.unwrap_err().to_string();
    assert!(error.contains("more than 1000000 fields"), "{error}");
}

#[tokio::test]
async fn avro_record_that_contains_itself_is_named() {
    let text = r#"{"type": "record", "name": "R", "fields": [{"name": "a", "type": "R"}]}"#;
    assert_eq!(
        compile("AVRO", text, &[]).await.unwrap_err().to_string(),
        "the record R always contains itself"
    );
}
