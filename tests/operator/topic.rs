//! Tests of KafkaTopic: creation, adding partitions, adoption, drift correction, rejection and deletion.

use std::collections::BTreeMap;

use anyhow::Result;
use milena_client::admin::{ConfigChange, ConfigResource, TopicDescription};
use milena_client::{Admin, Options};
use milena_tests::{Flavor, TestBroker, client};
use serde_json::{Value, json};

use crate::api::until;
use crate::cluster::small;
use crate::fixture::Fixture;

/// Builds a KafkaTopic for the cluster `demo`.
fn topic(partitions: i32) -> Value {
    json!({"spec": {"clusterRef": {"name": "demo"}, "partitions": partitions}})
}

fn topic_with(partitions: i32, field: &str, value: Value) -> Value {
    let mut topic = topic(partitions);
    topic["spec"][field] = value;
    topic
}

/// Returns an admin client that accesses the broker directly, without the operator.
pub(crate) fn kafka(broker: &TestBroker) -> Admin {
    Admin::new([broker.bootstrap()], Options::default()).with_address_override(Some(broker.bootstrap()))
}

pub(crate) async fn describe(kafka: &Admin, name: &str) -> Option<TopicDescription> {
    kafka.describe_topics(&[name.to_owned()]).await.expect("the broker responds").remove(name)?.ok()
}

pub(crate) async fn create(kafka: &Admin, name: &str, partitions: i32) -> Result<()> {
    let new = client::topic(name, partitions, Some(1), &[]);
    kafka.create_topics(&[new], false).await?.remove(name).expect("a result for the topic")?;
    Ok(())
}

pub(crate) async fn config(kafka: &Admin, topic: &str, key: &str) -> Option<String> {
    let resource = ConfigResource::topic(topic);
    let mut described =
        kafka.describe_configs(std::slice::from_ref(&resource)).await.expect("the broker responds");
    described.remove(&resource)?.ok()?.remove(key)?.value
}

/// Waits for a config value. Kafka's brokers show a change only shortly after they have responded.
pub(crate) async fn await_config(kafka: &Admin, topic: &str, key: &str, value: &str) {
    until(&format!("{key} of {topic} is {value}"), || async {
        (config(kafka, topic, key).await.as_deref() == Some(value)).then_some(())
    })
    .await;
}

async fn configure(kafka: &Admin, topic: &str, key: &str, change: ConfigChange) -> Result<()> {
    let resource = ConfigResource::topic(topic);
    let changes = [(resource.clone(), BTreeMap::from([(key.to_owned(), change)]))];
    kafka.incremental_alter_configs(&changes, false).await?.remove(&resource).expect("a result")?;
    Ok(())
}

/// Sets up a fixture with a broker, an operator and the cluster `demo`.
macro_rules! set_up {
    ($name:literal => $fixture:ident, $broker:ident, $kafka:ident) => {
        set_up!($name => $fixture, $broker, $kafka, &[]);
    };
    ($name:literal => $fixture:ident, $broker:ident, $kafka:ident, $settings:expr) => {
        let $broker = TestBroker::start_with(Flavor::from_env(), $settings)?;
        let $fixture = Fixture::new($name).await?;
        let _operator = $fixture.operator(Some(&$broker))?;
        $fixture.apply("KafkaCluster", "demo", small()).await?;
        let $kafka = kafka(&$broker);
    };
}

#[tokio::test]
async fn a_topic_is_created_expanded_and_configured() -> Result<()> {
    set_up!("topics" => fixture, broker, kafka);
    fixture.apply("KafkaTopic", "orders", topic_with(3, "config", json!({"retention.ms": 60000}))).await?;
    let resource = fixture.await_ready("KafkaTopic", "orders").await;
    let status = &resource.data["status"];
    assert_eq!((&status["partitions"], &status["replicationFactor"]), (&json!(3), &json!(1)));
    assert_eq!(status["topicName"], "orders");
    let described = describe(&kafka, "orders").await.expect("the topic exists");
    assert_eq!(status["topicId"], described.id.to_string());
    await_config(&kafka, "orders", "retention.ms", "60000").await;

    let change = json!({"max.message.bytes": "2048"});
    fixture.apply("KafkaTopic", "orders", topic_with(5, "config", change)).await?;
    let resource = fixture.await_ready("KafkaTopic", "orders").await;
    assert_eq!(resource.data["status"]["partitions"], 5);
    assert_eq!(describe(&kafka, "orders").await.map(|topic| topic.partitions.len()), Some(5));
    await_config(&kafka, "orders", "max.message.bytes", "2048").await;
    // A key that was removed from the spec is reset.
    await_config(&kafka, "orders", "retention.ms", "604800000").await;
    Ok(())
}

