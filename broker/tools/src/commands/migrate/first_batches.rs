//! Reads the first batch of each partition that a broker leads, to find old record formats.
//!
//! A broker returns nothing for a partition whose first batch exceeds the size limit, and otherwise fills the limit. The limit
//! therefore starts small, and grows only for the partitions that returned nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::{ClientError, Connection, Refused};
use milena_core::clamp;
use milena_core::migrate::{Code, Report};
use milena_protocol::messages::fetch::{FetchPartition, FetchTopic};
use milena_protocol::messages::list_offsets::{EARLIEST, ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::{FetchRequest, FetchResponse, ListOffsetsRequest, MetadataResponse};
use milena_protocol::{ByteString, ErrorCode};

const PARTITIONS_PER_REQUEST_MAX: usize = 1000;
const RESPONSE_BYTES_MAX: i32 = 16 << 20;
/// Limits slightly above the usual batch sizes. With the last one, a request has one partition, and returns a batch of any size.
const PARTITION_LIMITS_BYTES: [i32; 6] =
    [2 << 10, 17 << 10, 65 << 10, 257 << 10, 1025 << 10, RESPONSE_BYTES_MAX];
/// The last version in which a leader cannot redirect the client to a follower (KIP-392).
const FETCH_VERSION_MAX: i16 = 10;
const THROTTLED_FETCHES_MAX: usize = 3;
const THROTTLE_PAUSE_MAX: Duration = Duration::from_secs(5);
const CONSUMER_REPLICA_ID: i32 = -1;

#[derive(Clone)]
struct Partition {
    topic: ByteString,
    index: i32,
    /// The log start offset, once it is known.
    start: i64,
}

impl Partition {
    /// Returns this partition's part of a response. Reports the partition if the part is missing or has an error code.
    fn take<T>(&self, parts: &mut Parts<T>, report: &mut Report) -> Option<T> {
        let reason = match parts.remove(&(self.topic.clone(), self.index)) {
            Some((0, part)) => return Some(part),
            Some((code, _)) => ErrorCode::from(code).name(),
            None => "no response",
        };
        let remedy = format!("The first batch was not read. Resolve this error and check again: {reason}");
        report.add_partition(Code::NotChecked, &self.topic, self.index, &remedy);
        None
    }
}

/// The error code and the data of each partition in a response.
type Parts<T> = BTreeMap<(ByteString, i32), (i16, T)>;

pub(super) async fn check(
    connection: &Connection,
    leader: i32,
    metadata: &MetadataResponse,
    report: &mut Report,
) -> Result<(), ClientError> {
    let mut led = Vec::new();
    for topic in &metadata.topics {
        for partition in topic.partitions.iter().filter(|partition| partition.leader_id == leader) {
            led.push(Partition {
                topic: topic.name.clone().unwrap_or_default(),
                index: partition.partition_index,
                start: 0,
            });
        }
    }
    for partitions in led.chunks(PARTITIONS_PER_REQUEST_MAX) {
        let mut unread = with_starts(connection, partitions, report).await?;
        for limit in PARTITION_LIMITS_BYTES {
            for partitions in std::mem::take(&mut unread).chunks(clamp::count(RESPONSE_BYTES_MAX / limit)) {
                unread.extend(check_response(
                    fetch(connection, partitions, limit).await?,
                    partitions,
                    report,
                ));
            }
        }
    }
    Ok(())
}

async fn with_starts(
    connection: &Connection,
    partitions: &[Partition],
    report: &mut Report,
) -> Result<Vec<Partition>, ClientError> {
    let requested = |it: &Partition| ListOffsetsPartition {
        partition_index: it.index,
        timestamp: EARLIEST,
        ..Default::default()
    };
    let topics = by_topic(partitions).map(|same| ListOffsetsTopic {
        name: same[0].topic.clone(),
        partitions: same.iter().map(requested).collect(),
    });
    let request = ListOffsetsRequest {
        replica_id: CONSUMER_REPLICA_ID,
        topics: topics.collect(),
        ..Default::default()
    };
    let mut parts: Parts<i64> = BTreeMap::new();
    for topic in connection.send(&request).await?.topics {
        for part in topic.partitions {
            parts.insert((topic.name.clone(), part.partition_index), (part.error_code, part.offset));
        }
    }
    Ok(partitions
        .iter()
        .filter_map(|it| Some(Partition { start: it.take(&mut parts, report)?, ..it.clone() }))
        .collect())
}

async fn fetch(
    connection: &Connection,
    partitions: &[Partition],
    partition_max_bytes: i32,
) -> Result<FetchResponse, ClientError> {
    let requested = |it: &Partition| FetchPartition {
        partition: it.index,
        fetch_offset: it.start,
        partition_max_bytes,
        ..Default::default()
    };
    let topics = by_topic(partitions).map(|same| FetchTopic {
        topic: same[0].topic.clone(),
        partitions: same.iter().map(requested).collect(),
        ..Default::default()
    });
    let request =
        FetchRequest { max_bytes: RESPONSE_BYTES_MAX, topics: topics.collect(), ..Default::default() };
    for _ in 0..THROTTLED_FETCHES_MAX {
        let response = connection.send_up_to(FETCH_VERSION_MAX, &request).await?;
        Refused::check(response.error_code, None)?;
        // The response is empty if the client exceeds its quota.
        if !response.responses.is_empty() {
            return Ok(response);
        }
        tokio::time::sleep(clamp::millis(response.throttle_time_ms).min(THROTTLE_PAUSE_MAX)).await;
    }
    Err(Refused { code: ErrorCode::ThrottlingQuotaExceeded, message: None }.into())
}

/// Returns the partitions that need a larger limit.
fn check_response(response: FetchResponse, partitions: &[Partition], report: &mut Report) -> Vec<Partition> {
    let (mut parts, mut unread) = (BTreeMap::new(), Vec::new());
    for topic in response.responses {
        for part in topic.partitions {
            parts.insert((topic.topic.clone(), part.partition_index), (part.error_code, part));
        }
    }
    for partition in partitions {
        let Some(part) = partition.take(&mut parts, report) else { continue };
        let records = part.records.and_then(|records| records.into_bytes().ok()).unwrap_or_default();
        report.check_format(&partition.topic, partition.index, &records);
        if records.is_empty() && partition.start < part.high_watermark {
            unread.push(partition.clone());
        }
    }
    unread
}

fn by_topic(partitions: &[Partition]) -> impl Iterator<Item = &[Partition]> {
    partitions.chunk_by(|one, next| one.topic == next.topic)
}
