//! Moves replicas between the log directories of a broker.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::time::Duration;

use milena_client::Refused;
use milena_client::admin::TopicPartition;
use milena_protocol::messages::alter_replica_log_dirs::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
use milena_protocol::messages::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest};
use milena_protocol::{ErrorCode, NodeId, PartitionIndex};
use tokio::time::Instant;

use super::file::{Dirs, Replica};
use super::{Assignment, name, plural, replica_name};
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;

const PAUSE: Duration = Duration::from_millis(100);

/// The current log directory of a replica, and the future one while it is being moved.
#[derive(Debug, Default)]
struct ReplicaDirs {
    current: Option<String>,
    future: Option<String>,
}

/// Returns the log directory of each replica that is on an unfenced broker.
pub(super) async fn current_dirs(cluster: &Cluster, assignment: &Assignment) -> Result<Dirs, Failure> {
    let replicas =
        assignment.iter().flat_map(|(partition, nodes)| nodes.iter().map(|node| (partition.clone(), *node)));
    let locations = describe_replica_dirs(cluster, replicas.collect()).await?;
    Ok(locations.into_iter().filter_map(|(replica, location)| Some((replica, location.current?))).collect())
}

async fn describe_replica_dirs(
    cluster: &Cluster,
    replicas: BTreeSet<Replica>,
) -> Result<BTreeMap<Replica, ReplicaDirs>, Failure> {
    let brokers = super::brokers(cluster).await?;
    let nodes: BTreeSet<NodeId> = replicas.iter().map(|(_, node)| *node).collect();
    let mut locations: BTreeMap<Replica, ReplicaDirs> = BTreeMap::new();
    for node in nodes.intersection(&brokers) {
        let request = DescribeLogDirsRequest { topics: None };
        let response = cluster.admin.broker(*node).await?.send(&request).await?;
        Refused::check(response.error_code, None)?;
        for dir in response.results {
            for topic in &dir.topics {
                for partition in &topic.partitions {
                    let key: TopicPartition =
                        (topic.name.to_string(), PartitionIndex(partition.partition_index));
                    let replica = (key, *node);
                    if !replicas.contains(&replica) {
                        continue;
                    }
                    let location = locations.entry(replica).or_default();
                    let slot =
                        if partition.is_future_key { &mut location.future } else { &mut location.current };
                    *slot = Some(dir.log_dir.to_string());
                }
            }
        }
    }
    Ok(locations)
}

/// Prints the status of each move. Returns whether any move is still in progress.
pub(super) async fn verify(cluster: &Cluster, requested: &Dirs, out: &mut Out) -> Result<bool, Failure> {
    let mut locations = describe_replica_dirs(cluster, requested.keys().cloned().collect()).await?;
    let mut is_in_progress = false;
    let mut ordered: Vec<_> = requested.iter().collect();
    ordered.sort_by_key(|((partition, node), _)| (*node, partition));
    for (replica, target) in ordered {
        let ((partition, node), location) = (replica, locations.remove(replica).unwrap_or_default());
        let name = name(partition);
        match (location.current, location.future) {
            (None, _) => write_error!(
                out,
                "Partition {name} is not found in any live log dir on broker {node}. There is likely an offline log directory on \
                 the broker."
            )?,
            (_, Some(future)) if future == *target => {
                is_in_progress = true;
                writeln!(out, "Reassignment of replica {} is still in progress.", replica_name(replica))?;
            }
            (_, Some(future)) => {
                is_in_progress = true;
                write_error!(
                    out,
                    "Partition {name} on broker {node} is being moved to log dir {future} instead of {target}."
                )?;
            }
            (Some(current), None) if current == *target => {
                writeln!(out, "Reassignment of replica {} completed successfully.", replica_name(replica))?;
            }
            (Some(current), None) => {
                write_error!(
                    out,
                    "Partition {name} on broker {node} is not being moved from log dir {current} to {target}."
                )?;
            }
        }
    }
    if requested.is_empty() {
        writeln!(out)?;
    }
    Ok(is_in_progress)
}

/// Cancels active moves by moving each replica back to its current directory.
pub(super) async fn cancel(
    cluster: &Cluster,
    requested: &Dirs,
    timeout_ms: u64,
    out: &mut Out,
) -> Result<(), Failure> {
    let locations = describe_replica_dirs(cluster, requested.keys().cloned().collect()).await?;
    let moving = locations.into_iter().filter(|(_, location)| location.future.is_some());
    let back: Dirs = moving.filter_map(|(replica, location)| Some((replica, location.current?))).collect();
    if back.is_empty() {
        return Ok(write!(out, "None of the specified partition moves are active.")?);
    }
    change(cluster, back, timeout_ms, out).await
}

/// Starts moving the replicas. Retries until each replica exists on its broker or the timeout expires.
pub(super) async fn change(
    cluster: &Cluster,
    mut pending: Dirs,
    timeout_ms: u64,
    out: &mut Out,
) -> Result<(), Failure> {
    let end = Instant::now() + Duration::from_millis(timeout_ms);
    while !pending.is_empty() {
        let mut begun = request_moves(cluster, &pending).await?;
        begun.sort_by_key(|(partition, node)| (*node, partition.clone()));
        for replica in begun {
            let Some(dir) = pending.remove(&replica) else { continue };
            let (partition, node) = replica;
            let name = name(&partition);
            writeln!(
                out,
                "Successfully started moving log directory to {dir} for replica {name} with broker {node} "
            )?;
        }
        if !pending.is_empty() && Instant::now() >= end {
            let names: Vec<String> = pending.keys().map(replica_name).collect();
            let (s, names) = (plural(names.len()), names.join(","));
            writeln!(out, "Timed out before log directory move{s} could be started for: {names}")?;
            return Err(Failure::Reported);
        }
        if !pending.is_empty() {
            tokio::time::sleep(PAUSE).await;
        }
    }
    Ok(())
}

/// Sends one AlterReplicaLogDirs request to each broker. Returns the replicas whose move was accepted.
async fn request_moves(cluster: &Cluster, pending: &Dirs) -> Result<Vec<Replica>, Failure> {
    let mut by_broker: BTreeMap<NodeId, BTreeMap<&str, BTreeMap<&str, Vec<i32>>>> = BTreeMap::new();
    for (((topic, index), node), dir) in pending {
        by_broker.entry(*node).or_default().entry(dir).or_default().entry(topic).or_default().push(index.0);
    }
    let mut begun = Vec::new();
    for (node, dirs) in by_broker {
        let topic =
            |(name, partitions): (&str, Vec<i32>)| AlterReplicaLogDirTopic { name: name.into(), partitions };
        let dirs = dirs.into_iter().map(|(path, topics)| AlterReplicaLogDir {
            path: path.into(),
            topics: topics.into_iter().map(topic).collect(),
        });
        let request = AlterReplicaLogDirsRequest { dirs: dirs.collect() };
        for topic in cluster.admin.broker(node).await?.send(&request).await?.results {
            for partition in topic.partitions {
                let replica =
                    ((topic.topic_name.to_string(), PartitionIndex(partition.partition_index)), node);
                match ErrorCode::from(partition.error_code) {
                    ErrorCode::None => begun.push(replica),
                    // The replica has not been created on this broker yet.
                    ErrorCode::ReplicaNotAvailable => {}
                    code => {
                        let name = replica_name(&replica);
                        let message = format!("Error: Failed to alter dir for {name}: {}", code.name());
                        return Err(Failure::Failed(message));
                    }
                }
            }
        }
    }
    Ok(begun)
}
