//! One large or slow request between brokers must not stop other work.

use milena_protocol::messages::alter_client_quotas::{
    AlterClientQuotasRequest, OpData, RequestEntityData, RequestEntryData,
};
use milena_tests::transactional::{self, Producer};
use milena_tests::{Flavor, Role, TestCluster, eventually, request};

use crate::TIMEOUT;

/// Starts controller 1 and brokers with ids from 2. Slow followers stay in the ISR.
fn start(brokers: usize, settings: &[(&str, &str)]) -> TestCluster {
    let mut nodes = vec![(Role::Controller, Flavor::Milena)];
    nodes.resize(1 + brokers, (Role::Broker, Flavor::Milena));
    let mut settings = settings.to_vec();
    settings.extend([("broker.session.timeout.ms", "600000"), ("replica.lag.time.max.ms", "600000")]);
    let mut cluster = TestCluster::prepare(&nodes, &settings).unwrap();
    cluster.start_all().unwrap();
    cluster
}

/// Creates a topic with one partition. The first replica is its leader.
fn create_topic(cluster: &TestCluster, name: &str, replicas: &[i32]) {
    let request = request::create_topics([request::assigned_topic(name, &[replicas], &[])], 60_000);
    assert_eq!(cluster.node(replicas[0]).send(7, &request).unwrap().topics[0].error_code, 0);
}

fn await_log_end(cluster: &TestCluster, node: i32, topic: &str, offset: i64) {
    eventually(&format!("log end offset {offset} of {topic} on broker {node}"), TIMEOUT, || {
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

#[test]
fn broker_fetches_a_metadata_batch_above_its_own_size_limits() {
    let nodes = [(Role::Controller, Flavor::Milena), (Role::Broker, Flavor::Milena)];
    let mut cluster = TestCluster::prepare(&nodes, &[]).unwrap();
    cluster.configure(2, &[("internal.metadata.max.batch.size.in.bytes", "1048576")]).unwrap();
    cluster.start_all().unwrap();
    let quota = |number: usize| RequestEntryData {
        entity: vec![RequestEntityData {
            entity_type: "client-id".into(),
            entity_name: Some(format!("{number:04000}").into()),
        }],
        ops: vec![OpData { key: "producer_byte_rate".into(), value: 1e6, remove: false }],
    };
    // One batch of 4 MB.
    let request = AlterClientQuotasRequest { entries: (0..1_000).map(quota).collect(), validate_only: false };
    assert_eq!(cluster.node(2).send(1, &request).unwrap().entries[0].error_code, 0);
    create_topic(&cluster, "later", &[2]);
    await_log_end(&cluster, 2, "later", 0);
}

/// Returns the coordinator of a transactional id, and a new producer for it.
fn init_producer(cluster: &TestCluster, id: &'static str) -> (i32, Producer) {
    let find = request::find_coordinator(1, id);
    eventually("a transactional producer", TIMEOUT, || {
        let found = cluster.node(2).send(3, &find).ok().filter(|found| found.error_code == 0)?;
        let response = cluster.node(found.node_id).send(4, &transactional::init(id, 600_000)).ok()?;
        let producer: Producer = (response.producer_id.into(), response.producer_epoch.into());
        (response.error_code == 0).then_some((found.node_id, producer))
    })
}

/// Writes the first record of a transaction to the topic that has the same name as its transactional id.
fn begin_transaction(cluster: &TestCluster, leader: i32, id: &'static str, producer: Producer) {
    eventually("the first record of a transaction", TIMEOUT, || {
        let response = cluster.node(leader).send(12, &transactional::produce(id, id, producer, 0)).ok()?;
        (response.responses[0].partition_responses[0].error_code == 0).then_some(())
    });
}

/// The marker of transaction `a` and the verification of transaction `b` go from the same broker to the same broker.
#[test]
fn transaction_begins_while_a_marker_waits_for_replication() {
    let settings = [
        ("transaction.state.log.num.partitions", "3"),
        ("transaction.state.log.replication.factor", "1"),
        ("request.timeout.ms", "600000"),
    ];
    let cluster = start(3, &settings);
    let (sender, producer_a) = init_producer(&cluster, "a");
    let (receiver, producer_b) = init_producer(&cluster, "b");
    assert_ne!(sender, receiver, "each broker leads one partition of the transaction log");
    let follower = (2..=4).find(|id| ![sender, receiver].contains(id)).unwrap();
    create_topic(&cluster, "a", &[receiver, follower]);
    create_topic(&cluster, "b", &[sender]);
    begin_transaction(&cluster, receiver, "a", producer_a);
    cluster.node(follower).process().unwrap().signal("STOP");
    let ended = cluster.node(sender).send(5, &transactional::end("a", producer_a, true)).unwrap();
    assert_eq!(ended.error_code, 0);
    await_log_end(&cluster, receiver, "a", 2);
    begin_transaction(&cluster, sender, "b", producer_b);
    cluster.node(follower).process().unwrap().signal("CONT");
}
