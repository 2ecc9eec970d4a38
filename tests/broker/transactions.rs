//! Tests transactions with raw request sequences that client libraries cannot be made to send.

use std::net::TcpStream;

use milena_protocol::messages::fetch::PartitionData;
use milena_protocol::messages::{ApiVersionsRequest, DescribeTransactionsRequest};
use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId, Timestamp};
use milena_tests::transactional::{self, Producer};
use milena_tests::{Exchange as _, Flavor, TestBroker, eventually, frame, request};

use crate::TIMEOUT;

mod offsets;

const TOPIC: &str = "transfers";
const ID: &str = "transfer";
const TIMEOUT_MS: i32 = 60_000;
/// The first Produce version that adds partitions to the transaction implicitly, and the version before it.
const NEW: i16 = 12;
const OLD: i16 = 11;

struct Client(TcpStream);

impl Client {
    /// Connects, creates a topic with one partition, and waits for the transaction coordinator.
    fn new(broker: &TestBroker) -> Self {
        let mut client = Self(frame::connect(&broker.bootstrap()).unwrap());
        client.0.create_topic(TOPIC, 1, &[]);
        client.await_coordinator();
        client
    }

    fn await_coordinator(&mut self) {
        let find = request::find_coordinator(1, ID);
        eventually("a coordinator", TIMEOUT, || (self.0.call(3, &find).error_code == 0).then_some(()));
    }

    fn init(&mut self, id: &'static str, transaction_timeout_ms: i32) -> Result<Producer, ErrorCode> {
        let response = self.0.call(4, &transactional::init(id, transaction_timeout_ms));
        let producer = (ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch));
        if response.error_code == 0 { Ok(producer) } else { Err(response.error_code.into()) }
    }

    /// Retries InitProducerId while a transaction is completing, as real clients do.
    fn producer(&mut self, id: &'static str) -> Producer {
        eventually("a producer", TIMEOUT, || self.init(id, TIMEOUT_MS).ok())
    }

    /// Produces one record and returns its offset.
    fn produce(&mut self, version: i16, producer: Producer, sequence: i32) -> Result<i64, ErrorCode> {
        let request = transactional::produce(ID, TOPIC, producer, sequence);
        let response = self.0.produce(version, &request);
        if response.error_code == 0 { Ok(response.base_offset) } else { Err(response.error_code.into()) }
    }

    fn end(&mut self, version: i16, producer: Producer, committed: bool) -> Result<Producer, ErrorCode> {
        let response = self.0.call(version, &transactional::end(ID, producer, committed));
        let next = (ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch));
        if response.error_code == 0 { Ok(next) } else { Err(response.error_code.into()) }
    }

    fn read(&mut self) -> PartitionData {
        self.0.call(12, &transactional::read_committed(TOPIC)).responses.remove(0).partitions.remove(0)
    }

    /// Waits until no transaction is open. Returns the first offsets of the aborted transactions.
    fn aborted(&mut self) -> Vec<i64> {
        let read = eventually("the end of every transaction", TIMEOUT, || {
            let read = self.read();
            (read.error_code == 0 && read.last_stable_offset == read.high_watermark).then_some(read)
        });
        read.aborted_transactions.unwrap_or_default().iter().map(|aborted| aborted.first_offset).collect()
    }

    fn state(&mut self, id: &'static str) -> (ErrorCode, String) {
        let request = DescribeTransactionsRequest { transactional_ids: vec![id.into()] };
        let state = self.0.call(0, &request).transaction_states.remove(0);
        (state.error_code.into(), state.transaction_state.to_string())
    }
}

/// Pitfall 25: a new producer with the same transactional id aborts the open transaction and fences the old producer.
#[test]
fn new_producer_aborts_what_the_old_one_left() {
    let broker = TestBroker::start().unwrap();
    let mut client = Client::new(&broker);
    let old = client.producer(ID);
    let open = client.produce(NEW, old, 0).unwrap();
    let new = client.producer(ID);
    assert!(new.0 == old.0 && new.1 > old.1, "{old:?} {new:?}");
    assert_eq!(client.end(5, old, true), Err(ErrorCode::ProducerFenced));
    assert_eq!(client.produce(NEW, old, 1), Err(ErrorCode::InvalidProducerEpoch));
    assert_eq!(client.aborted(), [open]);
}

/// Pitfalls 24 and 26: after an abort, the same sequence is a new record. Late writes for the old transaction are rejected.
#[test]
fn sequences_restart_after_an_abort() {
    let broker = TestBroker::start().unwrap();
    let mut client = Client::new(&broker);
    let first = client.producer(ID);
    let aborted = client.produce(NEW, first, 0).unwrap();
    let second = client.end(5, first, false).unwrap();
    let committed = eventually("the next transaction", TIMEOUT, || client.produce(NEW, second, 0).ok());
    assert!(committed > aborted);
    assert_eq!(client.produce(NEW, first, 1), Err(ErrorCode::InvalidProducerEpoch));
    client.end(5, second, true).unwrap();
    assert_eq!(client.aborted(), [aborted]);
}