#[tokio::test]
async fn a_config_applied_with_a_rejected_change_is_reset_later() -> Result<()> {
    set_up!("beside" => fixture, broker, kafka);
    create(&kafka, "orders", 1).await?;
    // More partitions than one request may create.
    let many = 20_000;
    let config = json!({"retention.ms": 60000});
    fixture.apply("KafkaTopic", "orders", topic_with(many, "config", config)).await?;
    fixture.await_condition("KafkaTopic", "orders", ("Ready", "False", "RefusedByKafka")).await;
    await_config(&kafka, "orders", "retention.ms", "60000").await;
    fixture.apply("KafkaTopic", "orders", topic(many)).await?;
    await_config(&kafka, "orders", "retention.ms", "604800000").await;
    Ok(())
}

#[tokio::test]
async fn a_partition_decrease_is_rejected_with_both_numbers() -> Result<()> {
    set_up!("decrease" => fixture, broker, kafka);
    fixture.apply("KafkaTopic", "orders", topic(6)).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    let rejection =
        fixture.apply("KafkaTopic", "orders", topic(4)).await.expect_err("rejected at admission").to_string();
    assert!(rejection.contains("the topic has 6, the change asks for 4"), "{rejection}");

    create(&kafka, "grown", 8).await?;
    fixture.apply("KafkaTopic", "grown", topic(2)).await?;
    let expected = ("Ready", "False", "PartitionDecrease");
    let message = fixture.await_condition("KafkaTopic", "grown", expected).await;
    assert_eq!(message, "partitions can grow but never shrink: the topic has 8, the spec asks for 2");
    fixture.await_condition("KafkaTopic", "grown", ("Degraded", "True", "PartitionDecrease")).await;
    fixture.await_event("grown", "PartitionDecrease").await;
    // The resource never owned the topic, so deleting it keeps the topic.
    fixture.remove("KafkaTopic", "grown").await?;
    assert_eq!(describe(&kafka, "grown").await.map(|topic| topic.partitions.len()), Some(8));
    Ok(())
}

#[tokio::test]
async fn an_existing_topic_of_the_same_shape_is_adopted() -> Result<()> {
    set_up!("adopt" => fixture, broker, kafka);
    create(&kafka, "there_already", 3).await?;
    let before = describe(&kafka, "there_already").await.expect("the topic was just created").id;
    fixture.apply("KafkaTopic", "adopted", topic_with(3, "topicName", json!("there_already"))).await?;
    let resource = fixture.await_ready("KafkaTopic", "adopted").await;
    assert_eq!(resource.data["status"]["topicId"], before.to_string());
    Ok(())
}

#[tokio::test]
async fn drift_is_reverted() -> Result<()> {
    set_up!("drift" => fixture, broker, kafka);
    fixture.apply("KafkaTopic", "orders", topic_with(1, "config", json!({"retention.ms": 60000}))).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    configure(&kafka, "orders", "retention.ms", ConfigChange::Set("1".to_owned())).await?;
    configure(&kafka, "orders", "max.message.bytes", ConfigChange::Set("4096".to_owned())).await?;
    await_config(&kafka, "orders", "retention.ms", "60000").await;
    // A key that the resource never set is not changed.
    await_config(&kafka, "orders", "max.message.bytes", "4096").await;

    kafka.delete_topics(&["orders".to_owned()]).await?;
    until("the topic is recreated", || async { describe(&kafka, "orders").await.map(drop) }).await;
    Ok(())
}

#[tokio::test]
async fn the_older_of_two_resources_owns_the_topic_and_leaves_it_to_the_other() -> Result<()> {
    set_up!("claims" => fixture, broker, kafka);
    let manifest = topic_with(2, "topicName", json!("shared"));
    fixture.apply("KafkaTopic", "first", manifest.clone()).await?;
    fixture.await_ready("KafkaTopic", "first").await;
    fixture.apply("KafkaTopic", "another", manifest).await?;
    let message = fixture.await_condition("KafkaTopic", "another", ("Ready", "False", "TopicClaimed")).await;
    assert!(message.contains(&format!("{}/first", fixture.namespace)), "{message}");
    let newer = fixture.get("KafkaTopic", "another").await.expect("the resource exists");
    assert_eq!(newer.metadata.finalizers.unwrap_or_default(), Vec::<String>::new());

    let before = describe(&kafka, "shared").await.expect("the topic exists").id;
    fixture.remove("KafkaTopic", "first").await?;
    fixture.await_ready("KafkaTopic", "another").await;
    let after = describe(&kafka, "shared").await.expect("the topic exists").id;
    assert_eq!(before, after, "the same topic, with its records");

    fixture.remove("KafkaTopic", "another").await?;
    assert_eq!(describe(&kafka, "shared").await, None, "deleting the last resource deletes the topic");
    Ok(())
}

