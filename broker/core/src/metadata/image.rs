//! The image: brokers, topics, configurations, features, producer ids at one offset of the metadata log.

use std::sync::Arc;

use bytestring::ByteString;
use imbl::{HashMap, OrdMap, OrdSet};
use milena_protocol::ids::ResourceType;
use milena_protocol::messages::metadata_records::{
    AccessControlEntryRecord, DelegationTokenRecord, RegisterControllerRecord, UserScramCredentialRecord,
};
use milena_protocol::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId, Uuid};

use super::features::{METADATA_VERSION, METADATA_VERSION_LEVEL};
use super::retained::RetainedRecords;
use super::{ClientQuotas, PartitionCounts, topic_name};
use crate::acl::Acls;
use crate::config::Properties;
use crate::config::effective::{self, Layers, TopicConfig, Values};

/// See [`MetadataImage::records_end`]. Comparisons ignore it, because a snapshot does not store it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RecordsEnd(pub(super) Option<Offset>);

impl PartialEq for RecordsEnd {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// Cluster metadata at one offset. Cloning is cheap, because the clones share their data.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MetadataImage {
    pub(super) next_offset: Offset,
    pub(super) records_end: RecordsEnd,
    pub(super) brokers: OrdMap<NodeId, BrokerImage>,
    pub(super) controllers: OrdMap<NodeId, RegisterControllerRecord>,
    pub(super) topics: OrdMap<ByteString, TopicImage>,
    pub(super) topic_names: HashMap<TopicId, ByteString>,
    /// The metric name and the name of each topic whose name contains a dot.
    pub(super) dotted_names: OrdSet<(ByteString, ByteString)>,
    pub(super) counts: Arc<PartitionCounts>,
    /// Replaced whenever the `assignment` of a topic is.
    pub(super) assignments: Revision,
    pub(super) configs: OrdMap<ConfigResource, Values>,
    pub(super) features: OrdMap<ByteString, i16>,
    pub(super) features_epoch: i64,
    pub(super) next_producer_id: i64,
    pub(super) retained: RetainedRecords,
    pub(super) acls: Acls,
    pub(super) quotas: ClientQuotas,
}

/// Identifies a state by its address. All revisions are equal, so the equality of images does not depend on their history.
pub(super) type Revision = Arc<()>;

/// A registered broker.
#[derive(Debug, Clone, PartialEq)]
pub struct BrokerImage {
    /// The node id.
    pub id: NodeId,
    /// The broker epoch, which is the offset of the registration record.
    pub epoch: i64,
    /// Changes with every start of the process.
    pub incarnation_id: Uuid,
    /// The address of each listener.
    pub endpoints: Vec<Endpoint>,
    /// Each feature's name with its lowest and highest supported level.
    pub features: Vec<(ByteString, i16, i16)>,
    /// The broker's rack or zone.
    pub rack: Option<ByteString>,
    /// Whether the broker is fenced. A fenced broker must not lead and is not advertised to clients.
    pub fenced: bool,
    /// Whether the broker is in controlled shutdown.
    pub in_controlled_shutdown: bool,
    /// The ids of the broker's log directories.
    pub log_dirs: Vec<Uuid>,
    /// The ids of the log directories that accept no new replicas. `None` until the broker has reported them.
    pub cordoned_log_dirs: Option<Vec<Uuid>>,
}

impl BrokerImage {
    /// Returns the address of the listener called `listener`.
    pub fn endpoint(&self, listener: &str) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| endpoint.name == listener)
    }
}

/// The address of a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The listener's name.
    pub name: ByteString,
    /// The host to connect to.
    pub host: ByteString,
    /// The port to connect to.
    pub port: u16,
    /// The security protocol id. 0 is PLAINTEXT.
    pub security_protocol: i16,
}

/// A topic with its partitions.
#[derive(Debug, Clone, PartialEq)]
pub struct TopicImage {
    /// The topic name.
    pub name: ByteString,
    /// The topic id. A topic that is recreated under the same name gets a new id.
    pub id: TopicId,
    /// A map node reserves space for 16 values and is copied as a whole, so the values are pointers.
    pub(super) partitions: OrdMap<PartitionIndex, Arc<PartitionImage>>,
    /// Replaced when a partition is added, gets other replicas, or finishes adding replicas.
    pub(super) assignment: Revision,
}

