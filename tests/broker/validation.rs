//! Tests how topic configs affect a produced batch: recompression, new timestamps, or a rejection that identifies the invalid
//! records. Also runs against Apache Kafka (`MILENA_TEST_BROKER=kafka`).

use std::net::TcpStream;

use bytes::Bytes;
use milena_protocol::messages::fetch::FetchRequest;
use milena_protocol::messages::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, TopicProduceData,
};
use milena_protocol::records::{BatchBuilder, Compression, NewRecord, Record, RecordBatch, batches};
use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId, Records, Timestamp};
use milena_tests::{Exchange as _, TestBroker, frame, now_ms, request};

const CODECS: [(&str, Compression); 5] = [
    ("uncompressed", Compression::None),
    ("gzip", Compression::Gzip),
    ("snappy", Compression::Snappy),
    ("lz4", Compression::Lz4),
    ("zstd", Compression::Zstd),
];
/// Byte positions of fields in a batch.
const MAGIC_AT: usize = 16;
const LAST_OFFSET_DELTA_AT: usize = 23;
const COUNT_AT: usize = 57;
const RECORDS_AT: usize = 61;

fn produce(
    client: &mut TcpStream,
    version: i16,
    topic: &str,
    records: impl Into<Bytes>,
) -> PartitionProduceResponse {
    client.produce_when_leader(version, &request::produce((topic, 0), 1, records.into()))
}

/// Returns the last batch of the topic.
fn stored(client: &mut TcpStream, topic: &str) -> RecordBatch {
    let request = FetchRequest { max_bytes: 1 << 20, ..request::fetch((topic, 0), 0, 1 << 20) };
    let partition = client.fetch(11, &request);
    let Some(Records::Bytes(records)) = partition.records else { panic!("no records") };
    batches(records).last().unwrap().unwrap()
}

/// Builds a batch of an idempotent producer with three records. Their timestamps decrease by one second each.
fn mk_batch(codec: Compression, now_ms: i64) -> RecordBatch {
    let mut builder = BatchBuilder::default().compression(codec).producer(ProducerId(7), ProducerEpoch(3), 5);
    let headers = [("truck", Some(&b"17"[..])), ("empty", None)];
    for index in 0..3 {
        let timestamp = Timestamp(now_ms - 1_000 * index);
        let value = [b'v'; 300];
        builder.push(NewRecord { timestamp, key: Some(b"k"), value: Some(&value), headers: &headers });
    }
    builder.build()
}

fn records(batch: &RecordBatch) -> Vec<Record> {
    batch.records().unwrap().map(Result::unwrap).collect()
}

fn code(response: &PartitionProduceResponse) -> ErrorCode {
    ErrorCode::from(response.error_code)
}

#[test]
fn batches_are_stored_in_the_codec_of_the_topic() {
    let broker = TestBroker::start().unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    let now_ms = now_ms();
    for (name, target) in CODECS {
        let level = ("compression.gzip.level", "9");
        client.create_topic(name, 1, &[("compression.type", name), level, ("compression.zstd.level", "-5")]);
        for (offset, (_, source)) in (0..).step_by(3).zip(CODECS) {
            // Sequences continue from batch to batch.
            let batch = with_sequence(&mk_batch(source, now_ms), 5 + offset);
            let response = produce(&mut client, 9, name, batch.clone());
            assert_eq!(
                (code(&response), response.base_offset),
                (ErrorCode::None, i64::from(offset)),
                "{name}"
            );
            assert_eq!(response.log_append_time_ms, -1);
            let stored = stored(&mut client, name);
            stored.check_crc().unwrap();
            let header = stored.header();
            assert_eq!(header.attributes.0, target as i16, "{name} from {source:?}");
            assert_eq!(
                (header.producer_id.0, header.producer_epoch.0, header.base_sequence),
                (7, 3, 5 + offset)
            );
            assert_eq!((header.base_timestamp.0, header.max_timestamp.0), (now_ms, now_ms));
            let sent = RecordBatch::take(&mut batch.clone()).unwrap();
            let contents = |batch: &RecordBatch| -> Vec<_> {
                let content = |record: Record| (record.timestamp, record.key, record.value, record.headers);
                records(batch).into_iter().map(content).collect()
            };
            assert_eq!(contents(&stored), contents(&sent), "{name} from {source:?}");
        }
    }
}

