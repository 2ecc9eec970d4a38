//! Simulates the storage provisioner, load balancers and cert-manager, and provides the Secrets that the table names.

use anyhow::Result;
use kube::ResourceExt;
use milena_tests::ca::TestCa;
use serde_json::json;

use crate::fixture::Fixture;
use crate::security::define;

const PVC: &str = "PersistentVolumeClaim";

pub(super) async fn install(fixture: &Fixture) -> Result<()> {
    let class = json!({"provisioner": "example.com/none", "allowVolumeExpansion": true});
    fixture.apply_global("StorageClass", "first", class).await?;
    for kind in ["Certificate", "TLSRoute", "HTTPRoute"] {
        define(fixture, kind).await?;
    }
    let ca = TestCa::new("company")?;
    let issued = ca.issue("kafka", &["kafka.example.org"])?;
    let provided = json!({"stringData": {"tls.crt": issued.certificate, "tls.key": issued.key, "ca.crt": ca.certificate}});
    fixture.apply("Secret", "provided", provided).await?;
    let keys = json!({"stringData": {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}});
    fixture.apply("Secret", "bucket", keys).await?;
    fixture
        .apply("Secret", "company", json!({"stringData": {"ca.crt": ca.certificate, "ca.key": ca.key()}}))
        .await?;
    fixture
        .apply_in(
            &fixture.other("tenant"),
            "Secret",
            "provided",
            json!({"stringData": {"password": "chosen"}}),
        )
        .await?;
    Ok(())
}

/// Fulfils the requests that have been made since the last call.
pub(super) async fn provide(fixture: &Fixture) -> Result<()> {
    for service in fixture.list("Service").await? {
        if service.data["spec"]["type"] == "LoadBalancer"
            && service.data["status"]["loadBalancer"] == json!({})
        {
            let ingress = json!([{"hostname": format!("{}.example.org", service.name_any())}]);
            fixture
                .merge_status("Service", &service.name_any(), json!({"loadBalancer": {"ingress": ingress}}))
                .await?;
        }
    }
    for certificate in fixture.list("Certificate").await? {
        let name = certificate.data["spec"]["secretName"].as_str().unwrap_or_default();
        fixture.apply("Secret", name, fixture.await_object("Secret", "provided").await.data).await?;
    }
    provision(fixture).await
}

/// Schedules the pods of replacement PVCs, and binds and expands PVCs.
/// Also keeps a deleted PVC until its pod is gone, which Kubernetes does only for scheduled pods.
async fn provision(fixture: &Fixture) -> Result<()> {
    for pod in fixture.list("Pod").await? {
        if pod.name_any().ends_with("-next") && pod.data["spec"]["nodeName"].is_null() {
            fixture.bind(&pod.name_any(), &fixture.namespace, "a").await?;
        }
    }
    for pvc in fixture.list(PVC).await? {
        let (name, size) = (pvc.name_any(), &pvc.data["spec"]["resources"]["requests"]);
        if pvc.metadata.deletion_timestamp.is_some() {
            if fixture.get("Pod", name.trim_start_matches("data-")).await.is_none() {
                fixture.merge(PVC, &name, json!({"metadata": {"finalizers": null}})).await?;
            }
        } else if pvc.data["status"]["capacity"] != *size {
            let annotations = json!({"volume.kubernetes.io/storage-provisioner": "example.com/none"});
            let bound = json!({"metadata": {"finalizers": ["example.com/in-use"], "annotations": annotations}, "spec": {"volumeName": pvc.uid()}});
            fixture.merge(PVC, &name, bound).await?;
            fixture.merge_status(PVC, &name, json!({"phase": "Bound", "capacity": size})).await?;
        }
    }
    Ok(())
}
