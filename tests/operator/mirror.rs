//! Tests of KafkaMirror with two brokers: credentials, promotion, failover, ownership and deletion.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use milena_client::{Admin, Producer, ProducerOptions, ProducerRecord};
use milena_tests::{Flavor, TestBroker};
use serde_json::{Value, json};

use crate::api::until;
use crate::cluster::{small, with};
use crate::fixture::Fixture;
use crate::kubelet::text;
use crate::topic::{await_config, create, describe, kafka};
use crate::user::{SecuredBroker, set_password};

const KIND: &str = "KafkaMirror";
/// The Secret that the brokers mount.
const FILES: &str = "demo-broker-mirrors";

pub(crate) fn mirror(address: &str) -> Value {
    json!({"spec": {"clusterRef": {"name": "demo"}, "source": {"bootstrapServers": address}}})
}

fn state(state: &str) -> Value {
    json!({"spec": {"state": state}})
}

/// Applies the cluster `demo`, and the mirror `old` with the Secret `login`.
async fn apply_with_secret(fixture: &Fixture, address: &str) -> Result<()> {
    let mut body = mirror(address);
    body["spec"]["source"]["secretName"] = json!("login");
    fixture.apply("KafkaCluster", "demo", small()).await?;
    fixture.apply(KIND, "old", body).await?;
    Ok(())
}

async fn await_reason(fixture: &Fixture, reason: &str) {
    fixture.await_condition(KIND, "old", ("Ready", "False", reason)).await;
}

/// Waits for the reason of the condition Ready, and meanwhile copies [`FILES`] to `dir`, as a kubelet does.
async fn mount_until(fixture: &Fixture, dir: &Path, reason: &str) {
    until(&format!("the mirror reports {reason}"), || async {
        if let Some(secret) = fixture.get("Secret", FILES).await {
            for name in secret.data["data"].as_object().into_iter().flat_map(|files| files.keys()) {
                fs::write(dir.join("next"), text(&secret, name).expect("a text")).expect("write the file");
                fs::rename(dir.join("next"), dir.join(name)).expect("rename the file");
            }
        }
        let mirror = fixture.get(KIND, "old").await?;
        let ready =
            mirror.data["status"]["conditions"].as_array()?.iter().find(|it| it["type"] == "Ready")?;
        (ready["reason"] == reason || ready["status"] == "True" && reason == "Ready").then_some(())
    })
    .await;
}

async fn await_files(fixture: &Fixture, count: usize) {
    until(&format!("the brokers have {count} files"), || async {
        let secret = fixture.get("Secret", FILES).await?;
        (secret.data["data"].as_object().map_or(0, |files| files.len()) == count).then_some(())
    })
    .await;
}

async fn await_mirrors(admin: &Admin, count: usize) {
    let probe = || async { (admin.describe_mirrors(None).await.ok()?.len() == count).then_some(()) };
    until(&format!("the cluster has {count} mirrors"), probe).await;
}

#[tokio::test]
async fn mirror_applies_new_passwords_and_is_promoted_before_its_topic_changes() -> Result<()> {
    let source = SecuredBroker::start_with("SASL_PLAINTEXT", &[])?;
    let dir = tempfile::TempDir::new()?;
    let mut target =
        TestBroker::start_with(Flavor::Milena, &[("mirror.config.dir", dir.path().to_str().unwrap())])?;
    create(&kafka(&source.broker), "orders", 2).await?;
    let (fixture, operator) = Fixture::with_operator("mirror", Some(&target)).await?;
    apply_with_secret(&fixture, &source.address).await?;
    await_reason(&fixture, "SecretMissing").await;
    let topic = json!({"spec": {"clusterRef": {"name": "demo"}, "partitions": 3}});
    fixture.apply("KafkaTopic", "orders", topic).await?;
    fixture.await_condition("KafkaTopic", "orders", ("Ready", "False", "WaitingForMirror")).await;

    for password in ["hush-1", "hush-2"] {
        let keys = json!({"username": "copy", "password": password, "security.protocol": "SASL_PLAINTEXT"});
        fixture.apply("Secret", "login", json!({"stringData": keys})).await?;
        mount_until(&fixture, dir.path(), "SourceCheckFailed").await;
        assert!(!json!(fixture.get(KIND, "old").await).to_string().contains("hush"));
        set_password(&kafka(&source.broker), "copy", password).await?;
        mount_until(&fixture, dir.path(), "Ready").await;
    }
    let log = fs::read(target.data().join("__cluster_metadata-0/00000000000000000000.log"))?;
    assert!(!String::from_utf8_lossy(&log).contains("hush"), "the metadata log has the password");
    await_files(&fixture, 1).await;
    until("the brokers mount the files", || async {
        let set = fixture.get("StatefulSet", "demo-broker").await?;
        set.data["spec"]["template"]["spec"]["volumes"].to_string().contains(FILES).then_some(())
    })
    .await;
    // After a restart, the broker can only connect with the new password.
    target.stop();
    target.restart()?;
    let admin = kafka(&target);
    fixture.await_condition("KafkaTopic", "orders", ("Ready", "False", "Mirrored")).await;
    assert_eq!(describe(&admin, "orders").await.map(|topic| topic.partitions.len()), Some(2));

    fixture.merge(KIND, "old", state("Promoted")).await?;
    assert_eq!(fixture.await_ready(KIND, "old").await.data["status"]["state"], "Promoted");
    fixture.await_ready("KafkaTopic", "orders").await;
    await_config(&admin, "orders", "mirror.state", "promoted").await;
    let error = fixture.merge(KIND, "old", state("Following")).await.unwrap_err();
    assert!(error.to_string().contains("state cannot change"), "{error}");
    assert!(fixture.events("old").await.contains(&"MirrorStateChanged".to_owned()));
    assert!(!fixture.notes("old").await.iter().chain(&operator.lines()).any(|line| line.contains("hush")));
    fixture.delete(KIND, "old").await?;
    await_mirrors(&admin, 0).await;
    await_files(&fixture, 0).await;
    Ok(())
}

