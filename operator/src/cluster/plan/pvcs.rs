//! Plans changes to PVCs and PVC templates. This module does no I/O.
//!
//! | state | action |
//! |---|---|
//! | a PVC template differs from the spec, and a PVC is about to be created from it | recreate the StatefulSet |
//! | a PVC from such a template has never been bound | delete it, so that it is created from the new template |
//! | the user has marked a PVC as lost, and other nodes have all its data | delete it |
//! | a pod waits for a PVC that is gone | delete the pod, because the StatefulSet controller does not watch PVCs |
//! | a bound PVC has another storage class | bind a replacement first; see [`super::volume_migration`] |

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use milena_core::quantity;
use milena_protocol::NodeId;

use super::roll::{is_ready, is_running};
use super::volume_migration::{class_of, differs, is_being_restored, is_replaced, only_copies};
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::observe::{Node, ObservedCluster, requested_size};
use crate::cluster::resources::Manifest;
use crate::cluster::resources::replacement::{self, is_built_from};
use crate::cluster::validate::ValidatedCluster;
use crate::names::Role;

/// Annotation on an unbound PVC that was created from an earlier PVC template.
pub(crate) const OUTDATED_ANNOTATION: &str = "kafka.milena.dev/outdated";
/// The user sets this annotation to `true` on a PVC whose volume is permanently gone.
pub(crate) const LOST_ANNOTATION: &str = "kafka.milena.dev/lost";
/// Velero sets this label. It restores files into a PVC that is unbound at first.
pub(super) const RESTORED_LABEL: &str = "velero.io/restore-name";

pub(crate) type Pvc = Arc<PersistentVolumeClaim>;

#[derive(Debug, Default)]
pub(crate) struct PvcPlan {
    /// The roles whose StatefulSets need new PVC templates.
    pub(crate) recreate: Vec<Role>,
    /// The PVCs that get [`OUTDATED_ANNOTATION`] before the StatefulSets are recreated.
    pub(crate) outdated: Vec<Pvc>,
    /// The PVCs to delete now, together with their pods.
    pub(crate) discard: Vec<(Node, Pvc)>,
    /// The pending pods whose PVC is missing from the cache, with the name of that PVC.
    pub(crate) waiting_pods: Vec<(Arc<Pod>, String)>,
    /// The PVCs that are marked as lost although their node works. The mark is removed, because it would apply at the next restart.
    pub(crate) found: Vec<Pvc>,
    /// The reason why a PVC that is marked as lost is not deleted.
    pub(crate) lost_blocker: Option<String>,
    pub(crate) replacement: Option<Replacement>,
}

/// The new volumes of the node that moves to another storage class next.
#[derive(Debug)]
pub(crate) struct Replacement {
    pub(crate) node: Node,
    pub(crate) volumes: Vec<ReplacedVolume>,
    pub(crate) pod: Manifest,
}

#[derive(Debug)]
pub(crate) struct ReplacedVolume {
    pub(crate) old: Pvc,
    pub(crate) manifest: Manifest,
    /// The new PVC, once it has a volume that the node can use.
    pub(crate) bound: Option<Pvc>,
}

impl Replacement {
    fn new(cluster: &ValidatedCluster, observed: &ObservedCluster) -> Option<Self> {
        let is_old = |node: Node, pvc: &Pvc| {
            pvc.metadata.deletion_timestamp.is_none()
                && !is_unused(observed, node, pvc)
                && differs(cluster, node.0, class_of(pvc))
        };
        let (node, _) = in_use(cluster, observed).find(|(node, pvc)| is_old(*node, pvc))?;
        let volume = |old: &Pvc| {
            let manifest = replacement::pvc(cluster, node.0, &old.name_any());
            let new = observed.replacement_pvcs.iter().find(|pvc| is_built_from(&***pvc, &manifest));
            // The phase becomes Lost when the operator reserves the volume for the node's own PVC.
            let bound = new.filter(|pvc| matches!(phase(pvc), Some("Bound" | "Lost"))).cloned();
            ReplacedVolume { old: old.clone(), manifest, bound }
        };
        let mut volumes: Vec<_> =
            observed.pvcs_of(node).filter(|pvc| is_old(node, pvc)).map(volume).collect();
        let current = observed.pods.get(&node).map(|pod| &**pod);
        let pod = replacement::pod(cluster, node, current, volumes.iter().map(|it| &it.manifest));
        // A class with `Immediate` binding can bind a volume where the node's pod cannot run.
        let is_scheduled =
            observed.replacement_pods.iter().any(|it| is_built_from(&**it, &pod) && host_of(it).is_some());
        for volume in volumes.iter_mut().filter(|_| !is_scheduled) {
            volume.bound.take_if(|pvc| phase(pvc) == Some("Bound"));
        }
        Some(Self { node, volumes, pod })
    }

    /// Returns the name of a new PVC that has no usable volume yet.
    pub(crate) fn unbound(&self) -> Option<&str> {
        self.volumes.iter().find(|it| it.bound.is_none()).map(|it| it.manifest.name.as_str())
    }
}

