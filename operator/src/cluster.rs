//! Reconciles one KafkaCluster: observe, validate, plan, apply, report the status.
//!
//! `validate`, `plan`, `resources` and `status` are pure. Only `observe`, `apply` and `certificates` hold a client, and `reconcile`
//! calls all stages. Progress is read back from the cluster, so an operator that is killed resumes at the next reconcile.

pub(crate) mod apply;
pub(crate) mod certificates;
pub(crate) mod observe;
pub(crate) mod plan;
mod reconcile;
pub(crate) mod resources;
mod status;
pub(crate) mod validate;

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use milena_core::metadata::features::METADATA_VERSION;
use milena_core::metadata::releases;
use thiserror::Error;

use self::apply::ApplyError;
use self::apply::pvcs;
use self::observe::ObservedCluster;
use self::plan::external_access::Addresses;
use self::plan::roll;
use self::plan::roll::Roll;
pub(crate) use self::plan::roll::is_ready;
use self::plan::scale_up::ScalingPlan;
use self::plan::target::Target;
use self::resources::Manifest;
pub(crate) use self::status::object_storage::restored_at;
use self::validate::{ValidatedCluster, ValidationError};
use crate::conditions::{self, Health};
use crate::crd::{CertificateStatus, ClusterStatus, KafkaCluster, Leaving, Plan};
use crate::names::{ClusterKey, Role};
use crate::operator::{Operator, is_paused};
use crate::queue::Requeue;
use crate::report::{self, ReportError};
use crate::topic;

/// The longest delay between reconciles while a change to a multi-node cluster is in progress and has not failed.
const REQUEUE_DELAY: Duration = Duration::from_secs(1);
/// The shortest delay between reconciles of a cluster that does not match its spec yet.
const REQUEUE_DELAY_MIN: Duration = Duration::from_millis(200);
/// The requeue delay is the duration of the last reconcile times this factor, clamped between `REQUEUE_DELAY_MIN` and
/// `REQUEUE_DELAY`.
const REQUEUE_DELAY_FACTOR: u32 = 10;
/// The longest delay between reconciles while the backup is not current or a restore is not complete.
const BACKUP_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Why a cluster could not be observed, or its status could not be written.
#[derive(Debug, Error)]
pub(crate) enum ClusterError {
    #[error("cannot read the objects of the cluster: {0}")]
    List(#[from] Box<kube::Error>),
    #[error("the KafkaCluster has no valid UID")]
    InvalidUid,
    #[error(transparent)]
    Report(#[from] ReportError),
}

impl ClusterError {
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::List(_) | Self::InvalidUid => "ListFailed",
            Self::Report(_) => "ReportFailed",
        }
    }
}

/// The result of a reconcile, from which the status is built.
struct ReconcileOutcome {
    health: Health,
    requeue: Requeue,
    cluster_id: Option<String>,
    validated: Option<ValidatedCluster>,
    scaling: Option<ScalingPlan>,
    /// Brokers that are being removed. Valid only if `scaling` is set.
    leaving: Option<Leaving>,
    /// The changes that the operator will make next.
    plan: Option<Plan>,
    /// `None` if the certificates were not checked.
    certificates: Option<Vec<CertificateStatus>>,
}

impl ReconcileOutcome {
    fn new(health: Health, requeue: Requeue) -> Self {
        Self {
            health,
            requeue,
            cluster_id: None,
            validated: None,
            scaling: None,
            leaving: None,
            plan: None,
            certificates: None,
        }
    }
}

