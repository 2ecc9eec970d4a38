//! Tests that a data directory is compatible in both directions. Milena serves what Apache Kafka wrote with the same bytes,
//! offsets and group offsets. Apache Kafka then serves what Milena added.
//!
//! Data is written with franz-go, the Java client, and raw requests for cases that clients cannot produce. franz-go also reads.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::TcpStream;
use std::process::Command;

use bytes::Bytes;
use milena_protocol::messages::{
    FetchRequest, InitProducerIdRequest, ListOffsetsRequest, OffsetFetchRequest,
};
use milena_protocol::records::{BatchBuilder, Compression, NewRecord, batches};
use milena_protocol::{ProducerEpoch, ProducerId, Timestamp};
use milena_tests::{
    Exchange as _, Flavor, TestBroker, dump, eventually, frame, java, paths, request, transactional,
};
use serde_json::{Value, json};

use crate::TIMEOUT;

const START_MS: i64 = 1_700_000_000_000;
const GROUP: &str = "readers";
/// Transactional ids: one for transactions that complete, and one for a transaction that stays open.
const TRANSACTION: &str = "transfer";
const ENDLESS: &str = "endless";
/// Long enough that Apache Kafka does not abort the open transaction during the test.
const TRANSACTION_TIMEOUT_MS: i32 = 900_000;
/// Number of distinct keys in the compacted topic. The test writes more records than that.
const KEYS: i64 = 3;
const CODECS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
/// The topics and their configs. With `segment.ms=1`, each append rolls a new segment.
const TOPICS: &[(&str, &[(&str, &str)])] = &[
    ("codecs", &[]),
    ("idempotent", &[]),
    ("rolled", &[("segment.ms", "1")]),
    (
        "compacted",
        &[("cleanup.policy", "compact"), ("segment.ms", "1"), ("min.cleanable.dirty.ratio", "0.01")],
    ),
    ("stamped", &[("message.timestamp.type", "LogAppendTime")]),
    ("money", &[("segment.ms", "1")]),
    ("open", &[]),
    ("franz", &[]),
    ("java", &[]),
];
/// The topics that the external clients write to, and the number of records in each.
const EXTERNAL_TOPICS: [&str; 2] = ["franz", "java"];
const EXTERNAL_RECORDS: usize = CODECS.len() * 5;

/// Aborted transactions, by producer id and first offset.
type Aborted = BTreeSet<(i64, i64)>;

/// The broker state that is visible to clients: the bytes of all batches, the offsets, and the group offsets.
#[derive(Debug, PartialEq)]
struct View {
    batches: BTreeMap<&'static str, Vec<Bytes>>,
    /// The `read_committed` fetch result for each transactional topic: the batches and the aborted transactions.
    finished: BTreeMap<&'static str, (Vec<Bytes>, Aborted)>,
    offsets: BTreeMap<(&'static str, i64), (i64, i64)>,
    committed: BTreeMap<String, i64>,
}

struct Client(TcpStream);

impl Client {
    fn new(broker: &TestBroker) -> Self {
        Self(frame::connect(&broker.bootstrap()).unwrap())
    }

    fn create_topics(&mut self) {
        let topics = TOPICS.iter().map(|(name, configs)| request::topic(name, 1, 1, configs));
        let response = self.0.call(7, &request::create_topics(topics, 30_000));
        assert!(response.topics.iter().all(|topic| topic.error_code == 0), "{response:?}");
    }

    /// Appends a batch and returns its offset. Retries, because a new topic briefly has no leader.
    fn produce(&mut self, topic: &str, batch: BatchBuilder) -> i64 {
        self.produce_as(None, topic, batch)
    }

    /// Appends a batch of a transaction.
    fn produce_as(&mut self, transaction: Option<&str>, topic: &str, batch: BatchBuilder) -> i64 {
        let mut request = request::produce((topic, 0), -1, batch.build().into_bytes());
        request.transactional_id = transaction.map(Into::into);
        let partition = self.0.produce_when_leader(9, &request);
        assert_eq!(partition.error_code, 0, "{topic}: {partition:?}");
        partition.base_offset
    }

