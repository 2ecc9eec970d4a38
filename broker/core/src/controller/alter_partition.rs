//! AlterPartition: a partition leader changes its ISR, or reports that it has recovered after an unclean election.
//!
//! | error | cause |
//! |---|---|
//! | NOT_CONTROLLER | the leader has a newer epoch, so this controller is out of date |
//! | FENCED_LEADER_EPOCH | a newer leader epoch exists |
//! | INVALID_REQUEST | the sender is not the leader, or the proposed ISR is invalid for this partition |
//! | INVALID_UPDATE_VERSION | the partition epoch is stale; the leader retries with the new partition state |
//! | INELIGIBLE_REPLICA | a replica is fenced, is shutting down, or has a different broker epoch than in the request |
//! | NEW_LEADER_ELECTED | the change was applied and completed a reassignment, so the partition has a new leader |
//!
//! Source: KIP-497, KIP-704, KIP-841, KIP-903; `ReplicationControlManager` of Apache Kafka.

use std::collections::BTreeSet;

use milena_protocol::messages::alter_partition::{
    AlterPartitionRequest, BrokerState, RequestPartitionData, RequestTopicData,
};
use milena_protocol::messages::metadata_records::MetadataRecord;
use milena_protocol::{ErrorCode, NodeId, PartitionIndex, TopicId};

use super::change::{Change, RECOVERED, RECOVERING};
use super::{Controller, ControllerReply, Decision, TopicIdResults};
use crate::metadata::{PartitionImage, TopicImage};

/// The records of one request, and the partitions that they change.
#[derive(Default)]
struct Alterations {
    records: Vec<MetadataRecord>,
    changed: BTreeSet<(TopicId, PartitionIndex)>,
}

impl Controller {
    pub(super) fn alter_partitions(&mut self, request: &AlterPartitionRequest) -> Decision {
        let broker = NodeId(request.broker_id);
        if let Err(rejection) = self.check_epoch(broker, request.broker_epoch) {
            return (Vec::new(), ControllerReply::PartitionsAltered(Err(rejection)));
        }
        let mut alterations = Alterations::default();
        let topics = request.topics.iter().map(|topic| self.alter_topic(broker, topic, &mut alterations));
        let topics = topics.collect();
        (alterations.records, ControllerReply::PartitionsAltered(Ok(topics)))
    }

    fn alter_topic(
        &self,
        broker: NodeId,
        requested: &RequestTopicData,
        alterations: &mut Alterations,
    ) -> TopicIdResults<PartitionImage, ErrorCode> {
        let id = TopicId(requested.topic_id);
        let topic = self.image.topic_by_id(id);
        let alter = |requested: &RequestPartitionData| {
            let result = match topic {
                Some(topic) => self.alter_partition(broker, topic, requested, alterations),
                None => Err(ErrorCode::UnknownTopicId),
            };
            (PartitionIndex(requested.partition_index), result)
        };
        (id, requested.partitions.iter().map(alter).collect())
    }

    fn alter_partition(
        &self,
        broker: NodeId,
        topic: &TopicImage,
        requested: &RequestPartitionData,
        alterations: &mut Alterations,
    ) -> Result<PartitionImage, ErrorCode> {
        let index = PartitionIndex(requested.partition_index);
        let partition = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        check(broker, partition, requested)?;
        // An earlier entry of this request has increased the partition epoch.
        if alterations.changed.contains(&(topic.id, index)) {
            return Err(ErrorCode::InvalidUpdateVersion);
        }
        if !requested.new_isr_with_epochs.iter().all(|replica| self.is_eligible(replica)) {
            return Err(ErrorCode::IneligibleReplica);
        }
        let view = self.view();
        let rules = view.election_policy(topic);
        let mut change = Change::new(view, topic.id, index, partition, rules);
        change.election = rules.election();
        change.isr = isr(requested);
        change.recovery = requested.leader_recovery_state;
        let mut after = partition.clone();
        if let Some(record) = change.build() {
            after.change(&record);
            alterations.records.push(record.into());
            alterations.changed.insert((topic.id, index));
        }
        debug_assert!(
            after.isr.iter().all(|node| after.replicas.contains(node)),
            "the ISR is within the replicas"
        );
        if after.leader == broker { Ok(after) } else { Err(ErrorCode::NewLeaderElected) }
    }

    /// Returns true if a replica may be in the ISR: its broker is active and has the broker epoch that the leader reported.
    fn is_eligible(&self, replica: &BrokerState) -> bool {
        let broker = self.image.broker(NodeId(replica.broker_id)).filter(|broker| broker.is_active());
        broker.is_some_and(|broker| [-1, broker.epoch].contains(&replica.broker_epoch))
    }
}

fn isr(requested: &RequestPartitionData) -> Vec<NodeId> {
    requested.new_isr_with_epochs.iter().map(|replica| NodeId(replica.broker_id)).collect()
}

/// Validates the leader's request against the current partition state.
fn check(
    broker: NodeId,
    partition: &PartitionImage,
    requested: &RequestPartitionData,
) -> Result<(), ErrorCode> {
    let isr = isr(requested);
    let distinct: BTreeSet<NodeId> = isr.iter().copied().collect();
    let is_isr = distinct.len() == isr.len() && isr.iter().all(|node| partition.replicas.contains(node));
    let recovery = requested.leader_recovery_state;
    let is_recovery = match recovery {
        RECOVERED => true,
        RECOVERING => partition.leader_recovery_state == RECOVERING && isr.len() <= 1,
        _ => false,
    };
    let is_ahead = requested.leader_epoch > partition.leader_epoch.0
        || requested.partition_epoch > partition.partition_epoch;
    match () {
        () if is_ahead => Err(ErrorCode::NotController),
        () if requested.leader_epoch < partition.leader_epoch.0 => Err(ErrorCode::FencedLeaderEpoch),
        () if partition.leader != broker => Err(ErrorCode::InvalidRequest),
        () if requested.partition_epoch < partition.partition_epoch => Err(ErrorCode::InvalidUpdateVersion),
        () if !is_isr || !isr.contains(&broker) || !is_recovery => Err(ErrorCode::InvalidRequest),
        () => Ok(()),
    }
}
