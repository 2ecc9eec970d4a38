//! `kafka-consumer-groups`: lists, describes and deletes consumer groups, and resets their offsets.

use std::collections::BTreeSet;
use std::io::Write as _;

use milena_client::ClientError;
use milena_client::admin::{GroupListing, PerItem, TopicPartition};
use milena_core::group::compile_pattern;
use milena_protocol::{ErrorCode, PartitionIndex};

use crate::connect::Cluster;
use crate::failure::{Failure, set_incomplete};
use crate::options::{self, Options, Spec, Takes};
use crate::{Out, java};

mod describe;
mod listing;
mod reset;
pub(crate) mod share;
pub(crate) mod streams;

const ABOUT: &str = "List, describe and delete consumer groups, or reset their offsets.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    options::CLUSTER[1],
    ("list", Takes::Nothing, "list the groups"),
    ("describe", Takes::Nothing, "describe groups: offsets and lag"),
    ("delete", Takes::Nothing, "delete groups without members"),
    ("reset-offsets", Takes::Nothing, "set offsets of groups without members"),
    ("delete-offsets", Takes::Nothing, "delete the committed offsets of topics"),
    ("validate-regex", Takes::Value, "check whether a regular expression is valid"),
    ("group", Takes::Values, "the group"),
    ("all-groups", Takes::Nothing, "every group"),
    ("topic", Takes::Values, "a topic, or some of its partitions: topic:0,1"),
    ("all-topics", Takes::Nothing, "every topic with a committed offset"),
    ("timeout", Takes::Value, "timeout for requests to the cluster, in milliseconds [30000]"),
    ("members", Takes::Nothing, "describe: show the members"),
    ("offsets", Takes::Nothing, "describe: show the offsets"),
    ("state", Takes::Optional, "describe, list: show the state; list: filter by the given states"),
    ("type", Takes::Optional, "list: show the type, and filter by the given types"),
    ("verbose", Takes::Nothing, "describe: show more columns"),
    ("dry-run", Takes::Nothing, "reset-offsets: only show the new offsets"),
    ("execute", Takes::Nothing, "reset-offsets: apply the new offsets"),
    ("export", Takes::Nothing, "reset-offsets: print the new offsets as CSV"),
    ("to-earliest", Takes::Nothing, "reset to the earliest offset"),
    ("to-latest", Takes::Nothing, "reset to the latest offset"),
    ("to-current", Takes::Nothing, "reset to the current offset"),
    ("to-offset", Takes::Value, "reset to this offset"),
    ("shift-by", Takes::Value, "shift the offsets by this many records"),
    ("to-datetime", Takes::Value, "reset to a time: YYYY-MM-DDTHH:mm:SS.sss"),
    ("by-duration", Takes::Value, "reset to this duration before now: PnDTnHnMnS"),
    ("from-file", Takes::Value, "reset to the offsets in a CSV file"),
];
const ACTIONS: [&str; 6] =
    ["list", "describe", "delete", "reset-offsets", "delete-offsets", "validate-regex"];
/// The placeholder for a missing value.
const MISSING: &str = "-";
/// The partition index in a result for a whole topic.
const NO_PARTITION: PartitionIndex = PartitionIndex(-1);

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let action = options.one_of(&ACTIONS)?;
    if let Some(pattern) = options.value("validate-regex") {
        return validate(pattern, out);
    }
    let cluster = cluster(&options, "kafka-consumer-groups")?;
    check(&options, action)?;
    let done = match action {
        "list" => list(&options, &cluster, out).await,
        "describe" => describe::run(&options, &cluster, out).await,
        "delete" => delete(&options, &cluster, out).await,
        "reset-offsets" => reset::run(&options, &cluster, out).await,
        _ => delete_offsets(&options, &cluster, out).await,
    };
    report_failure("consumer", done, out)
}

fn cluster(options: &Options, tool: &str) -> Result<Cluster, Failure> {
    let timeout = std::time::Duration::from_millis(options.number("timeout")?.unwrap_or(30_000));
    Ok(Cluster::from_options(options, tool)?.with_retry_timeout(timeout))
}

fn report_failure(kind: &str, done: Result<(), Failure>, out: &mut Out) -> Result<(), Failure> {
    match done {
        Err(Failure::Failed(message)) => {
            Ok(write_error!(out, "\nError: Executing {kind} group command failed due to {message}")?)
        }
        done => done,
    }
}

fn check(options: &Options, action: &str) -> Result<(), Failure> {
    let has_group = options.has("group") || options.has("all-groups");
    if ["describe", "delete", "reset-offsets"].contains(&action) && !has_group {
        let message = format!("Option [{action}] takes one of these options: [group], [all-groups]");
        return Err(Failure::Usage(message));
    }
    let has_topic = ["topic", "input-topic", "all-input-topics"].iter().any(|name| options.has(name));
    if action == "delete-offsets" && !(options.has("group") && has_topic) {
        let message = "Option [delete-offsets] takes the following options: [group], [topic]";
        return Err(Failure::Usage(message.to_owned()));
    }
    options.exclude("group", &["all-groups", "list"])?;
    if action != "reset-offsets" {
        options.exclude("topic", &["list", "describe", "delete"])?;
    }
    for option in ["members", "verbose", "offsets"].into_iter().filter(|_| action != "describe") {
        if options.has(option) {
            return Err(Failure::Usage(format!("Option(s) [{option}] are unavailable given other options")));
        }
    }
    options.exclude("members", &["offsets", "state"])?;
    options.exclude("offsets", &["state"])
}

