//! Tests which clients are throttled by quotas, and how. Also runs against Apache Kafka (`MILENA_TEST_BROKER=kafka`), except
//! where Milena behaves better: a quota change unmutes clients at once, a disconnect of a muted client is detected, a muted
//! client does not count as idle, and a batch that is larger than the quota's burst is still delivered eventually.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use milena_client::admin::QuotaMatch;
use milena_client::{Admin, Options};
use milena_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTransaction,
};
use milena_protocol::messages::create_acls::CreateAclsRequest;
use milena_protocol::messages::create_topics::CreateTopicsRequest;
use milena_protocol::messages::fetch::{FetchRequest, FetchResponse};
use milena_protocol::messages::offset_for_leader_epoch::OffsetForLeaderEpochRequest;
use milena_protocol::messages::produce::{ProduceRequest, ProduceResponse};
use milena_protocol::messages::{ApiVersionsRequest, MetadataRequest};
use milena_protocol::{ErrorCode, Records, Request, Timestamp, frames};
use milena_tests::{Flavor, TestBroker, eventually, frame, request};

use crate::TIMEOUT;

mod rates;

const TOPIC: &str = "limited";
/// How long to wait to confirm that the broker does not read from a connection.
const SILENCE: Duration = Duration::from_millis(700);
const PRODUCER_RATE: &str = "producer_byte_rate";
const CONSUMER_RATE: &str = "consumer_byte_rate";
const REQUEST_PERCENTAGE: &str = "request_percentage";
const MUTATIONS: &str = "controller_mutation_rate";

/// A connection with the client id `id`.
struct Client {
    stream: TcpStream,
    id: &'static str,
}

impl Client {
    fn new(broker: &TestBroker, id: &'static str) -> Self {
        Self { stream: frame::connect(&broker.bootstrap()).unwrap(), id }
    }

    fn send<R: Request>(&mut self, version: i16, request: &R) {
        let bytes = frames::request_frame(7, Some(self.id.into()), version, request).into_bytes().unwrap();
        self.stream.write_all(&bytes).unwrap();
    }

    fn receive<R: Request>(&mut self, version: i16) -> io::Result<R::Response> {
        frames::decode_response::<R>(frame::read_frame(&mut self.stream)?, version).map_err(io::Error::other)
    }

    fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        self.send(version, request);
        self.receive::<R>(version).unwrap()
    }

    /// Sends a small request. The response arrives once the connection is unmuted.
    fn ping(&mut self) {
        self.call(0, &ApiVersionsRequest::default());
    }

    fn produce(&mut self, bytes: usize) -> ProduceResponse {
        let response = self.call(9, &produce(bytes, 1));
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0, "{response:?}");
        response
    }

    /// Produces until the response has a throttle time, and returns it in milliseconds. Apache Kafka applies a new quota with a
    /// short delay.
    fn produce_until_throttled(&mut self, bytes: usize) -> u64 {
        eventually("throttling", TIMEOUT, || {
            u64::try_from(self.produce(bytes).throttle_time_ms).ok().filter(|pause_ms| *pause_ms > 0)
        })
    }

    fn assert_unread(&mut self) {
        self.stream.set_read_timeout(Some(SILENCE)).unwrap();
        let silence = self.stream.read(&mut [0]).unwrap_err();
        assert!(matches!(silence.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut), "{silence}");
        self.stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    }
}

fn base_offset(response: &ProduceResponse) -> i64 {
    response.responses[0].partition_responses[0].base_offset
}

fn produce(bytes: usize, acks: i16) -> ProduceRequest {
    // Hard to compress.
    let value: Vec<u8> = (0..bytes as u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 21) as u8).collect();
    request::produce((TOPIC, 0), acks, request::batch(Timestamp(0), &value))
}

fn topic(name: &str, num_partitions: i32) -> CreateTopicsRequest {
    request::create_topics([request::topic(name, num_partitions, 1, &[])], 30_000)
}

