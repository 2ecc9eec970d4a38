//! The benchmark rows, their order, and helpers to run and report them.

mod bucket;
mod calls;
mod clients;
mod cluster;
mod cold;
mod console;
mod consume;
mod frozen;
mod groups;
mod latency;
mod members;
mod mirror;
mod partitions;
mod process;
mod produce;
mod scale;
mod scrubber;
mod security;
mod single_replica;
mod streams;
mod synced;
mod transactions;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tempfile::TempDir;

use crate::meter::{Cost, Meter};
use crate::report::{Goal, Measure, Report, Round};
use crate::server::{Peer, Server};

/// Bytes per GiB.
const GIB: f64 = (1_u64 << 30) as f64;
/// Rounds of a short row that count system calls and context switches. They run first, so they also warm up a JVM.
const COUNTING_ROUNDS: usize = 3;
/// Timed rounds of a short row, even if they exceed its time.
const TIMED_ROUNDS_MIN: usize = 6;

pub(crate) type Row = fn(&mut Bench) -> anyhow::Result<()>;

/// The default rows by name, in the order in which they run.
pub(crate) const ROWS: &[(&str, Row)] = &[
    ("start", process::start),
    ("idle", process::idle_memory),
    ("produce-1k", produce::one_kilobyte),
    ("produce-100", produce::hundred_bytes),
    ("produce-100k", produce::hundred_kilobytes),
    ("zstd", produce::zstd),
    ("small-batches", produce::small_batches),
    ("producers-400", produce::many_producers),
    ("consume-1k", consume::one_kilobyte),
    ("consume-100k", consume::hundred_kilobytes),
    ("perf-1k", produce::perf_one_kilobyte),
    ("perf-100", produce::perf_hundred_bytes),
    ("perf-100k", produce::perf_hundred_kilobytes),
    ("perf-consume-1k", consume::perf_one_kilobyte),
    ("perf-consume-100k", consume::perf_hundred_kilobytes),
    ("end-to-end", latency::end_to_end),
    ("latency", latency::open_loop),
    ("clients-produce", clients::produce),
    ("clients-consume", clients::consume),
    ("clients-latency", clients::latency),
    ("transactions", transactions::producers),
    ("commit-latency", transactions::commit_latency),
    ("copies", transactions::copies),
    ("recovery", transactions::recovery),
    ("rebalances", groups::rebalances),
    ("sharing", groups::sharing),
    ("members", members::members),
    ("tls", security::tls),
    ("clients-tls", clients::tls),
    ("logins", security::authentication),
    ("rules", security::acls),
    ("console", console::console),
    ("loaded", process::loaded_memory),
    ("three-brokers", cluster::three_brokers),
    ("clients-three-brokers", clients::three_brokers),
];

/// Rows that run only when they are named, after [`ROWS`]. They start their own brokers. Those with loop devices require root.
pub(crate) const OPTIONAL_ROWS: &[(&str, Row)] = &[
    ("partitions", partitions::partitions),
    ("scrubber", scrubber::produce),
    ("scrubber-idle", scrubber::idle),
    ("tools", calls::calls),
    ("single-replica", single_replica::single_replica),
    ("synced", synced::synced),
    ("streams", streams::streams),
    ("mirror", mirror::mirror),
    ("cold", cold::plain),
    ("cold-tls", cold::tls),
    ("frozen-dir", frozen::data_directory),
    ("frozen-metadata-dir", frozen::metadata_directory),
    ("frozen-broker", frozen::broker),
    ("frozen-controller", frozen::controller),
    ("active-partitions", scale::active),
    ("idle-partitions", scale::idle),
    ("bucket-latency", bucket::produce::latency),
    ("bucket-throughput", bucket::produce::throughput),
    ("bucket-risk", bucket::restore::records_at_risk),
    ("bucket-restore", bucket::restore::restore),
    ("bucket-cold", bucket::tiered::cold_read),
    ("bucket-replica", bucket::tiered::new_replica),
];

/// Returns how long a short row repeats by default, or `None` for any other row. Short rows report with [`Bench::record_work`].
pub(crate) fn short_row_time(name: &str) -> Option<Duration> {
    let seconds = match name {
        "produce-1k" | "consume-1k" => 40,
        "produce-100" | "produce-100k" | "zstd" | "small-batches" | "producers-400" | "consume-100k" => 30,
        "transactions" => 135,
        _ => return None,
    };
    Some(Duration::from_secs(seconds))
}

/// The running brokers and the results so far.
pub(crate) struct Bench {
    pub(crate) data: PathBuf,
    pub(crate) report: Report,
    peers: Vec<Peer>,
    /// The counts for the row `idle-partitions`.
    idle_partitions: Vec<usize>,
    brokers: Vec<(Peer, Server)>,
    topics: u32,
    is_reversed: bool,
    /// The meter of the current round.
    meter: Meter,
    /// The directories of stopped clusters. Creating files is several times slower right after deleting files.
    ended: Vec<TempDir>,
}

