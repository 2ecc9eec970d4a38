//! Decides which replicas and leaders move, for the active controller.
//!
//! | module | job |
//! |---|---|
//! | [`wish`] | The user's settings, which the metadata log stores |
//! | `load` | The sizes, free space and traffic that brokers report |
//! | `plan` | Derives all moves from the image, the wish and the load |
//! | `steps` | Chooses the next reassignment of each move, within the limits |
//! | `report` | Describes the state for the command, the console, the operator and the metrics |
//!
//! [`Balancer::round`] runs outside the quorum's thread. `controller::moves` checks its steps again, and writes them.
//!
//! A plan is kept until it is done, because half of a swap is worse than none. Only the wish and the running reassignments are
//! durable: a new controller waits for the brokers' reports, and then plans again.

use milena_protocol::{ErrorCode, NodeId, PartitionIndex, Timestamp, TopicId};

use self::load::Loads;
use self::messages::{BalanceRequest, BalanceResponse, ReportLoadRequest};
use self::plan::{Measures, Plan, Reason, Scope};
use self::report::Progress;
use self::steps::Steps;
use self::wish::Wish;
use crate::clamp;
use crate::controller::{MoveReplicas, Rejection};
use crate::metadata::{BrokerImage, MetadataImage};
use crate::remote::is_importing;

mod load;
pub mod messages;
mod plan;
mod report;
mod steps;
pub(crate) mod throttle;
pub mod wish;

pub(crate) use load::reports_load;
pub use load::{INTERNAL_FACTORS, OtherFiles, report_interval_ms};
pub use report::State;

/// Identifies a partition.
pub type PartitionId = (TopicId, PartitionIndex);

/// No move starts this soon after a broker has joined or left, because other brokers often follow.
const SETTLE_MS: i64 = 3_000;
/// After a broker has joined, balancing waits at most this long for replicas that are out of sync.
const CATCH_UP_MS: i64 = 600_000;
/// An imbalance that only the load has caused must last this long.
const PERSISTENCE_MS: i64 = 300_000;
/// The same, if the load has changed no more than noise could explain.
const SLIGHT_PERSISTENCE_MS: i64 = 1_800_000;
/// A plan that makes no progress for this long is made again. A deleted replica can occupy its disk for a minute.
const STUCK_MS: i64 = 120_000;

/// The plan of the active controller, and the load that it is based on.
#[derive(Debug, Clone, Default)]
pub struct Balancer {
    loads: Loads,
    wish: Wish,
    plan: Plan,
    /// True if `plan` is only shown, because balancing is off or waits.
    is_only_shown: bool,
    /// The image from which `plan` was made.
    planned_from: MetadataImage,
    /// Set while `plan` is executed: its scope, and the last time at which a step was running.
    executing: Option<(Scope, Timestamp)>,
    /// The active brokers with their epochs, and since when they are these.
    members: (Vec<(NodeId, i64)>, Timestamp),
    /// Since when every plan has had moves, all of which the load has caused.
    drifts_since: Option<Timestamp>,
    /// Since when that load has also been clearly different from `baseline`.
    differs_since: Option<Timestamp>,
    /// The last round that found a new assignment or wish.
    changed_at: Timestamp,
    /// The load with which they first had an empty plan, once the averages had settled.
    baseline: Option<Vec<Measures>>,
    /// The reason why the last round started no step, if the wish does not explain it.
    waits_for: Option<String>,
    progress: Progress,
}

impl Balancer {
    /// Stores the report of a broker.
    pub fn on_report(&mut self, report: ReportLoadRequest) {
        self.loads.record(report);
    }

    /// Returns true if the next round should come within a second.
    pub fn is_busy(&self, image: &MetadataImage) -> bool {
        self.executing.is_some() || image.partition_counts().reassigning > 0 || self.waits_for.is_some()
    }

    /// Updates the plan. Returns the steps to execute now, or `None` if the controller has nothing to do.
    pub fn round(&mut self, now: Timestamp, image: &MetadataImage, wish: Wish) -> Option<MoveReplicas> {
        let members: Vec<_> =
            image.brokers().filter(|it| it.is_active()).map(|it| (it.id, it.epoch)).collect();
        if members != self.members.0 {
            (self.members, self.executing) = ((members, now), None);
        }
        if !wish.plans_like(&self.wish) {
            (self.executing, self.planned_from) = (None, MetadataImage::default());
        }
        self.wish = wish;
        self.loads.merge(now, image);
        let (delay, disturbance) = (self.delay(now, image), self.disturbance(now, image));
        let scope = if self.wish.is_enabled && disturbance.is_none() { Scope::All } else { Scope::Required };
        let may_start = self.update_plan(now, image, scope) && delay.is_none() && !self.wish.is_paused;
        let mut steps = Steps::new(image, &self.wish, &self.loads);
        steps.cancel_hopeless(now);
        if may_start {
            self.plan.moves.iter().for_each(|it| steps.advance(it));
        }
        let (request, obstacle) = steps.finish();
        let is_moving = !request.steps.is_empty() || image.partition_counts().reassigning > 0;
        let last_moved = self.executing.map(|(_, at)| at).filter(|_| !is_moving);
        self.executing = may_start.then_some((scope, last_moved.unwrap_or(now)));
        self.waits_for = delay.or(obstacle).or(disturbance).filter(|_| !is_moving);
        self.update_progress(now, image);
        (is_moving || self.wish.can_expire()).then_some(request)
    }

