//! `--reset-offsets`: sets the offsets of groups that have no members.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use csv::{ReaderBuilder, Trim};
use jiff::{Timestamp as Time, civil::DateTime, tz::TimeZone};
use milena_client::ClientError;
use milena_client::admin::{FoundOffset, OffsetSpec, TopicPartition};
use milena_core::config::{duration_ms, file};
use milena_protocol::{ErrorCode, PartitionIndex, Timestamp};

use super::{java_failure, partitions, selected_groups};
use crate::Out;
use crate::connect::Cluster;
use crate::failure::{Failure, set_incomplete};
use crate::options::Options;

/// The options that select the target of a reset.
const TARGETS: [&str; 8] = [
    "to-offset",
    "shift-by",
    "to-datetime",
    "by-duration",
    "to-earliest",
    "to-latest",
    "to-current",
    "from-file",
];

pub(super) type Offsets = BTreeMap<TopicPartition, i64>;

pub(super) async fn run(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    options.exclude("dry-run", &["execute"])?;
    if !options.has("dry-run") && !options.has("execute") {
        eprintln!(
            "WARN: No action will be performed as the --execute option is missing. Add --dry-run if that is intended."
        );
    }
    let target = target(options)?;
    let groups = selected_groups(options, cluster).await.map_err(java_failure)?;
    let plan = options.value("from-file").map(|path| read_plan(path, &groups)).transpose()?;
    let mut resets = BTreeMap::new();
    for group in &groups {
        if let Some(state) = active_state(cluster, group).await? {
            print_active(group, &state, out)?;
            resets.insert(group.as_str(), Offsets::new());
            continue;
        }
        let offsets = match &plan {
            Some(plan) => planned_offsets(cluster, plan, group, out).await?,
            None => offsets(options, cluster, group, target, out).await?,
        };
        if offsets.is_empty() && !options.has("all-groups") {
            set_incomplete();
        }
        if options.has("execute") {
            commit(cluster, group, &offsets).await?;
        }
        resets.insert(group.as_str(), offsets);
    }
    if options.has("export") { export(options, &resets, out) } else { print(&resets, out) }
}

/// Returns the option that selects the target of the reset.
pub(super) fn target(options: &Options) -> Result<&'static str, Failure> {
    options.one_of(&TARGETS).map_err(|_| {
        let names = TARGETS.map(|target| format!("[{target}]")).join(", ");
        Failure::Usage(format!("Option '[reset-offsets]' requires one of the following scenarios: {names}"))
    })
}

pub(super) fn print_active(group: &str, state: &str, out: &mut Out) -> Result<(), Failure> {
    Ok(write_error!(
        out,
        "\nError: Assignments can only be reset if the group '{group}' is inactive, but the current state is {state}."
    )?)
}

pub(super) async fn committed(cluster: &Cluster, group: &str) -> Result<Offsets, Failure> {
    let committed =
        cluster.retry(async || cluster.admin.group_offsets(group).await).await.map_err(java_failure)?;
    Ok(committed.into_iter().map(|(partition, at)| (partition, at.offset.0)).collect())
}

pub(super) async fn commit(cluster: &Cluster, group: &str, offsets: &Offsets) -> Result<(), Failure> {
    if offsets.is_empty() {
        return Ok(());
    }
    let set = cluster.retry(async || cluster.admin.alter_group_offsets(group, offsets).await).await;
    for result in set.map_err(java_failure)?.into_values() {
        result.map_err(|rejection| java_failure(rejection.into()))?;
    }
    Ok(())
}

/// Returns the state of the group if it has members, and `None` otherwise.
async fn active_state(cluster: &Cluster, group: &str) -> Result<Option<String>, Failure> {
    match cluster.retry(async || cluster.admin.describe_group(group).await).await {
        Ok(description) => {
            let state = description.state;
            Ok((!["Empty", "Dead"].contains(&&*state)).then_some(state))
        }
        Err(ClientError::Refused(rejection)) if rejection.code == ErrorCode::GroupIdNotFound => Ok(None),
        Err(error) => Err(java_failure(error)),
    }
}

async fn offsets(
    options: &Options,
    cluster: &Cluster,
    group: &str,
    target: &str,
    out: &mut Out,
) -> Result<Offsets, Failure> {
    let committed = committed(cluster, group).await?;
    let partitions: BTreeSet<TopicPartition> = match () {
        () if options.has("all-topics") => committed.keys().cloned().collect(),
        () if options.has("topic") => partitions(options, cluster).await?,
        () => {
            let message = "One of the reset scopes should be defined: --all-topics, --topic.";
            return Err(Failure::Usage(message.to_owned()));
        }
    };
    target_offsets(options, cluster, target, partitions, committed, out).await
}

