//! Executes a [`ClusterPlan`]. It decides nothing, except that a change waits for the writes that it depends on.
//!
//! The order matters: first the Kubernetes objects, then the evictions, and then the requests to Kafka.

mod addresses;
pub(crate) mod admin;
mod evict;
mod managed_fields;
mod manifests;
pub(crate) mod server_side;

use std::time::Duration;

use kube::runtime::events::EventType;

use super::certificates::reconcile::{CertificatesOutcome, reconcile_certificates};
use super::objects::Manifest;
use super::plan::restart::{self, Roll};
use super::plan::scale_up::Step;
use super::plan::{ClusterPlan, PlanInputs};
use super::volumes::apply as volumes;
use super::writes::{ApplyError, Objects};
use crate::operator::Operator;
use crate::report::{error_message, publish};

/// The longest delay between reconciles while a change to a multi-node cluster is in progress and has not failed.
pub(super) const REQUEUE_DELAY: Duration = Duration::from_secs(1);
/// The shortest delay between reconciles of a cluster that does not match its spec yet.
pub(super) const REQUEUE_DELAY_MIN: Duration = Duration::from_millis(200);

/// The result of executing a plan.
#[derive(Debug, Default)]
pub(crate) struct Applied {
    /// Why the planned restarts have not happened in this reconcile.
    pub(crate) delay: Option<Roll>,
    /// The time after which they can be tried again.
    pub(crate) retry_after: Option<Duration>,
    /// True if a StatefulSet has just changed, or could not be updated. The planned scaling is then out of date.
    pub(crate) are_pods_pending: bool,
    /// Kafka's error for the scaling step.
    pub(crate) step_error: Option<String>,
    /// True if adding a voter failed. This failure is expected shortly after the new node has started.
    pub(crate) failed_to_add_voter: bool,
    /// The reason why a volume cannot be expanded.
    pub(crate) expansion_error: Option<String>,
    /// The writes that failed. The changes that do not depend on them were still applied.
    pub(crate) failures: Vec<ApplyError>,
    pub(crate) certificates: CertificatesOutcome,
}

/// Why a reconcile stopped before it had applied all changes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Interruption {
    #[error("recreating the StatefulSet; its pods keep running")]
    Recreating,
    /// An eviction failed for a reason other than the PodDisruptionBudget.
    #[error("cannot evict {pod}: {}", error_message(source))]
    Eviction { pod: String, source: Box<kube::Error> },
}

pub(crate) async fn apply(
    operator: &Operator,
    inputs: &PlanInputs<'_>,
    plan: &ClusterPlan,
    manifests: &[Manifest],
    cluster_id: &str,
) -> Result<Applied, Interruption> {
    let (cluster, running, observed) = (&inputs.target.cluster, &plan.running, inputs.observed);
    let objects = Objects { client: &operator.client, namespace: &cluster.key.namespace };
    let expansion_error = volumes::resize(objects, &plan.volumes).await.err().map(|it| it.to_string());
    let mut failures = Vec::from_iter(volumes::update_metadata(objects, &plan.volumes).await.err());
    failures.extend(volumes::retain_on_deletion(objects, inputs.resource, observed).await.err());
    let certificates =
        reconcile_certificates(operator, inputs.resource, running, observed, &plan.addresses).await;
    let can_start = certificates.missing.is_none() && inputs.credentials.is_ok();
    failures.extend(inputs.credentials.clone().err().map(ApplyError::CredentialsUnusable));
    let change = manifests::PodChange { can_start, changes_listeners: plan.routing.changes_listeners };
    let written = manifests::apply_all(operator, running, observed, manifests, change).await;
    failures.extend(written.failures);
    // After a change to a StatefulSet the caches are out of date, so the steps below wait for the next reconcile.
    let are_pods_pending = written.are_pods_pending;
    let mut may_replace_pods = !are_pods_pending && can_start && !running.is_stopped;
    addresses::refresh_pods(&operator.client, inputs, plan).await;
    // The API server has accepted the rest of the StatefulSet, so it will also accept its successor.
    if may_replace_pods && !plan.volumes.recreate.is_empty() {
        let failure = volumes::recreate_stateful_sets(objects, observed, &plan.volumes).await.err();
        failures.push(failure.ok_or(Interruption::Recreating)?);
    } else if may_replace_pods {
        let failure = volumes::delete_and_replace(objects, observed, &plan.volumes).await.err();
        if let Some(message) = plan.volumes.announcement.as_ref().filter(|_| failure.is_none()) {
            publish(operator, inputs.resource, EventType::Warning, "VolumeReplaced", message).await;
        }
        may_replace_pods = failure.is_none() || plan.volumes.replacement.is_none();
        failures.extend(failure);
    }
    for failure in &failures {
        tracing::warn!(cluster = %cluster.key, reason = failure.reason(), %failure, "reconcile failed");
        operator.metrics.record_failure("cluster", failure.reason());
    }
    // Evict before the scaling step. That step can be slow, and an eviction after it could be based on outdated state.
    let (delay, retry_after) = match may_replace_pods && !observed.stateful_sets.is_empty() {
        true => evict::evict(operator, inputs, plan).await?.unzip(),
        false => (Some(restart::applying()), None),
    };
    let retry_after = retry_after.into_iter().chain(written.has_changed_route.then_some(REQUEUE_DELAY)).min();
    let delay = written.waits_for.map(|message| Roll::Waiting { reason: "Applying", message }).or(delay);
    let scaling = plan.scaling.as_ref().filter(|_| !are_pods_pending && plan.is_step_approved);
    let step = scaling.and_then(|it| it.step_during(delay.as_ref().unwrap_or(&plan.restart.roll)));
    let admin = operator.admin(&cluster.key, cluster.brokers.max(inputs.current.pods));
    // The settings wait for nothing, because new brokers must be spare before they register.
    let settings = plan.balance.as_ref().and_then(|it| it.request.clone()).map(Step::Move);
    let settings_error = admin::execute(&admin, cluster, cluster_id, settings.as_ref()).await;
    let step_error = admin::execute(&admin, cluster, cluster_id, step).await.or(settings_error);
    let failed_to_add_voter = step_error.is_some() && matches!(step, Some(Step::AddVoter(_)));
    Ok(Applied {
        delay,
        retry_after,
        are_pods_pending,
        step_error,
        failed_to_add_voter,
        expansion_error,
        failures,
        certificates,
    })
}