    fn producer(&mut self, transactional_id: Option<&str>) -> (ProducerId, ProducerEpoch) {
        let request = InitProducerIdRequest {
            transactional_id: transactional_id.map(Into::into),
            transaction_timeout_ms: TRANSACTION_TIMEOUT_MS,
            ..InitProducerIdRequest::default()
        };
        let find = request::find_coordinator(1, transactional_id.unwrap_or_default());
        eventually("a producer id", TIMEOUT, || {
            if transactional_id.is_some() && self.0.call(2, &find).error_code != 0 {
                return None;
            }
            let response = self.0.call(4, &request);
            let granted = (ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch));
            (response.error_code == 0).then_some(granted)
        })
    }

    /// Begins a transaction on a topic and appends two batches. Returns the producer id and epoch.
    fn begin(&mut self, transaction: &str, topic: &str) -> (ProducerId, ProducerEpoch) {
        let (id, epoch) = self.producer(Some(transaction));
        let request = transactional::add(transaction, (id, epoch), (topic, 0));
        eventually("the partition in the transaction", TIMEOUT, || {
            let added = self.0.call(3, &request);
            (added.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code == 0)
                .then_some(())
        });
        for sequence in 0..2 {
            let batch = BatchBuilder::default().producer(id, epoch, sequence).transactional();
            self.produce_as(Some(transaction), topic, filled(batch, sequence.into(), 1));
        }
        (id, epoch)
    }

    fn transaction(&mut self, committed: bool) {
        let request = transactional::end(TRANSACTION, self.begin(TRANSACTION, "money"), committed);
        eventually("the end of the transaction", TIMEOUT, || {
            (self.0.call(3, &request).error_code == 0).then_some(())
        });
    }

    fn delete_records(&mut self, topic: &str, offset: i64) {
        let response = self.0.call(2, &request::delete_records((topic, 0), offset));
        assert_eq!(response.topics[0].partitions[0].error_code, 0, "{response:?}");
    }

    fn commit(&mut self, topic: &str, committed_offset: i64) {
        let request = request::commit(GROUP, (topic, 0), committed_offset, "place");
        let find = request::find_coordinator(0, GROUP);
        eventually("the coordinator", TIMEOUT, || {
            if self.0.call(2, &find).error_code != 0 {
                return None;
            }
            (self.0.call(8, &request).topics[0].partitions[0].error_code == 0).then_some(())
        });
    }

    fn offset(&mut self, topic: &str, timestamp: i64) -> (i64, i64) {
        self.offset_at(0, topic, timestamp)
    }

    fn offset_at(&mut self, isolation_level: i8, topic: &str, timestamp: i64) -> (i64, i64) {
        let request = ListOffsetsRequest { isolation_level, ..request::list_offsets((topic, 0), timestamp) };
        eventually("a leader", TIMEOUT, || {
            let response = self.0.call(7, &request);
            let found = &response.topics[0].partitions[0];
            (found.error_code == 0).then_some((found.offset, found.timestamp))
        })
    }

    /// Returns the bytes of every batch.
    fn batches(&mut self, topic: &str) -> Vec<Bytes> {
        self.batches_at(0, topic).0
    }

    /// Returns the bytes of every batch that is visible at the isolation level, and the aborted transactions among them.
    fn batches_at(&mut self, isolation_level: i8, topic: &str) -> (Vec<Bytes>, Aborted) {
        let (mut next, end) = (self.offset(topic, -2).0, self.offset_at(isolation_level, topic, -1).0);
        let (mut all, mut aborted) = (Vec::new(), Aborted::new());
        while next < end {
            let request =
                FetchRequest { min_bytes: 1, isolation_level, ..request::fetch((topic, 0), next, 1 << 20) };
            let data = self.0.fetch(12, &request);
            assert_eq!(data.error_code, 0);
            let transactions = data.aborted_transactions.into_iter().flatten();
            aborted
                .extend(transactions.map(|transaction| (transaction.producer_id, transaction.first_offset)));
            let before = next;
            for batch in batches(data.records.unwrap().into_bytes().unwrap()).map_while(Result::ok) {
                batch.check_crc().unwrap();
                next = batch.header().next_offset().0;
                all.push(batch.into_bytes());
            }
            assert!(next > before, "no batch at {before} of {end}");
        }
        (all, aborted)
    }

