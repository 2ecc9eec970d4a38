//! Plans the next step of a scale-down. This module does no I/O. All progress is read from the cluster, so raising the broker
//! count at any time reverses the scale-down.
//!
//! | state of a broker to remove | action |
//! |---|---|
//! | is not drained, or has replicas | ask the active controller to drain it, and wait |
//! | is a voter | replace it with another voter, or just remove it ([`quorum`]) |
//! | has no replicas, but still a pod | stop the pod ([`super::nodes`]) |
//! | has neither replicas nor a pod | unregister it |
//!
//! The scale-down does not start if the controller would refuse the drain, because of a topic's replicas or the remaining disks.

use std::collections::BTreeSet;

use milena_core::balance::messages::BalanceRequest;
use milena_protocol::NodeId;

use super::balance::UNSUPPORTED;
use super::quorum;
use super::restart::pods::PodView;
use super::scale_up::Step;
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::observe::nodes::CurrentNodes;
use crate::cluster::template::config::desired_min_in_sync;
use crate::cluster::validate::Spec;

/// The state of a scale-down.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ScaleDown {
    /// The scale-down cannot start, for the given reason.
    Blocked(String),
    InProgress {
        step: Option<Step>,
        message: String,
    },
}

/// Returns the drained brokers without those whose removal was cancelled, if there are such brokers. A user's own drain stays.
pub(crate) fn drain_without_retained(
    cluster: &ApprovedSpec,
    view: &ClusterView,
    current: CurrentNodes,
) -> Option<Vec<i32>> {
    let (retained, stored) = (current.leaving_from?..cluster.brokers, &view.balance.as_ref()?.drain);
    let drain = Vec::from_iter(stored.iter().copied().filter(|id| !retained.contains(id)));
    (drain.len() < stored.len()).then_some(drain)
}

/// Returns the next value of [`CurrentNodes::leaving_from`]. It stays while brokers can be drained: after a cancelled scale-down,
/// and while a running one is blocked.
pub(crate) fn leaving_from(
    cluster: &ApprovedSpec,
    view: Option<&ClusterView>,
    current: CurrentNodes,
) -> Option<i32> {
    let Some(view) = view.filter(|view| drain_without_retained(cluster, view, current).is_none()) else {
        return current.leaving_from;
    };
    let leaving = Some(leaving(cluster, view, current)).filter(|it| !it.is_empty())?;
    blocker(view, &leaving).map_or(Some(cluster.brokers), |_| current.leaving_from)
}

/// Returns the registered brokers that must be removed.
pub(crate) fn leaving(cluster: &Spec, view: &ClusterView, current: CurrentNodes) -> BTreeSet<NodeId> {
    let ours = cluster.brokers..current.pods.max(current.volumes);
    // With ephemeral storage, only the controller's lists show that a stopped broker was a pod.
    let is_listed = |id: i32| {
        let mut reports = view.balance.iter();
        reports.any(|it| it.spare.contains(&id) || current.leaving_from.is_some() && it.drain.contains(&id))
    };
    let is_leaving = |id: i32| ours.contains(&id) || id >= cluster.brokers && is_listed(id);
    view.brokers.keys().filter(|id| is_leaving(id.0)).copied().collect()
}

/// Returns the next step of the scale-down, or `None` if no broker must be removed.
pub(crate) fn plan(
    cluster: &ApprovedSpec,
    view: &ClusterView,
    pods: &[PodView],
    current: CurrentNodes,
) -> Option<ScaleDown> {
    let leaving = leaving(cluster, view, current);
    if leaving.is_empty() {
        return None;
    }
    if let Some(message) = blocker(view, &leaving) {
        return Some(ScaleDown::Blocked(message));
    }
    let in_sync = desired_min_in_sync(cluster);
    if view.min_in_sync.is_some_and(|count| count > in_sync) {
        let message = format!("lowering min.insync.replicas to {in_sync}");
        return Some(ScaleDown::InProgress { step: Some(Step::SetMinInSync(in_sync)), message });
    }
    let (names, left) = (names(&leaving), view.partitions_on(&leaving));
    // An empty broker is drained too, so that it gets no new partitions.
    let drain = view
        .drain_with(&leaving)
        .map(|drain| BalanceRequest { drain: Some(drain), ..BalanceRequest::default() });
    if left > 0 || drain.is_some() {
        let pause =
            view.balance.as_ref().filter(|it| it.is_paused).map_or("", |_| ", but the moves are paused");
        let message = format!("{left} partitions still have to move off brokers {names}{pause}");
        return Some(ScaleDown::InProgress { step: drain.map(Step::Move), message });
    }
    let votes = quorum::surplus_voters(cluster, view, current).next().is_some();
    if let Some(change) = quorum::next(cluster, view, pods, current).filter(|_| votes) {
        return Some(ScaleDown::InProgress { step: change.step, message: change.message });
    }
    let has_pod = |id: &NodeId| pods.iter().any(|pod| pod.id == *id);
    let is_gone = |id: &&NodeId| !has_pod(id) && view.brokers.get(id).is_some_and(|broker| broker.fenced);
    let step = leaving.iter().find(is_gone).map(|id| Step::Unregister(*id));
    Some(ScaleDown::InProgress {
        step,
        message: format!("brokers {names} have no replicas any more and are stopping"),
    })
}

pub(crate) fn names(brokers: &BTreeSet<NodeId>) -> String {
    brokers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns the reason why the replicas cannot leave the `leaving` brokers.
pub(crate) fn blocker(view: &ClusterView, leaving: &BTreeSet<NodeId>) -> Option<String> {
    let blocker = view.balance.as_ref().map_or(Some(UNSUPPORTED), |it| it.drain_blocker.as_deref());
    blocker
        .filter(|_| view.partitions_on(leaving) > 0 || view.drain_with(leaving).is_some())
        .map(str::to_owned)
}

#[cfg(test)]
mod tests;
