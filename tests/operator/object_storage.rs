//! Tests of clusters with `spec.objectStorage`: credentials, deletions, and the loss of all volumes.

use std::collections::BTreeMap;

use anyhow::Result;
use k8s_openapi::jiff::Timestamp;
use milena_client::admin::PasswordChange;
use milena_client::security::scram::{Hash, SaltedPassword};
use milena_client::{Admin, Options};
use milena_tests::{Flavor, TestBroker};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::api::until;
use crate::cluster::with;
use crate::fixture::Fixture;
use crate::kubelet::{Kubelet, Network};
use crate::mirror::mirror;
use crate::topic::{create, describe, kafka};
use crate::topic_safety::used_topic;
use crate::user::{SecuredBroker, user};

const CURRENT: (&str, &str, &str) = ("BackupCurrent", "True", "Current");

fn cluster(bucket: &TempDir) -> Value {
    with("objectStorage", json!({"url": format!("file://{}", bucket.path().display())}))
}

#[tokio::test]
async fn only_new_and_usable_credentials_restart_the_pods() -> Result<()> {
    let (fixture, bucket) = (Fixture::new("credentials").await?, TempDir::new()?);
    let _operator = fixture.operator(None)?;
    let mut manifest = cluster(&bucket);
    manifest["spec"]["objectStorage"]["credentialsSecret"] = json!("keys");
    fixture.apply("KafkaCluster", "demo", manifest).await?;
    let unusable = ("Degraded", "True", "CredentialsUnusable");
    fixture.await_condition("KafkaCluster", "demo", unusable).await;
    let keys = |id: &str| json!({"stringData": {"AWS_ACCESS_KEY_ID": id}});
    fixture.apply("Secret", "keys", keys("first")).await?;
    let pod = fixture.await_object("Pod", "demo-broker-0").await;
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "BrokersStarting")).await;

    fixture.merge("Secret", "keys", json!({"stringData": {"KAFKA_LOG_DIRS": "/tmp"}})).await?;
    assert!(fixture.await_condition("KafkaCluster", "demo", unusable).await.contains("KAFKA_LOG_DIRS"));
    fixture.delete("Secret", "keys").await?;
    fixture.apply("Secret", "keys", keys("first")).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "BrokersStarting")).await;
    assert!(fixture.is_kept("Pod", &pod).await);

    fixture.apply("Secret", "keys", keys("second")).await?;
    fixture.await_replaced("Pod", &pod).await;
    Ok(())
}

#[tokio::test]
async fn topics_and_users_stay_in_kafka_if_their_cluster_is_deleted_right_after_them() -> Result<()> {
    let (fixture, bucket, broker) = (Fixture::new("delayed").await?, TempDir::new()?, TestBroker::start()?);
    let _operator = fixture.operator(Some(&broker))?;
    fixture.apply("KafkaCluster", "demo", cluster(&bucket)).await?;
    used_topic(&fixture, &broker, "deleted", Some(0)).await?;
    used_topic(&fixture, &broker, "kept", None).await?;
    fixture.apply("KafkaUser", "kept", user(json!([]))).await?;
    fixture.await_ready("KafkaUser", "kept").await;
    let requested = Timestamp::now();
    fixture.delete("KafkaTopic", "deleted").await?;
    fixture.await_event("deleted", "TopicDeleted").await;
    let notes = fixture.notes("deleted").await;
    let time = notes.iter().find_map(|note| note.split_once("deleted at ")?.1.parse::<Timestamp>().ok());
    assert!(time.is_some_and(|time| requested < time && time < Timestamp::now()), "{notes:?}");

    for kind in ["KafkaTopic", "KafkaUser"] {
        fixture.delete(kind, "kept").await?;
    }
    fixture.await_condition("KafkaUser", "kept", ("Ready", "False", "DeletionDelayed")).await;
    fixture.delete("KafkaCluster", "demo").await?;
    for kind in ["KafkaTopic", "KafkaUser"] {
        fixture.await_gone(kind, "kept").await;
    }
    let kafka = kafka(&broker);
    assert!(describe(&kafka, "deleted").await.is_none() && describe(&kafka, "kept").await.is_some());
    assert!(!kafka.describe_passwords(&["kept".to_owned()]).await?.is_empty());
    Ok(())
}

/// Sets a timeline in the cluster's status, and waits until a version in the status of a resource has it.
async fn start_timeline(fixture: &Fixture, kind: &str, name: &str, version: &str) {
    until(&format!("{version} has the timeline"), || async {
        let status = json!({"objectStorage": {"timeline": "next"}});
        fixture.merge_status("KafkaCluster", "demo", status).await.ok()?;
        let resource = fixture.get(kind, name).await?;
        resource.data["status"][version].as_str()?.ends_with("/next").then_some(())
    })
    .await;
}

