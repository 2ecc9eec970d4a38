//! Tests that an unreadable resource, a forbidden namespace or a rejected object affects only what depends on it, and is reported.

use std::time::Duration;

use anyhow::Result;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams, PostParams};
use milena_tests::{Process, TestBroker, http};
use serde_json::{Value, json};

use crate::api::until;
use crate::cluster::{small, with};
use crate::fixture::Fixture;

/// Waits until the operator's metrics have, or do not have, a line that starts with `series`.
pub(crate) async fn await_metric(operator: &mut Process, series: &str, is_present: bool) {
    let line = operator.line_with("serving metrics", Duration::from_secs(60));
    let address = line.rsplit("address=").next().expect("an address");
    until(series, || async {
        let page = http::send_request(address, "GET /metrics", "", &[]).ok()?.body;
        (page.contains(&format!("\nmilena_operator_{series}")) == is_present).then_some(())
    })
    .await;
}

/// Held while a test changes the CRD, or depends on the bound that is changed.
pub(crate) static CRD_BOUND: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

async fn set_renewal_days_maximum(fixture: &Fixture, maximum: i64) -> Result<()> {
    let path = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/clusterCa/properties/renewalDays/maximum";
    let patch = serde_json::from_value(json!([{"op": "replace", "path": path, "value": maximum}]))?;
    let api = fixture.global_api("CustomResourceDefinition");
    api.patch("kafkaclusters.kafka.milena.dev", &PatchParams::default(), &Patch::<Value>::Json(patch))
        .await?;
    Ok(())
}

#[tokio::test]
async fn unreadable_cluster_is_reported_and_stops_no_other() -> Result<()> {
    let broker = TestBroker::start()?;
    let (fixture, mut operator) = Fixture::with_operator("unreadable", Some(&broker)).await?;
    let topic = json!({"spec": {"clusterRef": {"name": "odd"}, "partitions": 1}});
    fixture.apply("KafkaCluster", "odd", small()).await?;
    fixture.apply("KafkaTopic", "orders", topic.clone()).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    operator.kill();

    // A CRD without a bound stores a number that the operator cannot decode.
    let bound = CRD_BOUND.lock().await;
    set_renewal_days_maximum(&fixture, 1 << 50).await?;
    let odd = with("clusterCa", json!({"renewalDays": 202_612_260_930_i64}));
    until("the number is stored", || async { fixture.apply("KafkaCluster", "odd", odd.clone()).await.ok() })
        .await;
    set_renewal_days_maximum(&fixture, 3650).await?;
    until("the bound applies again", || async {
        fixture.delete("KafkaCluster", "probe").await.ok();
        fixture.apply("KafkaCluster", "probe", odd.clone()).await.err()
    })
    .await;
    drop(bound);
    let _operator = fixture.operator(Some(&broker))?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    fixture.await_object("StatefulSet", "demo-broker").await;
    let message = fixture.await_condition("KafkaCluster", "odd", ("Stalled", "True", "Unreadable")).await;
    assert!(message.contains("202612260930"), "{message}");
    fixture.apply("KafkaTopic", "later", topic).await?;
    fixture.await_condition("KafkaTopic", "later", ("Ready", "False", "ClusterUnreadable")).await;
    assert_eq!(fixture.await_ready("KafkaTopic", "orders").await.finalizers().len(), 1);

    fixture.apply("KafkaCluster", "odd", small()).await?;
    fixture.await_ready("KafkaTopic", "later").await;
    fixture.await_condition("KafkaCluster", "odd", ("Degraded", "False", "AsExpected")).await;
    assert!(!fixture.await_object("KafkaCluster", "odd").await.data.to_string().contains("Stalled"));
    Ok(())
}

#[tokio::test]
async fn forbidden_namespace_is_reported_and_stops_no_other() -> Result<()> {
    let fixture = Fixture::with_others("forbidden", &["closed"]).await?;
    let closed = fixture.other("closed");
    fixture.grant_only_in(&fixture.namespace).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    let pods =
        kube::Api::<k8s_openapi::api::core::v1::Pod>::namespaced(fixture.operator_client().await?, &closed);
    until("the namespace is forbidden", || async { pods.list(&Default::default()).await.err() }).await;
    let mut operator = fixture.operator(None)?;
    fixture.await_object("StatefulSet", "demo-broker").await;
    await_metric(
        &mut operator,
        &format!(r#"watch_failing{{kind="KafkaCluster",watched_namespace="{closed}"}} 1"#),
        true,
    )
    .await;
    until("an Event names the namespace", || async {
        let events =
            fixture.api(&fixture.operator_namespace(), "Event").list(&Default::default()).await.ok()?;
        events
            .into_iter()
            .find(|it| it.data["reason"] == "WatchFailed" && it.data["note"].to_string().contains(&closed))
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn rejected_load_balancer_stops_no_other_change() -> Result<()> {
    let fixture = Fixture::new("quota").await?;
    let none = json!({"services.loadbalancers": "0"});
    fixture.apply("ResourceQuota", "none", json!({"spec": {"hard": none}})).await?;
    fixture.merge_status("ResourceQuota", "none", json!({"hard": none, "used": none})).await?;
    let probe =
        json!({"metadata": {"name": "probe"}, "spec": {"type": "LoadBalancer", "ports": [{"port": 1}]}});
    let (probe, dry_run) =
        (serde_json::from_value(probe)?, PostParams { dry_run: true, field_manager: None });
    let services = fixture.api(&fixture.namespace, "Service");
    until("the quota applies", || async { services.create(&dry_run, &probe).await.err() }).await;
    let _operator = fixture.operator(None)?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    fixture.pretend_ready("demo-broker-0").await?;
    let pod = fixture.await_object("Pod", "demo-broker-0").await;

    let listeners =
        json!([{"name": "plain", "port": 9092}, {"name": "outer", "port": 9094, "type": "LoadBalancer"}]);
    fixture.apply("KafkaCluster", "demo", with("listeners", listeners)).await?;
    let message = fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "ApplyFailed")).await;
    assert!(message.contains("demo-broker-0-outer") && message.contains("quota"), "{message}");
    fixture.await_replaced("Pod", &pod).await;
    let budget = fixture.await_object("PodDisruptionBudget", "demo-broker").await;
    fixture.delete("PodDisruptionBudget", "demo-broker").await?;
    fixture.await_replaced("PodDisruptionBudget", &budget).await;
    Ok(())
}

#[tokio::test]
async fn conditions_are_metrics_until_the_resource_is_deleted() -> Result<()> {
    let (fixture, mut operator) = Fixture::with_operator("gauges", None).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    let labels = format!(r#"cluster_namespace="{}",cluster_name="demo""#, fixture.namespace);
    fixture
        .apply("KafkaTopic", "orders", json!({"spec": {"clusterRef": {"name": "demo"}, "partitions": 1}}))
        .await?;
    for series in [
        format!(r#"cluster_condition{{{labels},type="Ready",reason="BrokersStarting"}} 0"#),
        format!("cluster_brokers{{{labels}}} 1"),
        format!("cluster_ready_brokers{{{labels}}} 0"),
        format!(
            r#"resource_conditions{{{labels},kind="KafkaTopic",type="Ready",status="False",reason="ClusterNotReady"}} 1"#
        ),
    ] {
        await_metric(&mut operator, &series, true).await;
    }
    fixture.delete("KafkaCluster", "demo").await?;
    await_metric(&mut operator, "cluster_", false).await;
    Ok(())
}
