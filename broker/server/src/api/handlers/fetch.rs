//! Fetch (key 1, versions 4-18): returns committed record batches, immediately or when enough bytes are available.
//!
//! - The response is immediate in four cases: (1) `min_bytes` of records are available; (2) a known partition has an error; (3) a
//!   read stops at the end of a segment, and more records follow; (4) `max_wait_ms` is zero. Otherwise the request waits for
//!   appends, at most `max_wait_ms` and five minutes. An unknown partition does not affect the wait if the request also lists a
//!   known partition.
//! - Only whole batches are returned. The first batch of the response may exceed `max_bytes` and `partition_max_bytes`, so that a
//!   reader always makes progress. Records are never null. The broker's `fetch.max.bytes` also limits the response.
//! - The response holds references to ranges of segment files. The records are read only when they are written to the socket.
//! - From version 13, topics are identified by id (KIP-516). Epochs are checked before offsets (KIP-320). From version 12, a
//!   reader with a diverging log gets the divergence offset (KIP-595). Version 16 reports the new leader (KIP-951).
//! - With a fetch session, the request lists only changed partitions, and so does the response (version 7, KIP-227;
//!   `milena_core::fetch_session`). If a topic in the session was deleted and recreated with the same name, it gets
//!   INCONSISTENT_TOPIC_ID. Without a session, the response contains every requested partition.
//! - A fetch in a session skips the partitions that had nothing to read and have not reported a change since. It reads all of
//!   them if its [`FetchScope`] differs from that of the previous request, for example after a change of the ACLs.
//! - `read_committed` reads up to the last stable offset and also gets the aborted transactions (KIP-98).
//! - A request with a replica id comes from a follower. A follower reads up to the log end offset, and `fetch.max.bytes` does not
//!   apply. The leader records the fetch offset as the follower's position once, when the request arrives. Version 15 adds the
//!   follower's broker epoch (KIP-903).
//! - A client that exceeds its `consumer_byte_rate` gets an empty response. It keeps its session and retries later (KIP-219).
//! - From version 11, followers serve consumers up to their own high watermark. With
//!   `replica.selector.class=...RackAwareReplicaSelector`, the leader redirects a consumer to a replica in the consumer's rack
//!   (KIP-392).
//! - Tiered records come from the read cache (KIP-405). A fetch starts the loads of all its partitions. Unless it has enough
//!   other records, a consumer waits for a load for the longer of `max_wait_ms` and `remote.fetch.max.wait.ms`. A follower gets
//!   OFFSET_MOVED_TO_TIERED_STORAGE if it can restart its log at the end of a chunk.

use std::collections::BTreeMap;
use std::sync::Arc;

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

use crate::api::authorize::Access;
use crate::api::handlers::fetch_metadata;
use crate::broker::Broker;
use crate::metrics::UnreportedBytes;
use crate::object_storage::tiering::Loading;
use crate::replica::partition::{
    FetchScope, FollowerId, Isolation, Partition, Permissions, Read, ReadRequest, Watcher,
};
use crate::request::RequestContext;
use crate::runtime::turn::Turn;

mod preferred;
mod read;
mod session;
mod wait;

use preferred::Selector;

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
    let mut fetch = match Fetch::begin(broker, context, &request).await {
        Ok(fetch) => fetch,
        Err(code) => return FetchResponse { error_code: code.code(), ..FetchResponse::default() },
    };
    let wait = clamp::millis(request.max_wait_ms).min(context.wait_max);
    let results = fetch.wait_for_records(wait).await;
    if let Err(throttle_time_ms) = broker.quotas.fetched(context, fetch.consumed_bytes(&results)) {
        let SessionResponse { error, session_id, .. } = fetch.postpone();
        return FetchResponse {
            throttle_time_ms,
            error_code: error.code(),
            session_id,
            ..FetchResponse::default()
        };
    }
    fetch.record_traffic(&results);
    let (targets, finished) = fetch.finish(&results).await;
    let included = targets.into_iter().zip(results).zip(finished.is_included);
    let included = included.filter_map(|(result, is_included)| is_included.then_some(result));
    FetchResponse {
        error_code: finished.error.code(),
        session_id: finished.session_id,
        ..respond(broker, context, included, request.isolation_level == READ_COMMITTED)
    }
}

/// The read parameters for one partition, and the partition if it is on this broker.
struct Target {
    requested: FetchTarget,
    partition: Result<Arc<Partition>, ErrorCode>,
    read: ReadRequest,
    /// While the fetch waits, the bytes that the partition would add to the response.
    readable_bytes: usize,
}

impl Target {
    /// Subscribes to the first change after a successful read. Returns true if the partition is idle.
    fn subscribe(&self, watcher: &Watcher, result: &Result<Read, ErrorCode>) -> bool {
        let (Ok(partition), Ok(read)) = (&self.partition, result) else { return false };
        partition.subscribe(watcher, self.requested.position, &self.read, read)
    }
}

/// A fetch in progress.
struct Fetch<'a> {
    broker: &'a Broker,
    version: i16,
    access: Option<Access>,
    selector: Option<Selector>,
    /// Its partitions are in `targets` until the fetch ends.
    session: SessionFetch,
    watcher: Watcher,
    /// The partitions to read, by their position in the read order.
    targets: BTreeMap<u64, Box<Target>>,
    /// True if the session had idle partitions when the request arrived.
    has_idle: bool,
    bytes_min: usize,
    bytes_max: usize,
}

