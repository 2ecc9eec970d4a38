//! Plans the next step of a scale-down. This module does no I/O. All progress is read from the cluster, so raising the broker
//! count at any time reverses the scale-down.
//!
//! | state of a broker to remove | action |
//! |---|---|
//! | has replicas | cordon it so that it gets no new ones (KIP-1066), then move them to the remaining brokers |
//! | is a voter | replace it with another voter, or just remove it ([`quorum`]) |
//! | has no replicas, but still a pod | stop the pod ([`super::nodes`]) |
//! | has neither replicas nor a pod | unregister it |
//!
//! The scale-down does not start if a partition has more replicas than the number of brokers that would remain, or if the
//! remaining disks are too small. Kafka's internal topics are an exception: the operator lowers their replication factor.

use std::collections::{BTreeMap, BTreeSet};

use milena_core::clamp;
use milena_core::quantity::format_bytes;
use milena_protocol::NodeId;

use super::quorum;
use super::restart::pods::PodView;
use super::scale_up::{Step, internal_replicas};
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::kafka::{ClusterView, PartitionView};
use crate::cluster::observe::nodes::CurrentNodes;
use crate::cluster::template::config::desired_min_in_sync;
use crate::cluster::validate::Spec;
use crate::replicas::{Assignments, MOVING_MAX, Spread};

/// Maximum number of topics listed by name in a message.
const NAMED_MAX: usize = 3;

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

/// Returns the step that uncordons the brokers whose removal was cancelled, if any of them is still cordoned.
pub(crate) fn uncordon_retained(
    cluster: &ApprovedSpec,
    view: &ClusterView,
    current: CurrentNodes,
) -> Option<Step> {
    let stays = current.leaving_from?..cluster.brokers;
    let cordoned = view.disks.iter().filter(|(id, disk)| disk.is_cordoned && stays.contains(&id.0));
    let brokers: Vec<_> = cordoned.map(|(id, _)| *id).collect();
    (!brokers.is_empty()).then_some(Step::Cordon { brokers, on: false })
}

/// Returns the next value of [`CurrentNodes::leaving_from`]. It stays while brokers can be cordoned: after a cancelled scale-down,
/// and while a running one is blocked.
pub(crate) fn leaving_from(
    cluster: &ApprovedSpec,
    view: Option<&ClusterView>,
    current: CurrentNodes,
) -> Option<i32> {
    let Some(view) = view.filter(|view| uncordon_retained(cluster, view, current).is_none()) else {
        return current.leaving_from;
    };
    let leaving = Some(leaving(cluster, view, current)).filter(|it| !it.is_empty())?;
    blocker(cluster, view, &leaving).map_or(Some(cluster.brokers), |_| current.leaving_from)
}

/// Returns the registered brokers that must be removed.
pub(crate) fn leaving(cluster: &Spec, view: &ClusterView, current: CurrentNodes) -> BTreeSet<NodeId> {
    let ours = cluster.brokers..current.pods.max(current.volumes);
    view.brokers.keys().filter(|id| ours.contains(&id.0)).copied().collect()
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
    if let Some(message) = blocker(cluster, view, &leaving) {
        return Some(ScaleDown::Blocked(message));
    }
    let in_sync = desired_min_in_sync(cluster);
    if view.min_in_sync.is_some_and(|count| count > in_sync) {
        let message = format!("lowering min.insync.replicas to {in_sync}");
        return Some(ScaleDown::InProgress { step: Some(Step::SetMinInSync(in_sync)), message });
    }
    let (assignments, left) = moves(cluster, view, &leaving);
    let names = names(&leaving);
    let cordoned = |on: bool| {
        let disks = view.disks.iter().filter(|(id, disk)| leaving.contains(id) && disk.is_cordoned == on);
        disks.map(|(id, _)| *id).collect::<Vec<_>>()
    };
    if left > 0 {
        let uncordoned = cordoned(false);
        if !uncordoned.is_empty() {
            let message = format!("cordoning brokers {names} so that they get no new partitions");
            return Some(ScaleDown::InProgress {
                step: Some(Step::Cordon { brokers: uncordoned, on: true }),
                message,
            });
        }
        let assignments = limit_moves(assignments, view);
        let step = (!assignments.is_empty()).then_some(Step::Move(assignments));
        let size = view
            .required_and_free_bytes(&leaving)
            .map_or(String::new(), |(size, _)| format!(" ({})", format_bytes(size)));
        let message = format!("{left} partitions{size} still have to move off brokers {names}");
        return Some(ScaleDown::InProgress { step, message });
    }
    let votes = quorum::surplus_voters(cluster, view, current).next().is_some();
    if let Some(change) = quorum::next(cluster, view, pods, current).filter(|_| votes) {
        return Some(ScaleDown::InProgress { step: change.step, message: change.message });
    }
    let still_cordoned = cordoned(true);
    if !still_cordoned.is_empty() {
        // Uncordon the empty brokers, so that a broker that is later added with the same id can receive partitions.
        let message = format!("brokers {names} have no replicas any more");
        return Some(ScaleDown::InProgress {
            step: Some(Step::Cordon { brokers: still_cordoned, on: false }),
            message,
        });
    }
    let has_pod = |id: &NodeId| pods.iter().any(|pod| pod.id == *id);
    let is_gone = |id: &&NodeId| !has_pod(id) && view.brokers.get(id).is_some_and(|broker| broker.fenced);
    let step = leaving.iter().find(is_gone).map(|id| Step::Unregister(*id));
    Some(ScaleDown::InProgress {
        step,
        message: format!("brokers {names} have no replicas any more and are stopping"),
    })
}

