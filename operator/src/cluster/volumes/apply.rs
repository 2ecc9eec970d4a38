//! Executes a [`PvcPlan`]: resizes, replaces and deletes PVCs, and recreates StatefulSets, whose PVC templates are immutable.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use super::pvc::{LOST_ANNOTATION, OUTDATED_ANNOTATION, Pvc, REPLACED_ANNOTATION, phase};
use super::replacement::{Replacement, is_built_from};
use super::{PvcPlan, ReplacementStep};
use crate::cluster::objects::Kind;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::writes::{ApplyError, Objects};
use crate::crd::KafkaCluster;

const FORBIDDEN: u16 = 403;
/// Kubernetes sets this annotation on a PVC whose volume is provisioned dynamically.
const PROVISIONER_ANNOTATION: &str = "volume.kubernetes.io/storage-provisioner";
const PVC: Kind = Kind::PersistentVolumeClaim;

/// Requests the new sizes. Returns the first error.
pub(crate) async fn resize(objects: Objects<'_>, plan: &PvcPlan) -> Result<(), ApplyError> {
    let mut result = Ok(());
    for (pvc, size) in &plan.resize {
        let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
        result = result.and(objects.merge(PVC, &pvc.name_any(), &patch).await);
    }
    result
}

/// Changes labels and annotations. Returns the first error.
pub(crate) async fn update_metadata(objects: Objects<'_>, plan: &PvcPlan) -> Result<(), ApplyError> {
    let mut result = Ok(());
    for (pvc, metadata) in &plan.metadata {
        result = result.and(objects.merge(PVC, &pvc.name_any(), &json!({"metadata": metadata})).await);
    }
    result
}

/// Deletes the PVCs that are no longer needed, and executes the next step of a replacement.
pub(crate) async fn delete_and_replace(
    objects: Objects<'_>,
    observed: &ObservedCluster,
    plan: &PvcPlan,
) -> Result<(), ApplyError> {
    for pvc in &plan.removed {
        objects.delete(PVC, &pvc.metadata).await?;
    }
    discard(objects, observed, plan).await?;
    delete_unused_replacements(objects, observed, plan.replacement.as_ref()).await?;
    match plan.replacement.as_ref().zip(plan.step) {
        Some((replacement, ReplacementStep::Request)) => request(objects, observed, replacement).await,
        Some((replacement, ReplacementStep::Replace)) => replace(objects, replacement).await,
        None => Ok(()),
    }
}

/// Applies `deleteClaims: false` even if the rest of the spec is rejected or must wait, because the cluster may be deleted
/// first. `deleteClaims: true` is never applied from a rejected spec. The next valid spec sets the PVC retention policy again.
pub(crate) async fn retain_on_deletion(
    objects: Objects<'_>,
    cluster: &KafkaCluster,
    observed: &ObservedCluster,
) -> Result<(), ApplyError> {
    if cluster.spec.delete_claims {
        return Ok(());
    }
    let patch = json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain"}}});
    for set in observed.stateful_sets.values().filter(|set| deletes_pvcs(cluster, set)) {
        objects.merge(Kind::StatefulSet, &set.name_any(), &patch).await?;
    }
    // The StatefulSet controller updates only the PVCs that have a pod.
    for ((node, _), pvc) in &observed.pvcs {
        let uid = observed.stateful_sets.get(&node.0).and_then(|set| set.uid());
        let others = Vec::from_iter(pvc.owner_references().iter().filter(|it| Some(&it.uid) != uid.as_ref()));
        if !observed.pods.contains_key(node) && others.len() < pvc.owner_references().len() {
            let patch = json!({"metadata": {"uid": pvc.uid(), "ownerReferences": others}});
            objects.merge(PVC, &pvc.name_any(), &patch).await?;
        }
    }
    Ok(())
}

/// Returns true if the cluster owns `set` and deleting `set` would also delete its PVCs.
fn deletes_pvcs(cluster: &KafkaCluster, set: &StatefulSet) -> bool {
    let is_own = set.owner_references().iter().any(|owner| Some(&owner.uid) == cluster.metadata.uid.as_ref());
    let spec = set.spec.as_ref();
    let policy = spec.and_then(|spec| spec.persistent_volume_claim_retention_policy.as_ref());
    is_own && policy.and_then(|policy| policy.when_deleted.as_deref()) == Some("Delete")
}

