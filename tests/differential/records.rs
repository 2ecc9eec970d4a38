//! Random record requests: producing valid and invalid batches, fetching at any offset, deleting, and lookups by timestamp and
//! epoch.

use bytes::Bytes;
use milena_protocol::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsTopic};
use milena_protocol::messages::describe_producers::TopicRequest;
use milena_protocol::messages::fetch::{FetchPartition, FetchTopic};
use milena_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::offset_for_leader_epoch::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use milena_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::{
    DeleteRecordsRequest, DescribeProducersRequest, DescribeProducersResponse, FetchRequest, FetchResponse,
    InitProducerIdRequest, ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
    ProduceRequest, ProduceResponse,
};
use milena_protocol::records::{BatchBuilder, Compression, NewRecord, batches};
use milena_protocol::{ProducerEpoch, ProducerId, Records, Timestamp};
use milena_tests::{Random, frame};

use crate::START_MS;
use crate::lockstep::{Effect, Lockstep};
use crate::side::Side;
use crate::topics;

const SPAN_MS: i64 = 1_000;
/// The first producer ids that Apache Kafka assigns, and one that is never assigned.
const PRODUCERS: &[i64] = &[0, 1, 2, 77_777];
/// Positions of the batch bytes to corrupt: length, magic, crc, attributes, counts, timestamps and sequence.
const BROKEN_BYTES: &[usize] = &[8, 11, 16, 17, 22, 23, 26, 27, 34, 42, 50, 52, 56, 60, 61, 63, 70];

pub(crate) fn partition(random: &mut Random) -> i32 {
    random.mostly(&[0, 0, 0, 1, 2], &[-1, 9, i32::MAX, i32::MIN])
}

/// Returns one to three distinct partitions.
fn partitions(random: &mut Random) -> Vec<i32> {
    let mut partitions: Vec<i32> = (0..random.choose(&[1, 1, 2, 3])).map(|_| partition(random)).collect();
    partitions.sort_unstable();
    partitions.dedup();
    partitions
}

fn offset(random: &mut Random) -> i64 {
    match random.below(10) {
        0 => random.choose(&[-1, -2, -3, i64::MAX, i64::MIN]),
        1..=4 => 0,
        _ => random.between(0, 60),
    }
}

/// Produces a record set.
pub(crate) fn produce(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, side: &Side| ProduceRequest {
        transactional_id: None,
        acks: random.mostly(&[-1, 1], &[2, -2]),
        timeout_ms: 30_000,
        topic_data: produced(random, side),
    };
    lockstep.compare(random, Effect::Writes, make, tidy_produced);
}

pub(crate) fn tidy_produced(side: &Side, response: &mut ProduceResponse) {
    response
        .responses
        .sort_by_cached_key(|topic| (topic.name.clone(), side.common_name(&topic.topic_id.to_string())));
    for topic in &mut response.responses {
        topic.partition_responses.sort_by_key(|partition| (partition.index, partition.error_code));
        // For a rejected batch, Milena includes an error message, and includes the log start offset in more cases.
        for rejected in topic.partition_responses.iter_mut().filter(|partition| partition.base_offset < 0) {
            (rejected.error_message, rejected.log_start_offset) = (None, -1);
        }
    }
}

/// Produces with `acks=0`. The next request on the connection shows the result: new offsets, or a closed connection.
pub(crate) fn produce_without_acks(lockstep: &mut Lockstep, random: &mut Random) {
    let version = lockstep.version::<ProduceRequest>(random);
    for side in [&mut lockstep.theirs, &mut lockstep.ours] {
        let topic_data = produced(&mut random.clone(), side);
        let request = ProduceRequest { transactional_id: None, acks: 0, timeout_ms: 30_000, topic_data };
        side.send(&frame::request_bytes(7, version, &request));
    }
    list_latest(lockstep, random);
}

