//! `milena produce`: sends one record for each line of standard input.

use bytes::Bytes;
use milena_client::json_lines::{self, InvalidLine};
use milena_client::{Producer, ProducerOptions, ProducerRecord};
use milena_protocol::PartitionIndex;

use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::sender::{self, LINE_BYTES_MAX, Lines, Mode, Sent};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

#[derive(Debug, clap::Args)]
#[command(after_help = format!(
    "Each line is sent as it arrives, and may have up to {} MiB. End the input with Ctrl-D or Ctrl-C.",
    LINE_BYTES_MAX >> 20
))]
pub(super) struct Arguments {
    /// The topic to write to
    topic: String,
    /// The key of every record
    #[arg(short, long, conflicts_with = "separator")]
    key: Option<String>,
    /// The separator between the key and the value in each line
    #[arg(short, long, value_name = "TEXT")]
    separator: Option<String>,
    /// Add a header to every record; may be repeated
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE", value_parser = header)]
    headers: Vec<(String, Option<Bytes>)>,
    /// Read each line as a JSON object, as written by `milena consume -o json` or the console's export
    #[arg(long, conflicts_with_all = ["key", "separator"])]
    json: bool,
    /// Write to this partition
    #[arg(long)]
    partition: Option<i32>,
    /// With --json: write each record to the partition that its line names
    #[arg(long, requires = "json", conflicts_with_all = ["partition", "key", "separator"])]
    keep_partitions: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("expected NAME=VALUE")]
struct InvalidHeader;

/// Why a line of the input is invalid.
#[derive(Debug, thiserror::Error)]
enum LineError {
    #[error("missing separator {0}")]
    MissingSeparator(String),
    #[error(transparent)]
    Json(#[from] InvalidLine),
}

pub(super) async fn run(cluster: &Cluster, arguments: Arguments, out: &mut Out) -> Result<(), Failure> {
    let producer = Producer::new(cluster.admin.clone(), ProducerOptions::default());
    let parse = |mut line: Bytes, number: u64| {
        if number == 1 && line.starts_with(BYTE_ORDER_MARK) {
            line = line.slice(BYTE_ORDER_MARK.len()..);
        }
        if arguments.json && line.trim_ascii().is_empty() {
            return Ok(None);
        }
        record(&arguments, line)
            .map(Some)
            .map_err(|reason| Failure::Failed(format!("line {number}: {reason}")))
    };
    let mut output = sender::start(out)?;
    let lines = Lines::from_stdin(LINE_BYTES_MAX, "")?;
    let Sent { count, result } = sender::send_lines(&producer, lines, parse, Mode::Stop, &mut output).await;
    let noun = if count == 1 { "record" } else { "records" };
    output.note(&format!("Wrote {count} {noun} to {}.", arguments.topic)).await;
    sender::finish(output, result).await
}

fn header(text: &str) -> Result<(String, Option<Bytes>), InvalidHeader> {
    let (name, value) = text.split_once('=').ok_or(InvalidHeader)?;
    Ok((name.to_owned(), Some(value.to_owned().into())))
}

fn record(arguments: &Arguments, line: Bytes) -> Result<ProducerRecord, LineError> {
    let mut record = if arguments.json {
        json_lines::parse(&line)?
    } else if let Some(separator) = &arguments.separator {
        let found = line.windows(separator.len().max(1)).position(|part| part == separator.as_bytes());
        let at = found.ok_or_else(|| LineError::MissingSeparator(separator.clone()))?;
        let (key, value) = (Some(line.slice(..at)), Some(line.slice(at + separator.len()..)));
        ProducerRecord { key, value, ..ProducerRecord::default() }
    } else {
        ProducerRecord {
            key: arguments.key.clone().map(Bytes::from),
            value: Some(line),
            ..ProducerRecord::default()
        }
    };
    record.topic.clone_from(&arguments.topic);
    record.headers.extend_from_slice(&arguments.headers);
    if !arguments.keep_partitions {
        record.partition = arguments.partition.map(PartitionIndex);
    }
    Ok(record)
}
