//! Brokers must open the data of earlier versions: topics, all records, offsets, transactions and users.
//! `tests/released/README.md` describes the archives.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;
use milena_client::admin::AclBinding;
use milena_client::security::scram::Hash;
use milena_protocol::ErrorCode;
use milena_protocol::messages::StreamsGroupHeartbeatRequest;
use milena_protocol::messages::offset_fetch::OffsetFetchRequest;
use milena_tests::cluster::ReadRecord;
use milena_tests::{Flavor, Role, TestCluster, client, eventually, paths, transactional};

use crate::TIMEOUT;
use crate::in_place::feature_levels;
use crate::mirror::data::append;
use crate::retried::retry;
use crate::upgrade::run_tool;

const CLUSTER_ID: (&str, &str) = ("CLUSTER_ID", "4L6g3nShT-eMCtK--X86sw");
/// The data is older than the default retention of records and offsets.
const SETTINGS: [(&str, &str); 2] = [("log.retention.ms", "-1"), ("offsets.retention.minutes", "2147483647")];
/// The settings with which the nodes of `279c010.tar.xz` and of the later archives without tiering ran.
const SETTINGS_SINCE_279C010: [(&str, &str); 4] = [
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("allow.everyone.if.no.acl.found", "true"),
    ("offsets.topic.num.partitions", "4"),
    ("transaction.state.log.num.partitions", "4"),
];
/// The settings with which the nodes of the tiered archives ran.
const TIERING: [(&str, &str); 4] = [
    ("remote.log.storage.system.enable", "true"),
    ("remote.log.manager.task.interval.ms", "250"),
    ("log.retention.check.interval.ms", "100"),
    ("offsets.topic.num.partitions", "1"),
];
/// The codecs in the order in which they were written.
const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];
/// Number of records per codec in a partition of `plain`, and number of keys in the other topics.
const BATCH: i64 = 100;
const KEYS: i64 = 20;

/// Prepares three brokers, which use the archive's bucket if it has one. Also returns the directory of the unpacked archive.
fn unpack(archive: &str, settings: &[(&str, &str)]) -> (TestCluster, PathBuf) {
    let settings = [&SETTINGS[..], settings].concat();
    let mut cluster = TestCluster::prepare(&[(Role::Combined, Flavor::Milena); 3], &settings).unwrap();
    let archive = paths::repository().join("tests/released").join(archive);
    let all = cluster.node(1).dir().parent().unwrap().to_owned();
    // The seals of segments are extended attributes.
    let unpacked = Command::new("tar").args(["--xattrs", "-xf"]).arg(&archive).arg("-C").arg(&all).status();
    assert!(unpacked.unwrap().success(), "{}", archive.display());
    let bucket = all.join("bucket");
    if bucket.exists() {
        let url = format!("file://{}", bucket.display());
        (1..=3).for_each(|id| cluster.configure(id, &[("object.storage.url", url.as_str())]).unwrap());
    }
    (cluster, all)
}

fn start(cluster: &mut TestCluster) {
    (1..=3).for_each(|id| cluster.launch_with(id, &[CLUSTER_ID]).unwrap());
    cluster.await_all();
}

/// Starts three brokers on the data directories from an archive.
fn open(archive: &str, settings: &[(&str, &str)]) -> TestCluster {
    let (mut cluster, all) = unpack(archive, settings);
    for id in 1..=3 {
        fs::rename(all.join(format!("d{id}")), cluster.node(id).dir().join("data")).unwrap();
    }
    start(&mut cluster);
    cluster
}

/// Starts three brokers with empty data directories, so that they restore the bucket of an archive.
fn restore(archive: &str, settings: &[(&str, &str)]) -> TestCluster {
    let (mut cluster, _) = unpack(archive, settings);
    start(&mut cluster);
    cluster
}

/// Reads all records of a partition, waiting until it has a leader.
fn read(cluster: &TestCluster, partition: (&str, i32)) -> Vec<ReadRecord> {
    eventually(&format!("a leader of {partition:?}"), TIMEOUT, || {
        cluster.nodes().iter().find_map(|node| node.read(partition).ok()?.ok())
    })
}