/// Limits the number of running reassignments. An assignment that replaces a running one adds none. It must not wait, because the
/// running one never finishes if its target broker is down.
fn limit_moves(assignments: Assignments, view: &ClusterView) -> Assignments {
    let moving: BTreeSet<_> =
        view.partitions.iter().filter(|it| it.is_moving()).map(PartitionView::key).collect();
    let (mut replacing, new): (Assignments, Assignments) =
        assignments.into_iter().partition(|(partition, _)| moving.contains(partition));
    replacing.extend(new.into_iter().take(MOVING_MAX.saturating_sub(moving.len())));
    replacing
}

fn names(brokers: &BTreeSet<NodeId>) -> String {
    brokers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns the reason why the scale-down cannot start: the remaining disks are too small, or topics have more replicas than the
/// brokers that would remain.
pub(crate) fn blocker(
    cluster: &ApprovedSpec,
    view: &ClusterView,
    leaving: &BTreeSet<NodeId>,
) -> Option<String> {
    if let Some((size, free)) = view.required_and_free_bytes(leaving).filter(|(size, free)| size > free) {
        let (names, size, free) = (names(leaving), format_bytes(size), format_bytes(free));
        return Some(format!(
            "brokers {names} have {size} of records, but the other brokers have only {free} free"
        ));
    }
    let remaining_brokers = clamp::count(cluster.brokers);
    let has_too_many_replicas = |partition: &&PartitionView| {
        let target = partition.target();
        let is_user_topic = internal_replicas(cluster, partition).is_none();
        is_user_topic && target.len() > remaining_brokers && target.iter().any(|id| leaving.contains(id))
    };
    let topics: BTreeSet<_> =
        view.partitions.iter().filter(has_too_many_replicas).map(|it| it.topic.as_str()).collect();
    let named: Vec<_> = topics.iter().take(NAMED_MAX).copied().collect();
    let more = match topics.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!topics.is_empty()).then(|| {
        format!(
            "{}{more}: more replicas than the {remaining_brokers} brokers that would remain",
            named.join(", ")
        )
    })
}

/// Returns new assignments that move replicas off the `leaving` brokers. Also returns the number of partitions that still have
/// replicas on those brokers.
fn moves(cluster: &ApprovedSpec, view: &ClusterView, leaving: &BTreeSet<NodeId>) -> (Assignments, usize) {
    let staying: BTreeMap<_, _> = view
        .brokers
        .iter()
        .filter(|(id, _)| !leaving.contains(id))
        .map(|(id, it)| (*id, it.clone()))
        .collect();
    let mut spread = Spread::new(&staying, &view.partitions);
    let mut assignments = Assignments::new();
    let is_affected = |partition: &&PartitionView| partition.replicas.iter().any(|id| leaving.contains(id));
    let affected: Vec<_> = view.partitions.iter().filter(is_affected).collect();
    for partition in &affected {
        let target = partition.target();
        let to_remove: Vec<_> = target.iter().filter(|id| leaving.contains(id)).copied().collect();
        if to_remove.is_empty() {
            continue;
        }
        let mut without = (*partition).clone();
        without.removing.extend(to_remove);
        let count = internal_replicas(cluster, partition).unwrap_or(usize::MAX).min(target.len());
        // If a remaining broker is down, `resize` may find too few brokers. A later reconcile then plans this partition again.
        if let Some(replicas) = spread.resize(&without, count) {
            assignments.insert(partition.key(), replicas);
        }
    }
    (assignments, affected.len())
}

#[cfg(test)]
mod tests;
