//! Applies records of the metadata log to the image. This is the only code that changes an image.

use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::ids::ResourceType;
use milena_protocol::messages::metadata_records::{
    BrokerRegistrationChangeRecord, ConfigRecord, FeatureLevelRecord, MetadataRecord, PartitionChangeRecord,
    PartitionRecord, RegisterBrokerRecord, RemoveTopicRecord, TopicRecord,
};
use milena_protocol::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId, Uuid};

use super::directory::MIGRATING;
use super::features::KRAFT_VERSION;
use super::image::{
    BrokerImage, ConfigResource, Endpoint, MetadataImage, PartitionImage, Revision, TopicImage,
};
use super::{PartitionCounts, topic_name};
use crate::remote::{TIMELINE_KEY, Timeline};

/// The `leader` value in a PartitionChangeRecord that means that the leader is unchanged.
const NO_LEADER_CHANGE: i32 = -2;

/// A record that is inconsistent with the earlier records, which means that this cluster did not write the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("metadata record {record} at offset {offset}: {reason}")]
pub struct ReplayError {
    /// The record's type.
    pub record: &'static str,
    /// The record's offset.
    pub offset: Offset,
    /// The inconsistency.
    pub reason: Inconsistency,
}

/// Why a record does not fit the earlier records.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Inconsistency {
    /// No broker has this id.
    #[error("broker {0} is not registered")]
    UnknownBroker(i32),
    /// The record refers to another registration of the broker.
    #[error("broker {id} has epoch {registered}, but the record has epoch {recorded}")]
    BrokerEpoch {
        /// The broker id.
        id: i32,
        /// The epoch in the image.
        registered: i64,
        /// The epoch in the record.
        recorded: i64,
    },
    /// A topic already has this name.
    #[error("topic {0} already exists")]
    DuplicateTopicName(ByteString),
    /// A topic already has the id of the new topic.
    #[error("the new topic {created} has the same id as the existing topic {existing}")]
    DuplicateTopicId {
        /// The topic in the image.
        existing: ByteString,
        /// The topic in the record.
        created: ByteString,
    },
    /// No topic has this id.
    #[error("no topic has the id {0}")]
    UnknownTopic(Uuid),
    /// The topic with this name has no partition with this index.
    #[error("topic {0} has no partition {1}")]
    UnknownPartition(ByteString, PartitionIndex),
    /// No config resource type has this code.
    #[error("resource type {0} is not known")]
    UnknownResourceType(i8),
    /// A transaction begins inside another one.
    #[error("the previous metadata transaction is still open")]
    TransactionOpen,
    /// The record ends or aborts a transaction, but none is open.
    #[error("no transaction is open")]
    NoTransaction,
    /// The record has another timeline. Only a restore begins a timeline, and it also begins a new metadata log.
    #[error(
        "the cluster has another timeline than this node. If the cluster was restored, this node has logs from before the \
         restore; keep a copy, and start it with empty log and metadata directories"
    )]
    OtherTimeline,
}

impl MetadataImage {
    /// Replays the record at `offset`. On an error, the image is unchanged.
    pub fn replay(&mut self, offset: Offset, record: &MetadataRecord) -> Result<(), ReplayError> {
        self.apply(offset, record).map_err(|reason| ReplayError { record: record.name(), offset, reason })?;
        self.next_offset = Offset(offset.0 + 1);
        self.records_end.0 = Some(self.next_offset);
        Ok(())
    }

    /// Skips a batch that contains no metadata records, such as a control batch.
    pub fn skip_to(&mut self, next_offset: Offset) {
        self.next_offset = next_offset;
    }

