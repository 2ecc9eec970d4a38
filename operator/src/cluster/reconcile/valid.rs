//! Reconciles a cluster with a valid spec: observes Kafka, plans the changes, applies them, and assesses the result.

use std::time::{Duration, Instant};

use k8s_openapi::jiff::Timestamp;
use milena_client::ClientError;

use self::kafka::ClusterView;
use super::{Outcome, Target};
use crate::cluster::apply::{self, Applied, Interruption, REQUEUE_DELAY, REQUEUE_DELAY_MIN, admin};
use crate::cluster::observe::nodes::CurrentNodes;
use crate::cluster::observe::{ObservedCluster, balance, kafka, object_storage, pod_events, service_probe};
use crate::cluster::plan::balance::{MOVING, WAITING};
use crate::cluster::plan::external_access::Addresses;
use crate::cluster::plan::restart::Roll;
use crate::cluster::plan::scale_up::ScalingPlan;
use crate::cluster::plan::{self, ClusterPlan, PlanInputs, nodes, scale_down};
use crate::cluster::resources::{self, BuildContext};
use crate::cluster::status::{self, StatusInputs, moves, problems, steps};
use crate::cluster::writes::ApplyError;
use crate::conditions::{self, Health};
use crate::crd::KafkaCluster;
use crate::operator::Operator;
use crate::queue::Requeue;

/// The requeue delay is the duration of the last reconcile times this factor, within `REQUEUE_DELAY_MIN` and `REQUEUE_DELAY`.
const REQUEUE_DELAY_FACTOR: u32 = 10;
/// The longest delay between two readings of the health report, and of the Events of a pod that does not start or the use of
/// volumes that grow.
const HEALTH_INTERVAL: Duration = Duration::from_secs(20);
const START_INTERVAL: Duration = Duration::from_secs(5);

/// The state that Kafka reported, if it was asked.
type Response = Option<Result<ClusterView, ClientError>>;

pub(super) async fn reconcile(
    operator: &Operator,
    resource: &KafkaCluster,
    target: &Target,
    observed: &ObservedCluster,
) -> Outcome {
    let (started_at, cluster) = (Instant::now(), &target.cluster);
    let cluster_id = observed.cluster_id(resource, &cluster.uid);
    let current = observed.present(&cluster.key, resource.status.as_ref());
    // A cluster is no single node until its removed brokers are unregistered, and their volumes are deleted.
    let is_single = cluster.is_single()
        && observed.nodes() <= 1
        && observed.pods.len() <= 1
        && current.volumes <= 1
        && current.leaving_from.is_none();
    let response = match is_single || nodes::is_stopped(cluster, current) {
        true => None,
        false => observe_kafka(operator, target, observed, current).await,
    };
    let view = response.as_ref().and_then(|view| view.as_ref().ok());
    let credentials = object_storage::credentials_hash(&operator.client, cluster).await;
    let inputs = PlanInputs {
        resource,
        target,
        observed,
        view,
        current,
        is_single,
        credentials,
        now: Timestamp::now(),
    };
    let plan = plan::plan(&inputs);
    let manifests =
        resources::build(&plan.running, &BuildContext::new(&plan, observed, &cluster_id, &operator.options));
    let mut outcome = match apply::apply(operator, &inputs, &plan, &manifests, &cluster_id).await {
        Ok(applied) => assess(operator, &inputs, &response, &plan, &applied, started_at).await,
        Err(interruption) => interrupted(operator, &inputs, &interruption),
    };
    outcome.status.cluster_id = Some(cluster_id);
    outcome.status.grown_size.clone_from(&target.grown_size);
    outcome.status.listeners = resources::bootstrap_servers(cluster, &Addresses::new(cluster, observed));
    outcome
}

async fn observe_kafka(
    operator: &Operator,
    target: &Target,
    observed: &ObservedCluster,
    current: CurrentNodes,
) -> Response {
    let (key, brokers) = (&target.cluster.key, target.cluster.brokers.max(current.pods));
    let mut response = kafka::describe(operator, key, brokers, observed).await;
    if let Some(Ok(view)) = &mut response {
        let leaving = scale_down::leaving(&target.cluster, view, current);
        if let Err(error) = balance::try_drain(&operator.admin(key, brokers), view, &leaving).await {
            return Some(Err(error));
        }
    }
    response
}

fn interrupted(operator: &Operator, inputs: &PlanInputs<'_>, interruption: &Interruption) -> Outcome {
    let (reason, message) = ("EvictionFailed", interruption.to_string());
    let (health, requeue) = match interruption {
        Interruption::Recreating => (Health::progressing("Applying", message), Requeue::After(REQUEUE_DELAY)),
        Interruption::Eviction { .. } => {
            tracing::warn!(cluster = %inputs.target.cluster.key, reason, message, "reconcile failed");
            operator.metrics.record_failure("cluster", reason);
            (Health::failing(reason, message), Requeue::Backoff)
        }
    };
    let status = status::observed_status(inputs.resource, inputs.observed, &health, None, Timestamp::now());
    Outcome { health, status, requeue }
}

