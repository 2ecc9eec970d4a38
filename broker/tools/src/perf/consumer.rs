//! `kafka-consumer-perf-test`.

use std::time::Duration;

use jiff::Zoned;
use milena_client::{ConsumerRecord, Reset};
use tokio::time::Instant;

use super::MB;
use crate::Out;
use crate::client_options;
use crate::connect::{self, Cluster};
use crate::failure::{Failure, set_incomplete};
use crate::java::TopicPattern;
use crate::options::{self, Options, Spec, Takes};
use crate::output::{Entries, Output};
use crate::reader::{Reader, Source};

const ABOUT: &str = "Measure how fast records are read.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    ("topic", Takes::Value, "topic to consume from"),
    ("include", Takes::Value, "regular expression that selects the topics"),
    ("num-records", Takes::Value, "number of records to consume"),
    ("messages", Takes::Value, "alias of --num-records"),
    ("group", Takes::Value, "read as a member of this group"),
    ("from-latest", Takes::Nothing, "start at the end of the log"),
    ("timeout", Takes::Value, "maximum time between two records, in milliseconds [10000]"),
    ("fetch-size", Takes::Value, "maximum bytes per partition in one fetch"),
    ("command-config", Takes::Value, "consumer properties file"),
    ("command-property", Takes::Values, "consumer property: name=value"),
    ("show-detailed-stats", Takes::Nothing, "print one line per interval instead of a summary"),
    ("reporting-interval", Takes::Value, "milliseconds between two reports [5000]"),
    ("hide-header", Takes::Nothing, "do not print the column headers"),
    ("print-metrics", Takes::Nothing, "has no effect"),
    ("socket-buffer-size", Takes::Value, "has no effect"),
    ("date-format", Takes::Value, "has no effect"),
];
const TIME: &str = "%Y-%m-%d %H:%M:%S:%3f";
const COLUMNS: &str = "data.consumed.in.MB, MB.sec, data.consumed.in.nMsg, nMsg.sec, rebalance.time.ms, fetch.time.ms, fetch.MB.sec, \
     fetch.nMsg.sec";

/// The records and bytes consumed since a point in time.
#[derive(Clone, Copy)]
struct Count {
    since: Instant,
    records: u64,
    bytes: usize,
}

/// When the test ends, and how it reports.
struct Test {
    record_count: u64,
    timeout: Duration,
    interval: Duration,
    is_detailed: bool,
    has_header: bool,
}

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let mut properties = connect::properties(&options)?;
    if let Some(size) = options.value("fetch-size") {
        properties.insert("max.partition.fetch.bytes".to_owned(), size.to_owned());
    }
    let record_count = options.one_of(&["num-records", "messages"])?;
    let record_count: u64 = options.number(record_count)?.unwrap_or_default();
    let source = match options.one_of(&["topic", "include"])? {
        "topic" => Source::Topic(options.required("topic")?.to_owned()),
        _ => Source::Matching(TopicPattern::new(options.required("include")?)?),
    };
    let cluster = Cluster::new(options.required("bootstrap-server")?, &properties, "perf-consumer-client")?;
    let reset = if options.has("from-latest") { Reset::Latest } else { Reset::Earliest };
    let group = options.value("group").map(|group| client_options::member(&properties, group)).transpose()?;
    let mut reader =
        Reader::new(&cluster.admin, source, client_options::consumer(&properties, reset)?, group);
    let test = Test {
        record_count,
        timeout: Duration::from_millis(options.number("timeout")?.unwrap_or(10_000)),
        interval: Duration::from_millis(options.number("reporting-interval")?.unwrap_or(5_000).max(1)),
        is_detailed: options.has("show-detailed-stats"),
        has_header: !options.has("hide-header"),
    };
    let mut output = Output::new(out)?;
    let result = measure(test, &mut reader, &mut output).await;
    let closed = output.commit(reader.close()).await;
    output.report([result, closed]).await?;
    output.signals.exit_if_received();
    Ok(())
}

/// Reads records and prints the statistics. After a signal, the summary covers the records that were read until then.
async fn measure(test: Test, reader: &mut Reader, output: &mut Output) -> Result<(), Failure> {
    let Test { record_count, timeout, interval, is_detailed, has_header } = test;
    if has_header {
        let times = if is_detailed { "time, threadId" } else { "start.time, end.time" };
        print(output, &format!("{times}, {COLUMNS}")).await?;
    }
    let start = Zoned::now();
    let mut all = Count { since: Instant::now(), records: 0, bytes: 0 };
    let (mut last, mut window, mut first) = (all.since, all, None);
    while all.records < record_count && last.elapsed() <= timeout {
        let polled = output.signals.cancel(reader.poll(Duration::from_millis(100))).await;
        let Some(records) = polled.transpose()? else { break };
        if !records.is_empty() {
            last = Instant::now();
            first.get_or_insert(last);
        }
        all.records += records.len() as u64;
        all.bytes += records.iter().map(size).sum::<usize>();
        if is_detailed && window.since.elapsed() >= interval {
            let part = Count {
                since: window.since,
                records: all.records - window.records,
                bytes: all.bytes - window.bytes,
            };
            let line = format!("{}, 0, {}", Zoned::now().strftime(TIME), columns(all, part, Duration::ZERO));
            print(output, &line).await?;
            window = Count { since: Instant::now(), ..all };
        }
    }
    if all.records < record_count && output.signals.received().is_none() {
        set_incomplete();
        let ms = timeout.as_millis();
        let warning = format!(
            "WARNING: Exiting before consuming the expected number of records: timeout ({ms} ms) exceeded. You can use the \
             --timeout option to increase the timeout."
        );
        print(output, &warning).await?;
    }
    if !is_detailed {
        let joined = first.map_or(Duration::ZERO, |first| first - all.since);
        let times = (start.strftime(TIME), Zoned::now().strftime(TIME));
        print(output, &format!("{}, {}, {}", times.0, times.1, columns(all, all, joined))).await?;
    }
    Ok(())
}

async fn print(output: &mut Output, line: &str) -> Result<(), Failure> {
    Ok(output.print(Entries::from_line(line)).await.result?)
}

fn size(record: &ConsumerRecord) -> usize {
    [&record.record.key, &record.record.value].into_iter().flatten().map(|bytes| bytes.len()).sum()
}

/// Formats the statistics columns. `all` is the total, `part` covers the reported interval, and `joining` is the part of that
/// interval before the first record arrived.
fn columns(all: Count, part: Count, joining: Duration) -> String {
    let elapsed = part.since.elapsed();
    let fetching = elapsed.saturating_sub(joining);
    let (megabytes, records) = (part.bytes as f64 / MB, part.records as f64);
    let per_second = |amount: f64, time: Duration| amount / time.as_secs_f64().max(0.001);
    format!(
        "{:.4}, {:.4}, {}, {:.4}, {}, {}, {:.4}, {:.4}",
        all.bytes as f64 / MB,
        per_second(megabytes, elapsed),
        all.records,
        per_second(records, elapsed),
        joining.as_millis(),
        fetching.as_millis(),
        per_second(megabytes, fetching),
        per_second(records, fetching)
    )
}