    fn apply(&mut self, offset: Offset, record: &MetadataRecord) -> Result<(), Inconsistency> {
        match record {
            MetadataRecord::RegisterBrokerRecord(record) => self.register_broker(record),
            MetadataRecord::UnregisterBrokerRecord(record) => {
                self.brokers
                    .remove(&NodeId(record.broker_id))
                    .map(drop)
                    .ok_or(Inconsistency::UnknownBroker(record.broker_id))?;
            }
            MetadataRecord::FenceBrokerRecord(record) => {
                self.change_broker(record.id, record.epoch)?.fenced = true
            }
            MetadataRecord::UnfenceBrokerRecord(record) => {
                self.change_broker(record.id, record.epoch)?.fenced = false
            }
            MetadataRecord::BrokerRegistrationChangeRecord(record) => self.change_registration(record)?,
            MetadataRecord::RegisterControllerRecord(record) => {
                self.controllers.insert(NodeId(record.controller_id), record.clone());
            }
            MetadataRecord::TopicRecord(record) => self.create_topic(record)?,
            MetadataRecord::PartitionRecord(record) => self.set_partition(record)?,
            MetadataRecord::PartitionChangeRecord(record) => self.change_partition(record)?,
            MetadataRecord::RemoveTopicRecord(record) => self.remove_topic(record)?,
            MetadataRecord::ClearElrRecord(record) => self.clear_elr(&record.topic_name),
            MetadataRecord::ConfigRecord(record) => self.set_config(record)?,
            MetadataRecord::FeatureLevelRecord(record) => self.set_feature(offset, record),
            MetadataRecord::ProducerIdsRecord(record) => self.next_producer_id = record.next_producer_id,
            MetadataRecord::NoOpRecord(_)
            | MetadataRecord::BeginTransactionRecord(_)
            | MetadataRecord::EndTransactionRecord(_)
            | MetadataRecord::AbortTransactionRecord(_) => {}
            MetadataRecord::AccessControlEntryRecord(acl) => {
                self.unindex_acl(acl.id);
                self.acls.add(acl);
                self.retained.replay(record);
            }
            MetadataRecord::RemoveAccessControlEntryRecord(removed) => {
                self.unindex_acl(removed.id);
                self.retained.replay(record);
            }
            MetadataRecord::ClientQuotaRecord(record) => self.quotas.replay(record),
            MetadataRecord::UnregisterControllerRecord(record) => {
                self.controllers.remove(&NodeId(record.controller_id));
            }
            other => self.retained.replay(other),
        }
        Ok(())
    }

    fn unindex_acl(&mut self, id: Uuid) {
        if let Some(acl) = self.retained.acl(id).cloned() {
            self.acls.remove(&acl);
        }
    }

    fn register_broker(&mut self, record: &RegisterBrokerRecord) {
        let id = NodeId(record.broker_id);
        let endpoints = record.end_points.iter().map(|endpoint| Endpoint {
            name: endpoint.name.clone(),
            host: endpoint.host.clone(),
            port: endpoint.port,
            security_protocol: endpoint.security_protocol,
        });
        let features = record.features.iter();
        let broker = BrokerImage {
            id,
            epoch: record.broker_epoch,
            incarnation_id: record.incarnation_id,
            endpoints: endpoints.collect(),
            features: features
                .map(|f| (f.name.clone(), f.min_supported_version, f.max_supported_version))
                .collect(),
            rack: record.rack.clone(),
            fenced: record.fenced,
            in_controlled_shutdown: record.in_controlled_shutdown,
            log_dirs: record.log_dirs.clone(),
            cordoned_log_dirs: record.cordoned_log_dirs.clone(),
        };
        self.brokers.insert(id, broker);
    }

    fn change_broker(&mut self, id: i32, epoch: i64) -> Result<&mut BrokerImage, Inconsistency> {
        let broker = self.brokers.get_mut(&NodeId(id)).ok_or(Inconsistency::UnknownBroker(id))?;
        if broker.epoch != epoch {
            return Err(Inconsistency::BrokerEpoch { id, registered: broker.epoch, recorded: epoch });
        }
        Ok(broker)
    }

    fn change_registration(&mut self, record: &BrokerRegistrationChangeRecord) -> Result<(), Inconsistency> {
        let broker = self.change_broker(record.broker_id, record.broker_epoch)?;
        // -1 unfences, 1 fences, and 0 means no change.
        match record.fenced {
            0 => {}
            change => broker.fenced = change > 0,
        }
        if record.in_controlled_shutdown > 0 {
            broker.in_controlled_shutdown = true;
        }
        if !record.log_dirs.is_empty() {
            broker.log_dirs.clone_from(&record.log_dirs);
        }
        if record.cordoned_log_dirs.is_some() {
            broker.cordoned_log_dirs.clone_from(&record.cordoned_log_dirs);
        }
        Ok(())
    }

