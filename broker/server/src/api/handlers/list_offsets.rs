//! ListOffsets (key 2, versions 1-11): returns the offset for a timestamp, or the start or end offset of the log.
//!
//! - A timestamp selects the first record with the same or a later timestamp, even inside a batch. If no record matches, the
//!   offset and the timestamp are -1.
//! - The special timestamps, with their first versions: -1 latest and -2 earliest (1), -3 largest timestamp (7, KIP-734), -4
//!   earliest local (8, KIP-405), -5 latest tiered (9, KIP-1005), -6 earliest pending upload (11, KIP-1023). A negative timestamp
//!   that the version does not support gets UNSUPPORTED_VERSION.
//! - Milena has no tiered storage. Timestamp -4 therefore returns the log start offset, and timestamps -5 and -6 return offset
//!   -1.
//! - As in Apache Kafka, a partition that is listed twice gets a single INVALID_REQUEST result.
//! - The returned offset is at most the high watermark. For `read_committed`, the limit is the last stable offset (KIP-98). For a
//!   replica, the limit is the log end offset. On a new leader, the high watermark and the last stable offset are unreliable
//!   until the high watermark reaches the start of the leader's epoch. Until then the error is OFFSET_NOT_AVAILABLE (KIP-207).
//! - Only the leader serves the request, unless the replica id is -2 (debugging clients).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse,
};
use milena_protocol::{ErrorCode, LeaderEpoch, PartitionIndex, Timestamp};

use crate::broker::Broker;
use crate::replica::partition::{Isolation, ListedOffset, Partition};
use crate::request::RequestContext;

const READ_COMMITTED: i8 = 1;
const CONSUMER: i32 = -1;
const DEBUGGER: i32 = -2;
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;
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
    let options =
        LookupOptions { version: context.version, isolation, leader_only: request.replica_id != DEBUGGER };
    let mut topics = Vec::new();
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
            partitions.push(partition_response(index, found));
        }
        topics.push(ListOffsetsTopicResponse { name: topic.name, partitions });
    }
    ListOffsetsResponse { topics, ..ListOffsetsResponse::default() }
}

/// Options that apply to all partitions of the request.
#[derive(Clone, Copy)]
struct LookupOptions {
    version: i16,
    isolation: Isolation,
    leader_only: bool,
}

async fn find(
    broker: &Broker,
    options: LookupOptions,
    topic: &str,
    request: &ListOffsetsPartition,
) -> Result<Option<ListedOffset>, ErrorCode> {
    let is_known =
        |(timestamp, since): &(i64, i16)| *timestamp == request.timestamp && options.version >= *since;
    if request.timestamp < 0 && !SINCE.iter().any(is_known) {
        return Err(ErrorCode::UnsupportedVersion);
    }
    let partition = broker.partitions.by_name(topic, PartitionIndex(request.partition_index))?;
    partition.check_reader(LeaderEpoch(request.current_leader_epoch), options.leader_only)?;
    look_up(&partition, request.timestamp, options.isolation).await
}

async fn look_up(
    partition: &Arc<Partition>,
    timestamp: i64,
    isolation: Isolation,
) -> Result<Option<ListedOffset>, ErrorCode> {
    let (latest, known) = partition.latest(isolation);
    let found = match timestamp {
        LATEST => return known.map(|()| Some(latest)),
        EARLIEST | EARLIEST_LOCAL => return Ok(Some(partition.earliest())),
        MAX_TIMESTAMP => {
            partition.on_reader_thread(move |it| it.offset_of_max_timestamp(latest.offset)).await?
        }
        timestamp if timestamp < 0 => return Ok(None),
        timestamp => {
            partition
                .on_reader_thread(move |it| it.offset_for_timestamp(Timestamp(timestamp), latest.offset))
                .await?
        }
    };
    match found {
        Some(found) => Ok(Some(found)),
        None => known.map(|()| None),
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
