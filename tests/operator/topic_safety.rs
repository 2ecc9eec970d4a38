//! Tests that neither the deletion of a KafkaTopic nor an edit destroys records at once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context as _, Result};
use k8s_openapi::jiff::Timestamp;
use milena_client::admin::BatchRead;
use milena_client::{Admin, Options, Producer, ProducerOptions};
use milena_protocol::Offset;
use milena_tests::{TestBroker, client, paths};
use serde_json::{Value, json};

use crate::api::until;
use crate::cluster::{small, with};
use crate::fixture::Fixture;
use crate::kubelet::{Kubelet, Network};
use crate::replicated::{pretend_all_ready, three};
use crate::restore::{restore, restore_ownership};
use crate::tenants::{remove, topic};
use crate::topic::{await_config, config, create, describe, kafka};

const DELETIONS: &str = "/status/topicDeletions";
const DAY_SECONDS: i64 = 24 * 60 * 60;

/// Creates a KafkaTopic, and writes a record to its topic.
pub(crate) async fn used_topic(
    fixture: &Fixture,
    broker: &TestBroker,
    name: &str,
    delay: Option<u32>,
) -> Result<()> {
    let mut manifest = topic(fixture, 2);
    if let Some(seconds) = delay {
        manifest["spec"]["deletionDelaySeconds"] = json!(seconds);
    }
    fixture.apply("KafkaTopic", name, manifest).await?;
    fixture.await_ready("KafkaTopic", name).await;
    let producer = Producer::new(Arc::new(kafka(broker)), ProducerOptions::default());
    producer.send(client::record(name, "a")).await?.outcome().await?;
    Ok(())
}

/// Waits until the cluster's status lists a deletion after the second `after`, and returns its second.
async fn await_deletion(fixture: &Fixture, name: &str, after: i64) -> i64 {
    until(&format!("the status lists {name}"), || async {
        let cluster = fixture.get("KafkaCluster", "demo").await?;
        let listed = cluster.data.pointer(DELETIONS)?.as_array()?.iter().find(|it| it["topic"] == name)?;
        Some(listed["time"].as_str()?.parse::<Timestamp>().ok()?.as_second()).filter(|it| *it > after)
    })
    .await
}

/// Returns the KafkaCluster and the KafkaTopic of the README.
fn readme_manifests() -> Result<Vec<Value>> {
    let readme = std::fs::read_to_string(paths::repository().join("README.md"))?;
    let (_, text) = readme.split_once("kubectl apply -f - <<END\n").context("the README has manifests")?;
    Ok(serde_saphyr::from_str_multiple(text.split_once("\nEND").context("the manifests end")?.0)?)
}

async fn read_values(admin: &Admin, name: &str) -> Result<BTreeSet<usize>> {
    let mut values = BTreeSet::new();
    for partition in describe(admin, name).await.into_iter().flat_map(|it| it.partitions) {
        let (key, leader) = ((name.to_owned(), partition.index), partition.leader.context("a leader")?);
        let mut read = BatchRead { offset: Offset(0), bytes_max: 1 << 20, read_committed: false };
        loop {
            let (next, batches) = admin.read_batches(leader, &key, read).await?;
            if batches.is_empty() {
                break;
            }
            for batch in batches {
                for record in batch.records()? {
                    values.insert(std::str::from_utf8(&record?.value.unwrap_or_default())?.parse()?);
                }
            }
            read.offset = next;
        }
    }
    Ok(values)
}

