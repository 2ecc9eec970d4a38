//! What a cluster needs that shall have fewer brokers: view -> step. Pure; every step is read back from the cluster, so raising
//! the number again at any moment turns it round.
//!
//! | a broker that shall go | next |
//! |---|---|
//! | has replicas | it is cordoned, so that no new ones come (KIP-1066), and they move to brokers that stay |
//! | votes | another one takes its place, or none ([`quorum`]) |
//! | has none, and a pod | the pod stops ([`super::nodes`]) |
//! | has neither | the cluster forgets it |
//!
//! A partition with more replicas than brokers would remain stops all of it before anything has moved, and so do disks without
//! room. Only topics of Kafka itself get fewer replicas.

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::NodeId;

use super::nodes::Present;
use super::quorum;
use super::roll::PodView;
use super::scale_up::{Step, internal_replicas};
use crate::cluster::observe::kafka::{ClusterView, PartitionView};
use crate::cluster::resources::config::wanted_in_sync;
use crate::cluster::validate::ValidatedCluster;
use crate::quantity::shown;
use crate::replicas::{Assignments, MOVING_MAX, Spread};

/// Topics that a refusal names.
const NAMED_MAX: usize = 3;

/// Where the departure of brokers stands.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Departure {
    /// Nothing moves, because this is in the way.
    Refused(String),
    Going {
        step: Option<Step>,
        message: String,
    },
}

/// Lets brokers take new partitions that were about to leave and stay now.
pub(crate) fn take_back(cluster: &ValidatedCluster, view: &ClusterView, present: Present) -> Option<Step> {
    let stays = present.leaving_from?..cluster.brokers;
    let cordoned = view.disks.iter().filter(|(id, disk)| disk.is_cordoned && stays.contains(&id.0));
    let brokers: Vec<_> = cordoned.map(|(id, _)| *id).collect();
    (!brokers.is_empty()).then_some(Step::Cordon { brokers, on: false })
}

/// The registered brokers that shall go.
pub(crate) fn leaving(cluster: &ValidatedCluster, view: &ClusterView, present: Present) -> BTreeSet<NodeId> {
    let ours = cluster.brokers..present.pods.max(present.volumes);
    view.brokers.keys().filter(|id| ours.contains(&id.0)).copied().collect()
}

/// `None` where no broker has to go.
pub(crate) fn plan(
    cluster: &ValidatedCluster,
    view: &ClusterView,
    (pods, present): (&[PodView], Present),
) -> Option<Departure> {
    let leaving = leaving(cluster, view, present);
    if leaving.is_empty() {
        return None;
    }
    if let Some(message) = obstacle(cluster, view, &leaving) {
        return Some(Departure::Refused(message));
    }
    let in_sync = wanted_in_sync(cluster);
    if view.min_in_sync.is_some_and(|count| count > in_sync) {
        let message = format!("{in_sync} replicas in sync have to suffice");
        return Some(Departure::Going { step: Some(Step::SetMinInSync(in_sync)), message });
    }
    let (mut assignments, left) = moves(cluster, view, &leaving);
    let names = names(&leaving);
    let cordoned = |on: bool| {
        let disks = view.disks.iter().filter(|(id, disk)| leaving.contains(id) && disk.is_cordoned == on);
        disks.map(|(id, _)| *id).collect::<Vec<_>>()
    };
    if left > 0 {
        let open = cordoned(false);
        if !open.is_empty() {
            let message = format!("brokers {names} take no new partitions");
            return Some(Departure::Going { step: Some(Step::Cordon { brokers: open, on: true }), message });
        }
        let moving = view.partitions.iter().filter(|partition| partition.is_moving()).count();
        while assignments.len() > MOVING_MAX.saturating_sub(moving) {
            assignments.pop_last();
        }
        let step = (!assignments.is_empty()).then_some(Step::Move(assignments));
        let size = view.room(&leaving).map_or(String::new(), |(size, _)| format!(" ({})", shown(size)));
        let message = format!("{left} partitions{size} have yet to leave brokers {names}");
        return Some(Departure::Going { step, message });
    }
    let votes = quorum::surplus_voters(cluster, view, present).next().is_some();
    if let Some(change) = quorum::next(cluster, view, (pods, present)).filter(|_| votes) {
        return Some(Departure::Going { step: change.step, message: change.message });
    }
    let closed = cordoned(true);
    if !closed.is_empty() {
        // A broker that comes back under its number one day takes partitions again.
        let message = format!("brokers {names} have no replicas any more");
        return Some(Departure::Going { step: Some(Step::Cordon { brokers: closed, on: false }), message });
    }
    let has_pod = |id: &NodeId| pods.iter().any(|pod| pod.id == *id);
    let is_gone = |id: &&NodeId| !has_pod(id) && view.brokers.get(id).is_some_and(|broker| broker.fenced);
    let step = leaving.iter().find(is_gone).map(|id| Step::Unregister(*id));
    Some(Departure::Going { step, message: format!("brokers {names} have no replicas any more, and stop") })
}

fn names(brokers: &BTreeSet<NodeId>) -> String {
    brokers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Disks that are too small for what would come, or topics that have more replicas than brokers would remain.
pub(crate) fn obstacle(
    cluster: &ValidatedCluster,
    view: &ClusterView,
    leaving: &BTreeSet<NodeId>,
) -> Option<String> {
    if let Some((size, free)) = view.room(leaving).filter(|(size, free)| size > free) {
        let (names, size, free) = (names(leaving), shown(size), shown(free));
        return Some(format!("brokers {names} have {size} of records, and the others room for {free}"));
    }
    let room = usize::try_from(cluster.brokers).unwrap_or(0);
    let is_hit = |partition: &&PartitionView| {
        let target = partition.target();
        let is_own = internal_replicas(cluster, partition).is_none();
        is_own && target.len() > room && target.iter().any(|id| leaving.contains(id))
    };
    let topics: BTreeSet<_> = view.partitions.iter().filter(is_hit).map(|it| it.topic.as_str()).collect();
    let named: Vec<_> = topics.iter().take(NAMED_MAX).copied().collect();
    let more = match topics.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!topics.is_empty()).then(|| {
        format!("{}{more}: more replicas than the {room} brokers that would remain", named.join(", "))
    })
}

/// Where replicas go from brokers that leave, and how many partitions still have any there.
fn moves(cluster: &ValidatedCluster, view: &ClusterView, leaving: &BTreeSet<NodeId>) -> (Assignments, usize) {
    let staying: BTreeMap<_, _> = view
        .brokers
        .iter()
        .filter(|(id, _)| !leaving.contains(id))
        .map(|(id, it)| (*id, it.clone()))
        .collect();
    let mut spread = Spread::new(&staying, &view.partitions);
    let mut assignments = Assignments::new();
    let is_there = |partition: &&PartitionView| partition.replicas.iter().any(|id| leaving.contains(id));
    let there: Vec<_> = view.partitions.iter().filter(is_there).collect();
    for partition in &there {
        let target = partition.target();
        let go: Vec<_> = target.iter().filter(|id| leaving.contains(id)).copied().collect();
        if go.is_empty() {
            continue;
        }
        let mut without = (*partition).clone();
        without.removing.extend(go);
        let count = internal_replicas(cluster, partition).unwrap_or(usize::MAX).min(target.len());
        // While a broker that stays is away, there may be too few.
        if let Some(replicas) = spread.resize(&without, count) {
            assignments.insert(partition.key(), replicas);
        }
    }
    (assignments, there.len())
}

#[cfg(test)]
mod tests;
