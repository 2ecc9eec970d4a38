//! Owns the volumes of a cluster. [`plan`] decides every change to PVCs and PVC templates, and only [`apply`] holds a client.
//!
//! | state | action |
//! |---|---|
//! | a volume is smaller than the spec's size | request that size; see [`size`] |
//! | a volume will fill up, and the spec has a `maxSize` | raise that size; see [`growth`] |
//! | a node is removed | delete its PVCs, if the spec allows it |
//! | a PVC template differs from the spec, and a PVC is about to be created from it | recreate the StatefulSet |
//! | a PVC from such a template has never been bound | delete it, so that it is created from the new template |
//! | the user has marked a PVC as lost, and other nodes have all its data | delete it |
//! | the Kubernetes node of a local volume is gone, and the spec allows it | the same; see [`stranded`] |
//! | a pod waits for a PVC that is gone | delete the pod, because the StatefulSet controller does not watch PVCs |
//! | a bound PVC has another storage class | bind a replacement first; see [`migration`] |

pub(crate) mod apply;
pub(crate) mod growth;
pub(crate) mod loss;
pub(crate) mod migration;
pub(crate) mod pvc;
pub(crate) mod replacement;
pub(crate) mod size;
pub(crate) mod stranded;
pub(crate) mod templates;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use milena_protocol::NodeId;
use serde_json::{Value, json};

use self::migration::{VolumeMigration, only_copies};
use self::pvc::{
    LOST_ANNOTATION, OUTDATED_ANNOTATION, Pvc, class_of, differs, in_use, is_replaced, is_unused,
    requested_size,
};
use self::replacement::Replacement;
use self::templates::{PvcTemplate, has_old_template};
use super::approve::ApprovedSpec;
use super::objects::Node;
use super::objects::pod::{host_of, is_being_restored, is_ready, is_running};
use super::observe::ObservedCluster;
use super::observe::kafka::ClusterView;
use super::observe::records::{OpenedTimeline, TIMELINE_ANNOTATION};
use crate::names::{CLUSTER_ID_ANNOTATION, INSTANCE_LABEL, Role};

