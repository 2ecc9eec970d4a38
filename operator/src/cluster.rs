//! One cluster: observe -> validate -> roll -> build -> apply -> evict and grow -> status.
//!
//! Only `observe`, `apply`, `claims`, `evict`, `view::look` and what is in this file touch a client or a cache; everything
//! decided is decided in pure functions. All progress is read back, so an operator that is killed at any point resumes at the
//! next pass.

pub(crate) mod apply;
pub(crate) mod certificates;
pub(crate) mod observe;
pub(crate) mod plan;
mod reconcile;
pub(crate) mod resources;
mod status;
pub(crate) mod validate;

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use thiserror::Error;

use self::apply::ApplyError;
use self::apply::pvcs;
use self::observe::ObservedCluster;
use self::plan::external_access::Addresses;
use self::plan::roll;
use self::plan::roll::Roll;
pub(crate) use self::plan::roll::is_ready;
use self::plan::scale_up::Growth;
use self::resources::Manifest;
use self::validate::{Refusal, ValidatedCluster};
use crate::conditions::{self, Outlook};
use crate::crd::{CertificateStatus, ClusterStatus, KafkaCluster, Leaving, Plan};
use crate::names::{ClusterKey, Role};
use crate::operator::{Operator, is_paused};
use crate::queue::Again;
use crate::report::{self, ReportError};

/// How soon a cluster of several nodes is looked at again while it is not as it should be.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// How soon it is looked at again at the earliest, and for how much of the time at most.
const LOOK_AGAIN_MIN: Duration = Duration::from_millis(200);
const LOOKS_SHARE_MAX: u32 = 10;

/// Why a pass over a cluster found nothing, or could not be reported. The variant's name is the metric's label.
#[derive(Debug, Error)]
pub(crate) enum ClusterError {
    #[error("read what there is of the cluster: {0}")]
    List(#[from] Box<kube::Error>),
    #[error(transparent)]
    Report(#[from] ReportError),
}

impl ClusterError {
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::List(_) => "ListFailed",
            Self::Report(_) => "ReportFailed",
        }
    }
}

/// What a pass learned, to be reported.
struct Finding {
    outlook: Outlook,
    again: Again,
    cluster_id: Option<String>,
    validated: Option<ValidatedCluster>,
    growth: Option<Growth>,
    /// Brokers that leave; what is said with `growth`.
    leaving: Option<Leaving>,
    /// What is about to happen; what is said with `growth`.
    plan: Option<Plan>,
    /// Absent where nobody has looked at them.
    certificates: Option<Vec<CertificateStatus>>,
}

impl Finding {
    fn new(outlook: Outlook, again: Again) -> Self {
        Self {
            outlook,
            again,
            cluster_id: None,
            validated: None,
            growth: None,
            leaving: None,
            plan: None,
            certificates: None,
        }
    }
}

/// One pass over the cluster `key`.
pub(crate) async fn reconcile(operator: &Operator, key: &ClusterKey) -> Result<Again, ClusterError> {
    let Some(cluster) = operator.caches.clusters.get(&key.namespace, &key.name) else {
        forget(operator, key);
        return Ok(Again::Never);
    };
    // What the cluster owns is deleted by Kubernetes, volumes included where the spec says so.
    if cluster.metadata.deletion_timestamp.is_some() {
        return Ok(Again::Never);
    }
    if is_paused(&*cluster) {
        let mut status = cluster.status.clone().unwrap_or_default();
        status.conditions =
            conditions::paused(&status.conditions, cluster.metadata.generation, Timestamp::now());
        report::status(operator, &*cluster, status, None).await?;
        return Ok(Again::Never);
    }
    let mut observed = observe::observe(&operator.caches, key, &cluster.spec);
    if observed.stateful_sets.is_empty() {
        observed.read_claims(&operator.client, key).await.map_err(Box::new)?;
    }
    observed.read_requests(&operator.client, key, &cluster).await.map_err(Box::new)?;
    let layout = observed.layout(&cluster.spec.listeners);
    let validated = validate::validate(&cluster, &operator.options.broker_image, layout);
    let finding = match validated.and_then(|validated| may_take_up(validated, &observed)) {
        Err(refusal) => refused(operator, &refusal, &cluster, &observed).await,
        Ok(validated) => reconcile::realise(operator, &cluster, validated, &observed).await,
    };
    let again = finding.again;
    let outlook = finding.outlook.clone();
    let offer = finding.growth.as_ref().and_then(status::offer);
    let status = status_of(&cluster, &observed, finding);
    report::status(operator, &*cluster, status, Some(&outlook)).await?;
    report::offer(operator, &cluster, offer).await;
    Ok(again)
}

