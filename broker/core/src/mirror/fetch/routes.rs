//! Requests the source's metadata, and gives each copy its leader. Also maps local topic ids to the source's names and ids.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use milena_protocol::messages::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseTopic,
};
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, PartitionIndex, Timestamp, TopicId, Uuid};

use super::copy::{PartitionCopy, Route};
use super::{Assignment, MirrorFetcher, SILENCE_MS_MAX};
use crate::fetcher::Key;
use crate::mirror::IoError;
use crate::mirror::divergence::Divergence;

const INTERVAL_MS_MIN: i64 = 100;
/// The interval while a partition has no leader.
const RETRY_INTERVAL_MS: i64 = 500;
/// The interval without errors. A leader that is isolated from its cluster returns no error when it is replaced.
const INTERVAL_MS_MAX: i64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct Routes {
    /// By local topic id.
    topics: BTreeMap<TopicId, SourceTopic>,
    by_name: BTreeMap<ByteString, TopicId>,
    by_source_id: BTreeMap<Uuid, TopicId>,
    /// True once the source has reported a topic without an id.
    pub(super) lacks_ids: bool,
    sent_at: Timestamp,
    due_at: Timestamp,
    is_in_flight: bool,
    error: Option<String>,
}

#[derive(Debug)]
struct SourceTopic {
    name: ByteString,
    /// Nil while it is unknown.
    id: Uuid,
    partitions: BTreeSet<PartitionIndex>,
}

impl Routes {
    pub(super) fn add(&mut self, assignment: Assignment) {
        let Assignment { key, topic: name, source_id, .. } = assignment;
        self.by_name.insert(name.clone(), key.topic_id);
        let new = SourceTopic { name, id: source_id.unwrap_or_default().0, partitions: BTreeSet::new() };
        self.topics.entry(key.topic_id).or_insert(new).partitions.insert(key.partition);
        self.shorten_interval(0);
    }

    pub(super) fn remove(&mut self, key: Key) {
        let Some(topic) = self.topics.get_mut(&key.topic_id) else { return };
        topic.partitions.remove(&key.partition);
        if topic.partitions.is_empty() {
            self.by_name.remove(&topic.name);
            self.by_source_id.remove(&topic.id);
            self.topics.remove(&key.topic_id);
        }
    }

    /// Returns the name and the id in the source.
    pub(super) fn source_topic(&self, local: TopicId) -> Option<(ByteString, Uuid)> {
        self.topics.get(&local).map(|topic| (topic.name.clone(), topic.id))
    }

    /// Finds the topic of a response, which has either a name or an id.
    pub(super) fn local_id(&self, name: &ByteString, source_id: Uuid) -> Option<TopicId> {
        self.by_source_id.get(&source_id).or_else(|| self.by_name.get(name)).copied()
    }

    /// Schedules the next request at most `ms` after the previous one.
    pub(super) fn shorten_interval(&mut self, ms: i64) {
        self.due_at = self.due_at.min(self.sent_at.plus_ms(ms.max(INTERVAL_MS_MIN)));
    }

    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        (!self.is_in_flight && !self.topics.is_empty()).then_some(self.due_at)
    }

    pub(super) fn next_request(&mut self, now: Timestamp) -> Option<MetadataRequest> {
        self.next_deadline().filter(|at| *at <= now)?;
        (self.is_in_flight, self.sent_at, self.due_at) = (true, now, now.plus_ms(INTERVAL_MS_MAX));
        let topic =
            |name: &ByteString| MetadataRequestTopic { topic_id: Uuid::nil(), name: Some(name.clone()) };
        let topics = Some(self.by_name.keys().map(topic).collect());
        Some(MetadataRequest { topics, allow_auto_topic_creation: false, ..MetadataRequest::default() })
    }

    pub(super) fn error(&self, now: Timestamp) -> Option<String> {
        let is_silent = self.is_in_flight && now.ms_since(self.sent_at) >= SILENCE_MS_MAX;
        self.error.clone().or_else(|| is_silent.then(|| "the source does not respond".to_owned()))
    }

    /// Records the source's id of a topic. Returns false if the topic is known under another id.
    fn accept_id(&mut self, local: TopicId, id: Uuid) -> bool {
        let Some(topic) = self.topics.get_mut(&local) else { return false };
        if id.is_nil() {
            self.lacks_ids = true;
        } else if topic.id.is_nil() || topic.id == id {
            topic.id = id;
            self.by_source_id.insert(id, local);
        }
        id.is_nil() || topic.id == id
    }
}

impl MirrorFetcher {
    pub(super) fn on_metadata(&mut self, now: Timestamp, response: Result<MetadataResponse, IoError>) {
        self.confirm_idle_copies();
        self.routes.is_in_flight = false;
        self.routes.error = response.as_ref().err().map(ToString::to_string);
        for topic in response.iter().flat_map(|response| &response.topics) {
            self.route_topic(now, topic);
        }
        let leaders: BTreeSet<_> =
            self.copies.values().filter(|it| !it.has_failed()).map(PartitionCopy::leader).collect();
        self.links.retain(|node, link| link.is_in_flight || leaders.contains(&Some(*node)));
        if leaders.contains(&None) {
            self.routes.shorten_interval(RETRY_INTERVAL_MS);
        }
    }

    fn route_topic(&mut self, now: Timestamp, topic: &MetadataResponseTopic) {
        let Some(&topic_id) = topic.name.as_ref().and_then(|name| self.routes.by_name.get(name)) else {
            return;
        };
        let code = ErrorCode::from(topic.error_code);
        let is_other = code.is_none() && !self.routes.accept_id(topic_id, topic.topic_id);
        let listed: BTreeMap<_, _> = topic.partitions.iter().map(|it| (it.partition_index, it)).collect();
        for partition in self.routes.topics.get(&topic_id).map(|it| it.partitions.clone()).unwrap_or_default()
        {
            self.update(now, Key { topic_id, partition }, |copy| match listed.get(&partition.0) {
                _ if copy.has_failed() => {}
                _ if is_other => copy.on_other_topic(now, Divergence::Recreated(TopicId(topic.topic_id))),
                _ if !code.is_none() => copy.on_missing(code),
                Some(it) => {
                    copy.on_route(Route { leader: NodeId(it.leader_id), epoch: LeaderEpoch(it.leader_epoch) })
                }
                None => copy.on_missing(ErrorCode::UnknownTopicOrPartition),
            });
        }
    }
}