fn with_sequence(batch: &RecordBatch, sequence: i32) -> Bytes {
    edited(batch, |bytes| bytes[53..57].copy_from_slice(&sequence.to_be_bytes()))
}

/// Returns the batch after `edit`, with a recomputed CRC.
fn edited(batch: &RecordBatch, edit: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut bytes = batch.bytes().to_vec();
    edit(&mut bytes);
    let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &bytes[21..]);
    bytes[17..21].copy_from_slice(&u32::try_from(crc).unwrap().to_be_bytes());
    bytes.into()
}

#[test]
fn append_time_replaces_the_producers() {
    let broker = TestBroker::start().unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    let before_ms = now_ms();
    for (name, codec) in [("kept", "producer"), ("recompressed", "lz4")] {
        // Timestamp limits do not apply with LogAppendTime.
        let limit = ("message.timestamp.before.max.ms", "10");
        client.create_topic(
            name,
            1,
            &[("message.timestamp.type", "LogAppendTime"), ("compression.type", codec), limit],
        );
        let response = produce(&mut client, 9, name, mk_batch(Compression::Zstd, 5_000_000).bytes().clone());
        assert_eq!(code(&response), ErrorCode::None);
        assert!(response.log_append_time_ms >= before_ms);
        let stored = stored(&mut client, name);
        stored.check_crc().unwrap();
        assert!(stored.header().attributes.is_log_append_time());
        assert_eq!(stored.header().base_timestamp.0, 5_000_000);
        assert_eq!(stored.header().max_timestamp.0, response.log_append_time_ms);
        assert!(records(&stored).iter().all(|record| record.timestamp.0 == response.log_append_time_ms));
    }
}

#[test]
fn records_with_timestamps_out_of_range_are_reported() {
    let broker = TestBroker::start().unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    let limits = [("message.timestamp.before.max.ms", "600000"), ("message.timestamp.after.max.ms", "60000")];
    client.create_topic("t", 1, &limits);
    let now_ms = now_ms();
    let offsets = [0, -900_000, -300_000, 300_000, 30_000];
    let mut builder = BatchBuilder::default();
    for offset in offsets {
        builder.push(NewRecord { timestamp: Timestamp(now_ms + offset), ..NewRecord::default() });
    }
    // A record without a timestamp is never out of range.
    builder.push(NewRecord { timestamp: Timestamp(-1), ..NewRecord::default() });
    let batch = builder.build();
    let response = produce(&mut client, 9, "t", batch.bytes().clone());
    assert_eq!(code(&response), ErrorCode::InvalidTimestamp);
    let named: Vec<i32> = response.record_errors.iter().map(|error| error.batch_index).collect();
    assert_eq!(named, [1, 3]);
    assert!(response.record_errors.iter().all(|error| error.batch_index_error_message.is_some()));
    assert!(response.error_message.is_some());
    assert_eq!((response.base_offset, response.log_append_time_ms, response.log_start_offset), (-1, -1, 0));
    let response = produce(&mut client, 7, "t", batch.bytes().clone());
    assert_eq!(code(&response), ErrorCode::InvalidTimestamp, "older versions get only the error code");
    let append_time_batch = BatchBuilder::default().log_append_time(Timestamp(now_ms));
    let mut append_time_batch = append_time_batch;
    append_time_batch.push(NewRecord { timestamp: Timestamp(-1), ..NewRecord::default() });
    let response = produce(&mut client, 9, "t", append_time_batch.build().bytes().clone());
    assert_eq!(code(&response), ErrorCode::None, "a log append time within the limits is accepted");
}

#[test]
fn records_without_key_are_named_where_the_topic_is_compacted() {
    let broker = TestBroker::start().unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    client.create_topic("t", 1, &[("cleanup.policy", "compact,delete"), ("compression.type", "gzip")]);
    let mut builder = BatchBuilder::default().compression(Compression::Snappy);
    for key in [None, Some(&b"k"[..]), None, Some(&b""[..])] {
        builder.push(NewRecord { timestamp: Timestamp(now_ms()), key, ..NewRecord::default() });
    }
    let response = produce(&mut client, 9, "t", builder.build().bytes().clone());
    assert_eq!(code(&response), ErrorCode::InvalidRecord);
    let named: Vec<i32> = response.record_errors.iter().map(|error| error.batch_index).collect();
    assert_eq!(named, [0, 2]);
}