    /// Returns the report that `request` would lead to. Rejects a replication factor that would not last.
    pub fn trial(
        &self,
        now: Timestamp,
        image: &MetadataImage,
        request: &BalanceRequest,
    ) -> Result<BalanceResponse, Rejection> {
        let (wish, mut trial) = (Wish::requested(image, request)?, self.clone());
        for (name, key) in INTERNAL_FACTORS {
            let least = image
                .topic(name)
                .map(|it| clamp::count(it.replication_factor()))
                .min(self.loads.internal_factor(name));
            if request.factors.iter().any(|it| it.topic == name && Some(clamp::count(it.replicas)) < least) {
                let message =
                    format!("Lower {} on all brokers first, or {name} gets its replicas again.", key.name);
                return Err(Rejection::new(ErrorCode::InvalidReplicationFactor, message));
            }
        }
        trial.round(now, image, wish);
        Ok(trial.report(now, image, request))
    }

    /// Plans again unless the current plan still holds. Returns true if the plan has moves that may run in `scope`.
    fn update_plan(&mut self, now: Timestamp, image: &MetadataImage, scope: Scope) -> bool {
        let holds =
            self.executing.is_some_and(|(planned, at)| planned == scope && now.ms_since(at) < STUCK_MS)
                && !self.wish.is_paused
                && self.plan.drop_finished(image);
        if holds && !self.plan.moves.is_empty() {
            return true;
        }
        let was_even = (self.plan.moves.is_empty() || self.drifts_since.is_some())
            && self.executing.take().is_none()
            && image.shares_assignments_with(&self.planned_from)
            && image.shares_partitions_with(&self.planned_from);
        (self.executing, self.planned_from) = (None, image.clone());
        self.plan = plan::plan(image, &self.wish, &self.loads, scope);
        self.is_only_shown = scope == Scope::Required && self.plan.moves.is_empty();
        if self.is_only_shown {
            self.plan = plan::plan(image, &self.wish, &self.loads, Scope::All);
        }
        if !was_even {
            (self.changed_at, self.baseline) = (now, None);
        } else if self.plan.moves.is_empty() && now.ms_since(self.changed_at) >= PERSISTENCE_MS {
            self.baseline.get_or_insert_with(|| self.plan.measures.clone());
        }
        let cause = self.plan.cause(self.baseline.as_deref());
        let is_urgent = cause.is_some_and(|it| it < Reason::Traffic && (!was_even || it <= Reason::Disk));
        let is_drift = !is_urgent && !self.plan.moves.is_empty();
        self.drifts_since = is_drift.then(|| self.drifts_since.unwrap_or(now));
        self.differs_since = (is_drift && cause.is_some()).then(|| self.differs_since.unwrap_or(now));
        let has_lasted = |since: Option<Timestamp>, ms| since.is_some_and(|at| now.ms_since(at) >= ms);
        !self.is_only_shown
            && (is_urgent
                || has_lasted(self.differs_since, PERSISTENCE_MS)
                || has_lasted(self.drifts_since, SLIGHT_PERSISTENCE_MS))
    }

    /// Returns the reason why no move may start.
    fn delay(&self, now: Timestamp, image: &MetadataImage) -> Option<String> {
        if let Some(id) = self.loads.missing(image) {
            return Some(format!("broker {id} has not reported its load yet"));
        }
        if is_importing(image) {
            return Some("the restore is not complete".to_owned());
        }
        let is_recent = now.ms_since(self.members.1) < SETTLE_MS;
        is_recent.then(|| "the brokers or the controller have just changed".to_owned())
    }

    /// Returns the reason why nothing may move for balance.
    fn disturbance(&self, now: Timestamp, image: &MetadataImage) -> Option<String> {
        let is_down = |it: &&BrokerImage| !it.is_active() && !self.wish.drain.contains(&it.id);
        if let Some(broker) = image.brokers().find(is_down) {
            return Some(format!("broker {} is down", broker.id));
        }
        if let Some(id) = self.wish.spare.first() {
            return Some(format!("clients cannot reach broker {id} yet"));
        }
        if image.partition_counts().under_replicated == 0 || now.ms_since(self.members.1) >= CATCH_UP_MS {
            return None;
        }
        let mut lagging =
            image.topics().flat_map(|topic| topic.partitions()).flat_map(|(_, it)| it.lagging());
        lagging
            .find(|id| image.is_active(*id))
            .map(|id| format!("broker {id} has replicas that are out of sync"))
    }
}
