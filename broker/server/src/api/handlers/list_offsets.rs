//! ListOffsets (key 2, versions 1-11): returns the offset for a timestamp, or the start or end offset of the log.
//!
//! - A timestamp selects the first record with the same or a later timestamp, even inside a batch. If no record matches, the
//!   offset and the timestamp are -1.
//! - The special timestamps, with their first versions: -1 latest and -2 earliest (1), -3 largest timestamp (7, KIP-734), -4
//!   earliest local (8, KIP-405), -5 latest tiered (9, KIP-1005), -6 earliest pending upload (11, KIP-1023). A negative timestamp
//!   that the version does not support gets UNSUPPORTED_VERSION.
//! - Timestamps -5 and -6 return offset -1 unless the topic is tiered. A follower gets OFFSET_NOT_AVAILABLE for them until the
//!   leader has listed the partition's chunks, because a wait would delay the fetches on its connection.
//! - The lookups that need the bucket run concurrently. Each gets REQUEST_TIMED_OUT after `timeout_ms` (version 10, KIP-1075), or
//!   else after `remote.list.offsets.request.timeout.ms`.
//! - As in Apache Kafka, a partition that is listed twice gets a single INVALID_REQUEST result.
//! - The returned offset is at most the high watermark. For `read_committed`, the limit is the last stable offset (KIP-98). For a
//!   replica, the limit is the log end offset. On a new leader, the high watermark and the last stable offset are unreliable
//!   until the high watermark reaches the start of the leader's epoch. Until then the error is OFFSET_NOT_AVAILABLE (KIP-207).
//! - Only the leader serves the request, unless the replica id is -2 (debugging clients).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytestring::ByteString;
use futures::FutureExt as _;
use futures::future::join_all;
use milena_protocol::messages::list_offsets::{
    EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST, LATEST_TIERED, ListOffsetsPartition,
    ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopicResponse,
    MAX_TIMESTAMP,
};
use milena_protocol::{ErrorCode, LeaderEpoch, PartitionIndex, Timestamp};

use crate::broker::Broker;
use crate::object_storage::tiering::{Goal, Lookup, Lookups};
use crate::replica::partition::{ClientKey, Isolation, ListedEnds, ListedOffset};
use crate::request::RequestContext;

const READ_COMMITTED: i8 = 1;
const CONSUMER: i32 = -1;
const DEBUGGER: i32 = -2;
/// Each special timestamp with the first version that supports it.
const SINCE: [(i64, i16); 6] = [
    (LATEST, 1),
    (EARLIEST, 1),
    (MAX_TIMESTAMP, 7),
    (EARLIEST_LOCAL, 8),
    (LATEST_TIERED, 9),
    (EARLIEST_PENDING_UPLOAD, 11),
];

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let mut counts = BTreeMap::<_, u32>::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            *counts.entry((topic.name.clone(), partition.partition_index)).or_default() += 1;
        }
    }
    let is_duplicate =
        |name: &ByteString, index| counts.get(&(name.clone(), index)).is_some_and(|count| *count > 1);
    let mut reported_duplicates = BTreeSet::new();
    let isolation = match (request.replica_id, request.isolation_level) {
        (CONSUMER, READ_COMMITTED) => Isolation::Committed,
        (CONSUMER, _) => Isolation::Uncommitted,
        _ => Isolation::LogEnd,
    };
    let options = LookupOptions {
        version: context.version,
        client: ClientKey::new(&context.client_id, &context.client_host()),
        isolation,
        leader_only: request.replica_id != DEBUGGER,
        is_follower: request.replica_id >= 0,
        timeout_ms: request.timeout_ms,
    };
    let (mut topics, mut remote_lookups, mut places) = (Vec::new(), Vec::new(), Vec::new());
    for topic in request.topics {
        let mut partitions = Vec::new();
        for partition in &topic.partitions {
            let index = partition.partition_index;
            let found = if !is_duplicate(&topic.name, index) {
                find(broker, options, &topic.name, partition).await
            } else if reported_duplicates.insert((topic.name.clone(), index)) {
                Err(ErrorCode::InvalidRequest)
            } else {
                continue;
            };
            let found = found.map(|lookup| match lookup {
                Lookup::Done(found) => found,
                Lookup::RemoteStorage(lookup) => {
                    places.push((topics.len(), partitions.len()));
                    remote_lookups.push(lookup);
                    None
                }
            });
            partitions.push(partition_response(index, found));
        }
        topics.push(ListOffsetsTopicResponse { name: topic.name, partitions });
    }
    let results = join_all(remote_lookups).await;
    for ((topic, partition), found) in places.into_iter().zip(results) {
        let response = &mut topics[topic].partitions[partition];
        *response = partition_response(response.partition_index, found);
    }
    ListOffsetsResponse { topics, ..ListOffsetsResponse::default() }
}

