//! Tests what the operator does after a Kubernetes node has died.

use anyhow::Result;
use kube::ResourceExt;
use milena_client::{Admin, Options};
use milena_tests::client;
use serde_json::{Value, json};

use crate::api::until;
use crate::cluster::with;
use crate::fixture::Fixture;
use crate::replicated::{pretend_all_ready, three};
use crate::running::Running;
use crate::volumes::await_message;

const PVC: &str = "PersistentVolumeClaim";

async fn await_ready_condition(fixture: &Fixture, pod: &str, status: &str, reason: Value) {
    until(&format!("Ready of {pod} is {status}"), || async {
        let pod = fixture.get("Pod", pod).await?;
        let ready = pod.data["status"]["conditions"].as_array()?.iter().find(|it| it["type"] == "Ready")?;
        (ready["status"] == status && ready["reason"] == reason).then_some(())
    })
    .await;
}

#[tokio::test]
async fn pod_on_a_silent_node_is_not_ready_until_its_broker_returns() -> Result<()> {
    let running = Running::start("silent", json!({"brokers": 3})).await?;
    let (fixture, pod) = (&running.fixture, "demo-broker-1");
    let thaw = running.kubelet.freeze(pod).await;
    await_ready_condition(fixture, pod, "False", json!("BrokerFenced")).await;
    assert!(running.await_degraded("BrokerDown").await.contains(pod));
    thaw();
    await_ready_condition(fixture, pod, "True", Value::Null).await;
    running.await_ready().await;
    Ok(())
}

#[tokio::test]
async fn volume_is_replaced_only_after_its_node_is_deleted_and_others_have_its_data() -> Result<()> {
    let mut cluster = three()?;
    let kafka = Admin::new([cluster.node(0).bootstrap()], Options::default());
    let fixture = Fixture::new("node-gone").await?;
    fixture.grant_volumes().await?;
    let _operator = fixture.operator_at(&cluster.node(0).bootstrap())?;
    let mut manifest = with("brokers", json!(3));
    manifest["spec"]["recovery"] = json!({"delaySeconds": 1, "replaceVolumes": true});
    fixture.apply("KafkaCluster", "demo", manifest).await?;
    pretend_all_ready(&fixture).await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    kafka.create_topics(&[client::topic("single", 3, Some(1), &[])], false).await?;

    let (host, label) = (&fixture.namespace, "kubernetes.io/hostname");
    fixture.apply_global("Node", host, json!({"metadata": {"labels": {label: host}}})).await?;
    let term = json!({"matchExpressions": [{"key": label, "operator": "In", "values": [host]}]});
    let local = json!({
        "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": "/none"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    });
    fixture.apply_global("PersistentVolume", host, json!({"spec": local})).await?;
    let pvc = fixture.merge(PVC, "data-demo-broker-2", json!({"spec": {"volumeName": host}})).await?;
    cluster.kill(2);
    fixture.merge_status("Pod", "demo-broker-2", json!({"phase": "Pending", "conditions": []})).await?;
    fixture.await_field("KafkaCluster", "demo", "/status/readyBrokers", json!(2)).await;
    let current = fixture.await_object(PVC, &pvc.name_any()).await;
    assert_eq!((current.uid(), current.annotations()), (pvc.uid(), pvc.annotations()), "the node exists");

    // The restart that this change needs waits for the stranded pod, which must not wait for the restart.
    fixture.change(json!({"config": {"num.partitions": 2}})).await?;
    fixture.global_api("Node").delete(host, &Default::default()).await?;
    await_message(&fixture, "LostVolumeKept", "the only replica of single").await;
    assert!(fixture.is_kept(PVC, &pvc).await);
    kafka.delete_topics(&["single".to_owned()]).await?;
    assert_eq!(fixture.await_replaced(PVC, &pvc).await.data["spec"]["volumeName"], Value::Null);
    fixture.await_event("demo", "VolumeReplaced").await;
    Ok(())
}
