//! Plans the next step after the broker count has changed. This module does no I/O; all progress is read from the cluster. A
//! scale-down comes first (`scale_down`), unless a voter must be replaced. The remaining steps are, in order:
//!
//! 1. Adjust the voters ([`quorum`]).
//! 2. Raise the replication factor of the internal topics to the configured value. It is never lowered here.
//! 3. Update `min.insync.replicas`, which is a cluster-wide setting once eligible leader replicas are enabled (KIP-966).

use milena_client::admin::NewVoter;
use milena_core::balance::messages::{BalanceRequest, Factor};
use milena_core::balance::{INTERNAL_FACTORS, State};
use milena_core::clamp;
use milena_protocol::{NodeId, Uuid};

use super::balance::UNSUPPORTED;
use super::quorum;
use super::restart::Roll;
use super::restart::pods::PodView;
use super::scale_down::{self, ScaleDown};
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::observe::nodes::CurrentNodes;
use crate::cluster::template::config::desired_min_in_sync;

/// Replication factor of internal topics, if the cluster has that many brokers.
const REPLICATION_FACTOR: i32 = 3;

/// The next scaling step and the current progress.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ScalingPlan {
    /// The step to execute now.
    pub(crate) step: Option<Step>,
    /// The condition's reason and message while scaling is in progress.
    pub(crate) progress: Option<(&'static str, String)>,
    /// The reason why a scale-down cannot start.
    pub(crate) blocker: Option<String>,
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

    /// Returns true if no scaling is in progress.
    pub(crate) fn is_done(&self) -> bool {
        self.step.is_none() && self.progress.is_none()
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
    /// Asks the controller to drain brokers, or to change replication factors.
    Move(BalanceRequest),
    /// Unregisters a permanently removed broker.
    Unregister(NodeId),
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
            return ScalingPlan { step: None, progress: None, blocker: Some(message), order: RollOrder::Any };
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
            return ScalingPlan { step, progress, blocker: None, order };
        }
    }
    if let Some(change) = quorum_change {
        let order = roll_order(&change, view, pods);
        let progress = Some((change.reason, change.message));
        return ScalingPlan { step: change.step, progress, blocker: None, order };
    }
    internal_topics(cluster, view).unwrap_or_else(|| {
        let desired = desired_min_in_sync(cluster);
        let step = view.min_in_sync.filter(|count| *count != desired).map(|_| Step::SetMinInSync(desired));
        ScalingPlan { step, progress: None, blocker: None, order: RollOrder::Any }
    })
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

/// Returns the plan while an internal topic has too few replicas, and enough brokers run.
fn internal_topics(cluster: &ApprovedSpec, view: &ClusterView) -> Option<ScalingPlan> {
    let (report, running) = (view.balance.as_ref(), view.brokers.values().filter(|it| !it.fenced).count());
    let (mut factors, mut left) = (Vec::new(), 0);
    for (topic, key) in INTERNAL_FACTORS {
        let set = cluster.config.get(key.name).and_then(|value| value.trim().parse().ok());
        let factor =
            Factor { topic: topic.into(), replicas: set.unwrap_or(REPLICATION_FACTOR.min(cluster.brokers)) };
        let desired = clamp::count(factor.replicas);
        let lacking =
            view.partitions.iter().filter(|it| it.topic == topic && it.replication_factor() < desired);
        let lacking = if desired <= running { lacking.count() } else { 0 };
        left += lacking;
        factors.extend(
            Some(factor)
                .filter(|it| lacking > 0 && report.is_some_and(|report| !report.factors.contains(it))),
        );
    }
    let obstacle = report.map_or(Some(format!(", but {UNSUPPORTED}")), |it| {
        let is_held = matches!(it.known_state(), Some(State::Paused | State::Blocked));
        is_held.then(|| format!(", but the moves are {}: {}", it.state, it.message))
    });
    let (is_held, detail) = (obstacle.is_some(), obstacle.unwrap_or_default());
    (left > 0).then(|| ScalingPlan {
        step: (!factors.is_empty())
            .then(|| Step::Move(BalanceRequest { factors, ..BalanceRequest::default() })),
        progress: Some((
            "GrowingInternalTopics",
            format!("{left} partitions of internal topics are getting more replicas{detail}"),
        )),
        blocker: None,
        order: if is_held { RollOrder::Any } else { RollOrder::First },
    })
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
        Step::Move(_) | Step::Unregister(_) => false,
    }
}

#[cfg(test)]
mod tests;
