//! Tests pipelined requests on one connection. `MILENA_TEST_BROKER=kafka` runs the test against Apache Kafka.

use std::io::Write;
use std::net::TcpStream;

use milena_protocol::messages::ProduceRequest;
use milena_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId, Records, Timestamp, frames};
use milena_tests::{Flavor, Role, TestCluster, eventually, frame, request};

use crate::TIMEOUT;

const VERSION: i16 = 9;
/// Timeouts long enough that a paused broker stays in the ISR.
const SETTINGS: [(&str, &str); 2] =
    [("broker.session.timeout.ms", "600000"), ("replica.lag.time.max.ms", "600000")];
/// Two topics with the same leader and different followers.
const WAITING: (&str, [i32; 2]) = ("waiting", [LEADER, SLOW]);
const REJECTED: (&str, [i32; 2]) = ("refused", [LEADER, AWAY]);
const PROBE: (&str, [i32; 2]) = ("probe", [LEADER, SLOW]);
const LEADER: i32 = 2;
const SLOW: i32 = 3;
const AWAY: i32 = 4;

fn create(cluster: &TestCluster, (name, broker_ids): (&str, [i32; 2])) {
    let request = request::create_topics([request::assigned_topic(name, &[&broker_ids], &[])], 60_000);
    let response = cluster.node(LEADER).send(7, &request).unwrap();
    assert_eq!(response.topics[0].error_code, 0, "{response:?}");
}

/// Sends a record with `acks=all` without reading the response. A non-negative `sequence` makes the write idempotent.
fn send(stream: &mut TcpStream, topic: &str, sequence: i32) {
    send_all(stream, vec![mk_topic_data(topic, sequence)]);
}

fn mk_topic_data(topic: &str, sequence: i32) -> TopicProduceData {
    let mut batch = BatchBuilder::default();
    if sequence >= 0 {
        batch = batch.producer(ProducerId(7), ProducerEpoch(0), sequence);
    }
    let timestamp = Timestamp(1_700_000_000_000);
    batch.push(NewRecord { timestamp, value: Some(b"x"), ..Default::default() });
    let records = Some(Records::Bytes(batch.build().into_bytes()));
    let partition_data = vec![PartitionProduceData { index: 0, records }];
    TopicProduceData { name: topic.into(), partition_data, ..Default::default() }
}

fn send_all(stream: &mut TcpStream, topic_data: Vec<TopicProduceData>) {
    let request = ProduceRequest { acks: -1, timeout_ms: 60_000, topic_data, ..Default::default() };
    stream.write_all(&frame::request_bytes(0, VERSION, &request)).unwrap();
}

/// Reads the next response and returns its error and offset.
fn receive(stream: &mut TcpStream) -> (ErrorCode, i64) {
    let response = frame::read_frame(stream).unwrap();
    let response = frames::decode_response::<ProduceRequest>(response, VERSION).unwrap();
    let partition = &response.responses[0].partition_responses[0];
    (partition.error_code.into(), partition.base_offset)
}

/// Sets `min.insync.replicas` and waits until a record on another connection gets the `expected` result. Returns its offset.
fn set_min_isr(cluster: &TestCluster, value: &str, expected: ErrorCode) -> i64 {
    let request = request::set_config(2, REJECTED.0, "min.insync.replicas", value);
    let altered = cluster.node(LEADER).send(1, &request).unwrap();
    assert_eq!(altered.responses[0].error_code, 0, "{altered:?}");
    let mut stream = frame::connect(&cluster.node(LEADER).bootstrap()).unwrap();
    eventually("the new minimum to take effect", TIMEOUT, || {
        send(&mut stream, REJECTED.0, -1);
        let (error, offset) = receive(&mut stream);
        (error == expected).then_some(offset)
    })
}

/// Otherwise a producer with several requests in flight learns late that the first one was rejected, while the following ones are
/// accepted without it or are out of order.
#[test]
fn a_request_is_rejected_only_after_earlier_requests_complete() {
    let flavor = Flavor::from_env();
    let nodes = [Role::Controller, Role::Broker, Role::Broker, Role::Broker].map(|role| (role, flavor));
    let mut cluster = TestCluster::prepare(&nodes, &SETTINGS).unwrap();
    cluster.start_all().unwrap();
    create(&cluster, PROBE);
    create(&cluster, WAITING);
    create(&cluster, REJECTED);
    cluster.stop(AWAY);
    set_min_isr(&cluster, "2", ErrorCode::NotEnoughReplicas);
    let slow = cluster.node(SLOW).process().unwrap();
    slow.signal("STOP");
    let mut stream = frame::connect(&cluster.node(LEADER).bootstrap()).unwrap();
    send(&mut stream, WAITING.0, 0);
    // The ISR is too small now, but one replica will be enough when this request is processed.
    if flavor == Flavor::Milena {
        // Milena starts a request before the previous one completes. The second record shows when it has tried the first.
        send_all(&mut stream, vec![mk_topic_data(REJECTED.0, 0), mk_topic_data(PROBE.0, -1)]);
        let segment = cluster.node(LEADER).dir().join(format!("data/{}-0/{:020}.log", PROBE.0, 0));
        eventually("the first attempt", TIMEOUT, || segment.metadata().ok().filter(|file| file.len() > 0));
    } else {
        send(&mut stream, REJECTED.0, 0);
    }
    let end = 1 + set_min_isr(&cluster, "1", ErrorCode::None);
    send(&mut stream, REJECTED.0, 1);
    slow.signal("CONT");
    let responses = [(); 3].map(|()| receive(&mut stream));
    assert_eq!(responses, [(ErrorCode::None, 0), (ErrorCode::None, end), (ErrorCode::None, end + 1)]);
    // A request is rejected if the ISR is still too small when it is processed.
    set_min_isr(&cluster, "2", ErrorCode::NotEnoughReplicas);
    send(&mut stream, WAITING.0, 1);
    (2..4).for_each(|sequence| send(&mut stream, REJECTED.0, sequence));
    assert_eq!(receive(&mut stream), (ErrorCode::None, 1));
    assert_eq!([(); 2].map(|()| receive(&mut stream)), [(ErrorCode::NotEnoughReplicas, -1); 2]);
}
