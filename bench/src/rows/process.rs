//! Start-up time and resident memory.

use std::time::Duration;

use super::Bench;
use crate::report::{ABSENT, Goal};
use crate::server::{Peer, Server};

/// Idle time before memory is measured.
const IDLE: Duration = Duration::from_secs(3);
/// Number of Milena starts. The slowest is reported. Kafka takes seconds to start, so it starts only once.
const STARTS: usize = 5;

/// Measures the time from process start to the first Metadata response. Kafka's storage formatting is not included.
pub(super) fn start(bench: &mut Bench) -> anyhow::Result<()> {
    let measures =
        [("s with an empty directory", Goal::AtMost(0.1)), ("s after a clean shutdown", Goal::None)];
    bench.compare("start to the first response", &measures, [ABSENT; 2], |peer, data| {
        let (mut first, mut again) = (Duration::ZERO, Duration::ZERO);
        let count = if peer == Peer::Kafka { 1 } else { STARTS };
        for _ in 0..count {
            let mut server = Server::start(peer, data)?;
            first = first.max(server.started_in);
            server.stop()?;
            server.restart()?;
            again = again.max(server.started_in);
        }
        Ok([first.as_secs_f64(), again.as_secs_f64()])
    })
}

/// Measures memory before any load, provided that only the `start` row ran earlier.
pub(super) fn idle_memory(bench: &mut Bench) -> anyhow::Result<()> {
    std::thread::sleep(IDLE);
    record_memory(bench, "resident memory idle, MiB", 25.0)
}

/// Measures memory after the rows that have used the shared brokers since their last start. The row `recovery` restarts them.
pub(super) fn loaded_memory(bench: &mut Bench) -> anyhow::Result<()> {
    record_memory(bench, "resident memory after the loads, MiB", 100.0)
}

fn record_memory(bench: &mut Bench, label: &str, limit: f64) -> anyhow::Result<()> {
    let memory = |(peer, broker): &(Peer, Server)| anyhow::Ok((*peer, broker.resident_mib()?));
    let results = bench.brokers.iter().map(memory).collect::<anyhow::Result<Vec<_>>>()?;
    bench.record(label, &results, None, |mib: &f64| *mib, Goal::AtMost(limit));
    Ok(())
}
