//! Runs Apache Kafka's performance tools as a user would, and parses their output.

use std::process::Command;

use anyhow::{Context, ensure};
use milena_tests::paths;

use crate::load::open_loop::Latency;

/// JVM options for a client: enough heap for its buffers, and the default JIT compilers.
const CLIENT_JVM: &[&str] = &["-Xmx512m", "-Dlog4j2.level=ERROR"];

/// Runs ProducerPerformance and returns its final rate in records per second. `client` holds producer properties.
pub(crate) fn producer_performance(
    address: &str,
    topic: &str,
    records: u64,
    record_bytes: usize,
    client: &[&str],
) -> anyhow::Result<f64> {
    let (records, record_bytes) = (records.to_string(), record_bytes.to_string());
    let mut arguments = vec!["--bootstrap-server", address, "--topic", topic, "--num-records", &records];
    arguments.extend(["--record-size", &record_bytes, "--throughput", "-1", "--command-property"]);
    arguments.extend(client);
    let printed = run("ProducerPerformance", &arguments)?;
    let last = printed.lines().rfind(|line| line.contains("99.9th")).context("find the producer summary")?;
    number_before(last, " records/sec").with_context(|| last.to_owned())
}

/// Runs ConsumerPerformance and returns its fetch rate in MB (2^20 bytes) per second.
pub(crate) fn consumer_performance(address: &str, topic: &str, records: u64) -> anyhow::Result<f64> {
    let records = records.to_string();
    let arguments = ["--bootstrap-server", address, "--topic", topic, "--num-records", &records];
    let printed = run("ConsumerPerformance", &[&arguments[..], &["--hide-header"]].concat())?;
    let last = printed
        .lines()
        .rfind(|line| line.split(',').count() == 10)
        .context("find a line with ten columns")?;
    let rate = last.split(',').nth(8).context("fetch.MB.sec")?;
    Ok(rate.trim().parse()?)
}

/// Runs EndToEndLatency with `acks=all` and records of 100 bytes. The tool reports only whole milliseconds.
pub(crate) fn end_to_end_latency(address: &str, topic: &str, records: u64) -> anyhow::Result<Latency> {
    let printed = run("EndToEndLatency", &[address, topic, &records.to_string(), "all", "100"])?;
    let line = printed.lines().find(|line| line.starts_with("Percentiles")).context("percentiles")?;
    let values: Vec<f64> = line
        .split('=')
        .skip(1)
        .filter_map(|part| part.trim().split([',', ' ']).next()?.parse().ok())
        .collect();
    ensure!(values.len() == 3, "expected three percentiles in {line}");
    Ok(Latency { p50: values[0], p99: values[1], p999: values[2], responses: records })
}

fn run(class: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new("java");
    command.args(CLIENT_JVM).arg("-cp").arg(format!("{}/*", paths::cache().join("kafka/libs").display()));
    command.arg(format!("org.apache.kafka.tools.{class}")).args(arguments);
    milena_tests::java::run(command, "")
}

fn number_before(line: &str, unit: &str) -> Option<f64> {
    line.split(unit).next()?.rsplit([' ', ',']).next()?.parse().ok()
}
