//! Converts the properties of Kafka's Java clients to the options of `milena_client`.

use std::time::Duration;

use milena_client::{Acks, ConsumerOptions, GroupOptions, ProducerOptions, Reset};
use milena_protocol::records::Compression;

use crate::connect::{Properties, duration};
use crate::failure::Failure;

fn number(properties: &Properties, name: &str, default: usize) -> Result<usize, Failure> {
    let Some(value) = properties.get(name) else { return Ok(default) };
    let not_a_number =
        |_| Failure::Failed(format!("Invalid value {value} for configuration {name}: not a number"));
    value.trim().parse().map_err(not_a_number)
}

fn invalid_value(name: &str, value: &str, allowed: &str) -> Failure {
    Failure::Failed(format!("Invalid value {value} for configuration {name}: must be one of {allowed}"))
}

/// Returns the producer options for `properties`.
pub(crate) fn producer(properties: &Properties) -> Result<ProducerOptions, Failure> {
    if properties.contains_key("transactional.id") {
        return Err(Failure::Failed(
            "this tool does not support transactions: remove transactional.id".to_owned(),
        ));
    }
    let defaults = ProducerOptions::default();
    let text =
        |name: &str, default: &str| properties.get(name).map_or(default, |text| text.trim()).to_lowercase();
    let acks = match &*text("acks", "all") {
        "0" => Acks::None,
        "1" => Acks::Leader,
        "all" | "-1" => Acks::All,
        other => return Err(invalid_value("acks", other, "0, 1, all")),
    };
    let compression = match &*text("compression.type", "none") {
        "none" => Compression::None,
        "gzip" => Compression::Gzip,
        "snappy" => Compression::Snappy,
        "lz4" => Compression::Lz4,
        "zstd" => Compression::Zstd,
        other => return Err(invalid_value("compression.type", other, "none, gzip, snappy, lz4, zstd")),
    };
    Ok(ProducerOptions {
        acks,
        compression,
        linger: duration(properties, "linger.ms", 5)?,
        batch_bytes: number(properties, "batch.size", defaults.batch_bytes)?,
        block_timeout: duration(properties, "max.block.ms", 60_000)?,
        delivery_timeout: duration(properties, "delivery.timeout.ms", 120_000)?,
        buffer_bytes: number(properties, "buffer.memory", defaults.buffer_bytes)?,
        partitioner: defaults.partitioner,
    })
}

/// Returns the consumer options for `properties`. `reset` is the default for `auto.offset.reset`.
pub(crate) fn consumer(properties: &Properties, reset: Reset) -> Result<ConsumerOptions, Failure> {
    let reset = match properties.get("auto.offset.reset").map(|text| text.trim().to_lowercase()).as_deref() {
        None => reset,
        Some("earliest") => Reset::Earliest,
        Some("latest") => Reset::Latest,
        Some("none") => Reset::None,
        Some(other) => return Err(invalid_value("auto.offset.reset", other, "earliest, latest, none")),
    };
    let read_committed = match properties.get("isolation.level").map(String::as_str) {
        None | Some("read_uncommitted") => false,
        Some("read_committed") => true,
        Some(other) => {
            return Err(invalid_value("isolation.level", other, "read_committed, read_uncommitted"));
        }
    };
    let defaults = ConsumerOptions::default();
    let bytes = |name: &str, default: i32| {
        let default = usize::try_from(default).expect("the default sizes are positive");
        number(properties, name, default).map(|bytes| i32::try_from(bytes).unwrap_or(i32::MAX))
    };
    Ok(ConsumerOptions {
        reset,
        read_committed,
        fetch_bytes_max: bytes("fetch.max.bytes", defaults.fetch_bytes_max)?,
        partition_bytes_max: bytes("max.partition.fetch.bytes", defaults.partition_bytes_max)?,
        fetch_wait: duration(properties, "fetch.max.wait.ms", 500)?,
    })
}

/// Returns the options for a member of `group`.
pub(crate) fn member(properties: &Properties, group: &str) -> Result<GroupOptions, Failure> {
    let commits =
        properties.get("enable.auto.commit").is_none_or(|text| text.trim().eq_ignore_ascii_case("true"));
    let interval: Duration = duration(properties, "auto.commit.interval.ms", 5_000)?;
    Ok(GroupOptions {
        instance: properties.get("group.instance.id").cloned(),
        session_timeout: duration(properties, "session.timeout.ms", 45_000)?,
        rebalance_timeout: duration(properties, "max.poll.interval.ms", 300_000)?,
        commit_interval: commits.then_some(interval),
        ..GroupOptions::new(group)
    })
}