impl TopicImage {
    /// Returns true if the topic is reported to clients as internal.
    pub fn is_internal(&self) -> bool {
        topic_name::is_internal(&self.name)
    }

    /// Iterates over the partitions in index order.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionIndex, &PartitionImage)> {
        self.partitions.iter().map(|(index, partition)| (*index, &**partition))
    }

    /// Iterates over the partitions whose index is at least `first`.
    pub fn partitions_from(
        &self,
        first: PartitionIndex,
    ) -> impl Iterator<Item = (PartitionIndex, &PartitionImage)> {
        self.partitions.range::<_, PartitionIndex>(first..).map(|(index, partition)| (*index, &**partition))
    }

    /// Returns the partition with this index.
    pub fn partition(&self, index: PartitionIndex) -> Option<&PartitionImage> {
        self.partitions.get(&index).map(Arc::as_ref)
    }

    /// Returns the number of partitions.
    pub fn partition_count(&self) -> i32 {
        i32::try_from(self.partitions.len()).unwrap_or(i32::MAX)
    }

    /// Returns the number of replicas of the first partition, without those that a reassignment is adding.
    pub fn replication_factor(&self) -> i16 {
        let first = self.partitions.get_min();
        first
            .and_then(|(_, it)| {
                i16::try_from(it.replicas.len().saturating_sub(it.adding_replicas.len())).ok()
            })
            .unwrap_or(-1)
    }
}

/// A partition's replicas and leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionImage {
    /// Brokers that have a replica, the preferred leader first.
    pub replicas: Vec<NodeId>,
    /// Replicas that are in sync.
    pub isr: Vec<NodeId>,
    /// The replicas that a reassignment is removing.
    pub removing_replicas: Vec<NodeId>,
    /// The replicas that a reassignment is adding.
    pub adding_replicas: Vec<NodeId>,
    /// Replicas outside the ISR that can become leader without losing committed records (KIP-966).
    pub eligible_leader_replicas: Vec<NodeId>,
    /// The last replicas known to have been eligible.
    pub last_known_elr: Vec<NodeId>,
    /// Log directory of each replica, in the order of `replicas`.
    pub directories: Vec<Uuid>,
    /// The leader, or -1 if there is none.
    pub leader: NodeId,
    /// 1 while a leader recovers from an unclean election.
    pub leader_recovery_state: i8,
    /// Increases with every leader change.
    pub leader_epoch: LeaderEpoch,
    /// Increases with every change of the partition.
    pub partition_epoch: i32,
}

/// A resource that has a configuration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConfigResource {
    /// The resource type.
    pub resource_type: ResourceType,
    /// The topic, the broker's id or the group; empty for all brokers.
    pub name: ByteString,
}

impl ConfigResource {
    /// Creates a resource from its type and name.
    pub fn new(resource_type: ResourceType, name: impl Into<ByteString>) -> Self {
        Self { resource_type, name: name.into() }
    }
}

