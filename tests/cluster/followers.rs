//! A follower returns after its leader has deleted records.

use milena_tests::{Flavor, Role, TestCluster, eventually, request};

use crate::TIMEOUT;
use crate::mirror::data::{append, read, trim};

const TOPIC: &str = "orders";
const PARTITION: (&str, i32) = (TOPIC, 0);

fn await_isr_size(cluster: &TestCluster, size: usize) {
    eventually(&format!("{size} replicas in the ISR"), TIMEOUT, || {
        cluster.node(1).reports_all(TOPIC, |partition| partition.isr_nodes.len() == size).then_some(())
    });
}

/// The leader rejects the fetch with OFFSET_OUT_OF_RANGE, and the follower then requests the leader's offsets.
#[test]
fn follower_whose_log_ends_below_the_leaders_start_restarts_there() {
    let nodes = [Role::Combined, Role::Broker, Role::Broker].map(|role| (role, Flavor::Milena));
    let mut cluster = TestCluster::prepare(&nodes, &[]).unwrap();
    cluster.start_all().unwrap();
    let configs = [("min.insync.replicas", "1"), ("retention.ms", "-1")];
    let create = request::create_topics([request::assigned_topic(TOPIC, &[&[2, 3]], &configs)], 60_000);
    assert_eq!(cluster.node(1).send(7, &create).unwrap().topics[0].error_code, 0);
    append(&cluster, PARTITION, 0..10);
    cluster.stop(3);
    await_isr_size(&cluster, 1);
    for numbers in [10..20, 20..30, 30..40] {
        append(&cluster, PARTITION, numbers);
    }
    trim(&cluster, TOPIC, 20);
    let expected = read(&cluster, PARTITION);
    assert!(expected.iter().map(|record| record.offset).eq(20..40), "{expected:?}");

    cluster.restart(3).unwrap();
    await_isr_size(&cluster, 2);
    cluster.stop(2);
    assert_eq!(read(&cluster, PARTITION), expected);
    assert_eq!(cluster.node(3).log_start(PARTITION).unwrap(), Ok(20));
}
