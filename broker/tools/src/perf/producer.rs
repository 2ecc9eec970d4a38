//! `kafka-producer-perf-test`. Scripts parse the last line of the output.

use std::cell::RefCell;
use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use hdrhistogram::Histogram;
use milena_client::{Producer, ProducerRecord};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::MB;
use crate::Out;
use crate::client_options;
use crate::connect::{self, Cluster};
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};

const ABOUT: &str = "Measure how fast records are written.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    ("topic", Takes::Value, "topic to produce to"),
    ("num-records", Takes::Value, "number of records to produce"),
    ("record-size", Takes::Value, "size of each record in bytes"),
    ("payload-file", Takes::Value, "file with the record values to send"),
    ("payload-delimiter", Takes::Value, "delimiter between the values in the payload file [newline]"),
    ("payload-monotonic", Takes::Nothing, "send increasing numbers as record values"),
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
    let payloads = Payloads::new(&options)?;
    let producer = connect(&options)?;
    let topic = options.required("topic")?;
    let began = Instant::now();
    let stats = RefCell::new(Stats::new(began, "", 0));
    let steady = RefCell::new((warmup > 0).then(|| Stats::new(began, " steady state", warmup)));
    let (sent, mut deliveries) = mpsc::unbounded_channel();
    let send = async {
        for index in 0..records {
            let value = payloads.at(index);
            let (since, bytes) = (Instant::now(), value.len());
            let record =
                ProducerRecord { topic: topic.to_owned(), value: Some(value), ..ProducerRecord::default() };
            // The `sent` channel needs no bound, because the producer's buffer limits the number of records in flight.
            sent.send((index, since, bytes, producer.send(record).await?)).ok();
            if throughput > 0.0 {
                sleep_until(began + Duration::from_secs_f64((index + 1) as f64 / throughput)).await;
            } else if index % 64 == 0 {
                tokio::task::yield_now().await;
            }
        }
        drop(sent);
        producer.flush().await;
        Ok::<(), Failure>(())
    };
    let count = async {
        while let Some((index, since, bytes, delivery)) = deliveries.recv().await {
            match delivery.outcome().await {
                Err(error) => eprintln!("{error}"),
                Ok(_) => {
                    let latency = since.elapsed();
                    stats.borrow_mut().record(latency, bytes);
                    if let Some(steady) = steady.borrow_mut().as_mut().filter(|steady| index >= steady.first)
                    {
                        steady.record(latency, bytes);
                    }
                }
            }
            stats.borrow_mut().report(interval, out)?;
        }
        Ok::<(), Failure>(())
    };
    tokio::try_join!(send, count)?;
    stats.into_inner().finish(out)?;
    steady.into_inner().map_or(Ok(()), |steady| steady.finish(out))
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

enum Payloads {
    Numbers,
    /// Payloads that are sent in rotation.
    Some(Vec<Bytes>),
}

impl Payloads {
    fn new(options: &Options) -> Result<Self, Failure> {
        match options.one_of(&["record-size", "payload-file", "payload-monotonic"])? {
            "payload-monotonic" => Ok(Self::Numbers),
            "record-size" => {
                let size: usize = options.number("record-size")?.unwrap_or_default();
                if size == 0 {
                    return Err(Failure::Usage("--record-size should be greater than zero.".to_owned()));
                }
                // Pseudo-random letters, so that a compression codec finds no repeating pattern.
                let mut state = 0x9e37_79b9_7f4a_7c15_u64;
                let mut letter = || {
                    state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    b'A' + ((state >> 33) % 26) as u8
                };
                Ok(Self::Some((0..64).map(|_| (0..size).map(|_| letter()).collect()).collect()))
            }
            _ => {
                let path = options.required("payload-file")?;
                let text = std::fs::read_to_string(path)
                    .map_err(|error| Failure::Failed(format!("{path}: {error}")))?;
                let delimiter = options.value("payload-delimiter").filter(|it| *it != "\\n").unwrap_or("\n");
                let text = text.strip_suffix(delimiter).unwrap_or(&text);
                if text.is_empty() {
                    return Err(Failure::Failed("File does not exist or empty file provided.".to_owned()));
                }
                Ok(Self::Some(text.split(delimiter).map(|payload| payload.to_owned().into()).collect()))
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
        self.ms.saturating_record(u64::try_from(latency.as_millis()).unwrap_or(u64::MAX));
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

    fn report(&mut self, interval: Duration, out: &mut Out) -> Result<(), Failure> {
        if self.window_began.elapsed() < interval || self.window.ms.is_empty() {
            return Ok(());
        }
        let (records, megabytes) = self.window.rates(self.window_began);
        let ms = &self.window.ms;
        writeln!(
            out,
            "{} records sent, {records:.1} records/sec ({megabytes:.2} MB/sec), {:.1} ms avg latency, {:.1} ms max latency.",
            ms.len(),
            ms.mean(),
            ms.max() as f64
        )?;
        out.flush()?;
        (self.window, self.window_began) = (Latencies::new(), Instant::now());
        Ok(())
    }

    fn finish(self, out: &mut Out) -> Result<(), Failure> {
        let (records, megabytes) = self.all.rates(self.began);
        let ms = &self.all.ms;
        let [median, most, nearly_all, all] =
            [0.5, 0.95, 0.99, 0.999].map(|share| ms.value_at_quantile(share));
        Ok(writeln!(
            out,
            "{}{} records sent, {records:.6} records/sec ({megabytes:.2} MB/sec), {:.2} ms avg latency, {:.2} ms max \
             latency, {median} ms 50th, {most} ms 95th, {nearly_all} ms 99th, {all} ms 99.9th.",
            ms.len(),
            self.name,
            ms.mean(),
            ms.max() as f64
        )?)
    }
}
