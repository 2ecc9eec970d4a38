//! Tests six client families against one broker: all codecs and kinds of records, large records, a thousand topics, configs, log
//! directories and group offsets. Every family reads what each family wrote.
//!
//! The client programs next to this file take the records to produce as JSON and print the records that they read as JSON lines,
//! so all expectations are in this file. kcat cannot set timestamps and has no admin API. kafkajs uses the oldest protocol
//! versions (Produce 7, Fetch 11), and franz-go and the Java client use the newest.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::process::Command;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use milena_protocol::records::{BatchBuilder, Compression, NewRecord, RecordBatch, batches};
use milena_protocol::{ProducerEpoch, ProducerId, Timestamp};
use milena_tests::{
    Exchange as _, Flavor, Process, TestBroker, eventually, frame, java, now_ms, paths, request,
};
use serde::{Deserialize, Serialize};

use super::python;

/// Timeout for each step, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Number of programs that run concurrently.
const WORKERS: usize = 3;
const FAMILIES: [&str; 6] = ["kcat", "confluent", "kafka-python", "franz-go", "kafkajs", "java"];
/// Families whose producers reject a header with a null value.
const WITHOUT_NULL_HEADERS: [&str; 2] = ["kafka-python", "kafkajs"];
const CODECS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
/// The producer timestamp of the first record.
const START_MS: i64 = 1_700_000_000_000;
/// 10 MiB.
const LARGE_BYTES: usize = 10 * 1024 * 1024;
const COMPACTED: &str = "compacted";
const EMPTIED: &str = "emptied";
/// Logs are compacted as soon as there is anything to compact.
const SETTINGS: [(&str, &str); 2] =
    [("log.cleaner.backoff.ms", "50"), ("log.cleaner.min.cleanable.ratio", "0.01")];
/// Topics with one partition for each family: name and configuration.
const TOPICS: [(&str, &[(&str, &str)]); 3] = [
    ("mixed", &[]),
    ("large", &[("max.message.bytes", "12000000")]),
    ("stamped", &[("message.timestamp.type", "LogAppendTime")]),
];

/// The records that one producer sends with one codec.
#[derive(Debug, Serialize)]
struct Batch {
    topic: String,
    codec: &'static str,
    records: Vec<Record>,
}

/// A record to produce; its value is `repeat` times `value`.
#[derive(Debug, Clone, Serialize)]
struct Record {
    key: Option<String>,
    value: Option<String>,
    repeat: usize,
    headers: Vec<(String, Option<String>)>,
    timestamp: i64,
}

/// A record that a client read. A long value is replaced by its length and checksum.
#[derive(Debug, Clone, PartialEq, Deserialize)]
struct ConsumedRecord {
    topic: String,
    offset: i64,
    timestamp: i64,
    key: Option<String>,
    value: Option<String>,
    headers: Vec<(String, Option<String>)>,
}

/// Returns the kinds of records to test with each codec. Similar records are adjacent, because kcat sends each kind in one run.
fn kinds(family: &str, codec: &str) -> Vec<Record> {
    let record = |index: i64, key: Option<&str>, value: Option<&str>| Record {
        key: key.map(str::to_owned),
        value: value.map(str::to_owned),
        repeat: 1,
        headers: Vec::new(),
        timestamp: START_MS + index,
    };
    let name = format!("{family}/{codec}");
    let headers = [("twice", Some("1")), ("twice", Some("2")), ("null", None), ("empty", Some(""))];
    let may_be_null = !WITHOUT_NULL_HEADERS.contains(&family);
    let headers = headers.into_iter().filter(|(_, value)| value.is_some() || may_be_null);
    let headers = headers.map(|(name, value)| (name.to_owned(), value.map(str::to_owned)));
    vec![
        record(0, Some(&name), Some("position ✓")),
        Record { repeat: 6000, ..record(1, Some(&name), Some("position ")) },
        record(2, Some(""), Some("")),
        record(3, None, Some(&name)),
        record(4, Some(&name), None),
        Record { headers: headers.collect(), ..record(5, Some(&name), Some("headers")) },
    ]
}

