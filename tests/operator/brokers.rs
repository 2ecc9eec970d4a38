//! Tests clusters with several brokers: their objects, scaling, and specs that are rejected or must wait. No broker is running.

use anyhow::Result;
use kube::core::DynamicObject;
use serde_json::{Value, json};

use crate::api::until;
use crate::cluster::{small, with};
use crate::fixture::Fixture;

fn brokers(count: i32) -> Value {
    with("brokers", json!(count))
}

/// Returns the voters with which an empty volume is formatted.
async fn first_voters(fixture: &Fixture) -> String {
    let map = fixture.await_object("ConfigMap", "demo-broker").await;
    let properties = map.data["data"]["server.properties"].as_str().unwrap_or_default();
    let line = properties.lines().find_map(|line| line.strip_prefix("initial.controllers="));
    line.unwrap_or_default().to_owned()
}

async fn await_replicas(fixture: &Fixture, set: &str, count: i32) -> DynamicObject {
    until(&format!("{set} has {count} replicas"), || async {
        fixture.get("StatefulSet", set).await.filter(|set| set.data["spec"]["replicas"] == count)
    })
    .await
}

#[tokio::test]
async fn objects_of_three_brokers_are_created() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("three", None).await?;
    fixture.apply("KafkaCluster", "demo", brokers(3)).await?;
    await_replicas(&fixture, "demo-broker", 3).await;
    let host = |id: i32| format!("demo-broker-{id}-quorum.{}.svc:9090", fixture.namespace);
    let initial: Vec<_> = (0..3).map(|id| format!("{id}@{}", host(id))).collect();
    assert_eq!(first_voters(&fixture).await, initial.join(","));
    for id in 0..3 {
        fixture.await_object("Service", &format!("demo-broker-{id}")).await;
        let pvc = fixture.await_object("PersistentVolumeClaim", &format!("data-demo-broker-{id}")).await;
        let annotations = pvc.metadata.annotations.unwrap_or_default();
        assert_eq!(annotations.get("kafka.milena.dev/initial-controllers").map(String::as_str), Some("3"));
    }
    // The budget stays at 0 until the cluster confirms that a broker may stop.
    let budget = fixture.await_object("PodDisruptionBudget", "demo-broker").await;
    assert_eq!(budget.data["spec"]["maxUnavailable"], "0%");
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "BrokersStarting")).await;
    let message = json!("0 of 3 brokers ready; waiting for demo-broker-0, demo-broker-1, demo-broker-2");
    fixture.await_field("KafkaCluster", "demo", "/status/conditions/0/message", message).await;
    for id in 0..3 {
        fixture.pretend_ready(&format!("demo-broker-{id}")).await?;
    }
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "ClusterUnreachable")).await;
    Ok(())
}

#[tokio::test]
async fn dedicated_controllers_have_separate_pods_and_volumes() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("dedicated", None).await?;
    let mut cluster = brokers(5);
    cluster["spec"]["controllers"] = json!({"storage": {"size": "2Gi"}});
    fixture.apply("KafkaCluster", "demo", cluster).await?;
    await_replicas(&fixture, "demo-broker", 5).await;
    await_replicas(&fixture, "demo-controller", 3).await;
    for id in 1000..1003 {
        let pod = fixture.await_object("Pod", &format!("demo-controller-{id}")).await;
        let labels = pod.metadata.labels.unwrap_or_default();
        assert_eq!(labels.get("apps.kubernetes.io/pod-index"), Some(&id.to_string()), "the node id");
        let pvc = fixture.await_object("PersistentVolumeClaim", &format!("data-demo-controller-{id}")).await;
        assert_eq!(pvc.data["spec"]["resources"]["requests"]["storage"], "2Gi");
    }
    for (kind, name) in [
        ("Service", "demo-controllers"),
        ("Service", "demo-broker-4"),
        ("ConfigMap", "demo-controller"),
        ("NetworkPolicy", "demo-controller"),
        ("PodDisruptionBudget", "demo-controller"),
    ] {
        fixture.await_object(kind, name).await;
    }
    fixture.delete("KafkaCluster", "demo").await?;
    for (kind, name) in [
        ("StatefulSet", "demo-controller"),
        ("Service", "demo-controllers"),
        ("ConfigMap", "demo-controller"),
        ("StatefulSet", "demo-broker"),
    ] {
        fixture.await_gone(kind, name).await;
    }
    Ok(())
}

