//! Decides which nodes must run while a cluster converges to its spec: the desired nodes, plus those that cannot be removed yet.
//! Every change in the number of pods is decided here. This module does no I/O.

use derive_more::Deref;
use milena_protocol::NodeId;

use super::quorum::surplus_voters;
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::observe::nodes::CurrentNodes;
use crate::cluster::validate::{COMBINED_CONTROLLERS, ControllerNodes, Spec};
use crate::crd::Controllers;
use crate::names::Role;

/// The spec that the objects get now. During a change, its node counts, TLS stage and pod annotations differ from the approved ones.
#[derive(Debug, Clone, PartialEq, Deref)]
pub(crate) struct RunningSpec(pub(super) Spec);

/// Returns true if no pod may run. The StatefulSet of controllers that are being removed is no longer applied, so their removal
/// finishes first.
pub(crate) fn is_stopped(cluster: &ApprovedSpec, current: CurrentNodes) -> bool {
    cluster.is_stopped && (cluster.controllers.is_some() || current.controllers == 0)
}

/// Returns a copy of `cluster` with the numbers of nodes that must run now. If Kafka does not respond (`view` is `None`), all
/// existing nodes keep running and keep their roles.
pub(crate) fn running(
    cluster: &ApprovedSpec,
    current: CurrentNodes,
    view: Option<&ClusterView>,
) -> RunningSpec {
    // An empty voter list only means that the quorum has no leader, so ignore that view.
    let view = view.filter(|view| !view.voters.is_empty());
    let controller_nodes = controller_nodes(cluster, current, view);
    let dedicated = |it: &Controllers| Controllers { replicas: controller_nodes.dedicated, ..it.clone() };
    // If the scale-down cannot start, keep `sized_for` at the current number of pods, so that the broker configuration does not
    // change.
    let may_scale_down = current.pods <= cluster.brokers || current.leaving_from == Some(cluster.brokers);
    let is_stopped = is_stopped(cluster, current);
    RunningSpec(Spec {
        is_stopped,
        brokers: if is_stopped && current.pods > 0 { current.pods } else { brokers(cluster, current, view) },
        sized_for: if may_scale_down { cluster.brokers } else { current.pods },
        controllers: cluster.controllers.as_ref().map(dedicated),
        controller_nodes,
        ..Spec::clone(cluster)
    })
}

/// Returns the number of brokers that must run. This is the count in the spec, or more if a broker with a higher id still has
/// replicas, can still get some, or is a voter.
fn brokers(cluster: &ApprovedSpec, current: CurrentNodes, view: Option<&ClusterView>) -> i32 {
    let most = current.pods.max(current.volumes).max(cluster.brokers);
    let Some(view) = view else { return current.pods.max(cluster.brokers) };
    let replicas = view.partitions.iter().flat_map(|partition| &partition.replicas);
    // The controller's report has the drain and the replicas of one moment, so no move can start between the two.
    let undrained = view.balance.iter().flat_map(|report| {
        (0..current.pods).filter(|id| match report.brokers.iter().find(|it| it.id == *id) {
            Some(broker) => broker.replicas > 0 || !report.drain.contains(id),
            // The broker can still register while its pod stops.
            None => !report.spare.contains(id) && !report.drain.contains(id),
        })
    });
    let ids = replicas.copied().chain(undrained.map(NodeId)).chain(surplus_voters(cluster, view, current));
    // Ids of `most` and above belong to dedicated controllers, or to brokers that this operator does not manage.
    let ids = ids.filter(|id| id.0 < most);
    let needed = ids.map(|id| id.0 + 1).max().unwrap_or(0);
    // With fewer than three brokers, only the first broker gets a quorum Service, so the other voters would lose their addresses.
    // A scale-down to fewer than three brokers therefore keeps the first three until it can reach the final count in one step.
    let is_small = cluster.brokers < COMBINED_CONTROLLERS
        && (needed > cluster.brokers || surplus_voters(cluster, view, current).any(|id| id.0 < most));
    let least = if is_small { current.pods.min(COMBINED_CONTROLLERS) } else { 0 };
    needed.max(least).max(cluster.brokers)
}

/// Returns the controllers of the spec, plus the nodes that are still voters.
fn controller_nodes(
    cluster: &ApprovedSpec,
    current: CurrentNodes,
    view: Option<&ClusterView>,
) -> ControllerNodes {
    let desired = cluster.controller_nodes;
    let first = Role::Controller.first_id();
    let Some(view) = view else {
        return ControllerNodes {
            combined: desired.combined || current.combined,
            dedicated: desired.dedicated.max(current.controllers),
        };
    };
    let ids = view.voters.keys().map(|id| id.0);
    let voting = ids.clone().filter(|id| (first..first + current.controllers).contains(id)).max();
    ControllerNodes {
        combined: desired.combined || (current.combined && ids.clone().any(|id| id < current.pods)),
        dedicated: desired.dedicated.max(voting.map_or(0, |id| id + 1 - first)),
    }
}

#[cfg(test)]
pub(super) mod tests;