fn large(family: &str) -> Record {
    let value = Some("0123456789abcdef".to_owned());
    let repeat = LARGE_BYTES / 16;
    Record { key: Some(family.to_owned()), value, repeat, headers: Vec::new(), timestamp: START_MS }
}

fn plan(family: &str) -> Vec<Batch> {
    let topic = |kind: &str| format!("{kind}-{family}");
    let mixed = CODECS.map(Compression::name).map(|codec| Batch {
        topic: topic("mixed"),
        codec,
        records: kinds(family, codec),
    });
    let mut plan = Vec::from(mixed);
    plan.push(Batch { topic: topic("large"), codec: "none", records: vec![large(family)] });
    plan.push(Batch { topic: topic("stamped"), codec: "gzip", records: kinds(family, "gzip") });
    plan
}

/// Returns the records that every client must read from a topic. Timestamps that the broker or kcat chose will differ.
fn expected(family: &str, topic: &str) -> Vec<ConsumedRecord> {
    let topic = format!("{topic}-{family}");
    let batches = plan(family).into_iter().filter(|batch| batch.topic == topic);
    let records = batches.flat_map(|batch| batch.records);
    let to_consumed = |(offset, record): (i64, Record)| ConsumedRecord {
        topic: topic.clone(),
        offset,
        timestamp: record.timestamp,
        key: record.key,
        value: record.value.map(|value| abbreviated(value.repeat(record.repeat))),
        headers: record.headers,
    };
    (0..).zip(records).map(to_consumed).collect()
}

fn abbreviated(value: String) -> String {
    if value.len() <= 1000 {
        return value;
    }
    let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, value.as_bytes());
    format!("#{}:{crc}", value.len())
}

/// Runs `work` for each item on a few threads. Returns the results in the order of the items.
fn for_each<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let queue: Mutex<VecDeque<_>> = Mutex::new(items.iter().enumerate().collect());
    let done = Mutex::new(BTreeMap::new());
    thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(|| {
                loop {
                    let Some((index, item)) = queue.lock().unwrap().pop_front() else { return };
                    let result = work(item);
                    done.lock().unwrap().insert(index, result);
                }
            });
        }
    });
    done.into_inner().unwrap().into_values().collect()
}

/// Builds the command line that runs `command` with the program of a family.
fn program(family: &str, bootstrap: &str, command: &str, arguments: &[String]) -> Command {
    let mut program = match family {
        "confluent" => python("confluent_breadth.py"),
        "kafka-python" => python("kafka_python_breadth.py"),
        "kafkajs" => {
            let mut node = Command::new("node");
            node.env("NODE_PATH", paths::cache().join("clients/node/node_modules"));
            node.arg(paths::repository().join("tests/clients/node/breadth.js"));
            node
        }
        "java" => {
            let classes = paths::cache().join("clients/java");
            let mut java = java::java_with(&classes);
            java.arg("Breadth");
            java
        }
        "franz-go" => Command::new(paths::cache().join("clients/franz")),
        other => panic!("{other} has no program"),
    };
    program.arg(bootstrap);
    match (family, command) {
        ("franz-go", "write") => program.args(["", "spec"]),
        ("franz-go", "read") => program.args(["", "show"]),
        ("franz-go", "admin") => program.args([&arguments[0], "admin"]),
        _ => program.arg(command),
    };
    if !(family == "franz-go" && command == "admin") {
        program.args(arguments);
    }
    program
}

fn write(family: &str, bootstrap: &str) {
    let plan = plan(family);
    if family == "kcat" {
        return plan.iter().for_each(|batch| kcat_writes(bootstrap, batch));
    }
    let spec = serde_json::to_string(&plan).unwrap();
    java::run(program(family, bootstrap, "write", &[]), &spec).unwrap_or_else(|e| panic!("{family}: {e:#}"));
}

