//! Clusters of several brokers: their objects, growth, and what is refused or waits. No Kafka answers here.

use anyhow::Result;
use kube::core::DynamicObject;
use serde_json::{Value, json};

use crate::api::until;
use crate::cluster::{small, with};
use crate::fixture::Stage;

fn brokers(count: i32) -> Value {
    with("brokers", json!(count))
}

/// The voters that a volume without data is formatted with.
async fn first_voters(stage: &Stage) -> String {
    let map = stage.await_object("ConfigMap", "demo-broker").await;
    let properties = map.data["data"]["server.properties"].as_str().unwrap_or_default();
    let line = properties.lines().find_map(|line| line.strip_prefix("initial.controllers="));
    line.unwrap_or_default().to_owned()
}

async fn await_replicas(stage: &Stage, set: &str, count: i32) -> DynamicObject {
    until(&format!("{set} has {count} replicas"), || async {
        stage.get("StatefulSet", set).await.filter(|set| set.data["spec"]["replicas"] == count)
    })
    .await
}

#[tokio::test]
async fn three_brokers_become_their_objects() -> Result<()> {
    let stage = Stage::new("three").await?;
    let _operator = stage.operator(None)?;
    stage.apply("KafkaCluster", "demo", brokers(3)).await?;
    await_replicas(&stage, "demo-broker", 3).await;
    let host = |id: i32| format!("demo-broker-{id}-quorum.{}.svc:9090", stage.namespace);
    let initial: Vec<_> = (0..3).map(|id| format!("{id}@{}", host(id))).collect();
    assert_eq!(first_voters(&stage).await, initial.join(","));
    for id in 0..3 {
        stage.await_object("Service", &format!("demo-broker-{id}")).await;
        let claim = stage.await_object("PersistentVolumeClaim", &format!("data-demo-broker-{id}")).await;
        let annotations = claim.metadata.annotations.unwrap_or_default();
        assert_eq!(annotations.get("kafka.milena.dev/initial-controllers").map(String::as_str), Some("3"));
    }
    // Nobody has said yet that a broker may stop.
    let budget = stage.await_object("PodDisruptionBudget", "demo-broker").await;
    assert_eq!(budget.data["spec"]["maxUnavailable"], 0);
    let message = stage.await_condition("KafkaCluster", "demo", ("Ready", "False", "BrokersStarting")).await;
    assert_eq!(message, "0 of 3 brokers ready");
    for id in 0..3 {
        stage.pretend_ready(&format!("demo-broker-{id}")).await?;
    }
    stage.await_condition("KafkaCluster", "demo", ("Degraded", "True", "ClusterUnreachable")).await;
    Ok(())
}

#[tokio::test]
async fn dedicated_controllers_have_pods_and_volumes_of_their_own() -> Result<()> {
    let stage = Stage::new("dedicated").await?;
    let _operator = stage.operator(None)?;
    let mut cluster = brokers(5);
    cluster["spec"]["controllers"] = json!({"storage": {"size": "2Gi"}});
    stage.apply("KafkaCluster", "demo", cluster).await?;
    await_replicas(&stage, "demo-broker", 5).await;
    await_replicas(&stage, "demo-controller", 3).await;
    for id in 1000..1003 {
        let pod = stage.await_object("Pod", &format!("demo-controller-{id}")).await;
        let labels = pod.metadata.labels.unwrap_or_default();
        assert_eq!(labels.get("apps.kubernetes.io/pod-index"), Some(&id.to_string()), "the node id");
        let claim = stage.await_object("PersistentVolumeClaim", &format!("data-demo-controller-{id}")).await;
        assert_eq!(claim.data["spec"]["resources"]["requests"]["storage"], "2Gi");
    }
    for (kind, name) in [
        ("Service", "demo-controllers"),
        ("Service", "demo-broker-4"),
        ("ConfigMap", "demo-controller"),
        ("NetworkPolicy", "demo-controller"),
        ("PodDisruptionBudget", "demo-controller"),
    ] {
        stage.await_object(kind, name).await;
    }
    stage.delete("KafkaCluster", "demo").await?;
    for (kind, name) in [
        ("StatefulSet", "demo-controller"),
        ("Service", "demo-controllers"),
        ("ConfigMap", "demo-controller"),
        ("StatefulSet", "demo-broker"),
    ] {
        stage.await_gone(kind, name).await;
    }
    Ok(())
}

#[tokio::test]
async fn no_broker_goes_while_the_cluster_does_not_answer() -> Result<()> {
    let stage = Stage::new("shrink").await?;
    let _operator = stage.operator(None)?;
    stage.apply("KafkaCluster", "demo", brokers(3)).await?;
    await_replicas(&stage, "demo-broker", 3).await;
    stage.apply("KafkaCluster", "demo", brokers(2)).await?;
    stage.await_condition("KafkaCluster", "demo", ("Ready", "False", "BrokersStarting")).await;
    await_replicas(&stage, "demo-broker", 3).await;

    stage.apply("KafkaCluster", "demo", brokers(3)).await?;
    // What somebody else has grown may hold replicas: it is not taken away either.
    stage.merge("StatefulSet", "demo-broker", json!({"spec": {"replicas": 5}})).await?;
    stage.await_object("Pod", "demo-broker-4").await;
    let mut changed = brokers(3);
    changed["spec"]["config"] = json!({"num.partitions": 2});
    stage.apply("KafkaCluster", "demo", changed).await?;
    until("the changed spec is applied", || async {
        let map = stage.get("ConfigMap", "demo-broker").await?;
        map.data["data"]["server.properties"].as_str()?.contains("num.partitions=2").then_some(())
    })
    .await;
    await_replicas(&stage, "demo-broker", 5).await;
    stage.apply("KafkaCluster", "demo", brokers(5)).await?;
    stage.await_condition("KafkaCluster", "demo", ("Degraded", "False", "AsExpected")).await;
    stage.merge("StatefulSet", "demo-broker", json!({"spec": {"replicas": 2}})).await?;
    await_replicas(&stage, "demo-broker", 5).await;
    Ok(())
}