#[tokio::test(flavor = "multi_thread")]
async fn readme_cluster_keeps_every_acknowledged_record_when_its_topic_is_deleted_and_restored() -> Result<()>
{
    let (fixture, _operator) = Fixture::with_operator("readme", None).await?;
    let [cluster, orders] = &readme_manifests()?[..] else { panic!("the README has two manifests") };
    fixture.apply("KafkaCluster", "demo", cluster.clone()).await?;
    fixture.apply("KafkaTopic", "orders", orders.clone()).await?;
    let kubelet = Kubelet::start(&fixture, Network::new())?;
    fixture.await_ready("KafkaCluster", "demo").await;
    fixture.await_ready("KafkaTopic", "orders").await;

    let admin = Arc::new(Admin::new([kubelet.broker(0, 9092)], Options::default()));
    let (acknowledged, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let load = async {
        let producer =
            Producer::new(admin.clone(), ProducerOptions { batch_bytes: 200, ..Default::default() });
        while !is_done.load(Ordering::SeqCst) {
            let value = acknowledged.load(Ordering::SeqCst).to_string();
            producer.send(client::record("orders", value)).await?.outcome().await?;
            acknowledged.fetch_add(1, Ordering::SeqCst);
        }
        anyhow::Ok(())
    };
    let await_records = async || {
        let count = acknowledged.load(Ordering::SeqCst) + 50;
        until("more records", || async { (acknowledged.load(Ordering::SeqCst) >= count).then_some(()) })
            .await;
    };
    let edits = async {
        await_records().await;
        fixture.remove("KafkaTopic", "orders").await?;
        assert!(read_values(&admin, "orders").await?.contains(&0), "the records outlive the resource");
        await_records().await;
        fixture.apply("KafkaTopic", "orders", orders.clone()).await?;
        fixture.await_ready("KafkaTopic", "orders").await;
        await_records().await;
        is_done.store(true, Ordering::SeqCst);
        anyhow::Ok(())
    };
    tokio::try_join!(load, edits)?;
    assert_eq!(read_values(&admin, "orders").await?, (0..acknowledged.into_inner()).collect());
    Ok(())
}

#[tokio::test]
async fn topic_with_records_gets_a_day_again_after_a_restore_and_another_resource_takes_it_back() -> Result<()>
{
    let broker = TestBroker::start()?;
    let (fixture, mut operator) = Fixture::with_operator("a-day", Some(&broker)).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    used_topic(&fixture, &broker, "orders", None).await?;
    let (kafka, now) = (kafka(&broker), Timestamp::now().as_second());
    let id = describe(&kafka, "orders").await.context("the topic exists")?.id;
    fixture.remove("KafkaTopic", "orders").await?;
    assert_eq!(describe(&kafka, "orders").await.map(|it| it.id), Some(id));
    let first = await_deletion(&fixture, "orders", now + DAY_SECONDS).await;
    fixture.await_event("orders", "DeletionDelayed").await;

    operator.kill();
    until("the next second", || async {
        (Timestamp::now().as_second() + DAY_SECONDS >= first).then_some(())
    })
    .await;
    restore_ownership(&fixture).await?;
    restore(&fixture, &fixture.namespace, "KafkaCluster", "demo").await?;
    let _operator = fixture.operator(Some(&broker))?;
    await_deletion(&fixture, "orders", first).await;

    let mut renamed = topic(&fixture, 2);
    renamed["spec"]["topicName"] = json!("orders");
    fixture.apply("KafkaTopic", "renamed", renamed).await?;
    assert_eq!(fixture.await_ready("KafkaTopic", "renamed").await.data["status"]["topicId"], id.to_string());
    fixture.await_field("KafkaCluster", "demo", DELETIONS, Value::Null).await;
    Ok(())
}

#[tokio::test]
async fn next_operator_deletes_a_topic_after_its_delay_but_no_other_of_that_name() -> Result<()> {
    let broker = TestBroker::start()?;
    let (fixture, mut operator) = Fixture::with_operator("due", Some(&broker)).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    let kafka = kafka(&broker);
    for (name, delay) in [("at-once", 0), ("replaced", 5), ("returned", 5), ("due", 5)] {
        used_topic(&fixture, &broker, name, Some(delay)).await?;
    }
    fixture.remove("KafkaTopic", "at-once").await?;
    let remove = |name| fixture.remove("KafkaTopic", name);
    tokio::try_join!(remove("replaced"), remove("returned"), remove("due"))?;
    operator.kill();
    assert_eq!(describe(&kafka, "at-once").await, None);
    assert!(describe(&kafka, "due").await.is_some());
    kafka.delete_topics(&["replaced".to_owned()]).await?;
    create(&kafka, "replaced", 1).await?;
    // Even a resource whose spec is rejected cancels the deletion.
    fixture.apply("KafkaTopic", "returned", topic(&fixture, 1)).await?;

    let _operator = fixture.operator(Some(&broker))?;
    fixture.await_event("demo", "TopicDeleted").await;
    fixture.await_field("KafkaCluster", "demo", DELETIONS, Value::Null).await;
    until("the topic is deleted", || async { describe(&kafka, "due").await.is_none().then_some(()) }).await;
    assert!(describe(&kafka, "replaced").await.is_some() && describe(&kafka, "returned").await.is_some());
    Ok(())
}

/// Changes the spec of `orders`, and returns the id of the plan that the operator then reports, if any.
async fn edit(fixture: &Fixture, spec: Value) -> Result<Value> {
    let generation = fixture.merge("KafkaTopic", "orders", json!({"spec": spec})).await?.metadata.generation;
    fixture.await_field("KafkaTopic", "orders", "/status/observedGeneration", json!(generation)).await;
    Ok(fixture.await_object("KafkaTopic", "orders").await.data["status"]["plan"]["id"].take())
}

async fn approve(fixture: &Fixture, id: Value) -> Result<Value> {
    let message =
        fixture.await_condition("KafkaTopic", "orders", ("Ready", "False", "ApprovalPending")).await;
    assert!(message.ends_with(&format!("kafka.milena.dev/approved-plan: {}", id.as_str().context("an id")?)));
    let annotations = json!({"kafka.milena.dev/approved-plan": id});
    fixture.merge("KafkaTopic", "orders", json!({"metadata": {"annotations": annotations}})).await?;
    Ok(fixture.await_ready("KafkaTopic", "orders").await.data["status"].take())
}

#[tokio::test]
async fn each_edit_that_lets_kept_records_expire_waits_for_its_own_approval() -> Result<()> {
    let broker = TestBroker::start()?;
    let (fixture, _operator) = Fixture::with_operator("expire", Some(&broker)).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    fixture.apply("KafkaTopic", "orders", topic(&fixture, 1)).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    let kafka = kafka(&broker);
    for (key, kept, changed, expected) in [
        ("cleanup.policy", "compact", json!("delete"), "delete"),
        ("cleanup.policy", "compact", Value::Null, "delete"),
        ("retention.ms", "-1", Value::Null, "604800000"),
        ("cleanup.policy", "", json!("delete"), "delete"),
    ] {
        edit(&fixture, json!({"config": {key: kept}})).await?;
        await_config(&kafka, "orders", key, kept).await;
        let id = edit(&fixture, json!({"config": {key: changed}})).await?;
        assert_eq!(config(&kafka, "orders", key).await.as_deref(), Some(kept));
        assert_eq!(approve(&fixture, id).await?["plan"], Value::Null);
        await_config(&kafka, "orders", key, expected).await;
    }
    Ok(())
}

#[tokio::test]
async fn cluster_keeps_its_unlimited_retention_until_the_approval() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("keep-all", None).await?;
    let mut manifest = small();
    manifest["spec"]["config"] = json!({"log.retention.ms": -1});
    fixture.apply("KafkaCluster", "demo", manifest).await?;
    let _kubelet = Kubelet::start(&fixture, Network::new())?;
    fixture.await_ready("KafkaCluster", "demo").await;
    let keeps_all = async || {
        fixture
            .await_object("ConfigMap", "demo-broker")
            .await
            .data
            .to_string()
            .contains("log.retention.ms=-1")
    };
    let mut approved = Value::Null;
    for _ in 0..2 {
        fixture.change(json!({"config": null})).await?;
        approved = until("a new plan", || async {
            let cluster = fixture.get("KafkaCluster", "demo").await?;
            let id = cluster.data.pointer("/status/plan/id")?;
            (id.as_str()?.contains('-') && *id != approved).then(|| id.clone())
        })
        .await;
        assert!(keeps_all().await);
        let annotations = json!({"kafka.milena.dev/approved-plan": approved});
        fixture.merge("KafkaCluster", "demo", json!({"metadata": {"annotations": annotations}})).await?;
        until("the new retention", || async { (!keeps_all().await).then_some(()) }).await;
        fixture.change(json!({"config": {"log.retention.ms": -1}})).await?;
        until("the old retention", || async { keeps_all().await.then_some(()) }).await;
    }
    Ok(())
}