pub(crate) fn plan(
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    view: Option<&ClusterView>,
) -> PvcPlan {
    let mut plan = PvcPlan {
        replacement: Replacement::new(cluster, observed),
        waiting_pods: pods_without_pvc(cluster, observed).collect(),
        ..PvcPlan::default()
    };
    let bound = plan.replacement.as_ref().filter(|it| it.unbound().is_none()).map(|it| it.node.0);
    // A PVC that is being replaced has a reserved volume, which matches the current template.
    let is_replacing = observed.pvcs.values().any(|pvc| is_replaced(pvc));
    let needs_template =
        |role: Role| !is_replacing && (bound == Some(role) || lacks_volume(cluster, observed, role));
    plan.recreate = cluster
        .roles()
        .filter(|role| has_old_template(cluster, observed, *role) && needs_template(*role))
        .collect();
    for (node, pvc) in in_use(cluster, observed).filter(|(_, pvc)| pvc.metadata.deletion_timestamp.is_none())
    {
        let is_marked =
            |annotation: &str| pvc.annotations().get(annotation).is_some_and(|value| value == "true");
        if is_unused(observed, node, pvc) {
            let storage = cluster.storage_of(node.0);
            let has_size = requested_size(pvc).is_some_and(|size| quantity::is_same(size, &storage.size));
            // A newer PVC differs from its template only if an admission policy has changed it, and would change it again.
            let is_newer = observed
                .stateful_sets
                .get(&node.0)
                .is_some_and(|set| pvc.creation_timestamp() > set.creation_timestamp());
            if has_old_template(cluster, observed, node.0) {
                // If the spec names no class, only the old template shows that this PVC does not have the default class.
                let mut classes = observed.claim_templates(node.0).map(class_of);
                plan.outdated.extend(
                    classes.any(|it| it != storage.storage_class_name.as_deref()).then(|| pvc.clone()),
                );
            } else if is_marked(OUTDATED_ANNOTATION)
                || !is_newer && (!has_size || differs(cluster, node.0, class_of(pvc)))
            {
                plan.discard.push((node, pvc.clone()));
            }
        } else if is_marked(LOST_ANNOTATION) && is_working(observed, view, node) {
            plan.found.push(pvc.clone());
        } else if is_marked(LOST_ANNOTATION) {
            match lost_blocker(observed, view, node) {
                Some(reason) => {
                    plan.lost_blocker =
                        Some(format!("the PVC {} is marked as lost, but {reason}", pvc.name_any()))
                }
                None => plan.discard.push((node, pvc.clone())),
            }
        }
    }
    plan
}

fn pods_without_pvc(
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
) -> impl Iterator<Item = (Arc<Pod>, String)> {
    let pending = observed
        .pods
        .iter()
        .filter(|(_, pod)| host_of(pod).is_none() && !is_running(pod) && !is_being_restored(pod));
    pending.filter_map(|(node, pod)| {
        let (volume, _) = (0..)
            .zip(observed.claim_templates(node.0))
            .find(|(volume, _)| !observed.pvcs.contains_key(&(*node, *volume)))?;
        Some((pod.clone(), cluster.key.pvc(volume, node.0, node.1)))
    })
}

/// Returns the PVCs of the nodes in the spec.
pub(crate) fn in_use<'a>(
    cluster: &'a ValidatedCluster,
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

/// Returns true if the PVC has never had a volume, and does not refer to existing data as a restored PVC does.
fn is_unused(observed: &ObservedCluster, node: Node, pvc: &PersistentVolumeClaim) -> bool {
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

fn host_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

fn lacks_volume(cluster: &ValidatedCluster, observed: &ObservedCluster, role: Role) -> bool {
    let lacks =
        |node, volume| observed.pvcs.get(&(node, volume)).is_none_or(|pvc| is_unused(observed, node, pvc));
    cluster.ids(role).any(|id| (0..cluster.storage_of(role).volumes).any(|volume| lacks((role, id), volume)))
}

/// Returns true if the cluster's own StatefulSet would create PVCs of another class or size than the spec has.
pub(crate) fn has_old_template(cluster: &ValidatedCluster, observed: &ObservedCluster, role: Role) -> bool {
    let mut owners = observed.stateful_sets.get(&role).into_iter().flat_map(|set| set.owner_references());
    let storage = cluster.storage_of(role);
    owners.any(|owner| owner.uid == cluster.uid)
        && observed.claim_templates(role).any(|template| {
            class_of(template) != storage.storage_class_name.as_deref()
                || !requested_size(template).is_some_and(|size| quantity::is_same(size, &storage.size))
        })
}

fn is_working(observed: &ObservedCluster, view: Option<&ClusterView>, node: Node) -> bool {
    let id = NodeId(node.1);
    let is_active = |view: &ClusterView| match view.brokers.get(&id) {
        Some(broker) => !broker.fenced,
        None => view.voters.get(&id).is_some_and(|voter| voter.caught_up),
    };
    view.is_some_and(is_active)
        && observed.pods.get(&node).is_some_and(|pod| is_ready(pod) && host_of(pod).is_some())
}

/// Returns the reason why the node must not start with an empty volume.
fn lost_blocker(observed: &ObservedCluster, view: Option<&ClusterView>, node: Node) -> Option<String> {
    if let Some(host) = observed.pods.get(&node).and_then(|pod| host_of(pod)) {
        return Some(format!("its pod is still assigned to the Kubernetes node {host}"));
    }
    let Some(view) = view.filter(|view| view.leader.is_some()) else {
        return Some("no other broker confirms that it has the data".to_owned());
    };
    let id = NodeId(node.1);
    if view.brokers.get(&id).is_some_and(|broker| !broker.fenced) {
        return Some(format!("broker {id} is not fenced"));
    }
    only_copies(view, id).or_else(|| view.stop_blocker(&[id].into()))
}
