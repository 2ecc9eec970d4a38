//! A producer fills a small file system that holds the log directory. No acknowledged record is lost, and the broker resumes when
//! space is available.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use bytes::Bytes;
use milena_protocol::messages::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResult};
use milena_protocol::messages::fetch::FetchRequest;
use milena_protocol::records::batches;
use milena_protocol::{ErrorCode, Timestamp};
use milena_tests::{Exchange as _, Flavor, SmallDisk, TestBroker, dump, eventually, frame, request};
use tempfile::TempDir;

use crate::TIMEOUT;

const TOPIC: &str = "ledger";
const DISK_BYTES: u64 = 16 << 20;
/// Size of a file that occupies disk space at first and is deleted later.
const BALLAST_BYTES: usize = 6 << 20;
const RECORD_BYTES: usize = 300_000;

fn create_topic(broker: &TestBroker) {
    let request = request::create_topics([request::topic(TOPIC, 1, 1, &[])], 30_000);
    let response = frame::connect(&broker.bootstrap()).unwrap().call(6, &request);
    assert_eq!(response.topics[0].error_code, 0);
}

/// Produces a record that contains `number`. Returns its offset or the error.
fn produce(broker: &TestBroker, number: i64) -> Result<i64, ErrorCode> {
    let mut value = number.to_string().into_bytes();
    value.resize(RECORD_BYTES, b' ');
    let request = request::produce((TOPIC, 0), -1, request::batch(Timestamp(1_700_000_000_000), &value));
    let partition = frame::connect(&broker.bootstrap()).unwrap().produce(9, &request);
    match ErrorCode::from(partition.error_code) {
        ErrorCode::None => Ok(partition.base_offset),
        code => Err(code),
    }
}

/// Returns the numbers of all records in offset order.
fn read(broker: &TestBroker) -> Vec<i64> {
    read_from(broker, 0)
}

fn read_from(broker: &TestBroker, start: i64) -> Vec<i64> {
    let (mut numbers, mut stream) = (Vec::new(), frame::connect(&broker.bootstrap()).unwrap());
    loop {
        let request = FetchRequest {
            min_bytes: 1,
            ..request::fetch((TOPIC, 0), start + numbers.len() as i64, 1 << 20)
        };
        let data = stream.fetch(12, &request);
        assert_eq!(data.error_code, 0);
        let bytes: Bytes = data.records.unwrap().into_bytes().unwrap();
        if bytes.is_empty() {
            return numbers;
        }
        for batch in batches(bytes).map(Result::unwrap) {
            assert_eq!(batch.header().base_offset.0, start + numbers.len() as i64);
            let record = batch.records().unwrap().next().unwrap().unwrap();
            let number = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
            numbers.push(number.trim().parse().unwrap());
        }
    }
}

fn describe(broker: &TestBroker) -> DescribeLogDirsResult {
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    let request = DescribeLogDirsRequest { topics: None };
    stream.call(4, &request).results.remove(0)
}

fn is_offline(broker: &TestBroker) -> bool {
    let metrics = broker.metrics().unwrap();
    metrics.lines().any(|line| line == "milena_log_directory_offline 1")
}

/// Produces until the disk is full. Returns the acknowledged offsets and the final error.
fn fill(broker: &TestBroker) -> (Vec<i64>, ErrorCode) {
    let mut acknowledged = Vec::new();
    loop {
        match produce(broker, acknowledged.len() as i64) {
            Ok(offset) => {
                assert_eq!(offset, acknowledged.len() as i64);
                acknowledged.push(offset);
            }
            Err(code) => return (acknowledged, code),
        }
        assert!(acknowledged.len() < 100, "the disk never filled");
    }
}

/// Writes a file that fills the remaining disk space to the last byte.
fn fill_remaining_space(path: &Path) {
    let mut file = File::create(path).unwrap();
    for size in [1 << 16, 1] {
        while file.write_all(&vec![1; size]).is_ok() {}
    }
}

#[test]
fn full_disk_rejects_writes_until_space_is_freed_and_loses_nothing() {
    let disk = TempDir::with_prefix("milena-disk-").unwrap();
    let _mounted = SmallDisk::mount(disk.path(), DISK_BYTES);
    let ballast = disk.path().join("ballast");
    fs::write(&ballast, vec![1; BALLAST_BYTES]).unwrap();
    let dir = disk.path().join("data").display().to_string();
    let mut broker = TestBroker::start_with(Flavor::Milena, &[("log.dirs", &dir)]).unwrap();
    create_topic(&broker);
    let (mut acknowledged, error) = fill(&broker);
    assert_eq!(error, ErrorCode::KafkaStorageError);
    assert!(acknowledged.len() > 10);
    let line = broker.process().line_with("log directory goes offline", TIMEOUT);
    assert!(line.contains("00000000000000000000.log") && line.contains("os error 28"), "{line}");
    assert!(is_offline(&broker));
    assert_eq!(ErrorCode::from(describe(&broker).error_code), ErrorCode::KafkaStorageError);
    assert_eq!(read(&broker), acknowledged, "acknowledged records are served while the disk is full");

    fs::remove_file(&ballast).unwrap();
    let next = acknowledged.len() as i64;
    let offset = eventually("a successful append", TIMEOUT, || produce(&broker, next).ok());
    assert_eq!(offset, next);
    acknowledged.push(next);
    assert!(!is_offline(&broker));
    assert_eq!(describe(&broker).error_code, 0);
    broker.kill();
    broker.restart().unwrap();
    assert_eq!(read(&broker), acknowledged);
    broker.stop();
}