/// Options that apply to all partitions of the request.
#[derive(Clone, Copy)]
struct LookupOptions {
    version: i16,
    client: ClientKey,
    isolation: Isolation,
    leader_only: bool,
    is_follower: bool,
    timeout_ms: i32,
}

async fn find(
    broker: &Broker,
    options: LookupOptions,
    topic: &str,
    request: &ListOffsetsPartition,
) -> Result<Lookup, ErrorCode> {
    let is_known =
        |(timestamp, since): &(i64, i16)| *timestamp == request.timestamp && options.version >= *since;
    if request.timestamp < 0 && !SINCE.iter().any(is_known) {
        return Err(ErrorCode::UnsupportedVersion);
    }
    let partition = broker.partitions.by_name(topic, PartitionIndex(request.partition_index))?;
    partition.check_reader(LeaderEpoch(request.current_leader_epoch), options.leader_only)?;
    let lookups =
        Lookups { remote: broker.remote.as_ref(), partition: &partition, timeout_ms: options.timeout_ms };
    let (latest, known) = partition.latest(options.isolation);
    if request.timestamp == LATEST && !options.is_follower && known.is_ok() {
        ListedEnds::of(&partition).set(options.client, latest.offset);
    }
    let goal = match request.timestamp {
        LATEST => return known.map(|()| Lookup::Done(Some(latest))),
        EARLIEST => return Ok(Lookup::Done(Some(partition.earliest()))),
        EARLIEST_LOCAL => return Ok(Lookup::Done(Some(partition.earliest_local()))),
        LATEST_TIERED => return lookups.latest_tiered(!options.is_follower),
        EARLIEST_PENDING_UPLOAD => return lookups.earliest_pending_upload(!options.is_follower),
        MAX_TIMESTAMP => Goal::MaxTimestamp,
        timestamp => Goal::Since(Timestamp(timestamp)),
    };
    let check =
        move |found: Option<ListedOffset>| if found.is_some() { Ok(found) } else { known.map(|()| None) };
    match lookups.by_time(goal, latest.offset).await? {
        Lookup::Done(found) => check(found).map(Lookup::Done),
        Lookup::RemoteStorage(lookup) => {
            Ok(Lookup::RemoteStorage(async move { check(lookup.await?) }.boxed()))
        }
    }
}

fn partition_response(
    partition_index: i32,
    found: Result<Option<ListedOffset>, ErrorCode>,
) -> ListOffsetsPartitionResponse {
    let empty = ListOffsetsPartitionResponse { partition_index, ..ListOffsetsPartitionResponse::default() };
    match found {
        Ok(Some(found)) => ListOffsetsPartitionResponse {
            timestamp: found.timestamp.0,
            offset: found.offset.0,
            leader_epoch: found.leader_epoch.0,
            ..empty
        },
        Ok(None) => empty,
        Err(code) => ListOffsetsPartitionResponse { error_code: code.code(), ..empty },
    }
}
