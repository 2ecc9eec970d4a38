//! Tests clusters whose objects were created by an earlier operator version.

use anyhow::Result;
use kube::api::{Patch, PatchParams};
use kube::core::DynamicObject;
use serde_json::{Value, json};

use crate::api::until;
use crate::fixture::Fixture;

/// The objects that operator 0.1.0 created for the three-broker cluster `demo`, with the UID `uid` in the namespace `ns`.
const OBJECTS: &str = include_str!("released/0.1.0.json");
const INSTANCE_LABEL: &str = "app.kubernetes.io/instance";

/// Creates the objects as operator 0.1.0 did.
pub(crate) async fn restore(fixture: &Fixture, uid: &str) -> Result<()> {
    let namespace = &fixture.namespace;
    let text = OBJECTS
        .replace("\"uid\": \"uid\"", &format!("\"uid\": \"{uid}\""))
        .replace("\"namespace\": \"ns\"", &format!("\"namespace\": \"{namespace}\""))
        .replace(".ns.svc", &format!(".{namespace}.svc"));
    for object in serde_json::from_str::<Vec<Value>>(&text)? {
        let (kind, name) = (object["kind"].as_str(), object["metadata"]["name"].as_str());
        let api = fixture.api(namespace, kind.unwrap_or_default());
        let params = PatchParams::apply("milena-operator").force();
        api.patch(name.unwrap_or_default(), &params, &Patch::Apply(&object)).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_cluster_of_version_0_1_0_is_taken_over_as_it_is() -> Result<()> {
    let fixture = Fixture::new("released").await?;
    let spec = json!({"brokers": 3, "image": "milena-broker:0.1.0", "storage": {"size": "1Gi"}});
    let cluster = fixture.apply("KafkaCluster", "demo", json!({"spec": spec})).await?;
    restore(&fixture, cluster.metadata.uid.as_deref().expect("a UID")).await?;
    let pvcs = [0, 1, 2].map(|id| format!("data-demo-broker-{id}"));
    for name in &pvcs {
        let pvc = fixture.await_object("PersistentVolumeClaim", name).await;
        assert!(pvc.metadata.labels.unwrap_or_default().contains_key(INSTANCE_LABEL), "{name}");
    }
    let before = fixture.await_object("StatefulSet", "demo-broker").await;
    let mut services = Vec::new();
    for name in ["demo-bootstrap", "demo-brokers", "demo-broker-0", "demo-broker-1", "demo-broker-2"] {
        services.push((name, fixture.await_object("Service", name).await.data["spec"].clone()));
    }

    let _operator = fixture.operator(None)?;
    fixture.await_condition("KafkaCluster", "demo", ("Ready", "False", "BrokersStarting")).await;
    for name in &pvcs {
        until(&format!("the Argo CD label is removed from {name}"), || async {
            let pvc = fixture.get("PersistentVolumeClaim", name).await?;
            (!pvc.metadata.labels.unwrap_or_default().contains_key(INSTANCE_LABEL)).then_some(())
        })
        .await;
    }
    let after = fixture.await_object("StatefulSet", "demo-broker").await;
    assert_eq!(after.metadata.uid, before.metadata.uid);
    let templates = |set: &DynamicObject| set.data["spec"]["volumeClaimTemplates"].clone();
    assert_eq!(templates(&after), templates(&before));
    for (name, service) in services {
        let now = fixture.await_object("Service", name).await;
        assert_eq!(now.data["spec"], service, "the Service {name} is unchanged");
    }
    Ok(())
}

mod slow {
    use std::process::Command;

    use milena_tests::Process;

    use super::*;
    use crate::kubelet::{Kubelet, Network};

    #[tokio::test(flavor = "multi_thread")]
    async fn upgrade_from_0_3_0_restarts_no_broker_and_keeps_the_network_policies() -> Result<()> {
        let (fixture, bucket) = (Fixture::new("upgrade").await?, tempfile::TempDir::new()?);
        let current = fixture.operator_command("operator-0", None)?;
        let mut command = Command::new(
            std::env::var_os("MILENA_RELEASED_OPERATOR").expect("run `make test-operator-long`"),
        );
        command
            .args(current.get_args())
            .envs(current.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let mut released = Process::start(command)?;
        let spec = json!({
            "brokers": 2, "storage": {"size": "1Gi"}, "controllers": {"replicas": 1, "storage": {"size": "1Gi"}},
            "listeners": [{"name": "outer", "port": 9094, "type": "NodePort", "tls": true, "authentication": {"type": "tls"}}],
            "authorization": {"type": "simple"}, "objectStorage": {"url": format!("file://{}", bucket.path().display())},
        });
        fixture.apply("KafkaCluster", "demo", json!({"spec": spec})).await?;
        let _kubelet = Kubelet::start(&fixture, Network::new())?;
        fixture.await_ready("KafkaCluster", "demo").await;
        let versions = async || {
            let all = [
                fixture.list("Pod").await?,
                fixture.list("StatefulSet").await?,
                fixture.list("NetworkPolicy").await?,
            ];
            anyhow::Ok(Vec::from_iter(
                all.concat().into_iter().map(|it| (it.metadata.uid, it.metadata.generation)),
            ))
        };
        let before = versions().await?;
        released.kill();

        let _operator = fixture.operator(None)?;
        fixture
            .await_field("KafkaCluster", "demo", "/status/versions/0", json!(env!("CARGO_PKG_VERSION")))
            .await;
        fixture.await_ready("KafkaCluster", "demo").await;
        assert_eq!(versions().await?, before);
        Ok(())
    }
}
