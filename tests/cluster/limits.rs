//! One large or slow request between brokers must not stop other work.

use milena_protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest,
};
use milena_tests::{Flavor, Role, TestCluster, eventually};

use crate::PATIENCE;

/// Starts controller 1 and brokers with ids from 2. Slow followers stay in the ISR.
fn start(brokers: usize, settings: &[(&str, &str)]) -> TestCluster {
    let mut nodes = vec![(Role::Controller, Flavor::Milena)];
    nodes.resize(1 + brokers, (Role::Broker, Flavor::Milena));
    let mut settings = settings.to_vec();
    settings.extend([("broker.session.timeout.ms", "600000"), ("replica.lag.time.max.ms", "600000")]);
    let mut cluster = TestCluster::prepare(&nodes, &settings).unwrap();
    cluster.launch_all().unwrap();
    cluster.await_all();
    cluster
}

/// Creates a topic with one partition. The first replica is its leader.
fn create_topic(cluster: &TestCluster, name: &str, replicas: &[i32]) {
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: vec![CreatableReplicaAssignment { partition_index: 0, broker_ids: replicas.to_vec() }],
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 60_000, validate_only: false };
    assert_eq!(cluster.node(replicas[0]).ask(7, &request).unwrap().topics[0].error_code, 0);
}

fn await_log_end(cluster: &TestCluster, node: i32, topic: &str, offset: i64) {
    eventually(&format!("log end offset {offset} of {topic} on broker {node}"), PATIENCE, || {
        (cluster.node(node).log_end((topic, 0)).ok()? == Ok(offset)).then_some(())
    });
}

#[test]
fn follower_replicates_a_batch_far_above_its_fetch_size() {
    let cluster = start(2, &[("message.max.bytes", "100000000")]);
    create_topic(&cluster, "large", &[2, 3]);
    cluster.append(("large", 0), &["small".to_owned()]);
    // The produce request can time out on a busy machine. The leader has appended the batch anyway.
    cluster.node(2).append(("large", 0), &["x".repeat(80_000_000)]).ok();
    await_log_end(&cluster, 2, "large", 2);
    await_log_end(&cluster, 3, "large", 2);
}