fn record(offset: i64, key: Option<i64>, value: &str, codec: Option<&str>) -> ReadRecord {
    let headers = codec.into_iter().map(|codec| ("z".to_owned(), Some(codec.to_owned())));
    let key = key.map(|key| key.to_string());
    ReadRecord { offset, key, value: Some(value.to_owned()), headers: headers.collect() }
}

/// Returns the expected records of a partition of `plain`. It holds the keys with `key % 3 == index`.
fn plain(index: i32) -> Vec<ReadRecord> {
    let codecs = if index < 3 { &CODECS[..] } else { &[] };
    let mut records = Vec::new();
    for codec in codecs {
        for number in 0..BATCH {
            let (offset, key) = (records.len() as i64, 3 * number + i64::from(index));
            records.push(record(offset, Some(key), &format!("{codec}-{key}"), Some(codec)));
        }
    }
    records.push(record(records.len() as i64, None, "new", None));
    records
}

/// Returns the expected records of a topic in which each key was written with each codec.
fn keyed() -> Vec<ReadRecord> {
    let places = (0..).zip(CODECS.iter().flat_map(|codec| (0..KEYS).map(move |key| (key, *codec))));
    places.map(|(offset, (key, codec))| record(offset, Some(key), codec, None)).collect()
}

/// Returns the newest record of each key.
fn newest(records: Vec<ReadRecord>) -> Vec<ReadRecord> {
    let newest: BTreeMap<_, _> = records.into_iter().map(|record| (record.key.clone(), record)).collect();
    let mut newest: Vec<_> = newest.into_values().collect();
    newest.sort();
    newest
}

/// Returns a group's committed offsets for a topic, by partition.
fn committed(cluster: &TestCluster, group: &str, topic: &str) -> BTreeMap<i32, i64> {
    let request = OffsetFetchRequest { group_id: group.into(), topics: None, ..Default::default() };
    eventually("the coordinator of the group", TIMEOUT, || {
        let responses = cluster.nodes().iter().filter_map(|node| node.send(7, &request).ok());
        let response = responses.into_iter().find(|response| response.error_code == 0)?;
        let topics = response.topics.into_iter().filter(|found| *found.name == *topic);
        let partitions = topics.flat_map(|topic| topic.partitions);
        Some(partitions.map(|found| (found.partition_index, found.committed_offset)).collect())
    })
}

/// Checks the topics and the group that every archive has.
fn check_topics(cluster: &TestCluster) {
    for index in 0..4 {
        assert_eq!(read(cluster, ("plain", index)), plain(index), "partition {index}");
    }
    // The topic may have been compacted in the meantime.
    assert_eq!(newest(read(cluster, ("kept", 0))), newest(keyed()));
    assert_eq!(read(cluster, ("forever", 0)), keyed());
    assert_eq!(committed(cluster, "shop", "plain"), BTreeMap::from([(0, 300), (1, 300), (2, 300)]));
}

/// Runs `check` before and after a restart, because the files that the present brokers write must open as well.
fn check_across_restart(cluster: &mut TestCluster, check: impl Fn(&TestCluster)) {
    check(cluster);
    cluster.stop_all();
    start(cluster);
    check(cluster);
}

fn check_streams_groups_stay_disabled(cluster: &TestCluster) {
    let response = cluster.node(1).send(0, &StreamsGroupHeartbeatRequest::default()).unwrap();
    assert_eq!(
        ErrorCode::from(response.error_code),
        ErrorCode::UnsupportedVersion,
        "streams.version stays 0"
    );
}

/// Returns the values that the selected ones of the 20 transactions wrote to a partition of `_ledger`.
fn ledger(index: i32, includes: impl Fn(&i32) -> bool) -> Vec<String> {
    let values =
        |transaction: i32| (index..10).step_by(2).map(move |number| format!("{transaction}-{number}"));
    (0..20).filter(includes).flat_map(values).collect()
}

