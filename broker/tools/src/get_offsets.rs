//! `kafka-get-offsets`: prints an offset for each partition, as `topic:partition:offset`.

use std::io::Write as _;

use milena_client::admin::{OffsetSpec, TopicPartition};
use milena_protocol::{PartitionIndex, Timestamp};

use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::java::{self, TopicPattern};
use crate::options::{self, Options, Spec, Takes};

const ABOUT: &str = "Show offsets of partitions.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    options::CLUSTER[1],
    ("topic-partitions", Takes::Value, "patterns: topic1:1,topic2:0-3,topic3,topic4:5-,topic5:-3"),
    ("topic", Takes::Value, "a regular expression for topics"),
    ("partitions", Takes::Value, "partition numbers: 0,1"),
    ("time", Takes::Value, "latest (-1), earliest (-2), max-timestamp (-3), or milliseconds since 1970"),
    ("exclude-internal-topics", Takes::Nothing, "exclude internal topics"),
];

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    if options.has("topic-partitions") && (options.has("topic") || options.has("partitions")) {
        let message = "--topic-partitions cannot be used with --topic or --partitions";
        return Err(Failure::Usage(message.to_owned()));
    }
    let spec = spec(options.value("time").unwrap_or("latest"))?;
    let rules = rules(&options)?;
    let cluster = Cluster::from_options(&options, "GetOffsetShell")?;
    let topics = cluster.retry(async || cluster.admin.list_topics().await).await?;
    let is_selected = |(topic, index): &TopicPartition| {
        rules.iter().any(|rule| rule.matches(topic, *index))
            && !(options.has("exclude-internal-topics") && java::is_internal(topic))
    };
    let mut requested: Vec<TopicPartition> = Vec::new();
    for (name, topic) in topics {
        if rules.iter().any(|rule| rule.topic.matches(&name)) {
            requested.extend(topic?.partitions.iter().map(|partition| (name.clone(), partition.index)));
        }
    }
    requested.retain(is_selected);
    if requested.is_empty() {
        let message = "Could not match any topic-partitions with the specified filters";
        return Err(Failure::Failed(message.to_owned()));
    }
    let found = cluster.list_offsets(requested, spec).await?;
    let mut lines: Vec<(String, String)> = Vec::new();
    for ((topic, index), found) in found {
        match found {
            Ok(found) if found.offset.0 >= 0 => {
                lines.push((format!("{topic}-{index}"), format!("{topic}:{index}:{}", found.offset)));
            }
            Ok(_) => {}
            Err(rejection) => {
                let reason = java::exception(&rejection);
                print_error!(
                    "Skip getting offsets for topic-partition {topic}-{index} due to error: {reason}"
                );
            }
        }
    }
    lines.sort();
    lines.iter().try_for_each(|(_, line)| writeln!(out, "{line}"))?;
    Ok(())
}

fn spec(time: &str) -> Result<OffsetSpec, Failure> {
    let malformed = || {
        Failure::Failed(format!(
            "Malformed time argument {time}. Please use -1 or latest / -2 or earliest / -3 or max-timestamp / -4 or \
             earliest-local / -5 or latest-tiered / -6 or earliest-pending-upload, or a specified long format timestamp"
        ))
    };
    Ok(match time {
        "latest" | "-1" => OffsetSpec::Latest,
        "earliest" | "-2" => OffsetSpec::Earliest,
        "max-timestamp" | "-3" => OffsetSpec::MaxTimestamp,
        "earliest-local" | "-4" => OffsetSpec::EarliestLocal,
        "latest-tiered" | "-5" => OffsetSpec::LatestTiered,
        "earliest-pending-upload" | "-6" => OffsetSpec::EarliestPendingUpload,
        time => OffsetSpec::At(Timestamp(time.parse().map_err(|_| malformed())?)),
    })
}

/// Selects partitions by topic pattern and index ranges.
struct PartitionFilter {
    topic: TopicPattern,
    /// Half-open ranges of partition indexes.
    indexes: Vec<(i32, i32)>,
}

impl PartitionFilter {
    fn matches(&self, topic: &str, PartitionIndex(index): PartitionIndex) -> bool {
        self.topic.matches(topic) && self.indexes.iter().any(|(first, end)| (*first..*end).contains(&index))
    }
}

fn rules(options: &Options) -> Result<Vec<PartitionFilter>, Failure> {
    const ALL: (i32, i32) = (0, i32::MAX);
    let Some(patterns) = options.value("topic-partitions") else {
        let numbers = options.value("partitions").filter(|numbers| !numbers.is_empty());
        let one = |number: &str| number.parse::<i32>().map(|number| (number, number.saturating_add(1)));
        let indexes =
            numbers.map(|numbers| numbers.split(',').map(one).collect::<Result<Vec<_>, _>>()).transpose();
        let invalid = |_| {
            let argument = options.value("partitions").unwrap_or_default();
            let message =
                "--partitions expects a comma separated list of numeric partition ids, but received";
            Failure::Failed(format!("{message}: {argument}"))
        };
        let topic = TopicPattern::new(options.value("topic").unwrap_or(".*"))?;
        return Ok(vec![PartitionFilter {
            topic,
            indexes: indexes.map_err(invalid)?.unwrap_or_else(|| vec![ALL]),
        }]);
    };
    let rule = |text: &str| {
        let (topic, range) = text.split_once(':').unwrap_or((text, ""));
        let number =
            |text: &str, default: i32| if text.is_empty() { Some(default) } else { text.parse().ok() };
        let indexes = match range.split_once('-') {
            None if range.is_empty() => Some(ALL),
            None => number(range, 0).map(|number| (number, number.saturating_add(1))),
            Some((first, end)) => number(first, 0).zip(number(end, i32::MAX)),
        };
        let indexes =
            indexes.ok_or_else(|| Failure::Failed(format!("Invalid rule specification: {text}")))?;
        let topic = TopicPattern::new(if topic.is_empty() { ".*" } else { topic })?;
        Ok(PartitionFilter { topic, indexes: vec![indexes] })
    };
    patterns.split(',').map(rule).collect()
}
