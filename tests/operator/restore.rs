//! Tests of topics and users that are restored without status, UID and owner references.

use anyhow::Result;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{DynamicObject, ListParams, Patch, PatchParams};
use milena_tests::TestBroker;
use serde_json::json;

use crate::api::until;
use crate::cluster::await_policy;
use crate::fixture::Fixture;
use crate::tenants::{CLAIMED, EXISTS, READY, remove, set_status, shared_cluster, topic};
use crate::topic::{await_config, create, describe, kafka};
use crate::user::{SecuredBroker, may_create, user};

fn ownership_config_maps() -> ListParams {
    ListParams::default().labels("kafka.milena.dev/ownership=demo")
}

/// Deletes an object without its finalizers, and returns it. No operator may be running.
async fn force_delete(fixture: &Fixture, namespace: &str, kind: &str, name: &str) -> Result<DynamicObject> {
    let patch = Patch::Merge(json!({"metadata": {"finalizers": null}}));
    let object = fixture.api(namespace, kind).patch(name, &PatchParams::default(), &patch).await?;
    remove(fixture, namespace, kind, name).await?;
    Ok(object)
}

/// Replaces an object with a copy that has only its labels and its spec or data. No operator may be running.
pub(crate) async fn restore(fixture: &Fixture, namespace: &str, kind: &str, name: &str) -> Result<()> {
    let object = force_delete(fixture, namespace, kind, name).await?;
    let field = if object.data["spec"].is_null() { "data" } else { "spec" };
    let mut copy = json!({"metadata": {"labels": object.labels()}});
    copy[field] = object.data[field].clone();
    fixture.apply_in(namespace, kind, name, copy).await?;
    Ok(())
}

pub(crate) async fn restore_ownership(fixture: &Fixture) -> Result<()> {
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
    assert!(kafka.describe_acls().await?.is_empty());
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
    // Otherwise the topic would be kept for the other resource.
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
    let paused = json!({"annotations": {"kafka.milena.dev/paused": "true"}});
    await_policy(&fixture, "Retain").await;
    fixture
        .merge("KafkaCluster", "demo", json!({"metadata": paused, "spec": {"deleteClaims": true}}))
        .await?;
    fixture.await_condition("KafkaCluster", "demo", ("Progressing", "False", "Paused")).await;
    fixture.apply("KafkaTopic", "later", topic(&fixture, 1)).await?;
    fixture.await_ready("KafkaTopic", "later").await;
    assert!(api.list(&ownership_config_maps()).await?.iter().all(|it| it.owner_references().is_empty()));
    Ok(())
}

#[tokio::test]
async fn a_duplicate_does_not_take_the_topic_of_a_resource_that_is_restored_later() -> Result<()> {
    let broker = TestBroker::start()?;
    let fixture = shared_cluster("late-topic").await?;
    let mut operator = fixture.operator(Some(&broker))?;
    let (kafka, tenant) = (kafka(&broker), fixture.other("a"));
    for (name, policy) in [("deleted", "Delete"), ("retained", "Retain")] {
        let mut manifest = topic(&fixture, 1);
        manifest["spec"]["deletionPolicy"] = json!(policy);
        manifest["spec"]["config"] = json!({"retention.ms": 60000});
        fixture.apply_in(&tenant, "KafkaTopic", name, manifest).await?;
        fixture.await_condition_in(&tenant, "KafkaTopic", name, READY).await;
    }
    operator.kill();
    for name in ["deleted", "retained"] {
        force_delete(&fixture, &tenant, "KafkaTopic", name).await?;
        fixture.apply("KafkaTopic", name, topic(&fixture, 2)).await?;
    }

    let _operator = fixture.operator(Some(&broker))?;
    for name in ["deleted", "retained"] {
        fixture.await_condition("KafkaTopic", name, CLAIMED).await;
    }
    remove(&fixture, &fixture.namespace, "KafkaTopic", "deleted").await?;
    assert_eq!(describe(&kafka, "deleted").await.map(|it| it.partitions.len()), Some(1));
    fixture.apply_in(&tenant, "KafkaTopic", "retained", topic(&fixture, 1)).await?;
    fixture.await_condition_in(&tenant, "KafkaTopic", "retained", READY).await;
    await_config(&kafka, "retained", "retention.ms", "604800000").await;
    Ok(())
}