#[test]
fn size_limit_applies_before_and_after_recompression() {
    let broker = TestBroker::start().unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    let limit = ("max.message.bytes", "5000");
    client.create_topic("kept", 1, &[limit]);
    client.create_topic("plain", 1, &[limit, ("compression.type", "uncompressed")]);
    client.create_topic("packed", 1, &[limit, ("compression.type", "gzip")]);
    let mk = |codec| {
        let mut builder = BatchBuilder::default().compression(codec);
        builder.push(NewRecord {
            timestamp: Timestamp(now_ms()),
            value: Some(&[0; 50_000]),
            ..NewRecord::default()
        });
        builder.build().bytes().clone()
    };
    let mut outcome = |topic, codec| code(&produce(&mut client, 9, topic, mk(codec)));
    assert_eq!(outcome("kept", Compression::Zstd), ErrorCode::None);
    assert_eq!(outcome("plain", Compression::Zstd), ErrorCode::MessageTooLarge);
    assert_eq!(outcome("packed", Compression::Zstd), ErrorCode::None);
    assert_eq!(outcome("packed", Compression::None), ErrorCode::MessageTooLarge, "before it is recompressed");
}

/// A rejection includes the log start offset only if the error was found while checking the records.
#[test]
fn rejections_have_the_same_fields_as_in_kafka() {
    let broker = TestBroker::start().unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    client.create_topic("t", 1, &[("max.message.bytes", "5000"), ("cleanup.policy", "compact")]);
    let batch = mk_batch(Compression::None, now_ms());
    assert_eq!(code(&produce(&mut client, 9, "t", batch.bytes().clone())), ErrorCode::None);
    let mut outcome = |bytes: Bytes| {
        let response = produce(&mut client, 9, "t", bytes);
        (code(&response), response.base_offset, response.log_append_time_ms, response.log_start_offset)
    };
    let mut large = BatchBuilder::default();
    large.push(NewRecord { key: Some(b"k"), value: Some(&[0; 6_000]), ..NewRecord::default() });
    assert_eq!(outcome(large.build().bytes().clone()), (ErrorCode::MessageTooLarge, -1, -1, -1));
    let mut unsealed = batch.bytes().to_vec();
    unsealed[20] ^= 1;
    assert_eq!(outcome(unsealed.into()), (ErrorCode::CorruptMessage, -1, -1, -1));
    let mut keyless = BatchBuilder::default();
    keyless.push(NewRecord { timestamp: Timestamp(now_ms()), ..NewRecord::default() });
    assert_eq!(outcome(keyless.build().bytes().clone()), (ErrorCode::InvalidRecord, -1, -1, 0));
    let gap = with_sequence(&batch, 50);
    assert_eq!(outcome(gap), (ErrorCode::OutOfOrderSequenceNumber, -1, -1, 0));
    let old = edited(&batch, |bytes| bytes[51..53].copy_from_slice(&1_i16.to_be_bytes()));
    assert_eq!(outcome(old), (ErrorCode::InvalidProducerEpoch, -1, -1, 0));
    assert_eq!(outcome(batch.bytes().clone()).1, 0, "a retry");
    let ahead = edited(&batch, |bytes| {
        bytes[51..53].copy_from_slice(&4_i16.to_be_bytes());
        bytes[53..57].copy_from_slice(&8_i32.to_be_bytes());
    });
    assert_eq!(outcome(ahead), (ErrorCode::OutOfOrderSequenceNumber, -1, -1, 0), "a new epoch begins at 0");
}

