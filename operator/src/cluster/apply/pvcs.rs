//! Manages the cluster's PVCs, which can outlive the cluster.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{DeleteParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use milena_protocol::NodeId;
use serde_json::json;

use super::ApplyError;
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::observe::{ObservedCluster, requested_size};
use crate::cluster::resources::Kind;
use crate::cluster::validate::ValidatedCluster;
use crate::crd::KafkaCluster;
use crate::names::{ClusterKey, INSTANCE_LABEL, Role};
use crate::quantity;
use crate::report::error_message;

/// Applies `deleteClaims: false` even though the spec is rejected, because the cluster may be deleted before the spec is
/// corrected. `deleteClaims: true` is never applied from a rejected spec. The next valid spec sets the PVC retention policy
/// again.
pub(crate) async fn retain_on_deletion(
    client: &Client,
    cluster: &KafkaCluster,
    observed: &ObservedCluster,
) -> Result<(), ApplyError> {
    if cluster.spec.delete_claims {
        return Ok(());
    }
    let api: Api<StatefulSet> = Api::namespaced(client.clone(), &cluster.namespace().unwrap_or_default());
    let patch = json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain"}}});
    for set in observed.stateful_sets.values().filter(|set| deletes_pvcs(cluster, set)) {
        let name = set.name_any();
        let patched = api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await;
        patched.map_err(|source| ApplyError::ApplyFailed {
            kind: Kind::StatefulSet,
            name: name.clone(),
            source: Box::new(source),
        })?;
        tracing::info!(cluster = cluster.name_any(), name, "set the PVC retention policy to Retain");
    }
    Ok(())
}

/// Updates the labels, annotations and sizes of the PVCs. Returns the reason if a volume cannot be expanded.
pub(crate) async fn ensure(
    client: &Client,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
) -> Option<String> {
    remove_argo_cd_label(client, &cluster.key, observed).await;
    annotate(client, cluster, observed).await;
    expand(client, cluster, observed).await
}

/// Removes Argo CD's application label from the PVCs, because Argo CD deletes a labelled PVC once no cluster owns it. Failures
/// are retried in the next reconcile.
async fn remove_argo_cd_label(client: &Client, key: &ClusterKey, observed: &ObservedCluster) {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &key.namespace);
    let patch = json!({"metadata": {"labels": {INSTANCE_LABEL: null}}});
    for pvc in observed.pvcs.values().filter(|pvc| pvc.labels().contains_key(INSTANCE_LABEL)) {
        let name = pvc.name_any();
        match api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await {
            Ok(_) => tracing::info!(cluster = %key, name, "removed the Argo CD label from PVC"),
            Err(error) => {
                tracing::warn!(cluster = %key, name, %error, "cannot remove the Argo CD label from PVC")
            }
        }
    }
}

/// Adds the spec's annotations directly to the PVCs, because a PVC template is immutable. Failures are retried in the next
/// reconcile.
async fn annotate(client: &Client, cluster: &ValidatedCluster, observed: &ObservedCluster) {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &cluster.key.namespace);
    for (((role, _), _), pvc) in &observed.pvcs {
        let desired = &cluster.storage_of(*role).annotations;
        if desired.iter().all(|(name, value)| pvc.annotations().get(name) == Some(value)) {
            continue;
        }
        let name = pvc.name_any();
        let patch = json!({"metadata": {"annotations": desired}});
        if let Err(error) = api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await {
            tracing::warn!(cluster = %cluster.key, name, error = error_message(&error), "cannot annotate PVC");
        }
    }
}

/// Expands the PVCs to the size in the spec. Larger PVCs are left unchanged. Returns the first error, if any.
async fn expand(client: &Client, cluster: &ValidatedCluster, observed: &ObservedCluster) -> Option<String> {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &cluster.key.namespace);
    let mut first_error = None;
    for (((role, _), _), pvc) in &observed.pvcs {
        let desired = &cluster.storage_of(*role).size;
        if !is_smaller(pvc, desired) {
            continue;
        }
        let name = pvc.name_any();
        let patch = json!({"spec": {"resources": {"requests": {"storage": desired}}}});
        match api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await {
            Ok(_) => tracing::info!(cluster = %cluster.key, name, size = desired, "expanding PVC"),
            Err(error) => drop(first_error.get_or_insert(error_message(&error))),
        }
    }
    first_error
}

/// Returns true if the PVC is bound and smaller than `desired`. Kubernetes cannot resize an unbound PVC.
fn is_smaller(pvc: &PersistentVolumeClaim, desired: &str) -> bool {
    let is_bound = pvc.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
    let has = requested_size(pvc).and_then(quantity::bytes);
    is_bound && has.zip(quantity::bytes(desired)).is_some_and(|(has, wants)| has < wants)
}

/// Deletes the PVCs of removed nodes. Broker PVCs are deleted only if the spec allows it. Controller PVCs are always deleted:
/// they hold no user records, and a controller that is added later must never vote with their stale metadata log.
pub(crate) async fn delete_unused(
    client: &Client,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    view: &ClusterView,
) {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &cluster.key.namespace);
    for (((role, id), _), pvc) in &observed.pvcs {
        let may_delete = *role == Role::Controller || cluster.delete_claims;
        let is_deletable = may_delete && pvc.metadata.deletion_timestamp.is_none();
        if !is_deletable || !is_removed(*role, *id, cluster, observed, view) {
            continue;
        }
        let name = pvc.name_any();
        match api.delete(&name, &DeleteParams::default()).await {
            Ok(_) => tracing::info!(cluster = %cluster.key, name, "deleted the PVC of a removed node"),
            Err(error) => tracing::warn!(cluster = %cluster.key, name, %error, "cannot delete PVC"),
        }
    }
}

/// Returns true if the node is permanently removed and the cluster has no replicas on it.
fn is_removed(
    role: Role,
    id: i32,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    view: &ClusterView,
) -> bool {
    let node = NodeId(id);
    let is_beyond =
        id >= role.first_id() + cluster.replicas(role) && !observed.pods.contains_key(&(role, id));
    let has_replicas = || view.partitions.iter().any(|partition| partition.replicas.contains(&node));
    observed.replicas(role) == cluster.replicas(role) && is_beyond && !view.has_node(node) && !has_replicas()
}

/// Returns true if the cluster owns `set` and deleting `set` would also delete its PVCs.
fn deletes_pvcs(cluster: &KafkaCluster, set: &StatefulSet) -> bool {
    let is_own = set.owner_references().iter().any(|owner| Some(&owner.uid) == cluster.metadata.uid.as_ref());
    let spec = set.spec.as_ref();
    let policy = spec.and_then(|spec| spec.persistent_volume_claim_retention_policy.as_ref());
    is_own && policy.and_then(|policy| policy.when_deleted.as_deref()) == Some("Delete")
}
