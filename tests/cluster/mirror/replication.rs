//! Tests that a copy survives the same failures as its source.

use anyhow::ensure;
use milena_tests::{Flavor, Role, TestCluster, client, java};

use super::data::{append, only, read, topic_config};
use super::pair::{Pair, SETTINGS};
use super::verify::tool;
use super::{PARTITION, TOPIC, assert_contains};
use crate::retried::retry;

/// Returns two brokers, of which the first is the controller. Their topics have one replica by default.
fn two_brokers() -> TestCluster {
    let nodes = [Role::Combined, Role::Broker].map(|role| (role, Flavor::Milena));
    let defaults = [("default.replication.factor", "1"), ("offsets.topic.replication.factor", "1")];
    TestCluster::prepare(&nodes, &[SETTINGS, &defaults].concat()).unwrap()
}

/// Starts the source with three records in two replicas, and the first broker of the target.
fn start() -> Pair {
    let mut pair = Pair { source: two_brokers(), target: two_brokers() };
    pair.target.launch(1).unwrap();
    pair.source.start_all().unwrap();
    let topics = [client::topic(TOPIC, 1, Some(2), &[("min.insync.replicas", "2")])];
    retry("create a topic", async || only(pair.source.admin().create_topics(&topics, false).await?));
    append(&pair.source, PARTITION, 0..3);
    pair.target.await_brokers(1, &[1]);
    pair
}

fn add_second_broker(pair: &mut Pair) {
    pair.target.launch(2).unwrap();
    pair.target.await_all();
}

fn await_verified(pair: &Pair) {
    retry("see equal clusters", async || java::run(pair.command("verify", &[]), ""));
}

fn replicas(pair: &Pair) -> usize {
    pair.target.node(1).metadata(&[TOPIC]).unwrap().topics[0].partitions[0].replica_nodes.len()
}

#[test]
fn copy_gets_the_replicas_and_the_minimum_isr_of_its_source() {
    let mut pair = start();
    add_second_broker(&mut pair);
    pair.create(&[]);
    await_verified(&pair);
    assert_eq!(replicas(&pair), 2);
    assert_eq!(topic_config(&pair.target, "min.insync.replicas").as_deref(), Some("2"));

    tool(&pair.target, "topic config orders min.insync.replicas=1");
    retry("see the blocker", async || {
        ensure!(java::run(pair.command("verify", &[]), "").is_err(), "no difference");
        Ok(())
    });
    assert_contains(&pair.run_failing("promote", &[]), "blocker: topic orders has min.insync.replicas=2");
}

#[test]
fn copy_with_fewer_replicas_than_possible_blocks_the_promotion() {
    let mut pair = start();
    pair.create(&[]);
    await_verified(&pair);
    add_second_broker(&mut pair);
    let output = java::run(pair.command("promote", &[]), "").err().map(|error| error.to_string());
    assert_contains(
        &output.unwrap_or_default(),
        "blocker: topic orders has 2 replica(s) at the source and 1 here",
    );
    pair.assert_read_only();

    retry("delete the copy", async || only(pair.target.admin().delete_topics(&[TOPIC.to_owned()]).await?));
    await_verified(&pair);
    assert_eq!(replicas(&pair), 2);
    assert_eq!(read(&pair.target, PARTITION), read(&pair.source, PARTITION));
}
