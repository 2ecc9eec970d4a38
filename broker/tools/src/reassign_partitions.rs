//! `kafka-reassign-partitions`: moves replicas to other brokers and other log directories.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use milena_client::Refused;
use milena_client::admin::{Reassignment, TopicPartition};
use milena_protocol::messages::AlterPartitionReassignmentsRequest;
use milena_protocol::messages::alter_partition_reassignments::{ReassignablePartition, ReassignableTopic};
use milena_protocol::{ErrorCode, NodeId, PartitionIndex};

use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};
use crate::{Out, java};

mod dirs;
mod file;
mod generate;
mod throttles;

use file::{ReassignmentPlan, Replica};

const ABOUT: &str = "Move partitions to other brokers and log directories.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    options::CLUSTER[1],
    ("bootstrap-controller", Takes::Value, "controllers to connect to, for --cancel and --list"),
    ("generate", Takes::Nothing, "propose an assignment without executing it"),
    ("execute", Takes::Nothing, "start the reassignment in the JSON file"),
    ("verify", Takes::Nothing, "show the progress, and remove the throttles once complete"),
    ("cancel", Takes::Nothing, "cancel the reassignment in the JSON file"),
    ("list", Takes::Nothing, "list the active reassignments"),
    (
        "reassignment-json-file",
        Takes::Value,
        r#"{"version": 1, "partitions": [{"topic": "a", "partition": 0, "replicas": [1, 2], "log_dirs": ["any", "/data"]}]}"#,
    ),
    (
        "topics-to-move-json-file",
        Takes::Value,
        r#"for --generate: {"version": 1, "topics": [{"topic": "a"}]}"#,
    ),
    ("broker-list", Takes::Value, "for --generate, the brokers that get replicas: 0,1,2"),
    ("disable-rack-aware", Takes::Nothing, "do not spread replicas over racks"),
    ("throttle", Takes::Value, "limit for moves between brokers, in bytes per second"),
    (
        "replica-alter-log-dirs-throttle",
        Takes::Value,
        "limit for moves between log directories, in bytes per second",
    ),
    ("timeout", Takes::Value, "milliseconds to wait until moves between log directories begin [10000]"),
    ("additional", Takes::Nothing, "execute while other reassignments are active, or change the throttle"),
    ("preserve-throttles", Takes::Nothing, "do not remove the throttles"),
    ("disallow-replication-factor-change", Takes::Nothing, "reject a change of the replication factor"),
];

/// Each action and the options it accepts. `*` marks required options.
const ACTIONS: [(&str, &[&str]); 5] = [
    ("generate", &["*topics-to-move-json-file", "*broker-list", "disable-rack-aware"]),
    (
        "execute",
        &[
            "*reassignment-json-file",
            "additional",
            "throttle",
            "replica-alter-log-dirs-throttle",
            "timeout",
            "disallow-replication-factor-change",
        ],
    ),
    ("verify", &["*reassignment-json-file", "preserve-throttles"]),
    ("cancel", &["*reassignment-json-file", "bootstrap-controller", "preserve-throttles", "timeout"]),
    ("list", &["bootstrap-controller"]),
];
const TIMEOUT_MS: u64 = 10_000;
const EXISTING: &str = "Cannot execute because there is an existing partition assignment.  Use --additional to override this and \
     create a new partition assignment in addition to the existing one. The --additional flag can also be used to change the \
     throttle by resubmitting the current reassignment.";

/// Replicas by partition.
pub(crate) type Assignment = BTreeMap<TopicPartition, Vec<NodeId>>;

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let action = options.one_of(&ACTIONS.map(|(action, _)| action))?;
    check(&options, action)?;
    let cluster = Cluster::from_server_or_controller(&options, "reassign-partitions-tool").await?;
    match action {
        "generate" => generate::run(&cluster, &options, out).await,
        "execute" => execute(&cluster, &options, out).await,
        "verify" => verify(&cluster, &options, out).await,
        "cancel" => cancel(&cluster, &options, out).await,
        _ => list(&cluster, out).await,
    }
}

fn check(options: &Options, action: &str) -> Result<(), Failure> {
    let options_for = |action: &str| {
        ACTIONS.iter().find(|(name, _)| *name == action).map_or(&[][..], |(_, options)| options)
    };
    for name in options_for(action).iter().filter_map(|name| name.strip_prefix('*')) {
        options.required(name)?;
    }
    let others = ACTIONS.iter().flat_map(|(_, options)| *options).map(|name| name.trim_start_matches('*'));
    let is_allowed = |name: &str| options_for(action).iter().any(|own| own.trim_start_matches('*') == name);
    match others.into_iter().find(|name| options.has(name) && !is_allowed(name)) {
        Some(name) => {
            Err(Failure::Usage(format!("Option \"[{name}]\" can't be used with action \"[{action}]\"")))
        }
        None => Ok(()),
    }
}

