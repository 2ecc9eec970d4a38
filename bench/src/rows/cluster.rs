//! Three brokers: the cost of replication and the resource usage while idle.
//!
//! This row stops the single brokers first and runs one cluster at a time, because three idle JVMs would disturb
//! the other measurement.

use std::net::TcpStream;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use milena_protocol::messages::CreateTopicsRequest;
use milena_protocol::messages::create_topics::CreatableTopic;
use milena_protocol::messages::metadata::MetadataResponsePartition;
use milena_tests::frame;

use super::{Bench, GIB};
use crate::cluster::{Cluster, NODES, wait_for};
use crate::frames::Shape;
use crate::load::Totals;
use crate::load::open_loop::{Latency, OpenLoop};
use crate::load::produce::Produce;
use crate::report::Goal;
use crate::server::touch_memory;
use crate::usage;

const PARTITIONS: usize = 12;
const REPLICATED: Shape = Shape { acks: -1, ..Shape::ONE_KILOBYTE };
/// Batches of 64 KiB, 512 MiB in total. The warm-up sends a third of that.
const LOAD: Produce = Produce {
    shape: Shape { batch_records: 63, ..REPLICATED },
    partitions: PARTITIONS,
    connections: PARTITIONS,
    in_flight: 4,
    requests: 1 << 13,
    checked: true,
};
/// Bytes that the warm-up and the load write to all replicas.
const TOUCHED: u64 = 2200 << 20;
const WARM_UP: Produce = Produce { requests: LOAD.requests / 3, ..LOAD };
/// 5,000 records per second, ten per request.
const OPEN_LOOP: OpenLoop = OpenLoop {
    shape: Shape { batch_records: 10, ..REPLICATED },
    partitions: PARTITIONS,
    connections: PARTITIONS,
    requests_per_second: 500,
    duration: Duration::from_secs(40),
    warm_up: Duration::from_secs(10),
    checked: true,
};
const MANY: usize = 1000;
const SETTLE: Duration = Duration::from_secs(8);
const IDLE: Duration = Duration::from_secs(20);
const THIRD: f64 = 1.0 / 3.0;

/// The measurements of one peer. Per-broker values are the maximum over its brokers.
struct Figures {
    started_s: f64,
    idle_mib: f64,
    records_per_second: f64,
    cpu_seconds_per_gib: f64,
    latency: Latency,
    loaded_mib: f64,
    created_s: f64,
    known_s: f64,
    descriptors: f64,
    idle_percent: f64,
}

pub(super) fn three_brokers(bench: &mut Bench) -> anyhow::Result<()> {
    bench.stop_brokers();
    // Creating files is several times slower right after deleting files, so delete all cluster directories at the end.
    let mut ended = Vec::new();
    let mut results = Vec::new();
    for peer in bench.peers() {
        let cluster = Cluster::start(peer, &bench.data, None)?;
        results.push((peer, measure(&cluster, &bench.data)?));
        ended.push(cluster.end());
    }
    type Selector = fn(&Figures) -> f64;
    let rows: [(&str, Selector, Goal); 12] = [
        ("first start until ready, s", |it| it.started_s, Goal::AtMost(1.0)),
        ("resident memory of each, idle, MiB", |it| it.idle_mib, Goal::AtMost(25.0)),
        ("produce 1 KB, acks=all: records/s", |it| it.records_per_second, Goal::AtLeastTimesKafka(3.0)),
        ("produce 1 KB, acks=all: CPU s of all per GiB", |it| it.cpu_seconds_per_gib, Goal::AtMost(6.0)),
        ("produce 5k/s of 1 KB, acks=all: p50 ms", |it| it.latency.p50, Goal::AtMostTimesKafka(THIRD)),
        ("produce 5k/s of 1 KB, acks=all: p99 ms", |it| it.latency.p99, Goal::AtMostTimesKafka(THIRD)),
        ("produce 5k/s of 1 KB, acks=all: p99.9 ms", |it| it.latency.p999, Goal::AtMostTimesKafka(THIRD)),
        ("resident memory of each after it, MiB", |it| it.loaded_mib, Goal::AtMost(100.0)),
        ("1,000 partitions x 3 created by a warm client, s", |it| it.created_s, Goal::AtMost(0.3)),
        ("the same until every broker reports their leaders, s", |it| it.known_s, Goal::None),
        ("descriptors of each with them", |it| it.descriptors, Goal::AtMost(200.0)),
        ("processor time of each with them, idle, %", |it| it.idle_percent, Goal::AtMost(1.0)),
    ];
    for (label, it, goal) in rows {
        bench.record(&format!("three brokers: {label}"), &results, None, it, goal);
    }
    Ok(())
}