/// Deletes StatefulSets and leaves their pods running. The next reconcile creates the StatefulSets again, which adopt the pods.
pub(crate) async fn recreate_stateful_sets(
    objects: Objects<'_>,
    observed: &ObservedCluster,
    plan: &PvcPlan,
) -> Result<(), ApplyError> {
    for pvc in &plan.outdated {
        annotate(objects, pvc, OUTDATED_ANNOTATION).await?;
    }
    for set in plan.recreate.iter().filter_map(|role| observed.stateful_sets.get(role)) {
        let params =
            DeleteParams::orphan().preconditions(Preconditions { uid: set.uid(), resource_version: None });
        objects.delete_with(Kind::StatefulSet, &set.name_any(), &params).await?;
    }
    Ok(())
}

/// Deletes PVCs that hold no needed data. Deleting the pod makes the StatefulSet create the PVC again.
async fn discard(objects: Objects<'_>, observed: &ObservedCluster, plan: &PvcPlan) -> Result<(), ApplyError> {
    for pvc in &plan.found {
        objects
            .merge(PVC, &pvc.name_any(), &json!({"metadata": {"annotations": {LOST_ANNOTATION: null}}}))
            .await?;
    }
    for (pod, pvc) in &plan.waiting_pods {
        // The cache may get a new pod before its PVC.
        if !objects.exists(PVC, pvc).await? {
            objects.delete(Kind::Pod, &pod.metadata).await?;
        }
    }
    for (node, pvc) in &plan.discard {
        // The resource version proves that the PVC has not been bound since it was observed.
        let unchanged = Preconditions { uid: pvc.uid(), resource_version: pvc.resource_version() };
        let is_deleted = objects
            .delete_with(PVC, &pvc.name_any(), &DeleteParams::default().preconditions(unchanged))
            .await?;
        if let Some(pod) = observed.pods.get(node).filter(|_| is_deleted) {
            objects.delete(Kind::Pod, &pod.metadata).await?;
        }
    }
    Ok(())
}

/// Deletes the replacement PVCs and pods that do not belong to `replacement`. They never hold data.
async fn delete_unused_replacements(
    objects: Objects<'_>,
    observed: &ObservedCluster,
    replacement: Option<&Replacement>,
) -> Result<(), ApplyError> {
    let volumes = replacement.map_or(&[][..], |it| &it.volumes);
    let mut is_outdated = false;
    for pvc in &observed.replacement_pvcs {
        if !volumes.iter().any(|it| is_built_from(&**pvc, &it.manifest)) {
            release(objects.client, observed, pvc).await?;
            objects.delete(PVC, &pvc.metadata).await?;
            is_outdated = true;
        }
    }
    for pod in &observed.replacement_pods {
        if is_outdated || !replacement.is_some_and(|it| is_built_from(&**pod, &it.pod)) {
            objects.delete(Kind::Pod, &pod.metadata).await?;
        }
    }
    Ok(())
}

/// Creates the PVCs of a replacement, and then its pod.
async fn request(
    objects: Objects<'_>,
    observed: &ObservedCluster,
    replacement: &Replacement,
) -> Result<(), ApplyError> {
    let existing = &observed.replacement_pvcs;
    let mut has_pvcs = existing.len() == replacement.volumes.len();
    for volume in &replacement.volumes {
        let pvc = existing.iter().find(|pvc| pvc.name_any() == volume.manifest.name);
        has_pvcs &= pvc.is_some_and(|pvc| is_built_from(&**pvc, &volume.manifest));
        if pvc.is_none() {
            objects.create(&volume.manifest).await?;
        }
    }
    if has_pvcs && observed.replacement_pods.is_empty() {
        objects.create(&replacement.pod).await?;
    }
    Ok(())
}

