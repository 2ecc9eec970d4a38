//! Kills the broker during produce. Acknowledged records must be stored once and in order, and a partial write is truncated.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::process::Command;

use milena_tests::{Flavor, Process, TestBroker, dump, eventually, java, paths};

use crate::TIMEOUT;

pub(crate) const TOPIC: &str = "ledger";
pub(crate) const PARTITIONS: usize = 3;
const RECORDS: usize = 30_000;
/// The broker is killed when the number of acknowledged records reaches each of these values.
const KILLED_AT: [usize; 3] = [2_000, 9_000, 17_000];

/// A small segment size, so that segments roll during the tests.
const SETTINGS: &[(&str, &str)] = &[("log.segment.bytes", "1048576")];

/// Maps partition and offset to the record number, as printed by the client.
pub(crate) type RecordNumbers = BTreeMap<(usize, u64), usize>;

#[test]
fn acknowledged_records_outlive_kills_once_and_in_order() {
    let mut broker = TestBroker::start_with(Flavor::from_env(), SETTINGS).unwrap();
    let mut writer = Process::start_held(franz(&broker, &["write", &RECORDS.to_string()])).unwrap();
    for acknowledged in KILLED_AT {
        eventually("enough acknowledged records", TIMEOUT, || {
            assert!(writer.ended().is_none(), "the writer ended early:\n{}", writer.lines().join("\n"));
            (writer.lines().len() >= acknowledged).then_some(())
        });
        broker.kill();
        broker.restart().unwrap();
    }
    writer.release();
    let status = eventually("the writer to exit", TIMEOUT, || writer.ended());
    assert!(status.success(), "{:?}", writer.lines().last());

    let acknowledged = parse(&writer.lines().join("\n"));
    assert_eq!(acknowledged.len(), RECORDS, "an offset was assigned twice");
    let stored = read(&broker);
    assert_eq!(stored, acknowledged, "the stored records must equal the acknowledged records");
    assert_in_order(&stored);
    broker.kill();
    dump::assert_readable(&broker);
    broker.restart().unwrap();
    assert_eq!(read(&broker), stored, "indexes that were rebuilt lead to the same records");
    broker.stop();
    dump::assert_readable(&broker);
}

#[test]
fn partial_write_is_truncated_and_overwritten() {
    let mut broker = TestBroker::start_with(Flavor::from_env(), SETTINGS).unwrap();
    let first = write(&broker, 3_000);
    broker.kill();
    for partition in dump::partitions(&broker.data()) {
        append_partial_batch(&dump::active_segment(&partition));
    }
    broker.restart().unwrap();
    assert_eq!(read(&broker), first, "nothing acknowledged is lost");
    let second = write(&broker, 3_000);
    assert!(second.keys().all(|key| !first.contains_key(key)), "an offset was assigned twice");
    assert_eq!(read(&broker), first.into_iter().chain(second).collect());
    broker.kill();
    dump::assert_readable(&broker);
}

#[test]
fn clean_shutdown_leaves_files_that_kafka_can_read() {
    let mut broker = TestBroker::start_with(Flavor::from_env(), SETTINGS).unwrap();
    let written = write(&broker, 20_000);
    broker.stop();
    for index in 0..PARTITIONS {
        let partition = broker.data().join(format!("{TOPIC}-{index}"));
        assert!(
            !dump::active_segment(&partition).ends_with("00000000000000000000.log"),
            "no segment was rolled"
        );
    }
    dump::assert_readable(&broker);
    broker.restart().unwrap();
    assert_eq!(read(&broker), written);
}

/// Appends the start of a batch to simulate an interrupted write.
fn append_partial_batch(segment: &Path) {
    let bytes = fs::read(segment).unwrap();
    let Some(batch) = bytes.get(..bytes.len().min(80)).filter(|batch| !batch.is_empty()) else { return };
    OpenOptions::new().append(true).open(segment).unwrap().write_all(&batch[..batch.len() - 1]).unwrap();
}

fn assert_in_order(stored: &RecordNumbers) {
    for partition in 0..PARTITIONS {
        let numbers: Vec<_> =
            stored.range((partition, 0)..(partition + 1, 0)).map(|(_, number)| *number).collect();
        let expected: Vec<_> = (partition..RECORDS).step_by(PARTITIONS).collect();
        assert_eq!(numbers, expected, "partition {partition}");
    }
}

pub(crate) fn write(broker: &TestBroker, count: usize) -> RecordNumbers {
    parse(&java::run(franz(broker, &["write", &count.to_string()]), "").unwrap())
}

pub(crate) fn read(broker: &TestBroker) -> RecordNumbers {
    parse(&java::run(franz(broker, &["read"]), "").unwrap())
}

fn franz(broker: &TestBroker, arguments: &[&str]) -> Command {
    let mut command = Command::new(paths::cache().join("clients/franz"));
    command.args([&broker.bootstrap(), TOPIC]).args(arguments);
    command
}

fn parse(lines: &str) -> RecordNumbers {
    let mut written = RecordNumbers::new();
    for line in lines.lines() {
        let fields: Vec<_> =
            line.split(' ').map(|field| field.parse().unwrap_or_else(|_| panic!("{line}"))).collect();
        let [partition, offset, number] = fields[..] else { panic!("{line}") };
        let before = written.insert((partition, offset as u64), number);
        assert_eq!(before, None, "{line} twice");
    }
    written
}
