//! Tests connection limits: total count, count per IP, creation rate, idle time and memory. All tests except the memory tests
//! also run against Apache Kafka (`MILENA_TEST_BROKER=kafka`).

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bytes::Bytes;
use milena_protocol::messages::fetch::FetchRequest;
use milena_protocol::messages::produce::ProduceRequest;
use milena_protocol::messages::{ApiVersionsRequest, MetadataRequest};
use milena_protocol::{ErrorCode, frames};
use milena_tests::ports::free_port;
use milena_tests::{Exchange as _, Flavor, TestBroker, eventually, frame, request};

use crate::TIMEOUT;

/// How long to wait to confirm that a connection gets no response.
const SILENCE: Duration = Duration::from_millis(700);

/// Connects and checks that the broker responds to ApiVersions.
fn try_connect(address: &str) -> io::Result<TcpStream> {
    let mut stream = frame::connect(address)?;
    frame::exchange(&mut stream, 0, &ApiVersionsRequest::default())?;
    Ok(stream)
}

/// Retries until a new connection is served. The broker may not have noticed an earlier disconnect yet.
fn connect_with_retry(address: &str) -> TcpStream {
    eventually("a connection that is served", TIMEOUT, || try_connect(address).ok())
}

fn is_closed(stream: &mut TcpStream) -> bool {
    stream.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    match stream.read(&mut [0]) {
        Ok(0) => true,
        Ok(_) => panic!("received data without a request"),
        Err(error) => !matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut),
    }
}

fn set_cluster_config(stream: &mut TcpStream, key: &str, value: &str) {
    let request = request::set_config(4, "", key, value);
    let response = stream.call(1, &request);
    assert_eq!(response.responses[0].error_code, 0, "{:?}", response.responses[0].error_message);
}

#[test]
fn connections_per_ip_are_limited() {
    let settings = [("max.connections.per.ip", "1"), ("max.connections.per.ip.overrides", "127.0.0.1:2")];
    let broker = TestBroker::start_with(Flavor::from_env(), &settings).unwrap();
    let first = connect_with_retry(&broker.bootstrap());
    let _second = connect_with_retry(&broker.bootstrap());
    assert!(try_connect(&broker.bootstrap()).is_err(), "a third is closed");
    drop(first);
    connect_with_retry(&broker.bootstrap());
}

/// The inter-broker listener has priority under the broker-wide connection limit.
#[test]
fn full_broker_accepts_brokers_and_closes_the_longest_idle_clients() {
    let internal = format!("127.0.0.1:{}", free_port().unwrap());
    let listeners = format!("PLAINTEXT://{internal},CLIENT://{{client}},CONTROLLER://{{controller}}");
    let advertised = format!("PLAINTEXT://{internal},CLIENT://{{client}}");
    let settings = [
        ("listeners", listeners.as_str()),
        ("advertised.listeners", &advertised),
        ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CLIENT:PLAINTEXT,CONTROLLER:PLAINTEXT"),
        ("max.connections", "3"),
        ("listener.name.plaintext.max.connections", "2"),
    ];
    let broker = TestBroker::start_with(Flavor::from_env(), &settings).unwrap();
    let mut clients: Vec<_> = (0..3).map(|_| connect_with_retry(&broker.bootstrap())).collect();
    let mut waiting = frame::connect(&broker.bootstrap()).unwrap();
    waiting.write_all(&frame::request_bytes(1, 0, &ApiVersionsRequest::default())).unwrap();
    waiting.set_read_timeout(Some(SILENCE)).unwrap();
    assert!(waiting.read(&mut [0]).is_err(), "the connection limit is reached");
    // Use the first connection, so that it is no longer the longest idle one.
    clients[0].call(0, &ApiVersionsRequest::default());

    let _peers: Vec<_> = (0..2).map(|_| try_connect(&internal).unwrap()).collect();
    eventually("the two longest idle connections to close", TIMEOUT, || {
        let closed: Vec<bool> = clients.iter_mut().map(is_closed).collect();
        // Apache Kafka spreads connections over threads, and each thread considers only its own connections.
        (closed.iter().filter(|closed| **closed).count() == 2)
            .then_some(())
            .and_then(|()| (closed == [false, true, true] || broker.flavor() == Flavor::Kafka).then_some(()))
    });
    let mut third = frame::connect(&internal).unwrap();
    third.write_all(&frame::request_bytes(1, 0, &ApiVersionsRequest::default())).unwrap();
    third.set_read_timeout(Some(SILENCE)).unwrap();
    assert!(third.read(&mut [0]).is_err(), "the listener limit applies");
    drop(clients);
    waiting.set_read_timeout(Some(TIMEOUT)).unwrap();
    frame::read_frame(&mut waiting).unwrap();
}

#[test]
fn limits_change_while_the_broker_runs() {
    let broker = TestBroker::start().unwrap();
    let mut clients: Vec<_> = (0..4).map(|_| connect_with_retry(&broker.bootstrap())).collect();
    set_cluster_config(&mut clients[3], "max.connections", "1");
    eventually("the excess connections to close", TIMEOUT, || {
        (clients.iter_mut().filter_map(|client| is_closed(client).then_some(())).count() == 3).then_some(())
    });
    let mut left: Vec<_> =
        clients.into_iter().filter_map(|mut client| (!is_closed(&mut client)).then_some(client)).collect();
    left[0].set_read_timeout(Some(TIMEOUT)).unwrap();
    set_cluster_config(&mut left[0], "max.connections", "100");
    connect_with_retry(&broker.bootstrap());
}

