//! Starts a broker with the data of a small shop, and runs `usability.mjs` against its console in Chromium.

use std::process::Command;

use milena_client::ProducerRecord;
use milena_protocol::records::Compression;
use milena_protocol::{PartitionIndex, Timestamp};
use milena_tests::Process;
use serde_json::json;

use crate::browser::run_script;
use crate::fixture::{Fixture, column, record};

/// 2026-05-04 09:00 UTC.
const MORNING_MS: i64 = 1_777_885_200_000;

fn order(number: i32) -> ProducerRecord {
    let pick = |choices: &[&'static str]| choices[number as usize % choices.len()];
    let value = format!(
        r#"{{"id":{number},"status":"{}","cents":{},"express":{},"customer":{{"city":"{}","country":"{}"}},"item":"{}"}}"#,
        pick(&["paid", "shipped", "paid", "placed"]),
        990 + number * 7919 % 20_000,
        number % 7 == 0,
        pick(&["Lagos", "Leipzig", "Osaka"]),
        pick(&["NG", "DE", "JP"]),
        pick(&["desk lamp", "kettle", "backpack", "headphones", "notebook"]),
    );
    let trace = format!("{:08x}", number.wrapping_mul(0x5bd1_e995));
    ProducerRecord {
        partition: Some(PartitionIndex(number % 3)),
        timestamp: Some(Timestamp(MORNING_MS + i64::from(number * 1000 + number * 377 % 1000))),
        headers: vec![
            ("source".to_owned(), Some("checkout".into())),
            ("trace-id".to_owned(), Some(trace.into())),
        ],
        ..record("orders", &format!("order-{number}"), value)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_are_usable_on_a_laptop_and_on_a_phone() {
    let fixture = Fixture::secured("SASL_PLAINTEXT", &[], &[]);
    let root = fixture.console.logged_in("root:secret");
    fixture.topic("orders", 3, 1).await;
    for (name, configuration) in [
        ("customers", "cleanup.policy=compact"),
        ("page-views", "retention.ms=86400000"),
        ("payments", ""),
        ("returns", ""),
        ("warehouse.inventory.stock_level_changes.europe_west.v2", ""),
    ] {
        root.change("create-topic", &json!({"name": name, "partitions": 2, "configuration": configuration}));
    }
    fixture.write(Compression::None, (0..4500).map(order)).await;
    for topic in ["customers", "returns"] {
        let numbered = |number: i32| record(topic, &number.to_string(), format!(r#"{{"id":{number}}}"#));
        fixture.write(Compression::None, (0..120).map(numbered)).await;
    }
    fixture.commit("billing", "orders", 250).await;
    fixture.commit("search-index", "page-views", 0).await;
    fixture.begin("checkout-1", "payments");
    root.change("rules", &json!({"principal": "User:alice", "operation": "read", "name": "orders"}));
    root.change("quotas", &json!({"user": "alice", "limit": 10_485_760}));
    let mut member = Command::new("kcat");
    member.args([
        "-b",
        &fixture.cluster.bootstrap(),
        "-X",
        "client.id=shipping-1",
        "-G",
        "shipping",
        "orders",
    ]);
    let _member = Process::start(member).unwrap();
    root.wait_for_data("groups", |page| column(&page["groups"], "/members") == [0, 0, 1]);
    let (_, metrics) = fixture.cluster.node(1).page("/metrics").unwrap();
    assert!(!metrics.contains(r#"milena_request_errors_total{api="ConsumerGroupDescribe""#), "{metrics}");
    run_script("usability.mjs", &fixture, &[]);
}
