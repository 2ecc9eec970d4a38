//! `kafka-producer-perf-test`. Scripts parse the last line of the output.

use std::time::Duration;

use bytes::Bytes;
use hdrhistogram::Histogram;
use milena_client::{Delivery, Producer, ProducerRecord};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::MB;
use crate::Out;
use crate::client_options;
use crate::connect::{self, Cluster};
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};
use crate::output::{Entries, Output};
use crate::sender::{self, DELIVERIES_MAX, Separator};
use crate::signals::Signals;

const ABOUT: &str = "Measure how fast records are written.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    ("topic", Takes::Value, "topic to produce to"),
    ("num-records", Takes::Value, "number of records to produce"),
    ("record-size", Takes::Value, "size of each record in bytes"),
    ("payload-file", Takes::Value, "file with the record values to send"),
    ("payload-delimiter", Takes::Value, "delimiter between the values in the payload file [newline]"),
    ("payload-monotonic", Takes::Nothing, "send increasing numbers as record values"),
    ("key-distribution", Takes::Value, "none, range (keys in rotation) or random [none]"),
    ("record-key-range", Takes::Value, "number of different keys, which are numbers from 0"),
    ("random-seed", Takes::Value, "seed of the random keys and values [0]"),
    ("throughput", Takes::Value, "records per second; -1 for no limit"),
    ("command-config", Takes::Value, "producer properties file"),
    ("command-property", Takes::Values, "producer properties: name=value ..."),
    ("print-metrics", Takes::Nothing, "has no effect"),
    ("transactional-id", Takes::Value, "not supported: this tool does not use transactions"),
    ("transaction-duration-ms", Takes::Value, "not supported: this tool does not use transactions"),
    ("warmup-records", Takes::Value, "number of initial records to exclude from the steady state summary"),
    ("reporting-interval", Takes::Value, "milliseconds between two reports [5000]"),
];

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let invalid = |message: &str| Err(Failure::Usage(message.to_owned()));
    let number = |name: &str| -> Result<u64, Failure> { Ok(options.number(name)?.unwrap_or(0)) };
    for name in ["topic", "num-records", "throughput"] {
        options.required(name)?;
    }
    if options.has("transactional-id") || options.has("transaction-duration-ms") {
        return Err(Failure::Failed("this tool does not support transactions".to_owned()));
    }
    let (records, warmup) = (number("num-records")?, number("warmup-records")?);
    if records == 0 {
        return invalid("--num-records should be greater than zero.");
    }
    if warmup >= records {
        return invalid(
            "The value for --warmup-records must be strictly fewer than the number of records in the test",
        );
    }
    let throughput: f64 = options.number("throughput")?.unwrap_or(-1.0);
    let interval = Duration::from_millis(options.number("reporting-interval")?.unwrap_or(5_000).max(1));
    let mut random = Random::new(options.number("random-seed")?.unwrap_or(0));
    let payloads = Payloads::new(&options, &mut random)?;
    let keys = Keys::new(&options, random)?;
    let producer = connect(&options)?;
    let topic = options.required("topic")?;
    let mut output = sender::start(out)?;
    let mut signals = Signals::new()?;
    let load = Load { topic, records, throughput, keys, payloads };
    let (queue, deliveries) = mpsc::channel(DELIVERIES_MAX);
    let send = async {
        let result = signals.cancel(load.send(&producer, queue)).await;
        producer.flush().await;
        result.unwrap_or(Ok(()))
    };
    let (sent, summary) = tokio::join!(send, measure(deliveries, warmup, interval, &mut output));
    let result = match sent {
        Ok(()) => output.print(Entries::from_line(&summary)).await.result.map_err(Failure::from),
        failed => failed,
    };
    sender::finish(output, result).await
}

/// The records of a test.
struct Load<'a> {
    topic: &'a str,
    records: u64,
    /// Records per second. There is no limit unless it is positive.
    throughput: f64,
    keys: Keys,
    payloads: Payloads,
}

/// A record that the producer has accepted.
struct Queued {
    index: u64,
    since: Instant,
    bytes: usize,
    delivery: Delivery,
}