#[test]
fn connections_beyond_the_rate_wait() {
    let settings = [("quota.window.num", "2"), ("max.connection.creation.rate", "20")];
    let broker = TestBroker::start_with(Flavor::from_env(), &settings).unwrap();
    let serve_45 = || {
        let started = Instant::now();
        for _ in 0..45 {
            connect_with_retry(&broker.bootstrap());
        }
        started.elapsed()
    };
    let elapsed = serve_45();
    assert!(elapsed > Duration::from_millis(900), "45 connections took {elapsed:?}");
    let mut client = connect_with_retry(&broker.bootstrap());
    set_cluster_config(&mut client, "max.connection.creation.rate", "100000");
    eventually("as many connections in less time", TIMEOUT, || (serve_45() < elapsed).then_some(()));
}

/// The idle timeout is long, so that a busy machine cannot make the active connection look idle.
#[test]
fn idle_connections_are_closed() {
    let broker = TestBroker::start_with(Flavor::from_env(), &[("connections.max.idle.ms", "15000")]).unwrap();
    let mut used = connect_with_retry(&broker.bootstrap());
    let mut idle = connect_with_retry(&broker.bootstrap());
    let mut half = frame::connect(&broker.bootstrap()).unwrap();
    half.write_all(&[0, 0]).unwrap();
    eventually("the idle connections to close", TIMEOUT, || {
        used.call(0, &ApiVersionsRequest::default());
        (is_closed(&mut idle) && is_closed(&mut half)).then_some(())
    });
}

/// Covers idle connections, connections with a partial frame, and connections with a pending fetch.
#[test]
fn connections_that_wait_cost_little() {
    const CONNECTIONS_PER_KIND: usize = 400;
    const BYTES_EACH_MAX: u64 = 24 * 1024;
    let mut broker = TestBroker::start_with(Flavor::Milena, &[]).unwrap();
    let mut client = connect_with_retry(&broker.bootstrap());
    client.create_topic("t", 1, &[]);
    let fetch = FetchRequest {
        max_wait_ms: 60_000,
        min_bytes: 1,
        max_bytes: 1_000_000,
        ..request::fetch(("t", 0), 0, 1_000_000)
    };
    let before = broker.process().resident_bytes();
    let mut streams = Vec::new();
    for _ in 0..CONNECTIONS_PER_KIND {
        streams.push(try_connect(&broker.bootstrap()).unwrap());
        let mut half = try_connect(&broker.bootstrap()).unwrap();
        half.write_all(&[0, 0, 100]).unwrap();
        streams.push(half);
        let mut fetching = try_connect(&broker.bootstrap()).unwrap();
        fetching.write_all(&frame::request_bytes(1, 11, &fetch)).unwrap();
        streams.push(fetching);
    }
    client.call(12, &MetadataRequest::default());
    let grown = broker.process().resident_bytes().saturating_sub(before);
    let each = grown / (3 * CONNECTIONS_PER_KIND as u64);
    assert!(each < BYTES_EACH_MAX, "a connection costs {each} bytes");
}

/// The stalled senders hold all request memory, and one of them holds the permit to exceed the limit.
#[test]
fn senders_that_stall_give_way_to_others() {
    let broker = TestBroker::start_with(Flavor::Milena, &[]).unwrap();
    let stalled: Vec<_> = (0..4)
        .map(|_| {
            let mut stream = connect_with_retry(&broker.bootstrap());
            stream.write_all(&100_000_000_i32.to_be_bytes()).unwrap();
            // The last sender waits for memory, so the broker does not read all of its data.
            stream.set_write_timeout(Some(SILENCE)).unwrap();
            stream.write_all(&vec![0; 20_000_000]).ok();
            stream
        })
        .collect();
    let started = Instant::now();
    let mut stream = connect_with_retry(&broker.bootstrap());
    stream.write_all(&produce_to_missing_topic(5_000_000)).unwrap();
    assert_unknown_topic(&mut stream);
    assert!(started.elapsed() < Duration::from_secs(15), "the response took {:?}", started.elapsed());
    drop(stalled);
}

/// The buffer of a completed request is freed, even if it already contains the start of the next request.
#[test]
fn completed_requests_keep_no_memory() {
    const BYTES_EACH: usize = 50_000_000;
    const RESIDENT_BYTES_MAX: u64 = 150_000_000;
    let mut broker = TestBroker::start_with(Flavor::Milena, &[]).unwrap();
    let mut request = produce_to_missing_topic(BYTES_EACH);
    request.push(0);
    let streams: Vec<_> = (0..6)
        .map(|_| {
            let mut stream = connect_with_retry(&broker.bootstrap());
            stream.write_all(&request).unwrap();
            assert_unknown_topic(&mut stream);
            stream
        })
        .collect();
    eventually("memory to be freed", TIMEOUT, || {
        (broker.process().resident_bytes() < RESIDENT_BYTES_MAX).then_some(())
    });
    drop(streams);
}

/// Encodes a Produce request with `bytes` bytes for a topic that does not exist.
fn produce_to_missing_topic(bytes: usize) -> Vec<u8> {
    let produce =
        ProduceRequest { timeout_ms: 0, ..request::produce(("t", 0), 1, Bytes::from(vec![0; bytes])) };
    frame::request_bytes(7, 9, &produce).to_vec()
}

fn assert_unknown_topic(stream: &mut TcpStream) {
    let response = frame::read_frame(stream).unwrap();
    let response = frames::decode_response::<ProduceRequest>(response, 9).unwrap();
    let code = response.responses[0].partition_responses[0].error_code;
    assert_eq!(ErrorCode::from(code), ErrorCode::UnknownTopicOrPartition);
}
