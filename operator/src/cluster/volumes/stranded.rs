//! Gives a node empty volumes after the Kubernetes node of its local ones was deleted. This module does no I/O.
//!
//! An annotation on the PVC stores when the operator first noticed that. The guards of a PVC that is marked as lost apply too.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use milena_protocol::NodeId;
use serde_json::json;

use super::pvc::in_use;
use super::{PvcPlan, lost_blocker};
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::objects::Node;
use crate::cluster::objects::pod::{condition, is_ready};
use crate::cluster::observe::ObservedCluster;
use crate::cluster::observe::kafka::ClusterView;
use crate::report::error_message;

const GONE_ANNOTATION: &str = "kafka.milena.dev/node-gone-since";

/// Adds the next replacement to `plan`. `restarting` has the nodes whose pods are stopping, or are about to.
pub(crate) fn plan(
    plan: &mut PvcPlan,
    cluster: &ApprovedSpec,
    observed: &ObservedCluster,
    view: Option<&ClusterView>,
    restarting: &[Node],
    now: Timestamp,
) {
    let (mut stranded, mut due) = (Vec::new(), Vec::new());
    for (node, pvc) in in_use(cluster, observed).filter(|(_, pvc)| pvc.metadata.deletion_timestamp.is_none())
    {
        let since = pvc.annotations().get(GONE_ANNOTATION).and_then(|it| it.parse::<Timestamp>().ok());
        let mut annotate = |value: Option<String>| {
            plan.metadata.push((pvc.clone(), json!({"annotations": {GONE_ANNOTATION: value}})))
        };
        match (observed.missing_hosts.get(&pvc.name_any()), since) {
            (None, None) => {}
            (None, Some(_)) => annotate(None),
            (Some(Ok(_)), None) => annotate(Some(now.to_string())),
            (Some(Ok(host)), Some(since)) => {
                stranded.push(node);
                let is_due = now.as_second() - since.as_second() >= cluster.recovery.delay_seconds.into();
                due.extend(is_due.then_some((node, pvc, host)));
            }
            (Some(Err(_)), _) if !observed.pods.get(&node).is_some_and(|pod| is_unschedulable(pod)) => {}
            (Some(Err(error)), _) => {
                plan.lost_blocker = Some(format!(
                    "cannot check the Kubernetes node of {}: {}",
                    pvc.name_any(),
                    error_message(error)
                ));
            }
        }
    }
    let Some(&(node, pvc, host)) = due.first().filter(|_| plan.discard.is_empty()) else { return };
    let message = format!("{host} of the PVC {} no longer exists", pvc.name_any());
    let mut others = cluster
        .roles()
        .flat_map(|role| cluster.ids(role).map(move |id| (role, id)))
        .filter(|it| !stranded.contains(it));
    let is_busy = |other: &Node| {
        restarting.contains(other)
            || observed.pods.get(other).is_none_or(|pod| !is_ready(pod))
            || view
                .is_some_and(|it| it.partitions.iter().any(|it| it.lagging().any(|id| id == NodeId(other.1))))
    };
    let busy = others.find(is_busy).map(|(_, id)| format!("node {id} is restarting or catching up"));
    match lost_blocker(observed, view, node).or(busy) {
        Some(reason) => plan.lost_blocker = Some(format!("{message}, but {reason}")),
        None => {
            plan.discard.extend(due.iter().filter(|it| it.0 == node).map(|it| (node, it.1.clone())));
            plan.announcement = Some(format!("{message}; node {} gets empty volumes", node.1));
        }
    }
}

fn is_unschedulable(pod: &Pod) -> bool {
    condition(pod, "PodScheduled").is_some_and(|it| it.status == "False")
}
