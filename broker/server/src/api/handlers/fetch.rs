//! Fetch (key 1, versions 4-18): returns committed record batches, immediately or when enough bytes are available.
//!
//! - The response is immediate in four cases: (1) `min_bytes` of records are available; (2) a known partition has an error; (3) a
//!   read stops at the end of a segment, and more records follow; (4) `max_wait_ms` is zero. Otherwise the request waits for
//!   appends, at most `max_wait_ms` and [`MAX_WAIT`]. An unknown partition does not affect the wait if the request also lists a
//!   known partition.
//! - Only whole batches are returned. The first batch of the response may exceed `max_bytes` and `partition_max_bytes`, so that a
//!   reader always makes progress. Records are never null. The broker's `fetch.max.bytes` also limits the response.
//! - The response holds references to ranges of segment files. The records are read only when they are written to the socket.
//! - From version 13, topics are identified by id (KIP-516). Epochs are checked before offsets (KIP-320). From version 12, a
//!   reader with a diverging log gets the divergence offset (KIP-595). Version 16 reports the new leader (KIP-951).
//! - With a fetch session, the request lists only changed partitions, and so does the response (version 7, KIP-227;
//!   `milena_core::fetch_session`). If a topic in the session was deleted and recreated with the same name, it gets
//!   INCONSISTENT_TOPIC_ID. Without a session, the response contains every requested partition.
//! - `read_committed` reads up to the last stable offset and also gets the aborted transactions (KIP-98).
//! - A request with a replica id comes from a follower. A follower reads up to the log end offset, and `fetch.max.bytes` does not
//!   apply. The leader records the fetch offset as the follower's position once, when the request arrives. Version 15 adds the
//!   follower's broker epoch (KIP-903).
//! - A client that exceeds its `consumer_byte_rate` gets an empty response. It keeps its session and retries later (KIP-219).
//! - From version 11, followers serve consumers up to their own high watermark. With
//!   `replica.selector.class=...RackAwareReplicaSelector`, the leader redirects a consumer to a replica in the consumer's rack
//!   (KIP-392).

use std::sync::Arc;
use std::time::Duration;

use milena_core::acl::Operation;
use milena_core::clamp;
use milena_core::config::broker::server;
use milena_core::fetch_session::{FetchTarget, PartitionKey, SessionFetch, SessionResponse};
use milena_core::metadata::MetadataImage;
use milena_protocol::messages::fetch::{
    AbortedTransaction, EpochEndOffset, FetchPartition, FetchRequest, FetchResponse, FetchableTopicResponse,
    LeaderIdAndEpoch, NodeEndpoint, PartitionData,
};
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, ProducerId, Records};
use tokio::time::Instant;

use crate::api::authorize::Access;
use crate::api::handlers::fetch_metadata;
use crate::broker::Broker;
use crate::replica::partition::{FollowerId, Isolation, Partition, Read, ReadRequest};
use crate::request::RequestContext;

mod preferred;
mod session;
mod wait;

use preferred::Selector;

/// Upper limit for the time that a request waits for records, regardless of `max_wait_ms`.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(5 * 60);
const READ_COMMITTED: i8 = 1;
const CONSUMER: i32 = -1;
/// From this version on consumers may read from followers (KIP-392).
const VERSION_ANY_REPLICA: i16 = 11;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: FetchRequest,
) -> FetchResponse {
    if context.listener.is_controller {
        return fetch_metadata::handle(broker, context, request).await;
    }
    let session_fetch = match session::begin(broker, context, &request) {
        Ok(session_fetch) => session_fetch,
        Err(code) => return FetchResponse { error_code: code.code(), ..FetchResponse::default() },
    };
    let fetch = Fetch::new(broker, context, &request, &session_fetch);
    let wait = clamp::millis(request.max_wait_ms).min(MAX_WAIT);
    let results = fetch.wait_for_records(Instant::now() + wait).await;
    if let Err(throttle_time_ms) = broker.quotas.fetched(context, fetch.consumed_bytes(&results)) {
        let SessionResponse { error, session_id, .. } = session::postpone(broker, &session_fetch);
        return FetchResponse {
            throttle_time_ms,
            error_code: error.code(),
            session_id,
            ..FetchResponse::default()
        };
    }
    fetch.record_traffic(&results);
    let finished = session::finish(broker, &session_fetch, &results);
    let included = session_fetch.partitions.into_iter().zip(results).zip(finished.is_included);
    let included = included.filter_map(|(result, is_included)| is_included.then_some(result));
    FetchResponse {
        error_code: finished.error.code(),
        session_id: finished.session_id,
        ..respond(broker, context, included, request.isolation_level == READ_COMMITTED)
    }
}

/// The read parameters for one partition, and the partition if it is on this broker.
struct ResolvedTarget {
    partition: Result<Arc<Partition>, ErrorCode>,
    read: ReadRequest,
    /// The follower's log start offset. Unused for consumers.
    log_start: Offset,
}

/// The type of client that fetches.
enum Reader {
    Consumer(Option<Selector>),
    Follower(FollowerId),
}