    fn create_topic(&mut self, record: &TopicRecord) -> Result<(), Inconsistency> {
        if self.topics.contains_key(&record.name) {
            return Err(Inconsistency::DuplicateTopicName(record.name.clone()));
        }
        if let Some(name) = self.topic_names.get(&TopicId(record.topic_id)) {
            return Err(Inconsistency::DuplicateTopicId {
                existing: name.clone(),
                created: record.name.clone(),
            });
        }
        let topic = TopicImage {
            name: owned(&record.name),
            id: TopicId(record.topic_id),
            partitions: imbl::OrdMap::new(),
            assignment: Revision::default(),
        };
        if let Some(entry) = dotted_name(&topic.name) {
            self.dotted_names.insert(entry);
        }
        self.topic_names.insert(topic.id, topic.name.clone());
        self.topics.insert(topic.name.clone(), topic);
        Ok(())
    }

    fn topic_mut(&mut self, id: Uuid) -> Result<(&mut TopicImage, &mut PartitionCounts), Inconsistency> {
        let name = self.topic_names.get(&TopicId(id)).ok_or(Inconsistency::UnknownTopic(id))?;
        let topic = self.topics.get_mut(name).ok_or(Inconsistency::UnknownTopic(id))?;
        Ok((topic, Arc::make_mut(&mut self.counts)))
    }

    fn set_partition(&mut self, record: &PartitionRecord) -> Result<(), Inconsistency> {
        let partition = PartitionImage {
            replicas: nodes(&record.replicas),
            isr: nodes(&record.isr),
            removing_replicas: nodes(&record.removing_replicas),
            adding_replicas: nodes(&record.adding_replicas),
            eligible_leader_replicas: nodes(record.eligible_leader_replicas.as_deref().unwrap_or_default()),
            last_known_elr: nodes(record.last_known_elr.as_deref().unwrap_or_default()),
            directories: fill_directories(record.directories.clone(), record.replicas.len()),
            leader: NodeId(record.leader),
            leader_recovery_state: record.leader_recovery_state,
            leader_epoch: LeaderEpoch(record.leader_epoch),
            partition_epoch: record.partition_epoch,
        };
        let (topic, counts) = self.topic_mut(record.topic_id)?;
        counts.add(&partition);
        if let Some(replaced) =
            topic.partitions.insert(PartitionIndex(record.partition_id), Arc::new(partition))
        {
            counts.remove(&replaced);
        }
        topic.assignment = Revision::default();
        self.assignments = Revision::default();
        Ok(())
    }

    fn change_partition(&mut self, record: &PartitionChangeRecord) -> Result<(), Inconsistency> {
        let index = PartitionIndex(record.partition_id);
        let (topic, counts) = self.topic_mut(record.topic_id)?;
        let partition = topic
            .partitions
            .get_mut(&index)
            .ok_or_else(|| Inconsistency::UnknownPartition(topic.name.clone(), index))?;
        counts.remove(partition);
        Arc::make_mut(partition).change(record);
        counts.add(partition);
        if record.replicas.is_some() || record.adding_replicas.is_some() {
            topic.assignment = Revision::default();
            self.assignments = Revision::default();
        }
        Ok(())
    }

    fn remove_topic(&mut self, record: &RemoveTopicRecord) -> Result<(), Inconsistency> {
        let id = record.topic_id;
        let name = self.topic_names.remove(&TopicId(id)).ok_or(Inconsistency::UnknownTopic(id))?;
        if let Some(topic) = self.topics.remove(&name) {
            let counts = Arc::make_mut(&mut self.counts);
            topic.partitions().for_each(|(_, partition)| counts.remove(partition));
        }
        if let Some(entry) = dotted_name(&name) {
            self.dotted_names.remove(&entry);
        }
        self.configs.remove(&ConfigResource::new(ResourceType::Topic, name));
        Ok(())
    }

