//! Executes a volume migration by replacing PVCs and recreating StatefulSets. A StatefulSet must be recreated because its PVC
//! templates are immutable.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions, PropagationPolicy};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use crate::cluster::observe::{Node, ObservedCluster};
use crate::cluster::plan::volume_migration::{REPLACED_ANNOTATION, class_of, differs};
use crate::cluster::validate::ValidatedCluster;
use crate::report::error_message;

/// Sets `REPLACED_ANNOTATION` on the PVCs of a node, then deletes them. Kubernetes keeps the volumes until the pod has stopped.
pub(crate) async fn replace_pvcs(
    client: &Client,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    node: Node,
) {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &cluster.key.namespace);
    for pvc in observed.pvcs_of(node).filter(|pvc| pvc.metadata.deletion_timestamp.is_none()) {
        let name = pvc.name_any();
        let patch = json!({"metadata": {"uid": pvc.uid(), "annotations": {REPLACED_ANNOTATION: "true"}}});
        let preconditions = Preconditions { uid: pvc.uid(), ..Preconditions::default() };
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
        let result = match api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await {
            Ok(_) => api.delete(&name, &params).await.map(drop),
            Err(error) => Err(error),
        };
        match result {
            Ok(()) => tracing::info!(cluster = %cluster.key, name, "deleted PVC to change its storage class"),
            Err(error) => {
                tracing::warn!(cluster = %cluster.key, name, error = error_message(&error), "cannot delete PVC; will retry");
            }
        }
    }
}

/// Deletes the StatefulSets whose PVC template has the wrong storage class, and leaves their pods running. The next reconcile
/// recreates the StatefulSets, which adopt the pods. Returns true if any StatefulSet had the wrong storage class.
pub(crate) async fn recreate_stateful_sets(
    client: &Client,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
) -> bool {
    let api: Api<StatefulSet> = Api::namespaced(client.clone(), &cluster.key.namespace);
    let mut any_outdated = false;
    for (role, set) in
        observed.stateful_sets.iter().filter(|(role, _)| cluster.roles().any(|it| it == **role))
    {
        let class = observed.claim_templates(*role).next().map(class_of);
        if class.is_none_or(|class| !differs(cluster, *role, class)) {
            continue;
        }
        any_outdated = true;
        let name = set.name_any();
        let preconditions = Preconditions { uid: set.uid(), ..Preconditions::default() };
        let params = DeleteParams {
            preconditions: Some(preconditions),
            propagation_policy: Some(PropagationPolicy::Orphan),
            ..DeleteParams::default()
        };
        match api.delete(&name, &params).await {
            Ok(_) => {
                tracing::info!(cluster = %cluster.key, name, "deleted StatefulSet to recreate it; its pods keep running")
            }
            Err(error) => {
                tracing::warn!(cluster = %cluster.key, name, error = error_message(&error), "cannot delete StatefulSet to change its storage class")
            }
        }
    }
    any_outdated
}
