//! Tests of a cluster that several namespaces share: adoption of topics, isolation of failures, and uninstalling.

use anyhow::Result;
use k8s_openapi::api::authorization::v1::SelfSubjectAccessReview;
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use milena_tests::TestBroker;
use serde_json::{Value, json};

use crate::api::until;
use crate::cluster::{small, with};
use crate::fixture::Fixture;
use crate::topic::{create, describe, kafka};
use crate::user::user;

pub(crate) const READY: (&str, &str, &str) = ("Ready", "True", "Ready");
pub(crate) const EXISTS: (&str, &str, &str) = ("Ready", "False", "TopicExists");
pub(crate) const CLAIMED: (&str, &str, &str) = ("Ready", "False", "TopicClaimed");
const RBAC: &str = "rbac.authorization.k8s.io";

/// Creates a fixture whose cluster `demo` allows topics from the namespaces `a` and `b`.
pub(crate) async fn shared_cluster(name: &str) -> Result<Fixture> {
    let fixture = Fixture::with_others(name, &["a", "b"]).await?;
    fixture.apply("KafkaCluster", "demo", with("allowedNamespaces", json!(["*"]))).await?;
    Ok(fixture)
}

/// Builds a KafkaTopic that refers to the cluster `demo` from any namespace.
pub(crate) fn topic(fixture: &Fixture, partitions: i32) -> Value {
    json!({"spec": {"clusterRef": {"name": "demo", "namespace": fixture.namespace}, "partitions": partitions}})
}

/// Deletes an object, and waits until it is gone.
pub(crate) async fn remove(fixture: &Fixture, namespace: &str, kind: &str, name: &str) -> Result<()> {
    let api = fixture.api(namespace, kind);
    api.delete(name, &DeleteParams::background()).await?;
    until("the object is gone", || async { api.get_opt(name).await.ok()?.is_none().then_some(()) }).await;
    Ok(())
}

pub(crate) async fn set_status(
    fixture: &Fixture,
    namespace: &str,
    kind: &str,
    name: &str,
    status: Value,
) -> Result<()> {
    let patch = Patch::Merge(json!({"status": status}));
    fixture.api(namespace, kind).patch_status(name, &PatchParams::default(), &patch).await?;
    Ok(())
}

/// Gives the operator all permissions on `resources` in one namespace.
async fn grant(fixture: &Fixture, namespace: &str, resources: &[&str]) -> Result<()> {
    let rules = json!({"rules": [{"apiGroups": ["*"], "resources": resources, "verbs": ["*"]}]});
    fixture.apply_in(namespace, "Role", "extra", rules).await?;
    let binding = json!({
        "roleRef": {"apiGroup": RBAC, "kind": "Role", "name": "extra"},
        "subjects": [{"apiGroup": RBAC, "kind": "User", "name": format!("operator-{}", fixture.namespace)}],
    });
    fixture.apply_in(namespace, "RoleBinding", "extra", binding).await?;
    await_access(fixture, namespace, resources[0], true).await
}