/// Returns the new offset of each partition.
pub(super) async fn target_offsets(
    options: &Options,
    cluster: &Cluster,
    target: &str,
    partitions: BTreeSet<TopicPartition>,
    committed: Offsets,
    out: &mut Out,
) -> Result<Offsets, Failure> {
    match target {
        "to-earliest" => offsets_at(cluster, &partitions, OffsetSpec::Earliest).await,
        "to-latest" => offsets_at(cluster, &partitions, OffsetSpec::Latest).await,
        "to-current" => {
            let mut current = offsets_at(cluster, &partitions, OffsetSpec::Latest).await?;
            current.extend(committed.into_iter().filter(|(partition, _)| partitions.contains(partition)));
            Ok(current)
        }
        "to-offset" => {
            let offset = options.number("to-offset")?.unwrap_or_default();
            clamp_to_logs(cluster, partitions.into_iter().map(|partition| (partition, offset)).collect())
                .await
        }
        "shift-by" => {
            let by: i64 = options.number("shift-by")?.unwrap_or_default();
            let shifted = |partition: TopicPartition| {
                let name = format!("{}-{}", partition.0, partition.1);
                let missing = || {
                    let reason = "since there is no current committed offset";
                    Failure::Usage(format!("Cannot shift offset for partition {name} {reason}"))
                };
                let offset = committed.get(&partition).ok_or_else(missing)?.saturating_add(by);
                Ok((partition, offset))
            };
            let shifted: Result<Offsets, Failure> = partitions.into_iter().map(shifted).collect();
            clamp_to_logs(cluster, shifted?).await
        }
        _ => at_time(cluster, &partitions, time(options, target)?, out).await,
    }
}

/// Returns the offset for `spec` in each partition.
pub(super) async fn offsets_at(
    cluster: &Cluster,
    partitions: &BTreeSet<TopicPartition>,
    spec: OffsetSpec,
) -> Result<Offsets, Failure> {
    let specs = partitions.iter().map(|partition| (partition.clone(), spec)).collect();
    let found = cluster
        .retry(async || cluster.admin.list_offsets(&specs, false).await)
        .await
        .map_err(java_failure)?;
    let offset = |(partition, found): (TopicPartition, Result<FoundOffset, _>)| match found {
        Ok(found) => Ok((partition, found.offset.0)),
        Err(rejection) => Err(java_failure(ClientError::Refused(rejection))),
    };
    found.into_iter().map(offset).collect()
}

/// Returns the first offset at or after `time` in each partition, or the end offset if there is none.
async fn at_time(
    cluster: &Cluster,
    partitions: &BTreeSet<TopicPartition>,
    time: Timestamp,
    out: &mut Out,
) -> Result<Offsets, Failure> {
    let mut found = offsets_at(cluster, partitions, OffsetSpec::At(time)).await?;
    let missing: BTreeSet<_> =
        found.iter().filter(|(_, offset)| **offset < 0).map(|(it, _)| it.clone()).collect();
    for (topic, index) in &missing {
        writeln!(
            out,
            "\nWarn: Partition {index} from topic {topic} is empty. Falling back to latest known offset."
        )?;
    }
    if !missing.is_empty() {
        found.extend(offsets_at(cluster, &missing, OffsetSpec::Latest).await?);
    }
    Ok(found)
}

/// Clamps each offset to the range between the log start offset and the log end offset.
async fn clamp_to_logs(cluster: &Cluster, requested: Offsets) -> Result<Offsets, Failure> {
    let partitions = requested.keys().cloned().collect();
    let starts = offsets_at(cluster, &partitions, OffsetSpec::Earliest).await?;
    let ends = offsets_at(cluster, &partitions, OffsetSpec::Latest).await?;
    let bounded = |(partition, offset): (TopicPartition, i64)| {
        let bounds =
            (starts.get(&partition).copied().unwrap_or(0), ends.get(&partition).copied().unwrap_or(i64::MAX));
        let bounded = offset.max(bounds.0).min(bounds.1.max(bounds.0));
        if bounded != offset {
            eprintln!(
                "New offset ({offset}) is out of range for partition {}-{}; using {bounded} instead",
                partition.0, partition.1
            );
        }
        (partition, bounded)
    };
    Ok(requested.into_iter().map(bounded).collect())
}

/// Returns the time from `--by-duration` or `--to-datetime`. A time without a zone is in UTC.
fn time(options: &Options, target: &str) -> Result<Timestamp, Failure> {
    let text = options.required(target)?;
    if target == "by-duration" {
        let invalid = || Failure::Failed("Text cannot be parsed to a Duration".to_owned());
        return Ok(Timestamp(Time::now().as_millisecond()).plus_ms(-duration_ms(text).ok_or_else(invalid)?));
    }
    let plain = || text.parse::<DateTime>().and_then(|time| TimeZone::UTC.to_timestamp(time));
    let time = text.parse::<Time>().or_else(|_| plain()).map_err(|_| {
        Failure::Failed(format!("--{target} {text} is not a valid time: expected YYYY-MM-DDTHH:mm:SS.sss"))
    })?;
    Ok(Timestamp(time.as_millisecond()))
}

