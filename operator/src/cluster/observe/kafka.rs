//! The state of a cluster as read through the Kafka protocol, and the safety checks based on it.
//!
//! A broker may stop if both of these conditions still hold after it has stopped:
//!
//! - Every partition has at least `min.insync.replicas` replicas in sync, and never fewer than one.
//! - The caught-up voters are a majority of all voters.
//!
//! Two cases are exempt, because the broker could otherwise never stop: a partition that has no more replicas than
//! `min.insync.replicas`, and a quorum with one voter. The operator then waits only until everything is in sync.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milena_client::admin::{
    BrokerDescription, ConfigEntries, ConfigResource, PartitionDescription, PerItem, QuorumDescription,
    QuorumReplica, Reassignment,
};
use milena_client::{Admin, ClientError, Refused};
use milena_core::balance::messages::BalanceResponse;
use milena_protocol::{ByteString, ErrorCode, NodeId};

use super::{ObservedCluster, balance, is_ready};
use crate::cluster::template::config::MIN_IN_SYNC_KEY;
use crate::names::{ClusterKey, Role};
use crate::operator::Operator;

/// A metadata replica counts as caught up if it was last caught up at most this long ago, by the leader's clock.
const CAUGHT_UP_MS_MAX: i64 = 5_000;
/// Time limit for a request with a small response.
const SMALL_REQUEST_MS_MAX: u64 = 3_000;

/// A snapshot of the cluster's Kafka state.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ClusterView {
    /// The active controller.
    pub(crate) leader: Option<NodeId>,
    pub(crate) voters: BTreeMap<NodeId, MetadataReplica>,
    pub(crate) observers: BTreeMap<NodeId, MetadataReplica>,
    /// Every registered broker.
    pub(crate) brokers: BTreeMap<NodeId, BrokerView>,
    pub(crate) partitions: Vec<PartitionView>,
    /// `None` if the active controller cannot move replicas.
    pub(crate) balance: Option<BalanceResponse>,
    /// The cluster-wide dynamic `min.insync.replicas`, if set. It overrides the brokers' config files.
    pub(crate) min_in_sync: Option<i32>,
}

/// A replica of the metadata log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct MetadataReplica {
    pub(crate) directory: uuid::Uuid,
    pub(crate) caught_up: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct BrokerView {
    pub(crate) rack: Option<ByteString>,
    pub(crate) fenced: bool,
}

impl From<BrokerDescription> for BrokerView {
    /// Treats an empty rack as no rack.
    fn from(broker: BrokerDescription) -> Self {
        Self { rack: broker.rack.filter(|rack| !rack.is_empty()), fenced: broker.fenced }
    }
}

/// The replicas of a partition and its ongoing reassignment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PartitionView {
    pub(crate) topic: String,
    pub(crate) index: i32,
    /// All replicas, including those that are being added or removed.
    pub(crate) replicas: Vec<NodeId>,
    /// The replicas in sync.
    pub(crate) isr: Vec<NodeId>,
    /// Replicas that a reassignment is adding.
    pub(crate) adding: Vec<NodeId>,
    /// Replicas that a reassignment is removing.
    pub(crate) removing: Vec<NodeId>,
    pub(crate) min_in_sync: usize,
}

impl PartitionView {
    pub(crate) fn new(topic: &str, described: &PartitionDescription, moving: Option<&Reassignment>) -> Self {
        Self {
            topic: topic.to_owned(),
            index: described.index.0,
            replicas: described.replicas.clone(),
            isr: described.isr.clone(),
            adding: moving.map(|moving| moving.adding.clone()).unwrap_or_default(),
            removing: moving.map(|moving| moving.removing.clone()).unwrap_or_default(),
            min_in_sync: 1,
        }
    }

    pub(crate) fn is_moving(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Returns the number of replicas, without those that are being added.
    pub(crate) fn replication_factor(&self) -> usize {
        self.replicas.iter().filter(|node| !self.adding.contains(node)).count()
    }

    /// Returns the replicas after the reassignment completes, the preferred leader first.
    pub(crate) fn target(&self) -> Vec<NodeId> {
        self.replicas.iter().copied().filter(|node| !self.removing.contains(node)).collect()
    }

    fn name(&self) -> String {
        format!("{}-{}", self.topic, self.index)
    }

    /// Returns how many replicas must remain in sync when the broker of one replica stops.
    fn required(&self) -> usize {
        self.min_in_sync.max(1).min(self.target().len().saturating_sub(1))
    }

    /// Returns the replicas that are out of sync. Replicas that are being added or removed are ignored.
    pub(crate) fn lagging(&self) -> impl Iterator<Item = NodeId> {
        let is_settled = |node: &&NodeId| !self.adding.contains(node) && !self.removing.contains(node);
        self.replicas.iter().filter(is_settled).filter(|node| !self.isr.contains(node)).copied()
    }

    fn survives(&self, stopped: &BTreeSet<NodeId>) -> bool {
        let stay = self.isr.iter().filter(|node| !stopped.contains(node)).count();
        stay == self.isr.len() || stay >= self.required()
    }
}

impl ClusterView {
    /// Returns true if the quorum has several voters and all have caught up.
    pub(crate) fn has_quorum(&self) -> bool {
        self.voters.len() > 1 && self.voters.values().all(|voter| voter.caught_up)
    }

