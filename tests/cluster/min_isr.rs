//! The default replication factor, and the `min.insync.replicas` that applies if no user or only a file has set it.

use milena_protocol::ErrorCode;
use milena_tests::{Flavor, Node, Role, TestCluster, eventually, request};

use crate::TIMEOUT;
use crate::requests::create;

const KEY: &str = "min.insync.replicas";
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// Node 1 is the controller.
fn prepare(controller: Flavor, brokers: &[Flavor]) -> TestCluster {
    let brokers = brokers.iter().map(|flavor| (Role::Broker, *flavor));
    let nodes: Vec<_> = [(Role::Controller, controller)].into_iter().chain(brokers).collect();
    TestCluster::prepare(&nodes, &[]).unwrap()
}

fn create_on(node: &Node, name: &str, replicas: &[i32]) {
    let request = request::create_topics([request::assigned_topic(name, &[replicas], &[])], 30_000);
    assert_eq!(node.send(7, &request).unwrap().topics[0].error_code, 0);
}

fn await_min_isr(node: &Node, topic: &str, expected: &str) {
    eventually(&format!("{KEY}={expected} for {topic} on node {}", node.id()), TIMEOUT, || {
        let response = node.send(4, &request::describe_config(TOPIC, topic, Some(KEY))).ok()?;
        (response.results[0].configs.first()?.value.as_deref() == Some(expected)).then_some(())
    });
}

/// Returns the result of a write with `acks=all`, once `node` is the only in-sync replica.
fn append_alone(node: &Node, topic: &str) -> Result<(), ErrorCode> {
    eventually("a response of the only replica", TIMEOUT, || {
        node.reports_all(topic, |it| it.isr_nodes == [node.id()]).then_some(())?;
        let appended = node.append((topic, 0), &["record".to_owned()]).ok()?.map(drop);
        let is_early =
            [ErrorCode::NotLeaderOrFollower, ErrorCode::RequestTimedOut].map(Err).contains(&appended);
        (!is_early).then_some(appended)
    })
}

#[test]
fn three_replicas_need_two_in_sync_and_fewer_need_one() {
    let mut cluster = prepare(Flavor::Milena, &[Flavor::Milena; 3]);
    cluster.launch(1).unwrap();
    cluster.restart(2).unwrap();
    assert_eq!(create(cluster.node(2), "early", 1, -1), ErrorCode::None);
    cluster.start_all().unwrap();
    create_on(cluster.node(2), "two", &[2, 3]);
    cluster.stop(4);
    assert_eq!(create(cluster.node(2), "default", 1, -1), ErrorCode::None);
    let replicas =
        |name| cluster.node(2).metadata(&[name]).unwrap().topics[0].partitions[0].replica_nodes.len();
    assert_eq!(["early", "default"].map(replicas), [1, 3]);
    cluster.stop(3);
    let results = ["early", "two", "default"].map(|topic| append_alone(cluster.node(2), topic));
    assert_eq!(results, [Ok(()), Ok(()), Err(ErrorCode::NotEnoughReplicas)]);
}

#[test]
fn value_in_the_files_applies_until_a_user_sets_a_dynamic_one() {
    let mut cluster = prepare(Flavor::Milena, &[Flavor::Milena; 2]);
    cluster.start_all().unwrap();
    create_on(cluster.node(2), "orders", &[2, 3]);
    cluster.stop(2);
    cluster.configure(2, &[(KEY, "2")]).unwrap();
    cluster.restart(2).unwrap();
    eventually("a full ISR", TIMEOUT, || {
        cluster.node(2).reports_all("orders", |it| it.isr_nodes.len() == 2).then_some(())
    });
    cluster.stop(3);
    assert_eq!(append_alone(cluster.node(2), "orders"), Err(ErrorCode::NotEnoughReplicas));

    let set = cluster.node(2).send(1, &request::set_config(BROKER, "", KEY, "1")).unwrap();
    assert_eq!(set.responses[0].error_code, 0);
    cluster.stop(2);
    cluster.restart(2).unwrap();
    assert_eq!(append_alone(cluster.node(2), "orders"), Ok(()));
    assert!(cluster.node(2).lines().iter().any(|line| line.contains("min.insync.replicas=2 has no effect")));
}

#[test]
fn brokers_of_apache_kafka_use_the_same_minimum() {
    let mut cluster = prepare(Flavor::Milena, &[Flavor::Kafka, Flavor::Milena, Flavor::Milena]);
    cluster.start_all().unwrap();
    create_on(cluster.node(3), "three", &[2, 3, 4]);
    create_on(cluster.node(2), "two", &[2, 3]);
    for node in &cluster.nodes()[1..] {
        await_min_isr(node, "three", "2");
        await_min_isr(node, "two", "1");
    }
    cluster.stop(3);
    cluster.stop(4);
    let results = ["two", "three"].map(|topic| append_alone(cluster.node(2), topic));
    assert_eq!(results, [Ok(()), Err(ErrorCode::NotEnoughReplicas)]);
}

#[test]
fn controller_of_apache_kafka_decides_for_all_brokers() {
    let mut cluster = prepare(Flavor::Kafka, &[Flavor::Milena; 3]);
    cluster.start_all().unwrap();
    create_on(cluster.node(2), "three", &[2, 3, 4]);
    cluster.stop(3);
    cluster.stop(4);
    assert_eq!(append_alone(cluster.node(2), "three"), Ok(()));
    cluster.stop(1);
    cluster.set_flavor(1, Flavor::Milena);
    cluster.launch(1).unwrap();
    await_min_isr(cluster.node(2), "three", "2");
    assert_eq!(append_alone(cluster.node(2), "three"), Err(ErrorCode::NotEnoughReplicas));
}

#[test]
fn internal_topics_of_a_single_voter_have_a_replica_on_each_broker() {
    for brokers in [1, 3] {
        let roles = [Role::Combined, Role::Broker, Role::Broker].map(|role| (role, Flavor::Milena));
        let mut cluster = TestCluster::prepare(&roles[..brokers], &[]).unwrap();
        cluster.unset("offsets.topic.replication.factor").unwrap();
        cluster.start_all().unwrap();
        let request = request::metadata("__consumer_offsets", true);
        let replicas = eventually("the topic", TIMEOUT, || {
            Some(cluster.node(1).send(12, &request).ok()?.topics[0].partitions.first()?.replica_nodes.len())
        });
        assert_eq!(replicas, brokers);
    }
}

#[test]
fn internal_topics_wait_for_the_brokers_that_other_topics_need() {
    let roles = [Role::Combined, Role::Broker].map(|role| (role, Flavor::Milena));
    let mut cluster = TestCluster::prepare(&roles, &[("default.replication.factor", "2")]).unwrap();
    cluster.unset("offsets.topic.replication.factor").unwrap();
    cluster.restart(1).unwrap();
    let found = cluster.node(1).send(3, &request::find_coordinator(0, "readers")).unwrap();
    assert_eq!(found.error_code, ErrorCode::CoordinatorNotAvailable.code());
}