/// Reconciles the cluster `key` once.
pub(crate) async fn reconcile(operator: &Operator, key: &ClusterKey) -> Result<Requeue, ClusterError> {
    let Some(cluster) = operator.caches.clusters.get(&key.namespace, &key.name) else {
        forget(operator, key);
        return Ok(Requeue::Never);
    };
    let uid = require_uid(&cluster)?;
    // A deleted cluster needs no cleanup here. Kubernetes deletes the objects that the cluster owns, including the PVCs if
    // `deleteClaims` is set.
    if cluster.metadata.deletion_timestamp.is_some() {
        return Ok(Requeue::Never);
    }
    if let Some(problem) = operator.caches.cluster_problem(key) {
        report::health(operator, &*cluster, &Health::failing("WatchFailed", problem)).await?;
        return Ok(Requeue::Backoff);
    }
    if is_paused(&*cluster) {
        let mut status = cluster.status.clone().unwrap_or_default();
        status.conditions =
            conditions::paused(&status.conditions, cluster.metadata.generation, Timestamp::now());
        status.topic_deletions = topic::deletions(operator, key);
        report::status(operator, &*cluster, status, None).await?;
        return Ok(Requeue::Never);
    }
    let mut observed = observe::observe(&operator.caches, key, &cluster.spec);
    if observed.stateful_sets.is_empty() {
        observed.read_pvcs(&operator.client, key).await.map_err(Box::new)?;
    }
    observed.read_orphaned_pods(&operator.client, key).await.map_err(Box::new)?;
    observed.read_reports().await;
    if cluster.spec.object_storage.is_some() || observed.applied_storage.is_some() {
        observed.read_backups().await;
    }
    let layout = observed.layout(&cluster.spec.listeners);
    let has_mirror_files = crate::mirror::has_files(operator, key);
    let validated = validate::validate(&cluster, uid, &operator.options.broker_image, layout)
        .map(|it| validate::ValidatedCluster { has_mirror_files, ..it });
    let outcome =
        match validated.and_then(|it| validate::changes::check(&cluster, &it, &observed).map(|()| it)) {
            Err(error) => reconcile_invalid(operator, &error, &cluster, uid, &observed).await,
            Ok(validated) => {
                let target = Target::choose(&cluster, validated, &operator.options.broker_image, &observed);
                let may_have_unused = target.is_new || has_failed_write(&cluster);
                observed
                    .read_optional_kinds(&operator.client, &target.cluster, may_have_unused)
                    .await
                    .map_err(Box::new)?;
                observed.read_node_addresses(&operator.client, &target.cluster).await;
                reconcile::reconcile_valid(operator, &cluster, target, &observed).await
            }
        };
    let mut requeue = outcome.requeue;
    let health = outcome.health.clone();
    let offer = outcome.scaling.as_ref().and_then(status::offer);
    let status = build_status(operator, &cluster, &observed, outcome);
    if !status::object_storage::is_settled(&status.conditions) {
        requeue = requeue.within(BACKUP_POLL_INTERVAL);
    } else if status.object_storage.is_some() {
        requeue = requeue.within(operator.options.drift_interval);
    }
    report::status(operator, &*cluster, status, Some(&health)).await?;
    report::offer(operator, &cluster, offer).await;
    Ok(requeue)
}

/// Returns true if a write of the previous reconcile may have failed.
fn has_failed_write(cluster: &KafkaCluster) -> bool {
    let ready = cluster.status.as_ref().and_then(|status| conditions::find(&status.conditions, "Ready"));
    ready.is_none_or(|ready| {
        ready.observed_generation != cluster.metadata.generation
            || ["ApplyFailed", "DeleteFailed", "ObjectConflict"].contains(&ready.reason.as_str())
    })
}

/// Returns the UID of the cluster. Owner references and the Kafka cluster id are derived from it.
fn require_uid(cluster: &KafkaCluster) -> Result<&str, ClusterError> {
    cluster
        .metadata
        .uid
        .as_deref()
        .filter(|uid| uuid::Uuid::parse_str(uid).is_ok())
        .ok_or(ClusterError::InvalidUid)
}

/// Reports an invalid spec, and maintains the existing PVCs, disruption budgets and certificates.
async fn reconcile_invalid(
    operator: &Operator,
    error: &ValidationError,
    cluster: &KafkaCluster,
    uid: &str,
    observed: &ObservedCluster,
) -> ReconcileOutcome {
    let health = Health::rejected(error.reason(), error.to_string());
    let cluster_id = cluster.status.as_ref().and_then(|status| status.cluster_id.clone());
    let retained = pvcs::retain_on_deletion(&operator.client, cluster, observed).await;
    let budgets = update_budgets(operator, cluster, uid, observed).await;
    let (certificates, renewal) =
        certificates::reconcile::renew_existing(operator, cluster, uid, observed).await;
    let requeue =
        retained.and(budgets).and_then(|requeue| Ok(requeue.within(renewal?))).unwrap_or_else(|error| {
            let (name, namespace) = (cluster.name_any(), cluster.namespace());
            tracing::warn!(name, namespace, %error, "cannot maintain a cluster with an invalid spec");
            operator.metrics.record_failure("cluster", error.reason());
            Requeue::Backoff
        });
    ReconcileOutcome { cluster_id, certificates, ..ReconcileOutcome::new(health, requeue) }
}

