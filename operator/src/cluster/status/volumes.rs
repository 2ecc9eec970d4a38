//! Compares the volumes of a cluster with its spec. This module does no I/O.

use kube::ResourceExt;
use milena_core::quantity::{bytes, is_less};

use super::pod_failure;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::plan::pvcs::{PvcPlan, capacity, in_use};
use crate::cluster::plan::volume_migration::is_replaced;
use crate::cluster::validate::ValidatedCluster;
use crate::conditions::Health;
use crate::crd::KafkaClusterSpec;
use crate::names::Role;

/// Counts the volumes that are missing, unbound or too small. Returns `None` if there are none. The spec may be invalid, because
/// the count allows the user to lower a size that is rejected.
pub(crate) fn undersized(spec: &KafkaClusterSpec, observed: &ObservedCluster) -> Option<i32> {
    let controllers = spec.controllers.as_ref().map(|it| (Role::Controller, it.replicas, &it.storage));
    let mut count = 0i32;
    for (role, nodes, storage) in controllers.into_iter().chain([(Role::Broker, spec.brokers, &spec.storage)])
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
pub(super) fn too_small(cluster: &ValidatedCluster, observed: &ObservedCluster) -> Option<String> {
    in_use(cluster, observed).find_map(|((role, _), pvc)| {
        let desired = &cluster.storage_of(role).size;
        let size = capacity(pvc).filter(|size| is_less(size, desired))?;
        let conditions = pvc.status.as_ref()?.conditions.iter().flatten();
        let details: String =
            conditions.map(|it| format!("; {}", it.message.as_ref().unwrap_or(&it.type_))).collect();
        Some(format!("the PVC {} has {size} of {desired}{details}", pvc.name_any()))
    })
}

/// Describes a PVC that is being deleted although the operator is not replacing it.
pub(super) fn deleted(cluster: &ValidatedCluster, observed: &ObservedCluster) -> Option<String> {
    let (_, pvc) = in_use(cluster, observed)
        .find(|(_, pvc)| pvc.metadata.deletion_timestamp.is_some() && !is_replaced(pvc))?;
    Some(format!("the PVC {} is deleted; its node loses the volume at the next restart", pvc.name_any()))
}

/// Returns the state of a migration to another storage class. `message` describes its progress.
pub(super) fn replacing(message: &str, plan: &PvcPlan, observed: &ObservedCluster) -> Health {
    let unbound = plan
        .replacement
        .as_ref()
        .and_then(|it| it.unbound())
        .filter(|_| !observed.replacement_pvcs.is_empty());
    let Some(pvc) = unbound else { return Health::progressing("ReplacingVolumes", message) };
    let message = format!("{message}: the PVC {pvc} is not usable yet, so the old volume stays");
    match observed.replacement_pods.iter().find_map(|pod| pod_failure(pod)) {
        Some((_, failure)) => Health::failing("ReplacementNotBound", format!("{message}: {failure}")),
        None => Health::progressing("ReplacingVolumes", message),
    }
}