/// Waits until the API server applies a change of the operator's permissions. `grant` covers all API groups.
async fn await_access(fixture: &Fixture, namespace: &str, resource: &str, is_allowed: bool) -> Result<()> {
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let review: SelfSubjectAccessReview = serde_json::from_value(json!({"spec": {"resourceAttributes": {
        "namespace": namespace, "group": "kafka.milena.dev", "resource": resource, "subresource": subresource, "verb": "patch",
    }}}))?;
    let api: Api<SelfSubjectAccessReview> = Api::all(fixture.operator_client().await?);
    until("the permissions are in effect", || async {
        let status = api.create(&PostParams::default(), &review).await.ok()?.status?;
        (status.allowed == is_allowed).then_some(())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn a_tenant_changes_and_deletes_an_existing_topic_only_if_it_may_adopt() -> Result<()> {
    let broker = TestBroker::start()?;
    let fixture = shared_cluster("adoption").await?;
    let _operator = fixture.operator(Some(&broker))?;
    let (kafka, tenant) = (kafka(&broker), fixture.other("a"));
    create(&kafka, "orders", 1).await?;
    let id = until("the topic exists", || describe(&kafka, "orders")).await.id;
    for partitions in [1, 3] {
        fixture.apply_in(&tenant, "KafkaTopic", "orders", topic(&fixture, partitions)).await?;
        fixture.await_condition_in(&tenant, "KafkaTopic", "orders", EXISTS).await;
        // The status is no proof of ownership.
        set_status(&fixture, &tenant, "KafkaTopic", "orders", json!({"topicId": id.to_string()})).await?;
        remove(&fixture, &tenant, "KafkaTopic", "orders").await?;
        assert_eq!(describe(&kafka, "orders").await.map(|it| (it.id, it.partitions.len())), Some((id, 1)));
    }

    fixture.merge("KafkaCluster", "demo", json!({"spec": {"allowedAdoptionNamespaces": [tenant]}})).await?;
    fixture.apply_in(&tenant, "KafkaTopic", "orders", topic(&fixture, 3)).await?;
    fixture.await_condition_in(&tenant, "KafkaTopic", "orders", READY).await;
    assert_eq!(describe(&kafka, "orders").await.map(|it| (it.id, it.partitions.len())), Some((id, 3)));
    remove(&fixture, &tenant, "KafkaTopic", "orders").await?;
    assert_eq!(describe(&kafka, "orders").await, None);
    Ok(())
}

#[tokio::test]
async fn a_topic_is_kept_for_another_tenant_but_not_inherited() -> Result<()> {
    let broker = TestBroker::start()?;
    let fixture = shared_cluster("inherit").await?;
    let _operator = fixture.operator(Some(&broker))?;
    let (first, second) = (fixture.other("a"), fixture.other("b"));
    for (tenant, expected) in [(&first, READY), (&second, CLAIMED)] {
        fixture.apply_in(tenant, "KafkaTopic", "orders", topic(&fixture, 1)).await?;
        fixture.await_condition_in(tenant, "KafkaTopic", "orders", expected).await;
    }
    let kafka = kafka(&broker);
    let id = until("the topic exists", || describe(&kafka, "orders")).await.id;
    remove(&fixture, &first, "KafkaTopic", "orders").await?;
    let events = fixture.api(&first, "Event").list(&Default::default()).await?;
    assert!(events.iter().any(|it| it.data["reason"] == "TopicKept"));
    fixture.await_condition_in(&second, "KafkaTopic", "orders", EXISTS).await;
    fixture.merge("KafkaCluster", "demo", json!({"spec": {"allowedAdoptionNamespaces": [second]}})).await?;
    fixture.await_condition_in(&second, "KafkaTopic", "orders", READY).await;
    assert_eq!(until("the topic exists", || describe(&kafka, "orders")).await.id, id);

    let mut retained = topic(&fixture, 1);
    retained["spec"]["deletionPolicy"] = json!("Retain");
    for (tenant, expected) in [(&second, READY), (&first, CLAIMED)] {
        fixture.apply_in(tenant, "KafkaTopic", "orders", retained.clone()).await?;
        fixture.await_condition_in(tenant, "KafkaTopic", "orders", expected).await;
    }
    remove(&fixture, &second, "KafkaTopic", "orders").await?;
    fixture.await_condition_in(&first, "KafkaTopic", "orders", EXISTS).await;
    fixture.apply("KafkaTopic", "orders", topic(&fixture, 1)).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    Ok(())
}

#[tokio::test]
async fn a_topic_that_was_created_again_is_not_deleted() -> Result<()> {
    let broker = TestBroker::start()?;
    let fixture = shared_cluster("recreated").await?;
    let mut operator = fixture.operator(Some(&broker))?;
    let kafka = kafka(&broker);
    fixture.apply("KafkaTopic", "orders", topic(&fixture, 1)).await?;
    fixture.await_ready("KafkaTopic", "orders").await;
    operator.kill();
    fixture.delete("KafkaTopic", "orders").await?;
    kafka.delete_topics(&["orders".to_owned()]).await?;
    create(&kafka, "orders", 1).await?;
    let _operator = fixture.operator(Some(&broker))?;
    fixture.await_gone("KafkaTopic", "orders").await;
    assert!(describe(&kafka, "orders").await.is_some());
    Ok(())
}

#[tokio::test]
async fn failed_writes_for_some_resources_do_not_stop_the_others() -> Result<()> {
    let broker = TestBroker::start()?;
    let fixture = shared_cluster("isolation").await?;
    let statuses = ["kafkatopics/status", "kafkausers/status"];
    fixture.revoke(&statuses).await?;
    await_access(&fixture, &fixture.other("a"), statuses[0], false).await?;
    grant(&fixture, &fixture.namespace, &statuses).await?;
    // The operator cannot write the status of a tenant's paused, configured or denied resource.
    let (mut paused, mut configured, mut denied) = (topic(&fixture, 1), topic(&fixture, 1), user(json!([])));
    paused["metadata"] = json!({"annotations": {"kafka.milena.dev/paused": "true"}});
    configured["spec"]["config"] = json!({"retention.ms": 1000});
    denied["spec"]["clusterRef"]["namespace"] = json!(fixture.namespace);
    fixture.apply_in(&fixture.other("a"), "KafkaTopic", "paused", paused).await?;
    fixture.apply_in(&fixture.other("a"), "KafkaTopic", "configured", configured).await?;
    fixture.apply_in(&fixture.other("a"), "KafkaUser", "denied", denied).await?;
    // Kafka rejects a whole request that has this many partitions.
    fixture.apply("KafkaTopic", "huge", topic(&fixture, 20_000)).await?;
    fixture.apply("KafkaTopic", "orders", topic(&fixture, 1)).await?;
    fixture.apply("KafkaUser", "alice", user(json!([]))).await?;
    let _operator = fixture.operator(Some(&broker))?;
    fixture.await_ready("KafkaTopic", "orders").await;
    fixture.await_ready("KafkaUser", "alice").await;
    fixture.await_condition("KafkaTopic", "huge", ("Ready", "False", "RefusedByKafka")).await;
    Ok(())
}

#[tokio::test]
async fn the_secret_of_a_user_follows_its_template() -> Result<()> {
    let broker = TestBroker::start()?;
    let (fixture, _operator) = Fixture::with_operator("template", Some(&broker)).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    let mut first = None;
    for team in [Some("a"), Some("b"), None] {
        let mut manifest = user(json!([]));
        if team.is_some() {
            let metadata = json!({"labels": {"team": team}, "annotations": {"team": team}});
            manifest["spec"]["template"] = json!({"secret": {"metadata": metadata}});
        }
        fixture.apply("KafkaUser", "alice", manifest).await?;
        fixture.await_ready("KafkaUser", "alice").await;
        let secret = fixture.await_object("Secret", "alice").await;
        for pairs in [secret.metadata.labels, secret.metadata.annotations] {
            assert_eq!(pairs.unwrap_or_default().get("team").map(String::as_str), team);
        }
        assert_eq!(*first.get_or_insert(secret.data.clone()), secret.data, "the password stays");
    }
    Ok(())
}

#[tokio::test]
async fn the_uninstall_hook_stops_the_operator_and_removes_its_finalizers() -> Result<()> {
    let fixture = Fixture::with_others("hook", &["forbidden"]).await?;
    let (own, system) = (&fixture.namespace, fixture.operator_namespace());
    fixture.revoke(&["kafkatopics", "kafkausers"]).await?;
    await_access(&fixture, own, "kafkatopics", false).await?;
    grant(&fixture, own, &["kafkatopics", "kafkausers"]).await?;
    grant(&fixture, &system, &["deployments/scale"]).await?;
    let labels = json!({"app": "operator"});
    let pod = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    let deployment = json!({"spec": {"selector": {"matchLabels": labels}, "template": pod}});
    fixture.apply_in(&system, "Deployment", "milena-operator", deployment).await?;
    let mut manifest = user(json!([]));
    manifest["metadata"] = json!({"finalizers": ["kafka.milena.dev/user", "example.org/other"]});
    for name in ["alice", "unreadable"] {
        fixture.apply("KafkaUser", name, manifest.clone()).await?;
    }
    set_status(&fixture, own, "KafkaUser", "unreadable", json!({"written": {"acls": [{}]}})).await?;
    fixture.apply("KafkaTopic", "orders", topic(&fixture, 1)).await?;

    let watched = format!("--watch-namespaces={own},{}", fixture.other("forbidden"));
    let hook = [
        "prepare-uninstall",
        "--deployment=milena-operator",
        "--namespace",
        system.as_str(),
        watched.as_str(),
    ];
    let deployments = fixture.api(&system, "Deployment");
    assert!(!fixture.command(&hook)?.status.success(), "the topic blocks the uninstall");
    assert_eq!(deployments.get("milena-operator").await?.data["spec"]["replicas"], 1);
    remove(&fixture, own, "KafkaTopic", "orders").await?;
    let output = fixture.command(&hook)?;
    assert!(output.status.success(), "{output:?}");
    assert_eq!(deployments.get("milena-operator").await?.data["spec"]["replicas"], 0);
    for name in ["alice", "unreadable"] {
        let finalizers = fixture.await_object("KafkaUser", name).await.metadata.finalizers;
        assert_eq!(finalizers.unwrap_or_default(), ["example.org/other"]);
    }
    Ok(())
}

#[tokio::test]
async fn an_unreadable_resource_can_be_deleted_without_its_cluster() -> Result<()> {
    let fixture = Fixture::new("stranded").await?;
    let mut manifest = user(json!([]));
    manifest["metadata"] = json!({"finalizers": ["kafka.milena.dev/user"]});
    fixture.apply("KafkaUser", "alice", manifest).await?;
    fixture.merge_status("KafkaUser", "alice", json!({"written": {"acls": [{}]}})).await?;
    let _operator = fixture.operator(None)?;
    remove(&fixture, &fixture.namespace, "KafkaUser", "alice").await
}

#[tokio::test]
async fn a_paused_user_loses_its_password_when_its_namespace_is_no_longer_allowed() -> Result<()> {
    let broker = TestBroker::start()?;
    let fixture = shared_cluster("revoked").await?;
    let (kafka, tenant) = (kafka(&broker), fixture.other("a"));
    fixture.merge("KafkaCluster", "demo", json!({"spec": {"allowedUserNamespaces": [tenant]}})).await?;
    let _operator = fixture.operator(Some(&broker))?;
    let mut manifest = user(json!([]));
    manifest["spec"]["clusterRef"]["namespace"] = json!(fixture.namespace);
    for (paused, condition) in [("false", READY), ("true", ("Progressing", "False", "Paused"))] {
        manifest["metadata"] = json!({"annotations": {"kafka.milena.dev/paused": paused}});
        fixture.apply_in(&tenant, "KafkaUser", "alice", manifest.clone()).await?;
        fixture.await_condition_in(&tenant, "KafkaUser", "alice", condition).await;
    }
    fixture.merge("KafkaCluster", "demo", json!({"spec": {"allowedUserNamespaces": []}})).await?;
    until("the password is deleted", || async {
        kafka.describe_passwords(&["alice".to_owned()]).await.ok()?.is_empty().then_some(())
    })
    .await;
    Ok(())
}