async fn execute(cluster: &Cluster, options: &Options, out: &mut Out) -> Result<(), Failure> {
    let requested = ReassignmentPlan::read(options.required("reassignment-json-file")?)?.checked()?;
    let moving = cluster.retry(async || cluster.admin.list_reassignments().await).await?;
    if !options.has("additional") && !moving.is_empty() {
        writeln!(out, "{EXISTING}")?;
        return Err(Failure::Reported);
    }
    let brokers = brokers(cluster).await?;
    if let Some(unknown) = requested.replicas.values().flatten().find(|id| !brokers.contains(id)) {
        return Err(Failure::Failed(format!("Error: Unknown broker id {unknown}")));
    }
    let mut current = assignment_of(cluster, requested.replicas.keys().map(|(topic, _)| topic)).await?;
    current.retain(|partition, _| requested.replicas.contains_key(partition));
    if let Some((topic, index)) =
        requested.replicas.keys().find(|partition| !current.contains_key(*partition))
    {
        return Err(Failure::Failed(format!("Error: Unable to find partition: {topic}-{index}")));
    }
    let dirs = dirs::current_dirs(cluster, &current).await?;
    writeln!(out, "Current partition replica assignment\n\n{}\n", file::json(&current, &dirs))?;
    writeln!(out, "Save this to use as the --reassignment-json-file option during rollback")?;
    throttles::set(cluster, options, &requested, &moving, &current, out).await?;
    let may_change = !options.has("disallow-replication-factor-change");
    let replicas =
        requested.replicas.iter().map(|(partition, replicas)| (partition.clone(), Some(replicas.clone())));
    let errors = alter(cluster, replicas.collect(), may_change).await?;
    if !errors.is_empty() {
        writeln!(out, "Error reassigning partition(s):\n{}", errors.join("\n"))?;
        return Err(Failure::Reported);
    }
    let (s, names) = (plural(requested.replicas.len()), names(requested.replicas.keys()));
    writeln!(out, "Successfully started partition reassignment{s} for {names}")?;
    dirs::change(cluster, requested.dirs, options.number("timeout")?.unwrap_or(TIMEOUT_MS), out).await
}

async fn verify(cluster: &Cluster, options: &Options, out: &mut Out) -> Result<(), Failure> {
    let requested = ReassignmentPlan::read(options.required("reassignment-json-file")?)?;
    let moving = cluster.retry(async || cluster.admin.list_reassignments().await).await?;
    // As in Kafka, a missing topic has an empty replica set.
    let (current, _) = find_assignment(cluster, requested.replicas.keys().map(|(topic, _)| topic)).await?;
    writeln!(out, "Status of partition reassignment:")?;
    for (partition, replicas) in &requested.replicas {
        let name = name(partition);
        let now = current.get(partition).map(Vec::as_slice).unwrap_or_default();
        if moving.contains_key(partition) {
            writeln!(out, "Reassignment of partition {name} is still in progress.")?;
        } else if now == replicas {
            writeln!(out, "Reassignment of partition {name} is completed.")?;
        } else {
            let (now, requested) = (ids(now), ids(replicas));
            write_error!(
                out,
                "There is no active reassignment of partition {name}, but replica set is {now} rather than {requested}."
            )?;
        }
    }
    let has_active_moves = dirs::verify(cluster, &requested.dirs, out).await?;
    if moving.is_empty() && !has_active_moves && !options.has("preserve-throttles") {
        throttles::clear(cluster, &requested, out).await?;
    }
    Ok(())
}

async fn cancel(cluster: &Cluster, options: &Options, out: &mut Out) -> Result<(), Failure> {
    let requested = ReassignmentPlan::read(options.required("reassignment-json-file")?)?;
    let mut moving = cluster.retry(async || cluster.admin.list_reassignments().await).await?;
    moving.retain(|partition, _| requested.replicas.contains_key(partition));
    if moving.is_empty() {
        writeln!(out, "None of the specified partition reassignments are active.")?;
    } else {
        let cancelled = moving.keys().map(|partition| (partition.clone(), None)).collect();
        let errors = alter(cluster, cancelled, true).await?;
        if !errors.is_empty() {
            let s = plural(errors.len());
            writeln!(out, "Error cancelling partition reassignment{s} for:\n{}", errors.join("\n"))?;
            return Err(Failure::Reported);
        }
        let (s, names) = (plural(moving.len()), names(moving.keys()));
        writeln!(out, "Successfully cancelled partition reassignment{s} for: {names}")?;
    }
    dirs::cancel(cluster, &requested.dirs, options.number("timeout")?.unwrap_or(TIMEOUT_MS), out).await?;
    if !options.has("preserve-throttles") {
        throttles::clear(cluster, &requested, out).await?;
    }
    Ok(())
}

