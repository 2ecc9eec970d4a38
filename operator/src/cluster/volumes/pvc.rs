//! Reads the state of a PVC.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use crate::cluster::approve::ApprovedSpec;
use crate::cluster::objects::Node;
use crate::cluster::objects::pod::is_running;
use crate::cluster::observe::ObservedCluster;
use crate::names::Role;

/// Annotation on an unbound PVC that was created from an earlier PVC template.
pub(crate) const OUTDATED_ANNOTATION: &str = "kafka.milena.dev/outdated";

/// The user sets this annotation to `true` on a PVC whose volume is permanently gone.
pub(crate) const LOST_ANNOTATION: &str = "kafka.milena.dev/lost";

/// Annotation on a PVC that the operator is replacing. The operator may stop the pod that uses the PVC. The volume and its
/// records are then deleted.
pub(crate) const REPLACED_ANNOTATION: &str = "kafka.milena.dev/replaced";

/// Velero sets this label. It restores files into a PVC that is unbound at first.
pub(crate) const RESTORED_LABEL: &str = "velero.io/restore-name";

pub(crate) type Pvc = Arc<PersistentVolumeClaim>;

/// Returns the PVCs of the nodes in the spec.
pub(crate) fn in_use<'a>(
    cluster: &'a ApprovedSpec,
    observed: &'a ObservedCluster,
) -> impl Iterator<Item = (Node, &'a Pvc)> {
    observed
        .pvcs
        .iter()
        .map(|((node, _), pvc)| (*node, pvc))
        .filter(|((role, id), _)| cluster.ids(*role).contains(id))
}

pub(crate) fn phase(pvc: &PersistentVolumeClaim) -> Option<&str> {
    pvc.status.as_ref()?.phase.as_deref()
}

/// Returns the size of the volume that a PVC is bound to.
pub(crate) fn capacity(pvc: &PersistentVolumeClaim) -> Option<&str> {
    Some(&pvc.status.as_ref()?.capacity.as_ref()?.get("storage")?.0)
}

/// Returns the storage size that a PVC requests.
pub(crate) fn requested_size(pvc: &PersistentVolumeClaim) -> Option<&str> {
    let resources = pvc.spec.as_ref()?.resources.as_ref()?;
    resources.requests.as_ref()?.get("storage").map(|quantity| quantity.0.as_str())
}

pub(crate) fn class_of(pvc: &PersistentVolumeClaim) -> Option<&str> {
    pvc.spec.as_ref()?.storage_class_name.as_deref()
}

/// Returns true if the spec sets a storage class other than `class`. If the spec sets none, any class is accepted.
pub(crate) fn differs(cluster: &ApprovedSpec, role: Role, class: Option<&str>) -> bool {
    cluster.storage_of(role).storage_class_name.as_deref().is_some_and(|desired| class != Some(desired))
}

/// Returns true if the operator has requested the deletion of this PVC in order to replace it. The deletion completes only after
/// the pod that uses the PVC has stopped.
pub(crate) fn is_replaced(pvc: &PersistentVolumeClaim) -> bool {
    pvc.metadata.deletion_timestamp.is_some() && pvc.annotations().contains_key(REPLACED_ANNOTATION)
}

/// Returns true if the PVC has never had a volume, and does not refer to existing data as a restored PVC does.
pub(crate) fn is_unused(observed: &ObservedCluster, node: Node, pvc: &PersistentVolumeClaim) -> bool {
    let is_empty = pvc.spec.as_ref().is_some_and(|spec| {
        spec.volume_name.is_none()
            && spec.selector.is_none()
            && spec.data_source.is_none()
            && spec.data_source_ref.is_none()
    });
    is_empty
        && !pvc.labels().contains_key(RESTORED_LABEL)
        && phase(pvc) == Some("Pending")
        && !observed.pods.get(&node).is_some_and(|pod| is_running(pod))
}