#[tokio::test]
async fn resource_of_a_namespace_that_is_not_allowed_postpones_the_deletion() -> Result<()> {
    let broker = TestBroker::start()?;
    let fixture = Fixture::with_others("moved", &["a"]).await?;
    let (mut operator, tenant) = (fixture.operator(Some(&broker))?, fixture.other("a"));
    fixture.apply("KafkaCluster", "demo", small()).await?;
    for name in ["moved", "witness"] {
        used_topic(&fixture, &broker, name, Some(5)).await?;
    }
    fixture.remove("KafkaTopic", "moved").await?;
    fixture.remove("KafkaTopic", "witness").await?;
    operator.kill();
    fixture.apply_in(&tenant, "KafkaTopic", "moved", topic(&fixture, 2)).await?;

    let _operator = fixture.operator(Some(&broker))?;
    let kafka = kafka(&broker);
    until("the later deletion", || async { describe(&kafka, "witness").await.is_none().then_some(()) }).await;
    assert!(describe(&kafka, "moved").await.is_some());
    remove(&fixture, &tenant, "KafkaTopic", "moved").await?;
    until("the deletion", || async { describe(&kafka, "moved").await.is_none().then_some(()) }).await;
    Ok(())
}

#[tokio::test]
async fn change_to_a_single_replica_waits_for_approval() -> Result<()> {
    let cluster = three()?;
    let fixture = Fixture::new("one-replica").await?;
    let _operator = fixture.operator_at(&cluster.node(0).bootstrap())?;
    fixture.apply("KafkaCluster", "demo", with("brokers", json!(3))).await?;
    pretend_all_ready(&fixture).await?;
    fixture.apply("KafkaTopic", "orders", topic(&fixture, 1)).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    let id = edit(&fixture, json!({"replicationFactor": 1})).await?;
    let status = fixture.await_object("KafkaTopic", "orders").await.data["status"].take();
    assert_eq!((&status["replicationFactor"], &status["partitionsMoving"]), (&json!(3), &Value::Null));
    assert_eq!(approve(&fixture, id).await?["replicationFactor"], 1);
    Ok(())
}
