//! `milena group`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use clap::Subcommand;
use milena_client::admin::{OffsetSpec, TopicPartition};
use milena_protocol::ErrorCode;
use serde_json::Value;

use super::confirm::ConfirmArgs;
use super::consume::{InvalidOffset, OffsetArg};
use super::table::{Format, Table};
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// List groups
    List,
    /// Show the offsets, lag and members of a group
    Describe { group: String },
    /// Show the tasks and endpoints of the members of a streams group
    Tasks { group: String },
    /// Reset the offsets of a group that has no members
    Reset {
        group: String,
        /// Reset only this topic
        #[arg(long)]
        topic: Option<String>,
        /// start, end, an offset, -N for the last N records, or a time: 2026-01-31T12:00:00Z, or -1h for an hour ago
        #[arg(long, allow_hyphen_values = true, value_parser = position)]
        to: OffsetArg,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
    /// Delete a group and its offsets
    Delete {
        group: String,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
}

/// Parses `--to`. A time needs its `@` only if it is a number.
fn position(text: &str) -> Result<OffsetArg, InvalidOffset> {
    text.parse::<OffsetArg>().or_else(|error| format!("@{text}").parse::<OffsetArg>().map_err(|_| error))
}

pub(super) async fn run(
    cluster: &Cluster,
    command: Command,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    match command {
        Command::List => {
            let mut table = Table::new(["group", "type", "state"]);
            for group in cluster.retry(async || cluster.admin.list_groups().await).await? {
                table.row([group.id.into(), group.kind.into(), group.state.into()]);
            }
            table.print(format, out)
        }
        Command::Describe { group } => describe(cluster, &group, format, out).await,
        Command::Tasks { group } => tasks(cluster, &group, format, out).await,
        Command::Reset { group, topic, to, consent } => {
            let requested = reset(cluster, &group, topic, to).await?;
            let mut table = Table::new(["topic", "partition", "offset"]);
            for ((topic, index), offset) in &requested {
                table.row([topic.clone().into(), index.0.into(), (*offset).into()]);
            }
            table.print(format, out)?;
            out.flush()?;
            if !consent.confirm(&format!("set these offsets of {group}"))? {
                return Ok(());
            }
            let results = cluster
                .retry(async || cluster.admin.alter_any_group_offsets(&group, &requested).await)
                .await?;
            results.into_values().try_for_each(|result| result.map_err(Failure::from))?;
            eprintln!("Reset the offsets of group {group}.");
            Ok(())
        }
        Command::Delete { group, consent } => {
            if consent.confirm(&format!("delete the group {group} and its offsets"))? {
                cluster.retry(async || cluster.admin.delete_group(&group).await).await?;
                eprintln!("Deleted group {group}.");
            }
            Ok(())
        }
    }
}

/// Looks up an offset in each partition. Fails unless every partition responds.
async fn all_offsets(
    cluster: &Cluster,
    partitions: &[TopicPartition],
    spec: OffsetSpec,
) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
    let requested: BTreeMap<_, _> = partitions.iter().map(|partition| (partition.clone(), spec)).collect();
    let offsets = cluster.retry(async || {
        let mut offsets = BTreeMap::new();
        for (partition, found) in cluster.admin.list_offsets(&requested, false).await? {
            offsets.insert(partition, found?.offset.0);
        }
        Ok(offsets)
    });
    Ok(offsets.await?)
}

async fn describe(cluster: &Cluster, group: &str, format: Format, out: &mut Out) -> Result<(), Failure> {
    let description = cluster.retry(async || cluster.admin.describe_any_group(group).await).await?;
    if description.state == "Dead" {
        return Err(Failure::Failed(format!("group {group} does not exist")));
    }
    let committed = cluster.retry(async || cluster.admin.any_group_offsets(group).await).await?;
    let mut read: BTreeMap<&TopicPartition, Vec<&str>> = BTreeMap::new();
    for member in &description.members {
        member
            .partitions
            .iter()
            .for_each(|partition| read.entry(partition).or_default().push(&member.client_id));
    }
    let partitions: BTreeSet<TopicPartition> =
        committed.keys().chain(read.keys().copied()).cloned().collect();
    let ends = cluster.known_offsets(partitions.iter().cloned(), OffsetSpec::Latest).await?;
    let mut table = Table::new(["topic", "partition", "committed", "end", "lag", "member"]);
    for partition in partitions {
        let (at, end) = (committed.get(&partition).map(|at| at.offset.0), ends.get(&partition).copied());
        table.row([
            partition.0.clone().into(),
            partition.1.0.into(),
            at.into(),
            end.into(),
            committed.get(&partition).zip(end).map(|(at, end)| at.lag(end)).into(),
            read.get(&partition).map_or(Value::Null, |client| client.join(",").into()),
        ]);
    }
    table.print(format, out)
}

async fn tasks(cluster: &Cluster, group: &str, format: Format, out: &mut Out) -> Result<(), Failure> {
    let description = cluster.retry(async || cluster.admin.describe_streams_group(group).await).await?;
    let mut table = Table::new(["member", "process", "endpoint", "active", "standby"]);
    for member in description.members {
        table.row([
            member.client_id.into(),
            member.process_id.into(),
            member.endpoint.into(),
            member.tasks.active.iter().map(ToString::to_string).collect(),
            member.tasks.standby.iter().map(ToString::to_string).collect(),
        ]);
    }
    table.print(format, out)
}

/// Returns the offsets that a reset would set.
async fn reset(
    cluster: &Cluster,
    group: &str,
    topic: Option<String>,
    to: OffsetArg,
) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
    let partitions: Vec<TopicPartition> = match topic {
        Some(topic) => {
            let topics = [topic.clone()];
            let described = cluster.retry(async || cluster.admin.describe_topics(&topics).await).await?;
            let described = match described.into_values().next() {
                Some(Ok(described)) => described,
                Some(Err(rejection)) if rejection.code != ErrorCode::UnknownTopicOrPartition => {
                    return Err(rejection.into());
                }
                _ => return Err(Failure::Failed(format!("topic {topic} does not exist"))),
            };
            described.partitions.iter().map(|partition| (topic.clone(), partition.index)).collect()
        }
        None => {
            let committed = cluster.retry(async || cluster.admin.any_group_offsets(group).await).await?;
            let skipped = cluster.retry(async || cluster.admin.repartition_topics(group).await).await?;
            committed.into_keys().filter(|(topic, _)| !skipped.contains(topic)).collect()
        }
    };
    if partitions.is_empty() {
        return Err(Failure::Failed(format!("group {group} has no offsets; name a topic with --topic")));
    }
    let starts = all_offsets(cluster, &partitions, OffsetSpec::Earliest).await?;
    let ends = all_offsets(cluster, &partitions, OffsetSpec::Latest).await?;
    let time_offsets = match to {
        OffsetArg::At(time) => all_offsets(cluster, &partitions, OffsetSpec::At(time)).await?,
        _ => BTreeMap::new(),
    };
    let offset = |partition: TopicPartition| {
        let (start, end) = (*starts.get(&partition)?, *ends.get(&partition)?);
        let offset = match to {
            OffsetArg::Start => start,
            OffsetArg::End => end,
            OffsetArg::Offset(offset) => offset.clamp(start, end),
            OffsetArg::Last(count) => end.saturating_sub(count).max(start),
            // If no record has a timestamp at or after the requested time, use the end offset.
            OffsetArg::At(_) => {
                time_offsets.get(&partition).copied().filter(|offset| *offset >= 0).unwrap_or(end)
            }
        };
        Some((partition, offset))
    };
    Ok(partitions.into_iter().filter_map(offset).collect())
}
