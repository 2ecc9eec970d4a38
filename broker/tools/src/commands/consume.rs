//! `milena consume`: prints records as text, or as JSON lines that `milena produce` can read.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::str::FromStr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jiff::{SignedDuration, Timestamp as Time};
use milena_client::admin::{OffsetSpec, TopicPartition};
use milena_client::{Consumer, ConsumerOptions, ConsumerRecord, Position};
use milena_protocol::{Offset, PartitionIndex, Timestamp};
use regex::bytes::Regex;
use serde_json::{Map, Value, json};

use super::table::Format;
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;

/// The timeout of one poll.
const WAIT: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    topic: String,
    /// Read only this partition
    #[arg(long)]
    partition: Option<i32>,
    /// Where to start: start, end, an offset, -N for the last N records of each partition, or @TIME
    #[arg(long, default_value = "end", allow_hyphen_values = true)]
    offset: OffsetArg,
    /// Exit after the records that exist now
    #[arg(long)]
    exit_at_end: bool,
    /// Exit after this many records
    #[arg(short = 'n', long)]
    max: Option<usize>,
    /// Print only records whose key or value matches
    #[arg(long, value_name = "REGEX")]
    grep: Option<Regex>,
    /// Format of each record: %t topic, %p partition, %o offset, %T time, %k key, %v value
    #[arg(long, default_value = "%v")]
    format: String,
}

/// An offset given on the command line, which is resolved for each partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OffsetArg {
    Start,
    End,
    Offset(i64),
    /// This many records before the end.
    Last(i64),
    At(Timestamp),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid value {0}: expected start, end, an offset, -N or @TIME")]
pub(super) struct InvalidOffset(String);

impl FromStr for OffsetArg {
    type Err = InvalidOffset;

    fn from_str(text: &str) -> Result<Self, InvalidOffset> {
        let invalid = || InvalidOffset(text.to_owned());
        match text {
            "start" => Ok(Self::Start),
            "end" => Ok(Self::End),
            _ => match text.strip_prefix('@') {
                Some(time) => parse_time(time).map(Self::At).ok_or_else(invalid),
                None => match text.parse::<i64>() {
                    Ok(offset) if offset < 0 => Ok(Self::Last(offset.saturating_neg())),
                    Ok(offset) => Ok(Self::Offset(offset)),
                    Err(_) => Err(invalid()),
                },
            },
        }
    }
}

/// Parses a time: `2026-01-31T12:00:00Z`, milliseconds since the Unix epoch, `now`, or `-1h` for an hour ago.
fn parse_time(text: &str) -> Option<Timestamp> {
    let time = match text.strip_prefix('-') {
        _ if text == "now" => Time::now(),
        Some(ago) => Time::now().checked_sub(ago.parse::<SignedDuration>().ok()?).ok()?,
        None => text.parse().ok().or_else(|| Time::from_millisecond(text.parse().ok()?).ok())?,
    };
    Some(Timestamp(time.as_millisecond()))
}

pub(super) async fn run(
    cluster: &Cluster,
    arguments: Arguments,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    let (positions, ends) = positions(cluster, &arguments).await?;
    let mut consumer = Consumer::new(cluster.admin.clone(), ConsumerOptions::default());
    consumer.assign(positions);
    let mut left = arguments.max.unwrap_or(usize::MAX);
    while left > 0 {
        if arguments.exit_at_end && has_reached(&consumer, &ends) {
            break;
        }
        for record in consumer.poll(WAIT).await? {
            let is_new = |end: &i64| record.record.offset.0 >= *end;
            let partition = (record.topic.to_string(), record.partition);
            if left == 0
                || arguments.exit_at_end && ends.get(&partition).is_some_and(is_new)
                || !matches_grep(&record, arguments.grep.as_ref())
            {
                continue;
            }
            left -= 1;
            if format == Format::Text {
                print(&record, &arguments.format, out)?;
            } else {
                writeln!(out, "{}", object(&record))?;
            }
        }
        out.flush()?;
    }
    Ok(())
}

