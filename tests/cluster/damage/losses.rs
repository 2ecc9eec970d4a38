//! Damage that must neither stay hidden nor cost more records than it names.

use std::fs;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, ensure};
use milena_protocol::records::batches;
use milena_protocol::{ProducerEpoch, ProducerId};
use milena_tests::{TestCluster, eventually, request, transactional};

use super::{END, PARTITION, ROLLS, assert_reads, remove_segment, segment, stopped};
use crate::TIMEOUT;
use crate::backup::fixture::{self as backup, directory};
use crate::mirror::data::{append, await_committed, commit, create_topic};
use crate::recovery::run;
use crate::retried::retry;
use crate::tiered::fixture::{Tiered, recent};

const ACCEPT: &str = r#"milena check -b "$server" --topic orders --accept-loss --yes"#;

#[test]
fn new_coordinator_repairs_a_recent_block() {
    let settings = [
        ("offsets.topic.replication.factor", "3"),
        ("offsets.topic.num.partitions", "1"),
        ("log.scrub.bytes.per.second", "0"),
    ];
    let mut cluster = TestCluster::start(3, &settings).unwrap();
    create_topic(&cluster, PARTITION.0, &[]);
    (1..=5).for_each(|offset| commit(&cluster, offset));
    let partition =
        || cluster.node(1).metadata(&["__consumer_offsets"]).unwrap().topics.remove(0).partitions.remove(0);
    let replicas = eventually("all replicas in sync", TIMEOUT, || {
        Some(partition()).filter(|it| it.isr_nodes.len() == 3)
    })
    .replica_nodes;
    let path = cluster.node(replicas[1]).dir().join("data/__consumer_offsets-0/00000000000000000000.log");
    fs::File::options().write(true).open(path).unwrap().write_all_at(&[0; 60], 65).unwrap();
    cluster.stop(replicas[0]);
    await_committed(&cluster, 5);
    eventually("a repair", TIMEOUT, || {
        cluster.node(replicas[1]).lines().into_iter().find(|it| it.contains("repaired a damaged log"))
    });
}

#[test]
fn lost_commit_marker_hides_no_committed_record() {
    let settings =
        [("transaction.state.log.replication.factor", "1"), ("transaction.state.log.min.isr", "1")];
    let mut cluster = TestCluster::start(1, &settings).unwrap();
    create_topic(&cluster, PARTITION.0, &[]);
    let node = cluster.node(1);
    let producer = retry("begin a session", async || {
        node.send(4, &request::find_coordinator(1, "writer"))?;
        let response = node.send(4, &transactional::init("writer", 60_000))?;
        ensure!(response.error_code == 0, "{response:?}");
        Ok((ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch)))
    });
    for (sequences, commits) in [(0..5, true), (5..7, false)] {
        retry("add the partition", async || {
            let response = node.send(3, &transactional::add("writer", producer, PARTITION))?;
            ensure!(
                response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code == 0
            );
            Ok(())
        });
        for sequence in sequences {
            let response =
                node.send(9, &transactional::produce("writer", PARTITION.0, producer, sequence)).unwrap();
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        }
        assert_eq!(node.send(3, &transactional::end("writer", producer, commits)).unwrap().error_code, 0);
    }
    eventually("both markers", TIMEOUT, || (node.log_end(PARTITION).ok()? == Ok(9)).then_some(()));
    cluster.stop(1);
    let path = segment(cluster.node(1), 0);
    let marker_end: usize =
        batches(fs::read(&path).unwrap().into()).take(6).map(|it| it.unwrap().size_bytes()).sum();
    fs::File::options()
        .write(true)
        .open(path)
        .unwrap()
        .write_all_at(&[0xff; 8], marker_end as u64 - 8)
        .unwrap();
    cluster.restart(1).unwrap();
    run(cluster.node(1), ACCEPT, &[]).unwrap();
    let offsets = cluster.read_committed(PARTITION).unwrap().into_iter().map(|it| it.offset.0);
    assert_eq!(Vec::from_iter(offsets), [0, 1, 2, 3, 4]);
}

#[test]
fn only_replica_gets_its_first_segment_from_the_bucket() {
    let mut tiered = backup::start(directory(), 1, &[]);
    let id = tiered.create_with(PARTITION.0, 1, &[ROLLS]);
    tiered.append(PARTITION, 0..END.into(), recent);
    tiered.await_chunks(id, &[0, 10, 20, 30]);
    tiered.cluster.stop_all();
    remove_segment(&segment(tiered.cluster.node(1), 0));
    tiered.start_all();
    assert_reads(&tiered.cluster, 0..END);
}

#[test]
fn only_replica_without_a_bucket_names_its_removed_first_segment() {
    let mut cluster = stopped(1);
    remove_segment(&segment(cluster.node(1), 0));
    cluster.start_all().unwrap();
    assert_reads(&cluster, 10..END);
    eventually("a warning", TIMEOUT, || {
        cluster.node(1).lines().into_iter().find(|it| it.contains("the first segments were removed"))
    });
}

#[test]
fn one_command_gives_up_all_missing_segments() {
    let mut cluster = stopped(1);
    // After a kill, the start does not find the gaps. A consumer finds the first one, and the check the second.
    cluster.start_all().unwrap();
    cluster.kill(1);
    [10, 30].into_iter().for_each(|base| remove_segment(&segment(cluster.node(1), base)));
    cluster.start_all().unwrap();
    eventually("a failed repair", TIMEOUT, || {
        cluster.node(1).send(12, &request::fetch(PARTITION, 10, 1 << 20)).ok();
        cluster.node(1).lines().into_iter().find(|it| it.contains("cannot repair the log"))
    });
    run(cluster.node(1), ACCEPT, &[]).unwrap();
    assert_reads(&cluster, (0..10).chain(20..30).chain(40..END));
}

#[test]
fn check_passes_with_a_bucket_that_was_never_used() {
    let bucket = tempfile::tempdir().unwrap();
    let url = format!("file://{}", bucket.path().display());
    let cluster = TestCluster::start(1, &[("object.storage.url", &url), ("backup.enable", "false")]).unwrap();
    create_topic(&cluster, PARTITION.0, &[]);
    append(&cluster, PARTITION, 0..3);
    run(cluster.node(1), r#"milena check -b "$server""#, &[]).context("check").unwrap();
}

#[test]
fn no_replica_offloads_the_last_good_copy_of_a_chunk() {
    let mut tiered = Tiered::start(2, &[("log.scrub.bytes.per.second", "0")]);
    let id = tiered.create_with(PARTITION.0, 1, &[ROLLS, ("remote.storage.enable", "true")]);
    tiered.append(PARTITION, 0..END.into(), recent);
    let chunks = tiered.await_chunks(id, &[0, 10, 20, 30]);
    tiered.cluster.stop_all();
    backup::damage(&chunks[1].1, |_| 70);
    tiered.start_all();
    tiered.alter(PARTITION.0, &[("local.retention.bytes", "1")]);
    tiered.await_remote(PARTITION, 0..40);
    tiered.assert_reads(PARTITION, 0..END.into());
}
