//! Recovery, retention and compaction keep every record, and stay within their limits.
//!
//! The tests use only the wire protocol, `/metrics` and files, so `MILENA_BROKER` can name any release.

use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use milena_protocol::messages::fetch::{FetchRequest, PartitionData};
use milena_protocol::messages::produce::ProduceRequest;
use milena_protocol::records::{BatchBuilder, NewRecord, batches};
use milena_protocol::{ErrorCode, Request, Timestamp};
use milena_tests::{Exchange as _, Flavor, SmallDisk, TestBroker, eventually, frame, request};
use tempfile::TempDir;

use crate::TIMEOUT;

mod recovery;
mod stalls;

const TOPIC: &str = "orders";
const TIMESTAMP: Timestamp = Timestamp(1_700_000_000_000);
const MIB: u64 = 1 << 20;
/// The resource type of a topic in IncrementalAlterConfigs.
const TOPIC_RESOURCE: i8 = 2;
/// The environment variable that sets the size, in MiB, of the segment to clean.
const SEGMENT_MIB: &str = "CLEANED_SEGMENT_MIB";

fn call<R: Request>(broker: &TestBroker, version: i16, request: &R) -> R::Response {
    frame::connect(&broker.bootstrap()).unwrap().call(version, request)
}

/// Creates a topic with one partition whose records do not expire.
fn create_topic(broker: &TestBroker, name: &'static str, configs: &[(&'static str, &'static str)]) {
    let configs = [configs, &[("retention.ms", "-1")]].concat();
    frame::connect(&broker.bootstrap()).unwrap().create_topic(name, 1, &configs);
    fetch(broker, name, 0);
}

/// A batch of one record.
fn batch(timestamp: Timestamp, key: &str, value: &[u8]) -> Bytes {
    let mut builder = BatchBuilder::default();
    builder.push(NewRecord {
        timestamp,
        key: Some(key.as_bytes()),
        value: Some(value),
        ..NewRecord::default()
    });
    builder.build().into_bytes()
}

fn produce_request(topic: &'static str, batch: &Bytes) -> ProduceRequest {
    request::produce((topic, 0), -1, batch.clone())
}

fn produce(broker: &TestBroker, topic: &'static str, batch: &Bytes) -> Result<i64, ErrorCode> {
    let request = produce_request(topic, batch);
    let response = call(broker, 9, &request).responses.remove(0).partition_responses.remove(0);
    if response.error_code == 0 { Ok(response.base_offset) } else { Err(response.error_code.into()) }
}

/// Fetches from `fetch_offset`, retrying until the partition is available.
fn fetch(broker: &TestBroker, topic: &'static str, fetch_offset: i64) -> PartitionData {
    let request = FetchRequest { max_bytes: 4 << 20, ..request::fetch((topic, 0), fetch_offset, 4 << 20) };
    eventually(&format!("a fetch of {topic} at offset {fetch_offset}"), TIMEOUT, || {
        let data = call(broker, 12, &request).responses.remove(0).partitions.remove(0);
        (data.error_code == 0).then_some(data)
    })
}

fn fetch_bytes(broker: &TestBroker, topic: &'static str, offset: i64) -> Bytes {
    fetch(broker, topic, offset).records.unwrap().into_bytes().unwrap()
}

/// Returns the base offsets of all batches from `next` on.
fn offsets(broker: &TestBroker, topic: &'static str, mut next: i64) -> Vec<i64> {
    let mut found = Vec::new();
    loop {
        let bytes = fetch_bytes(broker, topic, next);
        if bytes.is_empty() {
            return found;
        }
        for batch in batches(bytes).map(Result::unwrap) {
            found.push(batch.header().base_offset.0);
            next = batch.header().next_offset().0;
        }
    }
}

/// Returns the path of a file of the first segment of [`TOPIC`].
fn segment_file(broker: &TestBroker, extension: &str) -> PathBuf {
    broker.data().join(format!("{TOPIC}-0/00000000000000000000.{extension}"))
}

fn has_metric(broker: &TestBroker, sample: &str) -> bool {
    broker.metrics().unwrap().lines().any(|line| line == sample)
}

fn set_retention_ms(broker: &TestBroker, value: &str) {
    let request = request::set_config(TOPIC_RESOURCE, TOPIC, "retention.ms", value);
    assert_eq!(call(broker, 1, &request).responses[0].error_code, 0);
}

/// Returns the peak resident memory of a process since the last reset.
fn peak_resident_bytes(process_id: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process_id}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}

