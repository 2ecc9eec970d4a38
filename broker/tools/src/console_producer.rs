//! `kafka-console-producer`: sends each line of standard input as a record.

use std::time::Duration;

use bytes::Bytes;
use milena_client::Producer;

use crate::Out;
use crate::client_options;
use crate::connect::{self, Cluster, Properties};
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};
use crate::sender::{self, LINE_BYTES_MAX, Lines, Mode};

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

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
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
    let mut settings = client_options::producer(&properties)?;
    let mode = if options.has("sync") { Mode::Synchronous } else { Mode::Continue };
    if mode == Mode::Synchronous {
        // No second record can join a batch.
        settings.linger = Duration::ZERO;
    }
    let mut output = sender::start(out)?;
    let lines = Lines::from_stdin(LINE_BYTES_MAX.max(settings.buffer_bytes), ">")?;
    let producer = Producer::new(cluster.admin.clone(), settings);
    let parse = |line: Bytes, number: u64| format.record(topic, &line, number).map(Some);
    let sent = sender::send_lines(&producer, lines, parse, mode, &mut output).await;
    sender::finish(output, sent.result).await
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
