//! Partition reassignments, which move replicas to other brokers.
//!
//! | step | record |
//! |---|---|
//! | a reassignment starts | the replica list has both old and new replicas; `adding` and `removing` list the differences |
//! | all new replicas are in the ISR | the `removing` replicas are dropped, and both lists are cleared (see `change`) |
//! | it is cancelled | the original replicas are restored; the `adding` replicas leave the ISR |
//!
//! A reassignment that adds no replicas, such as a reordering, completes with its first record. If the ISR has none of the
//! original replicas, a cancellation would lose records. Such a cancellation requires `unclean.leader.election.enable`.
//!
//! A new reassignment may start while another is in progress. Unlike in Apache Kafka, the earlier reassignment is replaced
//! completely: a replica that was being removed stays if the new replica list includes it.
//!
//! Source: KIP-455, KIP-860; `ReplicationControlManager` and `PartitionReassignmentRevert` of Apache Kafka.

use bytestring::ByteString;
use milena_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition,
};
use milena_protocol::messages::metadata_records::PartitionChangeRecord;
use milena_protocol::{ErrorCode, NodeId, PartitionIndex};

use super::change::{Change, Election};
use super::partitions::check_manual;
use super::{Controller, ControllerReply, Decision, RECORDS_PER_REQUEST_MAX, Rejection};
use crate::metadata::{PartitionImage, TopicImage};

impl Controller {
    pub(super) fn reassign(&mut self, request: &AlterPartitionReassignmentsRequest) -> Decision {
        let mut records = Vec::new();
        let mut results = Vec::with_capacity(request.topics.len());
        for topic in &request.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for requested in &topic.partitions {
                let may_resize = request.allow_replication_factor_change;
                let change = self.reassign_partition(&topic.name, requested, may_resize);
                let change = change.and_then(|change| bounded(change, records.len()));
                let result = change.map(|change| records.extend(change.map(Into::into)));
                partitions.push((PartitionIndex(requested.partition_index), result));
            }
            results.push((topic.name.clone(), partitions));
        }
        (records, ControllerReply::Partitions(Ok(results)))
    }

    fn reassign_partition(
        &self,
        name: &ByteString,
        requested: &ReassignablePartition,
        may_resize: bool,
    ) -> Result<Option<PartitionChangeRecord>, Rejection> {
        let unknown = |message: String| Rejection::new(ErrorCode::UnknownTopicOrPartition, message);
        let topic = self.image.topic(name);
        let topic = topic.ok_or_else(|| unknown(format!("Unable to find a topic named {name}.")))?;
        let index = PartitionIndex(requested.partition_index);
        let partition = topic.partition(index);
        let partition =
            partition.ok_or_else(|| unknown(format!("Unable to find partition {name}:{index}.")))?;
        match &requested.replicas {
            None => self.cancel(topic, index, partition),
            Some(replicas) => {
                let target: Vec<NodeId> = replicas.iter().copied().map(NodeId).collect();
                check_manual(&self.image, &target, None)?;
                if !may_resize {
                    check_size(partition, &target)?;
                }
                Ok(self.begin(topic, index, partition, target, Election::Online))
            }
        }
    }

    pub(super) fn begin(
        &self,
        topic: &TopicImage,
        index: PartitionIndex,
        partition: &PartitionImage,
        target: Vec<NodeId>,
        election: Election,
    ) -> Option<PartitionChangeRecord> {
        let view = self.view();
        let mut change = Change::new(view, topic.id, index, partition, view.election_policy(topic));
        change.removing = sorted(partition.replicas.iter().copied().filter(|node| !target.contains(node)));
        // A replica that an earlier reassignment was adding still counts as new, because it may not have caught up yet.
        let is_new =
            |node: &NodeId| !partition.replicas.contains(node) || partition.adding_replicas.contains(node);
        change.adding = sorted(target.iter().copied().filter(is_new));
        (change.replicas, change.election) = (target, election);
        change.replicas.extend(&change.removing);
        debug_assert!(
            partition.replicas.iter().all(|it| change.replicas.contains(it)),
            "a reassignment starts with all old replicas"
        );
        debug_assert!(
            !change.adding.iter().any(|it| change.removing.contains(it)),
            "no replica is added and removed"
        );
        change.build()
    }

    pub(super) fn cancel(
        &self,
        topic: &TopicImage,
        index: PartitionIndex,
        partition: &PartitionImage,
    ) -> Result<Option<PartitionChangeRecord>, Rejection> {
        if !partition.is_reassigning() {
            return Err(ErrorCode::NoReassignmentInProgress.into());
        }
        let invalid = |message: String| Rejection::new(ErrorCode::InvalidReplicaAssignment, message);
        let view = self.view();
        let policy = view.election_policy(topic);
        let mut change = Change::new(view, topic.id, index, partition, policy);
        change.election = policy.election();
        change.replicas.retain(|node| !partition.adding_replicas.contains(node));
        change.isr.retain(|node| !partition.adding_replicas.contains(node));
        change.adding.clear();
        change.removing.clear();
        if change.isr.is_empty() {
            let first = change.replicas.first().copied().ok_or_else(|| {
                invalid("Invalid replica assignment: addingReplicas contains all replicas.".to_owned())
            })?;
            if !policy.unclean {
                return Err(invalid(format!(
                    "Unable to revert partition assignment for {}:{index} because it would require an unclean leader \
                     election.",
                    topic.name
                )));
            }
            change.isr.push(first);
        }
        Ok(change.build())
    }
}

fn sorted(nodes: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = nodes.collect();
    nodes.sort_unstable();
    nodes
}

fn check_size(partition: &PartitionImage, target: &[NodeId]) -> Result<(), Rejection> {
    let stays = |node: &&NodeId| !partition.removing_replicas.contains(node);
    let (current, requested) = (partition.replicas.iter().filter(stays).count(), target.len());
    if current == requested {
        return Ok(());
    }
    let message = format!("The replication factor is changed from {current} to {requested}");
    Err(Rejection::new(ErrorCode::InvalidReplicationFactor, message))
}

fn bounded<T>(change: Option<T>, records: usize) -> Result<Option<T>, Rejection> {
    if change.is_some() && records >= RECORDS_PER_REQUEST_MAX {
        let message = "Unable to perform excessively large batch operation.";
        return Err(Rejection::new(ErrorCode::PolicyViolation, message));
    }
    Ok(change)
}