/// Lists the end offsets of the partitions of all topics.
fn list_latest(lockstep: &mut Lockstep, random: &mut Random) {
    let partition =
        |partition_index| ListOffsetsPartition { partition_index, current_leader_epoch: -1, timestamp: -1 };
    let topic =
        |name: &&str| ListOffsetsTopic { name: (*name).into(), partitions: (0..3).map(partition).collect() };
    let make = |_: &mut Random, _: &Side| ListOffsetsRequest {
        replica_id: -1,
        isolation_level: 0,
        topics: topics::NAMES.iter().map(topic).collect(),
        timeout_ms: 30_000,
    };
    lockstep.compare(random, Effect::Writes, make, tidy_listed);
}

/// Returns data for one topic. If a partition is in a request twice, Apache Kafka drops its first records.
fn produced(random: &mut Random, side: &Side) -> Vec<TopicProduceData> {
    let name = topics::name(random);
    let mut partition_data: Vec<_> = (0..random.choose(&[1, 1, 2]))
        .map(|_| PartitionProduceData {
            index: partition(random),
            records: record_set(random).map(Records::Bytes),
        })
        .collect();
    partition_data.sort_by_key(|data| data.index);
    partition_data.dedup_by_key(|data| data.index);
    // With null records, Apache Kafka also drops the other partitions.
    if let Some(null) = partition_data.iter().position(|data| data.records.is_none()) {
        partition_data = vec![partition_data.swap_remove(null)];
    }
    vec![TopicProduceData { name: name.into(), topic_id: side.topic_id(name), partition_data }]
}

fn record_set(random: &mut Random) -> Option<Bytes> {
    match random.below(40) {
        0 => None,
        1 => Some(Bytes::new()),
        2 => Some([batch(random), batch(random)].concat().into()),
        3 => Some(batch(random).slice(..random.choose(&[1, 12, 17, 60, 61]))),
        4..=8 => Some(broken(random)),
        _ => Some(batch(random)),
    }
}

fn batch(random: &mut Random) -> Bytes {
    let compressions = [
        Compression::None,
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ];
    let mut builder = BatchBuilder::default().compression(random.choose(&compressions));
    if random.percent(30) {
        let (id, epoch) = (random.choose(PRODUCERS), random.mostly(&[0], &[1, 2, -1]));
        let sequence = random.mostly(&[0, 1, 2, 3, 4, 5, 6], &[-1, i32::MAX]);
        builder = builder.producer(ProducerId(id), ProducerEpoch(epoch), sequence);
    }
    let records = random.mostly(&[1, 1, 2, 3], &[0, 20]);
    for number in 0..records {
        let timestamp =
            Timestamp(random.mostly(&[*START_MS + random.clone().between(0, SPAN_MS)], &[-1, -2, *START_MS]));
        let key = format!("key {}", random.below(4));
        let value = format!("value {number}").repeat(random.choose(&[0, 1, 20]));
        let header = ("header", random.percent(50).then_some(&b"h"[..]));
        builder.push(NewRecord {
            timestamp,
            key: random.percent(70).then_some(key.as_bytes()),
            value: random.percent(80).then_some(value.as_bytes()),
            headers: if random.percent(20) { std::slice::from_ref(&header) } else { &[] },
        });
    }
    builder.build().into_bytes()
}

/// Returns a batch with one corrupted byte. The CRC is usually recomputed.
fn broken(random: &mut Random) -> Bytes {
    let mut bytes = batch(random).to_vec();
    let at = random.choose(BROKEN_BYTES).min(bytes.len() - 1);
    bytes[at] = bytes[at].wrapping_add(random.choose(&[1, 2, 4, 8, 16, 32, 128, 255]));
    if random.percent(70) {
        let crc = milena_protocol::records::crc_of(&bytes);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    }
    bytes.into()
}

