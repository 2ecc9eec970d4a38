//! Rules that decide whether the partitions and the metadata quorum stay available while one node restarts.

use std::collections::BTreeSet;

use milena_protocol::messages::describe_quorum::{ReplicaState, ResponsePartitionData};
use milena_protocol::messages::metadata::{
    MetadataResponse, MetadataResponsePartition, MetadataResponseTopic,
};

use super::{Code, Report};

/// The leader can update a node's progress when it completes a waiting fetch, even if the node was killed in the meantime. Such
/// a fetch waits for up to 500 ms.
const STALE_PROGRESS_MS: i64 = 1000;
/// The smallest quorum that has a majority without one of its voters.
const REDUNDANT_VOTERS_MIN: usize = 3;

/// Compares DescribeQuorum responses to find the nodes that are running and caught up. One response cannot show this, because the
/// leader keeps the last progress of a stopped node. All times are from the leader's clock.
#[derive(Debug, Default)]
pub struct QuorumProgress {
    /// The time of the first response in the current leader epoch.
    since_ms: Option<i64>,
    latest: ResponsePartitionData,
}

impl QuorumProgress {
    /// Adds a response without an error.
    pub fn observe(&mut self, response: ResponsePartitionData) {
        if self.since_ms.is_none() || response.leader_epoch != self.latest.leader_epoch {
            let mut replicas = response.current_voters.iter().chain(&response.observers);
            self.since_ms =
                replicas.find(|it| it.replica_id == response.leader_id).map(|it| it.last_caught_up_timestamp);
        }
        self.latest = response;
    }

    /// Returns the node ids of the voters.
    pub fn voters(&self) -> BTreeSet<i32> {
        self.latest.current_voters.iter().map(|voter| voter.replica_id).collect()
    }

    /// Returns true if `node` is the leader, or has reached the leader's log end after the first response.
    pub fn is_caught_up(&self, node: i32) -> bool {
        let Some(since_ms) = self.since_ms.filter(|_| self.latest.high_watermark >= 0) else { return false };
        // A voter that has lost its directory fetches as an observer with the same id.
        let replicas =
            if self.voters().contains(&node) { &self.latest.current_voters } else { &self.latest.observers };
        let is_recent =
            |it: &ReplicaState| it.last_caught_up_timestamp > since_ms.saturating_add(STALE_PROGRESS_MS);
        node == self.latest.leader_id || replicas.iter().any(|it| it.replica_id == node && is_recent(it))
    }

    /// Returns the voters and `brokers` that are not caught up.
    pub fn lagging(&self, brokers: &BTreeSet<i32>) -> Vec<i32> {
        self.voters().union(brokers).copied().filter(|node| !self.is_caught_up(*node)).collect()
    }
}

impl Report {
    /// Checks the quorum. `brokers` are the ids of the unfenced brokers.
    pub fn check_quorum(&mut self, progress: &QuorumProgress, brokers: &BTreeSet<i32>) {
        for node in progress.lagging(brokers) {
            let remedy = format!(
                "The node is stopped or lacks metadata. Start it and run milena migrate wait --node {node}."
            );
            self.add(Code::QuorumLag, format!("node {node}"), remedy);
        }
        let voters = progress.voters();
        if voters.len() < REDUNDANT_VOTERS_MIN {
            let remedy = "Metadata changes and leader elections pause while a voter restarts. Three voters avoid this.";
            self.add(Code::NoSpareReplica, "metadata quorum", remedy);
        }
    }

    /// Checks the log start and the local start of one replica. They differ for a tiered or a restored topic.
    pub fn check_local_start(&mut self, topic: &str, index: i32, log_start: i64, local_start: i64) {
        if log_start < local_start {
            let remedy = "Kafka cannot read the records that are only in object storage. Wait until retention has deleted \
                them, or copy the records that you need and run kafka-delete-records.";
            self.add_partition(Code::MilenaOnly, topic, index, remedy);
        }
    }

    /// Checks the replicas of a topic whose `min.insync.replicas` is `min_isr`.
    pub fn check_replicas(&mut self, topic: &MetadataResponseTopic, min_isr: usize) {
        let name = topic.name.as_deref().unwrap_or_default();
        for partition in &topic.partitions {
            if !partition.replica_nodes.iter().all(|node| is_in_sync(partition, *node)) {
                let remedy = "Start all brokers, and wait until reassignments have ended and all replicas are in sync.";
                self.add_partition(Code::UnderReplicated, name, partition.partition_index, remedy);
            }
            if partition.replica_nodes.len() <= min_isr.max(1) {
                let remedy = "Clients pause while a replica restarts. More replicas than min.insync.replicas avoid this.";
                self.add_partition(Code::NoSpareReplica, name, partition.partition_index, remedy);
            }
        }
    }
}

/// Returns the reason why `node` is not ready according to `metadata`. Unless `is_broker` is true, a node without replicas may be
/// absent from the list of brokers.
pub fn broker_delay(metadata: &MetadataResponse, node: i32, is_broker: bool) -> Option<String> {
    let partitions =
        metadata.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
    let mut assigned = partitions.filter(|(_, partition)| partition.replica_nodes.contains(&node)).peekable();
    if (is_broker || assigned.peek().is_some())
        && metadata.brokers.iter().all(|broker| broker.node_id != node)
    {
        return Some("it is fenced or not registered".to_owned());
    }
    let mut lagging = assigned.filter(|(_, partition)| !is_in_sync(partition, node));
    let (topic, first) = lagging.next()?;
    let name = topic.name.as_deref().unwrap_or_default();
    Some(format!(
        "it is out of sync for {} of its partitions, such as {name}-{}",
        lagging.count() + 1,
        first.partition_index
    ))
}

/// The last replica can stay in the ISR while it is offline.
fn is_in_sync(partition: &MetadataResponsePartition, node: i32) -> bool {
    partition.leader_id >= 0
        && partition.isr_nodes.contains(&node)
        && !partition.offline_replicas.contains(&node)
}
