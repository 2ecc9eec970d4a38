//! Tests the size and timing of fetch responses. Also runs against Apache Kafka (`MILENA_TEST_BROKER=kafka`).

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use milena_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use milena_protocol::records::{BatchBuilder, NewRecord, RecordBatch};
use milena_protocol::{ErrorCode, Records, Timestamp, frames};
use milena_tests::{Exchange as _, Flavor, TestBroker, eventually, frame, request};

use crate::TIMEOUT;

const TOPIC: &str = "t";
const VERSION: i16 = 11;
const PARTITIONS: i32 = 3;
const UNKNOWN: i32 = 99;
/// How long to wait to confirm that a fetch is still pending.
const SILENCE: Duration = Duration::from_millis(300);

/// Connects, creates the topic, and waits until the broker leads its partitions.
fn connect(broker: &TestBroker) -> TcpStream {
    let mut client = frame::connect(&broker.bootstrap()).unwrap();
    client.create_topic(TOPIC, PARTITIONS, &[]);
    eventually("leaders", TIMEOUT, || {
        let response = client.call(VERSION, &mk_fetch(&[0, 1, 2], 0));
        response.responses[0].partitions.iter().all(|partition| partition.error_code == 0).then_some(())
    });
    client
}

fn produce(client: &mut TcpStream, partition: i32, batch: &RecordBatch) {
    let request = request::produce((TOPIC, partition), -1, batch.bytes().clone());
    assert_eq!(client.produce(9, &request).error_code, 0);
}

/// A fetch that was sent on a separate connection and has no response yet.
struct PendingFetch(TcpStream);

impl PendingFetch {
    fn new(broker: &TestBroker, request: &FetchRequest) -> Self {
        let mut stream = frame::connect(&broker.bootstrap()).unwrap();
        stream.write_all(&frame::request_bytes(1, VERSION, request)).unwrap();
        Self(stream)
    }

    /// Asserts that no response arrives for a while.
    fn assert_waits(&mut self) {
        self.0.set_read_timeout(Some(SILENCE)).unwrap();
        let error = self.0.read(&mut [0]).expect_err("the fetch must wait");
        assert!(matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut));
    }

    fn response(&mut self) -> FetchResponse {
        self.0.set_read_timeout(Some(TIMEOUT)).unwrap();
        frames::decode_response::<FetchRequest>(frame::read_frame(&mut self.0).unwrap(), VERSION).unwrap()
    }
}

fn mk_fetch(partitions: &[i32], max_wait_ms: i32) -> FetchRequest {
    let fetch_partition = |partition: &i32| FetchPartition {
        partition: *partition,
        partition_max_bytes: 1 << 20,
        ..FetchPartition::default()
    };
    let topic = FetchTopic {
        topic: TOPIC.into(),
        partitions: partitions.iter().map(fetch_partition).collect(),
        ..FetchTopic::default()
    };
    FetchRequest {
        max_wait_ms,
        min_bytes: 1,
        max_bytes: 1 << 20,
        session_epoch: -1,
        topics: vec![topic],
        ..FetchRequest::default()
    }
}

fn mk_batch(value_bytes: usize) -> RecordBatch {
    let mut builder = BatchBuilder::default();
    let value = vec![b'v'; value_bytes];
    builder.push(NewRecord {
        timestamp: Timestamp(1_700_000_000_000),
        value: Some(&value),
        ..NewRecord::default()
    });
    builder.build()
}

/// Returns the index, error and record bytes of each partition, sorted by index.
fn summarize(response: &FetchResponse) -> Vec<(i32, ErrorCode, usize)> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    let mut summary: Vec<_> = partitions
        .map(|partition| {
            let bytes = partition.records.as_ref().map_or(0, Records::len);
            (partition.partition_index, ErrorCode::from(partition.error_code), bytes)
        })
        .collect();
    summary.sort_unstable_by_key(|(partition, ..)| *partition);
    summary
}

const NONE: ErrorCode = ErrorCode::None;

