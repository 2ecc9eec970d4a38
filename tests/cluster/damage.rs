//! Damaged segments and chunks: consumers get every record that has a good copy, and all copies become good again.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use milena_protocol::ErrorCode;
use milena_protocol::records::BatchBuilder;
use milena_tests::{Node, TestCluster, eventually, manual};

use crate::TIMEOUT;
use crate::backup::fixture::{self as backup, damage, directory, produce_request};
use crate::mirror::data::{append, await_committed, commit, create_topic, read, trim};
use crate::recovery::{await_output, run};
use crate::retried::retry;
use crate::tiered::fixture::{Tiered, recent};

mod losses;
mod metadata;
mod slow;

const PAGE: &str = "operations/damage.md";
const PARTITION: (&str, i32) = ("orders", 0);
/// An index of this size is always full, so each append rolls a segment.
const ROLLS: (&str, &str) = ("segment.index.bytes", "12");
const END: i32 = 50;

/// Returns a stopped cluster whose segments have ten records each. Its scrubber is off.
fn stopped(nodes: usize) -> TestCluster {
    let replicas = nodes.to_string();
    let settings = [
        ("default.replication.factor", &*replicas),
        ("offsets.topic.replication.factor", &*replicas),
        ("offsets.topic.num.partitions", "1"),
        ("log.index.size.max.bytes", ROLLS.1),
        ("log.retention.ms", "-1"),
        ("log.cleaner.backoff.ms", "3600000"),
        ("log.scrub.bytes.per.second", "0"),
    ];
    let mut cluster = TestCluster::start(nodes, &settings).unwrap();
    create_topic(&cluster, PARTITION.0, &[]);
    for base in (0..END).step_by(10) {
        append(&cluster, PARTITION, base..base + 10);
        commit(&cluster, base.into());
    }
    cluster.stop_all();
    cluster
}

pub(crate) fn segment(node: &Node, base: i32) -> PathBuf {
    node.dir().join(format!("data/orders-0/{base:020}.log"))
}

pub(crate) fn remove_segment(path: &Path) {
    ["log", "index", "timeindex"]
        .into_iter()
        .for_each(|it| fs::remove_file(path.with_extension(it)).unwrap());
}

/// Waits while the cleaner or a repair replaces segments, because their records are briefly in no `.log` file.
fn log_bytes(node: &Node) -> Vec<u8> {
    eventually("a log without a swap in progress", TIMEOUT, || {
        let paths: BTreeSet<_> =
            fs::read_dir(node.dir().join("data/orders-0")).unwrap().map(|it| it.unwrap().path()).collect();
        let with =
            |extension| paths.iter().filter(move |it| it.extension().is_some_and(|it| it == extension));
        let segments: Vec<_> = with("log").map(|it| fs::read(it).ok()).collect::<Option<_>>()?;
        with("swap").next().is_none().then(|| segments.concat())
    })
}

fn assert_reads(cluster: &TestCluster, numbers: impl Iterator<Item = i32>) {
    let values: Vec<_> =
        read(cluster, PARTITION).into_iter().map(|it| it.value.unwrap_or_default()).collect();
    assert_eq!(values, numbers.map(|it| it.to_string()).collect::<Vec<_>>());
}

fn await_log_bytes(cluster: &TestCluster, expected: &[u8]) {
    eventually("intact logs", TIMEOUT, || {
        cluster.nodes().iter().all(|it| log_bytes(it) == expected).then_some(())
    });
}

fn check(node: &Node) {
    let [check] = manual::blocks(PAGE, "Check logs now");
    await_output(node, &check, |_| Some(()));
}

#[test]
fn replicas_that_each_lack_another_segment_repair_each_other() {
    let mut cluster = stopped(3);
    let intact = log_bytes(cluster.node(1));
    remove_segment(&segment(cluster.node(1), 0));
    remove_segment(&segment(cluster.node(2), 20));
    fs::write(segment(cluster.node(3), 30), []).unwrap();
    cluster.start_all().unwrap();
    assert_reads(&cluster, 0..END);
    await_log_bytes(&cluster, &intact);
}

