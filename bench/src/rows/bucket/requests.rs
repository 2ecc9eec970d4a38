//! The requests to brokers with which the rows of object storage observe a cluster.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::thread;
use std::time::Instant;

use anyhow::{Context, anyhow, ensure};
use milena_protocol::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use milena_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::{FindCoordinatorRequest, ListOffsetsRequest};
use milena_tests::{Node, frame};
use serde_json::Value;

use super::{REPLICATED, poll};
use crate::cluster::{Cluster, SpreadTopic, WAIT_TIMEOUT};
use crate::frames::{FetchFrame, ProduceFrame, Shape};

/// Special timestamps of ListOffsets.
pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST_LOCAL: i64 = -4;
const GROUP: &str = "readers";
/// The consumers' default of `max.partition.fetch.bytes`.
const FETCH_BYTES_MAX: i32 = 1 << 20;

/// Waits until each partition has a leader, and returns its offset for `timestamp`.
pub(super) fn offsets(cluster: &Cluster, topic: &SpreadTopic, timestamp: i64) -> anyhow::Result<Vec<i64>> {
    let partitions = topic.indexes().map(|partition_index| ListOffsetsPartition {
        partition_index,
        timestamp,
        ..Default::default()
    });
    let topics =
        vec![ListOffsetsTopic { name: topic.name.as_str().into(), partitions: partitions.collect() }];
    let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
    poll("the offsets of all partitions", || {
        let mut found = BTreeMap::<i32, i64>::new();
        for node in cluster.nodes() {
            let partitions = node.send(8, &request).ok()?.topics.pop()?.partitions;
            let led = partitions.iter().filter(|partition| partition.error_code == 0);
            found.extend(led.map(|partition| (partition.partition_index, partition.offset)));
        }
        (found.len() == topic.numbers.len()).then(|| found.into_values().collect())
    })
}

/// Sends a small record to each partition until all accept it.
pub(super) fn write_to_all(cluster: &Cluster, topic: &SpreadTopic) -> anyhow::Result<()> {
    let count = topic.numbers.len();
    let shape = Shape { record_bytes: 10, batches: count, keyed: true, ..REPLICATED };
    let request = ProduceFrame::new(&topic.name, 0, count, &shape)?;
    poll("a write to every partition", || {
        let mut streams = Vec::new();
        for node in cluster.nodes() {
            let mut stream = frame::connect(&node.bootstrap()).ok()?;
            stream.write_all(&request.bytes).ok()?;
            streams.push(stream);
        }
        let accepted =
            streams.iter_mut().map(|stream| ProduceFrame::accepted(frame::read_frame(stream).ok()?).ok());
        (accepted.sum::<Option<usize>>()? == count).then_some(())
    })
}

/// Reads partition `n` from offset 0 to at least `ends[n]`, all partitions at the same time.
pub(super) fn read(cluster: &Cluster, topic: &SpreadTopic, ends: &[i64]) -> anyhow::Result<()> {
    thread::scope(|scope| {
        let mut readers = Vec::new();
        for (index, &end) in topic.indexes().zip(ends) {
            let address = cluster.address(topic.leader(index));
            let request = FetchFrame::new(&topic.name, index as usize, FETCH_BYTES_MAX)?;
            readers.push(scope.spawn(move || read_partition(address, request, end)));
        }
        readers.into_iter().try_for_each(|reader| reader.join().map_err(|_| anyhow!("a reader panicked"))?)
    })
}

fn read_partition(address: &str, mut request: FetchFrame, end: i64) -> anyhow::Result<()> {
    let (mut stream, mut offset, started) = (frame::connect(address)?, 0, Instant::now());
    while offset < end {
        ensure!(started.elapsed() < WAIT_TIMEOUT, "a reader reached only offset {offset} of {end}");
        request.set_offset(offset);
        stream.write_all(&request.bytes)?;
        let response = frame::read_frame(&mut stream)?;
        offset = request.read(&response)?.next.unwrap_or(offset);
    }
    Ok(())
}

/// Joins the group, and waits until `member` is assigned all partitions of the topic.
pub(super) fn join(cluster: &Cluster, topic: &SpreadTopic, member: &str) -> anyhow::Result<()> {
    let find = FindCoordinatorRequest { key: GROUP.into(), ..Default::default() };
    let heartbeat = ConsumerGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: member.into(),
        rebalance_timeout_ms: 300_000,
        subscribed_topic_names: Some(vec![topic.name.as_str().into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    poll("the assignment of a group member", || {
        let found = cluster.node(1).send(3, &find).ok().filter(|found| found.error_code == 0)?;
        let assignment = cluster.node(found.node_id).send(1, &heartbeat).ok()?.assignment?;
        (assignment.topic_partitions.first()?.partitions.len() == topic.numbers.len()).then_some(())
    })
}

pub(super) fn backup_status(node: &Node) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&page(node, "/backup")?)?)
}

/// Returns the highest backup lag that a node reports.
pub(super) fn lag_seconds(cluster: &Cluster) -> anyhow::Result<f64> {
    cluster.nodes().iter().try_fold(0.0_f64, |highest, node| {
        let status = backup_status(node)?;
        Ok(highest.max(status["lagSeconds"].as_f64().context("the node reports no lag")?))
    })
}

/// Returns the sum of the given series over all nodes.
pub(super) fn metrics_sum(cluster: &Cluster, series: &[&str]) -> anyhow::Result<f64> {
    let mut sum = 0.0;
    for node in cluster.nodes() {
        let metrics = page(node, "/metrics")?;
        for &name in series {
            let value = metrics.lines().find_map(|line| line.strip_prefix(name));
            sum += value.with_context(|| format!("find {name}"))?.trim().parse::<f64>()?;
        }
    }
    Ok(sum)
}

fn page(node: &Node, path: &str) -> anyhow::Result<String> {
    let (status, body) = node.page(path)?;
    ensure!(status == 200, "{path} has the status {status}");
    Ok(body)
}
