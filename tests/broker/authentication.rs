//! Tests which requests a connection may send before, during and after SASL authentication.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use milena_protocol::Bytes;
use milena_protocol::Records;
use milena_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::{
    CreateAclsRequest, MetadataRequest, ProduceRequest, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest,
};
use milena_protocol::records::Compression;
use milena_tests::{Flavor, TestBroker, eventually, frame, listener, request};

use crate::TIMEOUT;
use crate::records::mk_batch;

const ILLEGAL_SASL_STATE: i16 = 34;
const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
pub(crate) const SASL_AUTHENTICATION_FAILED: i16 = 58;
const ALICE: &[u8] = b"\0alice\0secret";
const BOB: &[u8] = b"\0bob\0secret";

/// Starts a broker with a listener that requires SASL PLAIN.
pub(crate) fn start(settings: &[(&str, &str)]) -> (TestBroker, String) {
    let class = "org.apache.kafka.common.security.plain.PlainLoginModule";
    let jaas = format!("{class} required user_alice=\"secret\" user_bob=\"secret\";");
    let own = [("sasl.enabled.mechanisms", "PLAIN"), ("listener.name.login.plain.sasl.jaas.config", &*jaas)];
    let settings: Vec<_> = own.iter().chain(settings).copied().collect();
    listener::start_broker(Flavor::from_env(), ("LOGIN", "SASL_PLAINTEXT"), &settings).unwrap()
}

pub(crate) fn handshake(stream: &mut TcpStream, version: i16, mechanism: &str) -> io::Result<i16> {
    let request = SaslHandshakeRequest { mechanism: mechanism.into() };
    frame::exchange(stream, version, &request).map(|response| response.error_code)
}

pub(crate) fn authenticate(stream: &mut TcpStream, message: &[u8]) -> io::Result<SaslAuthenticateResponse> {
    frame::exchange(stream, 2, &SaslAuthenticateRequest { auth_bytes: Bytes::copy_from_slice(message) })
}

pub(crate) fn count_brokers(stream: &mut TcpStream) -> io::Result<usize> {
    let request = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
    frame::exchange(stream, 12, &request).map(|response| response.brokers.len())
}

pub(crate) fn connect_as_alice(address: &str) -> TcpStream {
    let mut stream = frame::connect(address).unwrap();
    assert_eq!(handshake(&mut stream, 1, "PLAIN").unwrap(), 0);
    assert_eq!(authenticate(&mut stream, ALICE).unwrap().error_code, 0);
    stream
}

#[test]
fn requests_before_authentication_are_rejected() {
    let (_broker, address) = start(&[]);
    let mut early = frame::connect(&address).unwrap();
    assert!(count_brokers(&mut early).is_err(), "metadata before authentication");
    let mut unprepared = frame::connect(&address).unwrap();
    assert!(
        authenticate(&mut unprepared, ALICE)
            .map_or(true, |response| response.error_code == ILLEGAL_SASL_STATE)
    );
    let mut other = frame::connect(&address).unwrap();
    assert_eq!(handshake(&mut other, 1, "SCRAM-SHA-256").unwrap(), UNSUPPORTED_SASL_MECHANISM);
    assert!(handshake(&mut other, 1, "PLAIN").is_err(), "the connection must be closed");
    let mut wrong = frame::connect(&address).unwrap();
    handshake(&mut wrong, 1, "PLAIN").unwrap();
    assert_eq!(authenticate(&mut wrong, b"\0alice\0wrong").unwrap().error_code, SASL_AUTHENTICATION_FAILED);
    assert!(count_brokers(&mut wrong).is_err(), "the connection must be closed");
    assert_eq!(count_brokers(&mut connect_as_alice(&address)).unwrap(), 1);
}

#[test]
fn a_replaced_password_stays_replaced_after_a_restart() {
    let (mut broker, address) = start(&[]);
    let jaas = "org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=\"new\";";
    let request = request::set_config(4, "1", "listener.name.login.plain.sasl.jaas.config", jaas);
    let response = frame::exchange(&mut frame::connect(&broker.bootstrap()).unwrap(), 1, &request).unwrap();
    assert_eq!(response.responses[0].error_code, 0);
    broker.restart().unwrap();
    for (login, code) in [(ALICE, SASL_AUTHENTICATION_FAILED), (&b"\0alice\0new"[..], 0)] {
        let mut stream = frame::connect(&address).unwrap();
        handshake(&mut stream, 1, "PLAIN").unwrap();
        assert_eq!(authenticate(&mut stream, login).unwrap().error_code, code);
    }
}