/// The result for each target, in order.
type Results = Vec<Result<Read, ErrorCode>>;

/// The loads of tiered records that targets wait for, by the position of the target.
type Loads = BTreeMap<u64, Loading>;

impl<'a> Fetch<'a> {
    async fn begin(
        broker: &'a Broker,
        context: &RequestContext,
        request: &FetchRequest,
    ) -> Result<Self, ErrorCode> {
        let replica_id = session::replica_id(context.version, request);
        let is_follower = replica_id >= 0;
        // The ACLs in the scope must not be newer than those that `access` checks.
        let image = broker.image();
        let access = Access::for_request(broker, context, "Fetch").filter(|_| !is_follower);
        let selector = Selector::for_request(broker, context, &request.rack_id).filter(|_| !is_follower);
        let broker_epoch = request.replica_state.replica_epoch;
        let scope = FetchScope {
            follower: is_follower.then_some(FollowerId { node: NodeId(replica_id), broker_epoch }),
            isolation: match request.isolation_level {
                _ if is_follower => Isolation::LogEnd,
                READ_COMMITTED => Isolation::Committed,
                _ => Isolation::Uncommitted,
            },
            leader_only: is_follower || replica_id == CONSUMER && context.version < VERSION_ANY_REPLICA,
            selects_replicas: selector.is_some(),
            permissions: access.is_some().then(|| Permissions {
                principal: context.principal.clone(),
                address: context.peer.ip(),
                acls: image.acls().clone(),
            }),
        };
        let limit = match is_follower {
            true => usize::MAX,
            false => clamp::count(broker.config.properties.int(&server::FETCH_MAX_BYTES))
                .min(broker.quotas.fetch_bytes_max(context))
                .min(broker.account(context).fetch_bytes_max()),
        };
        let bytes_max = clamp::count(request.max_bytes).min(limit);
        let session::Started { mut session, watcher, has_idle } =
            session::begin(broker, context, request, scope)?;
        let requested = std::mem::take(&mut session.partitions);
        let mut fetch = Self {
            broker,
            version: context.version,
            access,
            selector,
            session,
            watcher,
            targets: BTreeMap::new(),
            has_idle,
            bytes_min: clamp::count(request.min_bytes).min(bytes_max),
            bytes_max,
        };
        fetch.add_targets(requested).await;
        if is_follower {
            fetch.record_idle_fetch(request);
        } else if let Some(first) = fetch.targets.values_mut().next()
            && broker.silence.load().as_ref().is_some_and(|it| it.takes_fetch_error(context))
        {
            first.partition = Err(ErrorCode::NotLeaderOrFollower);
        }
        Ok(fetch)
    }

    async fn add_targets(&mut self, targets: Vec<FetchTarget>) {
        let FetchScope { isolation, leader_only, .. } = self.watcher.scope;
        let mut turn = Turn::default();
        for requested in targets {
            turn.step().await;
            let partition =
                self.find(&requested.key).map_err(|code| deleted_topic_error(self.broker, &requested, code));
            let read = ReadRequest { isolation, leader_only, ..read_request(&requested.params) };
            self.targets.insert(
                requested.position,
                Box::new(Target { requested, partition, read, readable_bytes: 0 }),
            );
        }
    }

    fn find(&self, key: &PartitionKey) -> Result<Arc<Partition>, ErrorCode> {
        if let Some(access) = &self.access {
            access.check_topic(Operation::Read, &key.topic, key.topic_id.0)?;
        }
        match self.version {
            13.. => self.broker.partitions.by_id(key.topic_id, key.partition),
            _ => self.broker.partitions.by_name(&key.topic, key.partition),
        }
    }

    /// Returns the number of bytes that count against the consumer's quota.
    fn consumed_bytes(&self, results: &Results) -> usize {
        match self.watcher.scope.follower {
            None => results.iter().flatten().map(|read| read.records.len()).sum(),
            Some(_) => 0,
        }
    }

    fn record_traffic(&self, results: &Results) {
        for (target, result) in self.targets.values().zip(results) {
            let Ok(partition) = &target.partition else { continue };
            let bytes = result.as_ref().ok().map(|read| read.records.len());
            match (self.watcher.scope.follower, bytes) {
                (Some(follower), Some(bytes @ 1..))
                    if partition.throttles(follower.node, target.read.offset) =>
                {
                    self.broker.throttles.leader.record(bytes);
                }
                (Some(_), _) => {}
                (None, _) => {
                    partition.traffic().fetched(bytes);
                    UnreportedBytes::of(partition).consumed(bytes.unwrap_or(0));
                }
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
        // After such a hint, librdkafka would not repeat a Metadata request that went to a silent broker.
        let is_refresh =
            |leader| leader == broker.node_id && data.error_code == ErrorCode::NotLeaderOrFollower.code();
        let moved = name.and_then(|name| image.partition(&name, partition));
        if let Some(moved) = moved.filter(|moved| moved.leader != NodeId::NONE && !is_refresh(moved.leader)) {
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
