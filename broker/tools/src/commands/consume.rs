//! `milena consume`: prints records as text, as a YAML list, or as JSON lines that `milena produce` can read.
//!
//! In a group, it commits only the records that it has printed.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::str::FromStr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use jiff::{SignedDuration, Timestamp as Time};
use milena_client::admin::{OffsetSpec, TopicPartition};
use milena_client::{
    ClientError, ConsumerOptions, ConsumerRecord, GroupOptions, Position, Reset, json_lines,
};
use milena_protocol::{ErrorCode, Offset, Timestamp};
use regex::bytes::Regex;

use super::table::Format;
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::output::{Entries, Output};
use crate::reader::{Reader, Source};

mod template;

/// The timeout of one poll.
const WAIT: Duration = Duration::from_millis(500);

type Offsets = BTreeMap<TopicPartition, i64>;

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// The topic to read
    topic: String,
    /// Read as a member of this group, and commit the printed records.
    /// --offset (start or end) applies where the group has no offset
    #[arg(short, long, conflicts_with_all = ["partition", "grep"])]
    group: Option<String>,
    /// Leave out the records of open and aborted transactions [the default]
    #[arg(long = "read-committed", id = "read_committed")]
    _read_committed: bool,
    /// Also print the records of open and aborted transactions
    #[arg(long, conflicts_with = "read_committed")]
    read_uncommitted: bool,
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
    /// Format of each record: %t topic, %p partition, %o offset, %T time, %k key, %v value, and the escapes \n \r \t \\ \xNN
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
    let reset = match (&arguments.group, arguments.offset) {
        (None, _) | (_, OffsetArg::Start) => Reset::Earliest,
        (_, OffsetArg::End) => Reset::Latest,
        _ => {
            let message =
                "with --group, --offset must be start or end; `milena group reset` sets other offsets\n";
            return Err(Failure::Clap(clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, message)));
        }
    };
    let partitions = partitions(cluster, &arguments).await?;
    if arguments.exit_at_end && !arguments.read_uncommitted {
        await_open_transactions(cluster, &arguments, &partitions).await?;
    }
    let ends = offsets(cluster, &arguments, &partitions, OffsetSpec::Latest).await?;
    let source = match arguments.group {
        Some(_) => Source::Topic(arguments.topic.clone()),
        None => Source::Partitions(positions(cluster, &arguments, &ends).await?),
    };
    let options =
        ConsumerOptions { read_committed: !arguments.read_uncommitted, reset, ..ConsumerOptions::default() };
    let mut reader =
        Reader::new(&cluster.admin, source, options, arguments.group.clone().map(GroupOptions::new));
    let mut output = Output::new(out)?;
    let result = print(&mut reader, &arguments, &ends, format, &mut output).await;
    let closed = output.commit(reader.close()).await;
    output.report([result, closed]).await?;
    output.signals.exit_if_received();
    Ok(())
}

