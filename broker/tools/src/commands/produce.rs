//! `milena produce`: sends one record for each line of standard input.

use std::io::{self, BufRead as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use milena_client::{Producer, ProducerOptions, ProducerRecord};
use milena_protocol::{PartitionIndex, Timestamp};
use serde_json::Value;

use crate::connect::Cluster;
use crate::failure::Failure;

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    topic: String,
    /// The key of every record
    #[arg(short, long, conflicts_with = "separator")]
    key: Option<String>,
    /// The separator between the key and the value in each line
    #[arg(short, long, value_name = "TEXT")]
    separator: Option<String>,
    /// Read each line as a JSON object, as printed by `milena consume -o json`
    #[arg(long, conflicts_with_all = ["key", "separator"])]
    json: bool,
    /// Write to this partition
    #[arg(long)]
    partition: Option<i32>,
}

/// Why a line of the input is invalid.
#[derive(Debug, thiserror::Error)]
enum LineError {
    #[error("missing separator {0}")]
    MissingSeparator(String),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("not a JSON object")]
    NotAnObject,
    #[error("{field}: {error}")]
    Base64 { field: String, error: base64::DecodeError },
    #[error("each header must be a pair of name and value")]
    InvalidHeader,
}

pub(super) async fn run(cluster: &Cluster, arguments: Arguments) -> Result<(), Failure> {
    let producer = Producer::new(cluster.admin.clone(), ProducerOptions::default());
    let mut deliveries = Vec::new();
    for (number, line) in (1..).zip(io::stdin().lock().split(b'\n')) {
        let mut line = line?;
        if line.last() == Some(&b'\r') {
            line.pop();
        }
        let record =
            record(&arguments, line).map_err(|reason| Failure::Failed(format!("line {number}: {reason}")))?;
        deliveries.push(producer.send(record).await?);
        if deliveries.len() >= 10_000 {
            await_deliveries(&mut deliveries).await?;
        }
    }
    producer.flush().await;
    await_deliveries(&mut deliveries).await
}

async fn await_deliveries(deliveries: &mut Vec<milena_client::Delivery>) -> Result<(), Failure> {
    for delivery in deliveries.drain(..) {
        delivery.outcome().await?;
    }
    Ok(())
}

fn record(arguments: &Arguments, line: Vec<u8>) -> Result<ProducerRecord, LineError> {
    let partition = arguments.partition.map(PartitionIndex);
    let mut record =
        ProducerRecord { topic: arguments.topic.clone(), partition, ..ProducerRecord::default() };
    if arguments.json {
        return object(record, &line);
    }
    record.key = arguments.key.clone().map(Into::into);
    record.value = Some(line.clone().into());
    if let Some(separator) = &arguments.separator {
        let found = line.windows(separator.len().max(1)).position(|part| part == separator.as_bytes());
        let at = found.ok_or_else(|| LineError::MissingSeparator(separator.clone()))?;
        record.key = Some(Bytes::copy_from_slice(&line[..at]));
        record.value = Some(Bytes::copy_from_slice(&line[at + separator.len()..]));
    }
    Ok(record)
}

fn object(mut record: ProducerRecord, line: &[u8]) -> Result<ProducerRecord, LineError> {
    let object: Value = serde_json::from_slice(line)?;
    if !object.is_object() {
        return Err(LineError::NotAnObject);
    }
    let part = |name: &str| -> Result<Option<Bytes>, LineError> {
        let encoded = object.get(format!("{name}_base64")).and_then(Value::as_str);
        if let Some(encoded) = encoded {
            return STANDARD
                .decode(encoded)
                .map(|bytes| Some(bytes.into()))
                .map_err(|error| LineError::Base64 { field: name.to_owned(), error });
        }
        Ok(match object.get(name) {
            None | Some(Value::Null) => None,
            Some(Value::String(text)) => Some(text.clone().into()),
            // Any other JSON value is sent as its JSON text.
            Some(value) => Some(value.to_string().into()),
        })
    };
    (record.key, record.value) = (part("key")?, part("value")?);
    record.timestamp = object.get("timestamp").and_then(Value::as_i64).map(Timestamp);
    for header in object.get("headers").and_then(Value::as_array).into_iter().flatten() {
        let name = header.get(0).and_then(Value::as_str).ok_or(LineError::InvalidHeader)?;
        let value = header.get(1).and_then(Value::as_str).map(|value| value.to_owned().into());
        record.headers.push((name.to_owned(), value));
    }
    Ok(record)
}
