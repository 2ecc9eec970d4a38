//! Dead-letter topics of share groups (KIP-1191). The delivery limit is 2.

use milena_protocol::messages::initialize_share_group_state::{
    InitializeShareGroupStateRequest, InitializeStateData, PartitionData,
};
use milena_protocol::records::Compression;
use milena_tests::{Flavor, ReadRecord, Role, TestCluster};

use crate::retried::send;
use crate::tiered::fixture::Tiered;

mod fixture;
mod scripts;

use fixture::{
    ACCEPT, ARCHIVING, COPY, ENABLED, EXHAUSTED, REJECT, REJECTED, RELEASE, Source, configure_group,
    create_topic,
};

const SETTINGS: &[(&str, &str)] = &[
    ("auto.create.topics.enable", "false"),
    ("errors.deadletterqueue.auto.create.topics.enable", "true"),
    ("group.share.assignment.interval.ms", "0"),
    ("group.share.delivery.count.limit", "2"),
    ("group.share.heartbeat.interval.ms", "200"),
    ("group.share.min.heartbeat.interval.ms", "200"),
    // Longer than every wait, so that a lock expires only in a group that sets its own duration.
    ("group.share.record.lock.duration.ms", "600000"),
    ("group.share.max.record.lock.duration.ms", "600000"),
    ("group.share.min.record.lock.duration.ms", "1000"),
    ("log.retention.ms", "-1"),
    ("offsets.topic.num.partitions", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("transaction.state.log.replication.factor", "1"),
];

/// Node 1 is the only controller, so all other nodes may stop.
fn start(flavor: Flavor, count: usize) -> TestCluster {
    let mut nodes = vec![(Role::Broker, flavor); count];
    nodes[0].0 = Role::Combined;
    let replicas = count.to_string();
    let mut settings = SETTINGS.to_vec();
    settings.push(("offsets.topic.replication.factor", replicas.as_str()));
    settings.push(("share.coordinator.state.topic.replication.factor", replicas.as_str()));
    let mut cluster = TestCluster::prepare(&nodes, &settings).unwrap();
    cluster.launch_all().unwrap();
    cluster.await_all();
    cluster
}

/// Starts three nodes. Node 2 leads a source with three records. A dead letter needs the nodes 1 and 3.
fn start_replicated(flavor: Flavor) -> (TestCluster, Source) {
    let cluster = start(flavor, 3);
    create_topic(&cluster, "dlq.jobs", 1, &[3, 1], &[ENABLED, ("min.insync.replicas", "2")]);
    configure_group(&cluster, "jobs", &[COPY]);
    create_topic(&cluster, "jobs", 1, &[2, 1], &[("min.insync.replicas", "1")]);
    let source = Source::open(&cluster, "jobs", 0);
    source.append(&cluster, 0..3, Compression::None);
    (cluster, source)
}

#[test]
fn rejected_and_exhausted_records_reach_the_dead_letter_topic() {
    let cluster = start(Flavor::Milena, 1);
    scripts::ALL.iter().for_each(|script| script(&cluster));
}

#[test]
fn apache_kafka_writes_the_same_dead_letters() {
    let cluster = start(Flavor::Kafka, 1);
    scripts::ALL.iter().for_each(|script| script(&cluster));
    scripts::java_consumer(&cluster);
}

#[test]
fn share_consumer_of_apache_kafka_causes_dead_letters() {
    scripts::java_consumer(&start(Flavor::Milena, 1));
}

#[test]
fn deliveries_are_exhausted_through_a_leader_change() {
    exhaust_through_leader_change(Flavor::Milena);
}

#[test]
fn apache_kafka_exhausts_deliveries_through_a_leader_change() {
    exhaust_through_leader_change(Flavor::Kafka);
}

fn exhaust_through_leader_change(flavor: Flavor) {
    let (mut cluster, source) = start_replicated(flavor);
    let mut member = source.member(&cluster);
    member.acquire(0..3, 1);
    member.acknowledge(0..3, &[REJECT, RELEASE, RELEASE]);
    source.await_finished(&cluster, 1);

    cluster.kill(2);
    let mut member = source.member(&cluster);
    member.acquire(1..3, 2);
    member.acknowledge(1..3, &[RELEASE, ACCEPT]);
    assert_eq!(source.letters(&cluster, 3), [source.letter(0, 1, REJECTED), source.letter(1, 2, EXHAUSTED)]);
}

/// Kafka archives these records without dead letters, because it does not retry after NOT_ENOUGH_REPLICAS.
#[test]
fn new_leader_writes_the_dead_letters_that_lacked_replicas() {
    let (mut cluster, source) = start_replicated(Flavor::Milena);
    cluster.stop(3);
    let mut member = source.member(&cluster);
    member.acquire(0..3, 1);
    member.acknowledge(0..2, &[REJECT, RELEASE]);
    member.acquire(1..2, 2);
    member.acknowledge(1..3, &[RELEASE]);

    cluster.kill(2);
    let mut member = source.member(&cluster);
    member.acquire(2..3, 2);
    member.acknowledge(2..3, &[ACCEPT]);
    assert_eq!([0, 1].map(|offset| source.state(&cluster, offset)), [Some(ARCHIVING); 2]);

    cluster.restart(3).unwrap();
    let mut letters = source.letters(&cluster, 3);
    // A retry may write a dead letter again.
    letters.dedup();
    assert_eq!(letters, [source.letter(0, 1, REJECTED), source.letter(1, 2, EXHAUSTED)]);
}

/// The new state has the old state epoch, as it can in a group that was deleted and created again.
#[test]
fn waiting_dead_letters_do_not_hide_a_reset_from_the_next_member() {
    let cluster = start(Flavor::Milena, 1);
    // The broker cannot create `dlq.jobs`, because the names collide.
    create_topic(&cluster, "dlq_jobs", 1, &[1], &[]);
    let source = Source::without_target(&cluster, "jobs", &[]);
    source.append(&cluster, 0..3, Compression::None);
    source.reject(&cluster, 3);
    assert_eq!(source.state(&cluster, 0), Some(ARCHIVING));

    let state_epoch = source.stored(&cluster).state_epoch;
    let partitions = vec![PartitionData { partition: 0, state_epoch, start_offset: 1 }];
    let topics = vec![InitializeStateData { topic_id: source.topic_id, partitions }];
    let request = InitializeShareGroupStateRequest { group_id: source.name.into(), topics };
    send(&cluster, 0, &request, |response| response.results[0].partitions[0].error_code);
    source.member(&cluster).acquire(1..3, 1);
}

#[test]
fn records_are_copied_from_the_bucket() {
    let settings = [
        ("share.coordinator.state.topic.replication.factor", "1"),
        ("share.coordinator.state.topic.min.isr", "1"),
    ];
    let tiered = Tiered::start(1, &settings);
    let cluster = &tiered.cluster;
    create_topic(cluster, "dlq.remote", 1, &[1], &[ENABLED]);
    configure_group(cluster, "remote", &[COPY]);
    tiered.create_offloaded("remote", 10);
    let source = Source::open(cluster, "remote", 0);
    source.reject(cluster, 10);
    let expected = (0..10).map(|offset| ReadRecord { key: None, ..source.letter(offset, 1, REJECTED) });
    assert_eq!(source.letters(cluster, 10), Vec::from_iter(expected));
}