/// Waits until the transactions that are open now have ended. Reports the partitions in which one still hides records.
async fn await_open_transactions(
    cluster: &Cluster,
    arguments: &Arguments,
    partitions: &[TopicPartition],
) -> Result<(), ClientError> {
    const WAIT_MAX: Duration = Duration::from_secs(5);
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    let high = cluster.known_offsets(partitions.iter().cloned(), OffsetSpec::Latest).await?;
    let started_at = Instant::now();
    loop {
        let mut hidden = offsets(cluster, arguments, partitions, OffsetSpec::Latest).await?;
        hidden.retain(|partition, stable| high.get(partition).is_some_and(|high| high > stable));
        if hidden.is_empty() || started_at.elapsed() >= WAIT_MAX {
            for ((topic, index), stable) in hidden {
                print_error!(
                    "An open transaction hides the records of {topic}-{index} from offset {stable} on."
                );
            }
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn print(
    reader: &mut Reader,
    arguments: &Arguments,
    ends: &Offsets,
    format: Format,
    output: &mut Output,
) -> Result<(), Failure> {
    let is_new = |it: &ConsumerRecord| {
        arguments.exit_at_end
            && is_at_end(ends, &(it.topic.to_string(), it.partition), Position::At(it.record.offset))
    };
    let mut left = arguments.max.unwrap_or(usize::MAX);
    while left > 0 && !(arguments.exit_at_end && has_reached(reader, ends)) {
        let Some(records) = output.signals.cancel(reader.poll(WAIT)).await.transpose()? else { break };
        let matching = records.into_iter().filter(|record| matches_grep(record, arguments.grep.as_ref()));
        let (new, records): (Vec<_>, Vec<_>) = matching.partition(is_new);
        reader.unread(&new);
        let mut entries = Entries::default();
        let formatted = records
            .iter()
            .take(left)
            .try_for_each(|record| entries.push(|bytes| write(record, format, &arguments.format, bytes)));
        let printed = output.print(entries).await;
        reader.unread(&records[printed.count..]);
        printed.result.and(formatted)?;
        left -= printed.count;
    }
    Ok(())
}

fn write(record: &ConsumerRecord, format: Format, template: &str, out: &mut Vec<u8>) -> io::Result<()> {
    match format {
        Format::Text => template::write(template, record, out),
        Format::Json => writeln!(out, "{}", json_lines::to_object(record)),
        Format::Yaml => {
            // Lists of one item form one list when they are concatenated.
            let list = serde_json::Value::Array(vec![json_lines::to_object(record)]);
            let text = serde_saphyr::to_string(&list).map_err(|error| io::Error::other(error.to_string()))?;
            out.write_all(text.as_bytes())
        }
    }
}

/// Returns the selected partitions of the topic.
async fn partitions(cluster: &Cluster, arguments: &Arguments) -> Result<Vec<TopicPartition>, Failure> {
    let topic = &arguments.topic;
    let mut described =
        cluster.retry(async || cluster.admin.describe_topics(std::slice::from_ref(topic)).await).await?;
    let mut partitions = match described.remove(topic) {
        Some(Ok(described)) => described.partitions,
        Some(Err(rejection)) if rejection.code != ErrorCode::UnknownTopicOrPartition => {
            return Err(rejection.into());
        }
        _ => return Err(Failure::Failed(format!("topic {topic} does not exist"))),
    };
    if let Some(selected) = arguments.partition {
        partitions.retain(|partition| partition.index.0 == selected);
        if partitions.is_empty() {
            return Err(Failure::Failed(format!("topic {topic} has no partition {selected}")));
        }
    }
    Ok(partitions.iter().map(|partition| (topic.clone(), partition.index)).collect())
}

/// Looks up an offset in each partition. Fails if one lookup fails, because the records of that partition would be missing.
async fn offsets(
    cluster: &Cluster,
    arguments: &Arguments,
    partitions: &[TopicPartition],
    spec: OffsetSpec,
) -> Result<Offsets, ClientError> {
    let requested: BTreeMap<_, _> = partitions.iter().map(|partition| (partition.clone(), spec)).collect();
    let found = cluster.retry(async || {
        let mut offsets = Offsets::new();
        for (partition, found) in cluster.admin.list_offsets(&requested, !arguments.read_uncommitted).await? {
            offsets.insert(partition, found?.offset.0);
        }
        Ok(offsets)
    });
    found.await
}

/// Returns the start position in each partition. The consumer moves a position before the log start offset to that offset.
async fn positions(
    cluster: &Cluster,
    arguments: &Arguments,
    ends: &Offsets,
) -> Result<BTreeMap<TopicPartition, Position>, Failure> {
    let partitions: Vec<_> = ends.keys().cloned().collect();
    let time_offsets = match arguments.offset {
        OffsetArg::At(time) => offsets(cluster, arguments, &partitions, OffsetSpec::At(time)).await?,
        _ => Offsets::new(),
    };
    let position = |(partition, end): (&TopicPartition, &i64)| {
        let position = match arguments.offset {
            OffsetArg::Start => Position::Start,
            OffsetArg::End => Position::At(Offset(*end)),
            OffsetArg::Offset(offset) => Position::At(Offset(offset.min(*end))),
            OffsetArg::Last(count) => Position::At(Offset(end.saturating_sub(count).max(0))),
            OffsetArg::At(_) => Position::At(Offset(
                time_offsets.get(partition).copied().filter(|at| *at >= 0).unwrap_or(*end),
            )),
        };
        (partition.clone(), position)
    };
    Ok(ends.iter().map(position).collect())
}

fn has_reached(reader: &Reader, ends: &Offsets) -> bool {
    reader
        .positions()
        .is_some_and(|all| all.iter().all(|(partition, position)| is_at_end(ends, partition, *position)))
}

/// Returns whether `position` is after the records that existed when the command started.
fn is_at_end(ends: &Offsets, partition: &TopicPartition, position: Position) -> bool {
    ends.get(partition)
        .is_none_or(|end| *end == 0 || matches!(position, Position::At(offset) if offset.0 >= *end))
}

fn matches_grep(record: &ConsumerRecord, grep: Option<&Regex>) -> bool {
    let matches =
        |part: &Option<Bytes>, regex: &Regex| part.as_ref().is_some_and(|part| regex.is_match(part));
    grep.is_none_or(|regex| matches(&record.record.key, regex) || matches(&record.record.value, regex))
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