fn read(family: &str, bootstrap: &str, topics: &[String]) -> Vec<ConsumedRecord> {
    if family == "kcat" {
        return topics.iter().flat_map(|topic| kcat_reads(bootstrap, topic)).collect();
    }
    let printed = java::run(program(family, bootstrap, "read", topics), "");
    let printed = printed.unwrap_or_else(|error| panic!("{family}: {error:#}"));
    let lines = printed.lines().filter(|line| line.starts_with('{'));
    lines.map(|line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{family}: {e}: {line}"))).collect()
}

/// Runs kcat once per group of similar records, because its headers and its null handling apply to a whole run.
fn kcat_writes(bootstrap: &str, batch: &Batch) {
    let is_null = |record: &Record| record.key.is_none() || record.value.is_none();
    let same = |one: &Record, next: &Record| is_null(one) == is_null(next) && one.headers == next.headers;
    for records in batch.records.chunk_by(same) {
        let mut kcat = kcat(bootstrap, &["-P", "-t", &batch.topic, "-K", "\t", "-z", batch.codec]);
        if records.iter().any(is_null) {
            kcat.arg("-Z");
        }
        for (name, value) in &records[0].headers {
            kcat.arg("-H").arg(value.as_ref().map_or(name.clone(), |value| format!("{name}={value}")));
        }
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        let lines =
            records.iter().map(|r| format!("{}\t{}\n", text(&r.key), text(&r.value).repeat(r.repeat)));
        java::run(kcat, &lines.collect::<String>()).unwrap();
    }
}

fn kcat_reads(bootstrap: &str, topic: &str) -> Vec<ConsumedRecord> {
    let (topic, count) = topic.split_once(':').unwrap();
    let kcat = kcat(bootstrap, &["-C", "-q", "-J", "-t", topic, "-o", "beginning", "-c", count]);
    let printed = java::run(kcat, "").unwrap();
    let lines = printed.lines().map(|line| serde_json::from_str(line).unwrap());
    lines
        .map(|line: serde_json::Value| {
            let text = |value: &serde_json::Value| value.as_str().map(str::to_owned);
            let headers = line["headers"].as_array().cloned().unwrap_or_default();
            ConsumedRecord {
                topic: topic.to_owned(),
                offset: line["offset"].as_i64().unwrap(),
                timestamp: line["ts"].as_i64().unwrap(),
                key: text(&line["key"]),
                value: text(&line["payload"]).map(abbreviated),
                headers: headers.chunks(2).map(|pair| (text(&pair[0]).unwrap(), text(&pair[1]))).collect(),
            }
        })
        .collect()
}

fn kcat(bootstrap: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new("timeout");
    command.args(["90", "kcat", "-b", bootstrap]).args(arguments);
    for setting in [
        "message.max.bytes=20000000",
        "receive.message.max.bytes=64000000",
        "fetch.message.max.bytes=20000000",
    ] {
        command.args(["-X", setting]);
    }
    command
}

fn create(broker: &TestBroker, topics: &[(String, &[(&str, &str)])]) {
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    let creatable = topics.iter().map(|(name, configs)| request::topic(name, 1, 1, configs));
    let request = request::create_topics(creatable, 30_000);
    let response = stream.call(7, &request);
    assert!(response.topics.iter().all(|topic| topic.error_code == 0), "{response:?}");
    for (name, _) in topics {
        let request = request::list_offsets((name.as_str(), 0), -1);
        eventually("a leader", TIMEOUT, || {
            let response = stream.call(4, &request);
            (response.topics[0].partitions[0].error_code == 0).then_some(())
        });
    }
}

/// Returns the batches of a topic as they are stored.
fn stored(broker: &TestBroker, topic: &str) -> Vec<RecordBatch> {
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    let records =
        stream.fetch(12, &request::fetch((topic, 0), 0, 1 << 24)).records.unwrap().into_bytes().unwrap();
    batches(records).map(Result::unwrap).collect()
}

fn stored_codecs(broker: &TestBroker, topic: &str) -> BTreeSet<&'static str> {
    let batches = stored(broker, topic);
    batches.iter().map(|batch| batch.header().attributes.compression().unwrap().name()).collect()
}