async fn list(cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let moving = cluster.retry(async || cluster.admin.list_reassignments().await).await?;
    if moving.is_empty() {
        return Ok(writeln!(out, "No partition reassignments found.")?);
    }
    writeln!(out, "Current partition reassignments:")?;
    for (partition, Reassignment { replicas, adding, removing }) in &moving {
        let part = |title: &str, nodes: &[NodeId]| {
            if nodes.is_empty() { String::new() } else { format!(" {title}: {}.", ids(nodes)) }
        };
        let (adding, removing) = (part("adding", adding), part("removing", removing));
        writeln!(out, "{}: replicas: {}.{adding}{removing}", name(partition), ids(replicas))?;
    }
    Ok(())
}

/// Sends AlterPartitionReassignments. `None` cancels the reassignment of a partition. Returns one error line per rejected
/// partition.
async fn alter(
    cluster: &Cluster,
    requested: BTreeMap<TopicPartition, Option<Vec<NodeId>>>,
    allow_replication_factor_change: bool,
) -> Result<Vec<String>, Failure> {
    let mut topics: BTreeMap<String, Vec<ReassignablePartition>> = BTreeMap::new();
    for ((topic, index), replicas) in requested {
        let replicas = replicas.map(|replicas| replicas.iter().map(|node| node.0).collect());
        topics.entry(topic).or_default().push(ReassignablePartition { partition_index: index.0, replicas });
    }
    let topics =
        topics.into_iter().map(|(name, partitions)| ReassignableTopic { name: name.into(), partitions });
    let request = AlterPartitionReassignmentsRequest {
        allow_replication_factor_change,
        topics: topics.collect(),
        ..AlterPartitionReassignmentsRequest::default()
    };
    let response = cluster.retry(async || cluster.admin.connection().await?.send(&request).await).await?;
    let rejection = |code, message: Option<milena_protocol::ByteString>| Refused {
        code: ErrorCode::from(code),
        message: message.map(|text| text.to_string()),
    };
    if response.error_code != 0 {
        return Err(rejection(response.error_code, response.error_message).into());
    }
    let mut errors = BTreeMap::new();
    for topic in response.responses {
        for result in topic.partitions.into_iter().filter(|result| result.error_code != 0) {
            let partition = (topic.name.to_string(), PartitionIndex(result.partition_index));
            errors.insert(partition, java::message(&rejection(result.error_code, result.error_message)));
        }
    }
    Ok(errors.iter().map(|(partition, message)| format!("{}: {message}", name(partition))).collect())
}

/// Returns the replicas of every partition of `topics`.
async fn assignment_of(
    cluster: &Cluster,
    topics: impl Iterator<Item = &String>,
) -> Result<Assignment, Failure> {
    let (assignment, missing) = find_assignment(cluster, topics).await?;
    match missing.first() {
        Some(topic) => Err(Failure::Failed(format!("Error: Topic {topic} not found."))),
        None => Ok(assignment),
    }
}

/// Returns the assignment of the topics that exist, and the names of the topics that do not exist.
async fn find_assignment(
    cluster: &Cluster,
    topics: impl Iterator<Item = &String>,
) -> Result<(Assignment, Vec<String>), Failure> {
    let topics: BTreeSet<&String> = topics.collect();
    let topics: Vec<String> = topics.into_iter().cloned().collect();
    let described = cluster.retry(async || cluster.admin.describe_topics(&topics).await).await?;
    let (mut assignment, mut missing) = (Assignment::new(), Vec::new());
    for (topic, description) in described {
        if description.as_ref().is_err_and(|error| error.code == ErrorCode::UnknownTopicOrPartition) {
            missing.push(topic);
            continue;
        }
        for partition in description?.partitions {
            assignment.insert((topic.clone(), partition.index), partition.replicas);
        }
    }
    Ok((assignment, missing))
}

async fn brokers(cluster: &Cluster) -> Result<BTreeSet<NodeId>, Failure> {
    let described = cluster.retry(async || cluster.admin.describe_cluster().await).await?;
    Ok(described.brokers.iter().filter(|broker| !broker.fenced).map(|broker| broker.id).collect())
}

fn ids(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(",")
}

fn name((topic, index): &TopicPartition) -> String {
    format!("{topic}-{index}")
}

fn names<'a>(partitions: impl Iterator<Item = &'a TopicPartition>) -> String {
    partitions.map(name).collect::<Vec<_>>().join(",")
}

fn plural(count: usize) -> &'static str {
    if count == 1 { "" } else { "s" }
}

/// Formats a replica as `topic-partition-broker`.
fn replica_name((partition, node): &Replica) -> String {
    format!("{}-{node}", name(partition))
}