fn validate(pattern: &str, out: &mut Out) -> Result<(), Failure> {
    let verdict = match compile_pattern(pattern) {
        Ok(_) => "valid".to_owned(),
        Err(reason) => {
            set_incomplete();
            format!("invalid: {reason}")
        }
    };
    Ok(writeln!(out, "The regular expression `{pattern}` is {verdict}.")?)
}

/// Returns the consumer groups, including groups that only commit offsets.
async fn consumer_groups(cluster: &Cluster) -> Result<Vec<GroupListing>, ClientError> {
    let groups = cluster.retry(async || cluster.admin.list_groups().await).await?;
    let is_consumer_group = |group: &GroupListing| {
        ["consumer", ""].contains(&&*group.protocol_type)
            && !["share", "streams"].contains(&&*group.kind.to_lowercase())
    };
    Ok(groups.into_iter().filter(is_consumer_group).collect())
}

/// Returns the groups that `--group` or `--all-groups` selects.
async fn selected_groups(options: &Options, cluster: &Cluster) -> Result<BTreeSet<String>, ClientError> {
    if options.has("all-groups") {
        return Ok(consumer_groups(cluster).await?.into_iter().map(|group| group.id).collect());
    }
    Ok(options.values("group").map(ToOwned::to_owned).collect())
}

async fn list(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let groups = consumer_groups(cluster).await.map_err(java_failure)?;
    let filter = |name| {
        let values = options.value(name).unwrap_or_default().split(',').map(|it| it.trim().to_lowercase());
        values.filter(|value| !value.is_empty()).collect::<Vec<_>>()
    };
    let (states, types) = (filter("state"), filter("type"));
    if let Some(unknown) = types.iter().find(|kind| !["classic", "consumer"].contains(&&***kind)) {
        let message = format!("Invalid types list '{unknown}'. Valid types are: Classic, Consumer");
        return Err(Failure::Usage(message));
    }
    let matches_filters = |group: &GroupListing| {
        let has =
            |allowed: &[String], value: &str| allowed.is_empty() || allowed.contains(&value.to_lowercase());
        has(&states, &group.state) && has(&types, &group.kind)
    };
    let groups: Vec<_> = groups.into_iter().filter(matches_filters).collect();
    if !options.has("state") && !options.has("type") {
        groups.iter().try_for_each(|group| writeln!(out, "{}", group.id))?;
        return Ok(());
    }
    let width = groups.iter().map(|group| group.id.chars().count()).max().unwrap_or(0).max(15) + 10;
    let mut line = |id: &str, kind: &str, state: &str| {
        write!(out, "{id:<width$}")?;
        if options.has("type") {
            write!(out, " {kind:<20}")?;
        }
        if options.has("state") {
            write!(out, " {state:<20}")?;
        }
        writeln!(out)
    };
    line("GROUP", "TYPE", "STATE")?;
    for group in &groups {
        let kind = if group.kind.eq_ignore_ascii_case("consumer") { "Consumer" } else { "Classic" };
        line(&group.id, kind, &group.state)?;
    }
    Ok(())
}

/// Converts an error to a failure whose message includes the Java exception class.
fn java_failure(error: ClientError) -> Failure {
    Failure::Failed(java::cause(&error))
}

/// Why a group was not deleted. The messages include the Java exception class.
#[derive(Debug, thiserror::Error)]
enum DeleteError {
    #[error("{}", java::cause(.0))]
    Client(ClientError),
    #[error("org.apache.kafka.common.errors.GroupIdNotFoundException: Group '{0}' is not a share group.")]
    NotShareGroup(String),
    #[error("org.apache.kafka.common.errors.GroupNotEmptyException: Share group '{0}' is not EMPTY.")]
    ShareGroupNotEmpty(String),
    #[error("java.lang.IllegalArgumentException: Group '{0}' does not exist or is not a streams group.")]
    NotStreamsGroup(String),
    #[error("org.apache.kafka.common.errors.GroupNotEmptyException: Streams group '{0}' is not EMPTY.")]
    StreamsGroupNotEmpty(String),
}

async fn delete(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let mut results = Vec::new();
    for group in selected_groups(options, cluster).await.map_err(java_failure)? {
        let result = cluster.retry(async || cluster.admin.delete_group(&group).await).await;
        results.push((group, result.map_err(DeleteError::Client)));
    }
    print_deleted("consumer", results, out)
}

