//! Tests the chart's aggregated roles.

use std::process::Command;

use anyhow::Result;
use kube::Api;
use kube::api::{DynamicObject, Patch, PatchParams};
use milena_tests::paths;
use serde_json::{Value, json};

use crate::api::{resource, until};
use crate::control_plane::ControlPlane;
use crate::fixture::Fixture;
use crate::tenants::topic;

/// Returns the KafkaTopics as a user sees them who has this role in the namespace.
async fn topics_as(fixture: &Fixture, role: &str) -> Result<Api<DynamicObject>> {
    let user = format!("{role}-{}", fixture.namespace);
    let reference =
        |kind: &str, name: &str| json!({"apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": name});
    let binding = json!({"roleRef": reference("ClusterRole", role), "subjects": [reference("User", &user)]});
    fixture.apply("RoleBinding", role, binding).await?;
    let client = ControlPlane::shared().await.client(&user, &[]).await?;
    Ok(Api::namespaced_with(client, &fixture.namespace, &resource("KafkaTopic")))
}

#[tokio::test]
async fn admin_of_a_namespace_creates_topics_and_a_viewer_only_reads_them() -> Result<()> {
    let fixture = Fixture::new("roles").await?;
    let (admin, viewer) = (topics_as(&fixture, "admin").await?, topics_as(&fixture, "view").await?);
    let orders = DynamicObject::new("orders", &resource("KafkaTopic")).data(topic(&fixture, 1));
    let create = async |api: &Api<DynamicObject>| api.create(&Default::default(), &orders).await;
    let is_forbidden = |result| matches!(result, Err(kube::Error::Api(status)) if status.code == 403);
    assert!(is_forbidden(create(&admin).await));

    let mut helm = Command::new(paths::cache().join("kubernetes/bin/helm"));
    helm.args([
        "template",
        "--set=rbac.createAggregateRoles=true",
        "--show-only=templates/aggregate-roles.yaml",
    ]);
    let roles = String::from_utf8(helm.arg(paths::repository().join("charts/milena")).output()?.stdout)?;
    for role in serde_saphyr::from_str_multiple::<Value, Vec<_>>(&roles)? {
        fixture
            .apply_global("ClusterRole", role["metadata"]["name"].as_str().expect("a name"), role.clone())
            .await?;
    }
    until("the admin may create a topic", || async { create(&admin).await.ok() }).await;
    until("the viewer may read it", || async { viewer.get("orders").await.ok() }).await;
    assert!(is_forbidden(create(&viewer).await));
    assert!(is_forbidden(
        admin.patch_status("orders", &PatchParams::default(), &Patch::Merge(json!({}))).await
    ));
    Ok(())
}
