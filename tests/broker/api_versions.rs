//! Tests the advertised version ranges, and the cluster id and node id of ApiVersions 5 (KIP-1242).

use std::collections::BTreeSet;
use std::net::TcpStream;

use bytes::Bytes;
use milena_client::security::Mechanism;
use milena_protocol::ErrorCode;
use milena_protocol::messages::ApiVersionsRequest;
use milena_protocol::messages::{DescribeClusterRequest, SaslAuthenticateRequest, SaslHandshakeRequest};
use milena_tests::ports::free_port;
use milena_tests::{Flavor, TestBroker, eventually, frame};

use crate::TIMEOUT;

/// Starts a node with an additional SASL listener. Also returns that listener's port.
fn start(flavor: Flavor) -> (TestBroker, u16) {
    let port = free_port().unwrap();
    let advertised = format!("PLAINTEXT://{{client}},SASL_PLAINTEXT://127.0.0.1:{port}");
    let listeners = format!("{advertised},CONTROLLER://{{controller}}");
    let jaas = format!("{} required user_alice=\"a\";", Mechanism::Plain.login_module());
    let settings = [
        ("listeners", listeners.as_str()),
        ("advertised.listeners", &advertised),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
        ),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("listener.name.sasl_plaintext.plain.sasl.jaas.config", &jaas),
    ];
    (TestBroker::start_with(flavor, &settings).unwrap(), port)
}

fn connect(port: u16) -> TcpStream {
    eventually("the listener", TIMEOUT, || frame::connect(&format!("127.0.0.1:{port}")).ok())
}

fn authenticate(port: u16) -> TcpStream {
    let mut stream = connect(port);
    frame::exchange(&mut stream, 1, &SaslHandshakeRequest { mechanism: "PLAIN".into() }).unwrap();
    let login = SaslAuthenticateRequest { auth_bytes: Bytes::from_static(b"\0alice\0a") };
    assert_eq!(frame::exchange(&mut stream, 2, &login).unwrap().error_code, 0);
    stream
}

fn request(cluster_id: Option<&str>, node_id: i32) -> ApiVersionsRequest {
    ApiVersionsRequest {
        client_software_name: "tests".into(),
        client_software_version: "1".into(),
        cluster_id: cluster_id.map(Into::into),
        node_id,
    }
}

/// Returns the key, the lowest version and the highest version of each API of a listener.
fn ranges(port: u16) -> BTreeSet<[i16; 3]> {
    let response = frame::exchange(&mut connect(port), 5, &request(None, -1)).unwrap();
    assert_eq!(response.error_code, 0);
    response.api_keys.iter().map(|api| [api.api_key, api.min_version, api.max_version]).collect()
}

fn check_ids(broker: &TestBroker, sasl: u16) {
    let [client, controller] = broker.ports();
    let cluster = frame::exchange(&mut connect(client), 0, &DescribeClusterRequest::default()).unwrap();
    let id = Some(&*cluster.cluster_id);
    for (cluster_id, node_id, compared, ignored) in [
        (None, -1, ErrorCode::None, ErrorCode::None),
        (id, 1, ErrorCode::None, ErrorCode::None),
        (id, 2, ErrorCode::RebootstrapRequired, ErrorCode::None),
        (Some("other"), 1, ErrorCode::RebootstrapRequired, ErrorCode::None),
        (id, -1, ErrorCode::InvalidRequest, ErrorCode::InvalidRequest),
        (None, 1, ErrorCode::InvalidRequest, ErrorCode::InvalidRequest),
    ] {
        let request = request(cluster_id, node_id);
        let streams = [connect(client), authenticate(sasl), connect(sasl), connect(controller)];
        let codes = streams.map(|mut stream| frame::exchange(&mut stream, 5, &request).unwrap().error_code);
        assert_eq!(codes.map(ErrorCode::from), [compared, compared, ignored, ignored], "{request:?}");
    }
}

#[test]
fn client_that_expects_another_node_must_bootstrap_again() {
    let (broker, sasl) = start(Flavor::Milena);
    check_ids(&broker, sasl);
}

#[test]
fn ranges_and_id_checks_match_apache_kafka() {
    let ((kafka, sasl), (milena, _)) = (start(Flavor::Kafka), start(Flavor::Milena));
    assert_eq!(milena.ports().map(ranges), kafka.ports().map(ranges));
    check_ids(&kafka, sasl);
}
