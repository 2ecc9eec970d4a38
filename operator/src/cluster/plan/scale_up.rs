//! Plans the next step after the broker count has changed. This module does no I/O; all progress is read from the cluster. A
//! scale-down comes first (`scale_down`), unless a voter must be replaced. The remaining steps are, in order:
//!
//! 1. Adjust the voters ([`quorum`]).
//! 2. Raise the replication factor of the internal topics to the configured value. It is never lowered here.
//! 3. Update `min.insync.replicas`, which is a cluster-wide setting once eligible leader replicas are enabled (KIP-966).
//! 4. If `rebalance` is set, spread all replicas evenly. Otherwise only report how many partitions could move.

use milena_client::admin::NewVoter;
use milena_protocol::{NodeId, Uuid};

use super::quorum;
use super::restart::Roll;
use super::restart::pods::PodView;
use super::scale_down::{self, ScaleDown};
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::kafka::{ClusterView, PartitionView};
use crate::cluster::observe::nodes::CurrentNodes;
use crate::cluster::template::config::desired_min_in_sync;
use crate::replicas::{Assignments, MOVING_MAX, Spread, rebalance};

/// Replication factor of internal topics, if the cluster has that many brokers.
const REPLICATION_FACTOR: i32 = 3;
/// Each internal topic with the config key of its replication factor.
const INTERNAL_TOPICS: [(&str, &str); 3] = [
    ("__consumer_offsets", "offsets.topic.replication.factor"),
    ("__share_group_state", "share.coordinator.state.topic.replication.factor"),
    ("__transaction_state", "transaction.state.log.replication.factor"),
];

/// The next scaling step and the current progress.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ScalingPlan {
    /// The step to execute now.
    pub(crate) step: Option<Step>,
    /// The condition's reason and message while scaling is in progress.
    pub(crate) progress: Option<(&'static str, String)>,
    /// The reason why a scale-down cannot start.
    pub(crate) blocker: Option<String>,
    pub(crate) balance: Balance,
    /// Whether the step runs before or after a rolling restart.
    pub(crate) order: RollOrder,
}

/// The order of a scaling step relative to a rolling restart, chosen so that clients are not disrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RollOrder {
    /// Scale first: no other broker can take over from a restarting broker yet.
    First,
    Any,
    /// Restart first: the cluster has less redundancy after this step.
    Last,
}

impl ScalingPlan {
    /// Describes the work that must finish before brokers restart, if any.
    pub(crate) fn blocks_roll(&self) -> Option<&str> {
        self.progress.as_ref().filter(|_| self.order == RollOrder::First).map(|(_, message)| message.as_str())
    }

    /// Returns true if no scaling or rebalancing is in progress.
    pub(crate) fn is_done(&self) -> bool {
        self.step.is_none() && self.progress.is_none() && !matches!(self.balance, Balance::Moving(_))
    }

