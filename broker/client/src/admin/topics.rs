//! Creates, deletes and describes topics, and adds partitions.

use std::collections::BTreeMap;

use milena_protocol::messages::create_partitions::CreatePartitionsTopic;
use milena_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use milena_protocol::messages::delete_topics::DeleteTopicState;
use milena_protocol::messages::metadata::{
    MetadataRequestTopic, MetadataResponsePartition, MetadataResponseTopic,
};
use milena_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, MetadataRequest, MetadataResponse,
};
use milena_protocol::{LeaderEpoch, NodeId, PartitionIndex, TopicId};

use super::{Admin, PerItem, change_timeout_ms, text};
use crate::{ClientError, Refused};

/// A topic to create.
#[derive(Debug, Clone, PartialEq)]
pub struct NewTopic {
    /// Its name.
    pub name: String,
    /// The partition count, or `None` for the broker's default.
    pub partitions: Option<i32>,
    /// The replication factor, or `None` for the broker's default.
    pub replication_factor: Option<i16>,
    /// Configuration that differs from the defaults.
    pub configs: BTreeMap<String, String>,
}

/// The metadata of an existing topic.
#[derive(Debug, Clone, PartialEq)]
pub struct TopicDescription {
    /// Its name.
    pub name: String,
    /// The topic id, which distinguishes the topic from an earlier one with the same name.
    pub id: TopicId,
    /// Whether this is an internal topic.
    pub internal: bool,
    /// The partitions, sorted by index.
    pub partitions: Vec<PartitionDescription>,
}

impl TopicDescription {
    /// Returns the replica count of the first partition, for display.
    pub fn replication_factor(&self) -> usize {
        self.partitions.first().map_or(0, |partition| partition.replicas.len())
    }
}

/// The metadata of an existing partition.
#[derive(Debug, Clone, PartialEq)]
pub struct PartitionDescription {
    /// Its index.
    pub index: PartitionIndex,
    /// The leader, if the partition has one.
    pub leader: Option<NodeId>,
    /// The leader epoch, which increases with every leader change.
    pub leader_epoch: LeaderEpoch,
    /// Its replicas, the preferred leader first.
    pub replicas: Vec<NodeId>,
    /// The replicas that are in sync.
    pub isr: Vec<NodeId>,
    /// The replicas that are offline.
    pub offline: Vec<NodeId>,
}

impl Admin {
    /// Creates topics, or only validates the request. Returns each topic id if the broker reports it.
    pub async fn create_topics(
        &self,
        topics: &[NewTopic],
        validate_only: bool,
    ) -> Result<PerItem<String, TopicId>, ClientError> {
        let topics = topics.iter().map(creatable).collect();
        let request = CreateTopicsRequest { topics, timeout_ms: change_timeout_ms(), validate_only };
        let response = self.connection().await?.send(&request).await?;
        let results = response.topics.into_iter().map(|topic| {
            let result = Refused::check(topic.error_code, topic.error_message.as_ref());
            (topic.name.to_string(), result.map(|()| TopicId(topic.topic_id)))
        });
        Ok(results.collect())
    }

    /// Deletes topics by name.
    pub async fn delete_topics(&self, names: &[String]) -> Result<PerItem<String, ()>, ClientError> {
        let request = DeleteTopicsRequest {
            // Versions up to 5 use `topic_names`. Later versions use `topics`.
            topics: names.iter().map(|name| deletable(name)).collect(),
            topic_names: names.iter().map(|name| text(name)).collect(),
            timeout_ms: change_timeout_ms(),
        };
        let response = self.connection().await?.send(&request).await?;
        let results = response.responses.into_iter().map(|topic| {
            let result = Refused::check(topic.error_code, topic.error_message.as_ref());
            (topic.name.unwrap_or_default().to_string(), result)
        });
        Ok(results.collect())
    }

    /// Deletes topics by id. The broker must support version 6 of DeleteTopics; otherwise the result is empty.
    pub async fn delete_topics_by_id(&self, ids: &[TopicId]) -> Result<PerItem<TopicId, ()>, ClientError> {
        let request = DeleteTopicsRequest {
            topics: ids.iter().map(|id| DeleteTopicState { name: None, topic_id: id.0 }).collect(),
            topic_names: Vec::new(),
            timeout_ms: change_timeout_ms(),
        };
        let response = self.connection().await?.send(&request).await?;
        let results = response.responses.into_iter().map(|topic| {
            (TopicId(topic.topic_id), Refused::check(topic.error_code, topic.error_message.as_ref()))
        });
        Ok(results.collect())
    }

