//! Kafka Streams counts words with `exactly_once_v2` while three brokers are killed in turn. `make test-streams` runs it.
//!
//! Streams purges its repartition topic every second, and the cleaner compacts the changelog all the time. A killed broker
//! therefore recovers logs that start in the middle of transactions. `MILENA_STREAMS_KILLS` sets the number of kills.

use std::collections::BTreeMap;

use milena_protocol::messages::create_topics::CreatableTopic;
use milena_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use milena_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::metadata::MetadataResponsePartition;
use milena_protocol::messages::{CreateTopicsRequest, ListOffsetsRequest, MetadataRequest};
use milena_protocol::records::Record;
use milena_tests::{Node, Process, TestCluster, eventually, within};
use tempfile::TempDir;

use crate::{TIMEOUT, java, source};

const KILLS_DEFAULT: i32 = 20;
const KILLS_PER_ABORT: i32 = 10;
const BROKERS: i32 = 3;
const PARTITIONS: i32 = 3;
/// The number of different words.
const WORDS: usize = 30;
const WORDS_PER_LINE: usize = 4;
const REPARTITION: &str = "word-count-words-repartition";
const CHANGELOG: &str = "word-count-words-changelog";
/// The ListOffsets timestamp that selects the log start offset.
const EARLIEST: i64 = -2;

const BROKER_SETTINGS: [(&str, &str); 7] = [
    ("min.insync.replicas", "2"),
    ("transaction.state.log.num.partitions", "3"),
    ("log.initial.task.delay.ms", "0"),
    ("log.cleaner.backoff.ms", "200"),
    ("log.retention.check.interval.ms", "1000"),
    // The records of the harness have an old timestamp, and one fetch must return all of `counts`.
    ("log.retention.ms", "-1"),
    ("log.roll.ms", "9223372036854775807"),
];
const STREAMS_SETTINGS: [&str; 9] = [
    "replication.factor=3",
    "repartition.purge.interval.ms=1000",
    "topic.internal.segment.bytes=8192",
    "topic.min.cleanable.dirty.ratio=0.01",
    // A batch must fit into a segment.
    "producer.batch.size=2048",
    // A killed application leaves records of an open transaction, and its successor takes over soon.
    "commit.interval.ms=1000",
    "producer.linger.ms=0",
    "consumer.session.timeout.ms=6000",
    "consumer.heartbeat.interval.ms=1000",
];

struct Fixture {
    streams: Process,
    cluster: TestCluster,
    /// The number of input lines that the brokers have acknowledged.
    lines: usize,
    state: TempDir,
}

impl Fixture {
    fn start() -> Self {
        let cluster = TestCluster::start(BROKERS as usize, &BROKER_SETTINGS).unwrap();
        let topics = ["text", "counts"].map(|name| CreatableTopic {
            name: name.into(),
            num_partitions: PARTITIONS,
            replication_factor: BROKERS as i16,
            ..Default::default()
        });
        let request = CreateTopicsRequest { topics: topics.into(), timeout_ms: 30_000, validate_only: false };
        let created = cluster.node(1).send(7, &request).unwrap();
        assert!(created.topics.iter().all(|topic| topic.error_code == 0), "{created:?}");
        let state = TempDir::with_prefix("milena-streams-").unwrap();
        Self { streams: start_streams(&cluster, &state), cluster, lines: 0, state }
    }

    /// Kills and restarts the application until that has aborted one more transaction in `counts`.
    fn abort_transaction(&mut self) {
        let before = count_aborts(&self.cluster);
        let is_aborted = |_: &i32| {
            self.feed_until("an open transaction", |cluster| {
                fetch_counts(cluster).any(|it| it.last_stable_offset < it.high_watermark)
            });
            self.streams.kill();
            self.streams = start_streams(&self.cluster, &self.state);
            self.await_purge();
            count_aborts(&self.cluster) > before
        };
        assert!((0..10).find(is_aborted).is_some(), "no kill of the application aborted a transaction");
    }

    /// Writes input until `condition` holds, so that transactions are open at every kill.
    fn feed_until(&mut self, what: &str, condition: impl Fn(&TestCluster) -> bool) {
        eventually(what, TIMEOUT, || {
            assert_eq!(self.streams.ended(), None, "the application ended");
            let first = self.lines * WORDS_PER_LINE;
            let words: Vec<_> =
                (first..first + WORDS_PER_LINE).map(|word| format!("w{}", word % WORDS)).collect();
            self.cluster.append(("text", self.lines as i32 % PARTITIONS), &[words.join(" ")]);
            self.lines += 1;
            condition(&self.cluster).then_some(())
        });
    }

    /// Waits until Streams has committed more input and has purged it from the repartition topic.
    fn await_purge(&mut self) {
        let before = eventually("the repartition topic", TIMEOUT, || repartition_start(&self.cluster));
        self.feed_until("a purge", |cluster| repartition_start(cluster).is_some_and(|start| start > before));
    }

    fn kill_and_restart(&mut self, id: i32) {
        self.cluster.kill(id);
        self.feed_until(&format!("other leaders than broker {id}"), |cluster| {
            all_partitions(cluster, |partition| ![-1, id].contains(&partition.leader_id))
        });
        self.cluster.launch(id).unwrap();
        self.feed_until(&format!("full ISRs after the restart of broker {id}"), is_healthy);
    }
}

fn start_streams(cluster: &TestCluster, state: &TempDir) -> Process {
    let mut command = java();
    command.arg(source("WordCount.java")).arg(cluster.bootstrap()).arg(state.path());
    command.arg("exactly_once_v2").args(STREAMS_SETTINGS);
    Process::start(command).unwrap()
}

