//! `kafka-console-consumer`: prints records. A group member commits only the records that it has printed.

use std::io;
use std::time::Duration;

use milena_client::{ConsumerRecord, Position, Reset};
use milena_protocol::{Offset, PartitionIndex};
use tokio::signal::unix::SignalKind;
use tokio::time::Instant;

use crate::Out;
use crate::client_options;
use crate::connect::{self, Cluster, Properties};
use crate::failure::Failure;
use crate::java::TopicPattern;
use crate::options::{self, Options, Spec, Takes};
use crate::output::{Entries, Output};
use crate::reader::{Reader, Source};

mod coordinator;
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
    (
        "formatter",
        Takes::Value,
        "one of Kafka's classes, such as NoOpMessageFormatter or OffsetsMessageFormatter",
    ),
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
/// Maximum duration of one poll.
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
    let mut printer = Printer { format, limits, output: Output::new(out)?, count: 0 };
    let result = printer.print(&mut reader).await;
    let closed = printer.output.commit(reader.close()).await;
    printer.finish([result, closed]).await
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
    Ok(Source::Partitions([((topic.to_owned(), PartitionIndex(partition)), position)].into()))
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

struct Printer {
    format: Format,
    limits: Limits,
    output: Output,
    /// The number of records that were printed or skipped.
    count: u64,
}

/// The result of processing one record.
#[derive(Clone, Copy)]
enum Outcome {
    Printed,
    /// The record cannot be formatted, and the user has chosen to continue after such records.
    Skipped,
}

impl Printer {
    fn records_left(&self) -> usize {
        self.limits.records.and_then(|max| usize::try_from(max - self.count).ok()).unwrap_or(usize::MAX)
    }

    async fn print(&mut self, reader: &mut Reader) -> Result<(), Failure> {
        let (idle_timeout, mut last) = (self.limits.idle_timeout.unwrap_or(Duration::MAX), Instant::now());
        while self.records_left() > 0 {
            let left = idle_timeout.saturating_sub(last.elapsed()).min(POLL);
            let Some(records) = self.output.signals.cancel(reader.poll(left)).await.transpose()? else {
                break;
            };
            if !records.is_empty() {
                let (outcomes, result) = self.write(records.iter()).await;
                reader.unread(&records[outcomes.len()..]);
                result?;
                last = Instant::now();
            } else if last.elapsed() >= idle_timeout {
                self.output.note(&format!("no record arrived for {} ms", idle_timeout.as_millis())).await;
                break;
            }
        }
        Ok(())
    }

    /// Prints records until the limit, an error or a signal. Returns an outcome for each record before that point.
    async fn write<'a>(
        &mut self,
        records: impl Iterator<Item = &'a ConsumerRecord>,
    ) -> (Vec<Outcome>, io::Result<()>) {
        let (mut entries, mut outcomes, mut formatted) = (Entries::default(), Vec::new(), Ok(()));
        for record in records.take(self.records_left()) {
            let mut outcome = Outcome::Printed;
            formatted = entries.push(|bytes| self.format.write(record, bytes));
            if self.limits.skips_errors
                && let Err(error) = &formatted
            {
                self.output.note(&format!("skipping a record: {error}")).await;
                outcome = Outcome::Skipped;
                formatted = entries.push(|_| Ok(()));
            }
            outcomes.push(outcome);
            if formatted.is_err() || self.output.signals.received().is_some() {
                break;
            }
        }
        let printed = self.output.print(entries).await;
        outcomes.truncate(printed.count);
        self.count += printed.count as u64;
        (outcomes, printed.result.and(formatted))
    }

    async fn finish(mut self, results: [Result<(), Failure>; 2]) -> Result<(), Failure> {
        self.output.note(&format!("Processed a total of {} messages", self.count)).await;
        self.output.report(results).await?;
        // Ctrl-C is the normal way to end a console consumer.
        if self.output.signals.received() != Some(SignalKind::interrupt()) {
            self.output.signals.exit_if_received();
        }
        Ok(())
    }
}
