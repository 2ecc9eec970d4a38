//! Pipelined requests get the responses that they would get one by one.

use std::io::Write as _;
use std::net::TcpStream;

use bytes::Bytes;
use milena_client::{Consumer, ConsumerOptions, Position};
use milena_protocol::messages::{FetchRequest, ListOffsetsRequest, OffsetFetchRequest};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{
    NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, Request, Timestamp, Uuid, frames,
};
use milena_tests::random::Random;
use milena_tests::{Flavor, Role, TestBroker, TestCluster, eventually, frame, request};

use crate::TIMEOUT;

const PIPELINES: u64 = 60;

/// A frame, and a function that prints its response, if it has one.
type Call = (Bytes, Option<Box<dyn Fn(Bytes) -> String>>);

fn call<R: Request<Response: std::fmt::Debug>>(version: i16, request: &R) -> Call {
    let print = move |bytes| format!("{:?}", frames::decode_response::<R>(bytes, version).unwrap());
    (frame::request_bytes(1, version, request), Some(Box::new(print)))
}

fn send(stream: &mut TcpStream, calls: &[Call]) -> Vec<String> {
    stream.write_all(&calls.iter().flat_map(|call| call.0.to_vec()).collect::<Vec<_>>()).unwrap();
    calls.iter().flat_map(|call| &call.1).map(|print| print(frame::read_frame(stream).unwrap())).collect()
}

fn create(topic: &str) -> Call {
    call(4, &request::create_topics([request::topic(topic, 2, 1, &[])], 30_000))
}

fn random_call(random: &mut Random, topic: &str) -> Call {
    let (partition, number) = ((topic, random.mostly(&[0, 1], &[2])), random.between(0, 4));
    let batch = request::batch(Timestamp(1_000 + number), &vec![b'v'; random.choose(&[1, 200, 3_000])]);
    match random.below(12) {
        0..=2 => call(9, &request::produce(partition, random.choose(&[1, -1]), batch)),
        3 => (call(9, &request::produce((topic, 0), 0, request::batch(Timestamp(1), b""))).0, None),
        4 => {
            let sequence = random.choose(&[0, 1, 2]);
            let mut batch = BatchBuilder::default().producer(ProducerId(7), ProducerEpoch(0), sequence);
            batch.push(NewRecord { timestamp: Timestamp(1), ..NewRecord::default() });
            call(9, &request::produce(partition, -1, batch.build().into_bytes()))
        }
        5 | 6 => {
            let min_bytes = random.choose(&[1, 100_000]);
            call(11, &FetchRequest { max_wait_ms: 5, min_bytes, ..request::fetch(partition, number, 4_000) })
        }
        7 => call(7, &request::list_offsets(partition, random.choose(&[-1, -2, 1_002]))),
        8 => call(2, &request::delete_records(partition, number)),
        9 => call(8, &request::commit("g", partition, number, "")),
        10 => call(7, &request::fetch_offset("g", topic, Uuid::nil())),
        _ => call(1, &request::set_config(2, topic, "max.message.bytes", random.choose(&["100", "10000"]))),
    }
}

fn start() -> (TestBroker, TcpStream) {
    let broker = TestBroker::start_with(Flavor::Milena, &[("log.retention.ms", "-1")]).unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    frame::exchange(&mut stream, 3, &request::find_coordinator(0, "g")).unwrap();
    let offsets = OffsetFetchRequest { group_id: "g".into(), ..Default::default() };
    eventually("a loaded coordinator", TIMEOUT, || {
        (frame::exchange(&mut stream, 7, &offsets).unwrap().error_code == 0).then_some(())
    });
    (broker, stream)
}

#[test]
fn random_pipelines_get_the_responses_of_single_requests() {
    let [(_first, mut pipelined), (_second, mut single)] = [start(), start()];
    for seed in 0..PIPELINES {
        let (mut random, topic) = (Random::new(seed, 0), format!("t{seed}"));
        let mut calls = vec![create(&topic)];
        calls.extend((0..30).map(|_| random_call(&mut random, &topic)));
        let expected: Vec<_> = calls.chunks(1).flat_map(|call| send(&mut single, call)).collect();
        for (index, pair) in send(&mut pipelined, &calls).iter().zip(&expected).enumerate() {
            assert_eq!(pair.0, pair.1, "response {index} of pipeline {seed}");
        }
    }
}

