//! Runs instances of `WordCount.java` with `exactly_once_v2` on three brokers, and writes their input.

use std::collections::BTreeMap;

use anyhow::Context as _;
use milena_protocol::messages::MetadataRequest;
use milena_protocol::messages::metadata::MetadataResponsePartition;
use milena_tests::{Node, Process, TestCluster, request, within};
use tempfile::TempDir;

use self::counts::{await_totals, count_input, fetch_counts};
use crate::{TIMEOUT, source};

pub(crate) mod counts;

pub(crate) const BROKERS: i32 = 3;
pub(crate) const PARTITIONS: i32 = 3;
pub(crate) const GROUP: &str = "word-count";
pub(crate) const REPARTITION: &str = "word-count-words-repartition";
pub(crate) const CHANGELOG: &str = "word-count-words-changelog";
/// The number of different words.
const WORDS: usize = 30;
const WORDS_PER_LINE: usize = 4;

pub(crate) const BROKER_SETTINGS: &[(&str, &str)] = &[
    ("min.insync.replicas", "2"),
    ("transaction.state.log.num.partitions", "3"),
    // The records of the harness have an old timestamp, and one fetch must return all of `counts`.
    ("log.retention.ms", "-1"),
    ("log.roll.ms", "9223372036854775807"),
];
/// The session is short, so that a stopped instance is replaced soon.
pub(crate) const CLASSIC_PROTOCOL: &[&str] =
    &["group.protocol=classic", "consumer.session.timeout.ms=6000", "consumer.heartbeat.interval.ms=1000"];
const INSTANCE_SETTINGS: &[&str] = &[
    "replication.factor=3",
    "repartition.purge.interval.ms=1000",
    // A killed instance leaves records of an open transaction.
    "commit.interval.ms=1000",
    "producer.linger.ms=0",
];

pub(crate) struct Fixture {
    /// The running instances by number. The number is also the port in `application.server`, which is only advertised.
    pub(crate) instances: BTreeMap<u16, Process>,
    pub(crate) cluster: TestCluster,
    /// The number of input lines that the brokers have acknowledged.
    pub(crate) lines: usize,
    /// The jars of a new instance, which select the release of Kafka Streams.
    pub(crate) jars: &'static str,
    /// Contains the state directories and the lock files of the tasks.
    directory: TempDir,
}

impl Fixture {
    /// Creates the input and output topics.
    pub(crate) fn new(cluster: TestCluster) -> Self {
        let topics = ["text", "counts"].map(|name| request::topic(name, PARTITIONS, BROKERS as i16, &[]));
        let request = request::create_topics(topics, 30_000);
        let created = cluster.node(1).send(7, &request).unwrap();
        assert!(created.topics.iter().all(|topic| topic.error_code == 0), "{created:?}");
        let directory = TempDir::with_prefix("milena-streams-").unwrap();
        Self { instances: BTreeMap::new(), cluster, lines: 0, jars: "streams", directory }
    }

    /// Starts an instance. It keeps the state directory and the process id of an earlier instance with this number.
    pub(crate) fn start_instance(&mut self, number: u16, settings: &[&str]) {
        let (mut command, directory) = (crate::java_with(self.jars), self.directory.path());
        // A killed JVM leaves RocksDB's native library in its temporary directory.
        command.args(["task.locks", "java.io.tmpdir"].map(|key| format!("-D{key}={}", directory.display())));
        command.arg(source("WordCount.java")).arg(self.cluster.bootstrap());
        command.arg(directory.join(format!("state-{number}"))).arg("exactly_once_v2");
        command.arg(format!("application.server=localhost:{number}")).args(INSTANCE_SETTINGS).args(settings);
        self.instances.insert(number, Process::start(command).unwrap());
    }

    pub(crate) fn stop_instance(&mut self, number: u16) {
        self.assert_running();
        self.instances.remove(&number).unwrap().terminate(TIMEOUT);
    }

    /// Kills an instance while the application has an open transaction.
    pub(crate) fn kill_instance(&mut self, number: u16) {
        self.await_open_transaction();
        self.instances.remove(&number).unwrap().kill();
    }

    pub(crate) fn await_open_transaction(&mut self) {
        self.feed_until("an open transaction", |cluster| {
            fetch_counts(cluster).any(|it| it.last_stable_offset < it.high_watermark)
        });
    }

    /// Writes input until `condition` holds, so that transactions are open at every kill.
    pub(crate) fn feed_until(&mut self, what: &str, condition: impl Fn(&TestCluster) -> bool) {
        self.feed_until_ok(what, |it| condition(&it.cluster).then_some(()).context("the condition is false"));
    }

    /// Writes input until `probe` succeeds. Panics with its last error at the timeout.
    pub(crate) fn feed_until_ok<T>(&mut self, what: &str, probe: impl Fn(&Self) -> anyhow::Result<T>) -> T {
        let mut last_error = String::new();
        let found = within(TIMEOUT, || {
            self.assert_running();
            let first = self.lines * WORDS_PER_LINE;
            let words: Vec<_> =
                (first..first + WORDS_PER_LINE).map(|word| format!("w{}", word % WORDS)).collect();
            self.cluster.append(("text", self.lines as i32 % PARTITIONS), &[words.join(" ")]);
            self.lines += 1;
            probe(self).map_err(|error| last_error = format!("{error:#}")).ok()
        });
        found.unwrap_or_else(|| panic!("{what}: not within {TIMEOUT:?}: {last_error}"))
    }

    pub(crate) fn kill_and_restart(&mut self, id: i32) {
        self.cluster.kill(id);
        self.feed_until(&format!("other leaders than broker {id}"), |cluster| {
            all_partitions(cluster, |partition| ![-1, id].contains(&partition.leader_id))
        });
        self.cluster.launch(id).unwrap();
        self.feed_until(&format!("full ISRs after the restart of broker {id}"), is_healthy);
    }

    /// Stops all instances, and checks that they counted each word of the input once. Returns the total of each word.
    pub(crate) fn finish(&mut self) -> BTreeMap<String, i64> {
        let expected = count_input(&self.cluster, self.lines);
        await_totals(&self.cluster, "counts", &expected);
        while let Some(number) = self.instances.keys().next().copied() {
            self.stop_instance(number);
        }
        for (word, counts) in await_totals(&self.cluster, "counts", &expected) {
            let wrong = (1_i64..).zip(counts).find(|(expected_count, count)| expected_count != count);
            assert_eq!(wrong, None, "each count of {word} is committed once and in order");
        }
        expected
    }

    /// An instance exits after a fatal error, and if it starts a task that is active in another instance.
    fn assert_running(&mut self) {
        for (number, instance) in &mut self.instances {
            assert_eq!(instance.ended(), None, "instance {number} exited");
        }
    }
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

pub(crate) fn is_healthy(cluster: &TestCluster) -> bool {
    all_partitions(cluster, |it| it.leader_id >= 0 && it.isr_nodes.len() == BROKERS as usize)
}