#[test]
fn consumer_passes_a_bad_block_and_a_check_repairs_the_followers() {
    let mut cluster = stopped(3);
    let intact = log_bytes(cluster.node(1));
    cluster.nodes().iter().for_each(|node| _ = damage(&segment(node, 10 * node.id()), |size| size - 2));
    cluster.start_all().unwrap();
    assert_reads(&cluster, 0..END);
    check(cluster.node(1));
    for node in cluster.nodes() {
        assert_eq!(log_bytes(node), intact);
        eventually("the metric", TIMEOUT, || {
            node.page("/metrics").ok().filter(|it| it.1.contains("milena_log_repairs_total 1\n"))
        });
    }
}

#[test]
fn coordinator_loads_its_log_after_the_repair() {
    let mut cluster = stopped(3);
    for node in cluster.nodes() {
        damage(&node.dir().join(format!("data/__consumer_offsets-0/{:020}.log", node.id())), |_| 16);
    }
    cluster.start_all().unwrap();
    await_committed(&cluster, 40);
}

#[test]
fn scrubber_restores_the_oldest_segments_of_a_running_broker() {
    let mut cluster = stopped(2);
    let intact = log_bytes(cluster.node(1));
    cluster.start_all().unwrap();
    [0, 10].into_iter().for_each(|base| remove_segment(&segment(cluster.node(1), base)));
    let [faster] = manual::blocks(PAGE, "The scrubber");
    await_output(cluster.node(1), &faster, |_| Some(()));
    await_log_bytes(&cluster, &intact);
}