/// Reads a CSV file with lines of `topic,partition,offset` (for one group) or `group,topic,partition,offset`.
pub(super) fn read_plan(path: &str, groups: &BTreeSet<String>) -> Result<BTreeMap<String, Offsets>, Failure> {
    let failure = |error: &dyn std::fmt::Display| Failure::Usage(format!("{path}: {error}"));
    let bytes = std::fs::read(path).map_err(|error| failure(&error))?;
    let only_group = groups.first().filter(|_| groups.len() == 1).map(String::as_str);
    parse_plan(&file::decode(&bytes).map_err(|error| failure(&error))?, only_group)
        .map_err(|(number, line)| failure(&format!("line {number} is not topic,partition,offset: {line}")))
}

/// Returns the offsets of each group, or the first invalid line with its number.
fn parse_plan<'a>(
    text: &'a str,
    only_group: Option<&str>,
) -> Result<BTreeMap<String, Offsets>, (u64, &'a str)> {
    let mut plan: BTreeMap<String, Offsets> = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
        let invalid = (number, line);
        let mut reader = ReaderBuilder::new().has_headers(false).trim(Trim::All).from_reader(line.as_bytes());
        let row = reader
            .records()
            .flatten()
            .next()
            .filter(|_| line.matches('"').count() % 2 == 0)
            .ok_or(invalid)?;
        let (group, topic, index, offset) = match Vec::from_iter(&row)[..] {
            [topic, index, offset] => (only_group.ok_or(invalid)?, topic, index, offset),
            [group, topic, index, offset] => (group, topic, index, offset),
            _ => return Err(invalid),
        };
        let is_whole = line.trim_end().trim_end_matches('"').trim_end().ends_with(offset);
        let (index, offset) =
            index.parse().ok().zip(offset.parse().ok()).filter(|_| is_whole).ok_or(invalid)?;
        plan.entry(group.to_owned()).or_default().insert((topic.to_owned(), PartitionIndex(index)), offset);
    }
    Ok(plan)
}

/// Returns the offsets that a CSV file gives to `group`. Prints an error if there are none.
pub(super) async fn planned_offsets(
    cluster: &Cluster,
    plan: &BTreeMap<String, Offsets>,
    group: &str,
    out: &mut Out,
) -> Result<Offsets, Failure> {
    let Some(planned) = plan.get(group) else {
        write_error!(out, "\nError: No reset plan for group {group} found.")?;
        return Ok(Offsets::new());
    };
    clamp_to_logs(cluster, planned.clone()).await
}

pub(super) fn export(
    options: &Options,
    resets: &BTreeMap<&str, Offsets>,
    out: &mut Out,
) -> Result<(), Failure> {
    let skipped_cells = usize::from(options.values("group").count() == 1);
    let mut writer = csv::Writer::from_writer(&mut *out);
    for (group, offsets) in resets {
        for ((topic, index), offset) in offsets {
            let cells = [*group, topic, &index.to_string(), &offset.to_string()];
            writer.write_record(&cells[skipped_cells..]).map_err(std::io::Error::from)?;
        }
    }
    writer.flush()?;
    drop(writer);
    Ok(writeln!(out)?)
}

pub(super) fn print(resets: &BTreeMap<&str, Offsets>, out: &mut Out) -> Result<(), Failure> {
    let group_width = resets.keys().map(|group| group.chars().count()).max().unwrap_or(0).max(15);
    let topics = resets.values().flat_map(BTreeMap::keys);
    let topic_width = topics.map(|(topic, _)| topic.chars().count()).max().unwrap_or(0).max(15);
    if !resets.is_empty() {
        write!(out, "\n{:<group_width$} {:<topic_width$} {:<10} NEW-OFFSET", "GROUP", "TOPIC", "PARTITION")?;
    }
    for (group, offsets) in resets {
        for ((topic, index), offset) in offsets {
            write!(out, "\n{group:<group_width$} {topic:<topic_width$} {:<10} {offset}", index.to_string())?;
        }
    }
    Ok(writeln!(out)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comma_in_quotes_does_not_separate_cells() {
        let offsets = Offsets::from([(("t".to_owned(), PartitionIndex(0)), 5)]);
        let plan = |group: &str| Ok([(group.to_owned(), offsets.clone())].into());
        assert_eq!(parse_plan("\"t\", 0,\"5\" \r\n \r\n", Some("g")), plan("g"));
        assert_eq!(parse_plan("a,t,0,5", None), plan("a"));
        assert_eq!(parse_plan(r#""a,""b""",t,0,5"#, None), plan(r#"a,"b""#));
        for line in [r#"t,0,"1,500""#, "g,t,0,1,500", "t,0", r#"t,0,"5"0"#, r#"t,0,"5"#] {
            assert_eq!(parse_plan(&format!("t,0,1\r\n\r\n{line}"), Some("g")), Err((3, line)));
        }
    }
}
