//! Three brokers with many partitions of three replicas, which are idle or all active.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, ensure};
use rustix::process::{Resource, getrlimit};

use super::cluster::{cpu_seconds, idle_percent, resident_mib};
use super::{Bench, show};
use crate::cluster::{Cluster, SpreadTopic, wait_for};
use crate::frames::{ProduceFrame, Shape};
use crate::load::open_loop::{Latency, OpenLoop};
use crate::report::{ABSENT, Goal, Measure};
use crate::server::{Peer, Server};

const TOPIC: &str = "paced";
const TOPIC_PARTITIONS_MAX: usize = 1000;
const ACTIVE_PARTITIONS: usize = 10_000;
/// Descriptors and memory maps that Kafka needs for other things than logs.
const KAFKA_RESERVE: usize = 2000;
const SETTLE: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_secs(5);
/// Sends more requests than there are active partitions.
const LOAD: OpenLoop = OpenLoop {
    shape: Shape { acks: -1, ..Shape::ONE_KILOBYTE },
    partitions: 12,
    connections: 12,
    requests_per_second: 2000,
    duration: Duration::from_secs(6),
    warm_up: Duration::from_secs(1),
    checked: true,
};
const IDLE_MEASURES: [Measure; 8] = [
    ("CPU µs of all per write", Goal::None),
    ("times the CPU of a write alone", Goal::AtMost(1.5)),
    ("p99 ms", Goal::AtMost(5.0)),
    ("resident memory of each, MiB", Goal::AtMost(500.0)),
    ("idle CPU of each, %", Goal::AtMost(3.0)),
    ("s to add the partitions", Goal::None),
    ("s from a kill until all partitions have leaders", Goal::AtMost(2.0)),
    ("s from the kill until all leaders have served a request", Goal::None),
];
const ACTIVE_MEASURES: [Measure; 5] = [
    IDLE_MEASURES[0],
    IDLE_MEASURES[1],
    IDLE_MEASURES[2],
    IDLE_MEASURES[3],
    ("p99 ms while the logs get their first records", Goal::AtMost(50.0)),
];

/// The result of one run of [`LOAD`].
#[derive(Debug, Clone, Copy)]
struct WriteCost {
    cpu_us: f64,
    p99_ms: f64,
}

/// A cluster with the topic for [`LOAD`], to which more partitions are added.
struct GrowingCluster {
    cluster: Cluster,
    paced: SpreadTopic,
    added: Vec<SpreadTopic>,
}