/// Starts a broker with one topic. Its quotas allow a burst of one second.
fn start(flavor: Flavor, settings: &[(&str, &str)]) -> TestBroker {
    let burst = [("quota.window.num", "2"), ("controller.quota.window.num", "2")];
    let broker = TestBroker::start_with(flavor, &[&burst, settings].concat()).unwrap();
    let mut client = Client::new(&broker, "setup");
    assert_eq!(client.call(7, &topic(TOPIC, 1)).topics[0].error_code, 0);
    // Kafka responds to CreateTopics before the partition has a leader.
    eventually("a leader", TIMEOUT, || {
        let response = client.call(9, &produce(1, 1));
        (response.responses[0].partition_responses[0].error_code == 0).then_some(())
    });
    broker
}

/// Runs an operation with an admin client.
fn administer<T>(broker: &TestBroker, operation: impl AsyncFnOnce(&Admin) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(operation(&Admin::new([broker.bootstrap()], Options::default())))
}

/// Sets a quota for a client id or an IP address. `None` removes the quota.
fn set_quota(broker: &TestBroker, kind: &str, name: &str, key: &str, value: Option<f64>) {
    let entity = [(kind.to_owned(), Some(name.to_owned()))].into();
    let change = (entity, [(key.to_owned(), value)].into());
    let results = administer(broker, async |admin| admin.alter_client_quotas(&[change], false).await);
    assert!(results.unwrap().into_values().all(|result| result.is_ok()));
}

/// Pitfall 37.
#[test]
fn client_above_its_quota_gets_its_response_at_once_and_is_then_muted() {
    let broker = start(Flavor::from_env(), &[]);
    set_quota(&broker, "client-id", "slow", PRODUCER_RATE, Some(100.0));
    let (mut slow, mut neighbour) = (Client::new(&broker, "slow"), Client::new(&broker, "neighbour"));
    // If the response came only after the throttle time, this test would time out.
    assert!(slow.produce_until_throttled(100_000) > 900_000);
    slow.send(0, &ApiVersionsRequest::default());
    slow.assert_unread();
    for _ in 0..20 {
        assert_eq!(neighbour.produce(100_000).throttle_time_ms, 0);
    }
    // A client that ignores the response, or gets none, is also muted.
    let mut deaf = Client::new(&broker, "slow");
    deaf.send(9, &produce(1, 0));
    deaf.send(0, &ApiVersionsRequest::default());
    deaf.assert_unread();
    if broker.flavor() == Flavor::Milena {
        set_quota(&broker, "client-id", "slow", PRODUCER_RATE, None);
        for client in [&mut slow, &mut deaf] {
            client.receive::<ApiVersionsRequest>(0).unwrap();
        }
    }
}

#[test]
fn pipelined_requests_stop_at_the_first_one_above_the_quota() {
    let broker = start(Flavor::from_env(), &[]);
    set_quota(&broker, "client-id", "slow", PRODUCER_RATE, Some(100.0));
    Client::new(&broker, "slow").produce_until_throttled(100_000);
    let mut slow = Client::new(&broker, "slow");
    let request = frames::request_frame(7, Some(slow.id.into()), 9, &produce(1, 1)).into_bytes().unwrap();
    slow.stream.write_all(&request.repeat(10)).unwrap();
    slow.receive::<ProduceRequest>(9).unwrap();
    slow.assert_unread();
}

#[test]
fn client_is_unmuted_after_its_throttle_time() {
    let broker = start(Flavor::from_env(), &[]);
    set_quota(&broker, "client-id", "slow", PRODUCER_RATE, Some(10_000.0));
    let mut slow = Client::new(&broker, "slow");
    let pause = loop {
        let started = Instant::now();
        let pause_ms = slow.produce(30_000).throttle_time_ms;
        if pause_ms > 0 {
            slow.ping();
            break started.elapsed().as_secs_f64() * 1000.0 / f64::from(pause_ms);
        }
    };
    assert!(pause >= 1.0, "{pause} of the throttle time");
}

#[test]
fn muted_client_is_not_idle_and_its_disconnect_is_detected() {
    let broker = start(Flavor::Milena, &[("connections.max.idle.ms", "1000")]);
    set_quota(&broker, "client-id", "slow", PRODUCER_RATE, Some(10_000.0));
    let mut slow = Client::new(&broker, "slow");
    assert!(slow.produce_until_throttled(50_000) > 3_000);
    slow.ping();
    slow.produce_until_throttled(800_000);
    // A request that is sent before the disconnect is still processed.
    slow.send(9, &produce(1, 0));
    drop(slow);
    eventually("the connection to close", TIMEOUT, || {
        let page = broker.metrics().unwrap();
        page.lines().find(|line| *line == "milena_connections{listener=\"PLAINTEXT\"} 0").map(drop)
    });
    set_quota(&broker, "client-id", "slow", PRODUCER_RATE, None);
    assert_eq!(base_offset(&Client::new(&broker, "after").produce(1)), 4);
}

