//! Start-up time and resident memory.

use std::time::Duration;

use super::Bench;
use crate::report::Goal;
use crate::server::{Peer, Server};

/// Idle time before memory is measured.
const IDLE: Duration = Duration::from_secs(3);
/// Number of Milena starts. The slowest is reported. Kafka takes seconds to start, so it starts only once.
const STARTS: usize = 5;

/// Measures the time from process start to the first Metadata response. Kafka's storage formatting is not included.
pub(super) fn start(bench: &mut Bench) -> anyhow::Result<()> {
    let mut results = Vec::new();
    for peer in bench.peers() {
        let count = if peer == Peer::Kafka { 1 } else { STARTS };
        let mut slowest = Duration::ZERO;
        for _ in 0..count {
            slowest = slowest.max(Server::start(peer, &bench.data)?.started_in);
        }
        results.push((peer, slowest));
    }
    bench.record("start to the first response, s", &results, None, Duration::as_secs_f64, Goal::AtMost(0.1));
    Ok(())
}

/// Measures memory before any load, provided that only the `start` row ran earlier.
pub(super) fn idle_memory(bench: &mut Bench) -> anyhow::Result<()> {
    std::thread::sleep(IDLE);
    record_memory(bench, "resident memory idle, MiB", 25.0)
}

/// Measures memory after the load of the earlier rows.
pub(super) fn loaded_memory(bench: &mut Bench) -> anyhow::Result<()> {
    record_memory(bench, "resident memory after the loads, MiB", 100.0)
}

fn record_memory(bench: &mut Bench, label: &str, limit: f64) -> anyhow::Result<()> {
    let memory = |(peer, broker): &(Peer, Server)| anyhow::Ok((*peer, broker.resident_mib()?));
    let results = bench.brokers.iter().map(memory).collect::<anyhow::Result<Vec<_>>>()?;
    bench.record(label, &results, None, |mib: &f64| *mib, Goal::AtMost(limit));
    Ok(())
}
