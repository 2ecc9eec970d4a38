//! Reassignment throttles: broker and topic configs that are set before a reassignment and removed after it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use milena_client::ClientError;
use milena_client::admin::{ConfigChange, ConfigResource, Reassignment, TopicPartition};
use milena_protocol::{NodeId, STRING_BYTES_MAX};

use super::file::ReassignmentPlan;
use super::{Assignment, plural};
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::Options;

const RATES: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
const DIRS_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
const REPLICAS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

type Changes = BTreeMap<ConfigResource, BTreeMap<String, ConfigChange>>;

/// Sets the throttles that the command-line options specify.
pub(super) async fn set(
    cluster: &Cluster,
    options: &Options,
    requested: &ReassignmentPlan,
    moving: &BTreeMap<TopicPartition, Reassignment>,
    current: &Assignment,
    out: &mut Out,
) -> Result<(), Failure> {
    let limit = |name| Ok::<_, Failure>(options.number::<i64>(name)?.filter(|rate| *rate >= 0));
    let (between_brokers, between_dirs) = (limit("throttle")?, limit("replica-alter-log-dirs-throttle")?);
    if between_brokers.is_some() || between_dirs.is_some() {
        writeln!(
            out,
            "Warning: You must run --verify periodically, until the reassignment completes, to ensure the throttle is removed."
        )?;
    }
    let set = |keys: &[&str], rate: i64| -> BTreeMap<String, ConfigChange> {
        keys.iter().map(|key| ((*key).to_owned(), ConfigChange::Set(rate.to_string()))).collect()
    };
    if let Some(rate) = between_brokers {
        let (topics, brokers) = moves(requested, moving, current);
        apply(cluster, topics).await?;
        apply_to_brokers(cluster, brokers, set(&RATES, rate)).await?;
        writeln!(out, "The inter-broker throttle limit was set to {rate} B/s")?;
    }
    if let Some(rate) = between_dirs {
        let brokers: BTreeSet<NodeId> = requested.dirs.keys().map(|(_, node)| *node).collect();
        apply_to_brokers(cluster, brokers, set(&[DIRS_RATE], rate)).await?;
        writeln!(out, "The replica-alter-dir throttle limit was set to {rate} B/s")?;
    }
    Ok(())
}

/// Returns the throttled-replica configs for each topic, and the brokers involved. If an earlier reassignment is still adding a
/// replica, that replica is throttled as a receiver of data (follower), not as a sender (leader).
fn moves(
    requested: &ReassignmentPlan,
    moving: &BTreeMap<TopicPartition, Reassignment>,
    current: &Assignment,
) -> (Changes, BTreeSet<NodeId>) {
    let mut lists: BTreeMap<&str, [BTreeSet<String>; 2]> = BTreeMap::new();
    let mut brokers = BTreeSet::new();
    for partition in moving.keys().chain(requested.replicas.keys()).collect::<BTreeSet<_>>() {
        let sources: Vec<NodeId> = match moving.get(partition) {
            Some(now) => now.replicas.iter().copied().filter(|node| !now.adding.contains(node)).collect(),
            None => current.get(partition).cloned().unwrap_or_default(),
        };
        let targets = requested.replicas.get(partition).or_else(|| Some(&moving.get(partition)?.adding));
        let targets = targets.into_iter().flatten().copied().filter(|node| !sources.contains(node));
        let [leaders, followers] = lists.entry(&partition.0).or_default();
        for (list, nodes) in [(leaders, sources.clone()), (followers, targets.collect())] {
            list.extend(nodes.iter().map(|node| format!("{}:{node}", partition.1)));
            brokers.extend(nodes);
        }
    }
    let changes = lists.into_iter().map(|(topic, lists)| {
        let keys = REPLICAS
            .into_iter()
            .zip(lists)
            .map(|(key, list)| (key.to_owned(), replica_list(topic, key, list)));
        (ConfigResource::topic(topic), keys.collect())
    });
    (changes.collect(), brokers)
}

/// Sets a list of throttled replicas. A list that is too long for a config value becomes `*`, which includes all of them.
fn replica_list(topic: &str, key: &str, replicas: BTreeSet<String>) -> ConfigChange {
    let list = Vec::from_iter(replicas).join(",");
    if list.len() <= STRING_BYTES_MAX {
        return ConfigChange::Set(list);
    }
    eprintln!(
        "Warning: Setting {key}=* on topic {topic}, because the list exceeds {STRING_BYTES_MAX} bytes."
    );
    ConfigChange::Set("*".to_owned())
}

/// Removes the throttles from all brokers and from the topics in the reassignment file.
pub(super) async fn clear(
    cluster: &Cluster,
    requested: &ReassignmentPlan,
    out: &mut Out,
) -> Result<(), Failure> {
    let delete = |keys: &[&str]| -> BTreeMap<String, ConfigChange> {
        keys.iter().map(|key| ((*key).to_owned(), ConfigChange::Delete)).collect()
    };
    let mut brokers = super::brokers(cluster).await?;
    brokers.extend(requested.replicas.values().flatten());
    let ids: Vec<String> = brokers.iter().map(NodeId::to_string).collect();
    writeln!(out, "Clearing broker-level throttles on broker{} {}", plural(ids.len()), ids.join(","))?;
    apply_to_brokers(cluster, brokers, delete(&[RATES[0], RATES[1], DIRS_RATE])).await?;
    let topics: BTreeSet<&str> = requested.replicas.keys().map(|(topic, _)| &**topic).collect();
    let names: Vec<&str> = topics.iter().copied().collect();
    writeln!(out, "Clearing topic-level throttles on topic{} {}", plural(names.len()), names.join(","))?;
    apply(
        cluster,
        topics.into_iter().map(|topic| (ConfigResource::topic(topic), delete(&REPLICAS))).collect(),
    )
    .await
}

/// Skips the fenced brokers, because only a broker itself accepts its configs.
async fn apply_to_brokers(
    cluster: &Cluster,
    brokers: BTreeSet<NodeId>,
    change: BTreeMap<String, ConfigChange>,
) -> Result<(), Failure> {
    let live = super::brokers(cluster).await?;
    for node in brokers.difference(&live) {
        eprintln!("Warning: Broker {node} is not running, so its throttle is unchanged.");
    }
    let changes = brokers.intersection(&live).map(|node| (ConfigResource::broker(*node), change.clone()));
    apply(cluster, changes.collect()).await
}

async fn apply(cluster: &Cluster, changes: Changes) -> Result<(), Failure> {
    let changes: Vec<_> = changes.into_iter().collect();
    let results =
        cluster.retry(async || cluster.admin.incremental_alter_configs(&changes, false).await).await?;
    results.into_values().try_for_each(|result| result.map_err(ClientError::from))?;
    Ok(())
}
