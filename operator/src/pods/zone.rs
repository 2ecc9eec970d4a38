//! Copies the zone label from a node to its pods. Kubernetes does this itself since version 1.35.

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use crate::cluster::objects::pod::host_of;
use crate::names::ZONE_LABEL;

/// Labels a pod if it is scheduled and has no zone label.
pub(super) async fn copy(client: &Client, pod: &Pod) -> Result<(), kube::Error> {
    let Some(host) = host_of(pod).filter(|_| !pod.labels().contains_key(ZONE_LABEL)) else { return Ok(()) };
    let node = Api::<Node>::all(client.clone()).get_metadata_opt(host).await?;
    let Some(zone) = node.as_ref().and_then(|it| it.labels().get(ZONE_LABEL)) else { return Ok(()) };
    let patch = json!({"metadata": {"uid": pod.uid(), "labels": {ZONE_LABEL: zone}}});
    let pods = Api::<Pod>::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
    pods.patch(&pod.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?;
    tracing::info!(pod = pod.name_any(), zone, "labelled pod with the zone of its node");
    Ok(())
}