#[tokio::test]
async fn a_topic_is_deleted_or_kept_as_its_policy_says() -> Result<()> {
    set_up!("policies" => fixture, broker, kafka);
    fixture.apply("KafkaTopic", "goes", topic(1)).await?;
    fixture.apply("KafkaTopic", "stays", topic_with(1, "deletionPolicy", json!("Retain"))).await?;
    fixture.apply("KafkaTopic", "changed", topic(1)).await?;
    let deleted = fixture.await_ready("KafkaTopic", "goes").await;
    let retained = fixture.await_ready("KafkaTopic", "stays").await;
    fixture.await_ready("KafkaTopic", "changed").await;
    assert_eq!(deleted.metadata.finalizers, Some(vec!["kafka.milena.dev/topic".to_owned()]));
    assert_eq!(retained.metadata.finalizers, None);
    fixture.apply("KafkaTopic", "changed", topic_with(1, "deletionPolicy", json!("Retain"))).await?;
    fixture.await_field("KafkaTopic", "changed", "/metadata/finalizers", Value::Null).await;
    for name in ["goes", "stays", "changed"] {
        fixture.remove("KafkaTopic", name).await?;
    }
    assert_eq!(describe(&kafka, "goes").await, None);
    assert!(describe(&kafka, "stays").await.is_some());
    assert!(describe(&kafka, "changed").await.is_some());

    fixture.apply("KafkaTopic", "brief", topic(1)).await?;
    until("the topic is created", || async { describe(&kafka, "brief").await.map(drop) }).await;
    fixture.remove("KafkaTopic", "brief").await?;
    assert_eq!(
        describe(&kafka, "brief").await,
        None,
        "the topic is deleted even before the status records it"
    );
    Ok(())
}

#[tokio::test]
async fn the_resource_is_deleted_even_if_kafka_keeps_the_topic() -> Result<()> {
    set_up!("undeletable" => fixture, broker, kafka, &[("delete.topic.enable", "false")]);
    fixture.apply("KafkaTopic", "orders", topic(1)).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    fixture.remove("KafkaTopic", "orders").await?;
    assert!(describe(&kafka, "orders").await.is_some());
    assert!(fixture.events("orders").await.contains(&"TopicKept".to_owned()));
    Ok(())
}

#[tokio::test]
async fn topics_can_be_deleted_after_their_cluster() -> Result<()> {
    set_up!("orphans" => fixture, broker, kafka);
    fixture.apply("KafkaTopic", "orders", topic(1)).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    fixture.remove("KafkaCluster", "demo").await?;
    fixture.await_condition("KafkaTopic", "orders", ("Ready", "False", "ClusterNotFound")).await;
    fixture.remove("KafkaTopic", "orders").await?;
    assert!(
        describe(&kafka, "orders").await.is_some(),
        "the operator does not delete topics from a deleted cluster"
    );

    fixture.await_gone("StatefulSet", "demo-broker").await;
    Ok(())
}

#[tokio::test]
async fn a_namespace_with_topics_can_be_deleted() -> Result<()> {
    set_up!("namespace" => fixture, broker, _kafka);
    for name in ["orders", "payments", "clicks"] {
        fixture.apply("KafkaTopic", name, topic(1)).await?;
    }
    fixture.apply("KafkaTopic", "paused", topic(1)).await?;
    for name in ["orders", "payments", "clicks", "paused"] {
        fixture.await_ready("KafkaTopic", name).await;
    }
    fixture
        .merge(
            "KafkaTopic",
            "paused",
            json!({"metadata": {"annotations": {"kafka.milena.dev/paused": "true"}}}),
        )
        .await?;
    fixture.delete_namespace().await?;
    fixture.await_namespace_gone().await;
    Ok(())
}

#[tokio::test]
async fn a_paused_topic_is_left_alone() -> Result<()> {
    set_up!("pause" => fixture, broker, kafka);
    fixture.apply("KafkaTopic", "orders", topic(1)).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    let pause = |value: Value| json!({"metadata": {"annotations": {"kafka.milena.dev/paused": value}}});
    fixture.merge("KafkaTopic", "orders", pause(json!("true"))).await?;
    fixture.await_condition("KafkaTopic", "orders", ("Progressing", "False", "Paused")).await;
    fixture.apply("KafkaTopic", "orders", topic(4)).await?;
    fixture.await_condition("KafkaTopic", "orders", ("Progressing", "False", "Paused")).await;
    // Another topic is fully reconciled in the meantime, so the operator had time to process the paused one.
    fixture.apply("KafkaTopic", "other", topic(1)).await?;
    fixture.await_ready("KafkaTopic", "other").await;
    assert_eq!(describe(&kafka, "orders").await.map(|topic| topic.partitions.len()), Some(1));
    fixture.merge("KafkaTopic", "orders", pause(Value::Null)).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    assert_eq!(describe(&kafka, "orders").await.map(|topic| topic.partitions.len()), Some(4));
    Ok(())
}