/// Fetches all of each partition of `counts` with `read_committed`.
fn fetch_counts(cluster: &TestCluster) -> impl Iterator<Item = PartitionData> {
    let fetch = |partition: i32| {
        let partitions =
            vec![FetchPartition { partition, partition_max_bytes: i32::MAX, ..Default::default() }];
        let topics = vec![FetchTopic { topic: "counts".into(), partitions, ..Default::default() }];
        let request = FetchRequest { isolation_level: 1, topics, ..Default::default() };
        let mut response = cluster.leader(("counts", partition))?.send(12, &request).ok()?;
        response.responses.pop()?.partitions.pop().filter(|data| data.error_code == 0)
    };
    (0..PARTITIONS).map(move |partition| eventually("a fetch of counts", TIMEOUT, || fetch(partition)))
}

fn count_aborts(cluster: &TestCluster) -> usize {
    fetch_counts(cluster).flat_map(|data| data.aborted_transactions).flatten().count()
}

fn repartition_start(cluster: &TestCluster) -> Option<i64> {
    let partitions = vec![ListOffsetsPartition { timestamp: EARLIEST, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: REPARTITION.into(), partitions }];
    let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
    let response = cluster.leader((REPARTITION, 0))?.send(7, &request).ok()?;
    Some(response.topics[0].partitions[0].offset).filter(|offset| *offset >= 0)
}

/// Whether `condition` holds for all partitions, including internal ones, in the metadata of every running broker.
fn all_partitions(cluster: &TestCluster, condition: impl Fn(&MetadataResponsePartition) -> bool) -> bool {
    let request = MetadataRequest { topics: None, ..Default::default() };
    let agrees = |node: &Node| {
        let response = node.send(12, &request);
        response.is_ok_and(|it| it.topics.iter().flat_map(|topic| &topic.partitions).all(&condition))
    };
    cluster.nodes().iter().filter(|node| node.process().is_some()).all(agrees)
}

fn is_healthy(cluster: &TestCluster) -> bool {
    all_partitions(cluster, |it| it.leader_id >= 0 && it.isr_nodes.len() == BROKERS as usize)
}

fn read_committed(cluster: &TestCluster, topic: &str) -> Vec<Record> {
    let read = |index: i32| eventually(topic, TIMEOUT, || cluster.read_committed((topic, index)).ok());
    (0..PARTITIONS).flat_map(read).collect()
}

/// The committed counts of each word in log order.
fn counts(cluster: &TestCluster, topic: &str) -> BTreeMap<String, Vec<i64>> {
    let mut counts = BTreeMap::<String, Vec<i64>>::new();
    for record in read_committed(cluster, topic) {
        let word = String::from_utf8_lossy(&record.key.unwrap()).into_owned();
        counts
            .entry(word)
            .or_default()
            .push(i64::from_be_bytes(record.value.unwrap()[..].try_into().unwrap()));
    }
    counts
}

/// Waits until the last count of each word in `topic` is the expected one, and returns all its counts.
fn await_totals(
    cluster: &TestCluster,
    topic: &str,
    expected: &BTreeMap<String, i64>,
) -> BTreeMap<String, Vec<i64>> {
    let (mut found, mut totals) = (BTreeMap::<String, Vec<i64>>::new(), BTreeMap::<String, i64>::new());
    within(TIMEOUT, || {
        found = counts(cluster, topic);
        totals = found.iter().map(|(word, counts)| (word.clone(), counts[counts.len() - 1])).collect();
        (totals == *expected).then_some(())
    });
    assert_eq!(totals, *expected, "the last counts in {topic}");
    found
}

#[test]
fn streams_counts_are_exact_while_brokers_are_killed() {
    let kills = std::env::var("MILENA_STREAMS_KILLS").map_or(KILLS_DEFAULT, |kills| kills.parse().unwrap());
    let mut fixture = Fixture::start();
    for kill in 0..kills {
        fixture.await_purge();
        if kill % KILLS_PER_ABORT == 0 {
            fixture.abort_transaction();
        }
        fixture.kill_and_restart(kill % BROKERS + 1);
        println!("kill {} of {kills}: {} lines of input", kill + 1, fixture.lines);
    }
    fixture.await_purge();

    // The harness retries without idempotence, so the input topic decides the expected counts.
    let input = read_committed(&fixture.cluster, "text");
    assert!(input.len() >= fixture.lines, "{} of {} input lines are left", input.len(), fixture.lines);
    let mut expected = BTreeMap::<String, i64>::new();
    for record in input {
        for word in String::from_utf8_lossy(&record.value.unwrap()).split(' ') {
            *expected.entry(word.to_owned()).or_default() += 1;
        }
    }
    await_totals(&fixture.cluster, "counts", &expected);
    fixture.streams.terminate(TIMEOUT);
    for (word, counts) in await_totals(&fixture.cluster, "counts", &expected) {
        let wrong = (1_i64..).zip(counts).find(|(expected_count, count)| expected_count != count);
        assert_eq!(wrong, None, "each count of {word} is committed once and in order");
    }
    let changelog = await_totals(&fixture.cluster, CHANGELOG, &expected);
    let left = changelog.values().map(|counts| counts.len() as i64).sum::<i64>();
    assert!(kills < BROKERS || left < expected.values().sum::<i64>(), "the changelog was never compacted");
    eventually("a leader and a full ISR for each partition", TIMEOUT, || {
        is_healthy(&fixture.cluster).then_some(())
    });
}
