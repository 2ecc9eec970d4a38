//! Tests that no volume is deleted without proof, that mistakes in `storage` can be reverted, and that the status shows the real
//! size of the volumes.

use anyhow::Result;
use kube::ResourceExt;
use milena_client::{Admin, Options};
use milena_tests::{SmallDisk, client};
use serde_json::{Value, json};

use crate::api::until;
use crate::cluster::{small, with};
use crate::fixture::Fixture;
use crate::kubelet::{Kubelet, Network};
use crate::replicated::{pretend_all_ready, three};

const PVC: &str = "PersistentVolumeClaim";
const FIRST: &str = "data-demo-broker-0";
const REQUEST: &str = "/spec/resources/requests/storage";

async fn set_storage(fixture: &Fixture, storage: Value) -> Result<()> {
    fixture.merge("KafkaCluster", "demo", json!({"spec": {"storage": storage}})).await?;
    Ok(())
}

async fn start_three(fixture: &Fixture) -> Result<()> {
    fixture.apply("KafkaCluster", "demo", with("brokers", json!(3))).await?;
    for id in 0..3 {
        fixture.pretend_bound(&format!("data-demo-broker-{id}")).await?;
    }
    pretend_all_ready(fixture).await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    Ok(())
}

pub(crate) async fn await_message(fixture: &Fixture, reason: &str, part: &str) {
    until(part, || async {
        fixture
            .await_condition("KafkaCluster", "demo", ("Ready", "False", reason))
            .await
            .contains(part)
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn volume_is_deleted_only_after_its_replacement_is_bound() -> Result<()> {
    let cluster = three()?;
    let fixture = Fixture::new("typo").await?;
    let _operator = fixture.operator_at(&cluster.node(0).bootstrap())?;
    start_three(&fixture).await?;
    let (pvc, next) = (fixture.await_object(PVC, FIRST).await, format!("{FIRST}-next"));
    set_storage(&fixture, json!({"storageClassName": "locla"})).await?;
    until("the operator requests a volume", || async {
        assert!(fixture.is_kept(PVC, &pvc).await, "the old PVC is deleted");
        fixture.get("Pod", "demo-broker-0-next").await
    })
    .await;
    await_message(&fixture, "ReplacingVolumes", "is not usable yet, so the old volume stays").await;
    set_storage(&fixture, json!({"storageClassName": null})).await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    fixture.await_gone(PVC, &next).await;
    fixture.await_gone("Pod", "demo-broker-0-next").await;

    set_storage(&fixture, json!({"storageClassName": "local", "size": "2Gi"})).await?;
    fixture.await_field(PVC, &next, REQUEST, json!("2Gi")).await;
    assert!(fixture.is_kept(PVC, &pvc).await);
    fixture.merge(PVC, &next, json!({"spec": {"volumeName": "new"}})).await?;
    fixture.pretend_bound(&next).await?;
    // A change of the spec shows that the operator has seen the bound PVC.
    fixture.merge("KafkaCluster", "demo", json!({"spec": {"moveRate": "1Mi"}})).await?;
    await_message(&fixture, "ReplacingVolumes", "is not usable yet").await;
    assert!(fixture.is_kept(PVC, &pvc).await, "no pod has been scheduled with the new volume");
    fixture.await_object("Pod", "demo-broker-0-next").await;
    fixture.bind("demo-broker-0-next", &fixture.namespace, "a").await?;
    // This operator may not reserve volumes, so the class must be able to provision another one.
    await_message(&fixture, "ApplyFailed", "PersistentVolume new").await;
    assert!(fixture.is_kept(PVC, &pvc).await);
    let provisioned = json!({"volume.kubernetes.io/storage-provisioner": "example.com/none"});
    fixture.merge(PVC, &next, json!({"metadata": {"annotations": provisioned}})).await?;
    until("the old PVC is deleted", || async { (!fixture.is_kept(PVC, &pvc).await).then_some(()) }).await;
    let set = fixture.await_object("StatefulSet", "demo-broker").await;
    let template = &set.data["spec"]["volumeClaimTemplates"][0];
    assert_eq!(
        (&template["spec"]["storageClassName"], template.pointer(REQUEST)),
        (&json!("local"), Some(&json!("2Gi")))
    );
    Ok(())
}

#[tokio::test]
async fn reserved_volume_is_released_if_the_manifest_is_reverted() -> Result<()> {
    let cluster = three()?;
    let fixture = Fixture::new("reserved").await?;
    fixture.grant_volumes().await?;
    let _operator = fixture.operator_at(&cluster.node(0).bootstrap())?;
    start_three(&fixture).await?;
    set_storage(&fixture, json!({"storageClassName": "local"})).await?;
    let (next, volume) = (fixture.await_object(PVC, &format!("{FIRST}-next")).await, &fixture.namespace);
    let reserved = json!({
        "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/none"},
        "claimRef": {"namespace": fixture.namespace, "name": FIRST},
    });
    fixture.apply_global("PersistentVolume", volume, json!({"spec": reserved})).await?;
    fixture.merge(PVC, &next.name_any(), json!({"spec": {"volumeName": volume}})).await?;
    // One watch delivers all PVCs in order, so this shows that the operator has seen the volume's name.
    fixture.merge_status(PVC, FIRST, json!({"capacity": {"storage": "1Mi"}})).await?;
    fixture.await_field("KafkaCluster", "demo", "/status/undersizedVolumes", json!(1)).await;
    set_storage(&fixture, json!({"storageClassName": null})).await?;
    fixture.await_gone(PVC, &next.name_any()).await;
    let volume = fixture.global_api("PersistentVolume").get(volume).await?;
    assert_eq!(volume.data["spec"]["claimRef"]["uid"], json!(next.uid()));
    Ok(())
}

#[tokio::test]
async fn pvc_that_never_bound_follows_the_corrected_manifest() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("unbound", None).await?;
    fixture
        .apply("KafkaCluster", "demo", with("storage", json!({"size": "1Ti", "storageClassName": "locla"})))
        .await?;
    fixture.await_field("KafkaCluster", "demo", "/status/undersizedVolumes", json!(1)).await;
    for class in [json!("locla"), json!("local"), Value::Null] {
        set_storage(&fixture, json!({"storageClassName": class})).await?;
        fixture.await_field(PVC, FIRST, "/spec/storageClassName", class).await;
    }
    set_storage(&fixture, json!({"size": "1Gi"})).await?;
    fixture.await_field(PVC, FIRST, REQUEST, json!("1Gi")).await;
    Ok(())
}

#[tokio::test]
async fn failed_expansion_is_reported_and_can_be_lowered() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("expansion", None).await?;
    fixture
        .apply_global(
            "StorageClass",
            "slow",
            json!({"provisioner": "example.com/none", "allowVolumeExpansion": true}),
        )
        .await?;
    fixture
        .apply("KafkaCluster", "demo", with("storage", json!({"size": "1Gi", "storageClassName": "slow"})))
        .await?;
    fixture.pretend_bound(FIRST).await?;
    fixture.pretend_ready("demo-broker-0").await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    for size in ["30Ti", "30Gi"] {
        set_storage(&fixture, json!({"size": size})).await?;
        fixture.await_field(PVC, FIRST, REQUEST, json!(size)).await;
        let warning = json!(format!("the PVC {FIRST} has 1Gi of {size}"));
        fixture.await_field("KafkaCluster", "demo", "/status/conditions/2/message", warning).await;
        fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "VolumesTooSmall")).await;
    }
    fixture.merge_status(PVC, FIRST, json!({"capacity": {"storage": "30Gi"}})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "False", "AsExpected")).await;
    set_storage(&fixture, json!({"size": "20Gi"})).await.expect_err("the volume has reached its size");

    fixture.merge("KafkaCluster", "demo", json!({"spec": {"brokers": 2}})).await?;
    assert_eq!(
        fixture.await_object(PVC, "data-demo-broker-1").await.data.pointer(REQUEST),
        Some(&json!("30Gi"))
    );
    Ok(())
}

