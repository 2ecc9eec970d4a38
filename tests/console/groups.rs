//! Tests the pages of consumer, share and streams groups: epochs, partitions being reassigned, records that members have
//! acquired, and tasks.

use milena_client::{AcknowledgeType, ShareConsumer};
use milena_protocol::records::Compression;
use milena_protocol::{PartitionIndex, Uuid};
use milena_tests::request;
use serde_json::json;

use crate::fixture::{Fixture, WRITES, column, record};
use crate::streams_members;

#[tokio::test(flavor = "multi_thread")]
async fn partition_moving_to_another_member_is_shown() {
    let fixture = Fixture::open(1, &[]);
    fixture.topic("orders", 2, 1).await;
    fixture.commit("readers", "orders", 0).await;
    let join = |member: &str| {
        let request = request::join_consumer_group("readers", member, "orders");
        fixture.cluster.node(1).send(1, &request).unwrap().error_code == 0
    };
    assert!(join("a"));
    let page = fixture
        .console
        .wait_for_data("group?id=readers", |page| join("<b>") && page["state"] == "Reconciling");
    assert_eq!(
        (&page["kind"], column(&page["members"], "/epoch")),
        (&json!("consumer"), vec![json!(3), json!(2)])
    );
    assert_eq!(column(&page["partitions"], "/next_member"), [json!(null), json!("<b>")]);
    let html = milena_tests::http::send_request(&fixture.console.address, "GET /group?id=readers", "", b"")
        .unwrap()
        .body;
    assert!(html.contains("moves to <code>&lt;b&gt;</code>"), "{html}");
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_a_share_group_are_counted_and_its_start_is_reset() {
    use AcknowledgeType::{Accept, Reject, Release};
    let fixture = Fixture::open(1, &[WRITES]);
    fixture.topic("jobs", 1, 1).await;
    fixture.write(Compression::None, (0..10).map(|_| record("jobs", "k", "v"))).await;
    fixture
        .admin
        .alter_share_group_offsets("workers", &[(("jobs".to_owned(), PartitionIndex(0)), 0)].into())
        .await
        .unwrap();
    let mut member = ShareConsumer::new(fixture.admin.clone(), "workers", Uuid::from_u128(1), "jobs");
    let mut polled = Vec::new();
    while polled.is_empty() {
        polled = member.poll(8).await.unwrap();
    }
    member.acknowledge(&polled[0], &[Accept, Release, Release, Reject]).await.unwrap();
    let partition = &fixture.console.data("group?id=workers")["partitions"][0];
    assert_eq!(
        ["committed", "lag", "held", "released", "given_up"].map(|field| partition[field].clone()),
        [1, 8, 4, 2, 1]
    );
    let (_, metrics) = fixture.cluster.node(1).page("/metrics").unwrap();
    assert!(
        metrics.contains(r#"milena_share_held_records{group="workers",topic="jobs",partition="0"} 4"#),
        "{metrics}"
    );
    member.close().await.unwrap();
    fixture.console.change("reset", &json!({"id": "workers", "offsets": "jobs:0:7"}));
    fixture.console.wait_for_data("groups", |page| column(&page["groups"], "/lag") == [3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_endpoints_and_lag_of_a_streams_group_are_shown() {
    let fixture = Fixture::configured(&streams_members::SETTINGS);
    let (bootstrap, members) = (fixture.cluster.bootstrap(), ["<b>", "a"]);
    streams_members::create_topics(&bootstrap, 1);
    fixture.write(Compression::None, (0..3).map(|_| record("extra", "k", "v"))).await;
    fixture.commit("app", "extra", 1).await;
    streams_members::join(&bootstrap, &members);
    let page = fixture.console.data("group?id=app");
    assert_eq!(json!([page["kind"], page["state"], page["lag"]]), json!(["streams", "Stable", 2]));
    assert_eq!(column(&page["partitions"], "/readers"), [1; 5]);
    assert_eq!(column(&page["tasks"], "/endpoint"), ["<b>.invalid:8080", "a.invalid:8080"]);
    let tasks = |role: &str| {
        let lists: Vec<Vec<String>> = serde_json::from_value(column(&page["tasks"], role).into()).unwrap();
        let mut ids = lists.concat();
        ids.sort();
        ids
    };
    assert_eq!(tasks("/active"), ["0_0", "0_1", "1_0", "1_1"]);
    assert_eq!(tasks("/standby"), ["1_0", "1_1"]);
    let html = fixture.console.request("GET /group?id=app", "").body;
    assert!(html.contains("&lt;b&gt;.invalid:8080"), "{html}");
    fixture.console.wait_for_data("groups", |page| column(&page["groups"], "/members") == [2]);
    streams_members::leave(&bootstrap, &members);
    // A reset skips repartition topics.
    fixture.commit("app", "app-words-repartition", 0).await;
    assert_eq!(fixture.console.data("reset?id=app&to=latest")["offsets"], "extra:0:3");
}