async fn assess(
    operator: &Operator,
    inputs: &PlanInputs<'_>,
    response: &Response,
    plan: &ClusterPlan,
    applied: &Applied,
    started_at: Instant,
) -> Outcome {
    let PlanInputs { resource, target, observed, .. } = *inputs;
    let (cluster, scaling) = (&target.cluster, plan.scaling.as_ref().filter(|_| !applied.are_pods_pending));
    let steps = steps::plan(inputs, plan, scaling);
    let results = StatusInputs {
        roll: applied.delay.as_ref().unwrap_or(&plan.restart.roll),
        pods: &plan.pods,
        is_stopped: plan.running.is_stopped,
        view: response.as_ref(),
        scaling,
        pod_event: pod_events::failure(&operator.client, &cluster.key, observed).await,
        pending_approval: target.pending_approval.as_deref().filter(|_| steps.is_some()),
        pending_addresses: &plan.addresses.pending,
        pvcs: &plan.volumes,
        is_grown: target.grown_size.is_some(),
        applied,
    };
    let mut health = status::assess(cluster, observed, &results);
    // Feature levels rise only once all other changes are complete.
    if health.is_ready() {
        health =
            admin::raise_features(&operator.admin(&cluster.key, cluster.brokers), &plan.features, health)
                .await;
    }
    let ready = resource.status.as_ref().and_then(|status| conditions::find(&status.conditions, "Ready"));
    if ready.is_none_or(|ready| ready.status != "True") {
        health = service_probe::confirm(health, cluster).await;
    }
    // The operator repairs none of the reported problems, so they do not make it reconcile more often.
    let mut requeue = requeue(operator, inputs, &results, &health, started_at);
    let health = problems::add(health, observed, inputs.now);
    let balance = scaling.and(plan.balance.as_ref());
    let mut status = status::observed_status(resource, observed, &health, balance, Timestamp::now());
    if let Some(view) = scaling.and(inputs.view) {
        moves::update(&mut status, cluster, view, inputs.current);
    }
    if inputs.is_single {
        moves::clear(&mut status);
    }
    status.plan = steps;
    status.certificates = applied.certificates.status.clone().unwrap_or(status.certificates);
    if balance.is_some_and(|it| [MOVING, WAITING].contains(&it.reason))
        && applied.failures.is_empty()
        && applied.step_error.is_none()
    {
        requeue = requeue.within(REQUEUE_DELAY);
    }
    Outcome { health, status, requeue }
}

fn requeue(
    operator: &Operator,
    inputs: &PlanInputs<'_>,
    results: &StatusInputs<'_>,
    health: &Health,
    started_at: Instant,
) -> Requeue {
    let applied = results.applied;
    if applied.failures.iter().any(ApplyError::is_namespace_terminating) {
        return Requeue::Never;
    }
    if !applied.failures.is_empty() || applied.certificates.failure.is_some() {
        // A rolling restart continues despite the failure, and no watch shows when a broker has caught up.
        let is_rolling = matches!(results.roll, Roll::Waiting { reason: "Rolling", .. });
        return if is_rolling { Requeue::After(REQUEUE_DELAY) } else { Requeue::Backoff };
    }
    let is_settled = results.pending_approval.is_some()
        || health.is_ready() && results.scaling.is_none_or(ScalingPlan::is_done);
    let soon = (started_at.elapsed() * REQUEUE_DELAY_FACTOR).clamp(REQUEUE_DELAY_MIN, REQUEUE_DELAY);
    let is_starting = pod_events::starting_pods(inputs.observed).next().is_some();
    let is_watchful = is_starting || inputs.target.cluster.storage.max_size.is_some();
    let later =
        operator.options.drift_interval.min(if is_watchful { START_INTERVAL } else { HEALTH_INTERVAL });
    let delay = match applied.retry_after {
        _ if results.is_stopped => later,
        Some(delay) => delay,
        None if inputs.is_single && matches!(health, Health::Progressing { reason: "Applying", .. }) => soon,
        None if service_probe::is_waiting_for_services(health) => soon,
        None if pod_events::has_missing_pods(inputs.observed) || applied.failed_to_add_voter => REQUEUE_DELAY,
        None if applied.step_error.is_some() => return Requeue::Backoff,
        None if is_settled || inputs.is_single || matches!(health, Health::Rejected { .. }) => later,
        None => soon,
    };
    Requeue::After(applied.certificates.requeue_after.map_or(delay, |it| it.min(delay)))
}