    /// Returns the voter if the quorum has exactly one.
    pub(crate) fn only_voter(&self) -> Option<NodeId> {
        self.voters.keys().next().copied().filter(|_| self.voters.len() == 1)
    }

    /// Describes what must catch up before the operator may stop a broker. Returns `None` if everything is in sync.
    pub(crate) fn sync_problem(&self) -> Option<String> {
        if self.leader.is_none() {
            return Some("the metadata quorum has no leader".to_owned());
        }
        if let Some((id, _)) = self.brokers.iter().find(|(_, broker)| broker.fenced) {
            return Some(format!("broker {id} is fenced"));
        }
        // The leader keeps listing removed nodes as observers for a while, so skip those.
        let observers = self.observers.iter().filter(|(id, _)| self.brokers.contains_key(id));
        let behind = self.voters.iter().chain(observers).find(|(_, replica)| !replica.caught_up);
        if let Some((id, _)) = behind {
            return Some(format!("node {id} has not caught up with the metadata log"));
        }
        let is_new = |(id, voter): &(&NodeId, &MetadataReplica)| {
            self.observers.get(id).is_some_and(|new| new.directory != voter.directory)
        };
        if let Some((id, _)) = self.voters.iter().find(is_new) {
            return Some(format!("node {id} lost its metadata log and is not a voter yet"));
        }
        let mut lagging = self.partitions.iter().filter_map(|it| it.lagging().next().map(|node| (it, node)));
        let (partition, node) = lagging.next()?;
        let more = lagging.count();
        let others = if more == 0 { String::new() } else { format!(", and {more} more partitions") };
        Some(format!("broker {node} is not in sync with partition {}{others}", partition.name()))
    }

    /// Returns the reason why these nodes must not stop together, or `None` if they may.
    pub(crate) fn stop_blocker(&self, stopped: &BTreeSet<NodeId>) -> Option<String> {
        if let Some(partition) = self.partitions.iter().find(|partition| !partition.survives(stopped)) {
            let (name, required) = (partition.name(), partition.required());
            return Some(format!("partition {name} would have fewer than {required} replicas in sync"));
        }
        // A single voter is exempt from the majority check, because it has to restart at some point. A quorum of two voters is
        // not exempt, because it is always temporary. Also, if one of the two returned without its volume, the other could never
        // elect a leader again.
        if self.only_voter().is_some() || !self.voters.keys().any(|id| stopped.contains(id)) {
            return None;
        }
        let majority = self.voters.len() / 2 + 1;
        let stay =
            self.voters.iter().filter(|(id, replica)| replica.caught_up && !stopped.contains(id)).count();
        let hint = if self.voters.len() == 2 { ", because it has only two voters" } else { "" };
        (stay < majority).then(|| format!("the metadata quorum would lose its majority{hint}"))
    }

    /// Returns true if one node can be stopped safely now, no matter which node it is.
    pub(crate) fn can_stop_any_node(&self) -> bool {
        let nodes = self.brokers.keys().chain(self.voters.keys());
        let nodes: BTreeSet<_> = nodes.copied().collect();
        self.sync_problem().is_none()
            && nodes.into_iter().all(|node| self.stop_blocker(&BTreeSet::from([node])).is_none())
    }

    /// Returns true if the node is a registered broker or a voter.
    pub(crate) fn has_node(&self, node: NodeId) -> bool {
        self.brokers.contains_key(&node) || self.voters.contains_key(&node)
    }

