//! Tests a mirror of Apache Kafka. librdkafka writes the records and reads them from both clusters.

use std::process::Command;

use milena_tests::{Flavor, TestCluster, eventually, paths};

use super::data::{append, create_topic, read, trim};
use super::pair::Pair;
use crate::TIMEOUT;

/// A topic, with its end and the number of records that each isolation level returns.
struct Expected {
    topic: &'static str,
    end: i64,
    committed: usize,
    uncommitted: usize,
}

const COMPACTED: Expected = Expected { topic: "compacted", end: 61, committed: 21, uncommitted: 21 };
const TRIMMED: Expected = Expected { topic: "trimmed", end: 61, committed: 36, uncommitted: 36 };
const TRANSACTIONAL: Expected =
    Expected { topic: "transactional", end: 132, committed: 80, uncommitted: 120 };
const TOPICS: [Expected; 3] = [COMPACTED, TRIMMED, TRANSACTIONAL];

#[test]
fn copy_of_apache_kafka_equals_its_source_and_consumers_continue() {
    let pair = Pair::prepare(Flavor::Kafka, 1, &[("log.cleaner.backoff.ms", "200")]).launch();
    fill(&pair.source);
    pair.create(&[]);
    pair.await_row((TRANSACTIONAL.topic, 0), |row| row.end == Some(TRANSACTIONAL.end / 2));
    client(&pair.source, &["transact", TRANSACTIONAL.topic]);
    for expected in &TOPICS {
        pair.await_row((expected.topic, 0), |row| row.end == Some(expected.end));
        pair.await_copy((expected.topic, 0));
        compare(&pair, expected);
    }

    let consumed = TOPICS.map(|expected| client(&pair.source, &["consume", expected.topic, "12"]));
    pair.run("promote", &[]);
    for (expected, mut consumed) in TOPICS.iter().zip(consumed) {
        let topic = expected.topic;
        compare(&pair, expected);
        let remaining = (expected.committed - consumed.len()).to_string();
        consumed.extend(client(&pair.target, &["consume", topic, &remaining]));
        assert_eq!(consumed, client(&pair.source, &["read", topic, "read_committed"]), "{topic}");
    }

    assert_eq!(append(&pair.target, (TRIMMED.topic, 0), 0..1), TRIMMED.end);
    client(&pair.target, &["transact", TRANSACTIONAL.topic]);
    let local = client(&pair.target, &["consume", TRANSACTIONAL.topic, "40"]);
    assert!(local[0].starts_with(&format!("{} ", TRANSACTIONAL.end)), "{local:?}");
}

fn fill(source: &TestCluster) {
    let compact =
        [("cleanup.policy", "compact"), ("segment.ms", "600000"), ("min.cleanable.dirty.ratio", "0.01")];
    create_topic(source, COMPACTED.topic, &compact);
    create_topic(source, TRIMMED.topic, &[("message.timestamp.type", "LogAppendTime")]);
    create_topic(source, TRANSACTIONAL.topic, &[]);
    client(source, &["write", COMPACTED.topic]);
    client(source, &["write", TRIMMED.topic]);
    client(source, &["transact", TRANSACTIONAL.topic]);
    // This offset is inside a batch.
    trim(source, TRIMMED.topic, 25);
    eventually("the compaction", TIMEOUT, || {
        (read(source, (COMPACTED.topic, 0)).len() == COMPACTED.committed).then_some(())
    });
}

fn compare(pair: &Pair, expected: &Expected) {
    for (level, count) in [("read_committed", expected.committed), ("read_uncommitted", expected.uncommitted)]
    {
        let arguments = ["read", expected.topic, level];
        let records = client(&pair.source, &arguments);
        assert_eq!(records.len(), count, "{arguments:?}");
        assert_eq!(client(&pair.target, &arguments), records, "{arguments:?}");
    }
}

/// Runs `mirrored.py` and returns the records that it prints.
fn client(cluster: &TestCluster, arguments: &[&str]) -> Vec<String> {
    let mut command = Command::new(paths::cache().join("clients/venv/bin/python"));
    command.arg(paths::repository().join("tests/clients/python/mirrored.py"));
    let output = command.arg(cluster.bootstrap()).args(arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}
