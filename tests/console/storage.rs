//! Tests that the overview and topic pages report replicas that cannot serve reads or cannot append.

use std::fs;

use milena_protocol::ErrorCode;
use milena_tests::SmallDisk;
use serde_json::json;
use tempfile::TempDir;

use crate::fixture::{ConsoleClient, Fixture};

fn await_problem(console: &ConsoleClient, text: &str, is_shown: bool) {
    console.wait_for_data("", |page| page["problems"].to_string().contains(text) == is_shown);
}

#[tokio::test(flavor = "multi_thread")]
async fn log_that_another_broker_cannot_open_is_named() {
    let fixture = Fixture::open(2, &[]);
    let obstacle = fixture.cluster.node(2).dir().join("data/orders-0");
    fs::write(&obstacle, "not a directory").unwrap();
    fixture.topic("orders", 2, 2).await;
    let text = "Broker 2 cannot open or write the log of orders-0.";
    await_problem(&fixture.console, text, true);
    let partitions = &fixture.console.data("topic?name=orders")["partitions"];
    assert_eq!(partitions[0]["unavailable"], json!([{"broker": 2, "reason": "closed"}]));
    assert_eq!(partitions[1]["unavailable"], json!([]));
    assert!(fixture.console.request("GET /topic?name=orders", "").body.contains(text));

    fs::remove_file(&obstacle).unwrap();
    await_problem(&fixture.console, text, false);
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_replica_that_cannot_create_its_log_is_named() {
    let fixture = Fixture::open(1, &[]);
    let obstacle = fixture.cluster.node(1).dir().join("data/orders-0");
    fs::write(&obstacle, "not a directory").unwrap();
    fixture.topic("orders", 2, 1).await;
    let text = "Broker 1 cannot open or write the log of orders-0.";
    await_problem(&fixture.console, text, true);
    assert_eq!(fixture.console.data("topic?name=orders")["partitions"][1]["unavailable"], json!([]));

    fs::remove_file(&obstacle).unwrap();
    await_problem(&fixture.console, text, false);
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_replica_on_a_full_disk_is_named() {
    let mount_point = TempDir::with_prefix("milena-disk-").unwrap();
    let disk = SmallDisk::mount(mount_point.path(), 16 << 20);
    let log_dirs = mount_point.path().join("data").display().to_string();
    let fixture =
        Fixture::configured(&[("log.dirs", log_dirs.as_str()), ("metadata.log.dir", "{directory}/metadata")]);
    fixture.topic("orders", 1, 1).await;
    let values = ["x".repeat(100_000)];
    fixture.cluster.append(("orders", 0), &values);
    disk.fill();
    let rejected = fixture.cluster.node(1).append(("orders", 0), &values).unwrap();
    assert_eq!(rejected, Err(ErrorCode::KafkaStorageError));
    let text = "Broker 1 cannot append to orders-0: its disk is full.";
    await_problem(&fixture.console, text, true);
    let partitions = &fixture.console.data("topic?name=orders")["partitions"];
    assert_eq!(partitions[0]["unavailable"], json!([{"broker": 1, "reason": "directory_full"}]));

    disk.free();
    await_problem(&fixture.console, text, false);
}
