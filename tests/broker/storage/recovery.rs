//! Tests that log recovery preserves all records and aborted transactions.

use std::fs::{self, OpenOptions};
use std::process::Command;

use milena_protocol::records::batches;
use milena_protocol::{ProducerEpoch, ProducerId};
use milena_tests::transactional::{self, Producer};
use milena_tests::{Flavor, TestBroker, eventually, legacy, paths, request};

use super::{
    TIMESTAMP, TOPIC, batch, call, create_topic, fetch, fetch_bytes, offsets, produce, segment_file,
};
use crate::TIMEOUT;

const TRANSACTIONAL_ID: &str = "checkout";
/// The size of an entry of a `.txnindex` file.
const ABORTED_ENTRY_BYTES: u64 = 34;

fn start() -> TestBroker {
    let broker =
        TestBroker::start_with(Flavor::Milena, &[("transaction.state.log.num.partitions", "1")]).unwrap();
    create_topic(&broker, TOPIC, &[]);
    broker
}

fn init_producer(broker: &TestBroker) -> Producer {
    let find = request::find_coordinator(1, TRANSACTIONAL_ID);
    eventually("a producer id", TIMEOUT, || {
        call(broker, 3, &find);
        let response = call(broker, 4, &transactional::init(TRANSACTIONAL_ID, 600_000));
        let producer = (ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch));
        (response.error_code == 0).then_some(producer)
    })
}

/// Begins a transaction with one record, and returns its offset.
fn begin(broker: &TestBroker, producer: Producer) -> i64 {
    let request = transactional::produce(TRANSACTIONAL_ID, TOPIC, producer, 0);
    eventually("a new transaction", TIMEOUT, || {
        let response = call(broker, 12, &request).responses.remove(0).partition_responses.remove(0);
        (response.error_code == 0).then_some(response.base_offset)
    })
}

/// Writes a transaction of one record and waits for its marker. Returns the producer with its next epoch.
fn transact(broker: &TestBroker, producer: Producer, is_commit: bool) -> Producer {
    let offset = begin(broker, producer);
    let response = call(broker, 5, &transactional::end(TRANSACTIONAL_ID, producer, is_commit));
    assert_eq!(response.error_code, 0);
    eventually("a marker", TIMEOUT, || {
        (fetch(broker, TOPIC, 0).last_stable_offset == offset + 2).then_some(())
    });
    (ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch))
}

/// Returns the first offsets of the aborted transactions in a `read_committed` fetch.
fn aborted(broker: &TestBroker) -> Vec<i64> {
    let data = eventually("a fetch", TIMEOUT, || {
        let data =
            call(broker, 12, &transactional::read_committed(TOPIC)).responses.remove(0).partitions.remove(0);
        (data.error_code == 0).then_some(data)
    });
    data.aborted_transactions.unwrap_or_default().iter().map(|aborted| aborted.first_offset).collect()
}

#[test]
fn message_of_format_v1_and_later_batches_survive_an_unclean_stop() {
    let mut broker = start();
    let record = batch(TIMESTAMP, "key", b"format v2");
    for offset in 0..3 {
        assert_eq!(produce(&broker, TOPIC, &record), Ok(offset));
    }
    broker.kill();
    let segment = segment_file(&broker, "log");
    let written = batches(fs::read(&segment).unwrap().into());
    let mut entries: Vec<Vec<u8>> = written.map(|batch| batch.unwrap().into_bytes().to_vec()).collect();
    entries[1] = legacy::message_v1(1, TIMESTAMP, b"format v1");
    fs::write(&segment, entries.concat()).unwrap();

    broker.restart().unwrap();
    assert_eq!(fetch(&broker, TOPIC, 0).high_watermark, 3);
    for offset in [0_usize, 1, 2] {
        assert_eq!(fetch_bytes(&broker, TOPIC, offset as i64), entries[offset..].concat(), "offset {offset}");
    }
    assert_eq!(produce(&broker, TOPIC, &record), Ok(3));
}

