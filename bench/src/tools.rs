//! Runs Apache Kafka's performance tools as a user would, and parses their output.

use std::process::Command;

use anyhow::Context;

use crate::server::kafka_classes;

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

/// Runs ConsumerPerformance and returns its MB (2^20 bytes) per second, without and with the time to join its group.
pub(crate) fn consumer_performance(address: &str, topic: &str, records: u64) -> anyhow::Result<[f64; 2]> {
    let records = records.to_string();
    let arguments = ["--bootstrap-server", address, "--topic", topic, "--num-records", &records];
    let printed = run("ConsumerPerformance", &[&arguments[..], &["--hide-header"]].concat())?;
    let last = printed
        .lines()
        .rfind(|line| line.split(',').count() == 10)
        .context("find a line with ten columns")?;
    let columns: Vec<&str> = last.split(',').map(str::trim).collect();
    Ok([columns[8].parse()?, columns[3].parse()?])
}

/// Runs EndToEndLatency with `acks=all` and records of 100 bytes. Returns the mean and the p99.9 in milliseconds. The tool rounds
/// percentiles down to whole milliseconds, so the lower ones are often 0.
pub(crate) fn end_to_end_latency(address: &str, topic: &str, records: u64) -> anyhow::Result<[f64; 2]> {
    let printed = run("EndToEndLatency", &[address, topic, &records.to_string(), "all", "100"])?;
    let after = |name: &str| printed.split_once(name)?.1.split_whitespace().next()?.parse::<f64>().ok();
    let latencies = after("Avg latency:").zip(after("99.9th ="));
    latencies.map(|(mean, p999)| [mean, p999]).with_context(|| format!("find the latencies in {printed}"))
}

fn run(class: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new("java");
    command.arg("-Xmx512m").args(kafka_classes());
    command.arg(format!("org.apache.kafka.tools.{class}")).args(arguments);
    milena_tests::java::run(command, "")
}

fn number_before(line: &str, unit: &str) -> Option<f64> {
    line.split(unit).next()?.rsplit([' ', ',']).next()?.parse().ok()
}
