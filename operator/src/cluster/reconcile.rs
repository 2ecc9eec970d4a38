//! Reconciles a cluster with a valid spec: observes Kafka, plans the changes, applies them, and assesses the result.
//!
//! The order of the writes in [`Reconciler::apply`] matters. It first applies the Kubernetes objects, then evicts pods, and then
//! sends requests to Kafka.

use std::time::Instant;

use k8s_openapi::jiff::Timestamp;
use milena_client::ClientError;
use thiserror::Error;

use super::apply::{ApplyError, addresses, admin, evict, prune, pvcs, volumes, zone};
use super::certificates::reconcile::{CertificatesOutcome, reconcile_certificates};
use super::observe::ObservedCluster;
use super::observe::kafka::{self, ClusterView};
use super::observe::{log_dirs, pod_events, service_probe};
use super::plan::external_access::Addresses;
use super::plan::nodes::{self, CurrentNodes};
use super::plan::roll::{self, PodView, Roll};
use super::plan::scale_up::{self, ScalingPlan};
use super::plan::volume_migration::{self, VolumeMigration};
use super::plan::{approval, tls_migration};
use super::resources::{self, BuildContext, Kind};
use super::status::scale_down;
use super::status::{self, StatusInputs};
use super::validate::ValidatedCluster;
use super::{REQUEUE_DELAY, REQUEUE_DELAY_FACTOR, REQUEUE_DELAY_MIN, ReconcileOutcome, apply_one};
use crate::conditions::{self, Health};
use crate::crd::KafkaCluster;
use crate::names::{ClusterKey, Role};
use crate::operator::Operator;
use crate::queue::Requeue;

/// The inputs of one reconcile.
struct Reconciler<'a> {
    operator: &'a Operator,
    resource: &'a KafkaCluster,
    cluster: &'a ValidatedCluster,
    observed: &'a ObservedCluster,
    cluster_id: &'a str,
    pods: Vec<PodView>,
    /// A waiting state, which is set while the StatefulSet controller has not observed the last change. If set, it replaces the
    /// planned rolling restart.
    applying: Option<Roll>,
    current: CurrentNodes,
    /// True if the cluster has one node. The operator restarts that node without checking its state in Kafka.
    is_single: bool,
    /// The state that Kafka reported. `None` for a single node, or if no broker is ready.
    response: Option<Result<ClusterView, ClientError>>,
    /// The message about a plan that is waiting for approval. Repairs do not need that approval.
    pending_approval: Option<String>,
}

/// The changes that one reconcile plans.
struct Changes {
    /// The spec to apply now. During scaling or a TLS migration, its node counts and TLS stage differ from the user's spec.
    running: ValidatedCluster,
    addresses: Addresses,
    roll: Roll,
    scaling: Option<ScalingPlan>,
    migration: VolumeMigration,
}

/// The result of applying the [`Changes`].
struct Applied {
    roll: Roll,
    requeue: Requeue,
    scaling: Option<ScalingPlan>,
    migration: VolumeMigration,
    /// Kafka's error for the scaling step.
    step_error: Option<String>,
    /// True if adding a voter failed. This failure is expected shortly after the new node has started.
    failed_to_add_voter: bool,
    /// Services that have no external address yet.
    without_address: Vec<String>,
    certificates: CertificatesOutcome,
}

