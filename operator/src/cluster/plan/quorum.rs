//! Which node votes next in the metadata quorum, or votes no more: view -> step. Pure.
//!
//! One node at a time, and first those that come: a voter that lost its metadata log goes before it comes anew, then the nodes
//! that shall vote and have caught up are added, then the others are taken out, the active controller last. Every step is
//! committed by a majority of the voters that remain, so a node that was taken out and kept an old log can elect nobody.

use milena_client::admin::NewVoter;
use milena_protocol::NodeId;

use super::nodes::Present;
use super::roll::PodView;
use super::scale_up::Step;
use crate::cluster::observe::kafka::{ClusterView, MetadataReplica};
use crate::cluster::validate::ValidatedCluster;

/// What becomes of the quorum.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Change {
    /// What is done now; none while something has to happen by itself.
    pub(crate) step: Option<Step>,
    /// The condition's reason.
    pub(crate) reason: &'static str,
    pub(crate) message: String,
    /// The node has to restart first.
    pub(crate) needs_roll: bool,
}

/// `None` where the right nodes vote.
pub(crate) fn next(
    cluster: &ValidatedCluster,
    view: &ClusterView,
    (pods, present): (&[PodView], Present),
) -> Option<Change> {
    lost(view).or_else(|| missing(cluster, view, pods)).or_else(|| surplus(cluster, view, present))
}

/// The voters that are pods of the cluster and shall not vote for good.
pub(crate) fn surplus_voters(
    cluster: &ValidatedCluster,
    view: &ClusterView,
    present: Present,
) -> impl Iterator<Item = NodeId> {
    let wanted = cluster.voters();
    let ours = view.voters.keys().copied().filter(move |id| present.has(*id));
    ours.filter(move |id| !wanted.contains(&id.0))
}

/// A voter whose node came back without its metadata log.
fn lost(view: &ClusterView) -> Option<Change> {
    let is_lost = |(id, voter): &(&NodeId, &MetadataReplica)| {
        let new = view.observers.get(*id).filter(|new| new.caught_up && !voter.caught_up);
        new.is_some_and(|new| new.directory != voter.directory)
    };
    let (id, voter) = view.voters.iter().find(is_lost)?;
    let step = Step::RemoveVoter { id: *id, directory: voter.directory };
    let message = format!("node {id} lost its metadata log, and becomes a voter anew");
    Some(Change { step: Some(step), reason: "GrowingQuorum", message, needs_roll: false })
}

/// The first node that should vote and does not. A pod of an older revision may not be fit for it.
fn missing(cluster: &ValidatedCluster, view: &ClusterView, pods: &[PodView]) -> Option<Change> {
    let id = cluster.voters().find(|id| !view.voters.contains_key(&NodeId(*id)))?;
    let is_outdated = pods.iter().any(|pod| pod.id.0 == id && pod.outdated);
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
        port: u16::try_from(cluster.layout.controller_port).unwrap_or_default(),
    };
    let (step, message) = (Some(Step::AddVoter(voter)), format!("node {id} becomes a voter"));
    Some(Change { step, reason, message, needs_roll: false })
}

/// The next voter that goes, once those that stay are a majority without it.
fn surplus(cluster: &ValidatedCluster, view: &ClusterView, present: Present) -> Option<Change> {
    let id = surplus_voters(cluster, view, present).min_by_key(|id| (Some(*id) == view.leader, *id))?;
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
