//! Tests of topics and users that are restored without status, UID and owner references.

use anyhow::Result;
use kube::ResourceExt;
use kube::api::{ListParams, Patch, PatchParams};
use milena_tests::TestBroker;
use serde_json::json;

use crate::api::until;
use crate::fixture::Fixture;
use crate::tenants::{EXISTS, READY, remove, set_status, shared_cluster, topic};
use crate::topic::{await_config, create, describe, kafka};
use crate::user::{SecuredBroker, may_create, user};

fn ownership_config_maps() -> ListParams {
    ListParams::default().labels("kafka.milena.dev/ownership=demo")
}

/// Replaces an object with a copy that has only its labels and its spec or data. No operator may be running.
async fn restore(fixture: &Fixture, namespace: &str, kind: &str, name: &str) -> Result<()> {
    let patch = Patch::Merge(json!({"metadata": {"finalizers": null}}));
    let object = fixture.api(namespace, kind).patch(name, &PatchParams::default(), &patch).await?;
    remove(fixture, namespace, kind, name).await?;
    let field = if object.data["spec"].is_null() { "data" } else { "spec" };
    let mut copy = json!({"metadata": {"labels": object.labels()}});
    copy[field] = object.data[field].clone();
    fixture.apply_in(namespace, kind, name, copy).await?;
    Ok(())
}

async fn restore_ownership(fixture: &Fixture) -> Result<()> {
    for object in fixture.api(&fixture.namespace, "ConfigMap").list(&ownership_config_maps()).await?.items {
        restore(fixture, &fixture.namespace, "ConfigMap", &object.name_any()).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_restored_user_keeps_its_password_and_is_deleted_completely() -> Result<()> {
    let secured = SecuredBroker::start()?;
    let fixture = shared_cluster("restored-user").await?;
    let mut operator = fixture.operator(Some(&secured.broker))?;
    let mut manifest = user(json!([may_create("a-")]));
    manifest["spec"]["quotas"] = json!({"producerByteRate": 1000});
    fixture.apply("KafkaUser", "alice", manifest).await?;
    fixture.await_ready("KafkaUser", "alice").await;
    let secret = fixture.await_object("Secret", "alice").await.data;
    operator.kill();
    restore_ownership(&fixture).await?;
    for kind in ["Secret", "KafkaUser"] {
        restore(&fixture, &fixture.namespace, kind, "alice").await?;
    }

    let _operator = fixture.operator(Some(&secured.broker))?;
    fixture.await_ready("KafkaUser", "alice").await;
    assert_eq!(fixture.await_object("Secret", "alice").await.data, secret);
    create(&secured.client(&secret)?, "a-1", 1).await?;
    remove(&fixture, &fixture.namespace, "KafkaUser", "alice").await?;
    fixture.await_gone("Secret", "alice").await;
    let kafka = kafka(&secured.broker);
    assert!(kafka.describe_passwords(&["alice".to_owned()]).await?.is_empty());
    assert!(kafka.describe_access_rules().await?.is_empty());
    assert!(kafka.describe_user_quotas().await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn a_restored_topic_returns_to_its_namespace_only() -> Result<()> {
    let broker = TestBroker::start()?;
    let fixture = shared_cluster("restored-topic").await?;
    let mut operator = fixture.operator(Some(&broker))?;
    let (kafka, other, tenant) = (kafka(&broker), fixture.other("a"), fixture.other("b"));
    let mut manifest = topic(&fixture, 1);
    manifest["spec"]["config"] = json!({"retention.ms": 60000});
    fixture.apply_in(&tenant, "KafkaTopic", "orders", manifest).await?;
    fixture.await_condition_in(&tenant, "KafkaTopic", "orders", READY).await;
    operator.kill();
    // This resource is older than the restored one.
    fixture.apply_in(&other, "KafkaTopic", "orders", topic(&fixture, 1)).await?;
    restore_ownership(&fixture).await?;
    restore(&fixture, &tenant, "KafkaTopic", "orders").await?;
    fixture.apply_in(&tenant, "KafkaTopic", "orders", topic(&fixture, 1)).await?;

    let _operator = fixture.operator(Some(&broker))?;
    fixture.await_condition_in(&tenant, "KafkaTopic", "orders", READY).await;
    await_config(&kafka, "orders", "retention.ms", "604800000").await;
    // A topic is not deleted while another allowed resource names it.
    fixture.merge("KafkaCluster", "demo", json!({"spec": {"allowedNamespaces": [tenant]}})).await?;
    fixture
        .await_condition_in(&other, "KafkaTopic", "orders", ("Ready", "False", "NamespaceNotAllowed"))
        .await;
    remove(&fixture, &tenant, "KafkaTopic", "orders").await?;
    assert_eq!(describe(&kafka, "orders").await, None);
    Ok(())
}

#[tokio::test]
async fn a_topic_that_only_a_status_records_stays_managed() -> Result<()> {
    let broker = TestBroker::start()?;
    let fixture = shared_cluster("earlier").await?;
    let (kafka, tenant) = (kafka(&broker), fixture.other("a"));
    for name in ["managed", "unmanaged"] {
        create(&kafka, name, 1).await?;
        fixture.apply_in(&tenant, "KafkaTopic", name, topic(&fixture, 1)).await?;
    }
    let id = until("the topic exists", || describe(&kafka, "managed")).await.id;
    set_status(&fixture, &tenant, "KafkaTopic", "managed", json!({"topicId": id.to_string()})).await?;
    let mut operator = fixture.operator(Some(&broker))?;
    fixture.await_condition_in(&tenant, "KafkaTopic", "managed", READY).await;
    fixture.await_condition_in(&tenant, "KafkaTopic", "unmanaged", EXISTS).await;
    operator.kill();
    restore(&fixture, &tenant, "KafkaTopic", "managed").await?;
    let _operator = fixture.operator(Some(&broker))?;
    fixture.await_condition_in(&tenant, "KafkaTopic", "managed", READY).await;
    Ok(())
}

#[tokio::test]
async fn ownership_is_deleted_with_the_cluster_only_if_the_volumes_are() -> Result<()> {
    let broker = TestBroker::start()?;
    let fixture = shared_cluster("lifetime").await?;
    let _operator = fixture.operator(Some(&broker))?;
    fixture.apply("KafkaTopic", "orders", topic(&fixture, 1)).await?;
    let api = fixture.api(&fixture.namespace, "ConfigMap");
    for deletes in [false, true, false] {
        fixture.merge("KafkaCluster", "demo", json!({"spec": {"deleteClaims": deletes}})).await?;
        until("the owner reference follows deleteClaims", || async {
            let object = api.list(&ownership_config_maps()).await.ok()?.items.pop()?;
            (object.owner_references().len() == usize::from(deletes)).then_some(())
        })
        .await;
    }
    Ok(())
}