    /// Increases the partition count of each topic to the given total.
    pub async fn create_partitions(
        &self,
        counts: &BTreeMap<String, i32>,
    ) -> Result<PerItem<String, ()>, ClientError> {
        let topics = counts.iter().map(|(name, count)| CreatePartitionsTopic {
            name: text(name),
            count: *count,
            assignments: None,
        });
        let request = CreatePartitionsRequest {
            topics: topics.collect(),
            timeout_ms: change_timeout_ms(),
            validate_only: false,
        };
        let response = self.connection().await?.send(&request).await?;
        let results = response.results.into_iter().map(|topic| {
            (topic.name.to_string(), Refused::check(topic.error_code, topic.error_message.as_ref()))
        });
        Ok(results.collect())
    }

    /// Describes topics by name; never creates one.
    pub async fn describe_topics(
        &self,
        names: &[String],
    ) -> Result<PerItem<String, TopicDescription>, ClientError> {
        let topics =
            names.iter().map(|name| MetadataRequestTopic { name: Some(text(name)), ..Default::default() });
        let response = self.metadata(Some(topics.collect())).await?;
        Ok(response.topics.into_iter().map(described).collect())
    }

    /// Describes all topics, including internal ones.
    pub async fn list_topics(&self) -> Result<PerItem<String, TopicDescription>, ClientError> {
        let response = self.metadata(None).await?;
        Ok(response.topics.into_iter().map(described).collect())
    }

    /// Returns the partition count of `topic`. Creates the topic if the broker has auto-creation enabled.
    pub async fn partition_count(&self, topic: &str) -> Result<usize, ClientError> {
        Ok(self.leaders(topic).await?.len())
    }

    /// Returns the leader of each partition of `topic`, by index. Creates the topic if the broker has auto-creation enabled.
    pub(crate) async fn leaders(&self, topic: &str) -> Result<Vec<Option<NodeId>>, ClientError> {
        let requested = MetadataRequestTopic { name: Some(text(topic)), ..MetadataRequestTopic::default() };
        let request = MetadataRequest {
            topics: Some(vec![requested]),
            allow_auto_topic_creation: true,
            ..MetadataRequest::default()
        };
        let response = self.connection().await?.send(&request).await?;
        Refused::check(response.error_code, None)?;
        let topic = response.topics.into_iter().next().unwrap_or_default();
        let partitions = described(topic).1?.partitions;
        Ok(partitions.into_iter().map(|partition| partition.leader).collect())
    }

    async fn metadata(
        &self,
        topics: Option<Vec<MetadataRequestTopic>>,
    ) -> Result<MetadataResponse, ClientError> {
        let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
        let response = self.connection().await?.send(&request).await?;
        Refused::check(response.error_code, None)?;
        Ok(response)
    }
}

fn creatable(topic: &NewTopic) -> CreatableTopic {
    let configs = topic
        .configs
        .iter()
        .map(|(name, value)| CreatableTopicConfig { name: text(name), value: Some(text(value)) });
    CreatableTopic {
        name: text(&topic.name),
        num_partitions: topic.partitions.unwrap_or(-1),
        replication_factor: topic.replication_factor.unwrap_or(-1),
        configs: configs.collect(),
        ..Default::default()
    }
}

fn deletable(name: &str) -> DeleteTopicState {
    DeleteTopicState { name: Some(text(name)), ..Default::default() }
}

fn described(topic: MetadataResponseTopic) -> (String, Result<TopicDescription, Refused>) {
    let name = topic.name.unwrap_or_default().to_string();
    let described = Refused::check(topic.error_code, None).map(|()| {
        let mut partitions: Vec<_> = topic.partitions.into_iter().map(partition).collect();
        partitions.sort_by_key(|partition| partition.index);
        TopicDescription {
            name: name.clone(),
            id: TopicId(topic.topic_id),
            internal: topic.is_internal,
            partitions,
        }
    });
    (name, described)
}

fn partition(partition: MetadataResponsePartition) -> PartitionDescription {
    PartitionDescription {
        index: PartitionIndex(partition.partition_index),
        leader: (partition.leader_id >= 0).then_some(NodeId(partition.leader_id)),
        leader_epoch: LeaderEpoch(partition.leader_epoch),
        replicas: nodes(partition.replica_nodes),
        isr: nodes(partition.isr_nodes),
        offline: nodes(partition.offline_replicas),
    }
}

fn nodes(ids: Vec<i32>) -> Vec<NodeId> {
    ids.into_iter().map(NodeId).collect()
}