#[test]
fn fetch_waits_for_its_bytes_over_all_partitions() {
    let broker = TestBroker::start().unwrap();
    let mut client = connect(&broker);
    let batch = mk_batch(1_000);
    let size = batch.size_bytes();
    let min_bytes = i32::try_from(2 * size).unwrap();
    let mut pending = PendingFetch::new(&broker, &FetchRequest { min_bytes, ..mk_fetch(&[0, 1, 2], 60_000) });
    produce(&mut client, 0, &batch);
    pending.assert_waits();
    produce(&mut client, 2, &batch);
    assert_eq!(summarize(&pending.response()), [(0, NONE, size), (1, NONE, 0), (2, NONE, size)]);

    let mut pending =
        PendingFetch::new(&broker, &FetchRequest { min_bytes: min_bytes + 1, ..mk_fetch(&[0, 2], 10_000) });
    pending.assert_waits();
    assert_eq!(
        summarize(&pending.response()),
        [(0, NONE, size), (2, NONE, size)],
        "the available records are returned at the timeout"
    );
    let bytes = i32::try_from(size).unwrap();
    let request = FetchRequest { min_bytes: i32::MAX, max_bytes: bytes, ..mk_fetch(&[0, 2], 60_000) };
    let response = client.call(VERSION, &request);
    assert_eq!(summarize(&response), [(0, NONE, size), (2, NONE, 0)], "min_bytes is capped");
}

#[test]
fn errors_complete_a_fetch_at_once_except_for_unknown_partitions() {
    let broker = TestBroker::start().unwrap();
    let mut client = connect(&broker);
    let at_once = |client: &mut TcpStream, request: &FetchRequest| {
        let started = Instant::now();
        let response = client.call(VERSION, request);
        assert!(started.elapsed() < Duration::from_secs(20), "{:?}", started.elapsed());
        summarize(&response)
    };
    let unknown = (UNKNOWN, ErrorCode::UnknownTopicOrPartition, 0);
    assert_eq!(at_once(&mut client, &mk_fetch(&[UNKNOWN], 30_000)), [unknown]);
    let mut request = mk_fetch(&[0, 1], 30_000);
    request.topics[0].partitions[1].fetch_offset = 5;
    let out_of_range = (1, ErrorCode::OffsetOutOfRange, 0);
    assert_eq!(at_once(&mut client, &request), [(0, NONE, 0), out_of_range]);
    request.topics[0].partitions[1] =
        FetchPartition { partition: 1, current_leader_epoch: 9, ..Default::default() };
    let ahead = (1, ErrorCode::UnknownLeaderEpoch, 0);
    assert_eq!(at_once(&mut client, &request), [(0, NONE, 0), ahead]);
    assert_eq!(at_once(&mut client, &mk_fetch(&[0, UNKNOWN], 0)), [(0, NONE, 0), unknown]);

    let mut pending = PendingFetch::new(&broker, &mk_fetch(&[0, UNKNOWN], 60_000));
    pending.assert_waits();
    let batch = mk_batch(10);
    produce(&mut client, 0, &batch);
    assert_eq!(summarize(&pending.response()), [(0, NONE, batch.size_bytes()), unknown]);
}

#[test]
fn sizes_are_bounded_but_for_the_first_batch() {
    let broker = TestBroker::start_with(Flavor::from_env(), &[("fetch.max.bytes", "5000")]).unwrap();
    let mut client = connect(&broker);
    let batch = mk_batch(2_000);
    let size = batch.size_bytes();
    for partition in 0..PARTITIONS {
        (0..4).for_each(|_| produce(&mut client, partition, &batch));
    }
    let whole = |bytes: usize| bytes / size * size;
    let mut bytes_of = |request: &FetchRequest| -> Vec<usize> {
        // Apache Kafka may truncate the last batch, and readers ignore a partial batch.
        summarize(&client.call(VERSION, request)).into_iter().map(|(_, _, bytes)| whole(bytes)).collect()
    };
    assert_eq!(bytes_of(&mk_fetch(&[0, 1, 2], 0)), [whole(5_000), 0, 0], "fetch.max.bytes applies");
    let mut request = mk_fetch(&[0, 1, 2], 0);
    for partition in &mut request.topics[0].partitions {
        partition.partition_max_bytes = i32::try_from(size).unwrap();
    }
    assert_eq!(bytes_of(&request), [size, size, 0]);
    for partition in &mut request.topics[0].partitions {
        partition.partition_max_bytes = 1;
    }
    assert_eq!(bytes_of(&request), [size, 0, 0]);
    assert_eq!(bytes_of(&FetchRequest { max_bytes: 1, ..mk_fetch(&[0, 1], 0) }), [size, 0]);
    assert_eq!(bytes_of(&FetchRequest { max_bytes: 0, ..mk_fetch(&[0, 1], 0) }), [size, 0]);
}
