//! Tests advertised addresses that change at runtime, as with Kubernetes load balancers and nodes.

use std::fs;

use milena_protocol::messages::MetadataRequest;
use milena_tests::{Process, eventually, frame};
use tempfile::TempDir;

use super::{await_metadata, broker, node};
use crate::TIMEOUT;

#[test]
fn new_addresses_are_advertised_without_a_restart() {
    let dir = TempDir::new().unwrap();
    let (address, properties) = node();
    let file = dir.path().join("addresses");
    fs::write(&file, "1.PLAINTEXT=first.example.org:9094\n").unwrap();
    let mut command = broker(dir.path(), format!("{properties}advertised.listeners.file=addresses\n"));
    command.env("MILENA_HTTP_LISTEN", "127.0.0.1:0");
    let mut process = Process::start(command).unwrap();
    let advertised = || {
        let response = await_metadata(&address);
        (response.brokers[0].host.to_string(), response.brokers[0].port)
    };
    assert_eq!(advertised(), ("first.example.org".to_owned(), 9094));

    // An address without a port is invalid and is ignored.
    fs::write(&file, "1.PLAINTEXT=second.example.org\n").unwrap();
    process.line_with("keeping the previous addresses", TIMEOUT);
    assert_eq!(advertised().0, "first.example.org");
    fs::write(&file, "1.PLAINTEXT=second.example.org:9095\n").unwrap();
    eventually("the second address", TIMEOUT, || (advertised().1 == 9095).then_some(()));
    fs::write(&file, "1.PLAINTEXT=\n").unwrap();
    eventually("a listener that is not advertised", TIMEOUT, || {
        let request = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
        let response = frame::exchange(&mut frame::connect(&address).unwrap(), 12, &request).unwrap();
        response.brokers.is_empty().then_some(())
    });
    assert!(process.terminate(TIMEOUT).success());
}

#[test]
fn a_file_of_addresses_that_is_not_there_stops_the_start() {
    let dir = TempDir::new().unwrap();
    let mut command = broker(dir.path(), format!("{}advertised.listeners.file=nowhere\n", node().1));
    command.env("MILENA_HTTP_LISTEN", "127.0.0.1:0");
    let mut process = Process::start(command).unwrap();
    let status = eventually("the broker to exit", TIMEOUT, || process.ended());
    assert!(!status.success());
    assert!(process.lines().iter().any(|line| line.contains("open nowhere")), "{:?}", process.lines());
}