/// The names and goals of a workload of a short row.
#[derive(Debug, Clone, Copy)]
struct Work<'a> {
    name: &'a str,
    rate: Measure,
    /// The unit of work by which CPU time and counts are divided.
    unit: &'a str,
    cpu: Goal,
}

/// One run of a workload.
#[derive(Debug, Clone, Copy)]
struct Sample {
    rate: f64,
    units: f64,
    cost: Cost,
}

impl Sample {
    fn cpu_seconds_per_unit(&self) -> f64 {
        self.cost.cpu_seconds / self.units
    }
}

impl Bench {
    /// Prepares a run with its files under `data`.
    pub(crate) fn new(data: PathBuf, peers: &[Peer], idle_partitions: Vec<usize>) -> Self {
        let report = Report::new(peers.contains(&Peer::Baseline));
        Self {
            data,
            report,
            peers: peers.to_vec(),
            idle_partitions,
            brokers: Vec::new(),
            topics: 0,
            is_reversed: false,
            meter: Meter::Clock,
            ended: Vec::new(),
        }
    }

    /// Starts one broker for each peer. The default rows share these brokers.
    pub(crate) fn start_brokers(&mut self) -> anyhow::Result<()> {
        for &peer in &self.peers {
            self.brokers.push((peer, Server::start(peer, &self.data)?));
        }
        Ok(())
    }

    pub(crate) fn stop_brokers(&mut self) {
        self.brokers.clear();
    }

    /// Runs the rounds of a row, until one fails. `time` is that of a short row, and `rounds` overrides it.
    pub(crate) fn repeat(
        &mut self,
        row: Row,
        time: Option<Duration>,
        rounds: Option<usize>,
    ) -> anyhow::Result<()> {
        let Some(time) = time else {
            return (0..rounds.unwrap_or(1)).try_for_each(|round| self.run_round(row, round, Meter::Clock));
        };
        let (started, counter) = (Instant::now(), Meter::for_counts());
        let counting = COUNTING_ROUNDS.min(rounds.unwrap_or(COUNTING_ROUNDS));
        (0..counting).try_for_each(|round| self.run_round(row, round, counter))?;
        let needs_more = |done: usize| {
            let two_more =
                started.elapsed().mul_f64((counting + done + 2) as f64 / (counting + done).max(1) as f64);
            rounds
                .map_or(done < TIMED_ROUNDS_MIN || done % 2 == 1 || two_more <= time, |rounds| done < rounds)
        };
        (0..)
            .take_while(|done| needs_more(*done))
            .try_for_each(|round| self.run_round(row, round, Meter::Clock))
    }

    /// Odd rounds reverse the order of the peers, which results in A B B A.
    fn run_round(&mut self, row: Row, round: usize, meter: Meter) -> anyhow::Result<()> {
        if self.is_reversed != (round % 2 == 1) {
            self.is_reversed = !self.is_reversed;
            self.peers.reverse();
            self.brokers.reverse();
        }
        self.meter = meter;
        row(self)
    }

    /// Calls `work` with each peer and the data directory, and reports the values. If one peer fails, the other still runs.
    fn compare<const N: usize>(
        &mut self,
        label: &str,
        measures: &[Measure; N],
        floor: [f64; N],
        mut work: impl FnMut(Peer, &Path) -> anyhow::Result<[f64; N]>,
    ) -> anyhow::Result<()> {
        show("floor", measures, floor);
        let (mut results, mut failures) = (Vec::new(), Vec::new());
        for peer in self.peers() {
            match work(peer, &self.data) {
                Ok(values) => {
                    show(peer.name(), measures, values);
                    results.push((peer, values));
                }
                Err(error) => failures.push(format!("with {}: {error:#}", peer.name())),
            }
        }
        self.record_measures(label, measures, &results, floor);
        ensure!(failures.is_empty(), "{}", failures.join("; "));
        Ok(())
    }

    /// Reports several measurements with their goals.
    fn record_measures<const N: usize>(
        &mut self,
        label: &str,
        measures: &[Measure; N],
        results: &[(Peer, [f64; N])],
        floor: [f64; N],
    ) {
        for (index, (name, goal)) in measures.iter().enumerate() {
            self.record(
                &format!("{label}: {name}"),
                results,
                Some(floor[index]),
                |all: &[f64; N]| all[index],
                *goal,
            );
        }
    }

    /// Reports several measurements that have no goal.
    fn record_all<const N: usize>(&mut self, label: &str, measures: [&str; N], results: &[(Peer, [f64; N])]) {
        for (index, name) in measures.into_iter().enumerate() {
            self.record(&format!("{label}: {name}"), results, None, |all: &[f64; N]| all[index], Goal::None);
        }
    }

