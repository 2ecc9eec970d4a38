//! The requests to one source broker, one at a time, as a `read_uncommitted` consumer.
//!
//! In a fetch session (KIP-227), a request costs only as much as the partitions that changed. The next fetch starts while the
//! previous response is being appended.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use milena_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, PartitionData};
use milena_protocol::messages::list_offsets::{
    EARLIEST, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use milena_protocol::{
    ErrorCode, Message as _, NodeId, Offset, PartitionIndex, Records, Timestamp, TopicId, Uuid,
};

use super::budget::Budget;
use super::copy::{PartitionCopy, Stage, source_error};
use super::routes::Routes;
use super::{Command, MirrorFetcher, ResponseBuffer, SILENCE_MS_MAX, SourceRequest};
use crate::fetcher::Key;
use crate::fetcher::session::{Session, SessionFields, is_session_error};

const CONSUMER: i32 = -1;
/// The last Fetch version that identifies topics by name (KIP-516).
const VERSION_WITH_NAMES: i16 = 12;
const PARTITION_BYTES_MAX: i32 = 1024 * 1024;
const WAIT_MS_MIN: i32 = 2;
const WAIT_MS_MAX: i32 = 500;
/// The minimum interval of requests while the source returns no records and does not wait for them.
const EMPTY_INTERVAL_MS: i32 = 50;
const RECONNECT_BACKOFF_MS: i64 = 500;
/// The longest pause that a quota of the source can request (KIP-219).
const THROTTLE_MS_MAX: i32 = 30_000;

type Copies = BTreeMap<Key, PartitionCopy>;

#[derive(Debug, Default)]
pub(super) struct Link {
    /// The partitions that the next request must check.
    pub(super) changed: BTreeSet<Key>,
    pub(super) resume_at: Timestamp,
    pub(super) is_in_flight: bool,
    sent_at: Timestamp,
    /// When the last fetch was sent whose response had all changed partitions. A throttled response has none.
    confirmed_at: Timestamp,
    session: Session,
    /// The partitions of the ListOffsets request in flight.
    listed: Vec<Key>,
    /// When a partition was last omitted from a fetch for a reason that usually ends soon.
    omitted_at: Timestamp,
    error: Option<String>,
}

impl Link {
    pub(super) fn error(&self, now: Timestamp, node: NodeId) -> Option<String> {
        let is_silent = self.is_in_flight && now.ms_since(self.sent_at) >= SILENCE_MS_MAX;
        self.error.clone().or_else(|| is_silent.then(|| format!("source broker {node} does not respond")))
    }

    /// An omitted partition cannot return before the fetch ends. The wait therefore starts short and then grows.
    fn wait_ms(&self, now: Timestamp) -> i32 {
        i32::try_from(now.ms_since(self.omitted_at) / 2)
            .unwrap_or(WAIT_MS_MAX)
            .clamp(WAIT_MS_MIN, WAIT_MS_MAX)
    }

    fn list_offsets(&mut self, node: NodeId, copies: &mut Copies, routes: &Routes) -> Option<SourceRequest> {
        let mut topics: BTreeMap<TopicId, Vec<ListOffsetsPartition>> = BTreeMap::new();
        self.listed.clear();
        for key in &self.changed {
            if let Some(copy) = copies.get_mut(key).filter(|copy| matches!(copy.stage, Stage::Listing(_)))
                && let Some(route) = copy.route.filter(|route| route.leader == node)
            {
                copy.is_requested = true;
                self.listed.push(*key);
                topics.entry(key.topic_id).or_default().push(ListOffsetsPartition {
                    partition_index: key.partition.0,
                    current_leader_epoch: route.epoch.0,
                    timestamp: EARLIEST,
                });
            }
        }
        let named =
            |(id, partitions)| Some(ListOffsetsTopic { name: routes.source_topic(id)?.0, partitions });
        let topics = topics.into_iter().filter_map(named).collect();
        let request = ListOffsetsRequest { replica_id: CONSUMER, topics, ..ListOffsetsRequest::default() };
        (!self.listed.is_empty()).then_some(SourceRequest::ListOffsets(request))
    }

    /// Applies the changed partitions to the session. The result has local topic ids.
    fn update_session(
        &mut self,
        now: Timestamp,
        node: NodeId,
        copies: &mut Copies,
        budget: &Budget,
    ) -> Option<SessionFields> {
        let is_full = self.session.is_full();
        if is_full {
            self.changed.extend(self.session.partitions().keys().copied());
        }
        let (mut partitions, mut gone) = (Vec::new(), Vec::new());
        for key in take(&mut self.changed) {
            let Some(copy) = copies.get_mut(&key).filter(|copy| copy.leader() == Some(node)) else {
                gone.push(key);
                continue;
            };
            let must_leave = copy.is_new && !is_full && self.session.requested(key).is_some();
            self.changed.extend(must_leave.then_some(key));
            let offset = copy.fetch_offset().filter(|_| !must_leave && !budget.excludes(copy.dir));
            copy.is_requested = offset.is_some();
            let Some((offset, route)) = offset.zip(copy.route) else {
                if !matches!(copy.stage, Stage::Waiting(_) | Stage::Failed(_)) {
                    self.omitted_at = now;
                }
                gone.push(key);
                continue;
            };
            (copy.is_new, copy.requested_at) = (false, now);
            let params = FetchPartition {
                partition: key.partition.0,
                current_leader_epoch: route.epoch.0,
                fetch_offset: offset.0,
                partition_max_bytes: PARTITION_BYTES_MAX,
                ..FetchPartition::default()
            };
            partitions.push((key, params));
        }
        // The source fills a response in this order. In a session, it rotates the partitions itself.
        partitions.sort_by_cached_key(|(key, _)| copies.get(key).map(|copy| copy.last_served));
        self.session.next(partitions, gone)
    }

    fn fetch(
        &self,
        now: Timestamp,
        mut fields: SessionFields,
        routes: &Routes,
        max_bytes: i32,
    ) -> SourceRequest {
        for topic in &mut fields.topics {
            (topic.topic, topic.topic_id) = routes.source_topic(TopicId(topic.topic_id)).unwrap_or_default();
        }
        for topic in &mut fields.forgotten {
            (topic.topic, topic.topic_id) = routes.source_topic(TopicId(topic.topic_id)).unwrap_or_default();
        }
        let request = FetchRequest {
            max_wait_ms: self.wait_ms(now),
            min_bytes: 1,
            max_bytes,
            session_id: fields.session_id,
            session_epoch: fields.epoch,
            topics: fields.topics,
            forgotten_topics_data: fields.forgotten,
            ..FetchRequest::default()
        };
        SourceRequest::Fetch(
            request,
            if routes.lacks_ids { VERSION_WITH_NAMES } else { *FetchRequest::VERSIONS.end() },
        )
    }
}

impl MirrorFetcher {
    pub(super) fn send_requests(&mut self, now: Timestamp) {
        let Self { links, copies, routes, budget, commands, .. } = self;
        let max_bytes = budget.response_bytes_max(links.len());
        for (&node, link) in links.iter_mut().filter(|(_, link)| !link.is_in_flight && link.resume_at <= now)
        {
            // A request cannot remove a topic from the session without the topic's name or id.
            if link.changed.iter().any(|key| {
                routes.source_topic(key.topic_id).is_none_or(|(_, id)| id.is_nil() && !routes.lacks_ids)
            }) {
                link.session.renew();
            }
            let request = link.list_offsets(node, copies, routes).or_else(|| {
                let fields = link.update_session(now, node, copies, budget)?;
                Some(link.fetch(now, fields, routes, max_bytes))
            });
            if let Some(request) = request {
                (link.is_in_flight, link.sent_at) = (true, now);
                commands.push(Command::Send(node, request));
            }
        }
    }

    pub(super) fn on_fetched(&mut self, now: Timestamp, node: NodeId, response: FetchResponse) {
        let Some(link) = self.links.get_mut(&node) else { return };
        let bytes: usize =
            response.responses.iter().flat_map(|topic| &topic.partitions).map(record_bytes).sum();
        let interval_ms = if bytes == 0 { link.wait_ms(link.sent_at).min(EMPTY_INTERVAL_MS) } else { 0 };
        let throttle_ms = response.throttle_time_ms.clamp(0, THROTTLE_MS_MAX);
        link.resume_at = link.sent_at.plus_ms(interval_ms.into()).max(now.plus_ms(throttle_ms.into()));
        (link.is_in_flight, link.error) = (false, None);
        if let Err(code) = link.session.on_response(&response) {
            self.on_disconnected(now, node, (!is_session_error(code)).then(|| source_error(code)));
            return;
        }
        let sent_at = link.sent_at;
        if throttle_ms == 0 {
            link.confirmed_at = sent_at;
        }
        self.budget.on_received(now, bytes);
        let number = self.last_response.number + 1;
        self.last_response = ResponseBuffer { number, bytes };
        for topic in response.responses {
            let Some(topic_id) = self.routes.local_id(&topic.topic, topic.topic_id) else { continue };
            for data in topic.partitions {
                let key = Key { topic_id, partition: PartitionIndex(data.partition_index) };
                self.update_requested(now, node, key, |copy| {
                    if record_bytes(&data) > 0 {
                        copy.last_served = number;
                    }
                    copy.on_fetched(now, data);
                    copy.confirm_source_end(sent_at);
                });
            }
        }
    }

    /// Confirms the source's ends of idle partitions, which the responses in a fetch session omit. Visits all copies.
    pub(super) fn confirm_idle_copies(&mut self) {
        for copy in self.copies.values_mut() {
            if let Some(link) = copy.leader().and_then(|node| self.links.get(&node)) {
                copy.confirm_source_end(link.confirmed_at);
            }
        }
    }

    pub(super) fn on_listed(&mut self, now: Timestamp, node: NodeId, response: &ListOffsetsResponse) {
        let Some(link) = self.links.get_mut(&node) else { return };
        link.is_in_flight = false;
        let (listed, mut starts) = (take(&mut link.listed), BTreeMap::new());
        for topic in &response.topics {
            let Some(topic_id) = self.routes.local_id(&topic.name, Uuid::nil()) else { continue };
            for partition in &topic.partitions {
                let start = match ErrorCode::from(partition.error_code) {
                    ErrorCode::None if (0..i64::MAX).contains(&partition.offset) => {
                        Ok(Offset(partition.offset))
                    }
                    ErrorCode::None => Err(ErrorCode::OffsetNotAvailable),
                    code => Err(code),
                };
                starts.insert(Key { topic_id, partition: PartitionIndex(partition.partition_index) }, start);
            }
        }
        for key in listed {
            let start = starts.remove(&key).unwrap_or(Err(ErrorCode::OffsetNotAvailable));
            self.update_requested(now, node, key, |copy| copy.on_source_start(now, start));
        }
    }

    pub(super) fn on_disconnected(&mut self, now: Timestamp, node: NodeId, error: Option<String>) {
        let Some(link) = self.links.get_mut(&node) else { return };
        link.is_in_flight = false;
        link.session.renew();
        if error.is_some() {
            (link.error, link.resume_at) = (error, now.plus_ms(RECONNECT_BACKOFF_MS));
            self.routes.shorten_interval(0);
        }
        let led = self.copies.iter().filter(|(_, copy)| copy.leader() == Some(node));
        for key in Vec::from_iter(led.map(|(key, _)| *key)) {
            self.update(now, key, PartitionCopy::verify_again);
        }
    }

    fn update_requested(
        &mut self,
        now: Timestamp,
        node: NodeId,
        key: Key,
        change: impl FnOnce(&mut PartitionCopy),
    ) {
        if self.copies.get(&key).is_some_and(|copy| copy.is_requested && copy.leader() == Some(node)) {
            self.update(now, key, change);
        }
    }
}

fn record_bytes(data: &PartitionData) -> usize {
    data.records.as_ref().map_or(0, Records::len)
}
