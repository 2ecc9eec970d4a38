//! `kafka-console-consumer`: prints records.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::time::Duration;

use milena_client::{ConsumerRecord, Position, Reset};
use milena_protocol::{Offset, PartitionIndex};
use tokio::time::Instant;

use crate::Out;
use crate::client_options;
use crate::connect::{self, Cluster, Properties};
use crate::failure::Failure;
use crate::java::TopicPattern;
use crate::options::{self, Options, Spec, Takes};
use crate::reader::{Reader, Source};

mod deserializer;
mod format;
pub(crate) mod share;

use format::Format;

const ABOUT: &str = "Print the records of topics.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    ("topic", Takes::Value, "the topic to read"),
    ("include", Takes::Value, "a regular expression for topics"),
    ("partition", Takes::Value, "read only this partition"),
    ("offset", Takes::Value, "with --partition: earliest, latest, or a number"),
    ("from-beginning", Takes::Nothing, "start at the oldest record"),
    ("max-messages", Takes::Value, "exit after this many records"),
    ("timeout-ms", Takes::Value, "exit if no record arrives for this many milliseconds"),
    ("group", Takes::Value, "read as a member of this group"),
    ("isolation-level", Takes::Value, "read_committed, or read_uncommitted [the default]"),
    ("command-config", Takes::Value, "properties file of the consumer"),
    ("command-property", Takes::Values, "property of the consumer: name=value"),
    ("formatter", Takes::Value, "DefaultMessageFormatter or NoOpMessageFormatter"),
    (
        "formatter-property",
        Takes::Values,
        "print.key=true, print.timestamp, print.partition, print.offset, print.headers",
    ),
    ("formatter-config", Takes::Value, "properties file of the formatter"),
    ("key-deserializer", Takes::Value, "String, Long, Integer, Short, Double, Float, UUID or ByteArray"),
    ("value-deserializer", Takes::Value, "like --key-deserializer, for values"),
    ("skip-message-on-error", Takes::Nothing, "skip a record that cannot be printed"),
    ("enable-systest-events", Takes::Nothing, "has no effect"),
];
/// Maximum duration of one poll, so that an interrupt is noticed.
const POLL: Duration = Duration::from_secs(1);

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    options.one_of(&["topic", "include"])?;
    let properties = properties(&options)?;
    let format = Format::new(&options)?;
    let cluster = Cluster::new(options.required("bootstrap-server")?, &properties, "console-consumer")?;
    let reset = if options.has("from-beginning") { Reset::Earliest } else { Reset::Latest };
    let consumer = client_options::consumer(&properties, reset)?;
    let group =
        properties.get("group.id").map(|group| client_options::member(&properties, group)).transpose()?;
    let source = source(&options, group.is_some())?;
    let limits = Limits::from_options(&options, "skip-message-on-error")?;
    // Fail if no broker is reachable. Apache Kafka's tool waits forever instead.
    cluster.retry(async || cluster.admin.connection().await).await?;
    let mut reader = Reader::new(&cluster.admin, source, consumer, group);
    let mut progress = Progress::default();
    let result = tokio::select! {
        result = print(&mut reader, &format, &limits, &mut progress, out) => result,
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    out.flush().ok();
    let closed = reader.close(progress.unread).await;
    eprintln!("Processed a total of {} messages", progress.count);
    result?;
    Ok(closed?)
}

fn properties(options: &Options) -> Result<Properties, Failure> {
    let mut properties = connect::properties(options)?;
    if let Some(level) = options.value("isolation-level") {
        properties.insert("isolation.level".to_owned(), level.to_owned());
    }
    let group_option = options.value("group").map(ToOwned::to_owned);
    if let (Some(group_option), Some(other)) =
        (&group_option, properties.get("group.id").filter(|id| Some(*id) != group_option.as_ref()))
    {
        let message =
            format!("The group ids provided in different places do not match: '{group_option}', '{other}'");
        return Err(Failure::Usage(message));
    }
    properties.extend(group_option.map(|group| ("group.id".to_owned(), group)));
    Ok(properties)
}

