//! Tests the behaviour that other platforms than the local cluster depend on.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use milena_protocol::messages::MetadataRequest;
use serde_json::json;

use crate::api::until;
use crate::cluster::{small, with};
use crate::fixture::Fixture;
use crate::replicated::{pretend_all_ready, three};
use crate::running::Running;
use crate::volumes::await_message;

const FIRST: &str = "demo-broker-0";

#[tokio::test]
async fn broker_that_started_before_its_pod_had_a_zone_gets_its_rack_without_a_restart() -> Result<()> {
    let running = Running::start("late-zone", json!({})).await?;
    let pods = running.fixture.list("Pod").await?;
    running.fixture.bind(FIRST, &running.fixture.namespace, "zone-7").await?;
    until("the rack", || async {
        let metadata =
            running.admin().connection().await.ok()?.send(&MetadataRequest::default()).await.ok()?;
        (metadata.brokers.first()?.rack.as_deref() == Some("zone-7")).then_some(())
    })
    .await;
    running.await_ready().await;
    assert_eq!(running.kept(&pods).await?, 1);
    Ok(())
}

#[tokio::test]
async fn services_have_distinct_selectors_and_the_chosen_address_families() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("selectors", None).await?;
    let mut manifest = with("ipFamilyPolicy", json!("PreferDualStack"));
    manifest["spec"]["bootstrapAliases"] = json!(["earlier"]);
    manifest["spec"]["listeners"] = json!([{"name": "plain", "port": 9092}, {"name": "outer", "port": 9094, "type": "NodePort", "service": {"bootstrap": {}}}]);
    fixture.apply("KafkaCluster", "demo", manifest).await?;
    fixture.await_object("Pod", FIRST).await;
    let services = until("the external Services", || async {
        let all = fixture.list("Service").await.ok()?;
        (all.iter().filter(|it| it.data["spec"]["type"] == "NodePort").count() == 2).then_some(all)
    })
    .await;
    let mut selectors = BTreeSet::new();
    for (name, spec) in services.iter().map(|it| (it.name_any(), &it.data["spec"])) {
        assert_eq!(spec["ipFamilyPolicy"], "PreferDualStack", "{name}");
        let ports =
            Vec::from_iter(spec["ports"].as_array().into_iter().flatten().map(|it| it["port"].to_string()));
        assert!(selectors.insert((spec["selector"].to_string(), ports)), "{name}");
    }
    Ok(())
}

#[tokio::test]
async fn roll_pauses_after_a_broker_has_become_ready() -> Result<()> {
    let cluster = three()?;
    let fixture = Fixture::new("pause").await?;
    let _operator = fixture.operator_at(&cluster.node(0).bootstrap())?;
    fixture.apply("KafkaCluster", "demo", with("brokers", json!(3))).await?;
    pretend_all_ready(&fixture).await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    fixture.change(json!({"image": "example.com/milena:next", "restartPauseSeconds": 86_400})).await?;
    let restarted = async || {
        let pods = fixture.list("Pod").await.unwrap_or_default().into_iter();
        Vec::from_iter(
            pods.filter(|it| it.data["spec"]["containers"][0]["image"] == "example.com/milena:next"),
        )
    };
    let first = until("a restart", || async { restarted().await.pop() }).await.name_any();
    let ready =
        json!({"type": "Ready", "status": "True", "lastTransitionTime": Timestamp::now().to_string()});
    fixture.merge_status("Pod", &first, json!({"phase": "Running", "conditions": [ready]})).await?;
    await_message(&fixture, "Rolling", "must be ready for").await;
    assert_eq!(restarted().await.len(), 1);
    fixture.change(json!({"restartPauseSeconds": 0})).await?;
    until("the next restart", || async { (restarted().await.len() == 2).then_some(()) }).await;
    Ok(())
}

#[tokio::test]
async fn cluster_that_is_created_again_does_not_take_the_id_from_objects_that_are_being_deleted() -> Result<()>
{
    let (fixture, _operator) = Fixture::with_operator("successor-id", None).await?;
    let (pvc, kind) = ("data-demo-broker-0", "PersistentVolumeClaim");
    let id = || {
        until("a cluster id", || async {
            fixture.get("KafkaCluster", "demo").await?.data["status"]["clusterId"].as_str().map(str::to_owned)
        })
    };
    fixture.apply("KafkaCluster", "demo", with("deleteClaims", json!(true))).await?;
    let (before, old) = (id().await, fixture.await_object(kind, pvc).await);
    fixture.merge(kind, pvc, json!({"metadata": {"finalizers": ["example.com/slow"]}})).await?;
    fixture.delete("KafkaCluster", "demo").await?;
    until("the deletion", || async { (!fixture.is_kept(kind, &old).await).then_some(()) }).await;
    fixture.await_gone("KafkaCluster", "demo").await;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    await_message(&fixture, "EarlierCluster", pvc).await;
    fixture.merge(kind, pvc, json!({"metadata": {"finalizers": null}})).await?;
    assert_ne!(id().await, before);
    Ok(())
}

#[tokio::test]
async fn operator_that_loses_its_lease_competes_again_without_an_exit() -> Result<()> {
    let (fixture, mut operator) = Fixture::with_operator("lost-lease", None).await?;
    let (leases, own) = (fixture.api(&fixture.operator_namespace(), "Lease"), fixture.leader().await);
    let taken =
        kube::api::Patch::Merge(json!({"spec": {"holderIdentity": "other", "leaseDurationSeconds": 1}}));
    leases.patch("milena-operator", &Default::default(), &taken).await?;
    until("the operator leads again", || async { (fixture.leader().await == own).then_some(()) }).await;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    fixture.await_object("StatefulSet", "demo-broker").await;
    assert!(operator.terminate(Duration::from_secs(60)).success());
    Ok(())
}
