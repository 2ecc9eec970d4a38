//! Tests that the console and the metrics show the progress and the problems of a mirror.

use milena_client::admin::{ConfigChange, ConfigResource};
use milena_protocol::records::Compression;
use milena_tests::{eventually, http};
use serde_json::json;

use crate::TIMEOUT;
use crate::fixture::{Fixture, column, record};

/// Creates the mirror `old`.
async fn create(target: &Fixture, source: &Fixture, setting: (&str, &str)) {
    let address = source.cluster.bootstrap();
    let settings = [("bootstrap.servers", address.as_str()), setting]
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
    target.admin.set_mirror("old", &settings.into()).await.unwrap();
}

/// Waits until a series of the mirror `old` has a value for which `holds` is true.
fn wait_for_metric(target: &Fixture, name: &str, other_labels: &str, holds: impl Fn(i64) -> bool) {
    let series = format!("milena_mirror_{name}{{mirror=\"old\"{other_labels}}} ");
    let address = target.cluster.node(1).http().unwrap();
    eventually(&series, TIMEOUT, || {
        let page = http::send_request(&address, "GET /metrics", "", b"").unwrap().body;
        let value = page.lines().find_map(|line| line.strip_prefix(series.as_str()))?;
        holds(value.parse().unwrap()).then_some(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn states_warnings_and_errors_are_shown_to_users_who_may_describe_the_cluster() {
    let (mut source, target) = (Fixture::open(1, &[]), Fixture::secured("SASL_PLAINTEXT", &[], &[]));
    let (root, alice) = (target.console.logged_in("root:secret"), target.console.logged_in("alice:secret"));
    assert_eq!(root.data("mirrors")["count"], 0);
    for (topic, partitions) in [("orders", 1), ("wide", 60), ("existing", 1)] {
        source.topic(topic, partitions, 1).await;
    }
    target.topic("existing", 1, 1).await;
    source.write(Compression::None, (0..5).map(|_| record("orders", "k", "v"))).await;
    create(&target, &source, ("groups", "shop")).await;

    root.wait_for_data("mirrors", |page| {
        let mirror = &page["mirrors"][0];
        mirror["states"] == json!({"following": 61}) && mirror["lag"] == 0 && mirror["last_sync_ms"].is_i64()
    });
    let found = root.wait_for_data("mirror?name=old&search=ORD", |page| page["partitions"][0]["end"] == 5);
    assert_eq!(column(&found["partitions"], "/source_end"), [5]);
    assert_eq!(found["groups_pattern"], "shop");
    root.wait_for_data("mirror?name=old", |page| page["warnings"].to_string().contains("existing"));
    let differences = root.data("mirror?name=old&verify=true")["differences"].take();
    assert_eq!(column(&differences, "/severity"), ["blocker"; 2], "the topic and the pattern: {differences}");
    assert!(root.request("GET /mirror?name=old&verify=true", "").body.contains("block a promotion: 2."));
    let rows =
        |part: i32| column(&root.data(&format!("mirror?name=old&part={part}"))["partitions"], "/topic").len();
    assert_eq!([1, 2].map(rows), [50, 11]);
    for (page, status) in [("mirrors", 200), ("mirror?name=old", 200), ("mirror?name=missing", 404)] {
        assert_eq!(
            [&target.console, &alice, &root].map(|user| user.get(page).status),
            [401, 403, status],
            "{page}"
        );
    }
    wait_for_metric(&target, "lag_records", r#",topic="orders",partition="0""#, |lag| lag == 0);
    for name in ["failed_partitions", "retrying_partitions", "sync_failing", "promoted_topics_behind"] {
        wait_for_metric(&target, name, "", |value| value == 0);
    }
    for name in ["sync_warnings", "skipped_topics", "last_sync_timestamp_seconds"] {
        wait_for_metric(&target, name, "", |value| value > 0);
    }

    let failure = [("mirror.failed.59".to_owned(), ConfigChange::Set("<b>diverged".to_owned()))].into();
    let altered =
        target.admin.incremental_alter_configs(&[(ConfigResource::topic("wide"), failure)], false).await;
    assert!(altered.unwrap().values().all(Result::is_ok));
    source.cluster.kill(1);
    let page = root
        .wait_for_data("mirror?name=old", |page| page["error"].is_string() && page["partition_errors"] == 61);
    assert_eq!(page["states"], json!({"failed": 1, "following": 60}));
    assert_eq!(page["partitions"][0]["partition"], 59);
    assert!(root.request("GET /mirror?name=old", "").body.contains("&lt;b&gt;diverged"));
    assert!(root.request("GET /mirrors", "").body.contains(r#"href="mirror?name=old""#));
    for (name, expected) in [("failed_partitions", 1), ("retrying_partitions", 60), ("sync_failing", 1)] {
        wait_for_metric(&target, name, "", |value| value == expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn throttled_mirror_shows_its_lag() {
    let (source, target) = (Fixture::open(1, &[]), Fixture::open(1, &[]));
    source.topic("orders", 1, 1).await;
    source.write(Compression::None, (0..20).map(|_| record("orders", "k", "x".repeat(1 << 20)))).await;
    create(&target, &source, ("rate.bytes", "1024")).await;

    let page = target.console.wait_for_data("mirror?name=old", |page| page["lag"].as_i64() > Some(0));
    assert_eq!(page["lag"], 20 - page["partitions"][0]["end"].as_i64().unwrap());
    wait_for_metric(&target, "lag_records", r#",topic="orders",partition="0""#, |lag| (1..20).contains(&lag));
    wait_for_metric(&target, "max_lag_records", "", |lag| (1..20).contains(&lag));
}