    fn view(&mut self) -> View {
        let topics = || TOPICS.iter().map(|(name, _)| *name);
        let stamps = [-1, -2, -3, START_MS, START_MS + 1000];
        // Apache Kafka's lookup by timestamp finds nothing in a segment whose matching records were deleted.
        let is_found = |(topic, stamp): &(&'static str, i64)| *topic != "rolled" || *stamp < 0;
        let keys = topics().flat_map(|topic| stamps.map(|stamp| (topic, stamp))).filter(is_found);
        let request = OffsetFetchRequest { group_id: GROUP.into(), topics: None, ..Default::default() };
        let committed = eventually("the coordinator", TIMEOUT, || {
            let response = self.0.call(7, &request);
            (response.error_code == 0).then_some(response.topics)
        });
        View {
            batches: topics().map(|topic| (topic, self.batches(topic))).collect(),
            finished: ["money", "open"].map(|topic| (topic, self.batches_at(1, topic))).into(),
            offsets: keys.map(|key| (key, self.offset(key.0, key.1))).collect(),
            committed: committed
                .into_iter()
                .map(|topic| (topic.name.to_string(), topic.partitions[0].committed_offset))
                .collect(),
        }
    }

    /// Appends to the topics that are neither transactional nor written by external clients.
    fn write(&mut self, (id, epoch): (ProducerId, ProducerEpoch), sequence: i32) {
        for codec in CODECS {
            self.produce("codecs", filled(BatchBuilder::default().compression(codec), 0, 6));
            self.produce("codecs", bare(BatchBuilder::default().compression(codec)));
            self.produce("stamped", filled(BatchBuilder::default().compression(codec), 0, 6));
        }
        for number in 0..6 {
            self.produce("rolled", filled(BatchBuilder::default(), number, 2));
            self.produce("compacted", filled(BatchBuilder::default(), number, 2));
        }
        let batch = || filled(BatchBuilder::default().producer(id, epoch, sequence), 0, 2);
        let first = self.produce("idempotent", batch());
        assert_eq!(self.produce("idempotent", batch()), first, "a retry is stored once");
    }
}

/// Adds records with keys, with and without values and headers.
fn filled(mut batch: BatchBuilder, first: i64, count: i64) -> BatchBuilder {
    for number in first..first + count {
        let (key, value) = (format!("key {}", number % KEYS), format!("value {number}"));
        let header = [("header", Some(&b"value"[..])), ("empty", None)];
        batch.push(NewRecord {
            timestamp: Timestamp(START_MS + number * 1000),
            key: Some(key.as_bytes()),
            value: (number % 5 != 4).then_some(value.as_bytes()),
            headers: if number % 2 == 0 { &header } else { &[] },
        });
    }
    batch
}

/// Adds one record without a key and one without key or value.
fn bare(mut batch: BatchBuilder) -> BatchBuilder {
    for value in [Some(&b"value"[..]), None] {
        batch.push(NewRecord { timestamp: Timestamp(START_MS), value, ..NewRecord::default() });
    }
    batch
}

/// Returns the input for an external client: one batch per codec.
fn external_batches(topic: &str) -> Value {
    let record = |key: Value, value: Value, headers: Value| json!({"key": key, "value": value, "repeat": 1, "headers": headers, "timestamp": START_MS});
    let records = json!([
        record(json!("key"), json!("value"), json!([["header", "value"], ["null", null], ["empty", ""]])),
        record(json!(null), json!("without a key"), json!([])),
        record(json!("gone"), json!(null), json!([["why", "tombstone"]])),
        record(json!(null), json!(null), json!([])),
        record(json!(""), json!(""), json!([])),
    ]);
    let batches = CODECS.map(|codec| json!({"topic": topic, "codec": codec.name(), "records": records}));
    json!(batches)
}

/// Runs the external clients, which write to their topics.
fn write_external(broker: &TestBroker) {
    let mut java = java::java_with(&paths::cache().join("clients/java"));
    java.args(["Breadth", &broker.bootstrap(), "write"]);
    for (topic, command) in EXTERNAL_TOPICS.into_iter().zip([franz(broker, &["spec"]), java]) {
        java::run(command, &external_batches(topic).to_string()).unwrap();
    }
}

/// Reads the external topics with franz-go and returns one line per record.
fn read_external(broker: &TestBroker) -> Vec<String> {
    let topics = EXTERNAL_TOPICS.map(|topic| format!("{topic}:{EXTERNAL_RECORDS}"));
    let printed = java::run(franz(broker, &["show", &topics[0], &topics[1]]), "").unwrap();
    let mut lines: Vec<_> = printed.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

fn franz(broker: &TestBroker, arguments: &[&str]) -> Command {
    let mut command = Command::new(paths::cache().join("clients/franz"));
    command.args([&broker.bootstrap(), "franz"]).args(arguments);
    command
}

/// Returns the contents of a topic's transaction indexes, by file name.
fn transaction_indexes(broker: &TestBroker, topic: &str) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(broker.data().join(format!("{topic}-0"))).unwrap().map(Result::unwrap);
    let named = entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()));
    let indexes =
        named.filter(|(name, path)| name.ends_with(".txnindex") && fs::metadata(path).unwrap().len() > 0);
    indexes.map(|(name, path)| (name, fs::read(path).unwrap())).collect()
}

