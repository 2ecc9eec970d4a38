//! Fetch session handling. Converts the request to the types of `milena_core` and calls the session cache. The cache lock is
//! never held across an await.

use bytestring::ByteString;
use milena_core::fetch_session::{
    FetchTarget, Outcome, PartitionKey, SessionFetch, SessionRequest, SessionResponse, Sessions,
};
use milena_protocol::messages::fetch::{FetchRequest, FetchTopic};
use milena_protocol::{ErrorCode, Offset, PartitionIndex, TopicId, Uuid};
use milena_sync::MutexGuard;

use super::{Fetch, Results};
use crate::broker::Broker;
use crate::replica::partition::{FetchScope, Read, Watcher};
use crate::request::RequestContext;
use crate::runtime::clock::now;
use crate::runtime::turn::Turn;

/// The first version that identifies topics by id.
const VERSION_TOPIC_IDS: i16 = 13;
/// The first version that has the replica id in `replica_state`.
const VERSION_REPLICA_STATE: i16 = 15;

/// The session state of a request that has started.
pub(super) struct Started {
    pub(super) session: SessionFetch,
    pub(super) watcher: Watcher,
    pub(super) has_idle: bool,
}

/// Returns the partitions to read for a request, or the session error. The request owns the session's watcher until it ends.
pub(super) fn begin(
    broker: &Broker,
    context: &RequestContext,
    request: &FetchRequest,
    scope: FetchScope,
) -> Result<Started, ErrorCode> {
    let request = session_request(context.version, request);
    let image = broker.image();
    let name_of = |id| image.topic_by_id(id).map(|topic| topic.name.clone());
    let mut sessions = sessions(broker);
    let mut session = sessions.begin(now(), request, name_of)?;
    let (changed, watcher) = match sessions.take_watcher(&session).filter(|watcher| watcher.scope == scope) {
        Some(watcher) => (sessions.activate(&session, &watcher.take_changed()), watcher),
        None => (sessions.activate_all(&session), Watcher::new(scope)),
    };
    session.partitions.extend(changed.unwrap_or_default());
    Ok(Started { has_idle: sessions.has_idle(&session), session, watcher })
}

impl Fetch<'_> {
    /// Records that the follower has fetched its idle partitions. That excludes the targets and the removed partitions.
    pub(super) fn record_idle_fetch(&self, request: &FetchRequest) {
        for partition in self.targets.values().flat_map(|target| &target.partition) {
            partition.unsubscribe(&self.watcher);
        }
        for partition in forgotten(request).flat_map(|key| self.find(&key)) {
            partition.unsubscribe(&self.watcher);
        }
        self.watcher.fetched(now());
    }

    /// Adds the changed idle partitions to the targets. Returns false if the session has ended or has a newer request.
    pub(super) async fn activate(&mut self, changed: &[u64]) -> bool {
        if changed.iter().all(|position| self.targets.contains_key(position)) {
            return true;
        }
        let activated = sessions(self.broker).activate(&self.session, changed);
        let Some(activated) = activated else { return false };
        self.add_targets(activated).await;
        true
    }

    /// Updates the session. Returns the targets, and which of their results the response includes.
    pub(super) async fn finish(self, results: &Results) -> (Vec<FetchTarget>, SessionResponse) {
        let Self { broker, mut session, watcher, targets, .. } = self;
        // The preferred read replica depends on the followers and on the brokers, whose changes are not reported.
        let may_idle = !session.is_sessionless() && !watcher.scope.selects_replicas;
        let (mut outcomes, mut turn) = (Vec::with_capacity(results.len()), Turn::default());
        session.partitions.reserve(results.len());
        for (target, result) in targets.into_values().zip(results) {
            turn.step().await;
            let is_at_end = result.as_ref().is_ok_and(|read| read.is_at_end(&target.read));
            outcomes.push(outcome(result, may_idle && is_at_end && target.subscribe(&watcher, result)));
            session.partitions.push(target.requested);
        }
        let mut sessions = sessions(broker);
        let response = sessions.finish(now(), rand::random(), &session, &outcomes);
        sessions.store_watcher(&response, watcher);
        (session.partitions, response)
    }

    /// Ends a throttled fetch with an empty response. A later fetch in the same session returns the omitted data.
    pub(super) fn postpone(self) -> SessionResponse {
        let mut sessions = sessions(self.broker);
        let response = sessions.postpone(&self.session);
        sessions.store_watcher(&response, self.watcher);
        response
    }
}

fn sessions(broker: &Broker) -> MutexGuard<'_, Sessions<Watcher>> {
    broker.fetch_sessions.lock()
}

/// Returns the follower's broker id, -1 for a consumer, or -2 for a debugging client.
pub(super) fn replica_id(version: i16, request: &FetchRequest) -> i32 {
    match version {
        VERSION_REPLICA_STATE.. => request.replica_state.replica_id,
        _ => request.replica_id,
    }
}

fn session_request(version: i16, request: &FetchRequest) -> SessionRequest {
    let replica_id = replica_id(version, request);
    let requested = |topic: &FetchTopic| {
        let (name, id) = (owned(&topic.topic), topic.topic_id);
        let requested = topic.partitions.iter().cloned();
        requested.map(|requested| (key(&name, id, requested.partition), requested)).collect::<Vec<_>>()
    };
    SessionRequest {
        session_id: request.session_id,
        epoch: request.session_epoch,
        uses_topic_ids: version >= VERSION_TOPIC_IDS,
        is_follower: replica_id >= 0,
        partitions: request.topics.iter().flat_map(requested).collect(),
        forgotten: forgotten(request).collect(),
    }
}

fn forgotten(request: &FetchRequest) -> impl Iterator<Item = PartitionKey> {
    request.forgotten_topics_data.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| key(&topic.topic, topic.topic_id, *partition))
    })
}

/// Copies the name, because it is a slice of the request frame and the session outlives that frame.
fn owned(name: &ByteString) -> ByteString {
    ByteString::from(&**name)
}

fn key(topic: &ByteString, topic_id: Uuid, partition: i32) -> PartitionKey {
    PartitionKey { topic: topic.clone(), topic_id: TopicId(topic_id), partition: PartitionIndex(partition) }
}

fn outcome(result: &Result<Read, ErrorCode>, is_idle: bool) -> Outcome {
    match result {
        Ok(read) => Outcome {
            records_bytes: read.records.len(),
            high_watermark: read.high_watermark,
            log_start_offset: read.log_start_offset,
            error: ErrorCode::None,
            is_redirected: read.diverged.is_some() || read.preferred.is_some(),
            is_idle,
        },
        Err(error) => Outcome {
            records_bytes: 0,
            high_watermark: Offset::NONE,
            log_start_offset: Offset::NONE,
            error: *error,
            is_redirected: false,
            is_idle,
        },
    }
}