fn source(options: &Options, has_group: bool) -> Result<Source, Failure> {
    let invalid = |message: &str| Err(Failure::Usage(message.to_owned()));
    let Some(partition) = options.number::<i32>("partition")? else {
        if options.has("offset") {
            return invalid("The partition is required when offset is specified.");
        }
        return match (options.value("topic"), options.value("include")) {
            (Some(topic), _) => Ok(Source::Topic(topic.to_owned())),
            (None, pattern) => Ok(Source::Matching(TopicPattern::new(pattern.unwrap_or_default())?)),
        };
    };
    let Some(topic) = options.value("topic") else {
        return invalid("The topic is required when partition is specified.");
    };
    if options.has("from-beginning") && options.has("offset") {
        return invalid("Options from-beginning and offset cannot be specified together.");
    }
    if has_group {
        return invalid("Options group and partition cannot be specified together.");
    }
    let position = match options.value("offset").map(str::to_lowercase).as_deref() {
        None if options.has("from-beginning") => Position::Start,
        None | Some("latest") => Position::End,
        Some("earliest") => Position::Start,
        Some(offset) => match offset.parse().ok().filter(|offset| *offset >= 0) {
            Some(offset) => Position::At(Offset(offset)),
            None => {
                return Err(Failure::Usage(format!(
                    "The provided offset value '{offset}' is incorrect. Valid values are 'earliest', 'latest', or a \
                     non-negative long."
                )));
            }
        },
    };
    Ok(Source::Partition((topic.to_owned(), PartitionIndex(partition)), position))
}

/// The conditions under which the consumer exits.
struct Limits {
    records: Option<u64>,
    idle_timeout: Option<Duration>,
    skips_errors: bool,
}

impl Limits {
    fn from_options(options: &Options, on_error: &str) -> Result<Self, Failure> {
        let limit =
            |name| Ok::<_, Failure>(options.number::<i64>(name)?.and_then(|it| u64::try_from(it).ok()));
        let idle_timeout = limit("timeout-ms")?.map(Duration::from_millis);
        Ok(Self { records: limit("max-messages")?, idle_timeout, skips_errors: options.has(on_error) })
    }
}

#[derive(Default)]
struct Progress {
    count: u64,
    /// For each partition, the offset of the first record that was fetched but not printed.
    unread: BTreeMap<(String, PartitionIndex), Offset>,
}

async fn print(
    reader: &mut Reader,
    format: &Format,
    limits: &Limits,
    progress: &mut Progress,
    out: &mut Out,
) -> Result<(), Failure> {
    let mut last = Instant::now();
    loop {
        if limits.records.is_some_and(|max| progress.count >= max) {
            return Ok(());
        }
        let left = limits
            .idle_timeout
            .map_or(POLL, |idle_timeout| idle_timeout.saturating_sub(last.elapsed()).min(POLL));
        let records = reader.poll(left).await?;
        if records.is_empty() {
            if limits.idle_timeout.is_some_and(|idle_timeout| last.elapsed() >= idle_timeout) {
                eprintln!("no record arrived for {} ms", limits.idle_timeout.unwrap_or_default().as_millis());
                return Ok(());
            }
            continue;
        }
        last = Instant::now();
        for record in records {
            if limits.records.is_some_and(|max| progress.count >= max) {
                let key = (record.topic.to_string(), record.partition);
                progress.unread.entry(key).or_insert(record.record.offset);
                continue;
            }
            progress.count += 1;
            write(format, &record, limits.skips_errors, out)?;
        }
        // Flush after each poll, because a reader on a pipe is waiting for the records.
        out.flush()?;
    }
}

fn write(format: &Format, record: &ConsumerRecord, skips_errors: bool, out: &mut Out) -> Result<(), Failure> {
    match format.write(record, out) {
        Err(error) if skips_errors && error.kind() == io::ErrorKind::InvalidData => {
            eprintln!("skipping a record: {error}");
            Ok(())
        }
        result => Ok(result?),
    }
}