/// Returns the start position and the current end offset of each partition.
async fn positions(
    cluster: &Cluster,
    arguments: &Arguments,
) -> Result<(BTreeMap<TopicPartition, Position>, BTreeMap<TopicPartition, i64>), Failure> {
    let topics = [arguments.topic.clone()];
    let described = cluster.retry(async || cluster.admin.describe_topics(&topics).await).await?;
    let described = described.into_values().next().and_then(Result::ok);
    let described =
        described.ok_or_else(|| Failure::Failed(format!("topic {} does not exist", arguments.topic)))?;
    let is_selected =
        |index: &PartitionIndex| arguments.partition.is_none_or(|requested| index.0 == requested);
    let indexes: Vec<_> =
        described.partitions.iter().map(|partition| partition.index).filter(is_selected).collect();
    let offsets = async |spec: OffsetSpec| -> Result<BTreeMap<TopicPartition, i64>, Failure> {
        let requested: BTreeMap<_, _> =
            indexes.iter().map(|index| ((arguments.topic.clone(), *index), spec)).collect();
        let found = cluster.retry(async || cluster.admin.list_offsets(&requested, false).await).await?;
        Ok(found
            .into_iter()
            .filter_map(|(partition, found)| Some((partition, found.ok()?.offset.0)))
            .collect())
    };
    let ends = offsets(OffsetSpec::Latest).await?;
    let time_offsets = match arguments.offset {
        OffsetArg::At(time) => offsets(OffsetSpec::At(time)).await?,
        _ => BTreeMap::new(),
    };
    let position = |(partition, end): (&TopicPartition, &i64)| {
        let position = match arguments.offset {
            OffsetArg::Start => Position::Start,
            OffsetArg::End => Position::At(Offset(*end)),
            OffsetArg::Offset(offset) => Position::At(Offset(offset)),
            OffsetArg::Last(count) => Position::At(Offset(end.saturating_sub(count).max(0))),
            OffsetArg::At(_) => Position::At(Offset(
                time_offsets.get(partition).copied().filter(|at| *at >= 0).unwrap_or(*end),
            )),
        };
        (partition.clone(), position)
    };
    Ok((ends.iter().map(position).collect(), ends))
}

fn has_reached(consumer: &Consumer, ends: &BTreeMap<TopicPartition, i64>) -> bool {
    let offsets = consumer.offsets();
    ends.iter()
        .all(|(partition, end)| *end == 0 || offsets.get(partition).is_some_and(|offset| offset.0 >= *end))
}

fn matches_grep(record: &ConsumerRecord, grep: Option<&Regex>) -> bool {
    let matches =
        |part: &Option<Bytes>, regex: &Regex| part.as_ref().is_some_and(|part| regex.is_match(part));
    grep.is_none_or(|regex| matches(&record.record.key, regex) || matches(&record.record.value, regex))
}

fn print(record: &ConsumerRecord, format: &str, out: &mut Out) -> Result<(), Failure> {
    let mut letters = format.chars();
    while let Some(letter) = letters.next() {
        if letter != '%' {
            write!(out, "{letter}")?;
            continue;
        }
        match letters.next() {
            Some('t') => write!(out, "{}", record.topic)?,
            Some('p') => write!(out, "{}", record.partition)?,
            Some('o') => write!(out, "{}", record.record.offset)?,
            Some('T') => write!(out, "{}", record.record.timestamp.0)?,
            Some('k') => out.write_all(record.record.key.as_deref().unwrap_or_default())?,
            Some('v') => out.write_all(record.record.value.as_deref().unwrap_or_default())?,
            other => write!(out, "%{}", other.map(String::from).unwrap_or_default())?,
        }
    }
    Ok(writeln!(out)?)
}

/// Returns the record in the format of `milena produce --json`. Data that is not UTF-8 goes into `key_base64` or `value_base64`.
fn object(record: &ConsumerRecord) -> Value {
    let mut object = Map::new();
    object.insert("topic".to_owned(), record.topic.to_string().into());
    object.insert("partition".to_owned(), record.partition.0.into());
    object.insert("offset".to_owned(), record.record.offset.0.into());
    object.insert("timestamp".to_owned(), record.record.timestamp.0.into());
    let mut part = |name: &str, bytes: Option<&[u8]>| match bytes.map(std::str::from_utf8) {
        None => drop(object.insert(name.to_owned(), Value::Null)),
        Some(Ok(text)) => drop(object.insert(name.to_owned(), text.into())),
        Some(Err(_)) => {
            let encoded = STANDARD.encode(bytes.unwrap_or_default());
            object.insert(format!("{name}_base64"), encoded.into());
        }
    };
    part("key", record.record.key.as_deref());
    part("value", record.record.value.as_deref());
    let headers: Vec<Value> = record
        .record
        .headers
        .iter()
        .map(|header| json!([&*header.key, header.value.as_deref().map(String::from_utf8_lossy)]))
        .collect();
    if !headers.is_empty() {
        object.insert("headers".to_owned(), headers.into());
    }
    object.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_arguments_are_parsed() {
        let table = [
            ("start", OffsetArg::Start),
            ("end", OffsetArg::End),
            ("7", OffsetArg::Offset(7)),
            ("-7", OffsetArg::Last(7)),
            ("@5", OffsetArg::At(Timestamp(5))),
            ("@1970-01-01T00:00:01Z", OffsetArg::At(Timestamp(1000))),
        ];
        for (text, expected) in table {
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
        assert!(matches!("@-1h".parse(), Ok(OffsetArg::At(_))));
        for text in ["", "x", "@", "@x", "1.5"] {
            assert!(text.parse::<OffsetArg>().is_err(), "{text}");
        }
    }
}