#[test]
fn lower_retention_frees_a_full_disk_and_the_active_segment_before_the_next_check() {
    let disk = TempDir::with_prefix("milena-disk-").unwrap();
    let _mounted = SmallDisk::mount(disk.path(), DISK_BYTES);
    let dir = disk.path().join("data");
    let settings = [("log.dirs", &*dir.display().to_string()), ("log.retention.ms", "-1")];
    let mut broker = TestBroker::start_with(Flavor::Milena, &settings).unwrap();
    create_topic(&broker);
    let await_space = |records: usize| {
        eventually("the space to be free", TIMEOUT, || {
            let files = fs::read_dir(dir.join("ledger-0")).unwrap().filter_map(|it| it.ok()?.metadata().ok());
            (files.map(|it| it.blocks() * 512).sum::<u64>() < ((records + 1) * RECORD_BYTES) as u64)
                .then_some(())
        });
    };
    let keep = |broker: &TestBroker, records: usize| {
        let lower = request::set_config(2, TOPIC, "retention.bytes", &(records * RECORD_BYTES).to_string());
        assert_eq!(frame::connect(&broker.bootstrap()).unwrap().call(1, &lower).responses[0].error_code, 0);
        await_space(records);
    };
    (0..10).for_each(|number| assert_eq!(produce(&broker, number), Ok(number)));
    keep(&broker, 3);
    broker.kill();
    broker.restart().unwrap();
    assert_eq!(read_from(&broker, 7), [7, 8, 9]);
    // A crash during a trim also leaves the log start inside the first segment.
    assert_eq!(produce(&broker, 10), Ok(10));
    frame::connect(&broker.bootstrap()).unwrap().call(2, &request::delete_records((TOPIC, 0), 8));
    broker.kill();
    broker.restart().unwrap();
    await_space(3);

    keep(&broker, 1_000);
    // The broker measures its disk once a second.
    let used = |broker: &TestBroker| {
        broker.page("/node").unwrap().split("usedBytes").nth(1).unwrap()[..10].to_owned()
    };
    let mut next = 11;
    loop {
        let before = used(&broker);
        let written = (next..next + 5).take_while(|number| produce(&broker, *number).is_ok()).count();
        next += written as i64;
        if written < 5 {
            break;
        }
        eventually("a measurement", TIMEOUT, || (used(&broker) != before).then_some(()));
    }
    keep(&broker, 2);
    assert_eq!(eventually("a successful append", TIMEOUT, || produce(&broker, next).ok()), next);
    assert_eq!(read_from(&broker, next - 2), [next - 2, next - 1, next]);
}

#[test]
fn kills_and_starts_without_any_room_lose_nothing() {
    let disk = TempDir::with_prefix("milena-disk-").unwrap();
    let _mounted = SmallDisk::mount(disk.path(), DISK_BYTES);
    let dir = disk.path().join("data");
    let log_dirs = dir.display().to_string();
    let mut broker = TestBroker::start_with(Flavor::Milena, &[("log.dirs", &log_dirs)]).unwrap();
    create_topic(&broker);
    let (acknowledged, _) = fill(&broker);
    broker.kill();
    let rest = disk.path().join("rest");
    for _ in 0..2 {
        fill_remaining_space(&rest);
        broker.launch().unwrap();
        eventually("a start or its failure", TIMEOUT, || {
            let lines = broker.process().lines();
            let is_started = lines.iter().any(|line| line.contains("broker started"));
            (is_started || broker.process().ended().is_some()).then_some(())
        });
        broker.kill();
    }
    fs::remove_file(&rest).unwrap();
    broker.restart().unwrap();
    assert_eq!(read(&broker), acknowledged);
    broker.stop();
    let files = dump::partitions(&dir).iter().flat_map(|dir| dump::dumpable(dir)).collect();
    assert_eq!(dump::complaint(files, &|_, _| false), None);
}

#[test]
fn one_log_that_cannot_be_opened_does_not_stop_the_start() {
    let mut broker = TestBroker::start_with(Flavor::Milena, &[]).unwrap();
    create_topic(&broker);
    produce(&broker, 0).unwrap();
    broker.stop();
    let dir = broker.data().join(format!("{TOPIC}-0"));
    let aside = broker.data().join("aside");
    fs::rename(&dir, &aside).unwrap();
    fs::write(&dir, "not a directory").unwrap();
    broker.restart().unwrap();
    broker.process().line_with("cannot open log, it stays offline", TIMEOUT);
    assert_eq!(produce(&broker, 1), Err(ErrorCode::KafkaStorageError));
    broker.stop();
    fs::remove_file(&dir).unwrap();
    fs::rename(&aside, &dir).unwrap();
    broker.restart().unwrap();
    // The metadata may still mark the replica as offline. The broker does not wait for its new report before it starts.
    let appended = eventually("the election of the replica", TIMEOUT, || {
        Some(produce(&broker, 1)).filter(|result| *result != Err(ErrorCode::NotLeaderOrFollower))
    });
    assert_eq!(appended, Ok(1));
    assert_eq!(read(&broker), [0, 1]);
}
