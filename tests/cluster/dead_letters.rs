//! Dead-letter topics of share groups (KIP-1191). The delivery limit is 2.

use std::cmp::Ordering;
use std::fs;
use std::os::unix::fs::symlink;

use milena_protocol::TopicId;
use milena_protocol::messages::initialize_share_group_state::{
    InitializeShareGroupStateRequest, InitializeStateData, PartitionData,
};
use milena_protocol::records::Compression;
use milena_tests::{Flavor, ReadRecord, Role, TestCluster, eventually};

use crate::TIMEOUT;
use crate::retried::send;
use crate::tiered::fixture::{Tiered, recent};

mod fixture;
mod scripts;

use fixture::{
    ACCEPT, ARCHIVING, COPY, ENABLED, EXHAUSTED, REJECT, REJECTED, RELEASE, Source, TOPIC_NAME,
    configure_group, create_topic, metric,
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
    cluster.start_all().unwrap();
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

/// The topic has not enabled dead letters, lacks the prefix, or requires a key. Kafka archives the record without a dead letter.
#[test]
fn dead_letter_waits_until_the_group_has_a_usable_topic_or_none() {
    let cluster = start(Flavor::Milena, 1);
    let retries = || metric(&cluster, "milena_share_dead_letter_retries_total").unwrap_or(0.0);
    for (name, target, configs, replacement) in [
        ("disabled", "dlq.off", &[][..], "dlq.disabled"),
        ("unprefixed", "letters", &[ENABLED][..], "dlq.unprefixed"),
        ("keyless", "dlq.compacted", &[ENABLED, ("cleanup.policy", "compact")][..], "dlq.keyless"),
        ("removed", "dlq.unused", &[][..], ""),
    ] {
        create_topic(&cluster, target, 1, &[1], configs);
        let source = Source::create(&cluster, name, &[(TOPIC_NAME, target)]);
        source.append(&cluster, 0..1, Compression::None);
        let before = retries();
        source.reject(&cluster, 1);
        eventually("an attempt", TIMEOUT, || {
            (retries() > before || source.state(&cluster, 0) != Some(ARCHIVING)).then_some(())
        });
        configure_group(&cluster, name, &[(TOPIC_NAME, replacement)]);
        assert_eq!(source.letters(&cluster, 1).len(), usize::from(!replacement.is_empty()), "{name}");
    }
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

/// The coordinator fences neither group's old state epoch.
#[test]
fn late_dead_letters_do_not_move_the_start_offset_of_a_recreated_group() {
    let cluster = start(Flavor::Milena, 2);
    // Only the dead letters need node 2.
    for name in ["__consumer_offsets", "__share_group_state"] {
        create_topic(&cluster, name, 1, &[1], &[]);
    }
    let sources = ["equal", "lower"].map(|name| {
        create_topic(&cluster, &format!("dlq.{name}"), 1, &[1, 2], &[ENABLED, ("min.insync.replicas", "2")]);
        let source = Source::without_target(&cluster, name, &[]);
        source.append(&cluster, 0..3, Compression::None);
        source
    });
    // Each reset raises the state epoch, and `open` may have needed several.
    sources[0].recreate_group(&cluster);
    Source::open(&cluster, "lower", 0);

    let follower = cluster.node(2).process().unwrap();
    follower.signal("STOP");
    for (source, order) in sources.into_iter().zip([Ordering::Equal, Ordering::Less]) {
        let mut member = source.member(&cluster);
        member.acquire(0..3, 1);
        member.acknowledge(0..3, &[REJECT]);
        member.close();
        let old_epoch = source.stored(&cluster).state_epoch;
        source.recreate_group(&cluster);
        assert_eq!(source.stored(&cluster).state_epoch.cmp(&old_epoch), order);
    }
    follower.signal("CONT");
    eventually("no loaded share partition", TIMEOUT, || {
        metric(&cluster, "milena_share_archiving_records").is_none().then_some(())
    });
    assert_eq!(sources.map(|source| source.stored(&cluster).start_offset), [0, 0]);
}

/// Starts one node with a source whose ten records are only in the bucket.
fn start_tiered() -> (Tiered, Source) {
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
    (tiered, source)
}

#[test]
fn records_are_copied_from_the_bucket() {
    let (tiered, source) = start_tiered();
    let cluster = &tiered.cluster;
    source.reject(cluster, 10);
    let expected = (0..10).map(|offset| ReadRecord { key: None, ..source.letter(offset, 1, REJECTED) });
    assert_eq!(source.letters(cluster, 10), Vec::from_iter(expected));
}

#[test]
fn failed_bucket_reads_count_as_retries() {
    let (tiered, source) = start_tiered();
    let cluster = &tiered.cluster;
    let (_, chunk) = tiered.await_chunks(TopicId(source.topic_id), &[0]).remove(0);
    let original = fs::read(&chunk).unwrap();
    // A link to itself is unreadable, but is neither missing nor damaged.
    fs::remove_file(&chunk).unwrap();
    symlink(&chunk, &chunk).unwrap();
    source.store_archiving(cluster, &[1; 10]);
    tiered.append((source.name, 0), 10..20, recent);
    source.member(cluster).acquire(10..20, 1);
    eventually("a retry in the metrics", TIMEOUT, || {
        metric(cluster, "milena_share_dead_letter_retries_total").filter(|count| *count > 0.0)
    });

    fs::remove_file(&chunk).unwrap();
    fs::write(&chunk, original).unwrap();
    let expected = (0..10).map(|offset| ReadRecord { key: None, ..source.letter(offset, 1, REJECTED) });
    assert_eq!(source.letters(cluster, 10), Vec::from_iter(expected));
}
