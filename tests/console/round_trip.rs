//! Records keep their bytes from the export or `milena consume` to the import or `milena produce`.

use std::process::Command;
use std::time::Duration;

use milena_client::{Consumer, ConsumerOptions, ConsumerRecord, Position, ProducerRecord};
use milena_protocol::records::Compression;
use milena_protocol::{Bytes, PartitionIndex, Timestamp};
use milena_tests::paths;
use serde_json::json;
use tempfile::NamedTempFile;

use crate::TIMEOUT;
use crate::fixture::{Fixture, WRITES};

const LARGE_NUMBER: &str = "12345678901234567890123";

/// Runs a command that must succeed, and returns its standard output.
fn milena(fixture: &Fixture, line: &str, input: &str) -> String {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, input).unwrap();
    let mut command = Command::new(paths::binary("milena"));
    command.args(line.split(' ')).arg("--brokers").arg(fixture.cluster.bootstrap());
    let output = command.stdin(file.reopen().unwrap()).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Reads at least `count` records from two partitions. Returns them by partition, without their topic.
async fn stored(fixture: &Fixture, topic: &str, count: usize) -> Vec<ProducerRecord> {
    let options = ConsumerOptions { fetch_wait: Duration::from_millis(10), ..ConsumerOptions::default() };
    let mut consumer = Consumer::new(fixture.admin.clone(), options);
    consumer.assign([0, 1].map(|index| ((topic.to_owned(), PartitionIndex(index)), Position::Start)).into());
    let mut found: Vec<ConsumerRecord> = Vec::new();
    let read = async {
        while found.len() < count {
            found.extend(consumer.poll(TIMEOUT).await.unwrap());
        }
    };
    tokio::time::timeout(TIMEOUT, read).await.unwrap();
    found.sort_by_key(|consumed| consumed.partition);
    let convert = |ConsumerRecord { partition, record, .. }: ConsumerRecord| ProducerRecord {
        topic: String::new(),
        partition: Some(partition),
        key: record.key,
        value: record.value,
        headers: record.headers.into_iter().map(|header| (header.key.to_string(), header.value)).collect(),
        timestamp: Some(record.timestamp),
    };
    found.into_iter().map(convert).collect()
}

/// Checks that both the import and `milena produce` store `expected` for `file`.
async fn check(fixture: &Fixture, name: &str, file: &str, expected: &[ProducerRecord]) {
    let (imported, produced) = (format!("{name}-imported"), format!("{name}-produced"));
    fixture.topic(&imported, 2, 1).await;
    fixture.topic(&produced, 2, 1).await;
    fixture.console.wait_for_data(&format!("produce?topic={imported}"), |page| page["topic"] == imported);
    let response = fixture.console.post("import", &json!({"topic": imported, "keep": true, "file": file}));
    assert_eq!(response.status, 200, "{name}: {response:?}");
    assert_eq!(milena(fixture, &format!("produce {produced} --json --keep-partitions"), file), "");
    for topic in [imported, produced] {
        assert_eq!(stored(fixture, &topic, expected.len()).await, expected, "{topic}");
    }
}

/// Returns every combination of the samples as key and value, without headers in partition 0 and with headers in partition 1.
fn records() -> Vec<ProducerRecord> {
    let texts =
        ["", "null", "\"x\"", " {\"b\": 1.10,\r\n\"a\": 1e999} ", LARGE_NUMBER, "\u{feff}größe\0\u{2028}"];
    let mut samples = texts.map(|text| Some(Bytes::from(text))).to_vec();
    samples.extend([None, Some((0..=u8::MAX).collect::<Bytes>())]);
    let mut records = Vec::new();
    for (partition, names) in [(0, vec![]), (1, vec!["same", "same", "", "\"ä\"\n"])] {
        for (key, value) in samples.iter().flat_map(|key| samples.iter().map(move |value| (key, value))) {
            let headers = names.iter().zip([key, value, value, key]);
            records.push(ProducerRecord {
                topic: String::new(),
                partition: Some(PartitionIndex(partition)),
                key: key.clone(),
                value: value.clone(),
                headers: headers.map(|(name, data)| ((*name).to_owned(), data.clone())).collect(),
                timestamp: Some(Timestamp(1_700_000_000_000 + records.len() as i64)),
            });
        }
    }
    records
}

#[tokio::test(flavor = "multi_thread")]
async fn records_keep_their_bytes_between_every_writer_and_reader() {
    let (fixture, records) = (Fixture::open(1, &[WRITES]), records());
    fixture.topic("source", 2, 1).await;
    let source = records.iter().map(|record| ProducerRecord { topic: "source".to_owned(), ..record.clone() });
    fixture.write(Compression::None, source).await;
    let exported = fixture.console.get("export?topic=source").body;
    let consumed = milena(&fixture, "consume source --offset start --exit-at-end -o json", "");
    for (name, file) in [("exported", exported), ("consumed", consumed)] {
        check(&fixture, name, file.trim_end(), &records).await;
        let edited = format!("\u{feff}{}\r\n", file.replace('\n', " \r\n"));
        check(&fixture, &format!("{name}-windows"), &edited, &records).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn handwritten_json_keeps_its_text_and_options_add_headers() {
    let fixture = Fixture::open(1, &[WRITES]);
    let value = format!(r#"{{"z": {LARGE_NUMBER}, "a": 1.10}}"#);
    let line = format!(
        r#"{{"partition":1,"timestamp":5,"key":{LARGE_NUMBER},"value":{value},"headers":[["h",1e999]]}}"#
    );
    let header = |text: &'static str| ("h".to_owned(), Some(Bytes::from(text)));
    let mut expected = [ProducerRecord {
        topic: String::new(),
        partition: Some(PartitionIndex(1)),
        key: Some(LARGE_NUMBER.into()),
        value: Some(value.into()),
        headers: vec![header("1e999")],
        timestamp: Some(Timestamp(5)),
    }];
    check(&fixture, "handwritten", &line, &expected).await;

    fixture.topic("options", 2, 1).await;
    milena(&fixture, "produce options --json --partition 0 -H h=a=b --header h=", &line);
    expected[0].partition = Some(PartitionIndex(0));
    expected[0].headers.extend([header("a=b"), header("")]);
    assert_eq!(stored(&fixture, "options", 1).await, expected);

    // The partition of a line applies only on request, so the target may have fewer partitions than the source.
    fixture.topic("single", 1, 1).await;
    milena(&fixture, "produce single --json", &line);
}