fn print_deleted(
    kind: &str,
    results: Vec<(String, Result<(), DeleteError>)>,
    out: &mut Out,
) -> Result<(), Failure> {
    let (mut deleted, mut failed) = (Vec::new(), Vec::new());
    for (group, result) in results {
        match result {
            Ok(()) => deleted.push(format!("'{group}'")),
            Err(reason) => failed.push((group, reason)),
        }
    }
    let deleted = deleted.join(", ");
    if failed.is_empty() {
        return Ok(writeln!(out, "Deletion of requested {kind} groups ({deleted}) was successful.")?);
    }
    write_error!(out, "\nError: Deletion of some {kind} groups failed:")?;
    for (group, reason) in failed {
        writeln!(out, "* Group '{group}' could not be deleted due to: {reason}")?;
    }
    if !deleted.is_empty() {
        let end = if kind == "streams" { "." } else { "" };
        writeln!(out, "\nThese {kind} groups were deleted successfully: {deleted}{end}")?;
    }
    Ok(())
}

/// Returns the partitions that `--topic` or `--input-topic` selects: a whole topic, or the partitions listed as `topic:0,1`.
async fn partitions(options: &Options, cluster: &Cluster) -> Result<BTreeSet<TopicPartition>, Failure> {
    let mut partitions = BTreeSet::new();
    for (partition, result) in resolve_topics(options, cluster).await? {
        result.map_err(|rejection| java_failure(rejection.into()))?;
        partitions.insert(partition);
    }
    Ok(partitions)
}

/// Like [`partitions`], but a topic that cannot be described gets an entry with [`NO_PARTITION`] and the error.
async fn resolve_topics(
    options: &Options,
    cluster: &Cluster,
) -> Result<PerItem<TopicPartition, ()>, Failure> {
    let mut partitions = Vec::new();
    for argument in options.values("topic").chain(options.values("input-topic")) {
        if let Some((topic, indexes)) = argument.split_once(':') {
            for index in indexes.split(',') {
                let invalid = |_| {
                    Failure::Usage(format!("Invalid partition '{index}' specified in topic arg '{argument}'"))
                };
                let index = PartitionIndex(index.trim().parse().map_err(invalid)?);
                partitions.push(((topic.to_owned(), index), Ok(())));
            }
            continue;
        }
        let names = [argument.to_owned()];
        let topics = cluster
            .retry(async || cluster.admin.describe_topics(&names).await)
            .await
            .map_err(java_failure)?;
        for (name, topic) in topics {
            match topic {
                Ok(topic) => {
                    partitions.extend(topic.partitions.iter().map(|it| ((name.clone(), it.index), Ok(()))));
                }
                Err(rejection) => partitions.push(((name, NO_PARTITION), Err(rejection))),
            }
        }
    }
    Ok(partitions.into_iter().collect())
}

async fn delete_offsets(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    delete_offsets_of(cluster, options.required("group")?, resolve_topics(options, cluster).await?, out).await
}

/// Deletes the offsets of the partitions without an error. As in Kafka, the summary line ignores the other entries.
async fn delete_offsets_of(
    cluster: &Cluster,
    group: &str,
    mut results: PerItem<TopicPartition, ()>,
    out: &mut Out,
) -> Result<(), Failure> {
    let partitions: Vec<_> =
        results.iter().filter(|(_, it)| it.is_ok()).map(|(key, _)| key.clone()).collect();
    let deleted = cluster.retry(async || cluster.admin.delete_group_offsets(group, &partitions).await).await;
    let deleted = match deleted {
        Ok(deleted) => deleted,
        Err(ClientError::Refused(rejection)) => {
            write_error!(out, "\nError: {}", java::message(&rejection))?;
            results.extend(partitions.iter().map(|partition| (partition.clone(), Err(rejection.clone()))));
            return print_results(&results, out);
        }
        Err(error) => return Err(java_failure(error)),
    };
    let failure = deleted.values().find_map(|result| result.as_ref().err()).map(|rejection| rejection.code);
    match failure {
        None => writeln!(out, "Request succeeded for deleting offsets from group {group}.")?,
        Some(
            ErrorCode::GroupSubscribedToTopic
            | ErrorCode::TopicAuthorizationFailed
            | ErrorCode::UnknownTopicOrPartition,
        ) => {
            writeln!(out, "\nError: Encountered some partition-level error, see the follow-up details.")?;
        }
        Some(_) => {}
    }
    results.extend(deleted);
    print_results(&results, out)
}

fn print_results(results: &PerItem<TopicPartition, ()>, out: &mut Out) -> Result<(), Failure> {
    if results.values().any(Result::is_err) {
        set_incomplete();
    }
    let width = results.keys().map(|(topic, _)| topic.chars().count()).max().unwrap_or(0).max(15);
    write!(out, "\n{:<width$} {:<10} {:<15}", "TOPIC", "PARTITION", "STATUS")?;
    for ((topic, index), result) in results {
        let status = match result {
            Ok(()) => "Successful".to_owned(),
            Err(rejection) => format!("Error: {}", java::exception(rejection)),
        };
        let index = if *index == NO_PARTITION { MISSING.to_owned() } else { index.to_string() };
        write!(out, "\n{topic:<width$} {index:<10} {status:<15}")?;
    }
    Ok(writeln!(out)?)
}