struct Reader {
    client: Client,
    session: (i32, i32),
    offset: i64,
}

impl Reader {
    fn fetch(&mut self) -> FetchResponse {
        let (session_id, session_epoch) = self.session;
        let request = FetchRequest {
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: 10_000_000,
            session_id,
            session_epoch,
            ..request::fetch((TOPIC, 0), self.offset, 1_000_000)
        };
        let response = self.client.call(12, &request);
        assert_eq!(response.error_code, 0, "{response:?}");
        self.session = (response.session_id, if response.session_id == 0 { 0 } else { session_epoch + 1 });
        let records = response.responses.iter().flat_map(|topic| &topic.partitions);
        for records in records.filter_map(|partition| partition.records.as_ref()) {
            let Records::Bytes(batches) = records else { panic!("a slice of a file") };
            // Each batch has one record. Apache Kafka truncates the last batch at the response size limit.
            let mut rest = &batches[..];
            while let Some((header, behind)) = rest.split_at_checked(12) {
                let length = i32::from_be_bytes(*header.last_chunk().unwrap());
                let Some(next) = behind.get(usize::try_from(length).unwrap()..) else { break };
                self.offset = i64::from_be_bytes(*header.first_chunk().unwrap()) + 1;
                rest = next;
            }
        }
        response
    }
}

/// A throttled fetch response is empty and keeps the session. The records arrive later.
#[test]
fn small_quota_still_gets_every_record() {
    let broker = start(Flavor::from_env(), &[]);
    let mut writer = Client::new(&broker, "writer");
    // Apache Kafka never returns a batch that is larger than the quota's burst.
    let largest = if broker.flavor() == Flavor::Milena { 25_000 } else { 9_000 };
    let [.., last] = [9_000, 9_000, largest, 9_000].map(|bytes| base_offset(&writer.produce(bytes)));
    set_quota(&broker, "client-id", "reader", CONSUMER_RATE, Some(10_000.0));
    let mut reader = Reader { client: Client::new(&broker, "reader"), session: (0, 0), offset: 0 };
    let mut pauses = 0;
    while reader.offset <= last {
        let before = reader.session;
        let response = reader.fetch();
        if response.throttle_time_ms > 0 {
            assert!(response.responses.is_empty(), "{response:?}");
            assert_eq!(response.session_id, before.0);
            pauses += 1;
        }
    }
    assert!(pauses > 0, "the reader was never throttled");
}

#[test]
fn time_of_requests_is_limited_for_a_window_at_most() {
    let broker = start(Flavor::from_env(), &[]);
    set_quota(&broker, "client-id", "busy", REQUEST_PERCENTAGE, Some(0.01));
    let mut busy = Client::new(&broker, "busy");
    let pause_ms = eventually("throttling", TIMEOUT, || {
        let response = busy.call(12, &MetadataRequest::default());
        (response.throttle_time_ms > 0).then_some(response.throttle_time_ms)
    });
    assert!(pause_ms <= 1_000, "{pause_ms} ms");
    let idle = Client::new(&broker, "other").call(12, &MetadataRequest::default());
    assert_eq!(idle.throttle_time_ms, 0);
}

#[test]
fn replica_id_does_not_exempt_offset_for_leader_epoch_from_the_request_quota() {
    let broker = start(Flavor::from_env(), &[]);
    set_quota(&broker, "client-id", "busy", REQUEST_PERCENTAGE, Some(0.01));
    let mut busy = Client::new(&broker, "busy");
    let request = OffsetForLeaderEpochRequest { replica_id: 7, topics: Vec::new() };
    eventually("throttling", TIMEOUT, || (busy.call(4, &request).throttle_time_ms > 0).then_some(()));
}

