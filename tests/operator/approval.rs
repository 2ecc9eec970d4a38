//! Tests changes that wait for an approval or a maintenance window.

use anyhow::Result;
use milena_tests::Process;
use serde_json::{Value, json};

use crate::cluster::with;
use crate::fixture::Fixture;

/// Returns everything that clients or pods can notice.
async fn visible(fixture: &Fixture) -> Result<Vec<Value>> {
    let mut state =
        vec![fixture.await_object("KafkaCluster", "demo").await.data["status"]["listeners"].clone()];
    for kind in ["Service", "NetworkPolicy", "ConfigMap", "StatefulSet"] {
        state.extend(
            fixture
                .list(kind)
                .await?
                .iter()
                .map(|it| json!([it.metadata.uid, it.data["spec"], it.data["data"]])),
        );
    }
    Ok(state)
}

#[tokio::test]
async fn nothing_visible_changes_before_the_approval() -> Result<()> {
    let (fixture, _operator) = Fixture::with_operator("manual", None).await?;
    let original = with("approval", json!("Manual"));
    fixture.apply("KafkaCluster", "demo", original.clone()).await?;
    fixture.pretend_ready("demo-broker-0").await?;
    fixture.await_ready("KafkaCluster", "demo").await;
    let (before, pod) = (visible(&fixture).await?, fixture.await_object("Pod", "demo-broker-0").await);
    for (field, value) in [
        (
            "listeners",
            json!([{"name": "plain", "port": 9092, "type": "NodePort", "authentication": {"type": "scram-sha-512"}}]),
        ),
        ("brokers", json!(3)),
        ("controllers", json!({"storage": {"size": "1Gi"}})),
        ("image", json!("other:1")),
        ("config", json!({"num.partitions": 2})),
        ("networkPolicy", json!({"enabled": false})),
        ("console", json!({"enabled": false})),
        ("storage", json!({"size": "1Gi", "storageClassName": "other"})),
        ("listeners", json!([{"name": "plain", "port": 9095}])),
    ] {
        // Reverting the manifest withdraws the previous plan.
        fixture.apply("KafkaCluster", "demo", original.clone()).await?;
        fixture.await_ready("KafkaCluster", "demo").await;
        let mut changed = original.clone();
        changed["spec"][field] = value;
        fixture.apply("KafkaCluster", "demo", changed).await?;
        fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "ApprovalPending")).await;
        assert_eq!(visible(&fixture).await?, before, "{field}");
    }
    let config = fixture.await_object("ConfigMap", "demo-broker").await;
    fixture.delete("ConfigMap", "demo-broker").await?;
    assert_eq!(fixture.await_replaced("ConfigMap", &config).await.data, config.data);
    assert!(fixture.is_kept("Pod", &pod).await);
    let plan = fixture.await_object("KafkaCluster", "demo").await.data["status"]["plan"].clone();
    assert_eq!(plan["steps"], json!(["restart demo-broker-0: the spec has changed", "change listeners"]));
    let approval = json!({"metadata": {"annotations": {"kafka.milena.dev/approved-plan": plan["id"]}}});
    fixture.merge("KafkaCluster", "demo", approval).await?;
    fixture.await_replaced("Pod", &pod).await;
    fixture.await_field("Service", "demo-bootstrap", "/spec/ports/0/port", json!(9095)).await;
    Ok(())
}

#[tokio::test]
async fn only_restarts_that_the_user_did_not_request_wait_for_a_window() -> Result<()> {
    let fixture = Fixture::new("window").await?;
    let upgrade = |image: &str| -> Result<Process> {
        let mut command = fixture.operator_command("operator-0", None)?;
        command.env("MILENA_BROKER_IMAGE", image);
        Ok(Process::start(command)?)
    };
    let mut operator = upgrade("broker:1")?;
    let past = with("maintenanceTimeWindows", json!(["* * 0-1 ? * SUN 2020"]));
    fixture.apply("KafkaCluster", "demo", past).await?;
    for (image, change) in [
        ("broker:2", json!({"config": {"num.partitions": 2}})),
        ("broker:3", json!({"maintenanceTimeWindows": ["* * * ? * *"]})),
    ] {
        fixture.pretend_ready("demo-broker-0").await?;
        fixture.await_ready("KafkaCluster", "demo").await;
        let pod = fixture.await_object("Pod", "demo-broker-0").await;
        operator.kill();
        operator = upgrade(image)?;
        let deferred = json!("1 of 1 brokers ready; 1 pods restart in the next maintenance window");
        fixture.await_field("KafkaCluster", "demo", "/status/conditions/0/message", deferred).await;
        assert!(fixture.is_kept("Pod", &pod).await);
        fixture.merge("KafkaCluster", "demo", json!({"spec": change})).await?;
        assert_eq!(fixture.await_replaced("Pod", &pod).await.data["spec"]["containers"][0]["image"], image);
    }
    fixture.merge("KafkaCluster", "demo", json!({"spec": {"maintenanceTimeWindows": ["Sundays"]}})).await?;
    fixture.await_condition("KafkaCluster", "demo", ("Stalled", "True", "InvalidMaintenanceWindow")).await;
    Ok(())
}
