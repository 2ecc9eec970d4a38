//! ShareFetch (key 78, versions 1-2): acknowledge records, and acquire the next ones, within a share session (KIP-932).
//!
//! - Epoch 0 opens the session and must not have acknowledgements. Epoch -1 closes the session, fetches nothing and releases the
//!   member's remaining records.
//! - The response contains the partitions in the request, and any other partition of the session that has records or an error.
//! - Version 2 can request an exact number of records (KIP-1206), or only renew locks (KIP-1222).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::{join, join_all};
use milena_core::acl::Operation;
use milena_core::clamp;
use milena_core::config::broker::server::FETCH_MAX_BYTES;
use milena_core::controller::Rejection;
use milena_core::group::{ModernType, Partitions, TopicPartition, topic_partitions};
use milena_core::share::{Acknowledgement, AcquireRequest, CLOSING_EPOCH, OPENING_EPOCH, SessionKey};
use milena_protocol::messages::share_fetch::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchRequest as Request,
    ShareFetchResponse as Response, ShareFetchableTopicResponse,
};
use milena_protocol::{ByteString, ErrorCode, PartitionIndex, TopicId};
use tokio::time::{Instant, sleep_until};

use crate::api::authorize::Access;
use crate::api::handlers::modern_groups::{check_enabled, rejected};
use crate::broker::Broker;
use crate::request::RequestContext;
use crate::share::{Delivery, Fetch};

/// The acquire mode that requests an exact number of records.
const RECORD_LIMIT: i8 = 1;

/// The acknowledgements for each partition in a request.
pub(super) type Acknowledgements = BTreeMap<TopicPartition, Vec<Acknowledgement>>;
pub(super) type Results = BTreeMap<TopicPartition, PartitionData>;

pub(crate) async fn handle(broker: &Arc<Broker>, context: &RequestContext, request: Request) -> Response {
    share_fetch(broker, context, request).await.unwrap_or_else(|rejection| rejected!(Response, rejection))
}

async fn share_fetch(
    broker: &Broker,
    context: &RequestContext,
    mut request: Request,
) -> Result<Response, Rejection> {
    check_enabled(broker, ModernType::Share)?;
    let session = SessionKey::new(request.group_id.as_deref(), request.member_id.as_deref())?;
    let (epoch, acknowledgements) = (request.share_session_epoch, take_acknowledgements(&mut request));
    let only_renews =
        [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms] == [0; 4];
    if epoch == OPENING_EPOCH && acknowledgements.values().any(|all| !all.is_empty())
        || request.is_renew_ack && !only_renews
    {
        return Err(ErrorCode::InvalidRequest.into());
    }
    let mut fetch = build_fetch(broker, context, &request, session.clone());
    let advanced = broker.shares.advance(context, &session, epoch);
    if advanced == Err(ErrorCode::ShareSessionLimitReached) {
        // Clients retry this error without a backoff, so delay the response to avoid a busy loop.
        sleep_until(fetch.deadline).await;
    }
    advanced?;
    let forgotten = request
        .forgotten_topics_data
        .iter()
        .flat_map(|topic| topic_partitions(topic.topic_id, &topic.partitions));
    let added: Partitions = acknowledgements.keys().copied().collect();
    let mut partitions = broker.shares.partitions(&session, &added, &forgotten.collect())?;
    if let Err(error) = broker.shares.charge_session(&fetch.account, &session, partitions.len()) {
        broker.shares.close(&session);
        sleep_until(fetch.deadline).await;
        return Err(Rejection::new(ErrorCode::ShareSessionLimitReached, error.to_string()));
    }
    if epoch == CLOSING_EPOCH || request.is_renew_ack {
        partitions.clear();
    }
    let access = Access::for_request(broker, context, "ShareFetch");
    let mut rejected = Vec::new();
    partitions.retain(|partition| {
        let error = check_read(access.as_ref(), partition).err();
        rejected.extend(error.map(|code| (*partition, code)));
        error.is_none()
    });
    if rejected.iter().any(|(_, code)| *code == ErrorCode::UnknownTopicId) {
        // Report a deleted topic immediately, without waiting for records of the other topics.
        fetch.deadline = tokio::time::Instant::now();
    }
    let acquisition_lock_timeout_ms = fetch.settings.lock_ms;
    let acknowledged = acknowledge(broker, access.as_ref(), &session, acknowledgements, request.is_renew_ack);
    let fetched = broker.shares.fetch(fetch, &partitions);
    let (mut results, fetched) = join(acknowledged, fetched).await;
    if epoch == CLOSING_EPOCH {
        broker.shares.close(&session);
    }
    let rejected = rejected.into_iter().map(|(partition, code)| (partition, Err(code)));
    for (partition, fetched) in fetched.into_iter().chain(rejected) {
        let data = results.entry(partition).or_default();
        match fetched {
            Ok(Delivery { batches, acquired }) => {
                (data.records, data.acquired_records) = (batches.into(), acquired)
            }
            Err(code) => data.error_code = code.code(),
        }
    }
    let throttle_time_ms =
        broker.quotas.acquired(context, results.values().map(|data| data.records.len()).sum());
    Ok(Response { throttle_time_ms, acquisition_lock_timeout_ms, ..respond(broker, context, results) })
}

