//! Inspects the metadata directories of a quorum: the offsets of each node, and whether snapshots and logs agree.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use milena_core::metadata::{MetadataImage, MetadataLoader};
use milena_protocol::Offset;
use milena_protocol::messages::DescribeQuorumRequest;
use milena_protocol::messages::describe_quorum::{
    RequestPartitionData, RequestTopicData, ResponsePartitionData,
};
use milena_protocol::messages::metadata_records::MetadataRecord;
use milena_protocol::records::{RecordBatch, batches};
use milena_tests::cluster::TestCluster;
use milena_tests::eventually;

use crate::{BROKERS, TIMEOUT};

fn metadata_dir(cluster: &TestCluster, id: i32) -> PathBuf {
    cluster.node(id).dir().join("data").join("__cluster_metadata-0")
}

/// Returns the files whose names end with `suffix`, keyed by the offset in the name.
fn files(cluster: &TestCluster, id: i32, suffix: &str) -> BTreeMap<i64, PathBuf> {
    let entries = fs::read_dir(metadata_dir(cluster, id)).unwrap().flatten().map(|entry| entry.path());
    let numbered = entries.filter_map(|path| {
        let name = path.file_name()?.to_str()?.to_owned();
        let stem = name.strip_suffix(suffix)?;
        Some((stem.split('-').next()?.parse().ok()?, path))
    });
    numbered.collect()
}

/// Returns the end offset of the node's newest snapshot.
pub(crate) fn newest_snapshot(cluster: &TestCluster, id: i32) -> i64 {
    files(cluster, id, ".checkpoint").keys().next_back().copied().unwrap_or(0)
}

/// Waits until the log of `leader` starts after `offset`, so that a follower at `offset` must fetch a snapshot.
pub(crate) fn await_log_start_beyond(cluster: &TestCluster, leader: i32, offset: i64) {
    eventually("a higher log start offset", TIMEOUT, || {
        let oldest = files(cluster, leader, ".checkpoint").keys().next().copied().unwrap_or(0);
        (oldest > offset).then_some(())
    });
}

fn quorum(cluster: &TestCluster) -> Option<ResponsePartitionData> {
    let partitions = vec![RequestPartitionData { partition_index: 0 }];
    let topics = vec![RequestTopicData { topic_name: "__cluster_metadata".into(), partitions }];
    let response = cluster.node(BROKERS[1]).send(2, &DescribeQuorumRequest { topics }).ok()?;
    response.topics.into_iter().next()?.partitions.into_iter().next().filter(|led| led.error_code == 0)
}

/// Waits until voter `id` reaches the high watermark from the time of the call.
pub(crate) fn await_caught_up(cluster: &TestCluster, _leader: i32, id: i32) {
    let high_watermark = eventually("the state of the quorum", TIMEOUT, || quorum(cluster)).high_watermark;
    eventually(&format!("node {id} at offset {high_watermark}"), TIMEOUT, || {
        let state = quorum(cluster)?;
        let voter = state.current_voters.iter().find(|voter| voter.replica_id == id)?;
        (voter.log_end_offset >= high_watermark).then_some(())
    });
}

/// Returns the leader epochs of the batches in the log of node 1.
pub(crate) fn leader_epochs(cluster: &TestCluster) -> BTreeSet<i32> {
    log_batches(cluster, 1).iter().map(|batch| batch.header().leader_epoch.0).collect()
}

fn log_batches(cluster: &TestCluster, id: i32) -> Vec<RecordBatch> {
    let segments = files(cluster, id, ".log").into_values();
    segments.flat_map(|path| batches(Bytes::from(fs::read(path).unwrap())).map_while(Result::ok)).collect()
}

fn records(batch: &RecordBatch) -> Vec<MetadataRecord> {
    if batch.header().attributes.is_control() {
        return Vec::new();
    }
    let decode = |record: Result<milena_protocol::records::Record, _>| {
        MetadataRecord::from_bytes(record.unwrap().value.unwrap()).unwrap()
    };
    batch.records().unwrap().map(decode).collect()
}

