//! Reconciles the mirrors of one cluster: observe, validate, plan, apply, status.
//!
//! The brokers copy and promote the topics. The operator only writes configuration, with at most one action per mirror and
//! reconcile. Each action can be repeated, so the operator may stop at any point.
//!
//! A mirror can create any topic and ACL, and makes the brokers connect to any address. It must therefore be in the namespace of
//! its cluster, which also makes its name unique.

mod apply;
mod files;
mod observe;
mod plan;
mod reserved;
mod secret;
mod status;
mod validate;

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::runtime::events::EventType;
use milena_client::{Admin, ClientError};

pub(crate) use self::files::has_files;
use self::observe::ObservedMirror;
use self::plan::Action;
pub(crate) use self::reserved::reserved_topics;
use self::validate::{Rejection, ValidatedMirror};
use crate::cache::unreadable::wait_for_cluster;
use crate::conditions::{Health, find};
use crate::crd::{KafkaMirror, MirrorStatus, MirrorTarget};
use crate::error::ReconcileError;
use crate::finalizer;
use crate::names::ClusterKey;
use crate::operator::{Operator, is_paused};
use crate::queue::Requeue;
use crate::report::{self, ReportError};

/// Requeue delay while the brokers work on a change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Requeue delay after a failure. A backoff would also delay the other mirrors of the cluster.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Reconciles all mirrors that refer to the cluster `key`.
pub(crate) async fn reconcile(operator: &Operator, key: &ClusterKey) -> Result<Requeue, ReconcileError> {
    if let Some(problem) = operator.caches.cluster_problem(key) {
        return wait_for_cluster(
            operator,
            operator.caches.mirrors.filter(|it| it.cluster() == *key),
            problem,
        )
        .await;
    }
    let mut mirrors = operator.caches.mirrors.filter(|mirror| mirror.cluster() == *key);
    // Failovers come first, because the check of another mirror's source can take seconds.
    mirrors.sort_by_key(|mirror| mirror.spec.state != MirrorTarget::FailedOver);
    let (mut requeue, mut first_error) = (Requeue::Never, None);
    for mirror in mirrors {
        match reconcile_one(operator, key, &mirror).await {
            Ok(Some(delay)) => requeue = requeue.within(delay.min(operator.options.drift_interval)),
            Ok(None) => {}
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    match remove_orphans(operator, key).await {
        Ok(Some(delay)) => requeue = requeue.within(delay),
        Ok(None) => {}
        Err(error) => first_error = first_error.or(Some(error)),
    }
    if requeue == Requeue::Never && first_error.is_none() {
        operator.mirror_sessions.close(key);
    }
    first_error.map_or(Ok(requeue), Err)
}

/// Removes the files that no mirror needs. Returns the delay until the next check, if there may be some left.
async fn remove_orphans(operator: &Operator, key: &ClusterKey) -> Result<Option<Duration>, ReconcileError> {
    let cluster = operator.caches.clusters.get(&key.namespace, &key.name);
    let Some(cluster) = cluster.filter(|_| files::has_orphans(operator, key)) else { return Ok(None) };
    if operator.can_reach(&cluster) {
        let admin = operator.admin_from(&operator.mirror_sessions, key, cluster.brokers());
        if let Err(error) = apply::remove_orphans(operator, &admin, key).await {
            admin.move_on().await;
            let problem = error.into_health()?;
            tracing::warn!(cluster = %key, ?problem, "cannot remove the credentials of a deleted mirror; retrying");
        }
    }
    Ok(Some(RETRY_INTERVAL))
}

fn is_in_namespace_of(mirror: &KafkaMirror, key: &ClusterKey) -> bool {
    mirror.metadata.namespace.as_ref() == Some(&key.namespace)
}

/// Returns the delay until the next reconcile, or `None` if only a watch event can change the result.
async fn reconcile_one(
    operator: &Operator,
    key: &ClusterKey,
    mirror: &KafkaMirror,
) -> Result<Option<Duration>, ReconcileError> {
    if !is_in_namespace_of(mirror, key) {
        without_cluster(operator, mirror, &Rejection::NamespaceNotAllowed(key.clone()).health()).await?;
        return Ok(None);
    }
    let cluster = operator.caches.clusters.get(&key.namespace, &key.name);
    let Some(cluster) = cluster.filter(|cluster| cluster.metadata.deletion_timestamp.is_none()) else {
        let health = Health::progressing("ClusterNotFound", format!("waiting for KafkaCluster {key}"));
        without_cluster(operator, mirror, &health).await?;
        return Ok(None);
    };
    if mirror.is_terminating() && !finalizer::is_set(mirror) {
        return Ok(None);
    }
    if is_paused(mirror) {
        report::pause(operator, mirror).await?;
        return Ok(None);
    }
    if !operator.can_reach(&cluster) {
        let message = format!("waiting until KafkaCluster {key} has a ready broker");
        report::wait(operator, mirror, &Health::progressing("ClusterNotReady", message)).await?;
        return Ok(None);
    }
    let admin = operator.admin_from(&operator.mirror_sessions, key, cluster.brokers());
    let result = match observe::observe(&admin, &mirror.name_any()).await {
        Ok(observed) => reconcile_in_kafka(operator, &admin, mirror, observed.as_ref()).await,
        Err(ClientError::Version { .. }) => {
            admin.move_on().await;
            report::health(operator, mirror, &Rejection::MirrorsUnsupported.health()).await?;
            Ok(Some(RETRY_INTERVAL))
        }
        Err(error) => Err(error.into()),
    };
    if let Err(ReconcileError::ClusterUnreachable(source)) = &result {
        admin.move_on().await;
        let health = Health::progressing("ClusterUnreachable", format!("KafkaCluster {key}: {source}"));
        report::wait(operator, mirror, &health).await?;
    }
    result
}

/// Handles a resource that cannot change a cluster. Its finalizer is removed, so that it cannot block a deletion.
async fn without_cluster(
    operator: &Operator,
    mirror: &KafkaMirror,
    health: &Health,
) -> Result<(), ReconcileError> {
    if finalizer::set(operator, mirror, false).await? && !mirror.is_terminating() {
        report::health(operator, mirror, health).await?;
    }
    Ok(())
}

async fn reconcile_in_kafka(
    operator: &Operator,
    admin: &Admin,
    mirror: &KafkaMirror,
    observed: Option<&ObservedMirror>,
) -> Result<Option<Duration>, ReconcileError> {
    let desired = validate::validate(mirror, |name| observe::secret_version(operator, mirror, name));
    let suffix =
        format!("{}{}", operator.timeline_suffix(&mirror.cluster()), files::version_suffix(operator, mirror));
    let desired = desired.map(|it| ValidatedMirror { version: format!("{}{suffix}", it.version), ..it });
    let mut plan = plan::plan(mirror, desired, observed);
    if plan.needs_finalizer && !finalizer::set(operator, mirror, true).await? {
        return Ok(Some(POLL_INTERVAL));
    }
    if let Some(action) = &plan.action
        && let Err(error) = apply::apply(operator, admin, mirror, action).await
    {
        plan = plan::Plan::blocked(mirror, error.into_health()?);
    }
    if !plan.needs_finalizer {
        finalizer::set(operator, mirror, false).await?;
        if mirror.is_terminating() {
            return Ok(None);
        }
    }
    let health = status::health(mirror, &plan, observed);
    if let Some(status) = status::update(mirror, &plan, observed, &health, Timestamp::now()) {
        write_status(operator, mirror, status, &health).await?;
    }
    Ok(Some(match (&health, &plan.action) {
        (Health::Failing { .. }, _) => RETRY_INTERVAL,
        (Health::Progressing { .. }, _) | (_, Some(Action::Configure(_))) => POLL_INTERVAL,
        _ => operator.options.drift_interval,
    }))
}

/// Writes the status, and publishes Events for a new state and for a new failure.
async fn write_status(
    operator: &Operator,
    mirror: &KafkaMirror,
    status: MirrorStatus,
    health: &Health,
) -> Result<(), ReportError> {
    let state = status.state;
    report::status(operator, mirror, status, Some(health)).await?;
    if state != mirror.state() {
        let message = format!("the state changed from {:?} to {state:?}", mirror.state());
        report::publish(operator, mirror, EventType::Normal, "MirrorStateChanged", &message).await;
    }
    let before = mirror.status.as_ref().and_then(|status| find(&status.conditions, "Degraded"));
    if let Health::Failing { reason, message } = health
        && before.is_none_or(|before| before.reason != *reason)
    {
        report::publish(operator, mirror, EventType::Warning, reason, message).await;
    }
    Ok(())
}