/// Fetches once, without a session.
pub(crate) fn fetch(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, side: &Side| FetchRequest {
        max_wait_ms: 0,
        min_bytes: random.mostly(&[0, 1, 1000], &[-1, i32::MAX, i32::MIN]),
        max_bytes: random.mostly(&[i32::MAX, 1 << 20], &[0, 1, 200, -1, i32::MIN]),
        isolation_level: random.mostly(&[0, 1], &[2, -1]),
        session_epoch: random.mostly(&[-1], &[0, 1]),
        session_id: random.mostly(&[0], &[77]),
        topics: random.several(2, |random| {
            let name = topics::name(random);
            let partitions = random.several(3, fetched);
            FetchTopic { topic: name.into(), topic_id: side.topic_id(name), partitions }
        }),
        ..FetchRequest::default()
    };
    lockstep.compare(random, Effect::Reads, make, tidy_fetched);
}

/// Sorts a fetch response and converts its records to text.
pub(crate) fn tidy_fetched(side: &Side, response: &mut FetchResponse) {
    // Session ids are random.
    response.session_id = response.session_id.signum().abs();
    response
        .responses
        .sort_by_cached_key(|topic| (topic.topic.clone(), side.common_name(&topic.topic_id.to_string())));
    // In a session, changed partitions move to the end, so a topic can appear several times.
    response.responses.dedup_by(|later, topic| {
        let is_same = (&later.topic, later.topic_id) == (&topic.topic, topic.topic_id);
        if is_same {
            topic.partitions.append(&mut later.partitions);
        }
        is_same
    });
    for topic in &mut response.responses {
        topic.partitions.sort_by_key(|partition| (partition.partition_index, partition.error_code));
        for partition in &mut topic.partitions {
            partition.records = partition.records.take().map(|records| described(records).into());
            // Apache Kafka also lists transactions that begin after the last record of the response.
            let end = partition.last_stable_offset;
            if let Some(aborted) = &mut partition.aborted_transactions {
                aborted.retain(|transaction| transaction.first_offset < end);
                // Apache Kafka orders them by their end offsets.
                aborted.sort_by_key(|transaction| transaction.first_offset);
            }
            // Apache Kafka returns null if no batch fits.
            let has_none = partition.aborted_transactions.as_ref().is_some_and(Vec::is_empty);
            partition.aborted_transactions.take_if(|_| has_none && partition.error_code == 0);
        }
    }
}

pub(crate) fn fetched(random: &mut Random) -> FetchPartition {
    FetchPartition {
        partition: partition(random),
        current_leader_epoch: random.mostly(&[-1, 0], &[1, i32::MAX, -2]),
        fetch_offset: offset(random),
        last_fetched_epoch: random.mostly(&[-1], &[0, 1, -2]),
        partition_max_bytes: random.mostly(&[1 << 20, 300], &[0, 1, -1, i32::MAX, i32::MIN]),
        ..FetchPartition::default()
    }
}

/// Formats the complete batches as text: headers and decompressed records. A truncated last batch is ignored.
fn described(records: Records) -> Bytes {
    let mut text = String::new();
    for batch in batches(records.into_bytes().unwrap()).map_while(Result::ok) {
        let mut header = *batch.header();
        (header.crc, header.batch_length) = (0, 0);
        text.push_str(&format!("{header:?}"));
        for record in batch.records().unwrap() {
            text.push_str(&format!("{record:?}"));
        }
    }
    text.into()
}

/// Deletes records at the start of partitions.
pub(crate) fn delete(lockstep: &mut Lockstep, random: &mut Random) {
    let topic = |random: &mut Random, name: &str| DeleteRecordsTopic {
        name: name.into(),
        // If a partition is in the request twice, Apache Kafka uses only the last offset.
        partitions: partitions(random)
            .into_iter()
            .map(|partition_index| {
                let offset = random.mostly(&[0, 1, 2, 5], &[-1, -2, i64::MAX, i64::MIN]);
                DeleteRecordsPartition { partition_index, offset }
            })
            .collect(),
    };
    let make = |random: &mut Random, _: &Side| DeleteRecordsRequest {
        topics: topics::names(random).into_iter().map(|name| topic(random, name)).collect(),
        timeout_ms: 30_000,
    };
    lockstep.compare(random, Effect::Writes, make, |_, response| {
        response.topics.sort_by(|a, b| a.name.cmp(&b.name));
        for topic in &mut response.topics {
            topic.partitions.sort_by_key(|partition| partition.partition_index);
        }
    });
}