#[tokio::test]
async fn volumes_grow_with_their_use_up_to_the_limit_and_new_ones_get_that_size() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("growth", None).await?;
    let class = json!({"provisioner": "example.com/none", "allowVolumeExpansion": true});
    fixture.apply_global("StorageClass", "growing", class).await?;
    let kubelet = Kubelet::start(&fixture, Network::new())?;
    let volume = kubelet.volume("demo-broker-0").await?;
    let _disk = SmallDisk::mount(&volume, 256 << 20);
    let storage = json!({"size": "256Mi", "maxSize": "300Mi", "storageClassName": "growing"});
    fixture.apply("KafkaCluster", "demo", with("storage", storage)).await?;
    fixture.await_object(PVC, FIRST).await;
    fixture.merge_status(PVC, FIRST, json!({"phase": "Bound", "capacity": {"storage": "256Mi"}})).await?;
    assert_eq!(fixture.await_ready("KafkaCluster", "demo").await.data["status"]["grownSize"], Value::Null);
    std::fs::write(volume.join("other"), vec![1; 220 << 20])?;
    fixture.await_field(PVC, FIRST, REQUEST, json!("300Mi")).await;
    fixture.await_field("KafkaCluster", "demo", "/status/grownSize", json!("300Mi")).await;
    fixture.await_event("demo", "VolumesGrowing").await;
    std::fs::remove_file(volume.join("other"))?;
    fixture.change(json!({"brokers": 2})).await?;
    let added = fixture.await_object(PVC, "data-demo-broker-1").await;
    assert_eq!(added.data.pointer(REQUEST), Some(&json!("300Mi")));
    kubelet.kill().await;
    Ok(())
}