impl Load<'_> {
    async fn send(mut self, producer: &Producer, queue: mpsc::Sender<Queued>) -> Result<(), Failure> {
        let began = Instant::now();
        for index in 0..self.records {
            let slot = queue.reserve().await.expect("deliveries are read until the queue is dropped");
            let value = self.payloads.at(index);
            let (since, bytes) = (Instant::now(), value.len());
            let record = ProducerRecord {
                topic: self.topic.to_owned(),
                key: self.keys.at(index),
                value: Some(value),
                ..ProducerRecord::default()
            };
            let delivery = producer.send(record).await?;
            slot.send(Queued { index, since, bytes, delivery });
            let ahead_s = (index + 1) as f64 / self.throughput - began.elapsed().as_secs_f64();
            if self.throughput > 0.0 && ahead_s > 0.0 {
                sleep(Duration::try_from_secs_f64(ahead_s).unwrap_or(Duration::MAX)).await;
            } else if index.is_multiple_of(64) {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }
}

/// Prints a report after each interval, and returns the summary. As in Apache Kafka, a failed write does not end the test.
async fn measure(
    mut deliveries: mpsc::Receiver<Queued>,
    warmup: u64,
    interval: Duration,
    output: &mut Output,
) -> String {
    let began = Instant::now();
    let (mut stats, mut steady) = (Stats::new(began, "", 0), Stats::new(began, " steady state", warmup));
    while let Some(Queued { index, since, bytes, delivery }) = deliveries.recv().await {
        match delivery.outcome().await {
            Err(error) => sender::note_failure(output, &error.to_string()).await,
            Ok(_) => {
                let latency = since.elapsed();
                stats.record(latency, bytes);
                if warmup > 0 && index >= warmup {
                    steady.record(latency, bytes);
                }
            }
        }
        if output.signals.received().is_none()
            && let Some(report) = stats.report(interval)
        {
            // If the output keeps failing, the write of the summary reports the error.
            output.print(Entries::from_line(&report)).await;
        }
    }
    if warmup > 0 { format!("{}\n{}", stats.summary(), steady.summary()) } else { stats.summary() }
}

fn connect(options: &Options) -> Result<Producer, Failure> {
    let mut properties = connect::properties(options)?;
    // `--producer-props` takes several values. All but the first are parsed as positional arguments.
    properties.extend(connect::pairs(options.rest.iter().map(String::as_str)));
    let servers =
        options.value("bootstrap-server").or(properties.get("bootstrap.servers").map(String::as_str));
    let missing =
        "At least one of --bootstrap-server, --command-property or --command-config must be specified.";
    let servers = servers.ok_or_else(|| Failure::Usage(missing.to_owned()))?;
    let cluster = Cluster::new(servers, &properties, "perf-producer-client")?;
    Ok(Producer::new(cluster.admin.clone(), client_options::producer(&properties)?))
}

/// A linear congruential generator.
struct Random(u64);

impl Random {
    fn new(seed: i64) -> Self {
        Self(0x9e37_79b9_7f4a_7c15_u64.wrapping_add_signed(seed))
    }

    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((u128::from(self.0) * u128::from(end)) >> 64) as u64
    }
}

/// The distribution of the keys, with the number of different keys.
enum Keys {
    None,
    Range(u64),
    Random(u64, Random),
}

impl Keys {
    fn new(options: &Options, random: Random) -> Result<Self, Failure> {
        let count: Option<u64> = options.number("record-key-range")?;
        let problem = match (options.value("key-distribution").unwrap_or("none"), count) {
            (_, Some(0)) => "--record-key-range should be greater than zero.",
            ("none", None) => return Ok(Self::None),
            ("range", Some(count)) => return Ok(Self::Range(count)),
            ("random", Some(count)) => return Ok(Self::Random(count, random)),
            ("none", _) => {
                "--key-distribution must be 'range' or 'random' when --record-key-range is specified."
            }
            ("range" | "random", _) => {
                "--record-key-range is required when --key-distribution is 'range' or 'random'."
            }
            _ => "--key-distribution must be 'none', 'range' or 'random'.",
        };
        Err(Failure::Usage(problem.to_owned()))
    }

    fn at(&mut self, index: u64) -> Option<Bytes> {
        let key = match self {
            Self::None => return None,
            Self::Range(count) => index % *count,
            Self::Random(count, random) => random.below(*count),
        };
        Some(key.to_string().into())
    }
}

enum Payloads {
    Numbers,
    /// Payloads that are sent in rotation.
    Some(Vec<Bytes>),
}

