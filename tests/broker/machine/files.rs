//! Tests real-world properties files and variables. The broker starts if Kafka accepts the input, and fails if Kafka rejects it.

use std::fs;
use std::path::Path;

use milena_tests::ports::free_port;
use milena_tests::{Process, eventually};
use tempfile::TempDir;

use super::{await_metadata, broker, node, program};
use crate::TIMEOUT;

/// Asserts that a broker with `properties` exits with an error that contains `reason`.
fn assert_rejected(properties: &str, reason: &str) {
    let dir = TempDir::new().unwrap();
    let mut command = broker(dir.path(), properties);
    command.env("MILENA_HTTP_LISTEN", "127.0.0.1:0");
    let mut process = Process::start(command).unwrap();
    let status = eventually("the broker to exit", TIMEOUT, || process.ended());
    assert!(!status.success(), "{reason}");
    assert!(process.lines().iter().any(|line| line.contains(reason)), "{reason}: {:?}", process.lines());
}

#[test]
fn retention_that_deletes_every_record_is_rejected() {
    for key in ["log.retention.hours", "log.retention.minutes", "log.retention.ms"] {
        let properties = format!("{}{key}=0\n", node().1);
        assert_rejected(&properties, &format!("Invalid value 0 for configuration {key}"));
    }
}

#[test]
fn empty_and_duplicate_log_dirs_are_rejected() {
    for (dirs, reason) in [("data,", "An entry is empty"), ("data,data/", "are one directory")] {
        assert_rejected(&node().1.replace("log.dirs=data", &format!("log.dirs={dirs}")), reason);
    }
}

#[test]
fn keys_of_other_versions_and_plug_ins_do_not_stop_a_broker() {
    let foreign = [
        "zookeeper.connect=zk:2181",
        "inter.broker.protocol.version=3.9",
        "log.message.format.version=3.0",
        "confluent.metrics.reporter.bootstrap.servers=kafka:9092",
        "metric.reporters=io.confluent.metrics.reporter.ConfluentMetricsReporter",
    ];
    for line in foreign {
        serves(&|text| format!("{text}{line}\n").into_bytes());
    }
}

#[test]
fn files_start_the_same_broker_however_editors_save_them() {
    let utf_16 = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect()
    };
    serves(&|text| format!("\u{feff}{text}").into_bytes());
    serves(&|text| utf_16(&text, u16::to_le_bytes));
    serves(&|text| utf_16(&text, u16::to_be_bytes));
    serves(&|text| text.replace('\n', "\r\n").into_bytes());
    serves(&|text| text.replace('\n', " \t \n").into_bytes());
}

/// Starts a broker from a properties file encoded by `save`, and checks that it uses the configured data directory.
fn serves(save: &dyn Fn(String) -> Vec<u8>) {
    let dir = TempDir::new().unwrap();
    let (address, properties) = node();
    let mut command = broker(dir.path(), save(properties));
    command.env("MILENA_HTTP_LISTEN", "127.0.0.1:0");
    let mut process = Process::start(command).unwrap();
    process.line_with("broker started", TIMEOUT);
    assert_eq!(&*await_metadata(&address).brokers[0].host, "127.0.0.1");
    assert_eq!(subdirectories(dir.path()), ["data"]);
}

fn subdirectories(path: &Path) -> Vec<String> {
    let entries = fs::read_dir(path).unwrap().map(Result::unwrap).filter(|entry| entry.path().is_dir());
    entries.map(|entry| entry.file_name().into_string().unwrap()).collect()
}

/// Uses the variable names of Bitnami's images.
#[test]
fn variables_of_other_images_are_supported() {
    let dir = TempDir::new().unwrap();
    let (client, controller) = (free_port().unwrap(), free_port().unwrap());
    let listeners = format!("PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{controller}");
    let mut command = program(dir.path());
    command.env("MILENA_HTTP_LISTEN", "127.0.0.1:0").envs([
        ("KAFKA_CFG_NODE_ID", "7"),
        ("KAFKA_CFG_PROCESS_ROLES", "broker,controller"),
        ("KAFKA_CFG_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("KAFKA_CFG_LISTENERS", &listeners),
        ("KAFKA_CFG_LOG_DIRS", "data"),
    ]);
    let _process = Process::start(command).unwrap();
    assert_eq!(await_metadata(&format!("127.0.0.1:{client}")).brokers[0].node_id, 7);
}