/// Pitfalls 26 and 29: a write to a partition that was not added is rejected, and EndTxn returns a specific error.
#[test]
fn nothing_is_written_without_the_coordinator() {
    let broker = TestBroker::start().unwrap();
    let mut client = Client::new(&broker);
    let producer = client.producer(ID);
    assert_eq!(client.produce(OLD, producer, 0), Err(ErrorCode::TransactionAbortable));
    assert_eq!(client.produce(9, producer, 0), Err(ErrorCode::InvalidTxnState));
    assert_eq!(client.read().high_watermark, 0);
    assert_eq!(client.end(3, producer, true), Err(ErrorCode::InvalidTxnState));
    let unknown = (ProducerId(77_777), ProducerEpoch(0));
    assert_eq!(client.end(3, unknown, true), Err(ErrorCode::InvalidProducerIdMapping));
}

/// Pitfall 28: transaction timeouts are limited, and a transactional id expires unless it has an open transaction.
#[test]
fn only_idle_ids_expire() {
    let settings = [
        ("transactional.id.expiration.ms", "1000"),
        ("transaction.remove.expired.transaction.cleanup.interval.ms", "200"),
    ];
    let broker = TestBroker::start_with(Flavor::from_env(), &settings).unwrap();
    let mut client = Client::new(&broker);
    assert_eq!(client.init(ID, 900_001), Err(ErrorCode::InvalidTransactionTimeout));
    let producer = client.producer(ID);
    client.produce(NEW, producer, 0).unwrap();
    client.producer("idle");
    eventually("expiry of the idle id", TIMEOUT, || {
        (client.state("idle").0 == ErrorCode::TransactionalIdNotFound).then_some(())
    });
    assert_eq!(client.state(ID), (ErrorCode::None, "Ongoing".to_owned()));
}

/// A transaction that exceeds its timeout is aborted.
#[test]
fn late_transaction_is_aborted() {
    let settings = [("transaction.abort.timed.out.transaction.cleanup.interval.ms", "100")];
    let broker = TestBroker::start_with(Flavor::from_env(), &settings).unwrap();
    let mut client = Client::new(&broker);
    let producer = eventually("a producer", TIMEOUT, || client.init(ID, 500).ok());
    let open = client.produce(NEW, producer, 0).unwrap();
    assert_eq!(client.aborted(), [open]);
    // The coordinator completes the abort after the marker is visible. Until then, EndTxn returns CONCURRENT_TRANSACTIONS.
    eventually("the end of the abort", TIMEOUT, || (client.state(ID).1 == "CompleteAbort").then_some(()));
    assert_eq!(client.end(5, producer, true), Err(ErrorCode::InvalidTxnState));
}

/// Pitfall 27: clients use transaction version 2 if the cluster has finalized it. New clusters finalize it.
#[test]
fn new_clusters_have_version_2() {
    let broker = TestBroker::start().unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    let request = ApiVersionsRequest {
        client_software_name: "tests".into(),
        client_software_version: "1".into(),
        ..Default::default()
    };
    let response = stream.call(4, &request);
    let level = response.finalized_features.iter().find(|feature| feature.name == "transaction.version");
    assert_eq!(level.map(|feature| feature.max_version_level), Some(2));
}

/// An acknowledged commit or abort completes as soon as the coordinator restarts. Apache Kafka can take more than a minute.
#[test]
fn decision_outlives_a_killed_broker() {
    let mut broker = TestBroker::start_with(Flavor::Milena, &[]).unwrap();
    let mut client = Client::new(&broker);
    let mut producer = client.producer(ID);
    let mut aborted = Vec::new();
    for round in 0..6 {
        let is_commit = round % 2 == 0;
        let offset = eventually("the next transaction", TIMEOUT, || client.produce(NEW, producer, 0).ok());
        producer = client.end(5, producer, is_commit).unwrap();
        broker.kill();
        broker.restart().unwrap();
        client = Client(frame::connect(&broker.bootstrap()).unwrap());
        client.await_coordinator();
        if !is_commit {
            aborted.push(offset);
        }
        assert_eq!(client.aborted(), aborted, "round {round}");
    }
}

/// A hanging transaction blocks readers. The metric counts partitions with such a transaction, like Kafka's metric.
#[test]
fn partitions_with_late_transactions_are_counted() {
    let broker = TestBroker::start_with(Flavor::Milena, &[]).unwrap();
    let mut client = Client::new(&broker);
    let producer = client.producer(ID);
    let counted = || {
        let page = broker.metrics().unwrap();
        let line = page.lines().find_map(|line| line.strip_prefix("milena_late_transaction_partitions "));
        line.unwrap().to_owned()
    };
    client.produce(NEW, producer, 0).unwrap();
    assert_eq!(counted(), "0");
    let long_ago = transactional::produce_at(Timestamp(1), ID, TOPIC, producer, 1);
    assert_eq!(client.0.call(NEW, &long_ago).responses[0].partition_responses[0].error_code, 0);
    assert_eq!(counted(), "1");
    client.end(5, producer, true).unwrap();
    client.aborted();
    assert_eq!(counted(), "0");
}
