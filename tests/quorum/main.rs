//! Conformance tests for the metadata quorum, with Apache Kafka and Milena controllers in the same cluster.
//!
//! Each implementation must follow a leader of the other through elections, changes, snapshots and restarts. Brokers of
//! both register with controllers of both, and every snapshot must match the image replayed from the other nodes' logs.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::collections::BTreeMap;
use std::time::Duration;

use milena_tests::cluster::{Role, TestCluster};
use milena_tests::{Flavor, eventually, request};

mod images;

/// Timeout for each step, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);
/// Makes snapshots frequent and deletes the log that they cover soon afterwards.
const SETTINGS: &[(&str, &str)] = &[
    ("metadata.log.max.record.bytes.between.snapshots", "2000"),
    ("metadata.max.retention.bytes", "1000"),
    ("internal.metadata.log.segment.bytes", "10000"),
    // Apache Kafka exits if it closes a deleted segment that its metadata loader still reads.
    ("internal.metadata.delete.delay.millis", "5000"),
    ("metadata.log.max.snapshot.interval.ms", "2000"),
];
/// Node IDs of the Apache Kafka broker and the Milena broker.
const BROKERS: [i32; 2] = [4, 5];

fn create(cluster: &TestCluster, broker: i32, name: &str) {
    let request = request::create_topics([request::topic(name, 3, 2, &[])], 20_000);
    eventually(&format!("topic {name} by broker {broker}"), TIMEOUT, || {
        let response = cluster.node(broker).send(7, &request).ok()?;
        let code = response.topics.first()?.error_code;
        // TOPIC_ALREADY_EXISTS: an earlier attempt succeeded.
        [0, 36].contains(&code).then_some(())
    });
    for broker in BROKERS {
        eventually(&format!("topic {name} at broker {broker}"), TIMEOUT, || {
            let metadata = cluster.node(broker).metadata(&[name]).ok()?;
            let topic = metadata.topics.first().filter(|topic| topic.error_code == 0)?;
            (topic.partitions.len() == 3).then_some(())
        });
    }
}

/// Waits for a leader other than `former` and returns its ID.
fn leader(cluster: &TestCluster, former: Option<i32>) -> i32 {
    eventually("another active controller", TIMEOUT, || {
        let leader = cluster.controller(&[]);
        (Some(leader) != former).then_some(leader)
    })
}

/// Runs the scenario with two brokers and three controllers of the given flavors.
fn run_scenario(controllers: [Flavor; 3]) {
    let mut nodes: Vec<_> = controllers.iter().map(|flavor| (Role::Controller, *flavor)).collect();
    nodes.extend([(Role::Broker, Flavor::Kafka), (Role::Broker, Flavor::Milena)]);
    let mut cluster = TestCluster::prepare(&nodes, SETTINGS).unwrap();
    cluster.launch_all().unwrap();
    BROKERS.iter().for_each(|id| cluster.await_brokers(*id, &BROKERS));
    BROKERS.iter().for_each(|id| create(&cluster, *id, &format!("first-by-{id}")));

    // Each controller becomes leader, is shut down cleanly or killed, and restarts.
    let mut led: BTreeMap<i32, u32> = BTreeMap::new();
    let mut turn = 0;
    while led.len() < 3 {
        turn += 1;
        assert!(turn < 40, "not every controller became leader: {led:?}");
        let current = leader(&cluster, None);
        *led.entry(current).or_default() += 1;
        create(&cluster, BROKERS[turn % 2], &format!("led-by-{current}-{turn}"));
        if turn % 2 == 0 {
            cluster.kill(current)
        } else {
            cluster.stop(current)
        }
        let next = leader(&cluster, Some(current));
        create(&cluster, BROKERS[turn % 2], &format!("without-{current}-{turn}"));
        cluster.launch(current).unwrap();
        images::await_caught_up(&cluster, next, current);
    }

    // A follower behind the leader's log start offset fetches a snapshot, from a leader of either flavor.
    for id in [1, 2, 3] {
        if leader(&cluster, None) == id {
            cluster.stop(id);
            leader(&cluster, Some(id));
        } else {
            cluster.stop(id);
        }
        let missed = images::newest_snapshot(&cluster, id);
        for number in 0..12 {
            create(&cluster, BROKERS[number % 2], &format!("missed-by-{id}-{number}"));
        }
        let next = leader(&cluster, None);
        images::await_log_start_beyond(&cluster, next, missed);
        cluster.launch(id).unwrap();
        images::await_caught_up(&cluster, next, id);
    }
    let leaders = images::leader_epochs(&cluster);
    eprintln!("leaders by flavor: {led:?}; epochs in the log: {leaders:?}");
    BROKERS.iter().for_each(|id| cluster.stop(*id));
    (1..=3).for_each(|id| cluster.kill(id));
    images::compare(&cluster, &[1, 2, 3]);
}

#[test]
fn one_of_ours_among_two_of_apache_kafka() {
    run_scenario([Flavor::Kafka, Flavor::Kafka, Flavor::Milena]);
}

#[test]
fn two_of_ours_beside_one_of_apache_kafka() {
    run_scenario([Flavor::Milena, Flavor::Kafka, Flavor::Milena]);
}