#[test]
fn sole_replica_on_a_full_disk_serves_reads_and_retention_frees_space() {
    let mount_point = TempDir::with_prefix("milena-disk-").unwrap();
    // The write-ahead log takes half of it.
    let disk = SmallDisk::mount(mount_point.path(), 32 * MIB);
    let log_dirs = mount_point.path().join("data").display().to_string();
    let settings = [("log.dirs", log_dirs.as_str()), ("log.retention.check.interval.ms", "100")];
    let mut broker = TestBroker::start_with(Flavor::Milena, &settings).unwrap();
    create_topic(&broker, TOPIC, &[("segment.bytes", "1048576"), ("file.delete.delay.ms", "0")]);
    let large = batch(TIMESTAMP, "key", &vec![b'x'; 300_000]);
    let acknowledged: Vec<_> = (0..200).map_while(|_| produce(&broker, TOPIC, &large).ok()).collect();
    // The rejected append has left some free space, which retention must not need.
    disk.fill();
    assert_eq!(produce(&broker, TOPIC, &large), Err(ErrorCode::KafkaStorageError));
    assert!(acknowledged.len() > 10, "{acknowledged:?}");
    assert_eq!(offsets(&broker, TOPIC, 0), acknowledged);
    let sample = r#"milena_replica_unavailable{topic="orders",partition="0",reason="directory_full"} 1"#;
    let was_named = has_metric(&broker, sample);

    // The metadata log is on the same disk. These changes need more than the rest of its last block, and so does a start.
    for days in 10_000..10_100_i64 {
        set_retention_ms(&broker, &(days * 86_400_000).to_string());
    }
    broker.kill();
    disk.fill();
    broker.restart().unwrap();
    assert_eq!(offsets(&broker, TOPIC, 0), acknowledged);

    // The start has freed the space of the write-ahead log.
    disk.fill();
    set_retention_ms(&broker, "3600000");
    let offset = eventually("an accepted append", TIMEOUT, || produce(&broker, TOPIC, &large).ok());
    assert_eq!(offset, acknowledged.len() as i64);
    assert!(fetch(&broker, TOPIC, offset + 1).log_start_offset > 0);
    assert!(was_named, "the metrics lacked {sample}");
    assert!(has_metric(&broker, "milena_unavailable_replicas 0"));
}

#[test]
fn memory_of_the_cleaner_does_not_grow_with_the_segment() {
    let segment_mib: u32 = std::env::var(SEGMENT_MIB).map_or(128, |value| value.parse().unwrap());
    let mut broker = TestBroker::start_with(Flavor::Milena, &[("log.cleaner.backoff.ms", "50")]).unwrap();
    let configs = [("cleanup.policy", "compact"), ("segment.bytes", "2147483647"), ("segment.ms", "3600000")];
    create_topic(&broker, TOPIC, &configs);
    let overwritten = batch(TIMESTAMP, "overwritten", &vec![b'x'; 1_048_400]);
    let mut retained = Vec::new();
    for number in 0..segment_mib {
        produce(&broker, TOPIC, &overwritten).unwrap();
        retained.push(produce(&broker, TOPIC, &batch(TIMESTAMP, &number.to_string(), b"kept")).unwrap());
    }
    retained.push(produce(&broker, TOPIC, &batch(TIMESTAMP, "overwritten", b"kept")).unwrap());

    let process_id = broker.process().id();
    // The value 5 resets the peak to the present resident memory.
    fs::write(format!("/proc/{process_id}/clear_refs"), "5").unwrap();
    let before = broker.process().resident_bytes();
    // A record beyond `segment.ms` rolls the segment, which the cleaner may then compact.
    retained
        .push(produce(&broker, TOPIC, &batch(Timestamp(TIMESTAMP.0 + 7_200_000), "later", b"kept")).unwrap());
    let segment = segment_file(&broker, "log");
    eventually("a compacted segment", TIMEOUT * segment_mib.div_ceil(128), || {
        (fs::metadata(&segment).ok()?.len() < MIB).then_some(())
    });
    let growth = peak_resident_bytes(process_id).saturating_sub(before);
    eprintln!("cleaning {segment_mib} MiB raised the resident memory by {} KiB", growth / 1024);
    assert!(growth <= 16 * MIB, "resident memory grew by {growth} bytes");
    assert_eq!(offsets(&broker, TOPIC, 0), retained);
}

#[test]
fn synced_topics_move_to_apache_kafka_and_back_after_clean_stops() {
    const ROUNDS: i64 = 20;
    let topics = ["first", "second", "third"];
    let mut broker = TestBroker::start_with(Flavor::Milena, &[]).unwrap();
    for topic in topics {
        create_topic(&broker, topic, &[("flush.messages", "1")]);
    }
    // One request for all topics lets their appends share a sync.
    let record = batch(TIMESTAMP, "key", b"value");
    let topic_data =
        topics.into_iter().flat_map(|topic| produce_request(topic, &record).topic_data).collect();
    let request = ProduceRequest { topic_data, ..produce_request(TOPIC, &record) };
    for (next, end) in [(Flavor::Kafka, ROUNDS), (Flavor::Milena, 2 * ROUNDS)] {
        for _ in 0..ROUNDS {
            let responses = call(&broker, 9, &request).responses;
            assert!(responses.iter().all(|it| it.partition_responses[0].error_code == 0), "{responses:?}");
        }
        broker.stop();
        broker.restart_as(next).unwrap();
        for topic in topics {
            assert_eq!(offsets(&broker, topic, 0), Vec::from_iter(0..end), "{topic} in {next:?}");
        }
    }
}
