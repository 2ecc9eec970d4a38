//! Copies the zone label from a node to its pods. Kubernetes does this itself since version 1.35.
//!
//! A broker reads its rack from the label when its process starts. The operator usually sets the label in time, because the
//! kubelet must first prepare the pod's volume, network and image. A broker that starts before the label is set has no rack until
//! its next restart.

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use crate::cluster::observe::ObservedCluster;
use crate::names::{ClusterKey, ZONE_LABEL};

/// The first minor version of Kubernetes 1.x that copies a node's topology labels to its pods.
const LABELLED_SINCE: u32 = 35;

/// Returns true if the API server is too old to label pods with their zone.
pub(crate) async fn needs_copying(client: &Client) -> Result<bool, kube::Error> {
    let version = client.apiserver_version().await?;
    Ok(is_older(&version.major, &version.minor))
}

/// Returns true if the Kubernetes version is older than `LABELLED_SINCE`. A suffix of `minor` is ignored, because cloud providers
/// report values such as `34+`.
fn is_older(major: &str, minor: &str) -> bool {
    let digits: String = minor.chars().take_while(char::is_ascii_digit).collect();
    major == "1" && digits.parse().is_ok_and(|minor: u32| minor < LABELLED_SINCE)
}

/// Labels the scheduled pods that have no zone label. Failures are retried in the next reconcile.
pub(crate) async fn copy(client: &Client, key: &ClusterKey, observed: &ObservedCluster) {
    for (pod, node) in observed.pods.values().filter_map(|pod| unlabelled(pod)) {
        if let Err(error) = label(client, key, &pod, &node).await {
            tracing::warn!(cluster = %key, pod, node, %error, "cannot copy the node's zone label to the pod");
        }
    }
}

fn unlabelled(pod: &Pod) -> Option<(String, String)> {
    let node = pod.spec.as_ref()?.node_name.clone()?;
    let is_new = pod.metadata.deletion_timestamp.is_none() && !pod.labels().contains_key(ZONE_LABEL);
    is_new.then(|| (pod.name_any(), node))
}

async fn label(client: &Client, key: &ClusterKey, pod: &str, node: &str) -> Result<(), kube::Error> {
    let node = Api::<Node>::all(client.clone()).get(node).await?;
    let Some(zone) = node.labels().get(ZONE_LABEL) else { return Ok(()) };
    let patch = json!({"metadata": {"labels": {ZONE_LABEL: zone}}});
    let pods = Api::<Pod>::namespaced(client.clone(), &key.namespace);
    pods.patch(pod, &PatchParams::default(), &Patch::Merge(patch)).await?;
    tracing::info!(cluster = %key, pod, zone, "labelled pod with the zone of its node");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_before_1_35_are_detected() {
        for (major, minor, older) in
            [("1", "33", true), ("1", "34+", true), ("1", "35", false), ("1", "40", false), ("2", "0", false)]
        {
            assert_eq!(is_older(major, minor), older, "{major}.{minor}");
        }
    }

    #[test]
    fn a_pod_with_a_node_and_no_zone_gets_one() {
        let pod = |text: &str| serde_saphyr::from_str::<Pod>(text).unwrap();
        let bound = pod("{metadata: {name: p}, spec: {nodeName: n, containers: []}}");
        assert_eq!(unlabelled(&bound), Some(("p".to_owned(), "n".to_owned())));
        for text in [
            "{metadata: {name: p}, spec: {containers: []}}",
            "{metadata: {name: p, labels: {topology.kubernetes.io/zone: a}}, spec: {nodeName: n, containers: []}}",
        ] {
            assert_eq!(unlabelled(&pod(text)), None, "{text}");
        }
    }
}
