//! Transactions: many small ones, a few large ones, consume-transform-produce with group offsets, and coordinator recovery.
//!
//! The client is franz-go (`tests/clients/go/measure.go`). It uses less CPU than a JVM, which matters on two shared cores.

use std::process::Command;
use std::time::Instant;

use anyhow::Context;
use milena_tests::paths;

use super::{Bench, Sample, Work, measure};
use crate::report::{ABSENT, Goal};
use crate::server::{Peer, Server};

const SECONDS: &str = "8";
const PARTITIONS: usize = 6;
/// Number of transactional ids that the coordinator must load after a restart.
const IDS: &str = "10000";
const THIRD: Goal = Goal::AtMostTimesKafka(1.0 / 3.0);
const TWICE: Goal = Goal::AtLeastTimesKafka(2.0);

/// The totals of one run of the producers.
#[derive(Debug, Clone, Copy)]
struct RunTotals {
    transactions: f64,
    records: f64,
    seconds: f64,
    p99_ms: f64,
}

fn run(
    server: &Server,
    topic: &str,
    mode: &str,
    seconds: &str,
    producers: &str,
) -> anyhow::Result<RunTotals> {
    let mut program = Command::new(paths::cache().join("clients/franz"));
    program.args([&server.address, topic, "measure", mode, seconds, producers]);
    let printed = milena_tests::java::run(program, "")?;
    let numbers: Vec<f64> = printed.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    let [transactions, records, seconds, _, p99_ms] = numbers[..] else {
        anyhow::bail!("expected five numbers, got {printed}");
    };
    Ok(RunTotals { transactions, records, seconds, p99_ms })
}

/// Measures transactional producers without consumers.
pub(super) fn producers(bench: &mut Bench) -> anyhow::Result<()> {
    // Kafka completes few transactions in one second, so the start of the producers would dominate its cost.
    let (meter, seconds) = (bench.meter, if bench.peers.contains(&Peer::Kafka) { "3" } else { "1" });
    for (name, mode, producers) in [
        ("commits every 100 ms, 4 producers", "interval", "4"),
        ("one record a transaction, 16 producers", "single", "16"),
        ("one record a transaction, 1,000 producers", "single", "1000"),
    ] {
        // A transaction of 100 ms is not a fixed amount of work, so its unit is the record. Otherwise, each record is a transaction.
        let (rate, unit, unit_records) = match mode {
            "interval" => ("records/s", "million records", 1e6),
            _ => ("transactions/s", "1,000 transactions", 1e3),
        };
        let create_transaction_log =
            |server: &Server, topic: &str| run(server, topic, "begin", "0", "200").map(drop);
        let results = bench.sample(PARTITIONS, create_transaction_log, |server, topic| {
            let (totals, cost) =
                meter.measure(server.id(), || run(server, topic, mode, seconds, producers))?;
            Ok(Sample { rate: totals.records / totals.seconds, units: totals.records / unit_records, cost })
        })?;
        bench.record_work(&Work { name, rate: (rate, TWICE), unit, cpu: THIRD }, &results, None);
    }
    Ok(())
}

/// Measures the latency of commits at a fixed rate.
pub(super) fn commit_latency(bench: &mut Bench) -> anyhow::Result<()> {
    for producers in ["16", "1000"] {
        let results = bench.each(PARTITIONS, |server, topic| {
            rustix::fs::sync();
            run(server, topic, "paced", SECONDS, producers)
        })?;
        let label = format!("400 transactions a second of {producers} producers: p99 of a commit, ms");
        bench.record(&label, &results, None, |totals: &RunTotals| totals.p99_ms, THIRD);
    }
    Ok(())
}

/// Measures consume-transform-produce with 500 records per transaction.
pub(super) fn copies(bench: &mut Bench) -> anyhow::Result<()> {
    let results = bench.each(PARTITIONS, |server, topic| {
        let copies = format!("{topic}-copies");
        server.create_topic(&copies, PARTITIONS)?;
        let (totals, cost) = measure(server, || run(server, topic, "copy", SECONDS, "2"))?;
        server.delete_topic(&copies)?;
        Ok([totals.records / totals.seconds, cost.cpu_seconds * 1000.0 / totals.transactions])
    })?;
    let measures = [("records/s", TWICE), ("CPU ms per transaction", THIRD)];
    bench.record_measures("copies with offsets, 2 copiers", &measures, &results, [ABSENT; 2]);
    Ok(())
}

/// Measures the time from killing a broker until it serves all 10,000 transactional ids again.
pub(super) fn recovery(bench: &mut Bench) -> anyhow::Result<()> {
    let mut results = Vec::new();
    for (peer, server) in &mut bench.brokers {
        run(server, "none", "begin", "0", IDS).with_context(|| format!("with {}", peer.name()))?;
        rustix::fs::sync();
        let killed = Instant::now();
        server.restart()?;
        run(server, "none", "begin", "0", "200")?;
        results.push((*peer, killed.elapsed().as_secs_f64()));
    }
    let label = "killed with 10,000 transactional ids: s until 200 of all partitions are served";
    bench.record(label, &results, None, |seconds: &f64| *seconds, THIRD);
    Ok(())
}
