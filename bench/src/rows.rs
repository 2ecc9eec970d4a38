//! The benchmark rows, their order, and helpers to run and report them.

mod cluster;
mod console;
mod consume;
mod groups;
mod latency;
mod members;
mod process;
mod produce;
mod security;
mod transactions;

use std::path::PathBuf;
use std::time::Instant;

use anyhow::Context;

use crate::report::{Goal, Line, Report};
use crate::server::{Peer, Server};

/// Bytes per GiB.
const GIB: f64 = (1_u64 << 30) as f64;

type Row = fn(&mut Bench) -> anyhow::Result<()>;

/// All rows by name, in the order in which they run.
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
    ("end-to-end", latency::end_to_end),
    ("latency", latency::open_loop),
    ("transactions", transactions::producers),
    ("copies", transactions::copies),
    ("recovery", transactions::recovery),
    ("rebalances", groups::rebalances),
    ("sharing", groups::sharing),
    ("members", members::members),
    ("tls", security::tls),
    ("logins", security::authentication),
    ("rules", security::acls),
    ("console", console::console),
    ("loaded", process::loaded_memory),
    ("three-brokers", cluster::three_brokers),
];

/// The running brokers and the results so far.
pub(crate) struct Bench {
    pub(crate) data: PathBuf,
    pub(crate) report: Report,
    brokers: Vec<(Peer, Server)>,
    topics: u32,
}

/// The elapsed time and CPU time of a workload.
#[derive(Debug, Clone, Copy)]
struct Cost {
    seconds: f64,
    cpu_seconds: f64,
}

impl Bench {
    /// Starts one broker for each of `peers`, with its files under `data`.
    pub(crate) fn start(data: PathBuf, peers: &[Peer]) -> anyhow::Result<Self> {
        let start = |peer: &Peer| anyhow::Ok((*peer, Server::start(*peer, &data)?));
        let brokers = peers.iter().map(start).collect::<anyhow::Result<_>>()?;
        Ok(Self { data, report: Report::default(), brokers, topics: 0 })
    }

    /// Reports several measurements that have no goal.
    fn record_all<const N: usize>(&mut self, label: &str, measures: [&str; N], results: &[(Peer, [f64; N])]) {
        for (index, name) in measures.into_iter().enumerate() {
            self.record(&format!("{label}: {name}"), results, None, |all: &[f64; N]| all[index], Goal::None);
        }
    }

    /// Returns the peers that are measured.
    fn peers(&self) -> impl Iterator<Item = Peer> {
        self.brokers.iter().map(|(peer, _)| *peer)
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
        let (kafka, milena) = (value_for(Peer::Kafka), value_for(Peer::Milena));
        self.report.push(Line { label: label.to_owned(), kafka, milena, floor, goal });
    }
}

/// Measures the elapsed time of `work` and the CPU time that `server` uses for it. Syncs the disk first.
fn measure<T>(server: &Server, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<(T, Cost)> {
    rustix::fs::sync();
    let (cpu, started) = (server.cpu_seconds()?, Instant::now());
    let result = work()?;
    let seconds = started.elapsed().as_secs_f64();
    Ok((result, Cost { seconds, cpu_seconds: server.cpu_seconds()? - cpu }))
}