/// Partition 0 ends with the record of the transaction `open`, which is aborted by now, and the record `later`.
fn check_ledger(cluster: &TestCluster) {
    for index in 0..2 {
        let (mut all, mut stable) =
            (ledger(index, |_| true), ledger(index, |transaction| transaction % 4 != 3));
        if index == 0 {
            all.extend(["open".to_owned(), "later".to_owned()]);
            stable.push("later".to_owned());
        }
        let mut found = eventually("the last stable offset at the log end", TIMEOUT, || {
            let records = cluster.read_committed(("_ledger", index)).ok()?;
            let values = records.into_iter().filter_map(|record| record.value);
            let values: Vec<_> = values.map(|value| String::from_utf8_lossy(&value).into_owned()).collect();
            (values.last() == stable.last()).then_some(values)
        });
        // A retry of the test's own append writes `later` twice.
        let is_retry = |a: &mut String, b: &mut String| *a == *b && *a == "later";
        found.dedup_by(is_retry);
        assert_eq!(found, stable, "read_committed, partition {index}");
        // Only transaction markers have keys.
        let records = read(cluster, ("_ledger", index)).into_iter().filter(|record| record.key.is_none());
        let mut found: Vec<_> = records.filter_map(|record| record.value).collect();
        found.dedup_by(is_retry);
        assert_eq!(found, all, "read_uncommitted, partition {index}");
    }
    assert_eq!(committed(cluster, "books", "_ledger"), BTreeMap::from([(0, 12), (1, 18)]));
}

async fn check_user(cluster: &TestCluster) {
    let (admin, user) = (cluster.admin(), "shop".to_owned());
    let credentials = admin.describe_passwords(std::slice::from_ref(&user)).await.unwrap();
    assert_eq!(credentials[&user], BTreeMap::from([(Hash::Sha512, 4096)]));
    let quotas = admin.describe_user_quotas().await.unwrap();
    assert_eq!(quotas[&user], BTreeMap::from([("producer_byte_rate".to_owned(), 5_000_000.0)]));
    let may_read_orders = AclBinding { pattern: 4, ..client::allow("User:shop", 3, (2, "orders.")) };
    assert_eq!(Vec::from_iter(admin.describe_acls().await.unwrap()), [may_read_orders]);
}

/// Aborts the open transaction, unless its timeout has done that already. Checks the producer id that the archive has for it.
fn abort_open_transaction(cluster: &TestCluster, producer_id: i64) {
    let producer = eventually("the coordinator of `open`", TIMEOUT, || {
        let request = transactional::init("open", 60_000);
        let mut responses = cluster.nodes().iter().filter_map(|node| node.send(4, &request).ok());
        responses.find(|response| response.error_code == 0)
    });
    assert_eq!(producer.producer_id, producer_id, "the producer id that the archive has for `open`");
}

