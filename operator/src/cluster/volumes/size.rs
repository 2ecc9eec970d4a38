//! Decides the size of volumes, and which ones are resized.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use milena_core::quantity::{bytes, is_less, is_same};

use super::pvc::{capacity, in_use, phase};
use super::{Node, Pvc, class_of, differs, requested_size};
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::validate::Spec;
use crate::crd::KafkaClusterSpec;
use crate::names::Role;

/// A kubelet grows a mounted file system at the next sync of its pod, which is at most 90 seconds later.
const ONLINE_RESIZE_SECONDS: i64 = 180;

/// Returns the size that the volumes of a role must have.
pub(super) fn desired(cluster: &Spec, role: Role) -> &str {
    &cluster.storage_of(role).size
}

/// Returns true if a PVC or a PVC template requests the [`desired`] size.
pub(super) fn is_requested(cluster: &Spec, role: Role, pvc: &PersistentVolumeClaim) -> bool {
    requested_size(pvc).is_some_and(|size| is_same(size, desired(cluster, role)))
}

/// Returns the bound PVCs whose volume is too small and that request another size. The request may also be larger: Kubernetes
/// allows lowering the request of a failed expansion, to any size above the volume's.
pub(super) fn expansions(cluster: &ApprovedSpec, observed: &ObservedCluster) -> Vec<(Pvc, String)> {
    let expansion = |((role, _), pvc): (Node, &Pvc)| {
        let (size, requested) =
            (desired(cluster, role), requested_size(pvc).filter(|_| phase(pvc) == Some("Bound"))?);
        // An expansion cannot be reverted, and a volume of another class is replaced anyway.
        let is_kept = !differs(cluster, role, class_of(pvc));
        (is_kept && is_less(capacity(pvc).unwrap_or(requested), size) && !is_same(requested, size))
            .then(|| (pvc.clone(), size.to_owned()))
    };
    in_use(cluster, observed).filter_map(expansion).collect()
}

/// Returns true if a volume of the node has grown while its pod was running, and the kubelet has not grown the file system.
pub(crate) fn awaits_restart(observed: &ObservedCluster, node: Node, now: Timestamp) -> bool {
    let created = observed.pods.get(&node).and_then(|pod| pod.creation_timestamp());
    let conditions =
        observed.pvcs_of(node).filter_map(|pvc| pvc.status.as_ref()?.conditions.as_ref()).flatten();
    let pending = conditions.filter(|it| it.type_ == "FileSystemResizePending" && it.status == "True");
    let mut times = pending.filter_map(|it| it.last_transition_time.as_ref());
    times.any(|since| {
        created.as_ref().is_some_and(|it| it <= since)
            && now.as_second() - since.0.as_second() >= ONLINE_RESIZE_SECONDS
    })
}

/// Describes a volume of the node whose data may not fit into its replacement.
pub(super) fn shrinks(cluster: &ApprovedSpec, observed: &ObservedCluster, node: Node) -> Option<String> {
    let size = desired(cluster, node.0);
    // A volume can be larger than its request, and a failed expansion leaves a request that is larger than the volume.
    let is_larger = |pvc: &PersistentVolumeClaim| {
        [capacity(pvc), requested_size(pvc)].iter().all(|old| old.is_some_and(|old| is_less(size, old)))
    };
    let pvc = observed.pvcs_of(node).find(|pvc| is_larger(pvc))?;
    Some(format!("the PVC {} is larger than the size {size} in the spec", pvc.name_any()))
}

/// Counts the volumes that are missing, unbound or too small. Returns `None` if there are none. The spec may be invalid, because
/// the count allows the user to lower a size that is rejected.
pub(crate) fn undersized(spec: &KafkaClusterSpec, observed: &ObservedCluster) -> Option<i32> {
    let controllers = spec.controllers.as_ref().map(|it| (Role::Controller, it.replicas, &it.storage));
    let mut count = 0i32;
    for (role, nodes, storage) in
        controllers.into_iter().chain([(Role::Broker, spec.brokers(), &spec.storage)])
    {
        let pvcs =
            observed.pvcs.iter().filter(|(((it, id), _), _)| *it == role && id - role.first_id() < nodes);
        let sizes = pvcs.filter_map(|(_, pvc)| capacity(pvc));
        let sized =
            sizes.filter(|size| bytes(&storage.size).is_some() && !is_less(size, &storage.size)).count();
        let desired = if storage.ephemeral { 0 } else { nodes.saturating_mul(storage.volumes) };
        count = count.saturating_add(desired.saturating_sub(i32::try_from(sized).unwrap_or(desired)).max(0));
    }
    (count > 0).then_some(count)
}

/// Describes the first volume that is smaller than the size in the spec.
pub(crate) fn too_small(
    cluster: &ApprovedSpec,
    observed: &ObservedCluster,
    is_grown: bool,
) -> Option<String> {
    in_use(cluster, observed).find_map(|(node @ (role, _), pvc)| {
        let desired = desired(cluster, role);
        let size = capacity(pvc).filter(|size| is_less(size, desired))?;
        let conditions = pvc.status.as_ref()?.conditions.iter().flatten();
        // Growing by itself is the normal work of such a volume.
        if is_grown
            && role == Role::Broker
            && super::growth::has_room(observed, node)
            && !conditions.clone().any(|it| it.type_.ends_with("Error"))
        {
            return None;
        }
        let details: String =
            conditions.map(|it| format!("; {}", it.message.as_ref().unwrap_or(&it.type_))).collect();
        Some(format!("the PVC {} has {size} of {desired}{details}", pvc.name_any()))
    })
}
