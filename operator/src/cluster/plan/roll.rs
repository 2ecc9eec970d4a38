//! Plans a rolling restart: which pods to evict next, so that they restart with the newest revision. This module does no I/O.
//!
//! | state | action |
//! |---|---|
//! | no pod is outdated | done |
//! | a pod is terminating | wait for it |
//! | outdated pods are not running, or no pod is ready | stop those pods, since they serve no clients |
//! | the cluster has a single node | stop it |
//! | the cluster does not respond | wait |
//! | an outdated pod is not ready and can stop safely | stop it |
//! | a scale-up is running and no other broker can take over yet | wait for the scale-up |
//! | another pod of a registered node is not ready | wait for it |
//! | a replica has not caught up | wait for it |
//! | otherwise | stop the outdated pods of one rack that can safely stop together, the active controller last |

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use milena_protocol::NodeId;

use super::volume_migration;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::resources::{Budget, CONTAINER};
use crate::names::{REVISION_LABEL, Role};

/// The state of a rolling restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Roll {
    /// Every pod has the newest revision.
    Settled,
    /// The restart must wait. `reason` is used as the condition's reason.
    Waiting { reason: &'static str, message: String },
    /// These pods may be evicted now.
    Stop { pods: Vec<String> },
}

/// The information about a pod that is needed to plan a rolling restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodView {
    pub(crate) id: NodeId,
    pub(crate) role: Role,
    pub(crate) name: String,
    /// True if the pod has an older revision than its StatefulSet, or a PVC that is being replaced.
    pub(crate) outdated: bool,
    pub(crate) ready: bool,
    /// True if the broker process is running.
    pub(crate) running: bool,
    pub(crate) stopping: bool,
}

/// Returns the pods of a cluster. Returns `Err(Roll::Waiting)` if the StatefulSet controller has not observed the newest spec
/// yet.
pub(crate) fn pods(observed: &ObservedCluster) -> Result<Vec<PodView>, Roll> {
    let mut newest = BTreeMap::new();
    for (role, set) in &observed.stateful_sets {
        newest.insert(*role, newest_revision(set).ok_or_else(applying)?);
    }
    let is_replaced =
        |node: &(Role, i32)| observed.pvcs_of(*node).any(|pvc| volume_migration::is_replaced(pvc));
    let view = |(node @ (role, id), pod): (&(Role, i32), &std::sync::Arc<Pod>)| {
        let newest = newest.get(role)?;
        Some(PodView {
            id: NodeId(*id),
            role: *role,
            name: pod.name_any(),
            outdated: pod.labels().get(REVISION_LABEL).is_some_and(|revision| revision != newest)
                || is_replaced(node),
            ready: is_ready(pod),
            running: is_running(pod),
            stopping: pod.metadata.deletion_timestamp.is_some(),
        })
    };
    Ok(observed.pods.iter().filter_map(view).collect())
}

/// Treats the running pods as up to date, unless their volumes are being replaced. Returns how many of them were outdated.
pub(crate) fn defer(pods: &mut [PodView], observed: &ObservedCluster) -> usize {
    let mut count = 0;
    for pod in pods.iter_mut().filter(|pod| pod.outdated && pod.running) {
        pod.outdated = observed.pvcs_of((pod.role, pod.id.0)).any(|pvc| volume_migration::is_replaced(pvc));
        count += usize::from(!pod.outdated);
    }
    count
}

fn newest_revision(set: &StatefulSet) -> Option<String> {
    let status = set.status.as_ref()?;
    let is_observed = status.observed_generation >= set.metadata.generation;
    status.update_revision.clone().filter(|_| is_observed)
}

/// Returns the pods to evict next, or the reason to wait. `view` is `None` if the cluster does not respond. `single` is true for
/// a cluster with one node. `first` describes work that must finish before brokers restart.
pub(crate) fn next_pods(
    view: Option<&ClusterView>,
    pods: &[PodView],
    single: bool,
    first: Option<&str>,
) -> Roll {
    let outdated: Vec<_> = pods.iter().filter(|pod| pod.outdated).collect();
    if outdated.is_empty() {
        return Roll::Settled;
    }
    if let Some(pod) = pods.iter().find(|pod| pod.stopping) {
        return rolling(format!("{} is stopping", pod.name));
    }
    let stop_all = single || pods.iter().all(|pod| !pod.ready);
    let idle: Vec<_> = outdated.iter().filter(|pod| stop_all || !pod.running).copied().collect();
    if !idle.is_empty() {
        return stop(&idle);
    }
    let Some(view) = view else {
        return rolling("the cluster does not respond, so no broker can be stopped safely".to_owned());
    };
    let is_free = |pod: &&&PodView| !pod.ready && view.stop_blocker(&BTreeSet::from([pod.id])).is_none();
    if let Some(down) = outdated.iter().find(is_free) {
        return stop(&[down]);
    }
    if let Some(message) = first {
        return rolling(message.to_owned());
    }
    if let Some(pod) = pods.iter().find(|pod| !pod.ready && view.has_node(pod.id)) {
        return rolling(format!("{} is not ready yet", pod.name));
    }
    let has_pod = |id: &&NodeId| pods.iter().any(|pod| pod.id == **id);
    if let Some(id) = view.brokers.keys().chain(view.voters.keys()).find(|id| !has_pod(id)) {
        return rolling(format!("node {id} has no pod"));
    }
    if let Some(message) = view.sync_problem() {
        return rolling(message);
    }
    choose(view, &outdated)
}