/// Why a reconcile stopped before it had applied all changes.
#[derive(Debug, Error)]
enum Interruption {
    #[error("recreating the StatefulSet; its pods keep running")]
    Recreating,
    #[error(transparent)]
    Apply(#[from] ApplyError),
    #[error(transparent)]
    Eviction(#[from] evict::EvictionError),
}

impl Interruption {
    /// Logs and counts a failure, and returns the outcome to report.
    fn into_outcome(self, operator: &Operator, key: &ClusterKey) -> ReconcileOutcome {
        let message = self.to_string();
        let (reason, requeue) = match self {
            Self::Recreating => {
                return ReconcileOutcome::new(
                    Health::progressing("Applying", message),
                    Requeue::After(REQUEUE_DELAY),
                );
            }
            Self::Apply(error) if error.is_namespace_terminating() => (error.reason(), Requeue::Never),
            Self::Apply(error) => (error.reason(), Requeue::Backoff),
            Self::Eviction(_) => ("EvictionFailed", Requeue::Backoff),
        };
        tracing::warn!(cluster = %key, reason, message, "reconcile failed");
        operator.metrics.record_failure("cluster", reason);
        ReconcileOutcome::new(Health::failing(reason, message), requeue)
    }
}

pub(super) async fn reconcile_valid(
    operator: &Operator,
    resource: &KafkaCluster,
    cluster: ValidatedCluster,
    observed: &ObservedCluster,
) -> ReconcileOutcome {
    let started_at = Instant::now();
    let expansion_error = pvcs::ensure(&operator.client, &cluster, observed).await;
    if operator.copies_zones {
        zone::copy(&operator.client, &cluster.key, observed).await;
    }
    let cluster_id = observed.cluster_id(resource, &cluster.uid);
    let reconciler = Reconciler::observe(operator, resource, &cluster, &cluster_id, observed).await;
    let outcome = match reconciler.apply(reconciler.plan()).await {
        Ok(applied) => reconciler.assess(applied, expansion_error, started_at).await,
        Err(interruption) => interruption.into_outcome(operator, &cluster.key),
    };
    ReconcileOutcome { cluster_id: Some(cluster_id), validated: Some(cluster), ..outcome }
}

/// Reads the state of a cluster from Kafka. Returns `None` if no broker is ready.
pub(super) async fn describe(
    operator: &Operator,
    key: &ClusterKey,
    brokers: i32,
    pods: &[PodView],
) -> Option<Result<ClusterView, ClientError>> {
    if !pods.iter().any(|pod| pod.ready && pod.role == Role::Broker) {
        return None;
    }
    let admin = operator.admin(key, brokers);
    let mut view = kafka::observe(&admin).await;
    // The connected broker may just have stopped. Retry once, because the next connection goes to another broker.
    if matches!(view, Err(ClientError::Closed { .. })) {
        view = kafka::observe(&admin).await;
    }
    if let Err(error) = &view {
        tracing::warn!(cluster = %key, %error, "cannot describe the cluster");
        admin.move_on().await;
    }
    Some(view)
}

impl<'a> Reconciler<'a> {
    /// Adds the state of the pods and of Kafka to the observed objects.
    async fn observe(
        operator: &'a Operator,
        resource: &'a KafkaCluster,
        cluster: &'a ValidatedCluster,
        cluster_id: &'a str,
        observed: &'a ObservedCluster,
    ) -> Self {
        let (pods, applying) = match roll::pods(observed) {
            Ok(pods) => (pods, None),
            Err(applying) => (Vec::new(), Some(applying)),
        };
        let current = observed.present(&cluster.key, resource.status.as_ref());
        // A cluster that still has volumes of removed nodes does not count as a single node, because those volumes may need to be
        // cleaned up.
        let is_single = cluster.is_single() && observed.nodes() <= 1 && current.volumes <= 1;
        let brokers = cluster.brokers.max(current.pods);
        let mut response =
            if is_single { None } else { describe(operator, &cluster.key, brokers, &pods).await };
        // Skip the log directories if `--broker-address-override` is set, because the operator then cannot reach a specific
        // broker.
        if let Some(Ok(view)) = &mut response
            && !operator.sessions.is_overridden()
            && (current.pods > cluster.brokers || current.leaving_from.is_some())
        {
            log_dirs::observe(&operator.admin(&cluster.key, brokers), view).await;
        }
        let pending_approval = approval::pending_approval(cluster, resource, observed);
        Self {
            operator,
            resource,
            cluster,
            observed,
            cluster_id,
            pods,
            applying,
            current,
            is_single,
            response,
            pending_approval,
        }
    }

    fn view(&self) -> Option<&ClusterView> {
        self.response.as_ref().and_then(|view| view.as_ref().ok())
    }

    /// Decides which nodes run, which pods restart next, and the next steps of scaling and volume migration.
    fn plan(&self) -> Changes {
        let (cluster, observed, view) = (self.cluster, self.observed, self.view());
        let scaling = view.map(|view| scale_up::plan(cluster, view, &self.pods, self.current));
        let blocker = scaling.as_ref().and_then(ScalingPlan::blocks_roll);
        let roll = self
            .applying
            .clone()
            .unwrap_or_else(|| roll::next_pods(view, &self.pods, self.is_single, blocker));
        let roll = approval::postpone_roll(roll, &self.pods, self.pending_approval.as_deref());
        let roll = volume_migration::postpone_roll(roll, observed, view);
        // While approval is pending, pass no view. `nodes::running` then keeps all existing nodes and their roles.
        let running = nodes::running(cluster, self.current, view.filter(|_| self.pending_approval.is_none()));
        let pods = Some(&*self.pods).filter(|_| self.applying.is_none());
        let encryption = tls_migration::desired_stage(cluster.encryption, observed, pods);
        let running = ValidatedCluster { encryption, ..running };
        let addresses = Addresses::new(&running, observed);
        Changes {
            running,
            addresses,
            roll,
            scaling,
            migration: volume_migration::plan(cluster, observed, view),
        }
    }

    /// Applies the objects, evicts the next pods, and executes the next step of scaling or volume migration.
    async fn apply(&self, changes: Changes) -> Result<Applied, Interruption> {
        let (operator, cluster, observed) = (self.operator, self.cluster, self.observed);
        if volumes::recreate_stateful_sets(&operator.client, cluster, observed).await {
            return Err(Interruption::Recreating);
        }
        let (running, addresses) = (&changes.running, &changes.addresses);
        let certificates = reconcile_certificates(operator, running, observed, addresses).await;
        // After a change to a StatefulSet the caches are out of date, so the steps below wait for the next reconcile.
        let changed = self.apply_objects(&changes, certificates.missing.is_none()).await?;
        addresses::refresh_pods(&operator.client, running, observed, addresses).await;
        let without_address = addresses.missing(running);
        let Changes { roll, scaling, migration, .. } = changes;
        let scaling = scaling.filter(|_| !changed);
        if let Some(view) = self.view().filter(|_| !changed) {
            pvcs::delete_unused(&operator.client, cluster, observed, view).await;
        }
        // Evict before executing the scaling step. That step can be slow, and an eviction after it could be based on outdated
        // state.
        let (roll, requeue) = evict::continue_roll(operator, &cluster.key, observed, roll, changed).await?;
        let step = scaling
            .as_ref()
            .and_then(|scaling| scaling.step_during(&roll))
            .filter(|step| self.is_approved(step));
        let admin = operator.admin(&cluster.key, cluster.brokers.max(self.current.pods));
        let step_error = admin::execute(&admin, cluster, self.cluster_id, step).await;
        let failed_to_add_voter = step_error.is_some() && matches!(step, Some(scale_up::Step::AddVoter(_)));
        let is_settled =
            !changed && roll == Roll::Settled && scaling.as_ref().is_some_and(ScalingPlan::is_done);
        if let VolumeMigration::Next { role, id, .. } = migration
            && is_settled
            && self.pending_approval.is_none()
        {
            volumes::replace_pvcs(&operator.client, cluster, observed, (role, id)).await;
        }
        Ok(Applied {
            roll,
            requeue,
            scaling,
            migration,
            step_error,
            failed_to_add_voter,
            without_address,
            certificates,
        })
    }

    /// Returns true if `step` may run: either no approval is pending, or the step is a repair, which needs no approval.
    fn is_approved(&self, step: &scale_up::Step) -> bool {
        self.pending_approval.is_none()
            || self.view().is_some_and(|view| approval::is_repair(step, self.cluster, view))
    }

    /// Applies every object that differs from its manifest. Returns true if a StatefulSet changed. `can_start` is false if new
    /// pods would fail to start because a certificate is missing. ConfigMaps and StatefulSets are then skipped.
    async fn apply_objects(&self, changes: &Changes, can_start: bool) -> Result<bool, ApplyError> {
        let (operator, observed, view) = (self.operator, self.observed, self.view());
        let context = BuildContext {
            cluster_id: self.cluster_id,
            first_voters: &observed.first_voters(self.cluster, view),
            templates: &observed.templates(self.cluster),
            addresses: &changes.addresses,
            budget: roll::budget(view, &self.pods, &changes.roll, self.is_single),
            console_broker: observed.first_ready_broker().unwrap_or(0),
            operator_namespace: &operator.options.namespace,
        };
        let mut changed = false;
        let manifests = resources::build(&changes.running, context);
        let affects_pods = |kind| matches!(kind, Kind::ConfigMap | Kind::StatefulSet);
        for manifest in manifests.iter().filter(|manifest| can_start || !affects_pods(manifest.kind)) {
            let written = apply_one(operator, &changes.running.key, observed, manifest).await?;
            changed |= written && manifest.kind == Kind::StatefulSet;
        }
        prune::remove(operator, &changes.running, observed, &manifests).await;
        Ok(changed)
    }

    /// Determines the health of the cluster and the time of the next reconcile.
    async fn assess(
        &self,
        applied: Applied,
        expansion_error: Option<String>,
        started_at: Instant,
    ) -> ReconcileOutcome {
        let (operator, cluster, observed, view) = (self.operator, self.cluster, self.observed, self.view());
        let progress =
            approval::Progress { view, scaling: applied.scaling.as_ref(), migration: &applied.migration };
        let plan = approval::plan(cluster, observed, &self.pods, self.current, progress);
        let inputs = StatusInputs {
            roll: &applied.roll,
            view: self.response.as_ref(),
            scaling: applied.scaling.as_ref(),
            failure: applied.step_error,
            pod_creation_error: pod_events::reason(&operator.client, &cluster.key, observed).await,
            migration: applied.migration,
            expansion_error,
            without_address: applied.without_address,
            certificates: &applied.certificates,
            pending_approval: self.pending_approval.as_deref().filter(|_| plan.is_some()),
        };
        let health = status::assess(cluster, observed, &inputs);
        let health =
            if was_ready(self.resource) { health } else { service_probe::confirm(health, cluster).await };
        let before = self.resource.status.as_ref().and_then(|status| status.leaving.as_ref());
        let leaving = applied.scaling.as_ref().and(view);
        let leaving = leaving
            .and_then(|view| scale_down::status(cluster, view, self.current, before, Timestamp::now()));
        let is_settled = health.is_ready() && applied.scaling.as_ref().is_none_or(ScalingPlan::is_done);
        let is_settled = is_settled || inputs.pending_approval.is_some();
        let soon = (started_at.elapsed() * REQUEUE_DELAY_FACTOR).clamp(REQUEUE_DELAY_MIN, REQUEUE_DELAY);
        let requeue = match applied.requeue {
            Requeue::Never if service_probe::is_waiting_for_services(&health) => Requeue::After(soon),
            Requeue::Never if pod_events::has_missing_pods(observed) => Requeue::After(REQUEUE_DELAY),
            Requeue::Never if self.is_single => Requeue::Never,
            Requeue::Never if applied.failed_to_add_voter => Requeue::After(REQUEUE_DELAY),
            Requeue::Never if inputs.failure.is_some() => Requeue::Backoff,
            Requeue::Never if matches!(health, Health::Rejected { .. }) => {
                Requeue::After(operator.options.drift_interval)
            }
            Requeue::Never => Requeue::After(if is_settled { operator.options.drift_interval } else { soon }),
            requeue => requeue,
        };
        let requeue = match applied.certificates.requeue_after {
            _ if applied.certificates.failure.is_some() => Requeue::Backoff,
            Some(delay) => requeue.within(delay),
            None => requeue,
        };
        let certificates = applied.certificates.status;
        ReconcileOutcome {
            scaling: applied.scaling,
            leaving,
            plan,
            certificates,
            ..ReconcileOutcome::new(health, requeue)
        }
    }
}

fn was_ready(cluster: &KafkaCluster) -> bool {
    let conditions = cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
    conditions::find(conditions, "Ready").is_some_and(|ready| ready.status == "True")
}