/// Creates a topic that is compacted to one empty batch, one batch that lost a record, and one complete batch. Returns the
/// records that clients must read from it.
fn compact(broker: &TestBroker) -> Vec<ConsumedRecord> {
    let configs =
        [("cleanup.policy", "compact"), ("segment.ms", "1000"), ("min.cleanable.dirty.ratio", "0.01")];
    create(broker, &[(COMPACTED.to_owned(), &configs)]);
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    let producer = BatchBuilder::default().producer(ProducerId(4000), ProducerEpoch(0), 0);
    for (minute, mut builder) in (0..).zip([producer, BatchBuilder::default(), BatchBuilder::default()]) {
        for value in ["one", "two"] {
            let timestamp = Timestamp(START_MS + minute * 60_000);
            let (key, value) = (Some(&b"truck"[..]), Some(value.as_bytes()));
            builder.push(NewRecord { timestamp, key, value, ..NewRecord::default() });
        }
        let request = request::produce((COMPACTED, 0), -1, builder.build().into_bytes());
        assert_eq!(stream.produce(9, &request).error_code, 0);
    }
    eventually("a batch without records", TIMEOUT, || {
        stored(broker, COMPACTED).iter().any(|batch| batch.header().count == 0).then_some(())
    });
    let to_consumed = |(offset, value): (i64, &str)| ConsumedRecord {
        topic: COMPACTED.to_owned(),
        offset,
        timestamp: START_MS + offset / 2 * 60_000,
        key: Some("truck".to_owned()),
        value: Some(value.to_owned()),
        headers: Vec::new(),
    };
    [(3, "two"), (4, "one"), (5, "two")].map(to_consumed).into()
}

/// Creates a topic with more segments without a record than librdkafka accepts as responses. Returns its remaining records.
fn empty_segments(broker: &TestBroker) -> Vec<ConsumedRecord> {
    // An index of this size is always full, so each append rolls a segment, and the cleaner merges none.
    create(broker, &[(EMPTIED.to_owned(), &[("cleanup.policy", "compact"), ("segment.index.bytes", "12")])]);
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    for _ in 0..20 {
        let mut builder = BatchBuilder::default();
        let (key, value) = (Some(&b"truck"[..]), Some(&b"one"[..]));
        builder.push(NewRecord { timestamp: Timestamp(START_MS), key, value, ..NewRecord::default() });
        let request = request::produce((EMPTIED, 0), -1, builder.build().into_bytes());
        assert_eq!(stream.produce(9, &request).error_code, 0);
    }
    eventually("the removal of offset 17", TIMEOUT, || {
        let records =
            stream.fetch(12, &request::fetch((EMPTIED, 0), 17, 1 << 20)).records?.into_bytes().ok()?;
        let first = *batches(records).next()?.unwrap().header();
        (first.count == 0 || first.base_offset.0 > 17).then_some(())
    });
    let (key, value) = (Some("truck".to_owned()), Some("one".to_owned()));
    let record = ConsumedRecord {
        topic: EMPTIED.to_owned(),
        offset: 18,
        timestamp: START_MS,
        key,
        value,
        headers: Vec::new(),
    };
    vec![record.clone(), ConsumedRecord { offset: 19, ..record }]
}