#[test]
fn responses_of_many_pipelined_appends_keep_their_order() {
    let [(_first, mut pipelined), (_second, mut single)] = [start(), start()];
    // With this name, the responses of a full pipeline exceed one write.
    let topic = &*"t".repeat(200);
    let produce = |index: i32| {
        let acks = if index % 70 == 3 { 0 } else { -1 };
        let request = request::produce((topic, index % 2), acks, request::batch(Timestamp(1), b"v"));
        let (frame, print) = call(9, &request);
        (frame, print.filter(|_| acks != 0))
    };
    let calls: Vec<_> = [create(topic)].into_iter().chain((0..200).map(produce)).collect();
    let expected: Vec<_> = calls.chunks(1).flat_map(|call| send(&mut single, call)).collect();
    assert_eq!(send(&mut pipelined, &calls), expected);
}

/// Otherwise the lag of a Java consumer becomes negative, and Kafka Streams stops the task.
#[test]
fn end_offset_behind_a_waiting_fetch_is_not_below_its_high_watermark() {
    let (broker, mut stream) = start();
    let fetch = FetchRequest { max_wait_ms: 20_000, min_bytes: 1, ..request::fetch(("t", 0), 0, 4_000) };
    let end = call(7, &request::list_offsets(("t", 0), -1)).0;
    send(&mut stream, &[create("t")]);
    stream.write_all(&[end.clone(), call(11, &fetch).0, end].concat()).unwrap();
    frame::read_frame(&mut stream).unwrap();
    let produce = request::produce(("t", 0), -1, request::batch(Timestamp(1), b"v"));
    frame::exchange(&mut frame::connect(&broker.bootstrap()).unwrap(), 9, &produce).unwrap();
    frame::read_frame(&mut stream).unwrap();
    let listed = frames::decode_response::<ListOffsetsRequest>(frame::read_frame(&mut stream).unwrap(), 7);
    assert_eq!(listed.unwrap().topics[0].partitions[0].offset, 1);
}

/// Otherwise they fill the connection to the controller, and other clients wait.
#[test]
fn requests_behind_a_waiting_fetch_are_not_forwarded() {
    let nodes = [Role::Controller, Role::Broker].map(|role| (role, Flavor::Milena));
    let mut cluster = TestCluster::prepare(&nodes, &[]).unwrap();
    cluster.start_all().unwrap();
    let [mut other, mut first, mut second] = [(); 3].map(|()| frame::connect(&cluster.bootstrap()).unwrap());
    send(&mut other, &[create("t")]);
    eventually("a leader", TIMEOUT, || cluster.node(2).log_end(("t", 0)).unwrap().ok());
    let fetch = FetchRequest { max_wait_ms: 200_000, min_bytes: 1, ..request::fetch(("t", 0), 0, 4_000) };
    let end = call(7, &request::list_offsets(("t", 0), -1)).0;
    let frames = [end, call(11, &fetch).0, create("late").0.repeat(60).into()].concat();
    for stream in [&mut first, &mut second] {
        stream.write_all(&frames).unwrap();
        frame::read_frame(stream).unwrap();
    }
    let response = send(&mut other, &[create("late")]).remove(0);
    assert!(response.contains(" error_code: 0"), "{response}");
}

#[tokio::test]
async fn waiting_consumer_delays_no_other_call_of_its_admin() {
    let cluster = TestCluster::start(1, &[]).unwrap();
    send(&mut frame::connect(&cluster.bootstrap()).unwrap(), &[create("t")]);
    cluster.append(("t", 0), &["a".to_owned()]);
    let admin = std::sync::Arc::new(cluster.admin());
    let [mut waiting, mut reading] = [1, 0].map(|offset| {
        let options = ConsumerOptions { fetch_wait: 2 * TIMEOUT, ..ConsumerOptions::default() };
        let mut consumer = Consumer::new(admin.clone(), options);
        consumer.assign([(("t".to_owned(), PartitionIndex(0)), Position::At(Offset(offset)))].into());
        consumer
    });
    let shared = admin.broker(NodeId(1)).await.unwrap();
    assert_eq!(waiting.poll(std::time::Duration::from_secs(1)).await.unwrap(), []);
    shared.send(&request::metadata("t", false)).await.unwrap();
    assert_eq!(reading.poll(TIMEOUT).await.unwrap().len(), 1);
}