/// Checks the data that the archives have since 279c010, before and after a restart.
fn check_topics_ledger_and_user(cluster: &mut TestCluster) {
    cluster.append(("_ledger", 0), &["later".to_owned()]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    check_across_restart(cluster, |cluster| {
        check_topics(cluster);
        check_ledger(cluster);
        runtime.block_on(check_user(cluster));
    });
}

#[test]
fn data_of_3d21a66_opens_whole() {
    let mut cluster = open("3d21a66.tar.xz", &[]);
    check_across_restart(&mut cluster, check_topics);
    check_streams_groups_stay_disabled(&cluster);
}

#[test]
fn data_of_279c010_opens_whole() {
    let mut cluster = open("279c010.tar.xz", &SETTINGS_SINCE_279C010);
    abort_open_transaction(&cluster, 3);
    check_topics_ledger_and_user(&mut cluster);
    check_streams_groups_stay_disabled(&cluster);
}

/// Checks the data directories of an archive since 086d483, in which the transaction `open` has `producer_id`.
fn check_directories(archive: &str, producer_id: i64) {
    let mut cluster = open(archive, &SETTINGS_SINCE_279C010);
    abort_open_transaction(&cluster, producer_id);
    check_topics_ledger_and_user(&mut cluster);
    assert_eq!(feature_levels(cluster.node(1))["streams.version"], 1);
}

/// Checks the bucket of an archive since 086d483. The restore itself must abort the open transaction.
fn check_bucket(archive: &str) {
    // `Node::read` takes an empty response for a gap, so a read from the bucket must not time out.
    let settings = [&SETTINGS_SINCE_279C010[..], &[("remote.fetch.max.wait.ms", "20000")]].concat();
    let mut cluster = restore(archive, &settings);
    check_topics_ledger_and_user(&mut cluster);
    assert_eq!(feature_levels(cluster.node(1))["streams.version"], 1);
}

#[test]
fn data_of_086d483_opens_whole() {
    check_directories("086d483.tar.xz", 1001);
}

#[test]
fn data_of_086d483_is_restored_from_its_bucket_alone() {
    check_bucket("086d483.tar.xz");
}

#[test]
fn data_of_0_3_0_opens_whole() {
    check_directories("0.3.0.tar.xz", 1001);
}

#[test]
fn data_of_0_3_0_is_restored_from_its_bucket_alone() {
    check_bucket("0.3.0.tar.xz");
}

#[test]
fn compacted_topic_of_0_3_0_opens_whole_and_its_gap_is_no_damage() {
    let mut cluster = open("0.3.0-compacted.tar.xz", &[]);
    let kept = (0..10).chain(20..40).map(|offset| record(offset, Some(offset), &offset.to_string(), None));
    let kept = Vec::from_iter(kept);
    check_across_restart(&mut cluster, |cluster| {
        assert_eq!(read(cluster, ("prices", 0)), kept);
        run_tool(cluster, "check --topic prices");
    });
}

/// Checks the records of a tiered archive, and that tiering and the mirror continue.
fn check_tiered_topic_and_mirror(mut cluster: TestCluster) {
    let (events, orders) = (("events", 0), ("orders", 0));
    check_across_restart(&mut cluster, |cluster| {
        await_numbers(cluster, events, 40);
        await_numbers(cluster, orders, 30);
    });

    let mut source = TestCluster::prepare(&[(Role::Combined, Flavor::Milena)], &SETTINGS).unwrap();
    fs::rename(cluster.node(1).dir().with_file_name("source"), source.node(1).dir().join("data")).unwrap();
    source.launch_with(1, &[("CLUSTER_ID", "c291cmNlLW9mLW1pcnJvcg")]).unwrap();
    source.await_all();
    let alter = |entity: &str, config: &str| {
        run_tool(&cluster, &format!("kafka-configs --alter --entity-type {entity} --add-config {config}"));
    };
    alter("brokers --entity-default", &format!("mirror.old.bootstrap.servers={}", source.bootstrap()));
    append(&source, orders, 30..40);
    await_numbers(&cluster, orders, 40);

    append(&cluster, events, 40..50);
    alter("topics --entity-name events", "local.retention.ms=1");
    eventually("offloaded records", TIMEOUT, || {
        cluster.leader(events)?.local_start(events).ok()?.ok().filter(|start| *start == 50)
    });
    await_numbers(&cluster, events, 50);
}

/// Waits until a partition has the offsets below `end`, each with its number as the value.
fn await_numbers(cluster: &TestCluster, partition: (&str, i32), end: i64) {
    retry(&format!("read {end} records of {partition:?}"), async || {
        let records = read(cluster, partition);
        let expected: Vec<_> =
            (0..end).map(|offset| record(offset, None, &offset.to_string(), None)).collect();
        ensure!(records == expected, "{records:?}");
        Ok(())
    });
}

#[test]
fn tiered_topic_and_mirror_of_086d483_open_whole() {
    check_tiered_topic_and_mirror(open("086d483-tiered.tar.xz", &TIERING));
}

#[test]
fn tiered_topic_and_mirror_of_086d483_are_restored_from_their_bucket_alone() {
    check_tiered_topic_and_mirror(restore("086d483-tiered.tar.xz", &TIERING));
}

#[test]
fn tiered_topic_and_mirror_of_0_3_0_open_whole() {
    check_tiered_topic_and_mirror(open("0.3.0-tiered.tar.xz", &TIERING));
}

#[test]
fn tiered_topic_and_mirror_of_0_3_0_are_restored_from_their_bucket_alone() {
    check_tiered_topic_and_mirror(restore("0.3.0-tiered.tar.xz", &TIERING));
}