fn take_acknowledgements(request: &mut Request) -> Acknowledgements {
    let mut acknowledgements = Acknowledgements::new();
    for topic in request.topics.drain(..) {
        for partition in topic.partitions {
            let key = (TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
            acknowledgements.entry(key).or_default().extend(partition.acknowledgement_batches);
        }
    }
    acknowledgements
}

fn build_fetch(broker: &Broker, context: &RequestContext, request: &Request, session: SessionKey) -> Fetch {
    let bytes_max = clamp::count(request.max_bytes.min(broker.config.properties.int(&FETCH_MAX_BYTES)));
    Fetch {
        settings: broker.shares.settings(&session.group),
        demand: AcquireRequest {
            member: session.member.clone(),
            records_max: request.max_records.into(),
            is_exact: request.share_acquire_mode == RECORD_LIMIT,
            batch_size: request.batch_size.into(),
        },
        session,
        account: broker.account(context),
        bytes_min: clamp::count(request.min_bytes),
        bytes_max: bytes_max
            .min(broker.quotas.fetch_bytes_max(context))
            .min(broker.account(context).fetch_bytes_max()),
        deadline: Instant::now() + clamp::millis(request.max_wait_ms).min(context.wait_max),
    }
}

fn check_read(access: Option<&Access>, (topic, _): &TopicPartition) -> Result<(), ErrorCode> {
    access.map_or(Ok(()), |access| access.check_topic(Operation::Read, &ByteString::new(), topic.0))
}

/// Applies the acknowledgements before the first await, then waits until they are stored.
pub(super) async fn acknowledge(
    broker: &Broker,
    access: Option<&Access>,
    session: &SessionKey,
    acknowledgements: Acknowledgements,
    may_renew: bool,
) -> Results {
    let all = acknowledgements.into_iter().map(|(partition, batches)| {
        let applied = (!batches.is_empty()).then(|| match check_read(access, &partition) {
            Ok(()) => broker.shares.acknowledge(session, partition, &batches, may_renew),
            Err(code) => Err(code),
        });
        async move {
            let error = match applied {
                Some(Ok(stored)) => stored.await.err(),
                Some(Err(code)) => Some(code),
                None => None,
            };
            (
                partition,
                PartitionData {
                    acknowledge_error_code: error.map_or(0, ErrorCode::code),
                    ..PartitionData::default()
                },
            )
        }
    });
    join_all(all).await.into_iter().collect()
}

/// Builds the response, grouped by topic. For a partition with NOT_LEADER_OR_FOLLOWER, it also reports the current leader.
pub(super) fn respond(broker: &Broker, context: &RequestContext, results: Results) -> Response {
    let (image, mut response, mut listed_leaders) = (broker.image(), Response::default(), BTreeSet::new());
    for ((topic, index), mut data) in results {
        data.partition_index = index.0;
        if [data.error_code, data.acknowledge_error_code].contains(&ErrorCode::NotLeaderOrFollower.code()) {
            data.current_leader = LeaderIdAndEpoch { leader_id: -1, leader_epoch: -1 };
            if let Some(partition) = image.topic_by_id(topic).and_then(|topic| topic.partition(index))
                && let Some(leader) = image.broker(partition.leader)
                && let Some(endpoint) = leader.endpoint(&context.listener.name)
            {
                let (node_id, host, rack) = (leader.id.0, endpoint.host.clone(), leader.rack.clone());
                data.current_leader =
                    LeaderIdAndEpoch { leader_id: node_id, leader_epoch: partition.leader_epoch.0 };
                let endpoint = NodeEndpoint { node_id, host, port: endpoint.port.into(), rack };
                response.node_endpoints.extend(listed_leaders.insert(node_id).then_some(endpoint));
            }
        }
        match response.responses.last_mut().filter(|last| last.topic_id == topic.0) {
            Some(last) => last.partitions.push(data),
            None => response
                .responses
                .push(ShareFetchableTopicResponse { topic_id: topic.0, partitions: vec![data] }),
        }
    }
    response
}
