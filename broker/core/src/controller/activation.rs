//! The records that a controller writes first to an empty metadata log.

use milena_protocol::messages::metadata_records::{
    BeginTransactionRecord, EndTransactionRecord, FeatureLevelRecord, MetadataRecord,
};

use super::min_isr;
use crate::metadata::features::{ELIGIBLE_LEADER_REPLICAS_VERSION, KRAFT_VERSION, SUPPORTED};
use crate::metadata::{ConfigResource, ResourceType};

/// Returns the bootstrap records of a new cluster as one metadata transaction: the initial feature levels and the configuration
/// that they require. Eligible leader replicas require a cluster-wide `min.insync.replicas`, which is taken from this node's
/// configuration.
pub fn bootstrap_records(
    levels: impl IntoIterator<Item = MetadataRecord>,
    min_insync_replicas: i32,
) -> Vec<MetadataRecord> {
    let begin = BeginTransactionRecord { name: Some("Bootstrap records".into()) };
    let mut records = vec![begin.into()];
    records.extend(levels);
    let keeps_elr = |record: &MetadataRecord| {
        matches!(record, MetadataRecord::FeatureLevelRecord(level)
            if *level.name == *ELIGIBLE_LEADER_REPLICAS_VERSION && level.feature_level > 0)
    };
    if records.iter().any(keeps_elr) {
        records.push(min_isr_record("", Some(min_insync_replicas)));
    }
    records.push(EndTransactionRecord {}.into());
    records
}

/// Returns the record that sets or removes `min.insync.replicas` for a broker, or cluster-wide if `broker` is empty.
pub(super) fn min_isr_record(broker: &str, value: Option<i32>) -> MetadataRecord {
    min_isr::record(&ConfigResource::new(ResourceType::Broker, broker), value.map(|it| it.to_string().into()))
}

/// Returns the feature level records of a new cluster. `kraft.version` is excluded because it is stored in a control record.
pub fn feature_records() -> impl Iterator<Item = MetadataRecord> {
    let finalized = SUPPORTED.iter().filter(|feature| feature.name != KRAFT_VERSION && feature.initial > 0);
    finalized.map(|feature| {
        FeatureLevelRecord { name: feature.name.into(), feature_level: feature.initial }.into()
    })
}