/// Loads the snapshot at `path`, which covers all records below `offset`.
fn load(path: &PathBuf, offset: i64) -> MetadataLoader {
    let mut loader = MetadataLoader::default();
    for batch in batches(Bytes::from(fs::read(path).unwrap())) {
        for record in records(&batch.unwrap()) {
            loader.replay(Offset((offset - 1).max(0)), &record).unwrap();
        }
    }
    loader.skip_to(Offset(offset));
    loader
}

/// Replays a node's log from its oldest usable snapshot and returns the images at `offsets`. A node that is killed while
/// it trims its log can leave a snapshot from before the log start. Such a snapshot is skipped, because a gap follows it.
fn images(cluster: &TestCluster, id: i32, offsets: &BTreeSet<i64>) -> BTreeMap<i64, MetadataImage> {
    let snapshots = files(cluster, id, ".checkpoint");
    let batches = log_batches(cluster, id);
    let first = batches.first().map_or(0, |batch| batch.header().base_offset.0);
    let Some((start, oldest)) = snapshots.range(first..).next() else { return BTreeMap::new() };
    let mut loader = load(oldest, *start);
    let mut found = BTreeMap::new();
    for batch in batches {
        let header = batch.header();
        if header.base_offset.0 < *start {
            continue;
        }
        let next = loader.current().next_offset();
        assert_eq!(header.base_offset, next, "the log of node {id} has a gap");
        for (offset, record) in (header.base_offset.0..).map(Offset).zip(records(&batch)) {
            loader.replay(offset, &record).unwrap();
        }
        loader.skip_to(header.next_offset());
        if offsets.contains(&header.next_offset().0) {
            found.insert(header.next_offset().0, loader.current().clone());
        }
    }
    found
}

/// Compares every snapshot with the images replayed from the other nodes' logs, and compares the logs with each other.
pub(crate) fn compare(cluster: &TestCluster, ids: &[i32]) {
    let snapshots: Vec<_> = ids.iter().map(|id| files(cluster, *id, ".checkpoint")).collect();
    let offsets = snapshots.iter().flat_map(|files| files.keys().copied()).collect();
    let logs: Vec<_> = ids.iter().map(|id| images(cluster, *id, &offsets)).collect();
    let mut compared = 0;
    for (writer, files) in ids.iter().zip(&snapshots) {
        for (offset, path) in files {
            let written = load(path, *offset);
            for (reader, images) in ids.iter().zip(&logs).filter(|(reader, _)| *reader != writer) {
                let Some(replayed) = images.get(offset) else { continue };
                assert_same(
                    written.current(),
                    replayed,
                    &format!("{writer} wrote {offset}, {reader} replayed it"),
                );
                compared += 1;
            }
        }
    }
    assert!(compared > 0, "no snapshot offset is covered by the log of another node");
    eprintln!("{compared} images compared, record by record");
    let mut bytes: BTreeMap<i64, (i32, Bytes)> = BTreeMap::new();
    for id in ids {
        for batch in log_batches(cluster, *id) {
            let base = batch.header().base_offset.0;
            let (other, known) = bytes.entry(base).or_insert_with(|| (*id, batch.bytes().clone()));
            assert_eq!(known, batch.bytes(), "nodes {other} and {id} differ at offset {base}");
        }
    }
}

/// Sorts features and listeners, because Apache Kafka orders them differently.
fn normalize(mut record: MetadataRecord) -> MetadataRecord {
    match &mut record {
        MetadataRecord::RegisterControllerRecord(record) => {
            record.features.sort_by(|one, other| one.name.cmp(&other.name));
            record.end_points.sort_by(|one, other| one.name.cmp(&other.name));
        }
        MetadataRecord::RegisterBrokerRecord(record) => {
            record.features.sort_by(|one, other| one.name.cmp(&other.name));
            record.end_points.sort_by(|one, other| one.name.cmp(&other.name));
        }
        _ => {}
    }
    record
}

fn assert_same(written: &MetadataImage, replayed: &MetadataImage, what: &str) {
    let records = |image: &MetadataImage| image.to_records().into_iter().map(normalize).collect::<Vec<_>>();
    let (written, replayed) = (records(written), records(replayed));
    for (one, other) in written.iter().zip(&replayed) {
        assert_eq!(one, other, "{what}");
    }
    assert_eq!(written.len(), replayed.len(), "{what}");
}