#[tokio::test]
async fn a_cluster_says_which_namespaces_may_have_topics() -> Result<()> {
    let broker = TestBroker::start()?;
    let kafka = kafka(&broker);
    let fixture = Fixture::with_others("allowed", &["a", "b"]).await?;
    let _operator = fixture.operator(Some(&broker))?;
    let mut cluster = small();
    cluster["spec"]["allowedNamespaces"] = json!([fixture.other("a")]);
    fixture.apply("KafkaCluster", "demo", cluster.clone()).await?;
    let reference = json!({"name": "demo", "namespace": fixture.namespace});
    let named = |name: &str| {
        let mut topic = topic_with(1, "clusterRef", reference.clone());
        topic["spec"]["topicName"] = json!(name);
        topic
    };
    fixture.apply_in(&fixture.other("a"), "KafkaTopic", "guest", named("guest")).await?;
    fixture.apply_in(&fixture.other("b"), "KafkaTopic", "stranger", named("stranger")).await?;
    fixture.await_condition_in(&fixture.other("a"), "KafkaTopic", "guest", ("Ready", "True", "Ready")).await;
    let expected = ("Ready", "False", "NamespaceNotAllowed");
    fixture.await_condition_in(&fixture.other("b"), "KafkaTopic", "stranger", expected).await;
    assert_eq!(describe(&kafka, "stranger").await, None);

    cluster["spec"]["allowedNamespaces"] = json!(["*"]);
    fixture.apply("KafkaCluster", "demo", cluster).await?;
    fixture
        .await_condition_in(&fixture.other("b"), "KafkaTopic", "stranger", ("Ready", "True", "Ready"))
        .await;
    Ok(())
}

#[tokio::test]
async fn rejections_by_kafka_are_reported() -> Result<()> {
    set_up!("refused" => fixture, broker, kafka);
    fixture.apply("KafkaTopic", "orders", topic_with(1, "config", json!({"no.such.key": 1}))).await?;
    fixture.await_condition("KafkaTopic", "orders", ("Ready", "False", "RefusedByKafka")).await;
    fixture.apply("KafkaTopic", "many", topic_with(1, "replicationFactor", json!(3))).await?;
    let message = fixture.await_condition("KafkaTopic", "many", ("Ready", "False", "NotEnoughBrokers")).await;
    assert_eq!(message, "replicationFactor: 3 needs that many brokers, but the cluster has 1");
    assert_eq!(describe(&kafka, "orders").await, None);
    fixture.apply("KafkaTopic", "orders", topic(1)).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    Ok(())
}

#[tokio::test]
async fn topics_that_need_the_operator_for_deletion_block_an_uninstall() -> Result<()> {
    let fixture = Fixture::new("uninstall").await?;
    let check = || fixture.command(&["uninstall-check"]);
    assert!(check()?.status.success());
    fixture.apply("KafkaTopic", "kept", topic_with(1, "deletionPolicy", json!("Retain"))).await?;
    assert!(check()?.status.success());
    fixture.apply("KafkaTopic", "bound", topic(1)).await?;
    let rejected = check()?;
    let message = String::from_utf8_lossy(&rejected.stderr).into_owned();
    assert!(!rejected.status.success());
    assert!(message.contains(&format!("{}/bound", fixture.namespace)), "{message}");
    Ok(())
}

#[tokio::test]
async fn reverting_a_rejected_config_keeps_a_value_that_a_tool_has_set() -> Result<()> {
    set_up!("reverted" => fixture, broker, kafka);
    let original = topic(1);
    fixture.apply("KafkaTopic", "orders", original.clone()).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    configure(&kafka, "orders", "retention.ms", ConfigChange::Set("1000".to_owned())).await?;
    for (partitions, value) in [(1, "7d"), (20_000, "60000")] {
        fixture
            .apply("KafkaTopic", "orders", topic_with(partitions, "config", json!({"retention.ms": value})))
            .await?;
        fixture.await_condition("KafkaTopic", "orders", ("Ready", "False", "RefusedByKafka")).await;
        fixture.apply("KafkaTopic", "orders", original.clone()).await?;
        fixture.await_ready("KafkaTopic", "orders").await;
        assert_eq!(config(&kafka, "orders", "retention.ms").await.as_deref(), Some("1000"));
    }
    Ok(())
}