/// The gate before volumes that an earlier cluster of this name left.
fn may_take_up(cluster: ValidatedCluster, observed: &ObservedCluster) -> Result<ValidatedCluster, Refusal> {
    if observed.nodes() == 0 {
        validate::may_take_up(&cluster, |role| observed.volumes(role))?;
    }
    Ok(cluster)
}

/// Says what is wrong with the spec, and looks after what there is already.
async fn refused(
    operator: &Operator,
    refusal: &Refusal,
    cluster: &KafkaCluster,
    observed: &ObservedCluster,
) -> Finding {
    let outlook = Outlook::refused(refusal.reason(), refusal.to_string());
    let cluster_id = cluster.status.as_ref().and_then(|status| status.cluster_id.clone());
    let kept = pvcs::keep(&operator.client, cluster, observed).await;
    let budgets = keep_budgets(operator, cluster, observed).await;
    let certified = certificates::reconcile::keep(operator, cluster, observed).await;
    let again = kept.and(budgets).and_then(|again| Ok(again.within(certified?))).unwrap_or_else(|error| {
        let (name, namespace) = (cluster.name_any(), cluster.namespace());
        tracing::warn!(name, namespace, %error, "what a refused spec leaves to do was not done");
        operator.metrics.failed("cluster", error.reason());
        Again::Backoff
    });
    Finding { cluster_id, ..Finding::new(outlook, again) }
}

/// Keeps the disruption budgets what the cluster says, without a word from the spec: node drains go by them.
async fn keep_budgets(
    operator: &Operator,
    cluster: &KafkaCluster,
    observed: &ObservedCluster,
) -> Result<Again, ApplyError> {
    if observed.nodes() <= 1 {
        return Ok(Again::Never);
    }
    let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
    let pods = roll::pods(observed).unwrap_or_default();
    let view =
        reconcile::ask(operator, &key, observed.replicas(Role::Broker), &pods).await.and_then(Result::ok);
    let budget = roll::budget(view.as_ref(), &pods, &Roll::Settled, false);
    let uid = cluster.uid().unwrap_or_default();
    for role in observed.stateful_sets.keys() {
        let manifest = resources::disruption_budget((&key, &uid), *role, budget);
        apply_one(operator, &key, observed, &manifest).await?;
    }
    let is_calm = view.is_some_and(|view| view.spares_any());
    Ok(Again::After(if is_calm { operator.options.drift_interval } else { LOOK_AGAIN }))
}

fn status_of(cluster: &KafkaCluster, observed: &ObservedCluster, finding: Finding) -> ClusterStatus {
    let before = cluster.status.clone().unwrap_or_default();
    let generation = cluster.metadata.generation;
    let now = Timestamp::now();
    let count = status::count(observed);
    let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
    let selector: Vec<_> =
        key.selector(Role::Broker).into_iter().map(|(label, value)| format!("{label}={value}")).collect();
    let mut conditions = finding.outlook.conditions(&before.conditions, generation, now);
    match &finding.growth {
        Some(growth) => conditions.push(status::balanced(growth, &before.conditions, generation, now)),
        None => conditions.extend(conditions::find(&before.conditions, status::BALANCED).cloned()),
    }
    ClusterStatus {
        observed_generation: generation,
        conditions,
        cluster_id: finding.cluster_id,
        listeners: finding.validated.as_ref().map_or(before.listeners, |cluster| {
            resources::bootstrap_servers(cluster, &Addresses::of(cluster, observed))
        }),
        label_selector: Some(selector.join(",")),
        leaving: if finding.growth.is_some() { finding.leaving } else { before.leaving },
        plan: finding.plan,
        certificates: finding.certificates.unwrap_or(before.certificates),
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
    apply::apply(&operator.client, key, manifest, cached, &operator.normalised).await
}

fn forget(operator: &Operator, key: &ClusterKey) {
    operator.sessions.close(key);
    operator.normalised.forget(key);
}
