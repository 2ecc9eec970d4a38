//! Scripts for one node. Apache Kafka and Milena must both write exactly the expected keys, values and headers.

use milena_protocol::messages::{UpdateFeaturesRequest, update_features};
use milena_protocol::records::Compression;
use milena_tests::{ReadRecord, TestCluster, java};

use super::fixture::{
    ACCEPT, COPY, ENABLED, EXHAUSTED, GAP, REJECT, REJECTED, RELEASE, SOURCE_TIME, Source, configure_group,
    create_topic, read_letters,
};
use crate::retried::{open_transaction, send};

/// Upgrade types of UpdateFeatures.
const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;

pub(super) const ALL: &[fn(&TestCluster)] = &[
    acknowledgements,
    headers_only,
    closed_session,
    expired_lock,
    partition_choice,
    compressed_batches,
    size_limit,
    undecided_transaction,
    topic_creation,
    stored_archiving_state,
    feature_level,
];

fn without_copy(letter: ReadRecord) -> ReadRecord {
    ReadRecord { key: None, value: None, ..letter }
}

fn acknowledgements(cluster: &TestCluster) {
    let source = Source::create(cluster, "mixed", &[COPY]);
    source.append(cluster, 0..6, Compression::None);
    let mut member = source.member(cluster);
    member.acquire(0..6, 1);
    member.acknowledge(0..6, &[ACCEPT, REJECT, GAP, RELEASE, RELEASE, RELEASE]);
    member.acquire(3..6, 2);
    member.acknowledge(3..6, &[RELEASE, REJECT, ACCEPT]);
    let expected =
        [source.letter(1, 1, REJECTED), source.letter(3, 2, EXHAUSTED), source.letter(4, 2, REJECTED)];
    assert_eq!(source.letters(cluster, 6), expected);
    assert!(cluster.read_committed(("dlq.mixed", 0)).unwrap()[0].timestamp > SOURCE_TIME);
}

fn headers_only(cluster: &TestCluster) {
    let source = Source::create(cluster, "headers", &[]);
    source.append(cluster, 0..2, Compression::None);
    source.reject(cluster, 2);
    assert_eq!(
        source.letters(cluster, 2),
        [0, 1].map(|offset| without_copy(source.letter(offset, 1, REJECTED)))
    );
}

fn closed_session(cluster: &TestCluster) {
    let source = Source::create(cluster, "closed", &[COPY]);
    source.append(cluster, 0..1, Compression::None);
    let mut member = source.member(cluster);
    member.acquire(0..1, 1);
    member.acknowledge(0..1, &[RELEASE]);
    member.acquire(0..1, 2);
    drop(member);
    assert_eq!(source.letters(cluster, 1), [source.letter(0, 2, EXHAUSTED)]);
}

fn expired_lock(cluster: &TestCluster) {
    let source = Source::create(cluster, "expired", &[COPY, ("share.record.lock.duration.ms", "1000")]);
    source.append(cluster, 0..1, Compression::None);
    let mut member = source.member(cluster);
    member.acquire(0..1, 1);
    member.acquire(0..1, 2);
    assert_eq!(source.letters(cluster, 1), [source.letter(0, 2, EXHAUSTED)]);
}

/// The partition is the source partition modulo the partition count. The key has no effect.
fn partition_choice(cluster: &TestCluster) {
    create_topic(cluster, "dlq.spread", 2, &[1], &[ENABLED]);
    configure_group(cluster, "spread", &[COPY]);
    create_topic(cluster, "spread", 3, &[1], &[]);
    let sources = [0, 1, 2].map(|index| Source::open(cluster, "spread", index));
    for source in sources {
        source.append(cluster, 0..1, Compression::None);
        source.reject(cluster, 1);
        source.await_finished(cluster, 1);
    }
    let [first, second, third] = sources.map(|source| source.letter(0, 1, REJECTED));
    assert_eq!(read_letters(cluster, ("dlq.spread", 0)), [first, third]);
    assert_eq!(read_letters(cluster, ("dlq.spread", 1)), [second]);
}

/// The rejected range begins and ends inside a batch.
fn compressed_batches(cluster: &TestCluster) {
    let source = Source::create(cluster, "compressed", &[COPY]);
    for (base, codec) in
        [(0, Compression::Gzip), (2, Compression::Snappy), (4, Compression::Lz4), (6, Compression::Zstd)]
    {
        source.append(cluster, base..base + 2, codec);
    }
    let mut member = source.member(cluster);
    member.acquire(0..8, 1);
    member.acknowledge(1..7, &[REJECT]);
    member.acknowledge(0..1, &[ACCEPT]);
    member.acknowledge(7..8, &[ACCEPT]);
    assert_eq!(source.letters(cluster, 8), Vec::from_iter((1..7).map(|at| source.letter(at, 1, REJECTED))));
}