/// Pitfalls 15 and 42.
#[test]
fn what_one_family_writes_all_of_them_read() {
    let broker = TestBroker::start_with(Flavor::from_env(), &SETTINGS).unwrap();
    let bootstrap = broker.bootstrap();
    let topics: Vec<_> = FAMILIES
        .iter()
        .flat_map(|family| TOPICS.map(|(name, configs)| (format!("{name}-{family}"), configs)))
        .collect();
    create(&broker, &topics);
    let started = now_ms();
    for_each(&FAMILIES, |family| write(family, &bootstrap));
    let written = started..=now_ms();
    let mut expected_records = BTreeMap::from([
        (COMPACTED.to_owned(), compact(&broker)),
        (EMPTIED.to_owned(), empty_segments(&broker)),
    ]);
    for family in FAMILIES {
        assert_eq!(stored_codecs(&broker, &format!("mixed-{family}")), CODECS.map(Compression::name).into());
        for (topic, _) in TOPICS {
            expected_records.insert(format!("{topic}-{family}"), expected(family, topic));
        }
    }
    let counts: Vec<_> =
        expected_records.iter().map(|(topic, records)| format!("{topic}:{}", records.len())).collect();
    let all = for_each(&FAMILIES, |family| read(family, &bootstrap, &counts));
    for (reader, read) in FAMILIES.iter().zip(all) {
        let mut by_topic: BTreeMap<String, Vec<ConsumedRecord>> = BTreeMap::new();
        for mut record in read {
            let chosen = record.topic.starts_with("stamped") || record.topic.ends_with("kcat");
            if chosen {
                assert!(written.contains(&record.timestamp), "{reader} reads {record:?}");
                let index = usize::try_from(record.offset).unwrap();
                record.timestamp = expected_records[&record.topic][index].timestamp;
            }
            by_topic.entry(record.topic.clone()).or_default().push(record);
        }
        for (topic, records) in &expected_records {
            assert_eq!(&by_topic[topic], records, "{reader} reads {topic}");
        }
    }
}

#[test]
fn administrators_of_each_family_find_what_they_know() {
    let broker = TestBroker::start().unwrap();
    let bootstrap = broker.bootstrap();
    for_each(&FAMILIES[1..], |family| {
        let admin = program(family, &bootstrap, "admin", &[format!("admin-{family}")]);
        let started = std::time::Instant::now();
        java::run(admin, "").unwrap_or_else(|error| panic!("{family}: {error:#}"));
        eprintln!("{family}: {:?}", started.elapsed());
    });
}

/// Each producer has batches in flight during a kill, and resends them afterwards.
#[test]
fn idempotent_producers_lose_and_repeat_nothing_over_kills() {
    const RECORDS: usize = 15_000;
    const KILLED_AT: usize = 1_000;
    let mut broker = TestBroker::start().unwrap();
    let families = ["java", "confluent", "franz-go"];
    let topics = families.map(|family| (format!("stream-{family}"), &[][..]));
    create(&broker, &topics);
    // Kill the broker in the middle of each writer's run. Earlier writers are still writing, or are holding back their last
    // record.
    let mut writers = families.map(|family| {
        let mut writer = Process::start_held(streaming(family, &broker.bootstrap(), RECORDS)).unwrap();
        eventually("enough acknowledged records", TIMEOUT, || {
            (writer.lines().len() >= KILLED_AT).then_some(())
        });
        assert!(writer.ended().is_none(), "{family} must still be running");
        broker.kill();
        broker.restart().unwrap();
        writer
    });
    for (family, writer) in families.iter().zip(&mut writers) {
        writer.release();
        let status = eventually("the writer to exit", TIMEOUT, || writer.ended());
        assert!(status.success(), "{family}: {:?}", writer.lines().last());
        let mut franz = Command::new(paths::cache().join("clients/franz"));
        franz.args([&broker.bootstrap(), &format!("stream-{family}"), "read"]);
        let stored = java::run(franz, "").unwrap();
        let expected: Vec<_> = (0..RECORDS).map(|number| format!("0 {number} {number}")).collect();
        assert_eq!(stored.lines().collect::<Vec<_>>(), expected, "{family}: once, and in order");
        let acknowledged: BTreeSet<_> =
            writer.lines().into_iter().filter(|line| line.starts_with("0 ")).collect();
        assert_eq!(acknowledged, expected.into_iter().collect(), "{family}: acknowledged records");
    }
}

/// Returns a command that writes `records` numbered records and prints a line for each acknowledgement. It writes the last record
/// when its stdin closes.
fn streaming(family: &str, bootstrap: &str, records: usize) -> Command {
    let (topic, count) = (format!("stream-{family}"), records.to_string());
    if family != "franz-go" {
        return program(family, bootstrap, "stream", &[topic, count]);
    }
    let mut franz = Command::new(paths::cache().join("clients/franz"));
    franz.args([bootstrap, &topic, "write", &count, "1"]);
    franz
}
