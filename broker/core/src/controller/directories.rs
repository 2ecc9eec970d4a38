//! AssignReplicasToDirs: a broker reports which log directory holds each of its replicas.
//!
//! - If the broker is not a replica of the partition, the error is NOT_LEADER_OR_FOLLOWER.
//! - A replica in an offline directory leaves the ISR and loses its leadership.
//! - A replica that is reported as [`LOST`] has no log, so it also leaves the eligible leader replicas.
//! - A replica that is reported as [`INCOMPLETE`] has lost some committed records. It leaves the ISR and the eligible leader
//!   replicas. Once the broker reports the real directory again, the replica is treated as if it had shut down uncleanly.
//! - When a broker replaces a lost log with a new, empty log, the replica stays marked as [`LOST`] until it is in sync. Until
//!   then, other replicas have more records and are better leaders. Apache Kafka allows such an empty replica to lead.
//!
//! Source: KIP-858; `ReplicationControlManager` of Apache Kafka.

use std::collections::BTreeMap;

use milena_protocol::messages::assign_replicas_to_dirs::{AssignReplicasToDirsRequest, RequestTopicData};
use milena_protocol::messages::metadata_records::MetadataRecord;
use milena_protocol::{ErrorCode, NodeId, PartitionIndex, TopicId, Uuid};

use super::change::Change;
use super::view::BrokerTransition;
use super::{Controller, ControllerReply, Decision, TopicIdResults};
use crate::metadata::PartitionImage;
use crate::metadata::directory::{INCOMPLETE, LOST};

/// The records of one request, and the state of its partitions after these records.
#[derive(Default)]
struct Assignments {
    records: Vec<MetadataRecord>,
    partitions: BTreeMap<(TopicId, PartitionIndex), PartitionImage>,
}

impl Controller {
    pub(super) fn assign_replicas(&mut self, request: &AssignReplicasToDirsRequest) -> Decision {
        let id = NodeId(request.broker_id);
        if let Err(rejection) = self.check_epoch(id, request.broker_epoch) {
            return (Vec::new(), ControllerReply::ReplicasAssigned(Err(rejection)));
        }
        let mut assignments = Assignments::default();
        let mut results = Vec::with_capacity(request.directories.len());
        for directory in &request.directories {
            let assign = |topic| self.assign_topic(id, directory.id, topic, &mut assignments);
            results.push((directory.id, directory.topics.iter().map(assign).collect()));
        }
        (assignments.records, ControllerReply::ReplicasAssigned(Ok(results)))
    }

    fn assign_topic(
        &self,
        id: NodeId,
        directory: Uuid,
        requested: &RequestTopicData,
        assignments: &mut Assignments,
    ) -> TopicIdResults<(), ErrorCode> {
        let topic = TopicId(requested.topic_id);
        let mut assign = |index| self.assign_replica(id, directory, topic, index, assignments);
        let indexes = requested.partitions.iter().map(|partition| PartitionIndex(partition.partition_index));
        (topic, indexes.map(|index| (index, assign(index))).collect())
    }

    fn assign_replica(
        &self,
        id: NodeId,
        directory: Uuid,
        topic: TopicId,
        index: PartitionIndex,
        assignments: &mut Assignments,
    ) -> Result<(), ErrorCode> {
        let topic = self.image.topic_by_id(topic).ok_or(ErrorCode::UnknownTopicId)?;
        let partition = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        if !partition.replicas.contains(&id) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let partition = assignments.partitions.entry((topic.id, index)).or_insert_with(|| partition.clone());
        let present = self.image.broker(id).map_or(&[][..], |broker| &broker.log_dirs);
        let is_behind = !partition.isr.contains(&id) && partition.is_lost_without(id, present);
        let view = self.view();
        let policy = view.election_policy(topic);
        let mut change = Change::new(view, topic.id, index, partition, policy);
        change.new_directory = Some((id, if is_behind { LOST } else { directory }));
        if let Some(record) = change.build() {
            partition.change(&record);
            assignments.records.push(record.into());
        }
        if !self.image.broker(id).is_some_and(|broker| broker.has_online(directory))
            && let Some(transition) = offline_transition(partition, id)
            && let Some(record) = view.transition_change(transition, topic, index, partition, policy).build()
        {
            partition.change(&record);
            assignments.records.push(record.into());
        }
        Ok(())
    }
}

/// Returns the transition that removes the offline replica on `id` from the ISR or the ELR, if one is needed.
fn offline_transition(partition: &PartitionImage, id: NodeId) -> Option<BrokerTransition> {
    let is_in_sync = partition.isr.contains(&id);
    if matches!(partition.directory(id), Some(LOST | INCOMPLETE)) {
        (is_in_sync || partition.eligible_leader_replicas.contains(&id)).then_some(BrokerTransition::Lost(id))
    } else {
        is_in_sync.then_some(BrokerTransition::Leaves(id))
    }
}
