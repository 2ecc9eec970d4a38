//! `kafka-console-producer`: sends each line of standard input as a record.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use milena_client::{Delivery, Producer};
use tokio::sync::mpsc;

use crate::Out;
use crate::client_options;
use crate::connect::{self, Cluster, Properties};
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};

mod line;

use line::LineFormat;

const ABOUT: &str = "Send lines of standard input to a topic.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    ("topic", Takes::Value, "the topic to write to"),
    ("sync", Takes::Nothing, "wait until each record is acknowledged"),
    ("compression-codec", Takes::Optional, "gzip [without a value], snappy, lz4, zstd or none"),
    ("batch-size", Takes::Value, "largest batch, in bytes"),
    ("timeout", Takes::Value, "milliseconds that a record waits for its batch to fill"),
    ("request-required-acks", Takes::Value, "0, 1 or all"),
    ("request-timeout-ms", Takes::Value, "timeout of one request"),
    ("max-block-ms", Takes::Value, "timeout for fetching the topic metadata"),
    ("max-memory-bytes", Takes::Value, "maximum memory for records that are not sent yet"),
    ("max-partition-memory-bytes", Takes::Value, "the same as --batch-size"),
    ("message-send-max-retries", Takes::Value, "has no effect: use delivery.timeout.ms"),
    ("retry-backoff-ms", Takes::Value, "has no effect"),
    ("metadata-expiry-ms", Takes::Value, "has no effect"),
    ("socket-buffer-size", Takes::Value, "has no effect"),
    ("command-config", Takes::Value, "properties file of the producer"),
    ("command-property", Takes::Values, "property of the producer: name=value"),
    ("line-reader", Takes::Value, "only LineMessageReader is supported"),
    ("reader-property", Takes::Values, "parse.key=true, key.separator=, parse.headers=true, null.marker="),
    ("reader-config", Takes::Value, "properties file of the reader"),
];
/// Options that set a producer property: the option, the property and its default.
const PROPERTIES: [(&str, &str, Option<&str>); 7] = [
    ("timeout", "linger.ms", Some("1000")),
    ("request-required-acks", "acks", Some("-1")),
    ("request-timeout-ms", "request.timeout.ms", None),
    ("max-block-ms", "max.block.ms", None),
    ("max-memory-bytes", "buffer.memory", None),
    ("batch-size", "batch.size", None),
    ("max-partition-memory-bytes", "batch.size", None),
];
/// Maximum number of lines that were read from standard input and are waiting for the producer.
const LINES_AHEAD: usize = 1000;

pub(crate) async fn run(arguments: Vec<String>, _: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let topic = options.required("topic")?;
    if let Some(class) = options.value("line-reader").filter(|class| !class.ends_with("LineMessageReader")) {
        return Err(Failure::Failed(format!("{class} is not a supported Java class")));
    }
    let properties = properties(&options)?;
    let mut format = options.value("reader-config").map(connect::read).transpose()?.unwrap_or_default();
    format.extend(connect::pairs(options.values("reader-property")));
    let format = LineFormat::new(&format)?;
    let cluster = Cluster::new(options.required("bootstrap-server")?, &properties, "console-producer")?;
    let producer = Producer::new(cluster.admin.clone(), client_options::producer(&properties)?);
    let failures = Arc::new(AtomicU64::new(0));
    let mut lines = read_lines();
    let mut number = 0;
    while let Some(line) = lines.recv().await {
        number += 1;
        let delivery = producer.send(format.record(topic, &line?, number)?).await?;
        if options.has("sync") {
            delivery.outcome().await?;
        } else {
            tokio::spawn(report(delivery, failures.clone()));
        }
    }
    producer.flush().await;
    // All deliveries have completed. Yield, so that the `report` tasks can print their errors before the tool exits.
    tokio::task::yield_now().await;
    Ok(())
}

fn properties(options: &Options) -> Result<Properties, Failure> {
    let mut properties = connect::properties(options)?;
    for (option, property, default) in PROPERTIES {
        if let Some(value) = options.value(option) {
            properties.insert(property.to_owned(), value.to_owned());
        } else if let Some(default) = default {
            properties.entry(property.to_owned()).or_insert_with(|| default.to_owned());
        }
    }
    if options.has("compression-codec") {
        let codec = options.value("compression-codec").unwrap_or("gzip");
        properties.insert("compression.type".to_owned(), codec.to_owned());
    }
    Ok(properties)
}

/// Prints an error if a record is not delivered. As in Apache Kafka, this does not change the exit code.
async fn report(delivery: Delivery, failures: Arc<AtomicU64>) {
    if let Err(error) = delivery.outcome().await {
        let count = failures.fetch_add(1, Ordering::Relaxed) + 1;
        eprintln!("record not delivered ({count} so far): {error}");
    }
}

/// Reads lines from standard input on a separate thread, and strips their line endings.
fn read_lines() -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, lines) = mpsc::channel(LINES_AHEAD);
    std::thread::spawn(move || {
        let is_interactive = io::stdin().is_terminal() && io::stdout().is_terminal();
        let mut input = io::stdin().lock();
        loop {
            if is_interactive {
                let mut out = io::stdout();
                out.write_all(b">").and_then(|()| out.flush()).ok();
            }
            let mut line = Vec::new();
            let read = input.read_until(b'\n', &mut line);
            if matches!(read, Ok(0)) {
                return;
            }
            for end in [b'\n', b'\r'] {
                line.pop_if(|last| *last == end);
            }
            let is_over = read.is_err();
            if sender.blocking_send(read.map(|_| line)).is_err() || is_over {
                return;
            }
        }
    });
    lines
}