    fn clear_elr(&mut self, name: &ByteString) {
        let mut affected = Vec::new();
        for topic in self.topics_from(name).take_while(|topic| name.is_empty() || topic.name == *name) {
            let with_elr = topic
                .partitions()
                .filter(|(_, it)| !it.eligible_leader_replicas.is_empty() || !it.last_known_elr.is_empty());
            affected.extend(with_elr.map(|(index, _)| (topic.name.clone(), index)));
        }
        for (name, index) in affected {
            if let Some(partition) =
                self.topics.get_mut(&name).and_then(|topic| topic.partitions.get_mut(&index))
            {
                let partition = Arc::make_mut(partition);
                partition.eligible_leader_replicas.clear();
                partition.last_known_elr.clear();
                partition.partition_epoch = partition.partition_epoch.wrapping_add(1);
            }
        }
    }

    fn set_config(&mut self, record: &ConfigRecord) -> Result<(), Inconsistency> {
        let kind = ResourceType::from_repr(record.resource_type)
            .ok_or(Inconsistency::UnknownResourceType(record.resource_type))?;
        if kind == ResourceType::Broker && record.resource_name.is_empty() && *record.name == *TIMELINE_KEY {
            let recorded = record.value.as_deref().and_then(Timeline::parse);
            if Timeline::of(self).zip(recorded).is_some_and(|(known, recorded)| known != recorded) {
                return Err(Inconsistency::OtherTimeline);
            }
        }
        let resource = ConfigResource::new(kind, owned(&record.resource_name));
        let mut values = self.configs.get(&resource).cloned().unwrap_or_default();
        match &record.value {
            Some(value) => values.insert(owned(&record.name), owned(value)),
            None => values.remove(&record.name),
        };
        if values.is_empty() {
            self.configs.remove(&resource);
        } else {
            self.configs.insert(resource, values);
        }
        Ok(())
    }

    fn set_feature(&mut self, offset: Offset, record: &FeatureLevelRecord) {
        self.features_epoch = offset.0;
        // Apache Kafka once wrote this level as a metadata record by mistake. The real level is in a control record.
        if *record.name == *KRAFT_VERSION {
            return;
        }
        if record.feature_level == 0 {
            self.features.remove(&record.name);
        } else {
            self.features.insert(record.name.clone(), record.feature_level);
        }
    }
}

impl PartitionImage {
    /// Applies a partition change record.
    pub(crate) fn change(&mut self, record: &PartitionChangeRecord) {
        for (field, change) in [
            (&mut self.isr, &record.isr),
            (&mut self.replicas, &record.replicas),
            (&mut self.removing_replicas, &record.removing_replicas),
            (&mut self.adding_replicas, &record.adding_replicas),
            (&mut self.eligible_leader_replicas, &record.eligible_leader_replicas),
            (&mut self.last_known_elr, &record.last_known_elr),
        ] {
            if let Some(change) = change {
                *field = nodes(change);
            }
        }
        if let Some(directories) = &record.directories {
            self.directories.clone_from(directories);
        }
        self.directories = fill_directories(std::mem::take(&mut self.directories), self.replicas.len());
        if record.leader_recovery_state >= 0 {
            self.leader_recovery_state = record.leader_recovery_state;
        }
        if record.leader != NO_LEADER_CHANGE {
            self.leader = NodeId(record.leader);
            // Wrap on overflow, as Kafka's Java code does, because all nodes must compute the same epoch.
            self.leader_epoch.0 = self.leader_epoch.0.wrapping_add(1);
        }
        self.partition_epoch = self.partition_epoch.wrapping_add(1);
    }
}

/// Returns the entry of a topic in `dotted_names`. A name without a dot is its own metric name and needs no entry.
fn dotted_name(name: &ByteString) -> Option<(ByteString, ByteString)> {
    let metric_name = topic_name::metric_name(name).filter(|_| name.contains('.'))?;
    Some((metric_name.into(), name.clone()))
}

/// Copies the string, so that the image does not keep a request or log buffer in memory.
fn owned(text: &ByteString) -> ByteString {
    ByteString::from(&**text)
}

/// Returns one directory per replica. Records that predate KIP-858 have no directories, so all replicas get `MIGRATING`.
fn fill_directories(directories: Vec<Uuid>, replicas: usize) -> Vec<Uuid> {
    if directories.iter().all(|directory| *directory == MIGRATING) {
        return vec![MIGRATING; replicas];
    }
    directories
}

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}
