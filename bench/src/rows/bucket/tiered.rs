//! Tiered topics: reads from the bucket, memory with more data, and the bytes that a new replica copies.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, ensure};
use milena_protocol::messages::AlterPartitionReassignmentsRequest;
use milena_protocol::messages::alter_partition_reassignments::{ReassignablePartition, ReassignableTopic};
use milena_tests::object_storage::{Operation, S3Request};

use super::requests::{EARLIEST_LOCAL, LATEST, metrics_sum, offsets, read};
use super::{
    Bucket, CLOSED_LOOP, MB, PEAK_MEMORY, create_small_topic, kill, peak_mib, poll, record, record_requests,
};
use crate::cluster::{Cluster, SpreadTopic};
use crate::load::produce::Produce;
use crate::report::{ABSENT, Goal, Measure};
use crate::rows::cluster::cpu_seconds;
use crate::rows::{Bench, GIB};

const SETTINGS: &str = "remote.log.storage.system.enable=true\nremote.log.manager.task.interval.ms=3000\n\
    log.segment.delete.delay.ms=0\n";
const TIERED: (&str, &str) = ("remote.storage.enable", "true");
/// 0.2 GB.
const UNIT_REQUESTS: u64 = CLOSED_LOOP.requests / 5;
const SEGMENT_BYTES: u64 = 8 << 20;
const LOCAL_BYTES: u64 = 2 * SEGMENT_BYTES;
const COLD: [Measure; 2] =
    [("MB/s", Goal::AtLeastTimesFloor(0.8)), ("CPU s of the brokers per GiB", Goal::None)];
/// These show whether the brokers or the S3 server limit a cold read.
const DOWNLOADS: [Measure; 5] = [
    ("MB/s of the download before it", Goal::None),
    ("MB/s of the download after it", Goal::None),
    ("MB/s of a download of the same ranges", Goal::None),
    ("GET requests for chunks", Goal::None),
    ("bytes downloaded per byte read", Goal::None),
];
const REPLICA: [Measure; 2] = [("MB copied", Goal::AtMostTimesFloor(1.1)), ("s until in sync", Goal::None)];
const COPIED_SERIES: [&str; 2] =
    ["milena_sent_bytes_total", "milena_object_storage_bytes_total{operation=\"get\"}"];

pub(in crate::rows) fn cold_read(bench: &mut Bench) -> anyhow::Result<()> {
    let bucket = Bucket::seaweed()?;
    let cluster = bucket.start_cluster(&bench.data, SETTINGS)?;
    let (topic, ends) = create_offloaded(&cluster, 1)?;
    read(&cluster, &topic, &ends)?;
    let small_peak = peak_mib(&cluster)?;

    bucket.await_idle()?;
    let (topic, ends) = create_offloaded(&cluster, 10)?;
    let mut chunks = bucket.await_idle()?;
    chunks.retain(|request| request.operation == Operation::Put && request.target.contains("/chunks/"));
    chunks.sort();
    chunks.dedup();
    rustix::fs::sync();
    let first_download = download(&bucket, &chunks)?;
    bucket.proxy.take_requests();
    let (cpu, started) = (cpu_seconds(&cluster)?, Instant::now());
    read(&cluster, &topic, &ends)?;
    let (seconds, cpu) = (started.elapsed().as_secs_f64(), cpu_seconds(&cluster)? - cpu);
    let requests = bucket.proxy.take_requests();
    let second_download = download(&bucket, &chunks)?;
    let floor = first_download.max(second_download);
    let mut gets = requests.clone();
    gets.retain(|request| request.operation == Operation::Get && request.target.contains("/chunks/"));
    let replayed = download(&bucket, &gets)?;

    let bytes = ends.iter().sum::<i64>() as f64 * CLOSED_LOOP.shape.record_bytes as f64;
    let values = [bytes / MB / seconds, cpu / (bytes / GIB)];
    record(bench, "cold read of 2 GB (floor: parallel download)", &COLD, values, [floor, ABSENT]);
    let values = [first_download, second_download, replayed, gets.len() as f64, total_bytes(&gets)? / bytes];
    record(bench, "cold read of 2 GB", &DOWNLOADS, values, [ABSENT; 5]);
    record_requests(bench, "cold read of 2 GB", &requests);
    let label = "upload and cold read, 10x data (floor: 1x)";
    record(bench, label, &[PEAK_MEMORY], [peak_mib(&cluster)?], [small_peak]);
    kill(bench, cluster)
}

/// Creates a topic whose leaders have all records only in the bucket. Returns it with its end offsets.
fn create_offloaded(cluster: &Cluster, units: u64) -> anyhow::Result<(SpreadTopic, Vec<i64>)> {
    let topic =
        create_small_topic(cluster, &format!("cold-{units}"), &[TIERED, ("local.retention.ms", "1")])?;
    write(cluster, &topic, units)?;
    let ends = offsets(cluster, &topic, LATEST)?;
    poll("the deletion of all local records", || {
        offsets(cluster, &topic, EARLIEST_LOCAL).ok().filter(|starts| *starts == ends)
    })?;
    Ok((topic, ends))
}