#[tokio::test]
async fn neither_a_duplicate_nor_a_denied_resource_changes_the_user_of_a_missing_one() -> Result<()> {
    let broker = TestBroker::start()?;
    let fixture = shared_cluster("late-user").await?;
    let tenant = fixture.other("a");
    let allowed = json!({"spec": {"allowedUserNamespaces": [tenant]}});
    fixture.merge("KafkaCluster", "demo", allowed.clone()).await?;
    let mut operator = fixture.operator(Some(&broker))?;
    let mut manifest = user(json!([]));
    manifest["spec"]["clusterRef"]["namespace"] = json!(fixture.namespace);
    fixture.apply_in(&tenant, "KafkaUser", "alice", manifest.clone()).await?;
    fixture.await_condition_in(&tenant, "KafkaUser", "alice", READY).await;
    operator.kill();
    force_delete(&fixture, &tenant, "KafkaUser", "alice").await?;
    fixture.merge("KafkaCluster", "demo", json!({"spec": {"allowedUserNamespaces": []}})).await?;

    let _operator = fixture.operator(Some(&broker))?;
    for (namespace, reason) in [(&fixture.namespace, "UserClaimed"), (&tenant, "NamespaceNotAllowed")] {
        fixture.apply_in(namespace, "KafkaUser", "alice", manifest.clone()).await?;
        fixture.await_condition_in(namespace, "KafkaUser", "alice", ("Ready", "False", reason)).await;
    }
    assert!(!kafka(&broker).describe_passwords(&["alice".to_owned()]).await?.is_empty());
    fixture.merge("KafkaCluster", "demo", allowed).await?;
    fixture.await_condition_in(&tenant, "KafkaUser", "alice", READY).await;
    Ok(())
}

#[tokio::test]
async fn missing_config_maps_are_created_from_the_status_of_paused_resources() -> Result<()> {
    let broker = TestBroker::start()?;
    let fixture = shared_cluster("repair").await?;
    // The user must be newer than a remaining ConfigMap. Timestamps have a resolution of one second.
    let labels = json!({"metadata": {"labels": {"app.kubernetes.io/managed-by": "milena-operator"}}});
    fixture.apply("ConfigMap", "demo-user-owners-0", labels).await?;
    let created = fixture.await_object("ConfigMap", "demo-user-owners-0").await.creation_timestamp();
    let second = created.map(|time| time.0.as_second());
    until("the next second begins", || async { (Some(Timestamp::now().as_second()) > second).then_some(()) })
        .await;
    // The entries of these two users are in different ConfigMaps, so at least one is not in the remaining one.
    let status = |name: &str| json!({"principal": format!("User:{name}"), "written": {"password": true}});
    for (kind, name, mut manifest, status) in [
        ("KafkaTopic", "orders", topic(&fixture, 1), json!({"topicId": "id"})),
        ("KafkaUser", "a", user(json!([])), status("a")),
        ("KafkaUser", "c", user(json!([])), status("c")),
    ] {
        manifest["metadata"] = json!({"annotations": {"kafka.milena.dev/paused": "true"}});
        fixture.apply(kind, name, manifest).await?;
        fixture.merge_status(kind, name, status).await?;
    }
    let _operator = fixture.operator(Some(&broker))?;
    let api = fixture.api(&fixture.namespace, "ConfigMap");
    for part in ["topic-owners", "user-owners"] {
        until(part, || async {
            api.list(&ownership_config_maps())
                .await
                .ok()?
                .items
                .into_iter()
                .find(|it| it.name_any().contains(part))
        })
        .await;
    }
    Ok(())
}
