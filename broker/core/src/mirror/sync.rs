//! Plans the copies of everything except records: topics, partition counts, topic keys, ACLs and group offsets.
//!
//! One broker, the [`sync_broker`], compares both clusters in rounds. Each change can be repeated without harm, and
//! [`SyncState`] is only in memory, so another broker can take over after any step.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use bytestring::ByteString;
use milena_protocol::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use milena_protocol::messages::metadata::MetadataResponse;
use milena_protocol::{NodeId, PartitionIndex, Timestamp, TopicId};

use super::promotion::Promotion;
use super::{MirroredTopic, TopicState, keys};
use crate::config::effective::Values;
use crate::metadata::{ConfigResource, MetadataImage, ResourceType};

pub mod acls;
pub mod compare;
pub mod completeness;
pub mod describe;
pub mod groups;
pub mod offsets;
mod replication;
pub mod share_groups;
pub mod topics;

/// Maximum number of warnings of one mirror.
const WARNINGS_MAX: usize = 100;
/// Maximum length of an error or a warning, which can contain text from the source.
const TEXT_CHARS_MAX: usize = 500;
/// Maximum number of metadata records that one request asks for. The controller rejects twice as many.
const RECORDS_MAX: usize = 5_000;

/// Returns the broker that syncs all mirrors: the active broker with the lowest id.
pub fn sync_broker(image: &MetadataImage) -> Option<NodeId> {
    image.brokers().find(|it| !it.fenced && !it.in_controlled_shutdown).map(|it| it.id)
}

/// Returns the dynamic values of all brokers, which include the settings of mirrors.
pub fn cluster_values(image: &MetadataImage) -> Values {
    image.config(&ConfigResource::new(ResourceType::Broker, "")).cloned().unwrap_or_default()
}

/// The sync broker's knowledge of one mirror.
#[derive(Debug, Default)]
pub struct SyncState {
    /// The topic pattern that the rounds use. It is empty if the settings are invalid.
    pub topics_pattern: ByteString,
    /// The problems of the last round.
    pub findings: Findings,
    /// The last known source topics that match the pattern and have no copy.
    pub skipped_topics: Vec<ByteString>,
    /// Why the last change of a topic's state failed.
    pub transition_error: Option<String>,
    /// The wall-clock time of the last complete round.
    pub last_sync: Option<Timestamp>,
    /// The last known group offsets of the source.
    pub offsets: offsets::KnownOffsets,
    /// The last known start offsets of the source's share groups.
    pub share_offsets: offsets::KnownOffsets,
    /// The progress of promotions and failovers.
    pub promotion: Promotion,
}

impl SyncState {
    /// Returns the problem that affects the mirror as a whole.
    pub fn error(&self) -> Option<&str> {
        self.transition_error.as_deref().or(self.findings.error.as_deref())
    }

    /// Returns the offsets of all groups to store for `copies`.
    pub fn commits(&self, copies: &Copies, progress: &describe::Progress) -> offsets::Commits {
        offsets::Commits {
            groups: self.offsets.commits(copies, progress),
            share_groups: self.share_offsets.commits(copies, progress),
        }
    }

    /// Returns the groups whose offsets are copied.
    pub fn groups(&self) -> impl Iterator<Item = &str> {
        self.offsets.groups().chain(self.share_offsets.groups())
    }
}

/// The problems of one round.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Findings {
    /// The first step that failed. It prevents every promotion.
    pub error: Option<String>,
    /// The items that were skipped.
    pub warnings: BTreeSet<String>,
    /// The first reason against the promotion of each topic. The key `None` stands for all topics.
    pub blockers: BTreeMap<Option<ByteString>, String>,
}

impl Findings {
    /// Records that a step failed.
    pub fn fail(&mut self, error: impl Display) {
        self.error.get_or_insert_with(|| shortened(error));
    }

    /// Records that an item was skipped.
    pub fn warn(&mut self, warning: impl Display) {
        let has_room = self.warnings.len() < WARNINGS_MAX;
        self.warnings.insert(if has_room {
            shortened(warning)
        } else {
            "further warnings are omitted".to_owned()
        });
    }

    /// Records that an item was skipped which the promotion of `topic`, or of any topic, needs.
    pub fn warn_and_block(&mut self, topic: Option<&ByteString>, warning: impl Display) {
        self.block(topic, &warning);
        self.warn(warning);
    }

    fn block(&mut self, topic: Option<&ByteString>, cause: impl Display) {
        self.blockers.entry(topic.cloned()).or_insert_with(|| shortened(cause));
    }
}

/// Limits a text that can come from the source, and removes its control characters.
pub fn shortened(text: impl Display) -> String {
    text.to_string().chars().take(TEXT_CHARS_MAX).map(|it| if it.is_control() { ' ' } else { it }).collect()
}