#[tokio::test]
async fn lost_volume_is_replaced_only_if_other_brokers_have_its_data() -> Result<()> {
    let mut cluster = three()?;
    let kafka = Admin::new([cluster.node(0).bootstrap()], Options::default());
    let fixture = Fixture::new("lost").await?;
    let _operator = fixture.operator_at(&cluster.node(0).bootstrap())?;
    start_three(&fixture).await?;
    let topic = |name: &str, replicas| client::topic(name, 3, Some(replicas), &[]);
    kafka.create_topics(&[topic("single", 1), topic("replicated", 3)], false).await?;
    let lost = json!({"metadata": {"annotations": {"kafka.milena.dev/lost": "true"}}});
    fixture.bind("demo-broker-0", &fixture.namespace, "a").await?;
    fixture.merge(PVC, FIRST, lost.clone()).await?;
    fixture.await_field(PVC, FIRST, "/metadata/annotations/kafka.milena.dev~1lost", Value::Null).await;
    let pvc = fixture.merge(PVC, "data-demo-broker-2", lost).await?;
    await_message(&fixture, "LostVolumeKept", "broker 2 is not fenced").await;
    cluster.kill(2);
    await_message(&fixture, "LostVolumeKept", "the only replica of single").await;
    assert!(fixture.is_kept(PVC, &pvc).await);
    kafka.delete_topics(&["single".to_owned()]).await?;
    assert!(!fixture.await_replaced(PVC, &pvc).await.annotations().contains_key("kafka.milena.dev/lost"));
    Ok(())
}

#[tokio::test]
async fn recreated_cluster_must_mount_all_volumes_of_a_broker() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("omitted", None).await?;
    fixture.apply("KafkaCluster", "demo", with("storage", json!({"size": "1Gi", "volumes": 2}))).await?;
    fixture.await_object("Pod", "demo-broker-0").await;
    fixture.delete("KafkaCluster", "demo").await?;
    fixture.await_gone("Pod", "demo-broker-0").await;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    await_message(&fixture, "EarlierVolumes", "left 2 volumes per broker").await;
    Ok(())
}

#[tokio::test]
async fn unbound_pvc_of_an_earlier_cluster_is_corrected_unless_it_is_being_restored() -> Result<()> {
    let fixture = Fixture::new("restored").await?;
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Ti"}}});
    let mut labels =
        json!({"app.kubernetes.io/managed-by": "milena-operator", "kafka.milena.dev/cluster": "demo"});
    fixture.apply(PVC, "data-demo-broker-1", json!({"metadata": {"labels": labels}, "spec": spec})).await?;
    labels["velero.io/restore-name"] = json!("nightly");
    let restored = fixture.apply(PVC, FIRST, json!({"metadata": {"labels": labels}, "spec": spec})).await?;
    let _operator = fixture.operator(None)?;
    fixture.apply("KafkaCluster", "demo", with("brokers", json!(2))).await?;
    fixture.await_field(PVC, "data-demo-broker-1", REQUEST, json!("1Gi")).await;
    assert!(fixture.is_kept(PVC, &restored).await);
    Ok(())
}