/// Reserves the bound replacement volumes for the node, and deletes its old PVCs. Kubernetes keeps the old volumes until the
/// node's pod has stopped.
async fn replace(objects: Objects<'_>, replacement: &Replacement) -> Result<(), ApplyError> {
    for volume in &replacement.volumes {
        let Some(new) = &volume.bound else { continue };
        let name = new.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default();
        let is_reserved = reserve(objects.client, name, new, &volume.old).await;
        if !is_reserved.map_err(|source| ApplyError::failed(Kind::PersistentVolume, name, source))? {
            // The next reconcile requests another volume.
            return objects.delete(PVC, &new.metadata).await;
        }
    }
    for volume in &replacement.volumes {
        annotate(objects, &volume.old, REPLACED_ANNOTATION).await?;
        objects.delete(PVC, &volume.old.metadata).await?;
    }
    Ok(())
}

/// Moves the claim on the volume `name` from `new` to the next PVC with the name of `old`. Returns false if `new` has lost the
/// volume.
async fn reserve(
    client: &Client,
    name: &str,
    new: &PersistentVolumeClaim,
    old: &PersistentVolumeClaim,
) -> Result<bool, kube::Error> {
    let api = Api::<PersistentVolume>::all(client.clone());
    let volume = match api.get_opt(name).await {
        // An operator that is limited to namespaces cannot access volumes. A provisioned volume then proves that the storage
        // class works, and the node gets another one. A volume that was created manually may be the last one.
        Err(kube::Error::Api(status))
            if status.code == FORBIDDEN && new.annotations().contains_key(PROVISIONER_ANNOTATION) =>
        {
            return Ok(phase(new) == Some("Bound"));
        }
        volume => volume?,
    };
    let Some(PersistentVolume { metadata, spec: Some(spec), .. }) = volume else { return Ok(false) };
    let claim = spec.claim_ref.unwrap_or_default();
    if claim.uid != new.metadata.uid {
        return Ok(claim.uid.is_none()
            && claim.namespace == old.metadata.namespace
            && claim.name == old.metadata.name);
    }
    let patch = json!({
        "metadata": {"resourceVersion": metadata.resource_version},
        "spec": {"claimRef": {"name": old.name_any(), "uid": null, "resourceVersion": null}},
    });
    api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await.map(|_| true)
}

/// Undoes [`reserve`] if the old PVC stays. The node would otherwise get the reserved volume whenever it needs a new one.
async fn release(
    client: &Client,
    observed: &ObservedCluster,
    new: &PersistentVolumeClaim,
) -> Result<(), ApplyError> {
    let Some(name) = new.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()) else { return Ok(()) };
    let failed = |source| ApplyError::failed(Kind::PersistentVolume, name, source);
    let api = Api::<PersistentVolume>::all(client.clone());
    let volume = match api.get_opt(name).await {
        Err(kube::Error::Api(status)) if status.code == FORBIDDEN => None,
        volume => volume.map_err(failed)?,
    };
    let Some(PersistentVolume { metadata, spec: Some(spec), .. }) = volume else { return Ok(()) };
    let claim = spec.claim_ref.unwrap_or_default();
    let stays = |old: &Pvc| {
        (&claim.namespace, &claim.name) == (&old.metadata.namespace, &old.metadata.name)
            && old.metadata.deletion_timestamp.is_none()
            && phase(old) == Some("Bound")
            && old.spec.as_ref().is_some_and(|spec| spec.volume_name.as_deref() != Some(name))
    };
    if claim.uid.is_some() || !observed.pvcs.values().any(stays) {
        return Ok(());
    }
    let patch = json!({
        "metadata": {"resourceVersion": metadata.resource_version},
        "spec": {"claimRef": {"name": new.name_any(), "uid": new.uid()}},
    });
    api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop).map_err(failed)
}

async fn annotate(
    objects: Objects<'_>,
    pvc: &PersistentVolumeClaim,
    annotation: &str,
) -> Result<(), ApplyError> {
    if pvc.annotations().contains_key(annotation) {
        return Ok(());
    }
    let patch = json!({"metadata": {"uid": pvc.uid(), "annotations": {annotation: "true"}}});
    objects.merge(PVC, &pvc.name_any(), &patch).await
}