#[test]
fn offsets_without_a_copy_are_named_and_block_consumers_until_their_loss_is_accepted() {
    let mut cluster = stopped(2);
    cluster.nodes().iter().for_each(|node| remove_segment(&segment(node, 20)));
    remove_segment(&segment(cluster.node(1), 30));
    cluster.start_all().unwrap();
    retry("see the lost offsets", async || {
        let error = run(cluster.node(1), r#"milena check -b "$server""#, &[])
            .err()
            .context("the check succeeds")?
            .to_string();
        ensure!(
            [1, 2]
                .iter()
                .all(|id| error.contains(&format!("broker {id}: offsets 20-29 have no usable copy"))),
            error
        );
        let read = cluster.leader(PARTITION).context("no leader")?.read(PARTITION)?;
        ensure!(matches!(read, Err(ErrorCode::KafkaStorageError)), "{read:?}");
        Ok(())
    });
    let [accept] = manual::blocks(PAGE, "Accept a loss");
    run(cluster.node(1), &format!("{} --yes", accept.trim()), &[]).unwrap();
    assert_reads(&cluster, (0..20).chain(30..END));
}

#[test]
fn follower_truncates_damaged_records_that_its_leader_lacks() {
    let mut cluster = stopped(3);
    // Only node 1 has the last two segments, and an unclean election discards them.
    for node in &cluster.nodes()[1..] {
        [30, 40].into_iter().for_each(|base| remove_segment(&segment(node, base)));
    }
    // This byte is the format of the batch, so a truncation cannot find the end of this segment.
    damage(&segment(cluster.node(1), 20), |_| 16);
    [2, 3].into_iter().for_each(|id| cluster.launch(id).unwrap());
    cluster.await_brokers(2, &[2, 3]);
    let elect = r#"kafka-leader-election --bootstrap-server "$server" --election-type unclean --topic orders --partition 0"#;
    await_output(cluster.node(2), elect, |_| cluster.leader(PARTITION));
    assert_eq!(append(&cluster, PARTITION, 100..110), 30);
    trim(&cluster, PARTITION.0, 30);
    cluster.launch(1).unwrap();
    let rest = fs::read(segment(cluster.node(2), 30)).unwrap();
    await_log_bytes(&cluster, &rest);
}

#[test]
fn only_replica_and_its_bucket_repair_each_other() {
    let mut tiered = backup::start(directory(), 1, &[]);
    let id = tiered.create_with(PARTITION.0, 1, &[ROLLS]);
    tiered.append(PARTITION, 0..END.into(), recent);
    let chunks = tiered.await_chunks(id, &[0, 10, 20, 30]);
    tiered.cluster.stop_all();
    damage(&chunks[1].1, |_| 70);
    remove_segment(&segment(tiered.cluster.node(1), 30));
    tiered.start_all();
    assert_reads(&tiered.cluster, 0..END);
    check(tiered.cluster.node(1));
    tiered.await_backup();
    tiered.lose_disks();
    tiered.start_all();
    assert_reads(&tiered.cluster, 0..END);
}

#[test]
fn loss_is_accepted_if_the_chunk_is_damaged_too() {
    let tiered = backup::start(directory(), 1, &[]);
    let id = tiered.create_with(PARTITION.0, 1, &[ROLLS]);
    tiered.append(PARTITION, 0..END.into(), recent);
    let chunks = tiered.await_chunks(id, &[0, 10, 20, 30]);
    for path in [&chunks[1].1, &segment(tiered.cluster.node(1), 10)] {
        damage(path, |_| 70);
    }
    let accept = r#"milena check -b "$server" --topic orders --accept-loss --yes"#;
    await_output(tiered.cluster.node(1), accept, |_| Some(()));
    assert_reads(&tiered.cluster, (0..10).chain(20..END));
}

/// Returns a backed-up broker with a compacted topic of five keys, whose second chunk is damaged.
fn with_damaged_chunk() -> Tiered {
    let tiered = backup::start(
        directory(),
        1,
        &[("log.cleaner.backoff.ms", "3600000"), ("log.scrub.bytes.per.second", "0")],
    );
    let id = tiered.create_with(PARTITION.0, 1, &[ROLLS, ("cleanup.policy", "compact")]);
    let produce = |number: i32| {
        let number = number.to_string();
        let request = produce_request(PARTITION, BatchBuilder::default(), &number, Some(&number));
        let response =
            eventually("a leader", TIMEOUT, || tiered.cluster.leader(PARTITION)).send(9, &request).unwrap();
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    };
    (0..4).for_each(produce);
    damage(&tiered.await_chunks(id, &[0, 1, 2])[1].1, |_| 65);
    // The journal of this record refers to the chunks.
    produce(4);
    tiered
}

#[test]
fn check_replaces_a_damaged_chunk_of_a_compacted_topic() {
    let mut tiered = with_damaged_chunk();
    check(tiered.cluster.node(1));
    retry("verify the backup", async || backup::backup_tool(&tiered.storage, &["verify"]));
    tiered.await_backup();
    tiered.lose_disks();
    tiered.start_all();
    assert_reads(&tiered.cluster, 0..5);
}

#[test]
fn partial_restore_skips_a_damaged_chunk() {
    let mut tiered = with_damaged_chunk();
    tiered.await_backup();
    tiered.lose_disks();
    tiered.cluster.configure(1, &[("restore.partial", "true")]).unwrap();
    tiered.start_all();
    assert_reads(&tiered.cluster, [0, 2, 3, 4].into_iter());
    assert!(tiered.cluster.node(1).lines().iter().any(|it| it.contains("skips damaged records")));
}

#[test]
fn replica_that_was_down_for_the_delete_retention_gets_the_tombstone() {
    let settings = [("default.replication.factor", "3"), ("log.cleaner.backoff.ms", "50")];
    let mut cluster = TestCluster::start(3, &settings).unwrap();
    let configs = [
        ROLLS,
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "0"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    create_topic(&cluster, PARTITION.0, &configs);
    let produce = |cluster: &TestCluster, key: &str, value| {
        retry("produce", async || {
            let request = produce_request(PARTITION, BatchBuilder::default(), key, value);
            let response = cluster.leader(PARTITION).context("no leader")?.send(9, &request)?;
            ensure!(response.responses[0].partition_responses[0].error_code == 0, "{response:?}");
            Ok(())
        });
    };
    let has_key = |node: &Node| String::from_utf8_lossy(&log_bytes(node)).contains("deleted key");
    let clean_until = |cluster: &TestCluster, is_done: &dyn Fn(&Node) -> bool| {
        eventually("cleanings", TIMEOUT, || {
            produce(cluster, "other", Some("value"));
            cluster.nodes().iter().all(is_done).then_some(())
        });
    };
    produce(&cluster, "deleted key", Some("value"));
    clean_until(&cluster, &has_key);
    cluster.stop(3);
    produce(&cluster, "deleted key", None);
    let cleanings = |node: &Node| node.lines().iter().filter(|it| it.contains("log compacted")).count();
    let before = cleanings(cluster.node(1)).max(cleanings(cluster.node(2)));
    clean_until(&cluster, &|node| node.id() == 3 || cleanings(node) > before + 4);
    assert!(has_key(cluster.node(1)) && has_key(cluster.node(2)), "the tombstone is gone");
    cluster.launch(3).unwrap();
    clean_until(&cluster, &|node| !has_key(node));
}