fn write(cluster: &Cluster, topic: &SpreadTopic, units: u64) -> anyhow::Result<()> {
    let load = Produce { requests: units * UNIT_REQUESTS, ..CLOSED_LOOP };
    load.run(&cluster.addresses(), &topic.name).map(drop)
}

/// Downloads the objects or ranges of `requests` through the proxy, and returns the MB/s.
fn download(bucket: &Bucket, requests: &[S3Request]) -> anyhow::Result<f64> {
    let settings: BTreeMap<&str, &str> =
        bucket.storage.keys().into_iter().chain(bucket.storage.variables()).collect();
    let mut curl = Command::new("curl");
    curl.args(["--disable", "--no-progress-meter", "--fail-early"]);
    curl.args(["--parallel", "--parallel-immediate", "--parallel-max", "16"]);
    for (index, request) in requests.iter().enumerate() {
        curl.args((index > 0).then_some("--next"));
        curl.args(["--fail", "--noproxy", "*", "--max-time", "60"]);
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        curl.arg("--aws-sigv4").arg(format!("aws:amz:{}:s3", settings["object.storage.region"]));
        curl.arg("--user").arg([settings["AWS_ACCESS_KEY_ID"], settings["AWS_SECRET_ACCESS_KEY"]].join(":"));
        if let Some(range) = byte_range(request) {
            curl.args(["--range", range]);
        }
        curl.arg(format!("http://127.0.0.1:{}{}", bucket.proxy.port(), request.target));
    }
    let started = Instant::now();
    let status = curl.stdout(Stdio::null()).status().context("start curl")?;
    ensure!(status.success(), "curl ended with {status}");
    Ok(total_bytes(requests)? / MB / started.elapsed().as_secs_f64())
}

/// Returns the size of the bodies and ranges of `requests`.
fn total_bytes(requests: &[S3Request]) -> anyhow::Result<f64> {
    let mut total = 0_u64;
    for request in requests {
        total += match byte_range(request).and_then(|range| range.split_once('-')) {
            Some((first, last)) => last.parse::<u64>()? + 1 - first.parse::<u64>()?,
            None => request.body_bytes,
        };
    }
    Ok(total as f64)
}

fn byte_range(request: &S3Request) -> Option<&str> {
    request.range.as_deref()?.strip_prefix("bytes=")
}

pub(in crate::rows) fn new_replica(bench: &mut Bench) -> anyhow::Result<()> {
    let bucket = Bucket::seaweed()?;
    let cluster = bucket.start_cluster(&bench.data, SETTINGS)?;
    let (segment, local) = (SEGMENT_BYTES.to_string(), LOCAL_BYTES.to_string());
    let configs = [TIERED, ("segment.bytes", segment.as_str()), ("local.retention.bytes", local.as_str())];
    let topic = create_small_topic(&cluster, "copied", &configs)?;
    set_replicas(&cluster, &topic, 2)?;
    write(&cluster, &topic, 4)?;
    bucket.await_idle()?;
    let tail = poll("the local retention", || {
        let sizes = topic.indexes().map(|index| local_bytes(&cluster, &topic, index));
        sizes.map(|size| size.filter(|size| *size < LOCAL_BYTES + SEGMENT_BYTES)).sum::<Option<u64>>()
    })?;

    bucket.proxy.take_requests();
    let (before, started) = (metrics_sum(&cluster, &COPIED_SERIES)?, Instant::now());
    set_replicas(&cluster, &topic, 3)?;
    let (seconds, copied) =
        (started.elapsed().as_secs_f64(), metrics_sum(&cluster, &COPIED_SERIES)? - before);
    let label = "new replicas of 800 MB";
    record(
        bench,
        &format!("{label} (floor: local tail)"),
        &REPLICA,
        [copied / MB, seconds],
        [tail as f64 / MB, ABSENT],
    );
    record_requests(bench, label, &bucket.proxy.take_requests());
    kill(bench, cluster)
}

/// Returns the size of the leader's segments, or `None` if one is deleted meanwhile.
fn local_bytes(cluster: &Cluster, topic: &SpreadTopic, index: i32) -> Option<u64> {
    let directory = cluster.node(topic.leader(index)).dir().join(format!("data/{}-{index}", topic.name));
    let mut bytes = 0;
    for entry in fs::read_dir(directory).ok()? {
        let path = entry.ok()?.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            bytes += path.metadata().ok()?.len();
        }
    }
    Some(bytes)
}

/// Gives each partition `count` replicas with the same leader, and waits until they are in sync.
fn set_replicas(cluster: &Cluster, topic: &SpreadTopic, count: usize) -> anyhow::Result<()> {
    let partitions = topic.indexes().map(|partition_index| ReassignablePartition {
        partition_index,
        replicas: Some((partition_index..).take(count).map(|index| topic.leader(index)).collect()),
    });
    let topics =
        vec![ReassignableTopic { name: topic.name.as_str().into(), partitions: partitions.collect() }];
    let request = AlterPartitionReassignmentsRequest { timeout_ms: 60_000, topics, ..Default::default() };
    let response = cluster.node(1).send(0, &request)?;
    for node in cluster.nodes() {
        poll("the new replicas", || {
            node.reports_all(&topic.name, |it| it.isr_nodes.len() == count).then_some(())
        })
        .with_context(|| format!("after {response:?}"))?;
    }
    topic.await_served(cluster)
}