/// The operator leaves this state if it stops after deleting a PVC, or if it had not seen the pod yet.
#[tokio::test]
async fn pending_pod_gets_a_new_pvc_if_its_pvc_is_gone() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("stranded", None).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    fixture.await_field("StatefulSet", "demo-broker", "/status/replicas", json!(1)).await;
    fixture.await_field("KafkaCluster", "demo", "/status/undersizedVolumes", json!(1)).await;
    // The StatefulSet controller may still be busy with the new pod, and then creates the PVC by itself.
    for _ in 0..3 {
        let pvc = fixture.await_object(PVC, FIRST).await;
        fixture.delete(PVC, FIRST).await?;
        fixture.await_replaced(PVC, &pvc).await;
    }
    Ok(())
}

#[tokio::test]
async fn stateful_set_is_kept_if_its_successor_would_be_rejected() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("successor", None).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    let set = fixture.await_object("StatefulSet", "demo-broker").await;
    let change =
        json!({"brokers": 3, "storage": {"size": "2Gi"}, "podTemplate": {"labels": {"no label": ""}}});
    fixture.merge("KafkaCluster", "demo", json!({"spec": change})).await?;
    await_message(&fixture, "ApplyFailed", "no label").await;
    assert!(fixture.is_kept("StatefulSet", &set).await);
    Ok(())
}

#[tokio::test]
async fn only_broker_is_not_restarted_while_its_pvc_is_deleted() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("deleted", None).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    let pod = fixture.await_object("Pod", "demo-broker-0").await;
    fixture.bind("demo-broker-0", &fixture.namespace, "a").await?;
    fixture.pretend_ready("demo-broker-0").await?;
    fixture.delete(PVC, FIRST).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", "VolumeDeleted")).await;
    fixture.apply("KafkaCluster", "demo", with("image", json!("broker:2"))).await?;
    await_message(&fixture, "Rolling", "the only copy").await;
    assert!(fixture.is_kept("Pod", &pod).await);
    Ok(())
}

#[tokio::test]
async fn volumes_are_retained_while_the_rest_of_the_spec_waits() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("waiting", None).await?;
    let listeners =
        json!([{"name": "plain", "port": 9092, "tls": true, "certificate": {"secretName": "missing"}}]);
    for (spec, policy) in
        [(with("deleteClaims", json!(true)), "Delete"), (with("listeners", listeners), "Retain")]
    {
        fixture.apply("KafkaCluster", "demo", spec).await?;
        fixture
            .await_field(
                "StatefulSet",
                "demo-broker",
                "/spec/persistentVolumeClaimRetentionPolicy/whenDeleted",
                json!(policy),
            )
            .await;
    }
    Ok(())
}

#[tokio::test]
async fn pod_is_not_evicted_while_velero_restores_its_volumes() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("velero", None).await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    let mut backup = fixture.await_object("Pod", "demo-broker-0").await;
    fixture.delete("KafkaCluster", "demo").await?;
    fixture.await_gone("Pod", "demo-broker-0").await;
    fixture.await_gone("ServiceAccount", "demo-broker").await;
    let metadata = json!({"labels": backup.labels(), "annotations": backup.annotations()});
    backup.data["spec"]["initContainers"] = json!([{"name": "restore-wait", "image": "velero"}]);
    fixture.apply("ServiceAccount", "demo-broker", json!({"metadata": metadata})).await?;
    let pod = fixture
        .apply("Pod", "demo-broker-0", json!({"metadata": metadata, "spec": backup.data["spec"]}))
        .await?;
    fixture.apply("KafkaCluster", "demo", with("image", json!("broker:2"))).await?;
    await_message(&fixture, "Rolling", "Velero is restoring").await;
    assert!(fixture.is_kept("Pod", &pod).await);
    fixture.pretend_ready("demo-broker-0").await?;
    fixture.await_replaced("Pod", &pod).await;
    Ok(())
}