/// Looks offsets up by time and by special timestamps.
pub(crate) fn list_offsets(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| ListOffsetsRequest {
        replica_id: -1,
        isolation_level: random.mostly(&[0, 1], &[2, -1]),
        topics: topics::names(random).into_iter().map(|name| listed(random, name)).collect(),
        timeout_ms: 30_000,
    };
    lockstep.compare(random, Effect::Reads, make, tidy_listed);
}

fn tidy_listed(_: &Side, response: &mut ListOffsetsResponse) {
    response.topics.sort_by(|a, b| a.name.cmp(&b.name));
    for topic in &mut response.topics {
        topic.partitions.sort_by_key(|partition| (partition.partition_index, partition.error_code));
    }
}

fn listed(random: &mut Random, name: &str) -> ListOffsetsTopic {
    let mut indexes = partitions(random);
    if random.percent(5) {
        indexes.push(indexes[0]);
    }
    let partition = |partition_index: i32| ListOffsetsPartition {
        partition_index,
        current_leader_epoch: random.mostly(&[-1, 0], &[1, 7, -2]),
        timestamp: match random.below(3) {
            0 => random.mostly(&[-1, -2, -3, -4, -5], &[-6, -7, i64::MIN, i64::MAX]),
            _ => random.mostly(&[*START_MS + random.clone().between(-1, SPAN_MS)], &[0]),
        },
    };
    ListOffsetsTopic { name: name.into(), partitions: indexes.into_iter().map(partition).collect() }
}

/// Looks up the end offsets of leader epochs.
pub(crate) fn epochs(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| OffsetForLeaderEpochRequest {
        replica_id: random.mostly(&[-1], &[-2]),
        topics: random.several(2, |random| OffsetForLeaderTopic {
            topic: topics::name(random).into(),
            partitions: random.several(3, |random| OffsetForLeaderPartition {
                partition: partition(random),
                current_leader_epoch: random.mostly(&[-1, 0], &[1, -2, i32::MAX]),
                leader_epoch: random.mostly(&[0], &[-2, -1, 1, i32::MAX]),
            }),
        }),
    };
    lockstep.compare(random, Effect::Reads, make, |_, response| {
        response.topics.sort_by(|a, b| a.topic.cmp(&b.topic));
        for topic in &mut response.topics {
            topic.partitions.sort_by_key(|partition| (partition.partition, partition.error_code));
        }
    });
}

/// Requests a producer id.
pub(crate) fn init_producer(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| InitProducerIdRequest {
        transactional_id: random.percent(10).then(|| "".into()),
        transaction_timeout_ms: random.mostly(&[60_000], &[0, -1, i32::MAX, i32::MIN]),
        producer_id: random.mostly(&[-1], &[0, 5, -2, i64::MAX]),
        producer_epoch: random.mostly(&[-1], &[0, 3, -2, i16::MAX]),
        ..InitProducerIdRequest::default()
    };
    lockstep.compare(random, Effect::Writes, make, |_, _| {});
}

/// Describes the producers of partitions.
pub(crate) fn describe_producers(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| DescribeProducersRequest {
        topics: random.several(2, |random| TopicRequest {
            name: topics::name(random).into(),
            partition_indexes: random.several(3, partition),
        }),
    };
    lockstep.compare(random, Effect::Reads, make, tidy_producers);
}

pub(crate) fn tidy_producers(_: &Side, response: &mut DescribeProducersResponse) {
    response.topics.sort_by(|a, b| a.name.cmp(&b.name));
    for topic in &mut response.topics {
        topic.partitions.sort_by_key(|partition| partition.partition_index);
        // Milena returns a duplicate entry only once.
        topic.partitions.dedup_by_key(|partition| partition.partition_index);
        for partition in &mut topic.partitions {
            partition.active_producers.sort_by_key(|producer| producer.producer_id);
        }
    }
}
