//! Partition reassignments (KIP-455).

use std::collections::BTreeMap;

use milena_protocol::messages::alter_partition_reassignments::{ReassignablePartition, ReassignableTopic};
use milena_protocol::messages::{AlterPartitionReassignmentsRequest, ListPartitionReassignmentsRequest};
use milena_protocol::{NodeId, PartitionIndex};

use super::{Admin, PerItem, change_timeout_ms, text};
use crate::{ClientError, Refused};

/// A topic name and a partition index.
pub type TopicPartition = (String, PartitionIndex);

/// A reassignment in progress.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Reassignment {
    /// All current replicas, including those being removed.
    pub replicas: Vec<NodeId>,
    /// The replicas being added.
    pub adding: Vec<NodeId>,
    /// The replicas being removed.
    pub removing: Vec<NodeId>,
}

impl Admin {
    /// Starts reassigning each partition to the given replicas, preferred leader first. The data moves in the background.
    pub async fn alter_reassignments(
        &self,
        targets: &BTreeMap<TopicPartition, Vec<NodeId>>,
    ) -> Result<PerItem<TopicPartition, ()>, ClientError> {
        let mut topics: BTreeMap<&str, Vec<ReassignablePartition>> = BTreeMap::new();
        for ((topic, partition), replicas) in targets {
            topics.entry(topic).or_default().push(ReassignablePartition {
                partition_index: partition.0,
                replicas: Some(replicas.iter().map(|node| node.0).collect()),
            });
        }
        let topics =
            topics.into_iter().map(|(name, partitions)| ReassignableTopic { name: text(name), partitions });
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: change_timeout_ms(),
            allow_replication_factor_change: true,
            topics: topics.collect(),
        };
        let response = self.connection().await?.send(&request).await?;
        Refused::check(response.error_code, response.error_message.as_ref())?;
        let results = response.responses.into_iter().flat_map(|topic| {
            topic.partitions.into_iter().map(move |partition| {
                let item = (topic.name.to_string(), PartitionIndex(partition.partition_index));
                (item, Refused::check(partition.error_code, partition.error_message.as_ref()))
            })
        });
        Ok(results.collect())
    }

    /// Lists the reassignments in progress.
    pub async fn list_reassignments(&self) -> Result<BTreeMap<TopicPartition, Reassignment>, ClientError> {
        let request = ListPartitionReassignmentsRequest { timeout_ms: change_timeout_ms(), topics: None };
        let response = self.connection().await?.send(&request).await?;
        Refused::check(response.error_code, response.error_message.as_ref())?;
        let nodes = |ids: Vec<i32>| ids.into_iter().map(NodeId).collect();
        let moving = response.topics.into_iter().flat_map(|topic| {
            topic.partitions.into_iter().map(move |partition| {
                let item = (topic.name.to_string(), PartitionIndex(partition.partition_index));
                let reassignment = Reassignment {
                    replicas: nodes(partition.replicas),
                    adding: nodes(partition.adding_replicas),
                    removing: nodes(partition.removing_replicas),
                };
                (item, reassignment)
            })
        });
        Ok(moving.collect())
    }
}