#[test]
fn denied_request_of_a_node_counts_against_the_request_quota() {
    let authorizer = ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
    let broker = start(Flavor::from_env(), &[authorizer, ("allow.everyone.if.no.acl.found", "true")]);
    set_quota(&broker, "client-id", "busy", REQUEST_PERCENTAGE, Some(0.01));
    // Any ACL on the cluster denies the operations that it does not name.
    let creation = request::allow("User:other", 2, (4, "kafka-cluster"));
    let created = Client::new(&broker, "admin").call(3, &CreateAclsRequest { creations: vec![creation] });
    assert_eq!(created.results[0].error_code, 0, "{created:?}");
    let transactions = vec![AddPartitionsToTxnTransaction::default()];
    let request = AddPartitionsToTxnRequest { transactions, ..Default::default() };
    let mut busy = Client::new(&broker, "busy");
    eventually("throttling", TIMEOUT, || (busy.call(4, &request).throttle_time_ms > 0).then_some(()));
}

#[test]
fn mutations_above_the_quota_are_rejected_and_older_clients_wait() {
    let broker = start(Flavor::from_env(), &[]);
    set_quota(&broker, "client-id", "maker", MUTATIONS, Some(1.0));
    let mut maker = Client::new(&broker, "maker");
    let mut names = (0..).map(|number| format!("made-{number}"));
    let mut rejected = || {
        eventually("a rejection", TIMEOUT, || {
            let response = Client::new(&broker, "maker").call(7, &topic(&names.next().unwrap(), 3));
            let code = ErrorCode::from(response.topics[0].error_code);
            assert!(matches!(code, ErrorCode::None | ErrorCode::ThrottlingQuotaExceeded), "{response:?}");
            (code == ErrorCode::ThrottlingQuotaExceeded).then_some(response.throttle_time_ms)
        })
    };
    assert!(rejected() > 0);
    let created = maker.call(5, &topic("old", 3));
    assert_eq!(created.topics[0].error_code, 0, "{created:?}");
    assert!(created.throttle_time_ms > 0, "{created:?}");
    // The topic was created, so creating it again fails.
    let mut other = Client::new(&broker, "other");
    assert_eq!(other.call(7, &topic("old", 3)).topics[0].error_code, ErrorCode::TopicAlreadyExists.code());
    let delete = request::delete_topic("old", 30_000);
    let deleted = Client::new(&broker, "maker").call(6, &delete);
    assert_eq!(deleted.responses[0].error_code, ErrorCode::ThrottlingQuotaExceeded.code(), "{deleted:?}");
    assert_eq!(other.call(6, &delete).responses[0].error_code, 0);
}

#[test]
fn connections_of_an_address_are_limited() {
    let broker = start(Flavor::from_env(), &[]);
    let mut admin = Client::new(&broker, "admin");
    set_quota(&broker, "ip", "127.0.0.1", "connection_creation_rate", Some(1.0));
    let is_served = || {
        let mut stream = frame::connect(&broker.bootstrap()).ok()?;
        frame::exchange(&mut stream, 0, &ApiVersionsRequest::default()).ok().map(drop)
    };
    eventually("a connection that is not served", TIMEOUT, || is_served().is_none().then_some(()));
    admin.ping();
    eventually("a connection that is served", TIMEOUT, is_served);
}

/// Quotas in an Apache Kafka data directory apply in Milena, and still exist after migrating back.
#[test]
fn quotas_of_apache_kafka_are_enforced_and_kept() {
    let mut broker = start(Flavor::Kafka, &[]);
    set_quota(&broker, "client-id", "slow", PRODUCER_RATE, Some(100.0));
    set_quota(&broker, "ip", "192.0.2.1", "connection_creation_rate", Some(7.0));
    let all = |broker: &TestBroker| -> BTreeMap<_, _> {
        let each = ["client-id", "ip"].map(|kind| {
            let filter = [(kind.to_owned(), QuotaMatch::Any)].into();
            administer(broker, async |admin| admin.describe_client_quotas(&filter).await).unwrap()
        });
        each.into_iter().flatten().collect()
    };
    let set = all(&broker);
    assert_eq!(set.len(), 2);
    broker.stop();
    broker.restart_as(Flavor::Milena).unwrap();
    assert_eq!(all(&broker), set);
    assert!(Client::new(&broker, "slow").produce_until_throttled(100_000) > 900_000);
    set_quota(&broker, "client-id", "slow", PRODUCER_RATE, Some(200.0));
    let set = all(&broker);
    broker.stop();
    broker.restart_as(Flavor::Kafka).unwrap();
    assert_eq!(all(&broker), set);
}
