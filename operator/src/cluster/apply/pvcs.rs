//! Manages the cluster's PVCs, which can outlive the cluster.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use milena_core::quantity::{is_less, is_same};
use milena_protocol::NodeId;
use serde_json::json;

use super::{ApplyError, Objects};
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::observe::{ObservedCluster, requested_size};
use crate::cluster::plan::bucket::{OpenedTimeline, TIMELINE_ANNOTATION};
use crate::cluster::plan::pvcs::{capacity, in_use, phase};
use crate::cluster::plan::volume_migration::{class_of, differs};
use crate::cluster::resources::Kind;
use crate::cluster::validate::ValidatedCluster;
use crate::crd::KafkaCluster;
use crate::names::{CLUSTER_ID_ANNOTATION, INSTANCE_LABEL, Role};

/// Applies `deleteClaims: false` even if the rest of the spec is rejected or must wait, because the cluster may be deleted
/// first. `deleteClaims: true` is never applied from a rejected spec. The next valid spec sets the PVC retention policy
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
    // The StatefulSet controller updates only the PVCs that have a pod.
    let objects = Objects { client, namespace: cluster.metadata.namespace.as_deref().unwrap_or_default() };
    for ((node, _), pvc) in &observed.pvcs {
        let uid = observed.stateful_sets.get(&node.0).and_then(|set| set.uid());
        let others = Vec::from_iter(pvc.owner_references().iter().filter(|it| Some(&it.uid) != uid.as_ref()));
        if !observed.pods.contains_key(node) && others.len() < pvc.owner_references().len() {
            let patch = json!({"metadata": {"uid": pvc.uid(), "ownerReferences": others}});
            objects.merge(Kind::PersistentVolumeClaim, &pvc.name_any(), &patch).await?;
        }
    }
    Ok(())
}

/// Adds the spec's annotations, the cluster id and the timeline to the PVCs, because a PVC template is immutable. Also removes
/// Argo CD's application label, because Argo CD deletes a labelled PVC once no cluster owns it.
pub(crate) async fn update_metadata(
    objects: Objects<'_>,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
) -> Result<(), ApplyError> {
    let mut result = Ok(());
    let (id, timeline) = (observed.reported_cluster_id(), OpenedTimeline::record(cluster, observed));
    for (((role, _), _), pvc) in &observed.pvcs {
        let lacks_id = id.is_some() && pvc.annotations().get(CLUSTER_ID_ANNOTATION) != id.as_ref();
        let desired = &cluster.storage_of(*role).annotations;
        let is_annotated = desired.iter().all(|(name, value)| pvc.annotations().get(name) == Some(value));
        for (is_needed, metadata) in [
            (pvc.labels().contains_key(INSTANCE_LABEL), json!({"labels": {INSTANCE_LABEL: null}})),
            (lacks_id, json!({"annotations": {CLUSTER_ID_ANNOTATION: id}})),
            (
                pvc.annotations().get(TIMELINE_ANNOTATION) != timeline.as_ref(),
                json!({"annotations": {TIMELINE_ANNOTATION: timeline}}),
            ),
            (!is_annotated, json!({"annotations": desired})),
        ] {
            if is_needed {
                let patch = json!({"metadata": metadata});
                result =
                    result.and(objects.merge(Kind::PersistentVolumeClaim, &pvc.name_any(), &patch).await);
            }
        }
    }
    result
}

/// Requests the size in the spec for the volumes that are smaller. Returns the first error.
pub(crate) async fn resize(
    objects: Objects<'_>,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
) -> Result<(), ApplyError> {
    let mut result = Ok(());
    for ((role, _), pvc) in Vec::from_iter(in_use(cluster, observed)) {
        let desired = &cluster.storage_of(role).size;
        // An expansion cannot be reverted, and a volume of another class is replaced anyway.
        if needs_resize(pvc, desired) && !differs(cluster, role, class_of(pvc)) {
            let patch = json!({"spec": {"resources": {"requests": {"storage": desired}}}});
            result = result.and(objects.merge(Kind::PersistentVolumeClaim, &pvc.name_any(), &patch).await);
        }
    }
    result
}

/// Returns true if the volume is smaller than `desired` and its PVC requests another size. The request may also be larger:
/// Kubernetes allows lowering the request of a failed expansion, to any size above the volume's.
fn needs_resize(pvc: &PersistentVolumeClaim, desired: &str) -> bool {
    let Some(requested) = requested_size(pvc).filter(|_| phase(pvc) == Some("Bound")) else { return false };
    is_less(capacity(pvc).unwrap_or(requested), desired) && !is_same(requested, desired)
}

/// Deletes the PVCs of removed nodes. Broker PVCs are deleted only if the spec allows it. Controller PVCs are always deleted:
/// they hold no user records, and a controller that is added later must never vote with their stale metadata log.
pub(crate) async fn delete_unused(
    objects: Objects<'_>,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    view: &ClusterView,
) -> Result<(), ApplyError> {
    for (((role, id), _), pvc) in &observed.pvcs {
        let may_delete = *role == Role::Controller || cluster.delete_claims;
        if may_delete && is_removed(*role, *id, cluster, observed, view) {
            objects.delete(Kind::PersistentVolumeClaim, &pvc.metadata).await?;
        }
    }
    Ok(())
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
