//! What a cluster whose number of brokers has changed needs next: view -> step. Pure; every step is read back from the cluster.
//! Brokers that shall go come first (`shrink`). Then:
//!
//! 1. the nodes that vote ([`quorum`]);
//! 2. the replicas of the internal topics, up to the number that the configuration says, never fewer;
//! 3. `min.insync.replicas`, which the cluster keeps for all brokers once eligible leader replicas are tracked (KIP-966);
//! 4. replicas of everything, evenly, where `rebalance` is set; else the cluster only says what could move.

use milena_client::admin::NewVoter;
use milena_protocol::{NodeId, Uuid};

use super::nodes::Present;
use super::quorum;
use super::roll::{PodView, Roll};
use super::scale_down::{self, Departure};
use crate::cluster::observe::kafka::{ClusterView, PartitionView};
use crate::cluster::resources::config::wanted_in_sync;
use crate::cluster::validate::ValidatedCluster;
use crate::replicas::{Assignments, MOVING_MAX, Spread, even_out};

/// Replicas of an internal topic, where there are that many brokers.
const REPLICATION_FACTOR: i32 = 3;
/// Each internal topic and the key that says how many replicas it has.
const INTERNAL_TOPICS: [(&str, &str); 3] = [
    ("__consumer_offsets", "offsets.topic.replication.factor"),
    ("__share_group_state", "share.coordinator.state.topic.replication.factor"),
    ("__transaction_state", "transaction.state.log.replication.factor"),
];

/// Where a cluster's growth stands.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Growth {
    /// What is done now.
    pub(crate) step: Option<Step>,
    /// What is under way; the reason is the condition's.
    pub(crate) progress: Option<(&'static str, String)>,
    /// Why brokers that shall go cannot.
    pub(crate) refusal: Option<String>,
    pub(crate) balance: Balance,
    /// Whether it comes before a roll or after it.
    pub(crate) turn: Turn,
}

/// Growth and rolls take turns, so that clients notice neither.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    /// Nobody can stand in for a broker yet: none restarts before that.
    First,
    Whenever,
    /// Fewer can stand in for each other afterwards.
    Last,
}

impl Growth {
    /// What has to be done before brokers restart.
    pub(crate) fn comes_first(&self) -> Option<&str> {
        self.progress.as_ref().filter(|_| self.turn == Turn::First).map(|(_, message)| message.as_str())
    }

    /// Whether nothing is under way.
    pub(crate) fn is_done(&self) -> bool {
        self.step.is_none() && self.progress.is_none() && !matches!(self.balance, Balance::Moving(_))
    }