    /// Returns those of `ids` whose broker is fenced or is not registered.
    pub(crate) fn absent(&self, ids: impl Iterator<Item = i32>) -> Vec<i32> {
        ids.filter(|id| self.brokers.get(&NodeId(*id)).is_none_or(|broker| broker.fenced)).collect()
    }
}

/// Reads the state of a cluster from Kafka. Returns `None` if no broker is ready, or a StatefulSet is changing.
pub(crate) async fn describe(
    operator: &Operator,
    key: &ClusterKey,
    brokers: i32,
    observed: &ObservedCluster,
) -> Option<Result<ClusterView, ClientError>> {
    observed.newest_revisions()?.get(&Role::Broker)?;
    observed.pods.iter().find(|((role, _), pod)| *role == Role::Broker && is_ready(pod))?;
    let admin = operator.admin(key, brokers);
    let mut view = observe(&admin).await;
    // The connected broker may just have stopped. Retry once, because the next connection goes to another broker.
    if matches!(view, Err(ClientError::Closed { .. })) {
        view = observe(&admin).await;
    }
    if let Err(error) = &view {
        tracing::warn!(cluster = %key, %error, "cannot describe the cluster");
        admin.move_on().await;
    }
    Some(view)
}

/// Reads the quorum, brokers, partitions, reassignments and `min.insync.replicas` values from the cluster.
async fn observe(admin: &Admin) -> Result<ClusterView, ClientError> {
    // Connecting has its own time limit for each address.
    admin.connection().await?;
    let quorum = promptly(admin.describe_quorum()).await?;
    let cluster = promptly(admin.describe_cluster()).await?;
    let mut moving = promptly(admin.list_reassignments()).await?;
    let mut partitions = Vec::new();
    let mut resources = vec![ConfigResource::all_brokers()];
    let topics = admin.list_topics().await?;
    // List the reassignments again. A reassignment that started after the first listing would otherwise look like a permanently
    // higher replication factor.
    moving.extend(promptly(admin.list_reassignments()).await?);
    for (name, topic) in topics {
        let topic = topic?;
        let view = |partition: &PartitionDescription| {
            PartitionView::new(&name, partition, moving.get(&(name.clone(), partition.index)))
        };
        partitions.extend(topic.partitions.iter().map(view));
        resources.push(ConfigResource::topic(&name));
    }
    let mut described = admin.describe_config_keys(&resources, Some(&[MIN_IN_SYNC_KEY])).await?;
    let cluster_wide = described.remove(&ConfigResource::all_brokers()).transpose()?;
    set_min_in_sync(&mut partitions, described)?;
    let cluster_wide =
        cluster_wide.as_ref().and_then(min_in_sync).and_then(|count| i32::try_from(count).ok());
    let brokers = cluster.brokers.into_iter();
    let brokers = brokers.map(|it| (it.id, BrokerView::from(it))).collect();
    let leader = quorum.leader;
    let (voters, observers) = metadata_replicas(&quorum);
    Ok(ClusterView {
        leader,
        voters,
        observers,
        brokers,
        partitions,
        balance: balance::describe(admin).await?,
        min_in_sync: cluster_wide,
    })
}

/// Limits the time of a small request. A broker holds a request for the controller for 30 seconds if it cannot reach that
/// controller, and a deleted pod never responds. The operator asks another broker instead of waiting.
async fn promptly<T>(request: impl Future<Output = Result<T, ClientError>>) -> Result<T, ClientError> {
    let timeout =
        ClientError::Timeout { address: "the cluster".to_owned(), timeout_ms: SMALL_REQUEST_MS_MAX };
    tokio::time::timeout(Duration::from_millis(SMALL_REQUEST_MS_MAX), request).await.unwrap_or(Err(timeout))
}

/// Sets each partition's `min.insync.replicas`. Drops the partitions of topics that were deleted after they were listed.
fn set_min_in_sync(
    partitions: &mut Vec<PartitionView>,
    described: PerItem<ConfigResource, ConfigEntries>,
) -> Result<(), Refused> {
    let mut in_sync = BTreeMap::new();
    let mut deleted = BTreeSet::new();
    for (resource, entries) in described {
        match entries {
            Err(rejection) if rejection.code == ErrorCode::UnknownTopicOrPartition => {
                deleted.insert(resource.name);
            }
            entries => {
                in_sync.insert(resource.name, min_in_sync(&entries?));
            }
        }
    }
    partitions.retain(|partition| !deleted.contains(&partition.topic));
    for partition in partitions {
        partition.min_in_sync = in_sync.get(&partition.topic).copied().flatten().unwrap_or(1);
    }
    Ok(())
}

pub(crate) fn min_in_sync(entries: &ConfigEntries) -> Option<usize> {
    entries.get(MIN_IN_SYNC_KEY)?.value.as_ref()?.parse().ok()
}

type MetadataReplicas = BTreeMap<NodeId, MetadataReplica>;

fn metadata_replicas(quorum: &QuorumDescription) -> (MetadataReplicas, MetadataReplicas) {
    let leader = quorum.voters.iter().find(|voter| Some(voter.id) == quorum.leader);
    let now_ms = leader.map_or(-1, |leader| leader.last_caught_up_ms);
    let caught_up = |replica: &QuorumReplica| {
        if Some(replica.id) == quorum.leader {
            return true;
        }
        // Old versions of DescribeQuorum return no timestamps, so compare offsets instead.
        if now_ms < 0 {
            return replica.log_end_offset >= quorum.high_watermark;
        }
        replica.last_caught_up_ms >= 0 && now_ms - replica.last_caught_up_ms <= CAUGHT_UP_MS_MAX
    };
    let all = |replicas: &[QuorumReplica]| {
        let mut found = MetadataReplicas::new();
        for it in replicas {
            let replica = MetadataReplica { directory: it.directory, caught_up: caught_up(it) };
            // For a while, a node that lost its directory is listed twice: with the old and with the new directory id. Prefer the
            // entry that has caught up.
            if found.get(&it.id).is_none_or(|existing| !existing.caught_up) {
                found.insert(it.id, replica);
            }
        }
        found
    };
    let (voters, mut observers) = (all(&quorum.voters), all(&quorum.observers));
    // After a node has rejoined as a voter, the leader still lists the node's old directory as an observer. Drop that entry.
    let votes = |id: &NodeId| voters.get(id).is_some_and(|voter| voter.caught_up);
    observers.retain(|id, replica| replica.caught_up || !votes(id));
    (voters, observers)
}

#[cfg(test)]
mod tests;