impl Payloads {
    fn new(options: &Options, random: &mut Random) -> Result<Self, Failure> {
        match options.one_of(&["record-size", "payload-file", "payload-monotonic"])? {
            "payload-monotonic" => Ok(Self::Numbers),
            "record-size" => {
                let size: usize = options.number("record-size")?.unwrap_or_default();
                if size == 0 {
                    return Err(Failure::Usage("--record-size should be greater than zero.".to_owned()));
                }
                // Pseudo-random letters, so that a compression codec finds no repeating pattern.
                let mut letter = || b'A' + random.below(26) as u8;
                Ok(Self::Some((0..64).map(|_| (0..size).map(|_| letter()).collect()).collect()))
            }
            _ => {
                let path = options.required("payload-file")?;
                let text = std::fs::read_to_string(path)
                    .map_err(|error| Failure::Failed(format!("{path}: {error}")))?;
                let delimiter = options.value("payload-delimiter").filter(|it| *it != "\\n").unwrap_or("\n");
                let payloads = Separator::new(delimiter)
                    .and_then(|separator| separator.split(&text))
                    .map_err(|error| Failure::Failed(format!("--payload-delimiter: {error}")))?;
                if matches!(payloads.as_slice(), [] | [""]) {
                    return Err(Failure::Failed("File does not exist or empty file provided.".to_owned()));
                }
                Ok(Self::Some(payloads.into_iter().map(|payload| payload.to_owned().into()).collect()))
            }
        }
    }

    fn at(&self, index: u64) -> Bytes {
        match self {
            Self::Numbers => index.to_string().into(),
            Self::Some(payloads) => {
                let position = (index % payloads.len() as u64) as usize;
                payloads[position].clone()
            }
        }
    }
}

/// Latency and throughput statistics since a point in time.
struct Stats {
    began: Instant,
    name: &'static str,
    first: u64,
    all: Latencies,
    window: Latencies,
    window_began: Instant,
}

/// The latency histogram, in milliseconds, and the total size of the delivered records.
struct Latencies {
    ms: Histogram<u64>,
    bytes: usize,
}

impl Latencies {
    fn new() -> Self {
        Self { ms: Histogram::new(3).expect("three digits are allowed"), bytes: 0 }
    }

    fn record(&mut self, latency: Duration, bytes: usize) {
        let ms = u32::try_from(latency.as_millis()).unwrap_or(u32::MAX);
        self.ms.record(ms.into()).expect("the histogram grows to hold any 32-bit value");
        self.bytes += bytes;
    }

    /// Returns records per second and megabytes per second.
    fn rates(&self, since: Instant) -> (f64, f64) {
        let elapsed = since.elapsed().as_secs_f64().max(0.001);
        (self.ms.len() as f64 / elapsed, self.bytes as f64 / elapsed / MB)
    }
}

impl Stats {
    fn new(began: Instant, name: &'static str, first: u64) -> Self {
        Self { began, name, first, all: Latencies::new(), window: Latencies::new(), window_began: began }
    }

    fn record(&mut self, latency: Duration, bytes: usize) {
        if self.all.ms.is_empty() && self.first > 0 {
            self.began = Instant::now().checked_sub(latency).unwrap_or(self.began);
        }
        self.all.record(latency, bytes);
        self.window.record(latency, bytes);
    }

    fn report(&mut self, interval: Duration) -> Option<String> {
        if self.window_began.elapsed() < interval || self.window.ms.is_empty() {
            return None;
        }
        let (records, megabytes) = self.window.rates(self.window_began);
        let ms = &self.window.ms;
        let report = format!(
            "{} records sent, {records:.1} records/sec ({megabytes:.2} MB/sec), {:.1} ms avg latency, {:.1} ms max latency.",
            ms.len(),
            ms.mean(),
            ms.max() as f64
        );
        (self.window, self.window_began) = (Latencies::new(), Instant::now());
        Some(report)
    }

    fn summary(&self) -> String {
        let (records, megabytes) = self.all.rates(self.began);
        let ms = &self.all.ms;
        let [median, most, nearly_all, all] =
            [0.5, 0.95, 0.99, 0.999].map(|share| ms.value_at_quantile(share));
        format!(
            "{}{} records sent, {records:.6} records/sec ({megabytes:.2} MB/sec), {:.2} ms avg latency, {:.2} ms max \
             latency, {median} ms 50th, {most} ms 95th, {nearly_all} ms 99th, {all} ms 99.9th.",
            ms.len(),
            self.name,
            ms.mean(),
            ms.max() as f64
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_latencies_are_recorded() {
        let mut latencies = Latencies::new();
        latencies.record(Duration::from_secs(10), 1);
        assert!(latencies.ms.equivalent(latencies.ms.max(), 10_000));
    }
}
