//! `--reset-offsets`: sets the offsets of streams groups that have no members, and can delete their internal topics.

use std::collections::BTreeMap;
use std::io::Write as _;

use milena_client::ClientError;
use milena_client::admin::StreamsGroupDescription;
use milena_protocol::ErrorCode;

use super::{STREAMS, description, input_partitions, internal_topics};
use crate::connect::Cluster;
use crate::consumer_groups::java_failure;
use crate::consumer_groups::reset::{
    Offsets, commit, committed, export, planned_offsets, print_active, read_plan, target, target_offsets,
};
use crate::failure::Failure;
use crate::options::Options;
use crate::{Out, java};

pub(super) async fn run(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let target = target(options)?;
    let ids = STREAMS.selected_groups(options, cluster).await?;
    let plan = options.value("from-file").map(|path| read_plan(path, &ids)).transpose()?;
    let mut resets: BTreeMap<_, _> = ids.iter().map(|id| (id.as_str(), Offsets::new())).collect();
    for id in &ids {
        let group = match description(cluster, id).await {
            Err(ClientError::Refused(rejection)) if rejection.code == ErrorCode::GroupIdNotFound => None,
            described => Some(described.map_err(java_failure)?),
        };
        if let Some(active) = group.as_ref().filter(|group| !group.members.is_empty()) {
            print_active(id, &active.state, out)?;
            continue;
        }
        let offsets = if let Some(plan) = &plan {
            let planned = planned_offsets(cluster, plan, id, out).await?;
            if planned.is_empty() {
                continue;
            }
            planned
        } else {
            let partitions = input_partitions(options, cluster, id).await?;
            let current = committed(cluster, id).await?;
            if !partitions.iter().all(|partition| current.contains_key(partition)) {
                write_error!(out, "\nError: One or more topics are not part of the group '{id}'.")?;
                continue;
            }
            target_offsets(options, cluster, target, partitions, current, out).await?
        };
        if options.has("execute") {
            commit(cluster, id, &offsets).await?;
            if let Some(group) = &group {
                delete_topics(options, cluster, id, group, out).await?;
            } else if options.has("delete-all-internal-topics") || options.has("delete-internal-topic") {
                print_error!("WARN: No internal topics were deleted, because '{id}' is not a streams group.");
            }
        }
        resets.insert(id.as_str(), offsets);
    }
    if options.has("export") { export(options, &resets, out) } else { print(&resets, out) }
}

async fn delete_topics(
    options: &Options,
    cluster: &Cluster,
    id: &str,
    group: &StreamsGroupDescription,
    out: &mut Out,
) -> Result<(), Failure> {
    let topics = match options.has("delete-all-internal-topics") {
        true => internal_topics::select(id, group, out)?,
        false => options.values("delete-internal-topic").map(ToOwned::to_owned).collect(),
    };
    if topics.is_empty() {
        return Ok(());
    }
    let errors = internal_topics::delete(cluster, &topics).await;
    let is_missing = |error: &ClientError| match error {
        ClientError::Refused(rejection) => rejection.code == ErrorCode::UnknownTopicOrPartition,
        _ => false,
    };
    let reason = match errors.values().find(|error| !is_missing(error)) {
        Some(error) => format!("due to {}", java::cause(error)),
        None if errors.is_empty() => return Ok(()),
        None => "because the topics do not exist.".to_owned(),
    };
    Ok(write_error!(out, "\nError: Deleting internal topics for group '{id}' failed {reason}")?)
}

fn print(resets: &BTreeMap<&str, Offsets>, out: &mut Out) -> Result<(), Failure> {
    if !resets.is_empty() {
        write!(out, "\n{:<30} {:<30} {:<10} {:<15}", "GROUP", "TOPIC", "PARTITION", "NEW-OFFSET")?;
    }
    for (id, offsets) in resets {
        for ((topic, index), offset) in offsets {
            write!(out, "\n{id:<30} {topic:<30} {:<10} {offset:<15}", index.0)?;
        }
    }
    Ok(writeln!(out)?)
}
