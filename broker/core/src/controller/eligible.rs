//! Updates eligible leader replicas (ELR) when `min.insync.replicas` or the ELR feature level changes.
//!
//! As in Apache Kafka, a change of `min.insync.replicas` clears the ELR. With a lower value, a small ISR can commit records
//! again, and the ELR members would lack these records.
//!
//! A partition without a leader keeps its ELR and its last known leader: it commits nothing, and only these replicas can be
//! elected. Apache Kafka clears both in such a partition too, so the partition stays leaderless even after its brokers return.

use std::collections::BTreeSet;

use milena_protocol::messages::metadata_records::{
    ClearElrRecord, FeatureLevelRecord, MetadataRecord, PartitionChangeRecord,
};
use milena_protocol::{NodeId, PartitionIndex, TopicId};

use super::Controller;
use super::change::raw_ids;
use crate::config::topic::MIN_INSYNC_REPLICAS;
use crate::metadata::features::ELIGIBLE_LEADER_REPLICAS_VERSION;
use crate::metadata::{PartitionImage, ResourceType};

impl Controller {
    /// If `records` change `min.insync.replicas`, appends the records that clear the ELR.
    pub(super) fn clear_eligible(&self, mut records: Vec<MetadataRecord>) -> Vec<MetadataRecord> {
        let cleared: Vec<ClearElrRecord> = records.iter().filter_map(clear_elr_record).collect();
        if self.view().has_elr() && !cleared.is_empty() {
            let names: BTreeSet<&str> = cleared.iter().map(|it| &*it.topic_name).collect();
            let is_cleared = |name: &str| names.contains("") || names.contains(name);
            let preserved: Vec<_> = self
                .change_leaderless_partitions(is_cleared, |partition| PartitionChangeRecord {
                    eligible_leader_replicas: Some(raw_ids(&partition.eligible_leader_replicas)),
                    last_known_elr: Some(raw_ids(&partition.last_known_elr)),
                    ..Default::default()
                })
                .collect();
            records.extend(cleared.into_iter().map(MetadataRecord::from));
            records.extend(preserved);
        }
        records
    }

    /// Returns the records that must precede `levels` if these enable or disable the ELR feature. An ISR may be empty only while it
    /// is enabled, so it gets the candidates. No ELR stays, because none is updated while the feature is disabled.
    pub(super) fn switch_elr(&self, levels: &[MetadataRecord]) -> Vec<MetadataRecord> {
        let switches = |record: &MetadataRecord| {
            matches!(record, MetadataRecord::FeatureLevelRecord(FeatureLevelRecord { name, feature_level })
                if **name == *ELIGIBLE_LEADER_REPLICAS_VERSION && (*feature_level > 0) != self.view().has_elr())
        };
        let mut partitions = self.image.topics().flat_map(|topic| topic.partitions());
        if !levels.iter().any(switches) || partitions.all(|(_, it)| candidates(it).is_empty()) {
            return Vec::new();
        }
        let restored = |partition: &PartitionImage| PartitionChangeRecord {
            isr: partition.isr.is_empty().then(|| raw_ids(candidates(partition))),
            ..Default::default()
        };
        self.change_leaderless_partitions(|_| true, restored)
            .chain([ClearElrRecord::default().into()])
            .collect()
    }

    /// Returns a change record for every partition of the selected topics that has a candidate, but no leader.
    fn change_leaderless_partitions(
        &self,
        is_selected: impl Fn(&str) -> bool,
        change: impl Fn(&PartitionImage) -> PartitionChangeRecord,
    ) -> impl Iterator<Item = MetadataRecord> {
        let place = |record: PartitionChangeRecord, (topic, index): (TopicId, PartitionIndex)| {
            PartitionChangeRecord { topic_id: topic.0, partition_id: index.0, ..record }
        };
        let has_leaderless = self.image.partition_counts().leaderless > 0;
        let topics = self
            .image
            .topics()
            .take_while(move |_| has_leaderless)
            .filter(move |topic| is_selected(&topic.name));
        let partitions =
            topics.flat_map(|topic| topic.partitions().map(move |(at, it)| ((topic.id, at), it)));
        partitions
            .filter(|(_, it)| it.leader == NodeId::NONE && !candidates(it).is_empty())
            .map(move |(at, partition)| place(change(partition), at).into())
    }
}

/// Returns the replicas that can be elected while the ISR is empty.
fn candidates(partition: &PartitionImage) -> &[NodeId] {
    match (&*partition.eligible_leader_replicas, &*partition.last_known_elr) {
        ([], last @ [_]) => last,
        (eligible, _) => eligible,
    }
}

fn clear_elr_record(record: &MetadataRecord) -> Option<ClearElrRecord> {
    let MetadataRecord::ConfigRecord(config) = record else { return None };
    let is_topic = config.resource_type == ResourceType::Topic as i8;
    (*config.name == *MIN_INSYNC_REPLICAS.name).then(|| ClearElrRecord {
        topic_name: if is_topic { config.resource_name.clone() } else { Default::default() },
    })
}