/// A fetch in progress. The partitions are in request order.
struct Fetch<'a> {
    broker: &'a Broker,
    reader: Reader,
    targets: Vec<ResolvedTarget>,
    bytes_min: usize,
    bytes_max: usize,
}

type Results = Vec<Result<Read, ErrorCode>>;

impl<'a> Fetch<'a> {
    fn new(
        broker: &'a Broker,
        context: &RequestContext,
        request: &FetchRequest,
        session_fetch: &SessionFetch,
    ) -> Self {
        let replica_id = session::replica_id(context.version, request);
        let is_follower = replica_id >= 0;
        let access = Access::for_request(broker, context, "Fetch").filter(|_| !is_follower);
        let found = |requested: &FetchTarget| -> Result<Arc<Partition>, ErrorCode> {
            let PartitionKey { topic, topic_id, partition } = &requested.key;
            if let Some(access) = &access {
                let checked = access.check_topic(Operation::Read, topic, topic_id.0);
                checked.map_err(|code| deleted_topic_error(broker, requested, code))?;
            }
            match context.version {
                13.. => broker
                    .partitions
                    .by_id(*topic_id, *partition)
                    .map_err(|code| deleted_topic_error(broker, requested, code)),
                _ => broker.partitions.by_name(topic, *partition),
            }
        };
        let requested = session_fetch.partitions.iter();
        let isolation = match request.isolation_level {
            _ if is_follower => Isolation::LogEnd,
            READ_COMMITTED => Isolation::Committed,
            _ => Isolation::Uncommitted,
        };
        let leader_only = is_follower || replica_id == CONSUMER && context.version < VERSION_ANY_REPLICA;
        let limit = match is_follower {
            true => usize::MAX,
            false => clamp::count(broker.config.properties.int(&server::FETCH_MAX_BYTES))
                .min(broker.quotas.fetch_bytes_max(context)),
        };
        let bytes_max = clamp::count(request.max_bytes).min(limit);
        let broker_epoch = request.replica_state.replica_epoch;
        Self {
            broker,
            reader: if is_follower {
                Reader::Follower(FollowerId { node: NodeId(replica_id), broker_epoch })
            } else {
                Reader::Consumer(Selector::for_request(broker, context, &request.rack_id))
            },
            targets: requested
                .map(|requested| ResolvedTarget {
                    partition: found(requested),
                    read: ReadRequest { isolation, leader_only, ..read_request(&requested.params) },
                    log_start: Offset(requested.params.log_start_offset),
                })
                .collect(),
            bytes_min: clamp::count(request.min_bytes).min(bytes_max),
            bytes_max,
        }
    }

    /// Reads all partitions. `is_new` is true for the first read of a request, which also records the follower's position.
    fn read(&self, is_new: bool) -> Results {
        let (mut left, mut is_first) = (self.bytes_max, true);
        let read = |target: &ResolvedTarget| {
            let partition = target.partition.as_ref().map_err(|code| *code)?;
            let is_throttled = self.is_throttled(partition);
            let bytes_max = if is_throttled { 0 } else { target.read.bytes_max.min(left) };
            let request = ReadRequest { bytes_max, at_least_one: is_first && !is_throttled, ..target.read };
            let read = match &self.reader {
                Reader::Follower(follower) if is_new => {
                    self.read_for_follower(*follower, partition, &request, target.log_start)?
                }
                Reader::Consumer(Some(selector)) => selector.read(partition, &request)?,
                _ => partition.read(&request)?,
            };
            left = left.saturating_sub(read.records.len());
            is_first &= read.records.is_empty();
            Ok(read)
        };
        self.targets.iter().map(read).collect()
    }

    fn read_for_follower(
        &self,
        follower: FollowerId,
        partition: &Arc<Partition>,
        request: &ReadRequest,
        log_start: Offset,
    ) -> Result<Read, ErrorCode> {
        let (read, proposal) = partition.read_for_follower(request, follower, log_start)?;
        if let Some(proposal) = proposal {
            self.broker.isr_changes.submit(partition.clone(), proposal);
        }
        Ok(read)
    }

    /// Returns true if the replication quota blocks this read. The quota applies only to out-of-sync followers of a throttled
    /// partition.
    fn is_throttled(&self, partition: &Partition) -> bool {
        let Reader::Follower(follower) = &self.reader else { return false };
        partition.is_throttled_leader()
            && self.broker.throttles.leader.is_exceeded()
            && !partition.is_in_sync(follower.node)
    }

    /// Returns the number of bytes that count against the consumer's quota.
    fn consumed_bytes(&self, results: &Results) -> usize {
        match self.reader {
            Reader::Consumer(_) => results.iter().flatten().map(|read| read.records.len()).sum(),
            Reader::Follower(_) => 0,
        }
    }

    fn record_traffic(&self, results: &Results) {
        let is_follower = matches!(self.reader, Reader::Follower(_));
        for (target, result) in self.targets.iter().zip(results) {
            let Ok(partition) = &target.partition else { continue };
            if is_follower {
                if partition.is_throttled_leader() {
                    self.broker.throttles.leader.record(result.as_ref().map_or(0, |read| read.records.len()));
                }
            } else {
                partition.traffic.fetched(result.as_ref().ok().map(|read| read.records.len()));
            }
        }
    }
}