#[tokio::test]
async fn a_cluster_is_not_made_again_without_some_of_its_volumes() -> Result<()> {
    let stage = Stage::new("fewer").await?;
    let _operator = stage.operator(None)?;
    let claims: Vec<_> = (0..5).map(|id| format!("data-demo-broker-{id}")).collect();
    let labels =
        json!({"app.kubernetes.io/managed-by": "milena-operator", "kafka.milena.dev/cluster": "demo"});
    for claim in &claims {
        let body = json!({
            "metadata": {"labels": labels},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
        });
        stage.apply("PersistentVolumeClaim", claim, body).await?;
    }
    stage.apply("KafkaCluster", "demo", brokers(3)).await?;
    let message = stage.await_condition("KafkaCluster", "demo", ("Ready", "False", "EarlierVolumes")).await;
    assert!(message.contains("the volumes of 5 brokers, the spec asks for 3"), "{message}");
    assert!(message.contains("kafka.milena.dev/cluster=demo"), "{message}");
    assert!(stage.get("StatefulSet", "demo-broker").await.is_none());
    for claim in &claims {
        stage.delete("PersistentVolumeClaim", claim).await?;
    }
    await_replicas(&stage, "demo-broker", 3).await;
    Ok(())
}

#[tokio::test]
async fn one_broker_grows_to_three_that_join_its_quorum() -> Result<()> {
    let stage = Stage::new("grow").await?;
    let _operator = stage.operator(None)?;
    stage.apply("KafkaCluster", "demo", small()).await?;
    stage.pretend_ready("demo-broker-0").await?;
    stage.await_ready("KafkaCluster", "demo").await;
    let before = stage.await_object("StatefulSet", "demo-broker").await;
    stage.apply("KafkaCluster", "demo", brokers(3)).await?;
    let after = await_replicas(&stage, "demo-broker", 3).await;
    assert_eq!(after.metadata.uid, before.metadata.uid, "grown, not made anew");
    let first = format!("0@demo-broker-0-quorum.{}.svc:9090", stage.namespace);
    assert_eq!(first_voters(&stage).await, first, "what the quorum began with");
    for id in 0..3 {
        stage.await_object("Pod", &format!("demo-broker-{id}")).await;
    }
    Ok(())
}

#[tokio::test]
async fn a_broker_that_serves_is_not_stopped_while_the_cluster_does_not_answer() -> Result<()> {
    let stage = Stage::new("silent").await?;
    let _operator = stage.operator(None)?;
    stage.apply("KafkaCluster", "demo", brokers(3)).await?;
    for id in 0..3 {
        stage.pretend_ready(&format!("demo-broker-{id}")).await?;
    }
    let unreachable = ("Degraded", "True", "ClusterUnreachable");
    stage.await_condition("KafkaCluster", "demo", unreachable).await;
    let mut changed = brokers(3);
    changed["spec"]["config"] = json!({"num.partitions": 4});
    stage.apply("KafkaCluster", "demo", changed).await?;
    let message = stage.await_condition("KafkaCluster", "demo", ("Progressing", "True", "Rolling")).await;
    assert_eq!(message, "the cluster does not say whether a broker may stop");
    let requests = stage.requests()?;
    assert!(!requests.iter().any(|it| it.resource == "pods" && it.verb == "create"), "nobody was evicted");
    Ok(())
}

#[tokio::test]
async fn a_pod_gets_the_zone_of_its_node() -> Result<()> {
    let stage = Stage::new("zones").await?;
    let _operator = stage.operator(None)?;
    stage.apply("KafkaCluster", "demo", brokers(3)).await?;
    let pod = "demo-broker-1";
    stage.await_object("Pod", pod).await;
    stage.bind(pod, &format!("node-{}", stage.namespace), "zone-7").await?;
    // What newer versions of Kubernetes do themselves is undone: the operator does it where they do not.
    let label = "topology.kubernetes.io/zone";
    stage.merge("Pod", pod, json!({"metadata": {"labels": {label: null}}})).await?;
    until("the pod has its zone", || async {
        let labels = stage.get("Pod", pod).await?.metadata.labels?;
        (labels.get(label).map(String::as_str) == Some("zone-7")).then_some(())
    })
    .await;
    let told = stage.requests()?.into_iter().filter(|it| it.resource == "pods" && it.verb == "patch");
    assert!(told.count() > 0, "the operator labelled it");
    Ok(())
}