#[test]
fn data_directory_of_apache_kafka_is_served_as_it_is_and_goes_back() {
    let settings = [("log.cleaner.backoff.ms", "100")];
    let mut broker = TestBroker::start_kafka_by_default(&settings).unwrap();
    let mut client = Client::new(&broker);
    client.create_topics();
    let producer = client.producer(None);
    client.write(producer, 0);
    client.transaction(true);
    client.transaction(false);
    client.transaction(true);
    client.begin(ENDLESS, "open");
    write_external(&broker);
    client.delete_records("rolled", 3);
    client.commit("codecs", 4);
    client.commit("rolled", 5);
    let written = 12;
    eventually("a compacted log", TIMEOUT, || {
        let batches = client.batches("compacted");
        let records: usize = batches.iter().map(batches_records).sum();
        (records < written).then_some(())
    });
    let (theirs, read) = (client.view(), read_external(&broker));
    assert_eq!(theirs.finished["money"].1.len(), 1, "an aborted transaction");
    assert_eq!(theirs.finished["open"].0, Vec::<Bytes>::new(), "nothing of a transaction that is open");
    broker.stop();
    let indexes = transaction_indexes(&broker, "money");
    assert!(!indexes.is_empty());

    broker.restart_as(Flavor::Milena).unwrap();
    let mut client = Client::new(&broker);
    assert_same(&client.view(), &theirs);
    assert_eq!(read_external(&broker), read);
    client.write(producer, 2);
    client.delete_records("rolled", 7);
    client.commit("codecs", 9);
    let ours = client.view();
    assert_eq!(ours.committed["rolled"], 5);
    broker.stop();
    assert_eq!(transaction_indexes(&broker, "money"), indexes);
    dump::assert_readable_with_holes(&broker);

    broker.restart_as(Flavor::Kafka).unwrap();
    let mut client = Client::new(&broker);
    let mut back = client.view();
    // Kafka's log cleaner compacts what Milena wrote, so the batches may differ.
    back.batches.remove("compacted");
    let mut expected = ours;
    expected.batches.remove("compacted");
    assert_same(&back, &expected);
    assert_eq!(read_external(&broker), read);
    client.write(producer, 4);
}

fn batches_records(batch: &Bytes) -> usize {
    let batches = batches(batch.clone()).map(Result::unwrap);
    batches.map(|batch| batch.header().count as usize).sum()
}

fn assert_same(actual: &View, expected: &View) {
    assert_eq!(actual.committed, expected.committed);
    assert_eq!(actual.finished, expected.finished);
    for (key, offset) in &expected.offsets {
        assert_eq!(actual.offsets[key], *offset, "{key:?}");
    }
    for (topic, batches) in &expected.batches {
        assert_eq!(actual.batches[topic].len(), batches.len(), "batches of {topic}");
        assert_eq!(actual.batches[topic], *batches, "{topic}");
    }
}
