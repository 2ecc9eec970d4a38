//! The reasons why a pod must keep running although the cluster could do without it. Each guard returns the state to wait in.

use kube::ResourceExt;
use milena_protocol::NodeId;

use super::pods::{PodView, Pods};
use super::{ROLL_STOPPED, Roll, rolling};
use crate::cluster::approve::plan_id;
use crate::cluster::objects::pod::{is_being_restored, ready_since};
use crate::cluster::observe::ObservedCluster;
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::observe::object_storage::BackupReport;
use crate::cluster::plan::PlanInputs;
use crate::cluster::volumes::migration::only_copies;
use crate::crd::ObjectStorage;
use crate::names::Role;

/// Returns the first guard that keeps one of the pods `next` running.
pub(super) fn check(inputs: &PlanInputs<'_>, pods: &Pods, next: &[String]) -> Option<Roll> {
    let (cluster, observed) = (&inputs.target.cluster, inputs.observed);
    // A newer edit does not stop an approved change of listeners, because clients cannot use them until it is complete.
    let must_finish =
        || pods.change_listeners && plan_id::pending_approval(cluster, inputs.resource).is_none();
    approval(inputs.target.pending_approval.as_deref().filter(|_| !must_finish()), &pods.all, next)
        .or_else(|| volumes(observed, inputs.view, next))
        .or_else(|| bucket(cluster.object_storage.as_ref()?, observed, &pods.all, next))
        .or_else(|| pause(inputs, &pods.all, next))
}

/// Keeps ready pods running while a load balancer may not use a restarted broker yet.
fn pause(inputs: &PlanInputs<'_>, pods: &[PodView], next: &[String]) -> Option<Roll> {
    let seconds = inputs.target.cluster.restart_pause_seconds;
    let is_recent = |view: &&PodView| {
        let since = inputs.observed.pods.get(&(Role::Broker, view.id.0)).and_then(|pod| ready_since(pod));
        since.is_some_and(|at| inputs.now.as_second() - at.as_second() < seconds.into())
    };
    let recent = pods.iter().filter(|it| seconds > 0 && !it.is_outdated()).find(is_recent)?;
    serves_clients(pods, next)
        .then(|| rolling(format!("{} must be ready for {seconds} seconds", recent.name)))
}

fn serves_clients(pods: &[PodView], next: &[String]) -> bool {
    pods.iter().any(|pod| pod.ready && next.contains(&pod.name))
}

/// Keeps ready pods running while the plan is waiting for approval.
fn approval(pending: Option<&str>, pods: &[PodView], next: &[String]) -> Option<Roll> {
    let message = pending.filter(|_| serves_clients(pods, next))?.to_owned();
    Some(Roll::Waiting { reason: "ApprovalPending", message })
}

/// Keeps a pod that Velero is restoring, or that has the only copy of some data on a deleted PVC. A topic may have been created or
/// a replica lost since the PVC was deleted.
fn volumes(observed: &ObservedCluster, view: Option<&ClusterView>, next: &[String]) -> Option<Roll> {
    let mut stopped = observed.pods.iter().filter(|(_, pod)| next.contains(&pod.name_any()));
    let reason = stopped.find_map(|(node @ (_, id), pod)| {
        if is_being_restored(pod) {
            return Some(format!("Velero is restoring the volumes of {}", pod.name_any()));
        }
        observed.pvcs_of(*node).find(|pvc| pvc.metadata.deletion_timestamp.is_some())?;
        match view {
            Some(view) => only_copies(view, NodeId(*id)),
            None => Some(format!("cannot check whether node {id} has the only copy of any data")),
        }
    });
    reason.map(rolling)
}

/// Keeps the nodes that can use the bucket running while a restarted node of their role cannot.
fn bucket(
    storage: &ObjectStorage,
    observed: &ObservedCluster,
    pods: &[PodView],
    next: &[String],
) -> Option<Roll> {
    let report = |pod: &PodView| observed.backups.get(&(pod.role, pod.id.0));
    // Only the active controller begins a timeline, and it restarts last. The restarted nodes wait for it with an error.
    let works = |it: &BackupReport| {
        it.error.is_none() && it.timeline.is_some() && it.timeline != storage.abandon_timeline
    };
    let has_working = |role| {
        pods.iter().any(|it| it.role == role && it.is_outdated() && it.ready && report(it).is_some_and(works))
    };
    let mut restarted = pods.iter().filter(|pod| !pod.is_outdated() && pod.ready && has_working(pod.role));
    let roll = restarted.find_map(|pod| match report(pod) {
        Some(BackupReport { error: Some(error), .. }) => {
            let message = format!(
                "{} has an error that the nodes with the previous spec lack: {}",
                pod.name, error.message
            );
            Some(Roll::Waiting { reason: ROLL_STOPPED, message })
        }
        Some(report) if report.timeline_open => None,
        _ => Some(rolling(format!("{} has not opened the bucket yet", pod.name))),
    });
    roll.filter(|_| serves_clients(pods, next))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::cluster::plan::tests::{in_sync, ready_pod, view};

    #[test]
    fn unready_pods_restart_without_approval() {
        let pod = |ready| [PodView { ready, running: ready, ..ready_pod(0) }];
        let next = ["demo-broker-0".to_owned()];
        assert_eq!(approval(Some("waits"), &pod(false), &next), None);
        assert_eq!(approval(None, &pod(true), &next), None);
        assert!(matches!(
            approval(Some("waits"), &pod(true), &next),
            Some(Roll::Waiting { reason: "ApprovalPending", .. })
        ));
    }

    #[test]
    fn a_pod_keeps_a_volume_that_became_the_only_one() {
        let (node, next) = ((Role::Broker, 0), ["demo-broker-0".to_owned()]);
        let view = |replicas: &[i32]| ClusterView {
            partitions: vec![in_sync("a", 0, replicas)],
            ..view(&[0, 1, 2], &[], 3)
        };
        let mut observed = ObservedCluster::default();
        observed
            .pods
            .insert(node, Arc::new(serde_json::from_value(json!({"metadata": {"name": next[0]}})).unwrap()));
        observed.pvcs.insert((node, 0), Arc::default());
        assert_eq!(volumes(&observed, None, &next), None, "its volume is not being replaced");
        let pvc = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
        observed.pvcs.insert((node, 0), Arc::new(serde_json::from_value(pvc).unwrap()));
        assert_eq!(volumes(&observed, Some(&view(&[0, 1])), &next), None);
        for view in [Some(&view(&[0])), None] {
            assert!(matches!(volumes(&observed, view, &next), Some(Roll::Waiting { .. })), "{view:?}");
        }
    }
}
