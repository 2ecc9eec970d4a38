//! Finds the local volumes whose Kubernetes node or PersistentVolume no longer exists.

use k8s_openapi::api::core::v1::{Node, NodeSelectorRequirement, PersistentVolume};
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};

use super::ObservedCluster;
use crate::cluster::objects::pod::is_ready;

impl ObservedCluster {
    /// Fills `missing_hosts` for the PVCs of the pods that are not ready.
    pub(crate) async fn read_missing_hosts(&mut self, client: &Client) {
        for ((node, _), pvc) in &self.pvcs {
            let volume = pvc.spec.as_ref().and_then(|it| it.volume_name.as_deref());
            if let Some(volume) = volume.filter(|_| self.pods.get(node).is_none_or(|pod| !is_ready(pod))) {
                let host = match pvc.status.as_ref().and_then(|it| it.phase.as_deref()) {
                    Some("Lost") => Ok(Some(format!("the PersistentVolume {volume}"))),
                    _ => missing_host(client, volume).await,
                };
                self.missing_hosts.extend(host.transpose().map(|host| (pvc.name_any(), host)));
            }
        }
    }
}

/// Names the node that the volume needs, if none of its alternatives exists.
async fn missing_host(client: &Client, volume: &str) -> Result<Option<String>, kube::Error> {
    let volume = Api::<PersistentVolume>::all(client.clone()).get_opt(volume).await?;
    let terms = volume.and_then(|it| it.spec?.node_affinity?.required).map(|it| it.node_selector_terms);
    let mut missing = None;
    for term in terms.into_iter().flatten() {
        let Some(requirement) = term.match_expressions.into_iter().flatten().find(names_host) else {
            return Ok(None);
        };
        let values = requirement.values.unwrap_or_default().join(",");
        let selected = ListParams::default().labels(&format!("{} in ({values})", requirement.key));
        if !Api::<Node>::all(client.clone()).list_metadata(&selected).await?.items.is_empty() {
            return Ok(None);
        }
        missing = Some(format!("the Kubernetes node {values}"));
    }
    Ok(missing)
}

/// A network volume is intact even if its zone or location has no nodes.
fn names_host(requirement: &NodeSelectorRequirement) -> bool {
    let name = requirement.key.rsplit('/').next().unwrap_or_default();
    requirement.operator == "In" && ["hostname", "node", "nodename", "nodeid"].contains(&name)
}