#[tokio::test]
async fn no_broker_is_removed_while_the_cluster_does_not_respond() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("shrink", None).await?;
    fixture.apply("KafkaCluster", "demo", brokers(3)).await?;
    await_replicas(&fixture, "demo-broker", 3).await;
    fixture.apply("KafkaCluster", "demo", brokers(2)).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "BrokersStarting")).await;
    await_replicas(&fixture, "demo-broker", 3).await;

    fixture.apply("KafkaCluster", "demo", brokers(3)).await?;
    // Brokers that were added outside the operator may hold replicas, so they are not removed either.
    fixture.merge("StatefulSet", "demo-broker", json!({"spec": {"replicas": 5}})).await?;
    fixture.await_object("Pod", "demo-broker-4").await;
    let mut changed = brokers(3);
    changed["spec"]["config"] = json!({"num.partitions": 2});
    fixture.apply("KafkaCluster", "demo", changed).await?;
    until("the changed spec is applied", || async {
        let map = fixture.get("ConfigMap", "demo-broker").await?;
        map.data["data"]["server.properties"].as_str()?.contains("num.partitions=2").then_some(())
    })
    .await;
    await_replicas(&fixture, "demo-broker", 5).await;
    fixture.apply("KafkaCluster", "demo", brokers(5)).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "False", "AsExpected")).await;
    fixture.merge("StatefulSet", "demo-broker", json!({"spec": {"replicas": 2}})).await?;
    await_replicas(&fixture, "demo-broker", 5).await;
    Ok(())
}

#[tokio::test]
async fn recreated_cluster_must_adopt_all_earlier_volumes() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("fewer", None).await?;
    let pvcs: Vec<_> = (0..5).map(|id| format!("data-demo-broker-{id}")).collect();
    let labels =
        json!({"app.kubernetes.io/managed-by": "milena-operator", "kafka.milena.dev/cluster": "demo"});
    for pvc in &pvcs {
        let body = json!({
            "metadata": {"labels": labels},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
        });
        fixture.apply("PersistentVolumeClaim", pvc, body).await?;
    }
    fixture.apply("KafkaCluster", "demo", brokers(3)).await?;
    let message = fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "EarlierVolumes")).await;
    assert!(message.contains("the volumes of 5 brokers, but the spec has 3"), "{message}");
    assert!(message.contains("kafka.milena.dev/cluster=demo"), "{message}");
    assert!(fixture.get("StatefulSet", "demo-broker").await.is_none());
    for pvc in &pvcs {
        fixture.delete("PersistentVolumeClaim", pvc).await?;
    }
    await_replicas(&fixture, "demo-broker", 3).await;
    Ok(())
}

#[tokio::test]
async fn one_broker_scales_up_to_three_that_join_its_quorum() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("grow", None).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    fixture.pretend_ready("demo-broker-0").await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    let before = fixture.await_object("StatefulSet", "demo-broker").await;
    fixture.apply("KafkaCluster", "demo", brokers(3)).await?;
    let after = await_replicas(&fixture, "demo-broker", 3).await;
    assert_eq!(after.metadata.uid, before.metadata.uid, "the StatefulSet is scaled, not recreated");
    let first = format!("0@demo-broker-0-quorum.{}.svc:9090", fixture.namespace);
    assert_eq!(first_voters(&fixture).await, first, "the initial voter is unchanged");
    for id in 0..3 {
        fixture.await_object("Pod", &format!("demo-broker-{id}")).await;
    }
    Ok(())
}

#[tokio::test]
async fn ready_broker_is_not_stopped_while_the_cluster_does_not_respond() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("silent", None).await?;
    fixture.apply("KafkaCluster", "demo", brokers(3)).await?;
    for id in 0..3 {
        fixture.pretend_ready(&format!("demo-broker-{id}")).await?;
    }
    let unreachable = ("Degraded", "True", "ClusterUnreachable");
    fixture.await_condition("KafkaCluster", "demo", unreachable).await;
    let mut changed = brokers(3);
    changed["spec"]["config"] = json!({"num.partitions": 4});
    fixture.apply("KafkaCluster", "demo", changed).await?;
    let message = fixture.await_condition("KafkaCluster", "demo", ("Progressing", "True", "Rolling")).await;
    assert_eq!(message, "the cluster does not respond, so no broker can be stopped safely");
    let requests = fixture.requests()?;
    assert!(!requests.iter().any(|it| it.resource == "pods" && it.verb == "create"), "no pod was evicted");
    Ok(())
}

#[tokio::test]
async fn a_pod_gets_the_zone_of_its_node() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("zones", None).await?;
    fixture.apply("KafkaCluster", "demo", brokers(3)).await?;
    let pod = "demo-broker-1";
    fixture.await_object("Pod", pod).await;
    fixture.bind(pod, &format!("node-{}", fixture.namespace), "zone-7").await?;
    // Remove the label that newer Kubernetes versions set, to test that the operator sets it.
    let label = "topology.kubernetes.io/zone";
    fixture.merge("Pod", pod, json!({"metadata": {"labels": {label: null}}})).await?;
    until("the pod has its zone", || async {
        let labels = fixture.get("Pod", pod).await?.metadata.labels?;
        (labels.get(label).map(String::as_str) == Some("zone-7")).then_some(())
    })
    .await;
    // The API server writes its audit log after a change is visible.
    until("the operator's patch is in the audit log", || async {
        fixture.requests().ok()?.into_iter().find(|it| it.resource == "pods" && it.verb == "patch")
    })
    .await;
    Ok(())
}
