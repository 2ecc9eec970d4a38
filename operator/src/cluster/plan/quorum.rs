//! Plans the next voter to add to or remove from the metadata quorum. This module does no I/O.
//!
//! Voters change one at a time, in this order. First, a voter that lost its metadata log is removed, so that it can be added
//! again. Then the desired voters are added, once they have caught up. Finally, surplus voters are removed, the active controller
//! last. A majority of the remaining voters commits every step, so a removed node with an old log cannot elect a leader.

use milena_client::admin::NewVoter;
use milena_protocol::NodeId;

use super::restart::pods::PodView;
use super::scale_up::Step;
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::kafka::{ClusterView, MetadataReplica};
use crate::cluster::observe::nodes::CurrentNodes;
use crate::cluster::validate::Spec;

/// The next change to the quorum.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Change {
    /// The step to execute now, or `None` if the operator must wait.
    pub(crate) step: Option<Step>,
    /// The condition's reason.
    pub(crate) reason: &'static str,
    pub(crate) message: String,
    /// True if the node must restart first.
    pub(crate) needs_roll: bool,
}

/// Returns the next change, or `None` if the quorum already has the desired voters.
pub(crate) fn next(
    cluster: &ApprovedSpec,
    view: &ClusterView,
    pods: &[PodView],
    current: CurrentNodes,
) -> Option<Change> {
    remove_lost_voter(view)
        .or_else(|| add_missing_voter(cluster, view, pods))
        .or_else(|| remove_surplus_voter(cluster, view, current))
}

/// Returns the voters that are pods of this cluster but are not desired voters.
pub(crate) fn surplus_voters(
    cluster: &Spec,
    view: &ClusterView,
    current: CurrentNodes,
) -> impl Iterator<Item = NodeId> {
    let desired = cluster.voters();
    let ours = view.voters.keys().copied().filter(move |id| current.has(*id));
    ours.filter(move |id| !desired.contains(&id.0))
}

/// Plans the removal of a voter whose node restarted without its metadata log.
fn remove_lost_voter(view: &ClusterView) -> Option<Change> {
    let is_lost = |(id, voter): &(&NodeId, &MetadataReplica)| {
        let new = view.observers.get(*id).filter(|new| new.caught_up && !voter.caught_up);
        new.is_some_and(|new| new.directory != voter.directory)
    };
    let (id, voter) = view.voters.iter().find(is_lost)?;
    let step = Step::RemoveVoter { id: *id, directory: voter.directory };
    let message = format!("node {id} lost its metadata log and will be added as a voter again");
    Some(Change { step: Some(step), reason: "GrowingQuorum", message, needs_roll: false })
}

/// Plans adding the first desired voter that is missing. A pod with an outdated revision must restart first, because it may not
/// have the controller role.
fn add_missing_voter(cluster: &ApprovedSpec, view: &ClusterView, pods: &[PodView]) -> Option<Change> {
    let id = cluster.voters().find(|id| !view.voters.contains_key(&NodeId(*id)))?;
    // A quorum of two voters can block the rolling restart, because neither voter may stop. The third voter is therefore added
    // without waiting for its pod to restart.
    let is_third = view.voters.len() == 2 && view.voters.keys().all(|id| cluster.voters().contains(&id.0));
    let is_outdated =
        pods.iter().any(|pod| pod.id.0 == id && pod.is_outdated() && (pod.stopping || !is_third));
    let observer = view.observers.get(&NodeId(id)).filter(|it| it.caught_up && !is_outdated);
    let reason = "GrowingQuorum";
    let Some(observer) = observer else {
        let message = format!("node {id} has to catch up with the metadata log before it votes");
        return Some(Change { step: None, reason, message, needs_roll: is_outdated });
    };
    let voter = NewVoter {
        id: NodeId(id),
        directory: observer.directory,
        listener: "CONTROLLER".to_owned(),
        host: cluster.controller_host(cluster.voting_role(), id),
        port: cluster.layout.controller_port,
    };
    let (step, message) = (Some(Step::AddVoter(voter)), format!("node {id} becomes a voter"));
    Some(Change { step, reason, message, needs_roll: false })
}

/// Plans the removal of the next surplus voter, once a majority of the other voters has caught up.
fn remove_surplus_voter(cluster: &ApprovedSpec, view: &ClusterView, current: CurrentNodes) -> Option<Change> {
    let id = surplus_voters(cluster, view, current).min_by_key(|id| (Some(*id) == view.leader, *id))?;
    let reason = "ShrinkingQuorum";
    let others = view.voters.iter().filter(|(other, _)| **other != id);
    let behind = others.clone().filter(|(_, replica)| !replica.caught_up).count();
    if behind * 2 >= others.count() {
        let message = format!("node {id} votes until the others have caught up with the metadata log");
        return Some(Change { step: None, reason, message, needs_roll: false });
    }
    let step = Step::RemoveVoter { id, directory: view.voters[&id].directory };
    Some(Change { step: Some(step), reason, message: format!("node {id} stops voting"), needs_roll: false })
}

#[cfg(test)]
mod tests;
