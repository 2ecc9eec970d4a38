//! `--generate`: an assignment that spreads the replicas of topics over some brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use milena_core::placement::{Candidate, place};
use milena_protocol::{NodeId, PartitionIndex};
use serde_json::Value;

use super::{Assignment, assignment_of, dirs, file};
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::Options;

pub(super) async fn run(cluster: &Cluster, options: &Options, out: &mut Out) -> Result<(), Failure> {
    let topics = topics(options.required("topics-to-move-json-file")?)?;
    let candidates = candidates(cluster, options).await?;
    let current = assignment_of(cluster, topics.iter()).await?;
    let current_dirs = dirs::current_dirs(cluster, &current).await?;
    writeln!(out, "Current partition replica assignment\n{}\n", file::json(&current, &current_dirs))?;
    let mut proposed = Assignment::new();
    for topic in &topics {
        let replicas: Vec<_> =
            current.iter().filter(|((name, _), _)| name == topic).map(|(_, it)| it.len()).collect();
        let random = uuid::Uuid::new_v4().as_u64_pair().0.swap_bytes();
        let placed =
            place(&candidates, replicas.len(), replicas.first().copied().unwrap_or_default(), random);
        let placed = placed.map_err(|error| Failure::Failed(format!("Error: {error}")))?;
        proposed.extend((0..).map(PartitionIndex).map(|index| (topic.clone(), index)).zip(placed));
    }
    let proposed = file::json(&proposed, &BTreeMap::new());
    Ok(writeln!(out, "Proposed partition reassignment configuration\n{proposed}")?)
}

async fn candidates(cluster: &Cluster, options: &Options) -> Result<Vec<Candidate>, Failure> {
    let listed = options.required("broker-list")?;
    let ids: Result<Vec<i32>, _> = listed.split(',').map(|id| id.trim().parse()).collect();
    let ids = ids
        .map_err(|_| Failure::Failed(format!("Error: --broker-list {listed} is not a list of broker ids")))?;
    if ids.iter().collect::<BTreeSet<_>>().len() < ids.len() {
        return Err(Failure::Failed(format!("Error: Broker list contains duplicate entries: {listed}")));
    }
    let is_aware = !options.has("disable-rack-aware");
    let described = cluster.retry(async || cluster.admin.describe_cluster().await).await?;
    let listed = described.brokers.into_iter().filter(|broker| !broker.fenced && ids.contains(&broker.id.0));
    let candidate = |id: NodeId, rack| Candidate { id, rack, fenced: false };
    let candidates: Vec<_> =
        listed.map(|broker| candidate(broker.id, broker.rack.filter(|_| is_aware))).collect();
    let without_rack = candidates.iter().filter(|candidate| candidate.rack.is_none()).count();
    if is_aware && without_rack != 0 && without_rack != candidates.len() {
        let message = "Error: Not all brokers have rack information. Add --disable-rack-aware in command line to make replica \
                       assignment without rack information.";
        return Err(Failure::Failed(message.to_owned()));
    }
    Ok(candidates)
}

/// Reads the topic names from a `--topics-to-move-json-file`.
fn topics(path: &str) -> Result<BTreeSet<String>, Failure> {
    let failed = |reason: String| Failure::Failed(format!("Error: {path}: {reason}"));
    let json = crate::partitions::read_json(path, failed)?;
    let listed = json.get("topics").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    let mut topics = BTreeSet::new();
    for entry in listed {
        let name = entry.get("topic").and_then(Value::as_str);
        let name = name.ok_or_else(|| failed(format!("{entry} has no topic name")))?;
        if !topics.insert(name.to_owned()) {
            return Err(failed(format!("List of topics to reassign contains duplicate entries: [{name}]")));
        }
    }
    Ok(topics)
}