pub(super) fn idle(bench: &mut Bench) -> anyhow::Result<()> {
    let mut counts = [&[0_usize][..], &bench.idle_partitions[..]].concat();
    counts.sort_unstable();
    counts.dedup();
    let floor = floor(&bench.data)?;
    let (mut results, mut ended, mut failures) = (Vec::new(), Vec::new(), Vec::new());
    for peer in bench.peers() {
        let limit = partitions_max(peer)?;
        let mut allowed: Vec<usize> = counts.iter().map(|count| limit.min(*count)).collect();
        allowed.dedup();
        let (mut growing, mut steps) = (GrowingCluster::start(peer, &bench.data)?, Vec::new());
        if let Err(error) = growing.measure_idle(&allowed, &mut steps) {
            failures.push(format!("with {}: {error:#}", peer.name()));
        }
        results.push((peer, steps));
        // Creating files is several times slower right after deleting files.
        ended.push(growing.cluster.end());
    }
    for (step, count) in counts.into_iter().enumerate() {
        let found: Vec<_> =
            results.iter().filter_map(|(peer, steps)| Some((*peer, *steps.get(step)?))).collect();
        let label = label(bench, count, "idle")?;
        bench.record_measures(&label, &IDLE_MEASURES, &found, floor);
    }
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

pub(super) fn active(bench: &mut Bench) -> anyhow::Result<()> {
    let (label, floor) = (label(bench, ACTIVE_PARTITIONS, "active")?, floor(&bench.data)?);
    let mut ended = Vec::new();
    bench.compare(&label, &ACTIVE_MEASURES, floor, |peer, data| {
        let mut growing = GrowingCluster::start(peer, data)?;
        let alone = growing.write_paced()?;
        growing.grow(ACTIVE_PARTITIONS.min(partitions_max(peer)?))?;
        let (first, cost) = (growing.write_added()?, growing.write_added()?);
        let memory = resident_mib(&growing.cluster)?;
        ended.push(growing.cluster.end());
        Ok([cost.cpu_us, cost.cpu_us / alone.cpu_us, cost.p99_ms, memory, first.p99_ms])
    })
}

impl GrowingCluster {
    fn start(peer: Peer, data: &Path) -> anyhow::Result<Self> {
        let cluster = Cluster::start(peer, data)?;
        let paced = SpreadTopic { name: TOPIC.to_owned(), numbers: 0..LOAD.partitions };
        paced.create(&cluster, &[])?;
        Ok(Self { cluster, paced, added: Vec::new() })
    }

    fn topics(&self) -> impl Iterator<Item = &SpreadTopic> {
        self.added.iter().chain([&self.paced])
    }

    /// Adds the values of each count to `steps`, which keeps them if a later count fails. The first count is 0.
    fn measure_idle(&mut self, counts: &[usize], steps: &mut Vec<[f64; 8]>) -> anyhow::Result<()> {
        let mut killed = None;
        for &count in counts {
            if let Some(id) = killed {
                self.cluster.launch(id)?;
                self.cluster.await_ready()?;
                self.topics().try_for_each(|topic| topic.restore(&self.cluster))?;
            }
            let added_s = self.grow(count)?;
            let WriteCost { cpu_us, p99_ms } = self.write_paced()?;
            let times = cpu_us / steps.first().map_or(cpu_us, |alone| alone[0]);
            let (idle, memory) = (idle_percent(&self.cluster, IDLE)?, resident_mib(&self.cluster)?);
            let victim = self.cluster.other(self.cluster.active_controller()?).id();
            killed = (count > 0).then_some(victim);
            let failover = killed.map_or(Ok([ABSENT; 2]), |id| self.kill(id));
            let [led_s, served_s] = failover.as_ref().copied().unwrap_or([ABSENT; 2]);
            let values = [cpu_us, times, p99_ms, memory, idle, added_s, led_s, served_s];
            show(&format!("{}, {count} idle partitions", self.cluster.peer.name()), &IDLE_MEASURES, values);
            steps.push(values);
            failover?;
        }
        Ok(())
    }

    /// Adds topics until they have `count` partitions in total. Returns the seconds that this took.
    fn grow(&mut self, count: usize) -> anyhow::Result<f64> {
        let (started, present) = (Instant::now(), self.added.last().map_or(0, |topic| topic.numbers.end));
        for first in (present..count).step_by(TOPIC_PARTITIONS_MAX) {
            let topic = SpreadTopic {
                name: format!("many-{first}"),
                numbers: first..count.min(first + TOPIC_PARTITIONS_MAX),
            };
            topic.create(&self.cluster, &[]).with_context(|| format!("grow beyond {first} partitions"))?;
            if topic.numbers.end.is_multiple_of(10 * TOPIC_PARTITIONS_MAX) {
                eprintln!("  {} partitions after {:.1?}", topic.numbers.end, started.elapsed());
            }
            self.added.push(topic);
        }
        let seconds = started.elapsed().as_secs_f64();
        rustix::fs::sync();
        thread::sleep(SETTLE);
        Ok(seconds)
    }

    fn write_paced(&self) -> anyhow::Result<WriteCost> {
        let addresses = self.cluster.addresses();
        self.paced.restore(&self.cluster)?;
        if self.cluster.peer == Peer::Kafka {
            // At least one JVM has just started and must compile its hot code.
            LOAD.run(&addresses, TOPIC)?;
        }
        write_cost(|| cpu_seconds(&self.cluster), || LOAD.run(&addresses, TOPIC))
    }

    /// Writes to all added partitions in turn.
    fn write_added(&self) -> anyhow::Result<WriteCost> {
        let mut frames: Vec<Vec<ProduceFrame>> = vec![Vec::new(); LOAD.connections];
        for topic in &self.added {
            for (index, number) in topic.numbers.clone().enumerate() {
                let frame = ProduceFrame::new(&topic.name, index, topic.numbers.len(), &LOAD.shape)?;
                frames[number % LOAD.connections].push(frame);
            }
        }
        write_cost(|| cpu_seconds(&self.cluster), || LOAD.run_frames(&self.cluster.addresses(), frames))
    }

    /// Kills a node. Returns the seconds until Metadata lists other leaders, and until those leaders serve requests.
    fn kill(&mut self, id: i32) -> anyhow::Result<[f64; 2]> {
        let started = Instant::now();
        self.cluster.kill(id);
        for topic in self.topics() {
            wait_for("other leaders", || self.cluster.has_replaced(&topic.name, id).then_some(()))?;
        }
        let led_s = started.elapsed().as_secs_f64();
        self.topics().try_for_each(|topic| topic.await_served(&self.cluster))?;
        Ok([led_s, started.elapsed().as_secs_f64()])
    }
}

fn write_cost(
    used_s: impl Fn() -> anyhow::Result<f64>,
    load: impl FnOnce() -> anyhow::Result<Latency>,
) -> anyhow::Result<WriteCost> {
    let before = used_s()?;
    let latency = load()?;
    Ok(WriteCost { cpu_us: (used_s()? - before) * 1e6 / latency.responses as f64, p99_ms: latency.p99 })
}

/// Returns the CPU time and the p99 of three floor processes, at their positions in both lists of measures.
fn floor<const N: usize>(data: &Path) -> anyhow::Result<[f64; N]> {
    let servers = Server::replicated_floor(data, &[])?;
    let load = OpenLoop { checked: false, ..LOAD };
    let cost = write_cost(
        || servers.iter().map(Server::cpu_seconds).sum(),
        || load.run(&[&servers[0].address], TOPIC),
    )?;
    let mut values = [ABSENT; N];
    (values[0], values[2]) = (cost.cpu_us, cost.p99_ms);
    Ok(values)
}

/// Returns the most partitions that the machine allows. Kafka keeps one descriptor and two memory maps for each log.
fn partitions_max(peer: Peer) -> anyhow::Result<usize> {
    if peer != Peer::Kafka {
        return Ok(usize::MAX);
    }
    let descriptors = getrlimit(Resource::Nofile).maximum.map_or(usize::MAX, |limit| limit as usize);
    let maps: usize = fs::read_to_string("/proc/sys/vm/max_map_count")?.trim().parse()?;
    let topics = descriptors.min(maps / 2).saturating_sub(KAFKA_RESERVE) / TOPIC_PARTITIONS_MAX;
    Ok(topics.max(1) * TOPIC_PARTITIONS_MAX)
}

fn label(bench: &Bench, count: usize, state: &str) -> anyhow::Result<String> {
    let limit = partitions_max(Peer::Kafka)?;
    let is_limited = count > limit && bench.peers.contains(&Peer::Kafka);
    let note = if is_limited { format!(" (Kafka: {limit})") } else { String::new() };
    Ok(format!("{count} {state} partitions x 3{note}"))
}