    /// Returns the step if it may run in the given state of the rolling restart. No step runs while pods are being evicted.
    pub(crate) fn step_during(&self, roll: &Roll) -> Option<&Step> {
        self.step.as_ref().filter(|_| match roll {
            Roll::Settled => true,
            Roll::Waiting { .. } => self.order != RollOrder::Last,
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
    /// Removes the throttle from topics whose reassignments have finished.
    Unthrottle(Vec<String>),
    /// Cordons or uncordons brokers. A cordoned broker receives no new partitions.
    Cordon {
        brokers: Vec<NodeId>,
        on: bool,
    },
    /// Unregisters a permanently removed broker.
    Unregister(NodeId),
}

/// Whether the replicas are spread evenly across the brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Balance {
    Even,
    /// A rebalance is running. Holds the number of partitions that are moving or planned; more may follow.
    Moving(usize),
    /// The replicas are uneven, but `rebalance` is off. Holds the number of partitions in the first batch that a rebalance would
    /// move.
    Offered(usize),
}

pub(crate) fn plan(
    cluster: &ApprovedSpec,
    view: &ClusterView,
    pods: &[PodView],
    current: CurrentNodes,
) -> ScalingPlan {
    let quorum_change = quorum::next(cluster, view, pods, current);
    let quorum_step = quorum_change.as_ref().and_then(|change| change.step.as_ref());
    // A quorum repair must come before a scale-down. The scale-down waits for the rolling restart, and the rolling restart waits
    // until a voter that lost its metadata log is added again.
    let repairs_quorum =
        quorum_survives_restart(cluster) && quorum_step.is_some_and(|step| is_repair(step, cluster, view));
    match scale_down::plan(cluster, view, pods, current).filter(|_| !repairs_quorum) {
        None => {}
        Some(ScaleDown::Blocked(message)) => {
            return ScalingPlan {
                step: None,
                progress: None,
                blocker: Some(message),
                balance: Balance::Even,
                order: RollOrder::Any,
            };
        }
        Some(ScaleDown::InProgress { step, message }) => {
            let progress = Some(("Shrinking", message));
            // A scale-down normally waits for the rolling restart. In a quorum of two voters neither voter may stop, so the
            // restart cannot finish. A scale-down that removes one of those voters therefore does not wait.
            let removes_voter = quorum::surplus_voters(cluster, view, current).next().is_some();
            // The restart also waits for every registered broker, so a broker that is down must be removed first.
            let leaving = scale_down::leaving(cluster, view, current);
            let is_down = |id| view.brokers[id].fenced && !view.voters.contains_key(id);
            let order = if view.voters.len() == 2 && removes_voter || leaving.iter().any(is_down) {
                RollOrder::Any
            } else {
                RollOrder::Last
            };
            return ScalingPlan { step, progress, blocker: None, balance: Balance::Even, order };
        }
    }
    if let Some(step) = scale_down::uncordon_retained(cluster, view, current) {
        let progress = Some(("Shrinking", "cancelling the removal of brokers".to_owned()));
        let balance = Balance::Even;
        return ScalingPlan { step: Some(step), progress, blocker: None, balance, order: RollOrder::Any };
    }
    let moves = rebalance(&view.brokers, &view.partitions);
    let moving = view.partitions.iter().filter(|partition| partition.is_moving()).count();
    let balance = match moves.len() {
        0 if moving == 0 => Balance::Even,
        0 => Balance::Moving(moving),
        count if cluster.rebalance => Balance::Moving(count + moving),
        count => Balance::Offered(count),
    };
    let capacity = MOVING_MAX.saturating_sub(moving);
    if let Some(change) = quorum_change {
        let order = roll_order(&change, view, pods);
        let progress = Some((change.reason, change.message));
        return ScalingPlan { step: change.step, progress, blocker: None, balance, order };
    }
    let (desired, left) = internal_topics(cluster, view);
    if left > 0 {
        let message = format!("{left} partitions of internal topics are getting more replicas");
        let progress = Some(("GrowingInternalTopics", message));
        return ScalingPlan {
            step: keep_single_replicas_writable(cluster, view).or_else(|| step(desired, capacity)),
            progress,
            blocker: None,
            balance,
            order: RollOrder::First,
        };
    }
    let desired = desired_min_in_sync(cluster);
    let step = match view.min_in_sync {
        Some(count) if count != desired => Some(Step::SetMinInSync(desired)),
        _ if cluster.rebalance => step(moves, capacity),
        _ => None,
    };
    let step = step.or_else(|| unthrottle(cluster, view));
    ScalingPlan { step, progress: None, blocker: None, balance, order: RollOrder::Any }
}

/// Holds `min.insync.replicas` at 1 until step 3. The config files of new brokers raise it as soon as they join, and a single
/// replica would then reject writes until its first copy is complete. It stays raised if it protects a topic of the user.
fn keep_single_replicas_writable(cluster: &ApprovedSpec, view: &ClusterView) -> Option<Step> {
    let has_single = |is_internal| {
        let partitions = view.partitions.iter();
        let partitions = partitions.filter(move |it| internal_replicas(cluster, it).is_some() == is_internal);
        partitions.map(|it| it.replication_factor() == 1)
    };
    let is_raised = view.min_in_sync.is_some_and(|count| count > 1);
    (is_raised && has_single(true).any(|it| it) && has_single(false).all(|it| it))
        .then_some(Step::SetMinInSync(1))
}

/// Returns false if the spec has a single voter with ephemeral storage. That voter loses its metadata log when its pod is
/// replaced.
fn quorum_survives_restart(cluster: &ApprovedSpec) -> bool {
    cluster.voters().len() > 1 || !cluster.storage_of(cluster.voting_role()).ephemeral
}

/// Decides whether a quorum change runs before the rolling restart. If the quorum cannot tolerate the loss of a voter, the new
/// voter is added first. The reason is that each pod restart raises the PodDisruptionBudget, and a node drain could use the
/// raised budget to evict a voter.
fn roll_order(change: &quorum::Change, view: &ClusterView, pods: &[PodView]) -> RollOrder {
    let is_first = match &change.step {
        // If the new voter's pod is outdated, do not delay the restart: the pod may get the controller role only by restarting.
        Some(Step::AddVoter(voter)) if view.voters.len() == 2 => {
            !pods.iter().any(|pod| pod.id == voter.id && pod.is_outdated())
        }
        _ => view.only_voter().is_some() && !change.needs_roll,
    };
    if is_first { RollOrder::First } else { RollOrder::Any }
}

/// Returns the step that removes the throttle from topics whose reassignments have finished. Returns `None` if the spec has no
/// `moveRate`, because a user may then have set the throttles manually.
fn unthrottle(cluster: &ApprovedSpec, view: &ClusterView) -> Option<Step> {
    let is_moving = |topic: &&String| view.partitions.iter().any(|it| it.topic == **topic && it.is_moving());
    let finished: Vec<_> = view.throttled.iter().filter(|topic| !is_moving(topic)).cloned().collect();
    (cluster.move_rate.is_some() && !finished.is_empty()).then_some(Step::Unthrottle(finished))
}

fn step(assignments: Assignments, capacity: usize) -> Option<Step> {
    let assignments: Assignments = assignments.into_iter().take(capacity).collect();
    (!assignments.is_empty()).then_some(Step::Move(assignments))
}

/// Returns new assignments for the partitions of internal topics whose replication factor is too low. Also returns the number of
/// partitions that still need more replicas or are getting them now.
fn internal_topics(cluster: &ApprovedSpec, view: &ClusterView) -> (Assignments, usize) {
    let mut spread = Spread::new(&view.brokers, &view.partitions);
    let mut assignments = Assignments::new();
    let mut left = 0;
    for partition in &view.partitions {
        let Some(desired) = internal_replicas(cluster, partition) else { continue };
        if partition.target().len() < desired {
            let Some(replicas) = spread.resize(partition, desired) else { continue };
            left += 1;
            assignments.insert(partition.key(), replicas);
        } else if !partition.adding.is_empty() {
            left += 1;
        }
    }
    (assignments, left)
}

/// Returns the desired replication factor of a partition, or `None` if its topic is not internal.
pub(crate) fn internal_replicas(cluster: &ApprovedSpec, partition: &PartitionView) -> Option<usize> {
    let (_, key) = INTERNAL_TOPICS.iter().find(|(topic, _)| *topic == partition.topic)?;
    let set = cluster.config.get(*key).and_then(|value| value.trim().parse().ok());
    usize::try_from(set.unwrap_or(REPLICATION_FACTOR.min(cluster.brokers))).ok()
}

/// Returns true if `step` is a repair, which needs no approval. Adding a voter counts as a repair if exactly one voter is
/// missing. Such a step either restores a lost voter, or finishes a quorum change that has already started.
pub(crate) fn is_repair(step: &Step, cluster: &ApprovedSpec, view: &ClusterView) -> bool {
    match step {
        Step::RemoveVoter { id, directory } => {
            view.observers.get(id).is_some_and(|new| new.directory != *directory)
        }
        Step::AddVoter(_) => view.voters.len() > 1 && view.voters.len() + 1 == cluster.voters().len(),
        Step::SetMinInSync(desired) => view.min_in_sync.is_none_or(|count| count < *desired),
        Step::Unthrottle(_) => true,
        Step::Move(_) | Step::Cordon { .. } | Step::Unregister(_) => false,
    }
}

#[cfg(test)]
mod tests;