/// The dead letters need several batches, and the last record is too large to be copied.
fn size_limit(cluster: &TestCluster) {
    create_topic(cluster, "dlq.limited", 1, &[1], &[ENABLED, ("max.message.bytes", "700")]);
    let source = Source::without_target(cluster, "limited", &[COPY]);
    source.append(cluster, 0..9, Compression::None);
    cluster.append((source.name, 0), &["x".repeat(2_000)]);
    source.reject(cluster, 10);
    let mut expected = Vec::from_iter((0..9).map(|offset| source.letter(offset, 1, REJECTED)));
    expected.push(without_copy(source.letter(9, 1, REJECTED)));
    assert_eq!(source.letters(cluster, 10), expected);
}

/// A group with `read_uncommitted` rejects a record at the last stable offset.
fn undecided_transaction(cluster: &TestCluster) {
    let source = Source::create(cluster, "undecided", &[COPY]);
    open_transaction(cluster, source.name);
    source.reject(cluster, 1);
    let expected = ReadRecord { key: None, value: Some("10".to_owned()), ..source.letter(0, 1, REJECTED) };
    assert_eq!(source.letters(cluster, 1), [expected]);
}

/// The second dead letter shows that the created topic accepts dead letters.
fn topic_creation(cluster: &TestCluster) {
    let source = Source::without_target(cluster, "created", &[]);
    source.append(cluster, 0..2, Compression::None);
    let (mut member, mut expected) = (source.member(cluster), Vec::new());
    member.acquire(0..2, 1);
    for offset in 0..2 {
        member.acknowledge(offset..offset + 1, &[REJECT]);
        expected.push(without_copy(source.letter(offset, 1, REJECTED)));
        assert_eq!(source.letters(cluster, offset + 1), expected);
    }
}

/// A leader that loads the state ARCHIVING writes the dead letter, and derives the message from the delivery count.
fn stored_archiving_state(cluster: &TestCluster) {
    let source = Source::create(cluster, "resumed", &[COPY]);
    source.append(cluster, 0..3, Compression::None);
    source.store_archiving(cluster, &[1, 2]);
    let mut member = source.member(cluster);
    member.acquire(2..3, 1);
    assert_eq!(source.letters(cluster, 2), [source.letter(0, 1, REJECTED), source.letter(1, 2, EXHAUSTED)]);
}

/// Dead letters need `share.version=2`.
fn feature_level(cluster: &TestCluster) {
    for (name, max_version_level, upgrade_type, letters) in
        [("lowered", 1, SAFE_DOWNGRADE, 0), ("raised", 2, UPGRADE, 1)]
    {
        let update = update_features::FeatureUpdateKey {
            feature: "share.version".into(),
            max_version_level,
            upgrade_type,
            ..Default::default()
        };
        let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };
        send(cluster, 2, &request, |response| response.error_code);
        let source = Source::create(cluster, name, &[]);
        source.append(cluster, 0..1, Compression::None);
        source.reject(cluster, 1);
        assert_eq!(source.letters(cluster, 1).len(), letters, "{name}");
    }
}

/// Kafka's console share consumer acknowledges each record explicitly through `KafkaShareConsumer`.
pub(super) fn java_consumer(cluster: &TestCluster) {
    for (name, deliveries, message) in [("reject", 1, REJECTED), ("release", 2, EXHAUSTED)] {
        let source = Source::create(cluster, name, &[COPY]);
        source.append(cluster, 0..3, Compression::None);
        let (bootstrap, total) = (cluster.bootstrap(), 3 * deliveries);
        let arguments = format!(
            "--bootstrap-server {bootstrap} --topic {name} --group {name} --{name} --max-messages {total} --timeout-ms 60000"
        );
        let arguments = Vec::from_iter(arguments.split(' '));
        let output = java::tool("org.apache.kafka.tools.consumer.ConsoleShareConsumer", &arguments).unwrap();
        assert!(output.contains(&format!("a total of {total} ")), "{output}");
        assert_eq!(source.letters(cluster, 3), [0, 1, 2].map(|at| source.letter(at, deliveries, message)));
    }
}