/// A request with invalid `acks` still gets specific errors for unknown partitions and for partitions without a complete batch.
/// Data that is not a batch at all fails the whole request.
#[test]
fn invalid_requests_get_the_same_partition_errors_as_in_kafka() {
    let broker = TestBroker::start().unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    client.create_topic("t", 1, &[]);
    let batch = mk_batch(Compression::None, now_ms());
    assert_eq!(code(&produce(&mut client, 9, "t", batch.bytes().clone())), ErrorCode::None);
    let mut codes = |acks, first: &Bytes, beyond: &Bytes| -> Vec<ErrorCode> {
        let data = |index, records: &Bytes| PartitionProduceData {
            index,
            records: Some(Records::Bytes(records.clone())),
        };
        let partition_data = vec![data(0, first), data(9, beyond)];
        let topic = TopicProduceData { name: "t".into(), partition_data, ..Default::default() };
        let request =
            ProduceRequest { acks, timeout_ms: 30_000, topic_data: vec![topic], ..Default::default() };
        let response = client.call(9, &request);
        let mut partitions: Vec<_> =
            response.responses.iter().flat_map(|topic| &topic.partition_responses).collect();
        partitions.sort_unstable_by_key(|partition| partition.index);
        partitions.into_iter().map(code).collect()
    };
    let unknown = ErrorCode::UnknownTopicOrPartition;
    let mut no_batch = batch.bytes().to_vec();
    no_batch[MAGIC_AT] = 4;
    let (batch, none, no_batch) = (batch.bytes(), &Bytes::new(), &no_batch.into());
    assert_eq!(codes(2, batch, batch), [ErrorCode::InvalidRequiredAcks, unknown]);
    assert_eq!(codes(2, none, batch), [ErrorCode::InvalidRecord, unknown]);
    assert_eq!(codes(1, batch, no_batch), [ErrorCode::CorruptMessage; 2]);
}

/// The order of the checks determines the error code.
#[test]
fn damaged_batches_are_rejected_as_in_kafka() {
    let broker = TestBroker::start().unwrap();
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    client.create_topic("t", 1, &[]);
    let mk = |codec, sequence| {
        let batch = mk_batch(codec, now_ms());
        RecordBatch::take(&mut with_sequence(&batch, sequence)).unwrap()
    };
    let plain = mk(Compression::None, 0);
    let mut outcome = |bytes: Bytes| code(&produce(&mut client, 9, "t", bytes));
    let miscounted = |bytes: &mut Vec<u8>| bytes[COUNT_AT + 3] = 9;
    let mut unsealed = plain.bytes().to_vec();
    miscounted(&mut unsealed);
    assert_eq!(outcome(unsealed.into()), ErrorCode::CorruptMessage, "the CRC comes before the counts");
    assert_eq!(outcome(edited(&plain, miscounted)), ErrorCode::InvalidRecord);
    let fewer = |bytes: &mut Vec<u8>| {
        bytes[COUNT_AT + 3] = 2;
        bytes[LAST_OFFSET_DELTA_AT + 3] = 1;
    };
    let more = |bytes: &mut Vec<u8>| {
        bytes[COUNT_AT + 3] = 4;
        bytes[LAST_OFFSET_DELTA_AT + 3] = 3;
    };
    for codec in [Compression::None, Compression::Gzip, Compression::Zstd] {
        let batch = mk(codec, 0);
        assert_eq!(outcome(edited(&batch, fewer)), ErrorCode::InvalidRecord, "{codec:?}");
        assert_eq!(outcome(edited(&batch, more)), ErrorCode::InvalidRecord, "{codec:?}");
    }
    let first_length = |bytes: &mut Vec<u8>| bytes[RECORDS_AT] ^= 0x7e;
    assert_eq!(outcome(edited(&plain, first_length)), ErrorCode::InvalidRecord);
    assert_eq!(outcome(Bytes::new()), ErrorCode::InvalidRecord);
    let old = edited(&plain, |bytes| bytes[16] = 1);
    assert_eq!(outcome(old), ErrorCode::InvalidRecord);
    let unknown = edited(&plain, |bytes| bytes[16] = 9);
    assert_eq!(outcome(unknown), ErrorCode::CorruptMessage);
    let two = [plain.bytes().clone(), plain.bytes().clone()].concat();
    assert_eq!(outcome(two.clone().into()), ErrorCode::InvalidRecord);
    let cut = Bytes::from(two).slice(..plain.size_bytes() + 70);
    assert_eq!(outcome(cut), ErrorCode::None, "a partial second batch is ignored");
}
