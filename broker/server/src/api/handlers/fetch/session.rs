//! Fetch session handling. Converts the request to the types of `milena_core` and calls the session cache. The cache lock is
//! never held across an await.

use std::sync::{MutexGuard, PoisonError};

use bytestring::ByteString;
use milena_core::fetch_session::{
    Outcome, PartitionKey, SessionFetch, SessionRequest, SessionResponse, Sessions,
};
use milena_protocol::messages::fetch::{FetchRequest, FetchTopic};
use milena_protocol::{ErrorCode, Offset, PartitionIndex, TopicId, Uuid};

use crate::broker::Broker;
use crate::replica::partition::{Read, now};
use crate::request::RequestContext;

/// The first version that identifies topics by id.
const VERSION_TOPIC_IDS: i16 = 13;
/// The first version that has the replica id in `replica_state`.
const VERSION_REPLICA_STATE: i16 = 15;

/// Returns the partitions to read for a request, or the session error.
pub(super) fn begin(
    broker: &Broker,
    context: &RequestContext,
    request: &FetchRequest,
) -> Result<SessionFetch, ErrorCode> {
    let request = session_request(context.version, request);
    let image = broker.image();
    let name_of = |id| image.topic_by_id(id).map(|topic| topic.name.clone());
    sessions(broker).begin(now(), request, name_of)
}

/// Updates the session and decides which of the results the response includes.
pub(super) fn finish(
    broker: &Broker,
    session_fetch: &SessionFetch,
    results: &[Result<Read, ErrorCode>],
) -> SessionResponse {
    let outcomes: Vec<Outcome> = results.iter().map(outcome).collect();
    sessions(broker).finish(now(), rand::random(), session_fetch, &outcomes)
}

/// Ends a throttled fetch with an empty response. A later fetch in the same session returns the omitted data.
pub(super) fn postpone(broker: &Broker, session_fetch: &SessionFetch) -> SessionResponse {
    sessions(broker).postpone(session_fetch)
}

fn sessions(broker: &Broker) -> MutexGuard<'_, Sessions> {
    broker.fetch_sessions.lock().unwrap_or_else(PoisonError::into_inner)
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
    let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| key(&topic.topic, topic.topic_id, *partition))
    });
    SessionRequest {
        session_id: request.session_id,
        epoch: request.session_epoch,
        uses_topic_ids: version >= VERSION_TOPIC_IDS,
        is_follower: replica_id >= 0,
        partitions: request.topics.iter().flat_map(requested).collect(),
        forgotten: forgotten.collect(),
    }
}

/// Copies the name, because it is a slice of the request frame and the session outlives that frame.
fn owned(name: &ByteString) -> ByteString {
    ByteString::from(&**name)
}

fn key(topic: &ByteString, topic_id: Uuid, partition: i32) -> PartitionKey {
    PartitionKey { topic: topic.clone(), topic_id: TopicId(topic_id), partition: PartitionIndex(partition) }
}

fn outcome(result: &Result<Read, ErrorCode>) -> Outcome {
    match result {
        Ok(read) => Outcome {
            records_bytes: read.records.len(),
            high_watermark: read.high_watermark,
            log_start_offset: read.log_start_offset,
            error: ErrorCode::None,
            is_redirected: read.diverged.is_some() || read.preferred.is_some(),
        },
        Err(error) => Outcome {
            records_bytes: 0,
            high_watermark: Offset::NONE,
            log_start_offset: Offset::NONE,
            error: *error,
            is_redirected: false,
        },
    }
}
