//! Tests transactions that are decided while one of their partitions has no leader. The next coordinator must complete them.

use milena_protocol::ErrorCode;
use milena_tests::transactional::{self, Producer};
use milena_tests::{Flavor, Role, SmallDisk, TestCluster, eventually, request};

use crate::TIMEOUT;

const TOPIC: &str = "transfers";
const ID: &str = "transfer";
const TIMEOUT_MS: i32 = 60_000;
/// The broker that hosts the coordinator, and the broker that leads the partition.
const COORDINATOR: i32 = 2;
const LEADER: i32 = 3;
const SETTINGS: [(&str, &str); 3] = [
    ("transaction.state.log.num.partitions", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("metadata.log.dir", "{directory}/metadata"),
];

fn prepare(flavor: Flavor) -> TestCluster {
    let nodes = [(Role::Controller, Flavor::Milena), (Role::Broker, flavor), (Role::Broker, flavor)];
    TestCluster::prepare(&nodes, &SETTINGS).unwrap()
}

fn await_coordinator(cluster: &TestCluster) {
    let find = request::find_coordinator(1, ID);
    eventually("the coordinator", TIMEOUT, || {
        let found = cluster.node(COORDINATOR).send(3, &find).ok()?;
        (found.error_code == 0 && found.node_id == COORDINATOR).then_some(())
    });
}

fn create_topic(cluster: &TestCluster) {
    let request = request::create_topics([request::assigned_topic(TOPIC, &[&[LEADER]], &[])], 60_000);
    assert_eq!(cluster.node(LEADER).send(7, &request).unwrap().topics[0].error_code, 0);
}

fn init(cluster: &TestCluster) -> Producer {
    eventually("a producer", TIMEOUT, || {
        let response = cluster.node(COORDINATOR).send(4, &transactional::init(ID, TIMEOUT_MS)).ok()?;
        (response.error_code == 0).then_some((response.producer_id.into(), response.producer_epoch.into()))
    })
}

fn produce(cluster: &TestCluster, producer: Producer) {
    eventually("a record in the transaction", TIMEOUT, || {
        let request = transactional::produce(ID, TOPIC, producer, 0);
        let response = cluster.node(LEADER).send(12, &request).ok()?;
        (response.responses[0].partition_responses[0].error_code == 0).then_some(())
    });
}

/// Starts the cluster and begins a transaction with one record.
fn begin(cluster: &mut TestCluster) -> Producer {
    cluster.launch(1).unwrap();
    cluster.restart(COORDINATOR).unwrap();
    await_coordinator(cluster);
    cluster.restart(LEADER).unwrap();
    create_topic(cluster);
    let producer = init(cluster);
    produce(cluster, producer);
    producer
}

fn commit(cluster: &TestCluster, producer: Producer) {
    let ended = cluster.node(COORDINATOR).send(5, &transactional::end(ID, producer, true)).unwrap();
    assert_eq!(ErrorCode::from(ended.error_code), ErrorCode::None);
}

fn await_commit(cluster: &TestCluster) {
    eventually("the committed record", TIMEOUT, || {
        let read = cluster.node(LEADER).send(12, &transactional::read_committed(TOPIC)).ok()?;
        let partition = &read.responses.first()?.partitions[0];
        let is_committed = partition.error_code == 0
            && partition.last_stable_offset == 2
            && partition.aborted_transactions.as_ref().is_none_or(Vec::is_empty);
        is_committed.then_some(())
    });
}

/// After its brokers restart, Apache Kafka leaves such a transaction open for minutes, even with its own data directories.
#[test]
fn transactions_decided_by_apache_kafka_are_completed() {
    let mut cluster = prepare(Flavor::Kafka);
    let producer = begin(&mut cluster);
    // If Kafka's coordinator learns that the partition has no leader, it completes the transaction without a marker.
    cluster.node(LEADER).process().unwrap().signal("STOP");
    commit(&cluster, producer);
    cluster.kill(COORDINATOR);
    cluster.kill(LEADER);
    for id in [COORDINATOR, LEADER] {
        cluster.set_flavor(id, Flavor::Milena);
        cluster.restart(id).unwrap();
    }
    await_commit(&cluster);
    let next = init(&cluster);
    produce(&cluster, next);
}

/// With many coordinators, the first ones start long before the broker has applied all leader changes.
#[test]
fn decision_outlives_a_broker_with_many_coordinators() {
    let mut cluster = prepare(Flavor::Milena);
    // The id is in partition 9.
    cluster.configure(COORDINATOR, &[("transaction.state.log.num.partitions", "1038")]).unwrap();
    let producer = begin(&mut cluster);
    cluster.kill(LEADER);
    commit(&cluster, producer);
    cluster.kill(COORDINATOR);
    for id in [COORDINATOR, LEADER] {
        cluster.restart(id).unwrap();
    }
    await_commit(&cluster);
}

/// While the controller is paused, the coordinator's partition cannot move, so it stays on the broker with the full disk.
#[test]
fn transaction_ends_once_the_coordinator_has_room() {
    let mut cluster = prepare(Flavor::Milena);
    let dir = cluster.node(COORDINATOR).dir().join("data");
    std::fs::create_dir(&dir).unwrap();
    let disk = SmallDisk::mount(&dir, 64 << 20);
    let producer = begin(&mut cluster);
    let signal = |id, name| cluster.node(id).process().unwrap().signal(name);
    signal(LEADER, "STOP");
    commit(&cluster, producer);
    signal(1, "STOP");
    disk.fill();
    eventually("a full log", TIMEOUT, || {
        let another = cluster.node(COORDINATOR).send(4, &transactional::init("another", TIMEOUT_MS)).unwrap();
        (another.error_code != 0).then_some(())
    });
    let rejections = || {
        let lines = cluster.node(COORDINATOR).lines();
        lines.iter().filter(|line| line.contains("cannot append coordinator records")).count()
    };
    let before = rejections();
    signal(LEADER, "CONT");
    await_commit(&cluster);
    eventually("a rejected write of the transaction's completion", TIMEOUT, || {
        (rejections() > before).then_some(())
    });
    disk.free();
    signal(1, "CONT");
    let next = init(&cluster);
    produce(&cluster, next);
    cluster.stop_all();
    drop(disk);
}