#[test]
fn log_opens_after_delete_records_of_a_transaction_and_a_kill() {
    for is_next_transactional in [false, true] {
        let mut broker = start();
        let producer = transact(&broker, init_producer(&broker), true);
        let record = batch(TIMESTAMP, "key", b"value");
        let offset = if is_next_transactional {
            begin(&broker, producer)
        } else {
            produce(&broker, TOPIC, &record).unwrap()
        };
        assert_eq!(offset, 2);
        let deleted = call(&broker, 2, &request::delete_records((TOPIC, 0), offset));
        assert_eq!(deleted.topics[0].partitions[0].error_code, 0);
        broker.kill();

        broker.restart().unwrap();
        assert_eq!(fetch(&broker, TOPIC, 2).log_start_offset, 2);
        assert_eq!(offsets(&broker, TOPIC, 2), [2]);
        assert_eq!(produce(&broker, TOPIC, &record), Ok(3));
    }
}

#[test]
fn log_that_a_released_broker_left_offline_opens_with_its_records() {
    let mut broker = start();
    broker.stop();
    fs::remove_dir_all(broker.data()).unwrap();
    let archive = paths::repository().join("tests/released/279c010-offline.tar.xz");
    let unpacked =
        Command::new("python3").args(["-m", "tarfile", "-e"]).args([archive, broker.data()]).status();
    assert!(unpacked.unwrap().success());

    broker.restart_with(&[("allow.other.cluster.id", "true")]).unwrap();
    assert_eq!(fetch(&broker, TOPIC, 2).log_start_offset, 2);
    assert_eq!(offsets(&broker, TOPIC, 2), [2, 3, 4, 5]);
    assert_eq!(produce(&broker, TOPIC, &batch(TIMESTAMP, "key", b"value")), Ok(6));
}

#[test]
fn log_that_cannot_be_opened_leaves_a_clean_stop_clean_for_the_others() {
    let mut broker = start();
    create_topic(&broker, "blocked", &[]);
    let record = batch(TIMESTAMP, "key", b"value");
    produce(&broker, "blocked", &record).unwrap();
    broker.stop();
    let (log, original) = (broker.data().join("blocked-0"), broker.data().with_file_name("original"));
    fs::rename(&log, &original).unwrap();
    fs::write(&log, "not a directory").unwrap();
    broker.restart().unwrap();
    eventually("an accepted append", TIMEOUT, || produce(&broker, TOPIC, &record).ok());
    broker.stop();

    broker.restart().unwrap();
    let line = broker.process().line_with("logs opened", TIMEOUT);
    assert!(line.contains("clean=true") && line.contains("unopened=1"), "{line}");
    assert_eq!(offsets(&broker, TOPIC, 0), [0]);
    assert!(produce(&broker, "blocked", &record).is_err());
    broker.stop();
    fs::remove_file(&log).unwrap();
    fs::rename(&original, &log).unwrap();
    broker.restart().unwrap();
    assert_eq!(offsets(&broker, "blocked", 0), [0]);
}

#[test]
fn lost_entries_of_the_aborted_index_are_rebuilt_on_request() {
    let mut broker = start();
    let mut producer = init_producer(&broker);
    for is_commit in [false, true, false] {
        producer = transact(&broker, producer, is_commit);
    }
    assert_eq!(aborted(&broker), [0, 4]);
    let index = segment_file(&broker, "txnindex");

    broker.stop();
    OpenOptions::new().write(true).open(&index).unwrap().set_len(ABORTED_ENTRY_BYTES).unwrap();
    broker.restart_with(&[("log.txnindex.rebuild", "true")]).unwrap();
    assert_eq!(aborted(&broker), [0, 4], "after the file was truncated");

    broker.stop();
    fs::remove_file(&index).unwrap();
    broker.restart().unwrap();
    assert_eq!(aborted(&broker), [0, 4], "after the file was deleted");

    broker.stop();
    broker.restart_with(&[("log.txnindex.rebuild", "false")]).unwrap();
    assert_eq!(aborted(&broker), [0, 4], "the rebuilt index is stored");
}