#[tokio::test]
async fn credentials_replace_no_foreign_secret_and_are_removed_with_a_mirror_that_never_started() -> Result<()>
{
    let dir = tempfile::TempDir::new()?;
    let settings = [("mirror.config.dir", dir.path().to_str().unwrap())];
    let target = TestBroker::start_with(Flavor::Milena, &settings)?;
    let (fixture, _operator) = Fixture::with_operator("mirror-files", Some(&target)).await?;
    fixture.apply("Secret", FILES, json!({"stringData": {"mine": "kept"}})).await?;
    fixture.apply("Secret", "login", json!({"stringData": {"username": "copy", "password": "hush"}})).await?;
    apply_with_secret(&fixture, &target.bootstrap()).await?;
    await_reason(&fixture, "SecretFailed").await;
    assert_eq!(text(&fixture.await_object("Secret", FILES).await, "mine")?, "kept");

    fixture.delete("Secret", FILES).await?;
    await_reason(&fixture, "MirrorStarting").await;
    await_files(&fixture, 1).await;
    fixture.delete(KIND, "old").await?;
    await_files(&fixture, 0).await;
    Ok(())
}

#[tokio::test]
async fn promoted_mirror_reports_skipped_topics_and_late_writes_and_copies_no_more() -> Result<()> {
    let (source, target) = (TestBroker::start()?, TestBroker::start_with(Flavor::Milena, &[])?);
    for (broker, topic) in [(&source, "orders"), (&source, "taken"), (&target, "taken")] {
        create(&kafka(broker), topic, 1).await?;
    }
    let (fixture, _operator) = Fixture::with_operator("mirror-late", Some(&target)).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    fixture.apply(KIND, "old", mirror(&source.bootstrap())).await?;
    fixture.await_ready(KIND, "old").await;
    fixture.merge(KIND, "old", state("Promoted")).await?;
    await_reason(&fixture, "TopicsSkipped").await;
    fixture.merge(KIND, "old", json!({"spec": {"acceptDifferences": true}})).await?;
    assert_eq!(fixture.await_ready(KIND, "old").await.data["status"]["state"], "Promoted");
    let warning = fixture.await_condition(KIND, "old", ("Degraded", "True", "MirrorIncomplete")).await;
    assert!(warning.contains("taken"), "{warning}");
    assert!(fixture.command(&["uninstall-check"])?.status.success());

    let producer = Producer::new(Arc::new(kafka(&source)), ProducerOptions::default());
    let record = ProducerRecord { topic: "orders".to_owned(), ..ProducerRecord::default() };
    producer.send(record).await?.outcome().await?;
    await_reason(&fixture, "RecordsNotCopied").await;

    let admin = kafka(&target);
    admin.delete_topics(&["orders".to_owned()]).await?;
    let probe = || async {
        let described = admin.describe_mirrors(None).await.ok()?.pop()?;
        described.warnings.iter().any(|it| it.contains("no source topic matches")).then_some(())
    };
    until("the mirror has synced without topics", probe).await;
    assert!(describe(&admin, "orders").await.is_none());
    Ok(())
}