    /// Returns the peers that are measured.
    fn peers(&self) -> impl Iterator<Item = Peer> {
        self.peers.iter().copied()
    }

    /// Runs `work` against each broker in turn, on a new topic that is deleted afterwards.
    fn each<T>(
        &mut self,
        partitions: usize,
        work: impl Fn(&Server, &str) -> anyhow::Result<T>,
    ) -> anyhow::Result<Vec<(Peer, T)>> {
        self.topics += 1;
        let topic = format!("bench-{}", self.topics);
        let with = |(peer, broker): &(Peer, Server)| {
            broker.create_topic(&topic, partitions)?;
            let result = work(broker, &topic).with_context(|| format!("with {}", peer.name()))?;
            broker.delete_topic(&topic)?;
            Ok((*peer, result))
        };
        self.brokers.iter().map(with).collect()
    }

    /// Like [`Bench::each`], but beside a baseline, both sides get a new broker and do their `work` at the same time.
    ///
    /// New brokers make the rounds independent. Simultaneous loads meet the same CPU speed, which can halve within a second.
    fn sample(
        &mut self,
        partitions: usize,
        prepare: impl Fn(&Server, &str) -> anyhow::Result<()>,
        work: impl Fn(&Server, &str) -> anyhow::Result<Sample> + Sync,
    ) -> anyhow::Result<Vec<(Peer, Sample)>> {
        if !self.has_baseline() {
            return self
                .each(partitions, |broker, topic| prepare(broker, topic).and_then(|()| work(broker, topic)));
        }
        let start = |peer: Peer| {
            let broker = Server::start(peer, &self.data)?;
            broker.create_topic("bench", partitions)?;
            prepare(&broker, "bench").with_context(|| format!("with {}", peer.name()))?;
            Ok((peer, broker))
        };
        let brokers = self.peers().map(start).collect::<anyhow::Result<Vec<_>>>()?;
        // Otherwise one side could still wait for the disk while the other one starts.
        rustix::fs::sync();
        let with = |(peer, broker): &(Peer, Server)| {
            Ok((*peer, work(broker, "bench").with_context(|| format!("with {}", peer.name()))?))
        };
        std::thread::scope(|scope| {
            let sides: Vec<_> = brokers.iter().map(|side| scope.spawn(|| with(side))).collect();
            sides.into_iter().map(|side| side.join().expect("a workload does not panic")).collect()
        })
    }

    fn has_baseline(&self) -> bool {
        self.peers.contains(&Peer::Baseline)
    }

    /// Reports the rate and the CPU time in a timed round, and the counts in a counting round.
    fn record_work(&mut self, work: &Work<'_>, results: &[(Peer, Sample)], floor: Option<Sample>) {
        let (Work { name, rate, unit, cpu }, meter) = (*work, self.meter);
        // The slower side gets the whole machine when the other one ends, so these rates have their own name and no goal.
        let suffix = if self.has_baseline() { " under both loads" } else { "" };
        let mut record = |measure: &str, value: &dyn Fn(&Sample) -> f64, goal: Goal| {
            self.record(&format!("{name}: {measure}"), results, floor.as_ref().map(value), value, goal);
        };
        if meter == Meter::Clock {
            record(&format!("{}{suffix}", rate.0), &|it: &Sample| it.rate, rate.1);
            record(&format!("CPU s per {unit}"), &Sample::cpu_seconds_per_unit, cpu);
        }
        for (index, count) in meter.count_names().iter().enumerate() {
            record(
                &format!("{count} per {unit}"),
                &|it: &Sample| it.cost.counts[index] / it.units,
                Goal::None,
            );
        }
    }

    /// Reports one measurement from the results of [`Bench::each`].
    fn record<T>(
        &mut self,
        label: &str,
        results: &[(Peer, T)],
        floor: Option<f64>,
        measure: impl Fn(&T) -> f64,
        goal: Goal,
    ) {
        let value_for =
            |target: Peer| results.iter().find(|(peer, _)| *peer == target).map(|(_, value)| measure(value));
        let other = value_for(Peer::Kafka).or_else(|| value_for(Peer::Baseline));
        let [kafka, milena, floor] =
            [other, value_for(Peer::Milena), floor].map(|value| value.filter(|value| !value.is_nan()));
        self.report.push(label, goal, Round { kafka, milena, floor });
    }
}

/// Prints the values of one peer as progress.
fn show<const N: usize>(source: &str, measures: &[Measure; N], values: [f64; N]) {
    for ((name, _), value) in measures.iter().zip(values).filter(|(_, value)| !value.is_nan()) {
        eprintln!("  {source}: {name}: {value:.3}");
    }
}

/// Measures the elapsed time of `work` and the CPU time that `server` uses for it. Syncs the disk first.
fn measure<T>(server: &Server, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<(T, Cost)> {
    Meter::Clock.measure(server.id(), work)
}
