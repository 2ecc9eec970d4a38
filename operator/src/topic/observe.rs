//! Reads the state of a cluster's topics from Kafka, with a few requests for all topics together.

use std::collections::BTreeMap;

use milena_client::admin::{
    ConfigEntries, ConfigResource, ConfigSource, PartitionDescription, Reassignment, TopicDescription,
    TopicPartition,
};
use milena_client::{Admin, ClientError, Refused};
use milena_core::mirror::{TopicState, keys};
use milena_protocol::ErrorCode;

use super::approval::{CLEANUP_POLICY, RETENTION_BYTES, RETENTION_MS};
use super::plan::{Brokers, ObservedTopic};
use crate::cleanup::{Cleanup, is_limit};
use crate::cluster::observe::balance;
use crate::cluster::observe::kafka::{PartitionView, min_in_sync};
use crate::cluster::template::config::MIN_IN_SYNC_KEY;

/// The topics by name: `None` if the topic does not exist, or an error if Kafka cannot describe it.
pub(super) type Topics = BTreeMap<String, Result<Option<ObservedTopic>, Refused>>;

/// The brokers and ongoing reassignments of a cluster. Empty for a single-broker cluster, where no replica can move.
#[derive(Debug, Default)]
pub(super) struct Reassignments {
    /// `None` for a single-broker cluster, whose brokers are not queried.
    pub(super) brokers: Option<Brokers>,
    /// The replication factors that the controller is working towards.
    factors: BTreeMap<String, i32>,
    moving: BTreeMap<TopicPartition, Reassignment>,
}

impl Reassignments {
    pub(super) async fn observe(admin: &Admin, single: bool) -> Result<Self, ClientError> {
        if single {
            return Ok(Self::default());
        }
        let registered = admin.describe_cluster().await?.brokers;
        let assignable = if registered.iter().all(|it| it.fenced) { 0 } else { registered.len() };
        let report = balance::describe(admin).await?;
        let factors =
            report.iter().flat_map(|it| &it.factors).map(|it| (it.topic.to_string(), it.replicas)).collect();
        let brokers = Some(Brokers { assignable, can_move: report.is_some() });
        Ok(Self { brokers, factors, moving: admin.list_reassignments().await? })
    }

    /// Lists the reassignments again after describing the topics. A reassignment that started after the first listing would
    /// otherwise look like a permanently higher replication factor.
    async fn refresh(&mut self, admin: &Admin) -> Result<(), ClientError> {
        if self.brokers.is_some() {
            self.moving.extend(admin.list_reassignments().await?);
        }
        Ok(())
    }

    /// Returns true if replicas are moving or about to.
    pub(super) fn are_pending(&self) -> bool {
        !self.moving.is_empty() || !self.factors.is_empty()
    }
}

/// Describes the topics in `names`, and the configuration of those that are also in `configured`.
pub(super) async fn observe(
    admin: &Admin,
    names: &[String],
    configured: &[String],
    reassignments: &mut Reassignments,
) -> Result<Topics, ClientError> {
    if names.is_empty() {
        return Ok(Topics::new());
    }
    let mut topics: Topics = BTreeMap::new();
    let existing = admin.describe_topics(names).await?;
    reassignments.refresh(admin).await?;
    for (name, described) in existing {
        let topic = match described {
            Ok(topic) => Ok(Some(observed(&topic, reassignments))),
            Err(error) if error.code == ErrorCode::UnknownTopicOrPartition => Ok(None),
            Err(error) => Err(error),
        };
        topics.insert(name, topic);
    }
    observe_common_keys(admin, &mut topics, reassignments.brokers.is_some()).await?;
    let exists = |name: &&String| matches!(topics.get(*name), Some(Ok(Some(_))));
    let resources: Vec<_> = configured.iter().filter(exists).map(ConfigResource::topic).collect();
    if resources.is_empty() {
        return Ok(topics);
    }
    for (resource, entries) in admin.describe_configs(&resources).await? {
        let Some(slot) = topics.get_mut(&resource.name) else { continue };
        match (slot, entries) {
            (Ok(Some(topic)), Ok(entries)) => topic.config = set_on_topic(entries),
            (slot, Err(error)) => *slot = Err(error),
            (_, Ok(_)) => {}
        }
    }
    Ok(topics)
}

/// Reads the mirror state and the retention of each existing topic, and its effective `min.insync.replicas` if the cluster is replicated.
async fn observe_common_keys(
    admin: &Admin,
    topics: &mut Topics,
    is_replicated: bool,
) -> Result<(), ClientError> {
    let existing = topics.iter().filter(|(_, topic)| matches!(topic, Ok(Some(_))));
    let resources: Vec<_> = existing.map(|(name, _)| ConfigResource::topic(name)).collect();
    if resources.is_empty() {
        return Ok(());
    }
    let common = [MIN_IN_SYNC_KEY, keys::STATE, CLEANUP_POLICY, RETENTION_BYTES, RETENTION_MS];
    for (resource, entries) in admin.describe_config_keys(&resources, Some(&common)).await? {
        let entries = match entries {
            Ok(entries) => entries,
            Err(error) => {
                topics.insert(resource.name, Err(error));
                continue;
            }
        };
        let Some(Ok(Some(topic))) = topics.get_mut(&resource.name) else { continue };
        let value = |key: &str| entries.get(key).and_then(|entry| entry.value.as_deref()).unwrap_or_default();
        topic.cleanup = Cleanup {
            policy: value(CLEANUP_POLICY).to_owned(),
            has_time_limit: is_limit(value(RETENTION_MS)),
            has_size_limit: is_limit(value(RETENTION_BYTES)),
        };
        topic.min_in_sync = min_in_sync(&entries).filter(|_| is_replicated);
        let state = entries.get(keys::STATE).and_then(|entry| TopicState::parse(entry.value.as_deref()?));
        topic.is_mirrored = state.is_some_and(|state| state != TopicState::Promoted);
    }
    Ok(())
}

fn observed(topic: &TopicDescription, reassignments: &Reassignments) -> ObservedTopic {
    let view = |partition: &PartitionDescription| {
        let moving = reassignments.moving.get(&(topic.name.clone(), partition.index));
        PartitionView::new(&topic.name, partition, moving)
    };
    ObservedTopic {
        id: topic.id.to_string(),
        partitions: topic.partitions.iter().map(view).collect(),
        pending_factor: reassignments.factors.get(&topic.name).copied(),
        ..ObservedTopic::default()
    }
}

fn set_on_topic(entries: ConfigEntries) -> BTreeMap<String, String> {
    let own = entries.into_iter().filter(|(_, entry)| entry.source == ConfigSource::Topic);
    own.filter_map(|(key, entry)| Some((key, entry.value?))).collect()
}