#[tokio::test]
async fn topic_waits_until_a_wider_pattern_is_applied() -> Result<()> {
    let (source, target) = (TestBroker::start()?, TestBroker::start_with(Flavor::Milena, &[])?);
    for topic in ["orders", "later"] {
        create(&kafka(&source), topic, 1).await?;
    }
    let (fixture, _operator) = Fixture::with_operator("mirror-wider", Some(&target)).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    let mut narrow = mirror(&source.bootstrap());
    narrow["spec"]["topics"] = json!("orders");
    fixture.apply(KIND, "old", narrow).await?;
    fixture.await_ready(KIND, "old").await;

    fixture.merge(KIND, "old", json!({"spec": {"topics": ".*", "source": {"secretName": "login"}}})).await?;
    await_reason(&fixture, "SecretMissing").await;
    for name in ["later", "local"] {
        let topic = json!({"spec": {"clusterRef": {"name": "demo"}, "partitions": 1}});
        fixture.apply("KafkaTopic", name, topic).await?;
        fixture.await_condition("KafkaTopic", name, ("Ready", "False", "WaitingForMirror")).await;
    }
    fixture.apply("Secret", "login", json!({"stringData": {"security.protocol": "PLAINTEXT"}})).await?;
    fixture.await_ready("KafkaTopic", "local").await;
    await_config(&kafka(&target), "later", "mirror.state", "following").await;
    Ok(())
}

#[tokio::test]
async fn deletion_waits_for_a_failover_that_needs_no_source_and_no_secret() -> Result<()> {
    let (mut source, target) = (TestBroker::start()?, TestBroker::start_with(Flavor::Milena, &[])?);
    create(&kafka(&source), "orders", 1).await?;
    let (fixture, _operator) = Fixture::with_operator("mirror-failover", Some(&target)).await?;
    fixture.apply("Secret", "login", json!({"stringData": {"security.protocol": "PLAINTEXT"}})).await?;
    apply_with_secret(&fixture, &source.bootstrap()).await?;
    fixture.await_ready(KIND, "old").await;
    await_config(&kafka(&target), "orders", "mirror.state", "following").await;
    assert!(fixture.command(&["uninstall-check"])?.status.success());

    source.kill();
    fixture.merge(KIND, "old", state("Promoted")).await?;
    await_reason(&fixture, "SyncFailed").await;
    let check = fixture.command(&["uninstall-check"])?;
    assert!(!check.status.success() && String::from_utf8(check.stderr)?.contains("/old"));
    fixture.merge(KIND, "old", state("Following")).await?;
    fixture.delete("Secret", "login").await?;
    fixture.delete(KIND, "old").await?;
    await_reason(&fixture, "TopicsFollow").await;
    await_config(&kafka(&target), "orders", "mirror.state", "following").await;

    fixture.merge(KIND, "old", state("FailedOver")).await?;
    fixture.await_gone(KIND, "old").await;
    await_mirrors(&kafka(&target), 0).await;
    await_config(&kafka(&target), "orders", "mirror.state", "promoted").await;
    Ok(())
}

#[tokio::test]
async fn only_the_namespace_of_the_cluster_adopts_a_mirror_and_it_can_be_deleted() -> Result<()> {
    let (source, target) = (TestBroker::start()?, TestBroker::start_with(Flavor::Milena, &[])?);
    create(&kafka(&source), "orders", 1).await?;
    let admin = kafka(&target);
    admin.set_mirror("old", &BTreeMap::from([("bootstrap.servers".to_owned(), source.bootstrap())])).await?;
    await_config(&admin, "orders", "mirror.state", "following").await;
    let fixture = Fixture::with_others("mirror-owner", &["tenant"]).await?;
    let _operator = fixture.operator(Some(&target))?;
    fixture.apply("KafkaCluster", "demo", with("allowedNamespaces", json!(["*"]))).await?;

    let (tenant, mut foreign) = (fixture.other("tenant"), mirror(&source.bootstrap()));
    foreign["spec"]["clusterRef"]["namespace"] = json!(fixture.namespace);
    foreign["spec"]["state"] = json!("FailedOver");
    fixture.apply_in(&tenant, KIND, "old", foreign).await?;
    fixture.await_condition_in(&tenant, KIND, "old", ("Ready", "False", "NamespaceNotAllowed")).await;
    fixture.apply(KIND, "old", mirror(&target.bootstrap())).await?;
    await_reason(&fixture, "MirrorExists").await;
    fixture.apply(KIND, "old", mirror(&source.bootstrap())).await?;
    fixture.await_ready(KIND, "old").await;

    fixture.delete_namespace().await?;
    fixture.await_namespace_gone().await;
    await_config(&admin, "orders", "mirror.state", "following").await;
    Ok(())
}
