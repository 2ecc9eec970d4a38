//! Tests the life of a cluster: its feature levels, a stop, and the data that outlives its deletion.

use anyhow::Result;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use milena_tests::{Process, TestBroker};
use serde_json::{Value, json};

use crate::api::until;
use crate::cluster::{small, with};
use crate::fixture::Fixture;
use crate::running::Running;
use crate::topic::{create, describe, kafka};
use crate::topic_safety::used_topic;
use crate::user::user;

const STOPPED: (&str, &str, &str) = ("Ready", "False", "Stopped");
const STARTING: (&str, &str, &str) = ("Ready", "False", "BrokersStarting");
const PVC: &str = "PersistentVolumeClaim";

/// Deletes a topic, a user and then their cluster, whose volumes are kept.
async fn check_deletion(is_operator_down: bool) -> Result<()> {
    let broker = TestBroker::start()?;
    let (fixture, mut operator) = Fixture::with_operator("outlives", Some(&broker)).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    let kinds = ["KafkaTopic", "KafkaUser"];
    used_topic(&fixture, &broker, "kept", None).await?;
    fixture.apply("KafkaUser", "kept", user(json!([]))).await?;
    fixture.await_ready("KafkaUser", "kept").await;
    let created = Timestamp::now().as_second();
    if is_operator_down {
        operator.kill();
    }
    for kind in kinds {
        fixture.delete(kind, "kept").await?;
    }
    if !is_operator_down {
        fixture.await_condition("KafkaUser", "kept", ("Ready", "False", "DeletionDelayed")).await;
    }
    fixture.remove("KafkaCluster", "demo").await?;
    until("the next second", || async { (Timestamp::now().as_second() > created).then_some(()) }).await;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    let _next = is_operator_down.then(|| fixture.operator(Some(&broker))).transpose()?;
    for kind in kinds {
        fixture.await_gone(kind, "kept").await;
    }
    assert!(describe(&kafka(&broker), "kept").await.is_some());
    assert!(!kafka(&broker).describe_passwords(&["kept".to_owned()]).await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn topics_and_users_stay_on_volumes_that_are_kept() -> Result<()> {
    check_deletion(false).await
}

#[tokio::test]
async fn pending_deletion_does_not_reach_the_next_cluster() -> Result<()> {
    check_deletion(true).await
}

#[tokio::test]
async fn ca_stays_with_the_backup() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("ca-stays", None).await?;
    let spec = json!({"brokers": 1, "storage": {"size": "1Gi"}, "deleteClaims": true});
    fixture.apply("KafkaCluster", "demo", json!({"spec": spec})).await?;
    let owner = "/metadata/ownerReferences/0/name";
    fixture.await_field("Secret", "demo-ca", owner, json!("demo")).await;
    fixture.change(json!({"objectStorage": {"url": "file:///bucket"}})).await?;
    fixture.await_field("Secret", "demo-ca", owner, Value::Null).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_on_retained_volumes_keeps_its_id_and_grows() -> Result<()> {
    let running = Running::start("retained", json!({})).await?;
    let (fixture, id) = (&running.fixture, running.await_ready().await["clusterId"].take());
    fixture.remove("KafkaCluster", "demo").await?;
    fixture.await_gone("Pod", "demo-broker-0").await;
    fixture.remove(PVC, "data-demo-broker-0").await?;
    running.kubelet.retain_volume("demo-broker-0").await?;

    fixture.apply("KafkaCluster", "demo", running.manifest.clone()).await?;
    assert_eq!(running.await_ready().await["clusterId"], id);
    fixture.change(json!({"brokers": 2})).await?;
    running.await_ready().await;
    assert_eq!(running.admin().describe_cluster().await?.brokers.len(), 2);
    fixture
        .await_field(PVC, "data-demo-broker-1", "/metadata/annotations/kafka.milena.dev~1cluster-id", id)
        .await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn feature_levels_are_pinned_and_raised_without_a_restart() -> Result<()> {
    let running = Running::start("levels", json!({"metadataVersion": "4.3"})).await?;
    let levels = |status: Value| json!([status["metadataVersion"], status["features"]["share.version"]]);
    let (status, pods) = (running.await_ready().await, running.fixture.list("Pod").await?);
    assert_eq!(status["versions"], json!([env!("CARGO_PKG_VERSION")]));
    assert_eq!(levels(status), json!(["4.3-IV0", 1]));
    running.fixture.change(json!({"metadataVersion": "4.4"})).await?;
    assert_eq!(levels(running.await_ready().await), json!(["4.4-IV2", 2]));
    for (release, reason) in [("4.3", "MetadataVersionNotApplied"), ("9.9", "InvalidMetadataVersion")] {
        running.fixture.change(json!({"metadataVersion": release})).await?;
        running.await_degraded(reason).await;
    }
    assert_eq!(running.kept(&pods).await?, 1);
    Ok(())
}

/// Starts a cluster, and then replaces its operator with one that has another value of a variable.
async fn replace_operator(variable: &str, status: Value) -> Result<(Fixture, Process)> {
    let (fixture, mut operator) = Fixture::with_operator("replaced", None).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    fixture.await_condition("KafkaCluster", "demo", STARTING).await;
    operator.kill();
    fixture.merge_status("KafkaCluster", "demo", status).await?;
    fixture
        .merge("ServiceAccount", "demo-broker", json!({"imagePullSecrets": [{"name": "platform"}]}))
        .await?;
    let mut command = fixture.operator_command("operator-0", None)?;
    command.env(variable, "other");
    Ok((fixture, Process::start(command)?))
}

#[tokio::test]
async fn earlier_operator_does_not_roll_out_an_image_that_cannot_read_the_cluster() -> Result<()> {
    let (fixture, _operator) =
        replace_operator("MILENA_BROKER_IMAGE", json!({"features": {"metadata.version": 99}})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "ImageTooOld")).await;
    assert_eq!(fixture.await_object("StatefulSet", "demo-broker").await.metadata.generation, Some(1));
    Ok(())
}

#[tokio::test]
async fn pull_secrets_of_the_operator_reach_the_brokers_without_a_restart() -> Result<()> {
    let (fixture, _operator) = replace_operator("MILENA_IMAGE_PULL_SECRETS", json!({})).await?;
    let expected = json!([{"name": "other"}, {"name": "platform"}]);
    fixture.await_field("ServiceAccount", "demo-broker", "/imagePullSecrets", expected).await;
    assert_eq!(fixture.await_object("StatefulSet", "demo-broker").await.metadata.generation, Some(1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_cluster_returns_with_its_topics() -> Result<()> {
    let running =
        Running::start("stop", json!({"controllers": {"replicas": 1, "storage": {"size": "1Gi"}}})).await?;
    create(&running.admin(), "orders", 1).await?;
    running.fixture.change(json!({"stopped": true})).await?;
    running.fixture.await_condition("KafkaCluster", "demo", STOPPED).await;
    assert!(running.fixture.list("Pod").await?.is_empty());
    running.fixture.change(json!({"controllers": null})).await?;
    running.await_degraded("InvalidControllers").await;
    running
        .fixture
        .change(json!({"stopped": false, "controllers": running.manifest["spec"]["controllers"]}))
        .await?;
    running.await_ready().await;
    assert!(describe(&running.admin(), "orders").await.is_some());
    Ok(())
}

#[tokio::test]
async fn edits_during_a_stop_lose_no_broker_and_no_volume() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("stopped", None).await?;
    let mut cluster = with("brokers", json!(4));
    cluster["spec"]["deleteClaims"] = json!(true);
    fixture.apply("KafkaCluster", "demo", cluster).await?;
    fixture
        .await_field(PVC, "data-demo-broker-3", "/metadata/ownerReferences/0/kind", json!("StatefulSet"))
        .await;
    for change in
        [json!({"stopped": true}), json!({"brokers": 5}), json!({"brokers": 3, "deleteClaims": false})]
    {
        fixture.change(change).await?;
        fixture.await_condition("KafkaCluster", "demo", STOPPED).await;
    }
    assert_eq!(fixture.list(PVC).await?.iter().filter(|it| it.owner_references().is_empty()).count(), 4);
    fixture.change(json!({"stopped": null})).await?;
    fixture.await_field("StatefulSet", "demo-broker", "/spec/replicas", json!(4)).await;

    let spec = json!({"brokers": 1, "stopped": true, "storage": {"size": "1Gi", "ephemeral": true}});
    fixture.apply("KafkaCluster", "other", json!({"spec": spec})).await?;
    fixture.await_condition("KafkaCluster", "other", ("Ready", "False", "InvalidStorage")).await;
    Ok(())
}