#[derive(Debug, Default)]
pub(crate) struct PvcPlan {
    /// The roles whose StatefulSets need new PVC templates.
    pub(crate) recreate: Vec<Role>,
    pub(crate) templates: BTreeMap<Role, PvcTemplate>,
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
    /// The message of the Event for a replacement that the user has not asked for.
    pub(crate) announcement: Option<String>,
    pub(crate) replacement: Option<Replacement>,
    /// What to do with `replacement` now.
    pub(crate) step: Option<ReplacementStep>,
    pub(crate) migration: VolumeMigration,
    /// The PVCs to expand, with their new sizes.
    pub(crate) resize: Vec<(Pvc, String)>,
    /// The changes to the labels and annotations of PVCs.
    pub(crate) metadata: Vec<(Pvc, Value)>,
    /// The PVCs of removed nodes that are to be deleted.
    pub(crate) removed: Vec<Pvc>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplacementStep {
    /// Create the new PVCs.
    Request,
    /// Reserve their volumes, and delete the old PVCs.
    Replace,
}

/// `is_settled` is true if no other change is in progress or waits for approval. Only then is a volume replaced.
pub(crate) fn plan(
    cluster: &ApprovedSpec,
    observed: &ObservedCluster,
    view: Option<&ClusterView>,
    is_settled: bool,
) -> PvcPlan {
    let (replacement, migration) =
        (Replacement::new(cluster, observed), migration::plan(cluster, observed, view));
    let step = replacement.as_ref().and_then(|it| {
        // The volumes of a node must be on one host, so an interrupted replacement is finished before the pod restarts.
        let has_started = observed.pvcs_of(it.node).any(|pvc| is_replaced(pvc));
        let is_next = is_settled
            && matches!(migration, VolumeMigration::Next { role, id, .. } if (role, id) == it.node);
        match it.unbound() {
            Some(_) => is_next.then_some(ReplacementStep::Request),
            None => (has_started || is_next && !has_old_template(cluster, observed, it.node.0))
                .then_some(ReplacementStep::Replace),
        }
    });
    let mut plan = PvcPlan {
        replacement,
        step,
        migration,
        templates: templates::choose(cluster, observed),
        resize: size::expansions(cluster, observed),
        metadata: metadata_changes(cluster, observed),
        removed: view.map(|view| of_removed_nodes(cluster, observed, view)).unwrap_or_default(),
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
    plan_deletions(&mut plan, cluster, observed, view);
    plan
}

/// Adds the PVCs that have never been bound or are lost.
fn plan_deletions(
    plan: &mut PvcPlan,
    cluster: &ApprovedSpec,
    observed: &ObservedCluster,
    view: Option<&ClusterView>,
) {
    for (node, pvc) in in_use(cluster, observed).filter(|(_, pvc)| pvc.metadata.deletion_timestamp.is_none())
    {
        let is_marked =
            |annotation: &str| pvc.annotations().get(annotation).is_some_and(|value| value == "true");
        if is_unused(observed, node, pvc) {
            let storage = cluster.storage_of(node.0);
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
                || !is_newer
                    && (!size::is_requested(cluster, node.0, pvc) || differs(cluster, node.0, class_of(pvc)))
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
}

/// Adds the spec's annotations, the cluster id and the timeline to the PVCs, because a PVC template is immutable. Also removes
/// Argo CD's application label, because Argo CD deletes a labelled PVC once no cluster owns it.
fn metadata_changes(cluster: &ApprovedSpec, observed: &ObservedCluster) -> Vec<(Pvc, Value)> {
    let (id, timeline) = (observed.reported_cluster_id(), OpenedTimeline::record(cluster, observed));
    let mut changes = Vec::new();
    for (((role, _), _), pvc) in &observed.pvcs {
        let lacks_id = id.is_some() && pvc.annotations().get(CLUSTER_ID_ANNOTATION) != id.as_ref();
        let lacks_timeline = pvc.annotations().get(TIMELINE_ANNOTATION) != timeline.as_ref();
        let desired = &cluster.storage_of(*role).annotations;
        let is_annotated = desired.iter().all(|(name, value)| pvc.annotations().get(name) == Some(value));
        let candidates = [
            (pvc.labels().contains_key(INSTANCE_LABEL), json!({"labels": {INSTANCE_LABEL: null}})),
            (lacks_id, json!({"annotations": {CLUSTER_ID_ANNOTATION: id}})),
            (lacks_timeline, json!({"annotations": {TIMELINE_ANNOTATION: timeline}})),
            (!is_annotated, json!({"annotations": desired})),
        ];
        changes.extend(
            candidates.into_iter().filter_map(|(is_needed, it)| is_needed.then(|| (pvc.clone(), it))),
        );
    }
    changes
}

/// Returns the PVCs of removed nodes that have no replicas. Broker PVCs are deleted only if the spec allows it. Controller PVCs are
/// always deleted: they hold no user records, and a controller that is added later must never vote with their stale metadata log.
fn of_removed_nodes(cluster: &ApprovedSpec, observed: &ObservedCluster, view: &ClusterView) -> Vec<Pvc> {
    let is_removed = |(role, id): Node| {
        (role == Role::Controller || cluster.delete_claims)
            && observed.replicas(role) == cluster.replicas(role)
            && id >= cluster.ids(role).end
            && !observed.pods.contains_key(&(role, id))
            && !view.has_node(NodeId(id))
            && !view.partitions.iter().any(|partition| partition.replicas.contains(&NodeId(id)))
    };
    observed.pvcs.iter().filter(|((node, _), _)| is_removed(*node)).map(|(_, pvc)| pvc.clone()).collect()
}

fn pods_without_pvc(
    cluster: &ApprovedSpec,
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

fn lacks_volume(cluster: &ApprovedSpec, observed: &ObservedCluster, role: Role) -> bool {
    let lacks =
        |node, volume| observed.pvcs.get(&(node, volume)).is_none_or(|pvc| is_unused(observed, node, pvc));
    cluster.ids(role).any(|id| (0..cluster.storage_of(role).volumes).any(|volume| lacks((role, id), volume)))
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