#[tokio::test]
async fn restored_password_is_replaced_with_the_one_in_the_secret() -> Result<()> {
    let (fixture, bucket) = (Fixture::new("old-password").await?, TempDir::new()?);
    let secured = SecuredBroker::start()?;
    let _operator = fixture.operator(Some(&secured.broker))?;
    fixture.apply("KafkaCluster", "demo", cluster(&bucket)).await?;
    fixture.await_object("StatefulSet", "demo-broker").await;
    fixture.apply("KafkaUser", "alice", user(json!([]))).await?;
    fixture.await_ready("KafkaUser", "alice").await;
    let secret = fixture.await_object("Secret", "alice").await.data;
    // The operator uses the same iteration count, so it cannot see this change.
    let old = PasswordChange::Set(SaltedPassword::new(Hash::Sha512, "old", 8192));
    let changes = BTreeMap::from([("alice".to_owned(), old)]);
    assert!(kafka(&secured.broker).alter_passwords(&changes).await?["alice"].is_ok());

    start_timeline(&fixture, "KafkaUser", "alice", "secretVersion").await;
    until("the Secret works", || async { secured.client(&secret).ok()?.list_topics().await.ok() }).await;
    Ok(())
}

#[tokio::test]
async fn settings_of_a_mirror_are_written_again_after_a_restore() -> Result<()> {
    let (fixture, bucket) = (Fixture::new("old-mirror").await?, TempDir::new()?);
    let (source, target) = (TestBroker::start()?, TestBroker::start_with(Flavor::Milena, &[])?);
    create(&kafka(&source), "orders", 1).await?;
    let _operator = fixture.operator(Some(&target))?;
    fixture.apply("KafkaCluster", "demo", cluster(&bucket)).await?;
    fixture.apply("KafkaMirror", "old", mirror(&source.bootstrap())).await?;
    fixture.await_ready("KafkaMirror", "old").await;

    start_timeline(&fixture, "KafkaMirror", "old", "settingsVersion").await;
    fixture.await_ready("KafkaMirror", "old").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_is_restored_after_its_pods_and_pvcs_were_deleted_without_an_operator() -> Result<()> {
    let (fixture, bucket) = (Fixture::new("lost").await?, TempDir::new()?);
    let mut operator = fixture.operator(None)?;
    let mut manifest = cluster(&bucket);
    manifest["spec"]["brokers"] = json!(3);
    manifest["spec"]["console"] = json!({"enabled": false});
    manifest["spec"]["config"] = json!({"remote.log.manager.task.interval.ms": 200});
    fixture.apply("KafkaCluster", "demo", manifest).await?;
    let admin = |kubelet: &Kubelet| Admin::new([kubelet.broker(0, 9092)], Options::default());
    let kubelet = Kubelet::start(&fixture, Network::new())?;
    fixture.await_ready("KafkaCluster", "demo").await;
    fixture.await_condition("KafkaCluster", "demo", CURRENT).await;
    create(&admin(&kubelet), "orders", 1).await?;
    let created = Timestamp::now().as_second();
    until("the backup has the topic", || async {
        // The operator updates the range at once if the time of its last update is missing.
        let reset = json!({"objectStorage": {"lastUpdateTime": null}});
        fixture.merge_status("KafkaCluster", "demo", reset).await.ok()?;
        let status = fixture.get("KafkaCluster", "demo").await?.data["status"]["objectStorage"].take();
        let newest: Timestamp = status["restorableUntil"].as_str()?.parse().ok()?;
        (newest.as_second() > created).then_some(())
    })
    .await;

    operator.kill();
    kubelet.kill().await;
    for pvc in ["data-demo-broker-0", "data-demo-broker-1", "data-demo-broker-2"] {
        fixture.remove("PersistentVolumeClaim", pvc).await?;
    }
    let network = Network::new();
    for id in 0..3 {
        let name = format!("demo-broker-{id}");
        let old = fixture.await_object("Pod", &name).await;
        fixture.delete("Pod", &name).await?;
        fixture.await_replaced("Pod", &old).await;
        // The simulated kubelet reports an address only when the pod is ready.
        fixture.merge_status("Pod", &name, json!({"podIP": network.address(id)})).await?;
    }
    let kubelet = Kubelet::start(&fixture, network)?;
    let _operator = fixture.operator(None)?;
    for condition in [("Restored", "True", "Restored"), CURRENT, ("Ready", "True", "Ready")] {
        fixture.await_condition("KafkaCluster", "demo", condition).await;
    }
    assert!(describe(&admin(&kubelet), "orders").await.is_some());
    Ok(())
}
