//! Turns the metadata of a backup into the first records of a new cluster.
//!
//! A restored partition has no leader and no assigned directories, and its first replica is the only ISR member. That replica
//! becomes the leader when its broker is unfenced, which happens after the broker has created the log.

use std::collections::BTreeSet;

use milena_protocol::messages::metadata_records::{
    BeginTransactionRecord, EndTransactionRecord, MetadataRecord, PartitionRecord, ProducerIdsRecord,
};
use milena_protocol::{LeaderEpoch, NodeId, Timestamp};

use super::{IMPORTING_KEY, MetadataError, RESTORED_KEY, durable_records, state_record};
use crate::clamp;
use crate::config::mirror::cluster::PAUSED;
use crate::metadata::directory::UNASSIGNED;
use crate::metadata::features::METADATA_VERSION;
use crate::metadata::{ConfigResource, MetadataImage, ResourceType, TopicImage, topic_name};
use crate::mirror::{keys, mirror_names};
use crate::placement::{self, Candidate};
use crate::remote::{TIMELINE_KEY, Timeline};

/// The values of a restored cluster that do not come from the metadata of the backup.
#[derive(Debug, Clone, PartialEq)]
pub struct Restoration {
    /// The timeline of the new cluster.
    pub timeline: Timeline,
    /// The time of the restore.
    pub now: Timestamp,
    /// The leader epoch of all restored partitions. Their first leaders get the next epoch.
    pub epoch: LeaderEpoch,
    /// The first producer id that the new cluster allocates.
    pub next_producer_id: i64,
    /// The brokers of the new cluster. If the set is empty, all partitions keep their replicas.
    pub brokers: BTreeSet<NodeId>,
}

/// Returns the records of one metadata transaction that restores `backup`. Fails if `backup` is not valid cluster metadata.
pub fn restored_records(
    backup: &MetadataImage,
    restoration: &Restoration,
) -> Result<Vec<MetadataRecord>, MetadataError> {
    if !backup.features().contains_key(METADATA_VERSION) {
        return Err(MetadataError::NoVersion);
    }
    let Restoration { timeline, now, epoch, next_producer_id, brokers } = restoration;
    let mut records: Vec<MetadataRecord> =
        vec![BeginTransactionRecord { name: Some("Restore".into()) }.into()];
    records.extend(
        durable_records(backup).into_iter().filter(|it| !matches!(it, MetadataRecord::PartitionRecord(_))),
    );
    let mut partition_count = 0;
    for topic in backup.topics() {
        check(topic)?;
        for (partition_id, replicas) in (0..).zip(replica_lists(topic, brokers, partition_count)?) {
            let replicas: Vec<i32> = replicas.iter().map(|node| node.0).collect();
            records.push(MetadataRecord::from(PartitionRecord {
                partition_id,
                topic_id: topic.id.0,
                isr: replicas.iter().copied().take(1).collect(),
                directories: vec![UNASSIGNED; replicas.len()],
                replicas,
                leader: NodeId::NONE.0,
                leader_epoch: epoch.0,
                partition_epoch: 0,
                ..PartitionRecord::default()
            }));
            partition_count += 1;
        }
        let resource = ConfigResource::new(ResourceType::Topic, topic.name.clone());
        records.push(state_record(&resource, RESTORED_KEY, Some(now.0.to_string())));
    }
    let cluster = ConfigResource::new(ResourceType::Broker, "");
    records.extend([
        state_record(&cluster, TIMELINE_KEY, Some(timeline.to_string())),
        state_record(&cluster, IMPORTING_KEY, Some(epoch.0.to_string())),
        ProducerIdsRecord { broker_id: -1, broker_epoch: -1, next_producer_id: *next_producer_id }.into(),
        EndTransactionRecord {}.into(),
    ]);
    Ok(records)
}

/// Pauses the mirrors in the metadata of a backup. They would repeat the source's later deletions in the restored topics.
pub fn pause_mirrors(backup: &mut MetadataImage) -> Result<(), MetadataError> {
    let cluster = ConfigResource::new(ResourceType::Broker, "");
    for name in mirror_names(&backup.config(&cluster).cloned().unwrap_or_default()) {
        let record = state_record(&cluster, &keys::setting(name, PAUSED.name), Some(true.to_string()));
        backup.replay(backup.next_offset(), &record)?;
    }
    Ok(())
}

fn check(topic: &TopicImage) -> Result<(), MetadataError> {
    // The name becomes a part of a path on each broker.
    topic_name::validate(&topic.name).map_err(MetadataError::InvalidName)?;
    let are_valid = topic.partitions().zip(0_i32..).all(|((index, partition), expected)| {
        let distinct: BTreeSet<&NodeId> = partition.replicas.iter().filter(|node| node.0 >= 0).collect();
        index.0 == expected && !distinct.is_empty() && distinct.len() == partition.replicas.len()
    });
    if are_valid && topic.partition_count() > 0 {
        return Ok(());
    }
    Err(MetadataError::InvalidPartitions(topic.name.clone()))
}

/// Returns the replicas of each partition of `topic`. If the topic has a replica outside a non-empty `brokers`, all its
/// partitions are placed again. The placement ignores racks, because no broker has registered its rack yet.
fn replica_lists(
    topic: &TopicImage,
    brokers: &BTreeSet<NodeId>,
    rotation: u64,
) -> Result<Vec<Vec<NodeId>>, MetadataError> {
    let lists: Vec<Vec<NodeId>> =
        topic.partitions().map(|(_, partition)| partition.replicas.clone()).collect();
    if brokers.is_empty() || lists.iter().flatten().all(|node| brokers.contains(node)) {
        return Ok(lists);
    }
    let candidates: Vec<_> =
        brokers.iter().map(|id| Candidate { id: *id, rack: None, fenced: false }).collect();
    let factor = clamp::count(topic.replication_factor()).clamp(1, brokers.len());
    Ok(placement::place(&candidates, lists.len(), factor, rotation)?)
}