    /// The step of a pass whose roll is at `roll`: none beside pods that stop.
    pub(crate) fn step_beside(&self, roll: &Roll) -> Option<&Step> {
        self.step.as_ref().filter(|_| match roll {
            Roll::Settled => true,
            Roll::Waiting { .. } => self.turn != Turn::Last,
            Roll::Stop { .. } => false,
        })
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Step {
    AddVoter(NewVoter),
    RemoveVoter {
        id: NodeId,
        directory: Uuid,
    },
    SetMinInSync(i32),
    Move(Assignments),
    /// Nothing of these topics moves any more.
    Unthrottle(Vec<String>),
    /// Brokers take new partitions, or none.
    Cordon {
        brokers: Vec<NodeId>,
        on: bool,
    },
    /// A broker that is gone for good.
    Unregister(NodeId),
}

/// Whether brokers have about as many replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Balance {
    Even,
    /// On the way there: so many partitions move or are planned to, more may follow.
    Moving(usize),
    /// So many would move first if the spec said so.
    Offered(usize),
}

pub(crate) fn plan(cluster: &ValidatedCluster, view: &ClusterView, present: (&[PodView], Present)) -> Growth {
    match scale_down::plan(cluster, view, present) {
        None => {}
        Some(Departure::Refused(message)) => {
            return Growth {
                step: None,
                progress: None,
                refusal: Some(message),
                balance: Balance::Even,
                turn: Turn::Whenever,
            };
        }
        Some(Departure::Going { step, message }) => {
            let progress = Some(("Shrinking", message));
            return Growth { step, progress, refusal: None, balance: Balance::Even, turn: Turn::Last };
        }
    }
    if let Some(step) = scale_down::take_back(cluster, view, present.1) {
        let progress = Some(("Shrinking", "brokers that were about to leave stay".to_owned()));
        let balance = Balance::Even;
        return Growth { step: Some(step), progress, refusal: None, balance, turn: Turn::Whenever };
    }
    let moves = even_out(&view.brokers, &view.partitions);
    let moving = view.partitions.iter().filter(|partition| partition.is_moving()).count();
    let balance = match moves.len() {
        0 if moving == 0 => Balance::Even,
        0 => Balance::Moving(moving),
        count if cluster.rebalance => Balance::Moving(count + moving),
        count => Balance::Offered(count),
    };
    let room = MOVING_MAX.saturating_sub(moving);
    if let Some(change) = quorum::next(cluster, view, present) {
        let progress = Some((change.reason, change.message));
        let turn =
            if change.needs_roll || view.only_voter().is_none() { Turn::Whenever } else { Turn::First };
        return Growth { step: change.step, progress, refusal: None, balance, turn };
    }
    let (wanted, left) = internal_topics(cluster, view);
    if left > 0 {
        let message = format!("{left} partitions of internal topics get more replicas");
        let progress = Some(("GrowingInternalTopics", message));
        return Growth { step: step(wanted, room), progress, refusal: None, balance, turn: Turn::First };
    }
    let wanted = wanted_in_sync(cluster);
    let step = match view.min_in_sync {
        Some(count) if count != wanted => Some(Step::SetMinInSync(wanted)),
        _ if cluster.rebalance => step(moves, room),
        _ => None,
    };
    let step = step.or_else(|| unthrottle(cluster, view));
    Growth { step, progress: None, refusal: None, balance, turn: Turn::Whenever }
}

/// Takes back what a move with a limit has set. Others may throttle topics by hand.
fn unthrottle(cluster: &ValidatedCluster, view: &ClusterView) -> Option<Step> {
    let is_moving = |topic: &&String| view.partitions.iter().any(|it| it.topic == **topic && it.is_moving());
    let still: Vec<_> = view.throttled.iter().filter(|topic| !is_moving(topic)).cloned().collect();
    (cluster.move_rate.is_some() && !still.is_empty()).then_some(Step::Unthrottle(still))
}

fn step(assignments: Assignments, room: usize) -> Option<Step> {
    let assignments: Assignments = assignments.into_iter().take(room).collect();
    (!assignments.is_empty()).then_some(Step::Move(assignments))
}

/// New replicas for partitions of internal topics that have too few, and how many have too few or are on their way.
fn internal_topics(cluster: &ValidatedCluster, view: &ClusterView) -> (Assignments, usize) {
    let mut spread = Spread::new(&view.brokers, &view.partitions);
    let mut assignments = Assignments::new();
    let mut left = 0;
    for partition in &view.partitions {
        let Some(wanted) = internal_replicas(cluster, partition) else { continue };
        if partition.target().len() < wanted {
            let Some(replicas) = spread.resize(partition, wanted) else { continue };
            left += 1;
            assignments.insert(partition.key(), replicas);
        } else if !partition.adding.is_empty() {
            left += 1;
        }
    }
    (assignments, left)
}

/// How many replicas a partition of an internal topic shall have.
pub(crate) fn internal_replicas(cluster: &ValidatedCluster, partition: &PartitionView) -> Option<usize> {
    let (_, key) = INTERNAL_TOPICS.iter().find(|(topic, _)| *topic == partition.topic)?;
    let set = cluster.config.get(*key).and_then(|value| value.trim().parse().ok());
    usize::try_from(set.unwrap_or(REPLICATION_FACTOR.min(cluster.brokers))).ok()
}

#[cfg(test)]
mod tests;