#[test]
fn an_unauthenticated_client_gets_little_memory_and_one_log_line() {
    const CLIENTS: usize = 20;
    let (mut broker, address) = start(&[]);
    assert_eq!(count_brokers(&mut connect_as_alice(&address)).unwrap(), 1);
    let large = [ALICE, &[b'x'; 512 * 1024]].concat();
    let mut ports = Vec::new();
    for number in 0..CLIENTS {
        let mut stream = frame::connect(&address).unwrap();
        ports.push(format!("127.0.0.1:{}", stream.local_addr().unwrap().port()));
        handshake(&mut stream, 1, "PLAIN").unwrap();
        match number % 2 {
            0 => {
                drop(authenticate(&mut stream, &large).expect_err("a request that is too large is not read"))
            }
            _ => assert_eq!(
                authenticate(&mut stream, b"\0alice\0x").unwrap().error_code,
                SASL_AUTHENTICATION_FAILED
            ),
        }
    }
    if broker.flavor() == Flavor::Milena {
        broker.stop();
        let lines = broker.process().lines();
        let client_lines = lines.iter().filter(|line| ports.iter().any(|port| line.contains(port)));
        assert_eq!(client_lines.count(), CLIENTS, "{lines:#?}");
    }
}

/// Pitfall 41: after SaslHandshake version 0, SASL messages have only a size prefix and no request header.
#[test]
fn older_clients_send_bare_messages() {
    let (_broker, address) = start(&[]);
    let mut stream = frame::connect(&address).unwrap();
    assert_eq!(handshake(&mut stream, 0, "PLAIN").unwrap(), 0);
    let send = |stream: &mut TcpStream, message: &[u8]| {
        stream.write_all(&i32::try_from(message.len()).unwrap().to_be_bytes()).unwrap();
        stream.write_all(message).unwrap();
    };
    send(&mut stream, ALICE);
    assert_eq!(frame::read_frame(&mut stream).unwrap(), Bytes::new());
    assert_eq!(count_brokers(&mut stream).unwrap(), 1);
    let mut wrong = frame::connect(&address).unwrap();
    handshake(&mut wrong, 0, "PLAIN").unwrap();
    send(&mut wrong, b"\0alice\0wrong");
    let mut response = Vec::new();
    wrong.read_to_end(&mut response).unwrap();
    assert_eq!(response, b"", "a failed authentication gets no response");
}

#[test]
fn a_connection_must_reauthenticate_or_is_closed() {
    let (_broker, address) = start(&[("connections.max.reauth.ms", "3000")]);
    let mut renewed = frame::connect(&address).unwrap();
    handshake(&mut renewed, 1, "PLAIN").unwrap();
    assert_eq!(authenticate(&mut renewed, ALICE).unwrap().session_lifetime_ms, 3000);
    let (mut left, mut changed) = (connect_as_alice(&address), connect_as_alice(&address));
    for (stream, user, code) in [(&mut renewed, ALICE, 0), (&mut changed, BOB, SASL_AUTHENTICATION_FAILED)] {
        assert_eq!(count_brokers(stream).unwrap(), 1);
        // The broker rejects re-authentication within one second of the previous authentication.
        eventually("re-authentication", TIMEOUT, || {
            let code = handshake(stream, 1, "PLAIN").unwrap();
            assert!([0, ILLEGAL_SASL_STATE].contains(&code), "{code}");
            (code == 0).then_some(())
        });
        assert_eq!(authenticate(stream, user).unwrap().error_code, code);
    }
    eventually("expiry of the session that was not renewed", TIMEOUT, || {
        count_brokers(&mut left).is_err().then_some(())
    });
    assert!(count_brokers(&mut changed).is_err(), "another user");
}

/// With `acks=0`, the broker reports a rejection by closing the connection.
#[test]
fn acks_zero_writes_only_to_authorized_topics() {
    let (broker, address) = start(&[
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:ANONYMOUS"),
    ]);
    let mut admin = frame::connect(&broker.bootstrap()).unwrap();
    let topics = ["allowed", "refused"];
    let request = request::create_topics(topics.map(|name| request::topic(name, 1, 1, &[])), 30_000);
    frame::exchange(&mut admin, 7, &request).unwrap();
    let acl = request::allow("User:alice", 4, (2, "allowed"));
    frame::exchange(&mut admin, 3, &CreateAclsRequest { creations: vec![acl] }).unwrap();
    let topic_data = topics.map(|name| {
        let records = Some(Records::Bytes(mk_batch(0, 1, Compression::None).into_bytes()));
        let partition_data = vec![PartitionProduceData { index: 0, records }];
        TopicProduceData { name: name.into(), partition_data, ..Default::default() }
    });
    let produce = ProduceRequest { acks: 0, topic_data: topic_data.into(), ..Default::default() };
    let mut end = |name: &str| {
        let request = request::list_offsets((name, 0), -1);
        frame::exchange(&mut admin, 5, &request).unwrap().topics[0].partitions[0].offset
    };
    eventually("the allowed record", TIMEOUT, || {
        let mut alice = connect_as_alice(&address);
        alice.write_all(&frame::request_bytes(1, 9, &produce)).unwrap();
        let mut response = Vec::new();
        alice.read_to_end(&mut response).unwrap();
        assert_eq!(response, b"", "the connection must close without a response");
        (end("allowed") > 0).then_some(())
    });
    assert_eq!(end("refused"), 0);
}