impl MetadataImage {
    /// Returns true if both images have the same brokers, topics and replicas. Leaders and ISRs may differ. False does not prove
    /// a difference. Takes constant time.
    pub fn shares_assignments_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.assignments, &other.assignments)
            && self.brokers.ptr_eq(&other.brokers)
            && self.shares_topic_names_with(other)
    }

    /// Like [`Self::shares_assignments_with`], but ignores all topics except `id`.
    pub fn shares_topic_assignment_with(&self, other: &Self, id: TopicId) -> bool {
        let topics = self.topic_by_id(id).zip(other.topic_by_id(id));
        self.brokers.ptr_eq(&other.brokers)
            && topics.is_some_and(|(a, b)| Arc::ptr_eq(&a.assignment, &b.assignment))
    }

    /// Returns true if both images share their topic names in memory, so they have the same topics. False does not prove a
    /// difference. Takes constant time.
    pub fn shares_topic_names_with(&self, other: &Self) -> bool {
        self.topic_names.ptr_eq(&other.topic_names)
    }

    /// Returns true if both images have the same partitions, with the same leader epochs. False does not prove a difference.
    pub fn shares_partitions_with(&self, other: &Self) -> bool {
        self.topics.ptr_eq(&other.topics)
    }

    /// Returns true if both images have the same contents for a backup. False does not prove a difference. The comparisons skip
    /// shared entries.
    pub(crate) fn shares_durable_state_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.assignments, &other.assignments)
            && self.shares_topic_names_with(other)
            && self.features == other.features
            && self.configs == other.configs
            && self.retained == other.retained
            && !self.quotas.differs(&other.quotas)
    }

    /// The offset after the last record that is not a control record. `None` if a snapshot has that record.
    pub fn records_end(&self) -> Option<Offset> {
        self.records_end.0
    }

    /// The offset after the last record in this image.
    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// Iterates over all registered brokers in id order, including fenced ones.
    pub fn brokers(&self) -> impl Iterator<Item = &BrokerImage> {
        self.brokers.values()
    }

    /// Returns the broker with this id.
    pub fn broker(&self, id: NodeId) -> Option<&BrokerImage> {
        self.brokers.get(&id)
    }

    /// Iterates over all registered controllers in id order.
    pub fn controllers(&self) -> impl Iterator<Item = &RegisterControllerRecord> {
        self.controllers.values()
    }

    /// Iterates over all topics in name order.
    pub fn topics(&self) -> impl Iterator<Item = &TopicImage> {
        self.topics.values()
    }

    /// Iterates over the topics whose name is `name` or sorts after it.
    pub fn topics_from(&self, name: &str) -> impl Iterator<Item = &TopicImage> {
        self.topics
            .range::<_, str>((std::ops::Bound::Included(name), std::ops::Bound::Unbounded))
            .map(|(_, topic)| topic)
    }

    /// Returns the topic called `name`.
    pub fn topic(&self, name: &str) -> Option<&TopicImage> {
        self.topics.get(name)
    }

    /// Returns the number of topics.
    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// Returns the number of partitions in each state.
    pub fn partition_counts(&self) -> &PartitionCounts {
        &self.counts
    }

    /// Returns the name of a topic whose [`topic_name::metric_name`] is `metric_name`.
    pub(crate) fn topic_by_metric_name(&self, metric_name: &str) -> Option<&ByteString> {
        let first = (ByteString::from(metric_name), ByteString::new());
        match self.dotted_names.range::<_, (ByteString, ByteString)>(first..).next() {
            Some((found, name)) if **found == *metric_name => Some(name),
            _ => self.topic(metric_name).map(|topic| &topic.name),
        }
    }

    /// Returns the topic with this id.
    pub fn topic_by_id(&self, id: TopicId) -> Option<&TopicImage> {
        self.topic_names.get(&id).and_then(|name| self.topics.get(name))
    }

    /// Returns a partition by topic name and index.
    pub fn partition(&self, topic: &str, index: PartitionIndex) -> Option<&PartitionImage> {
        self.topic(topic)?.partition(index)
    }

    /// Returns a partition by topic id and index.
    pub fn partition_by_id(&self, (topic, index): (TopicId, PartitionIndex)) -> Option<&PartitionImage> {
        self.topic_by_id(topic)?.partition(index)
    }

    /// Returns the leader of a partition, if it has one.
    pub fn leader(&self, topic: &str, index: PartitionIndex) -> Option<NodeId> {
        self.partition(topic, index).map(|partition| partition.leader).filter(|leader| leader.0 >= 0)
    }

    /// Returns the address of a broker's listener, unless the broker is fenced.
    pub fn endpoint(&self, node: NodeId, listener: &str) -> Option<&Endpoint> {
        self.broker(node).filter(|broker| !broker.fenced)?.endpoint(listener)
    }

    /// Returns the values that are set on `resource`.
    pub fn config(&self, resource: &ConfigResource) -> Option<&Values> {
        self.configs.get(resource)
    }

    /// Iterates over all resources that have configuration values.
    pub fn configs(&self) -> impl Iterator<Item = (&ConfigResource, &Values)> {
        self.configs.iter()
    }

    /// Like [`Self::configs`], but visits only the resources of brokers.
    pub(crate) fn broker_configs(&self) -> impl Iterator<Item = (&ConfigResource, &Values)> {
        let from = self.configs.range::<_, ConfigResource>(ConfigResource::new(ResourceType::Broker, "")..);
        from.take_while(|(resource, _)| resource.resource_type == ResourceType::Broker)
    }

    /// Returns the configuration layers of `resource` on the broker `node`.
    pub fn layers<'a>(
        &'a self,
        node: NodeId,
        resource: Option<&ConfigResource>,
        file: &'a Properties,
    ) -> Layers<'a> {
        let broker = ConfigResource::new(ResourceType::Broker, node.0.to_string());
        Layers {
            own: resource.and_then(|resource| self.config(resource)),
            broker: self.config(&broker),
            cluster: self.config(&ConfigResource::new(ResourceType::Broker, "")),
            file,
        }
    }

    /// Returns the effective configuration of the topic `name` on the broker `node`. An internal topic has a fixed cleanup
    /// policy and no retention.
    pub fn topic_config(&self, node: NodeId, name: &str, file: &Properties) -> TopicConfig {
        let topic = ConfigResource::new(ResourceType::Topic, name);
        let mut config = effective::TopicConfig::resolve(&self.layers(node, Some(&topic), file));
        if topic_name::is_internal(name) {
            // Only a coordinator knows which of its records are obsolete. The share coordinator deletes them itself, and
            // needs every update of a key. The others overwrite them.
            let is_share_state = name == topic_name::SHARE_GROUP_STATE;
            (config.cleanup_compact, config.cleanup_delete) = (!is_share_state, is_share_state);
            (config.retention_bytes, config.local_retention_bytes) = (-1, -1);
            (config.retention_ms, config.local_retention_ms) = (-1, -1);
        }
        config
    }

    /// Returns the finalized level of each feature.
    pub fn features(&self) -> &OrdMap<ByteString, i16> {
        &self.features
    }

    /// Returns the finalized `metadata.version`, or the highest supported one before the cluster's first records.
    pub fn metadata_version(&self) -> i16 {
        self.features.get(METADATA_VERSION).copied().unwrap_or(METADATA_VERSION_LEVEL)
    }

    /// Returns true if a migration from ZooKeeper has started and is not finalized (KIP-866).
    pub fn is_migrating_from_zookeeper(&self) -> bool {
        self.retained.is_migrating_from_zookeeper()
    }

    /// Returns the features epoch, which increases with every level change. It is -1 if no feature is finalized.
    pub fn features_epoch(&self) -> i64 {
        if self.features.is_empty() { -1 } else { self.features_epoch }
    }

    /// Returns a user's SCRAM credential. `mechanism` is Kafka's code for the SCRAM mechanism.
    pub fn credential(&self, user: &str, mechanism: i8) -> Option<&UserScramCredentialRecord> {
        self.retained.credential(user, mechanism)
    }

    /// Iterates over all SCRAM credentials in user order.
    pub fn credentials(&self) -> impl Iterator<Item = &UserScramCredentialRecord> {
        self.retained.credentials()
    }

    /// Returns the ACL index used for authorization.
    pub fn acls(&self) -> &Acls {
        &self.acls
    }

    /// Iterates over the records of all ACLs.
    pub fn acl_records(&self) -> impl Iterator<Item = &AccessControlEntryRecord> {
        self.retained.acls()
    }

    /// Returns the client quotas.
    pub fn quotas(&self) -> &ClientQuotas {
        &self.quotas
    }

    /// Returns the delegation token with this id.
    pub fn token(&self, id: &str) -> Option<&DelegationTokenRecord> {
        self.retained.token(id)
    }

    /// Iterates over all delegation tokens in id order.
    pub fn tokens(&self) -> impl Iterator<Item = &DelegationTokenRecord> {
        self.retained.tokens()
    }

    /// Returns the first producer id that has not been allocated to a broker.
    pub fn next_producer_id(&self) -> i64 {
        self.next_producer_id
    }
}
