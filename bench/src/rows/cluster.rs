//! Three brokers: the cost of replication and the resource usage while idle.
//!
//! This row stops the single brokers first and runs one cluster at a time, because three idle JVMs would disturb
//! the other measurement.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use super::{Bench, GIB};
use crate::cluster::{Cluster, NODES, wait_for};
use crate::frames::Shape;
use crate::load::Totals;
use crate::load::open_loop::{Latency, OpenLoop};
use crate::load::produce::Produce;
use crate::report::{ABSENT, Goal, Measure};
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
const THIRD: Goal = Goal::AtMostTimesKafka(1.0 / 3.0);
/// Values of each broker are the maximum over the brokers.
const MEASURES: [Measure; 13] = [
    ("first start until ready, s", Goal::AtMost(1.0)),
    ("resident memory of each, idle, MiB", Goal::AtMost(18.0)),
    ("the anonymous part of it, MiB", Goal::None),
    ("produce 1 KB, acks=all: records/s", Goal::AtLeastTimesKafka(3.0)),
    ("produce 1 KB, acks=all: CPU s of all per GiB", Goal::AtMost(6.0)),
    ("produce 5k/s of 1 KB, acks=all: p50 ms", THIRD),
    ("produce 5k/s of 1 KB, acks=all: p99 ms", THIRD),
    ("produce 5k/s of 1 KB, acks=all: p99.9 ms", THIRD),
    ("resident memory of each after it, MiB", Goal::AtMost(100.0)),
    ("1,000 partitions x 3 created by a warm client, s", Goal::AtMost(0.3)),
    ("the same until every broker reports their leaders, s", Goal::None),
    ("descriptors of each with them", Goal::AtMost(200.0)),
    ("processor time of each with them, idle, %", Goal::AtMost(1.0)),
];

pub(super) fn three_brokers(bench: &mut Bench) -> anyhow::Result<()> {
    bench.stop_brokers();
    // Creating files is several times slower right after deleting files, so delete all cluster directories at the end.
    let mut ended = Vec::new();
    bench.compare("three brokers", &MEASURES, [ABSENT; 13], |peer, data| {
        let cluster = Cluster::start(peer, data)?;
        let values = measure(&cluster, data);
        ended.push(cluster.end());
        values
    })
}

fn measure(cluster: &Cluster, data: &Path) -> anyhow::Result<[f64; 13]> {
    thread::sleep(SETTLE);
    let (started_s, idle_mib) = (cluster.started_in.as_secs_f64(), resident_mib(cluster)?);
    let anonymous_mib = max_over_brokers(cluster, |process| usage::status_mib(process, "RssAnon:"))?;
    let (rate, cpu) = produce(cluster, data)?;
    let Latency { p50, p99, p999, .. } = OPEN_LOOP.run(&replicated(cluster, "paced")?, "paced")?;
    let loaded_mib = resident_mib(cluster)?;
    cluster.request_topic(cluster.new_topic("warm-up", 1))?;
    let started = Instant::now();
    cluster.request_topic(cluster.new_topic("many", MANY))?;
    let created_s = started.elapsed().as_secs_f64();
    for node in cluster.nodes() {
        wait_for("leaders of a new topic", || node.reports_all("many", |it| it.leader_id > 0).then_some(()))?;
    }
    let known_s = started.elapsed().as_secs_f64();
    thread::sleep(SETTLE);
    let (files, idle) = (max_over_brokers(cluster, usage::descriptors)?, idle_percent(cluster, IDLE)?);
    Ok([
        started_s,
        idle_mib,
        anonymous_mib,
        rate,
        cpu,
        p50,
        p99,
        p999,
        loaded_mib,
        created_s,
        known_s,
        files,
        idle,
    ])
}

/// Creates a topic with evenly spread leaders and returns the broker addresses. Broker `n % NODES` leads partition `n`.
pub(super) fn replicated<'a>(cluster: &'a Cluster, topic: &str) -> anyhow::Result<Vec<&'a str>> {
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
    Ok(of_brokers(cluster, usage::cpu_seconds)?.into_iter().sum())
}

pub(super) fn idle_percent(cluster: &Cluster, duration: Duration) -> anyhow::Result<f64> {
    let before = of_brokers(cluster, usage::cpu_seconds)?;
    thread::sleep(duration);
    let spent = of_brokers(cluster, usage::cpu_seconds)?
        .into_iter()
        .zip(before)
        .map(|(after, before)| after - before);
    Ok(spent.fold(0.0, f64::max) / duration.as_secs_f64() * 100.0)
}

pub(super) fn resident_mib(cluster: &Cluster) -> anyhow::Result<f64> {
    max_over_brokers(cluster, usage::resident_mib)
}

/// Returns the maximum of `figure` over all brokers.
pub(super) fn max_over_brokers(
    cluster: &Cluster,
    figure: fn(u32) -> anyhow::Result<f64>,
) -> anyhow::Result<f64> {
    Ok(of_brokers(cluster, figure)?.into_iter().fold(0.0, f64::max))
}

fn of_brokers(cluster: &Cluster, figure: fn(u32) -> anyhow::Result<f64>) -> anyhow::Result<Vec<f64>> {
    cluster.nodes().iter().map(|node| figure(cluster.process(node.id())?.id())).collect()
}