/// Chooses the first outdated pod that may stop, and the pods of its rack that may stop with it.
fn choose(view: &ClusterView, outdated: &[&PodView]) -> Roll {
    let is_last = |pod: &&&PodView| Some(pod.id) == view.leader;
    let mut candidates: Vec<_> = outdated.iter().filter(|pod| !is_last(pod)).copied().collect();
    if candidates.is_empty() {
        candidates.extend(outdated);
    }
    let rack_of = |pod: &PodView| view.brokers.get(&pod.id).and_then(|broker| broker.rack.clone());
    let mut blocker = None;
    for (at, first) in candidates.iter().enumerate() {
        let mut ids = BTreeSet::from([first.id]);
        if let Some(message) = view.stop_blocker(&ids) {
            blocker.get_or_insert(format!("{}: {message}", first.name));
            continue;
        }
        let mut group = vec![*first];
        for next in &candidates[at + 1..] {
            if rack_of(first).is_none() || rack_of(next) != rack_of(first) {
                continue;
            }
            let together = ids.iter().copied().chain([next.id]).collect();
            if view.stop_blocker(&together).is_none() {
                ids = together;
                group.push(next);
            }
        }
        return stop(&group);
    }
    rolling(blocker.unwrap_or_default())
}

/// Returns how many pods the PodDisruptionBudgets allow to be unavailable. If `roll` is about to stop pods, the budget is the
/// number of those pods that are ready. Otherwise the budget is one if each node could safely stop on its own, and zero if not.
///
/// New pods that have not joined the cluster count as unavailable, although the cluster does not depend on them. Their number is
/// therefore added to a budget that is above zero.
pub(crate) fn budget(view: Option<&ClusterView>, pods: &[PodView], roll: &Roll, single: bool) -> Budget {
    if single {
        return Budget { brokers: 1, controllers: 1 };
    }
    let can_stop_any = view.is_some_and(ClusterView::can_stop_any_node);
    let for_role = |role: Role| {
        let count = |predicate: &dyn Fn(&PodView) -> bool| {
            pods.iter().filter(|pod| pod.role == role && predicate(pod)).count()
        };
        let healthy = match roll {
            Roll::Stop { pods: stopped } => count(&|pod| pod.ready && stopped.contains(&pod.name)),
            _ => usize::from(can_stop_any),
        };
        let is_new = |pod: &PodView| !pod.ready && view.is_some_and(|view| !view.has_node(pod.id));
        if healthy == 0 { 0 } else { healthy + count(&is_new) }
    };
    Budget { brokers: for_role(Role::Broker), controllers: for_role(Role::Controller) }
}

fn stop(pods: &[&PodView]) -> Roll {
    Roll::Stop { pods: pods.iter().map(|pod| pod.name.clone()).collect() }
}

/// Returns the waiting state for a StatefulSet whose controller has not observed the newest spec yet.
pub(crate) fn applying() -> Roll {
    Roll::Waiting { reason: "Applying", message: "the changed spec has not reached the pods yet".to_owned() }
}

pub(crate) fn rolling(message: String) -> Roll {
    Roll::Waiting { reason: "Rolling", message }
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
    conditions.is_some_and(|all| {
        all.iter().any(|condition| condition.type_ == "Ready" && condition.status == "True")
    })
}

/// Returns true if the broker container is running, regardless of sidecars. A ready pod always counts as running.
pub(crate) fn is_running(pod: &Pod) -> bool {
    let statuses = pod.status.as_ref().and_then(|status| status.container_statuses.as_ref());
    let runs = statuses.is_some_and(|all| {
        let broker = all.iter().find(|container| container.name == CONTAINER);
        broker.and_then(|container| container.state.as_ref()).is_some_and(|state| state.running.is_some())
    });
    runs || is_ready(pod)
}

#[cfg(test)]
mod tests;