/// A local topic that belongs to a mirror.
#[derive(Debug, Clone, PartialEq)]
pub struct TopicCopy {
    /// The id of the local topic.
    pub id: TopicId,
    /// The number of local partitions.
    pub partition_count: usize,
    /// The mirror keys.
    pub mirrored: MirroredTopic,
    values: Values,
}

impl TopicCopy {
    /// Returns true if the topic is in `state`.
    pub fn is(&self, state: TopicState) -> bool {
        self.mirrored.state == state
    }

    /// Returns true if the promotion of the topic needs no comparison.
    pub fn accepts_differences(&self) -> bool {
        self.values.get(keys::ACCEPT_DIFFERENCES).is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
    }

    /// Returns true if the leaders still copy records.
    pub fn follows(&self) -> bool {
        self.is(TopicState::Following) || self.is(TopicState::Promoting)
    }

    /// Returns false if `source` may be another topic with the same name. Without ids, only a divergence indicates that.
    pub fn is_copy_of(&self, source: &SourceTopic) -> bool {
        self.mirrored.source_id.map_or(self.mirrored.failures.is_empty(), |id| id == source.id)
    }
}

/// The topics of one mirror by name.
pub type Copies = BTreeMap<ByteString, TopicCopy>;

/// Returns the topics of `mirror`.
pub fn copies(image: &MetadataImage, mirror: &str) -> Copies {
    let all = topic_values(image, mirror).filter_map(|(name, values)| {
        let (topic, mirrored) = (image.topic(name)?, MirroredTopic::parse(values)?);
        let partition_count = crate::clamp::count(topic.partition_count());
        Some((name.clone(), TopicCopy { id: topic.id, partition_count, mirrored, values: values.clone() }))
    });
    all.collect()
}

/// Returns true if `mirror` has other topics or states than `known`. Visits no partitions.
pub fn states_differ(image: &MetadataImage, mirror: &str, known: &Copies) -> bool {
    topic_values(image, mirror)
        .filter_map(|(name, values)| {
            Some((image.topic(name)?.id, TopicState::parse(values.get(keys::STATE)?)?))
        })
        .ne(known.values().map(|copy| (copy.id, copy.mirrored.state)))
}

fn topic_values<'a>(
    image: &'a MetadataImage,
    mirror: &str,
) -> impl Iterator<Item = (&'a ByteString, &'a Values)> {
    image
        .configs()
        .filter(|(resource, _)| resource.resource_type == ResourceType::Topic)
        .filter(move |(_, values)| values.get(keys::NAME).is_some_and(|name| name.trim() == mirror))
        .map(|(resource, values)| (&resource.name, values))
}

/// Returns true if all topics have stopped following. Such a mirror adds no topics and no ACLs.
pub fn has_ended(copies: &Copies) -> bool {
    !copies.is_empty() && !copies.values().any(TopicCopy::follows)
}

/// A topic of the source.
#[derive(Debug, Clone, PartialEq)]
pub struct SourceTopic {
    /// Zero if the source has no topic ids.
    pub id: TopicId,
    /// The leader of each partition.
    pub leaders: BTreeMap<PartitionIndex, NodeId>,
    /// The lowest number of replicas of a partition. Others can have more during a reassignment.
    pub replicas: usize,
}

/// The topics of the source by name.
pub type SourceTopics = BTreeMap<ByteString, SourceTopic>;

/// Returns the topics in the source's metadata, except internal ones and those with an error.
pub fn source_topics(response: &MetadataResponse) -> SourceTopics {
    let usable = response
        .topics
        .iter()
        .filter(|it| it.error_code == 0 && !it.is_internal && !it.partitions.is_empty());
    let topics = usable.filter_map(|topic| {
        let leaders =
            topic.partitions.iter().map(|it| (PartitionIndex(it.partition_index), NodeId(it.leader_id)));
        let replicas = topic.partitions.iter().map(|it| it.replica_nodes.len()).min()?;
        let id = TopicId(topic.topic_id);
        Some((topic.name.clone()?, SourceTopic { id, leaders: leaders.collect(), replicas }))
    });
    topics.collect()
}

/// Splits changes into requests that the controller accepts. `records` estimates the metadata records of one change.
pub fn in_requests<T>(changes: Vec<T>, records: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let (mut requests, mut total) = (Vec::<Vec<T>>::new(), 0);
    for change in changes {
        total += records(&change);
        match requests.last_mut() {
            Some(last) if total <= RECORDS_MAX => last.push(change),
            _ => {
                total = records(&change);
                requests.push(vec![change]);
            }
        }
    }
    requests
}

pub(super) fn set(key: &str, value: impl Display) -> AlterableConfig {
    AlterableConfig { name: key.into(), config_operation: 0, value: Some(value.to_string().into()) }
}

pub(super) fn topic_change(name: &ByteString, configs: Vec<AlterableConfig>) -> AlterConfigsResource {
    AlterConfigsResource { resource_type: ResourceType::Topic as i8, resource_name: name.clone(), configs }
}

#[cfg(test)]
mod tests;
