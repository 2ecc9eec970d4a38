//! `kafka-streams-groups`: lists, describes and deletes streams groups, and resets their offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use milena_client::ClientError;
use milena_client::admin::{StreamsGroupDescription, TopicPartition};

use super::listing::GroupType;
use super::{
    DeleteError, cluster, delete_offsets_of, java_failure, partitions, print_deleted, report_failure,
};
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::{Options, Spec, Takes};

mod describe;
mod internal_topics;
mod reset;
mod topology;

const ABOUT: &str = "List, describe and delete streams groups, or reset their offsets.";
/// The options of `kafka-consumer-groups` that this tool lacks.
const EXCLUDED_OPTIONS: [&str; 4] = ["validate-regex", "type", "topic", "all-topics"];
const ADDED_OPTIONS: [Spec; 5] = [
    ("topology", Takes::Nothing, "describe: show the processors of the topology"),
    ("input-topic", Takes::Values, "a source topic, or some of its partitions: topic:0,1"),
    ("all-input-topics", Takes::Nothing, "every source topic with a committed offset"),
    ("delete-internal-topic", Takes::Values, "reset-offsets: also delete this topic"),
    ("delete-all-internal-topics", Takes::Nothing, "delete, reset-offsets: also delete the internal topics"),
];
const ACTIONS: [&str; 5] = ["list", "describe", "delete", "reset-offsets", "delete-offsets"];
const STREAMS: GroupType = GroupType {
    name: "streams",
    states: &["Empty", "NotReady", "Stable", "Assigning", "Reconciling", "Dead"],
};

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let specs = super::SPECS.iter().copied().filter(|spec| !EXCLUDED_OPTIONS.contains(&spec.0));
    let options = Options::parse(arguments, ABOUT, &Vec::from_iter(specs.chain(ADDED_OPTIONS)))?;
    let action = options.one_of(&ACTIONS)?;
    let cluster = cluster(&options, "kafka-streams-groups")?;
    check(&options, action)?;
    let done = match action {
        "list" => STREAMS.list(&options, &cluster, out).await,
        "describe" if options.has("topology") => topology::run(&options, &cluster, out).await,
        "describe" => describe::run(&options, &cluster, out).await,
        "delete" => delete(&options, &cluster, out).await,
        "reset-offsets" => reset::run(&options, &cluster, out).await,
        _ => delete_offsets(&options, &cluster, out).await,
    };
    report_failure("streams", done, out)
}

fn check(options: &Options, action: &str) -> Result<(), Failure> {
    let has_topics = options.has("input-topic") || options.has("all-input-topics");
    let problem = match action {
        "describe" if options.value("state").is_some() => Some("does not take a value for [state]"),
        "delete-offsets" if !has_topics || options.values("group").count() != 1 => {
            Some("takes one [group] and one of these options: [all-input-topics], [input-topic]")
        }
        "reset-offsets" if options.has("execute") == options.has("dry-run") => {
            Some("takes one of these options: [execute], [dry-run]")
        }
        "reset-offsets" if !has_topics && !options.has("from-file") => {
            Some("takes one of these options: [all-input-topics], [input-topic], [from-file]")
        }
        _ => None,
    };
    if let Some(problem) = problem {
        return Err(Failure::Usage(format!("Option [{action}] {problem}")));
    }
    if action != "reset-offsets" {
        options.exclude(action, &["execute", "dry-run", "delete-internal-topic"])?;
    }
    options.exclude("dry-run", &["delete-internal-topic", "delete-all-internal-topics"])?;
    options.exclude("delete-all-internal-topics", &["list", "describe", "delete-offsets"])?;
    options.exclude("input-topic", &["list", "describe", "delete"])?;
    options.exclude("all-input-topics", &["delete"])?;
    options.exclude("state", &["delete", "reset-offsets", "delete-offsets"])?;
    options.exclude("topology", &["list", "delete", "reset-offsets", "delete-offsets"])?;
    options.exclude("topology", &["members", "offsets", "state"])?;
    super::check(options, action)
}

async fn description(cluster: &Cluster, id: &str) -> Result<StreamsGroupDescription, ClientError> {
    cluster.retry(async || cluster.admin.describe_streams_group(id).await).await
}

fn source_topics(group: &StreamsGroupDescription) -> BTreeSet<&String> {
    group.subtopologies.values().flat_map(|subtopology| &subtopology.source_topics).collect()
}

/// Returns the partitions that `--input-topic` or `--all-input-topics` selects.
async fn input_partitions(
    options: &Options,
    cluster: &Cluster,
    id: &str,
) -> Result<BTreeSet<TopicPartition>, Failure> {
    if !options.has("all-input-topics") {
        return partitions(options, cluster).await;
    }
    let group = description(cluster, id).await.map_err(java_failure)?;
    let (sources, committed) = (source_topics(&group), super::reset::committed(cluster, id).await?);
    Ok(committed.into_keys().filter(|(topic, _)| sources.contains(topic)).collect())
}

async fn delete_offsets(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    if !options.has("all-input-topics") {
        return super::delete_offsets(options, cluster, out).await;
    }
    let id = options.required("group")?;
    let selected = input_partitions(options, cluster, id).await?.into_iter().map(|it| (it, Ok(()))).collect();
    delete_offsets_of(cluster, id, selected, out).await
}

async fn delete(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let states = STREAMS.group_states(cluster).await?;
    let (mut results, mut topic_results) = (Vec::new(), BTreeMap::new());
    for id in STREAMS.selected_groups(options, cluster).await? {
        let result = match states.get(&id).map(String::as_str) {
            None => Err(DeleteError::NotStreamsGroup(id.clone())),
            Some("Empty") => delete_group(options, cluster, &id).await.map_err(DeleteError::Client),
            Some(_) => Err(DeleteError::StreamsGroupNotEmpty(id.clone())),
        };
        if let Ok(Some(group)) = &result {
            let topics = internal_topics::select(&id, group, out)?;
            if !topics.is_empty() {
                topic_results.insert(id.clone(), internal_topics::delete(cluster, &topics).await);
            }
        }
        results.push((id, result.map(drop)));
    }
    for topic in topic_results.values().flat_map(BTreeMap::keys) {
        write_error!(out, "Failed to delete internal topic: {topic}")?;
    }
    print_deleted("streams", results, out)?;
    internal_topics::print_deleted(&topic_results, out)
}

/// Deletes a group. Returns its last description if its internal topics must be deleted too.
async fn delete_group(
    options: &Options,
    cluster: &Cluster,
    id: &str,
) -> Result<Option<StreamsGroupDescription>, ClientError> {
    let group = match options.has("delete-all-internal-topics") {
        true => Some(description(cluster, id).await?),
        false => None,
    };
    cluster.retry(async || cluster.admin.delete_group(id).await).await?;
    Ok(group)
}