fn read_request(partition: &FetchPartition) -> ReadRequest {
    ReadRequest {
        offset: Offset(partition.fetch_offset),
        // Any negative value means that the reader has no leader epoch.
        current_leader_epoch: LeaderEpoch(partition.current_leader_epoch.max(LeaderEpoch::NONE.0)),
        last_fetched_epoch: LeaderEpoch(partition.last_fetched_epoch),
        bytes_max: clamp::count(partition.partition_max_bytes),
        at_least_one: false,
        isolation: Isolation::Uncommitted,
        leader_only: true,
    }
}

/// Replaces UNKNOWN_TOPIC_ID with a more specific error if the fetch session has the topic's name. In that case the topic was
/// deleted, and possibly recreated.
fn deleted_topic_error(broker: &Broker, target: &FetchTarget, code: ErrorCode) -> ErrorCode {
    match &target.name {
        Some(name) if code == ErrorCode::UnknownTopicId => match broker.image().topic(name) {
            Some(topic) if topic.partition(target.key.partition).is_some() => ErrorCode::InconsistentTopicId,
            _ => ErrorCode::UnknownTopicOrPartition,
        },
        _ => code,
    }
}

/// Builds the response with the partitions in order. Consecutive partitions of one topic share a topic entry.
fn respond(
    broker: &Broker,
    context: &RequestContext,
    results: impl Iterator<Item = (FetchTarget, Result<Read, ErrorCode>)>,
    read_committed: bool,
) -> FetchResponse {
    let image = broker.image();
    let (mut leaders, mut responses) = (Vec::new(), Vec::<FetchableTopicResponse>::new());
    for (target, result) in results {
        let PartitionKey { topic, topic_id, partition } = target.key;
        let mut data = partition_data(partition, result, read_committed);
        let name = target.name.filter(|_| is_moved(data.error_code));
        let moved = name.and_then(|name| image.partition(&name, partition));
        if let Some(moved) = moved.filter(|moved| moved.leader != NodeId::NONE) {
            leaders.push(moved.leader);
            let (leader_id, leader_epoch) = (moved.leader.0, moved.leader_epoch.0);
            data.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
        }
        match responses.last_mut() {
            Some(last) if last.topic == topic && last.topic_id == topic_id.0 => last.partitions.push(data),
            _ => {
                let (topic_id, partitions) = (topic_id.0, vec![data]);
                responses.push(FetchableTopicResponse { topic, topic_id, partitions });
            }
        }
    }
    let node_endpoints = endpoints(&image, context, leaders);
    FetchResponse { responses, node_endpoints, ..FetchResponse::default() }
}

fn endpoints(image: &MetadataImage, context: &RequestContext, mut leaders: Vec<NodeId>) -> Vec<NodeEndpoint> {
    leaders.sort_unstable();
    leaders.dedup();
    let endpoint = |leader| {
        let leader = image.broker(leader)?;
        let endpoint = leader.endpoint(&context.listener.name)?;
        let (host, port) = (endpoint.host.clone(), i32::from(endpoint.port));
        Some(NodeEndpoint { node_id: leader.id.0, host, port, rack: leader.rack.clone() })
    };
    leaders.into_iter().filter_map(endpoint).collect()
}

fn aborted((producer_id, first_offset): (ProducerId, Offset)) -> AbortedTransaction {
    AbortedTransaction { producer_id: producer_id.0, first_offset: first_offset.0 }
}

fn is_unknown(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId)
}

fn is_moved(code: i16) -> bool {
    code == ErrorCode::NotLeaderOrFollower.code() || code == ErrorCode::FencedLeaderEpoch.code()
}

fn partition_data(
    partition: PartitionIndex,
    result: Result<Read, ErrorCode>,
    read_committed: bool,
) -> PartitionData {
    let data = PartitionData { partition_index: partition.0, ..PartitionData::default() };
    match result {
        Ok(read) => PartitionData {
            aborted_transactions: read_committed.then(|| read.aborted.into_iter().map(aborted).collect()),
            high_watermark: read.high_watermark.0,
            last_stable_offset: read.last_stable_offset.0,
            log_start_offset: read.log_start_offset.0,
            preferred_read_replica: read.preferred.unwrap_or(NodeId::NONE).0,
            diverging_epoch: read.diverged.map_or_else(EpochEndOffset::default, |diverged| EpochEndOffset {
                epoch: diverged.epoch.0,
                end_offset: diverged.end_offset.0,
            }),
            records: Some(read.records),
            ..data
        },
        Err(code) => PartitionData {
            error_code: code.code(),
            high_watermark: -1,
            // Empty if the partition is unknown or not authorized, and null if the read failed.
            aborted_transactions: (is_unknown(code) || code == ErrorCode::TopicAuthorizationFailed)
                .then(Vec::new),
            records: Some(Records::EMPTY),
            ..data
        },
    }
}