/// Updates the disruption budgets from the state of the cluster, without using the spec. Node drains need current budgets even
/// while the spec is invalid.
async fn update_budgets(
    operator: &Operator,
    cluster: &KafkaCluster,
    uid: &str,
    observed: &ObservedCluster,
) -> Result<Requeue, ApplyError> {
    if observed.nodes() <= 1 {
        return Ok(Requeue::Never);
    }
    let key = cluster.key();
    let pods = roll::pods(observed).unwrap_or_default();
    let view = reconcile::describe(operator, &key, observed.replicas(Role::Broker), &pods)
        .await
        .and_then(Result::ok);
    let budget = roll::budget(view.as_ref(), &pods, &Roll::Settled, false);
    for role in observed.stateful_sets.keys() {
        let manifest = resources::disruption_budget(&key, uid, *role, budget);
        apply_one(operator, &key, observed, &manifest).await?;
    }
    let is_settled = view.is_some_and(|view| view.can_stop_any_node());
    Ok(Requeue::After(if is_settled { operator.options.drift_interval } else { REQUEUE_DELAY }))
}

fn build_status(
    operator: &Operator,
    cluster: &KafkaCluster,
    observed: &ObservedCluster,
    outcome: ReconcileOutcome,
) -> ClusterStatus {
    let before = cluster.status.clone().unwrap_or_default();
    let generation = cluster.metadata.generation;
    let now = Timestamp::now();
    let count = status::count(observed);
    let key = cluster.key();
    let selector: Vec<_> =
        key.selector(Role::Broker).into_iter().map(|(label, value)| format!("{label}={value}")).collect();
    let mut conditions = outcome.health.conditions(&before.conditions, generation, now);
    match &outcome.scaling {
        Some(scaling) => conditions.push(status::balanced(scaling, &before.conditions, generation, now)),
        None => conditions.extend(conditions::find(&before.conditions, status::BALANCED).cloned()),
    }
    let (object_storage, backup_conditions) =
        status::object_storage::assess(cluster, observed.applied_storage.as_ref(), &observed.backups, now);
    conditions.extend(backup_conditions);
    let features = observed.features().cloned().unwrap_or(before.features);
    let release =
        features.get(METADATA_VERSION).and_then(|level| releases::name(i16::try_from(*level).ok()?));
    ClusterStatus {
        versions: Vec::from_iter(BTreeSet::from_iter(observed.reports.values().map(|it| it.version.clone()))),
        metadata_version: release.map(str::to_owned),
        features,
        object_storage,
        observed_generation: generation,
        conditions,
        cluster_id: outcome.cluster_id,
        listeners: outcome.validated.as_ref().map_or(before.listeners, |cluster| {
            resources::bootstrap_servers(cluster, &Addresses::new(cluster, observed))
        }),
        label_selector: Some(selector.join(",")),
        leaving: if outcome.scaling.is_some() { outcome.leaving } else { before.leaving },
        plan: outcome.plan,
        topic_deletions: topic::deletions(operator, &key),
        certificates: outcome.certificates.unwrap_or(before.certificates),
        undersized_volumes: status::volumes::undersized(&cluster.spec, observed),
        brokers: count.existing,
        ready_brokers: count.ready,
    }
}

async fn apply_one(
    operator: &Operator,
    key: &ClusterKey,
    observed: &ObservedCluster,
    manifest: &Manifest,
) -> Result<bool, ApplyError> {
    let cached = observed.objects.get(&(manifest.kind, manifest.name.clone()));
    apply::apply(&operator.client, key, manifest, cached, &operator.apply_tracker).await
}

fn forget(operator: &Operator, key: &ClusterKey) {
    operator.sessions.close(key);
    operator.apply_tracker.remove_cluster(key);
}

#[cfg(test)]
mod tests {
    use super::{KafkaCluster, require_uid};

    #[test]
    fn cluster_without_a_valid_uid_is_rejected() {
        let mut cluster = KafkaCluster::new("demo", Default::default());
        let (valid, rejected) = ("12345678-9abc-def0-1234-56789abcdef0", Err("ListFailed"));
        for (uid, expected) in
            [(None, rejected), (Some(""), rejected), (Some("uid"), rejected), (Some(valid), Ok(valid))]
        {
            cluster.metadata.uid = uid.map(str::to_owned);
            assert_eq!(require_uid(&cluster).map_err(|error| error.reason()), expected, "{uid:?}");
        }
    }
}