fn measure(cluster: &Cluster, data: &Path) -> anyhow::Result<Figures> {
    thread::sleep(SETTLE);
    let idle_mib = resident_mib(cluster)?;
    let (records_per_second, cpu_seconds_per_gib) = produce(cluster, data)?;
    let latency = OPEN_LOOP.run(&replicated(cluster, "paced")?, "paced")?;
    let loaded_mib = resident_mib(cluster)?;
    let mut admin = frame::connect(&cluster.nodes[0].address)?;
    create(&mut admin, "warm-up", 1)?;
    let started = Instant::now();
    create(&mut admin, "many", MANY)?;
    let created_s = started.elapsed().as_secs_f64();
    await_leaders(cluster, "many", MANY)?;
    let known_s = started.elapsed().as_secs_f64();
    thread::sleep(SETTLE);
    let descriptors = max_over_brokers(cluster, usage::descriptors)?;
    let idle_percent = idle_percent(cluster, IDLE)?;
    let started_s = cluster.started_in.as_secs_f64();
    Ok(Figures {
        started_s,
        idle_mib,
        records_per_second,
        cpu_seconds_per_gib,
        latency,
        loaded_mib,
        created_s,
        known_s,
        descriptors,
        idle_percent,
    })
}

fn create(admin: &mut TcpStream, name: &str, partitions: usize) -> anyhow::Result<()> {
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: partitions as i32,
        replication_factor: NODES as i16,
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 60_000, validate_only: false };
    let response = frame::exchange(admin, 7, &request)?;
    ensure!(response.topics.iter().all(|topic| topic.error_code == 0), "{name} was rejected: {response:?}");
    Ok(())
}

fn await_leaders(cluster: &Cluster, topic: &str, count: usize) -> anyhow::Result<()> {
    let is_led = |partition: &MetadataResponsePartition| partition.leader_id > 0;
    cluster.nodes.iter().try_for_each(|node| {
        wait_for("leaders of a new topic", || {
            let partitions = node.partitions(topic)?;
            (partitions.len() == count && partitions.iter().all(is_led)).then_some(())
        })
    })
}

/// Creates a topic with evenly spread leaders and returns the broker addresses. Broker `n % NODES` leads partition `n`.
fn replicated<'a>(cluster: &'a Cluster, topic: &str) -> anyhow::Result<Vec<&'a str>> {
    cluster.create_topic(topic, PARTITIONS)?;
    cluster.lead(topic, |partition| partition % NODES + 1)?;
    Ok(cluster.addresses())
}

/// Returns the records per second, and the CPU seconds of all brokers per GiB.
fn produce(cluster: &Cluster, data: &Path) -> anyhow::Result<(f64, f64)> {
    let addresses = replicated(cluster, "produced")?;
    touch_memory(data, TOUCHED)?;
    WARM_UP.run(&addresses, "produced")?;
    rustix::fs::sync();
    let (cpu, started) = (cpu_seconds(cluster)?, Instant::now());
    let Totals { records, bytes, .. } = LOAD.run(&addresses, "produced")?;
    let seconds = started.elapsed().as_secs_f64();
    let cpu = cpu_seconds(cluster)? - cpu;
    Ok((records as f64 / seconds, cpu / (bytes as f64 / GIB)))
}

pub(super) fn cpu_seconds(cluster: &Cluster) -> anyhow::Result<f64> {
    cluster.nodes.iter().map(|node| usage::cpu_seconds(node.process()?.id())).sum()
}

pub(super) fn idle_percent(cluster: &Cluster, duration: Duration) -> anyhow::Result<f64> {
    let used = || -> anyhow::Result<Vec<f64>> {
        cluster.nodes.iter().map(|node| usage::cpu_seconds(node.process()?.id())).collect()
    };
    let before = used()?;
    thread::sleep(duration);
    let spent = used()?.into_iter().zip(before).map(|(after, before)| after - before);
    Ok(spent.fold(0.0, f64::max) / duration.as_secs_f64() * 100.0)
}

pub(super) fn resident_mib(cluster: &Cluster) -> anyhow::Result<f64> {
    max_over_brokers(cluster, usage::resident_mib)
}

/// Returns the maximum of `figure` over all brokers.
pub(super) fn max_over_brokers(
    cluster: &Cluster,
    figure: impl Fn(u32) -> anyhow::Result<f64>,
) -> anyhow::Result<f64> {
    let figures = cluster.nodes.iter().map(|node| figure(node.process()?.id()));
    figures.collect::<anyhow::Result<Vec<_>>>().map(|figures| figures.into_iter().fold(0.0, f64::max))
}
