//! Reconciles a cluster with a valid spec: observes Kafka, plans the changes, applies them, and assesses the result.
//!
//! The order of the writes in [`Reconciler::apply`] matters. It first applies the Kubernetes objects, then evicts pods, and then
//! sends requests to Kafka.

mod assess;

use std::collections::BTreeMap;
use std::time::Instant;

use k8s_openapi::jiff::Timestamp;
use milena_client::ClientError;
use serde_json::{Value, json};
use thiserror::Error;

use super::apply::manifests::{self, AppliedObjects, PodChange};
use super::apply::{ApplyError, Objects, addresses, admin, evict, pvcs, volumes, zone};
use super::certificates::reconcile::{CertificatesOutcome, reconcile_certificates};
use super::observe::ObservedCluster;
use super::observe::kafka::{self, ClusterView};
use super::observe::{log_dirs, object_storage};
use super::plan::external_access::Addresses;
use super::plan::features::{self, FeaturePlan};
use super::plan::nodes::{self, CurrentNodes};
use super::plan::pvcs::{self as pvc_plan, PvcPlan};
use super::plan::roll::{self, PodView, Roll};
use super::plan::routing::Routing;
use super::plan::scale_up::{self, ScalingPlan};
use super::plan::served::{SERVED_ANNOTATION, ServedRecord};
use super::plan::target::{SPEC_ANNOTATION, Target};
use super::plan::volume_loss::{self, LOSS_ANNOTATION, VOLUMES_ANNOTATION, VolumeRecord};
use super::plan::volume_migration::{self, VolumeMigration};
use super::plan::{approval, bucket, tls_migration};
use super::resources::{self, BuildContext, Kind};
use super::validate::ValidatedCluster;
use super::{REQUEUE_DELAY, ReconcileOutcome, apply_one};
use crate::conditions::Health;
use crate::crd::KafkaCluster;
use crate::names::{ClusterKey, Role};
use crate::operator::Operator;
use crate::queue::Requeue;

/// Pod annotation with a hash of the bucket's credentials. A container reads its variables only when it starts.
const CREDENTIALS_ANNOTATION: &str = "kafka.milena.dev/credentials";

/// The inputs of one reconcile.
struct Reconciler<'a> {
    operator: &'a Operator,
    resource: &'a KafkaCluster,
    target: &'a Target,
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
    is_stopped: bool,
    /// The state that Kafka reported. `None` for a single node, a stopped cluster, or if no broker is ready.
    response: Option<Result<ClusterView, ClientError>>,
    /// Number of pods that restart in the next maintenance window. They do not count as outdated until then.
    deferred_restarts: usize,
    /// The hash of the bucket's credentials, or the reason why they cannot be used.
    credentials: Result<Option<String>, object_storage::CredentialsError>,
}

/// The changes that one reconcile plans.
struct Changes {
    /// The spec to apply now. During scaling or a TLS migration, its node counts and TLS stage differ from the user's spec.
    running: ValidatedCluster,
    addresses: Addresses,
    first_voters: Vec<i32>,
    volumes: VolumeRecord,
    roll: Roll,
    scaling: Option<ScalingPlan>,
    migration: VolumeMigration,
    pvcs: PvcPlan,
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
    /// Describes the external Services that clients cannot reach yet.
    pending_addresses: Vec<String>,
    pvcs: PvcPlan,
    /// The reason why a volume cannot be expanded.
    expansion_error: Option<String>,
    /// The writes that failed. The changes that do not depend on them were still applied.
    failures: Vec<ApplyError>,
    certificates: CertificatesOutcome,
}

/// Why a reconcile stopped before it had applied all changes.
#[derive(Debug, Error)]
enum Interruption {
    #[error("recreating the StatefulSet; its pods keep running")]
    Recreating,
    #[error(transparent)]
    Eviction(#[from] evict::EvictionError),
}

impl Interruption {
    /// Logs and counts a failure, and returns the outcome to report.
    fn into_outcome(self, operator: &Operator, key: &ClusterKey) -> ReconcileOutcome {
        let message = self.to_string();
        if matches!(self, Self::Recreating) {
            return ReconcileOutcome::new(
                Health::progressing("Applying", message),
                Requeue::After(REQUEUE_DELAY),
            );
        }
        let reason = "EvictionFailed";
        tracing::warn!(cluster = %key, reason, message, "reconcile failed");
        operator.metrics.record_failure("cluster", reason);
        ReconcileOutcome::new(Health::failing(reason, message), Requeue::Backoff)
    }
}

pub(super) async fn reconcile_valid(
    operator: &Operator,
    resource: &KafkaCluster,
    target: Target,
    observed: &ObservedCluster,
) -> ReconcileOutcome {
    let started_at = Instant::now();
    let cluster = &target.cluster;
    if operator.copies_zones {
        zone::copy(&operator.client, &cluster.key, observed).await;
    }
    let cluster_id = observed.cluster_id(resource, &cluster.uid);
    let reconciler = Reconciler::observe(operator, resource, &target, &cluster_id, observed).await;
    let outcome = match reconciler.apply(reconciler.plan()).await {
        Ok(applied) => reconciler.assess(applied, started_at).await,
        Err(interruption) => interruption.into_outcome(operator, &cluster.key),
    };
    ReconcileOutcome {
        cluster_id: Some(cluster_id),
        validated: Some(target.cluster).filter(|_| !target.is_frozen),
        ..outcome
    }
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
        target: &'a Target,
        cluster_id: &'a str,
        observed: &'a ObservedCluster,
    ) -> Self {
        let cluster = &target.cluster;
        let (mut pods, applying) = match roll::pods(observed) {
            Ok(pods) => (pods, None),
            Err(applying) => (Vec::new(), Some(applying)),
        };
        let served = ServedRecord::observe(&cluster.key, observed);
        for pod in &mut pods {
            pod.outdated |= served.other_configs(&observed.pods[&(pod.role, pod.id.0)]).is_some();
        }
        // A restore may need a restart, for new credentials or initial voters.
        let may_restore = cluster.object_storage.is_some() && pods.iter().all(|pod| !pod.ready);
        // A changed listener is unavailable until the pods restart, so that restart is never deferred.
        let deferred_restarts =
            if !may_restore && served.is_settled() && target.defers_restarts(Timestamp::now()) {
                roll::defer(&mut pods, observed)
            } else {
                0
            };
        let current = observed.present(&cluster.key, resource.status.as_ref());
        // A cluster that still has volumes of removed nodes does not count as a single node, because those volumes may need to be
        // cleaned up.
        let is_single = cluster.is_single() && observed.nodes() <= 1 && current.volumes <= 1;
        let brokers = cluster.brokers.max(current.pods);
        let is_stopped = nodes::running(cluster, current, None).is_stopped;
        let mut response = if is_single || is_stopped {
            None
        } else {
            describe(operator, &cluster.key, brokers, &pods).await
        };
        // Skip the log directories if `--broker-address-override` is set, because the operator then cannot reach a specific
        // broker.
        if let Some(Ok(view)) = &mut response
            && !operator.sessions.is_overridden()
            && (current.pods > cluster.brokers.min(target.desired().brokers)
                || current.leaving_from.is_some())
        {
            log_dirs::observe(&operator.admin(&cluster.key, brokers), view).await;
        }
        let credentials = object_storage::credentials_hash(&operator.client, cluster).await;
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
            is_stopped,
            response,
            target,
            deferred_restarts,
            credentials,
        }
    }

    fn pending_approval(&self) -> Option<&str> {
        self.target.pending_approval.as_deref()
    }

    fn objects(&self) -> Objects<'a> {
        Objects { client: &self.operator.client, namespace: &self.cluster.key.namespace }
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
        // A newer edit does not stop an approved change of listeners, because clients cannot use them until it is complete.
        let must_finish = || {
            !ServedRecord::observe(&cluster.key, observed).is_settled()
                && approval::pending_approval(cluster, self.resource).is_none()
        };
        let roll =
            approval::postpone_roll(roll, &self.pods, self.pending_approval().filter(|_| !must_finish()));
        let roll = volume_migration::postpone_roll(roll, observed, view);
        let roll = bucket::postpone_roll(roll, cluster, observed, &self.pods);
        // While approval is pending, pass no view. `nodes::running` then keeps all existing nodes and their roles.
        let running =
            nodes::running(cluster, self.current, view.filter(|_| self.pending_approval().is_none()));
        let pods = Some(&*self.pods).filter(|_| self.applying.is_none());
        let encryption = tls_migration::desired_stage(cluster.encryption, observed, pods);
        let mut running = ValidatedCluster { encryption, ..running };
        if bucket::ignored_restore(cluster, observed).is_some() {
            running.config.retain(|key, _| !bucket::RESTORE_KEYS.contains(&key.as_str()));
        }
        let pvcs = pvc_plan::plan(cluster, observed, view);
        // New nodes wait for the new PVC template.
        for role in &pvcs.recreate {
            let count = match role {
                Role::Broker => &mut running.brokers,
                Role::Controller => &mut running.controller_nodes.dedicated,
            };
            *count = observed.replicas(*role).max(1).min(*count);
        }
        let mut first_voters = observed.first_voters(cluster, view);
        let volumes = volume_loss::plan(cluster, observed, &mut first_voters);
        for (name, value) in [
            (CREDENTIALS_ANNOTATION, self.credentials.clone().unwrap_or_default()),
            (LOSS_ANNOTATION, volumes.lost.map(|second| second.to_string())),
        ] {
            running.template.annotations.extend(value.map(|value| (name.to_owned(), value)));
        }
        let addresses = Addresses::new(&running, observed);
        Changes {
            running,
            addresses,
            first_voters,
            volumes,
            roll,
            scaling,
            migration: volume_migration::plan(cluster, observed, view),
            pvcs,
        }
    }

    /// Applies the objects, evicts the next pods, and executes the next step of scaling or volume migration.
    async fn apply(&self, changes: Changes) -> Result<Applied, Interruption> {
        let (operator, cluster, observed) = (self.operator, self.cluster, self.observed);
        let (running, addresses) = (&changes.running, &changes.addresses);
        let expansion_error =
            pvcs::resize(self.objects(), cluster, observed).await.err().map(|it| it.to_string());
        let mut failures =
            Vec::from_iter(pvcs::update_metadata(self.objects(), cluster, observed).await.err());
        failures.extend(pvcs::retain_on_deletion(&operator.client, self.resource, observed).await.err());
        let certificates =
            reconcile_certificates(operator, self.resource, running, observed, addresses).await;
        let can_start = certificates.missing.is_none() && self.credentials.is_ok();
        failures.extend(self.credentials.clone().err().map(ApplyError::CredentialsUnusable));
        let objects = self.apply_objects(&changes, can_start).await;
        failures.extend(objects.failures);
        // After a change to a StatefulSet the caches are out of date, so the steps below wait for the next reconcile.
        let changed = objects.are_pods_pending;
        let mut may_replace_pods = !changed && can_start && !self.is_stopped;
        addresses::refresh_pods(&operator.client, running, observed, addresses).await;
        // The API server has accepted the rest of the StatefulSet, so it will also accept its successor.
        if may_replace_pods && !changes.pvcs.recreate.is_empty() {
            match volumes::recreate_stateful_sets(self.objects(), observed, &changes.pvcs).await {
                Ok(()) => return Err(Interruption::Recreating),
                Err(error) => failures.push(error),
            }
        } else if may_replace_pods {
            let failure = self.apply_volumes(&changes).await.err();
            may_replace_pods = failure.is_none() || changes.pvcs.replacement.is_none();
            failures.extend(failure);
        }
        for failure in &failures {
            tracing::warn!(cluster = %cluster.key, reason = failure.reason(), %failure, "reconcile failed");
            operator.metrics.record_failure("cluster", failure.reason());
        }
        let Changes { roll, scaling, migration, pvcs, addresses, .. } = changes;
        let scaling = scaling.filter(|_| !changed);
        // Evict before executing the scaling step. That step can be slow, and an eviction after it could be based on outdated
        // state.
        let (roll, requeue) =
            evict::continue_roll(operator, &cluster.key, observed, roll, !may_replace_pods).await?;
        let requeue = if objects.has_changed_route { requeue.within(REQUEUE_DELAY) } else { requeue };
        let roll = objects.waits_for.map_or(roll, |message| Roll::Waiting { reason: "Applying", message });
        let step = scaling
            .as_ref()
            .and_then(|scaling| scaling.step_during(&roll))
            .filter(|step| self.is_approved(step));
        let admin = operator.admin(&cluster.key, cluster.brokers.max(self.current.pods));
        let step_error = admin::execute(&admin, cluster, self.cluster_id, step).await;
        let failed_to_add_voter = step_error.is_some() && matches!(step, Some(scale_up::Step::AddVoter(_)));
        Ok(Applied {
            roll,
            requeue,
            scaling,
            migration,
            step_error,
            failed_to_add_voter,
            pending_addresses: addresses.pending,
            pvcs,
            expansion_error,
            failures,
            certificates,
        })
    }

    /// Deletes the PVCs that are no longer needed, and executes the next step of a volume migration.
    async fn apply_volumes(&self, changes: &Changes) -> Result<(), ApplyError> {
        let (objects, cluster, observed) = (self.objects(), self.cluster, self.observed);
        if let Some(view) = self.view() {
            pvcs::delete_unused(objects, cluster, observed, view).await?;
        }
        volumes::discard(objects, observed, &changes.pvcs).await?;
        let replacement = changes.pvcs.replacement.as_ref();
        volumes::delete_unused_replacements(objects, observed, replacement).await?;
        // The volumes of a node must be on one host, so an interrupted replacement is finished before the pod restarts.
        let has_started = |node| observed.pvcs_of(node).any(|pvc| volume_migration::is_replaced(pvc));
        if let Some(started) = replacement.filter(|it| it.unbound().is_none() && has_started(it.node)) {
            return volumes::replace(objects, started).await;
        }
        let VolumeMigration::Next { role, id, .. } = changes.migration else { return Ok(()) };
        let is_settled = changes.roll == Roll::Settled
            && changes.scaling.as_ref().is_some_and(ScalingPlan::is_done)
            && self.pods.iter().all(|pod| pod.ready && !pod.stopping)
            && self.pending_approval().is_none();
        match replacement.filter(|it| is_settled && it.node == (role, id)) {
            Some(it) if it.unbound().is_some() => volumes::request(objects, observed, it).await,
            Some(it) if !pvc_plan::has_old_template(cluster, observed, role) => {
                volumes::replace(objects, it).await
            }
            _ => Ok(()),
        }
    }

    /// Returns true if `step` may run: either no approval is pending, or the step is a repair, which needs no approval.
    fn is_approved(&self, step: &scale_up::Step) -> bool {
        self.pending_approval().is_none()
            || self.view().is_some_and(|view| approval::is_repair(step, self.cluster, view))
    }

    /// Adds the operator's pull Secrets to those of the ServiceAccount. An apply replaces the whole list, to which OpenShift adds.
    fn pull_secrets(&self) -> Vec<Value> {
        let names = self.operator.options.image_pull_secrets.iter().filter(|name| !name.is_empty());
        let own = Vec::from_iter(names.map(|name| json!({"name": name})));
        let account = self.observed.objects.get(&(Kind::ServiceAccount, self.cluster.key.brokers()));
        let present = account.and_then(|it| it["imagePullSecrets"].as_array()).filter(|_| !own.is_empty());
        own.iter().chain(present.into_iter().flatten().filter(|it| !own.contains(it))).cloned().collect()
    }

    /// Raises the feature levels once all other changes are complete, and adds the result to `health`.
    async fn apply_features(&self, health: Health) -> Health {
        if !health.is_ready() || self.deferred_restarts > 0 {
            return health;
        }
        let problem = match features::plan(self.cluster, self.observed) {
            FeaturePlan::Done => return health,
            FeaturePlan::Blocked(problem) => problem,
            FeaturePlan::Raise(levels) => {
                tracing::info!(cluster = %self.cluster.key, ?levels, "raising feature levels");
                match admin::raise_features(
                    &self.operator.admin(&self.cluster.key, self.cluster.brokers),
                    levels,
                )
                .await
                {
                    Ok(()) => return Health::progressing("Applying", "raising the feature levels"),
                    Err(error) => error.to_string(),
                }
            }
        };
        health.with_warning("MetadataVersionNotApplied", format!("metadataVersion: {problem}"))
    }

    /// Builds and applies the objects. `can_start` is false if new pods would fail to start because a Secret is missing.
    async fn apply_objects(&self, changes: &Changes, can_start: bool) -> AppliedObjects {
        let (operator, observed, view) = (self.operator, self.observed, self.view());
        let routing = Routing::new(&changes.running, observed);
        let mut records =
            BTreeMap::from([(SPEC_ANNOTATION, self.target.record()), (SERVED_ANNOTATION, routing.record())]);
        if changes.volumes.used.is_some() {
            records.insert(VOLUMES_ANNOTATION, json!(changes.volumes).to_string());
        }
        let ignored = bucket::ignored_restore(self.cluster, observed);
        records.extend(ignored.map(|hash| (bucket::IGNORED_RESTORE_ANNOTATION, json!(hash).to_string())));
        records.extend(
            bucket::OpenedTimeline::record(self.cluster, observed)
                .map(|it| (bucket::TIMELINE_ANNOTATION, it)),
        );
        let context = BuildContext {
            routing: &routing,
            records: &records,
            cluster_id: self.cluster_id,
            first_voters: &changes.first_voters,
            templates: &observed.templates(self.cluster),
            addresses: &changes.addresses,
            budget: roll::budget(view, &self.pods, &changes.roll, self.is_single),
            console_broker: observed.first_ready_broker().unwrap_or(0),
            operator_namespace: &operator.options.namespace,
            pull_secrets: &self.pull_secrets(),
        };
        let manifests = resources::build(&changes.running, context);
        if self.target.is_frozen {
            let mut failures = Vec::new();
            for budget in manifests.iter().filter(|manifest| manifest.kind == Kind::PodDisruptionBudget) {
                failures.extend(apply_one(operator, &self.cluster.key, observed, budget).await.err());
            }
            return AppliedObjects { are_pods_pending: true, failures, ..Default::default() };
        }
        let change = PodChange { can_start, changes_listeners: routing.changes_listeners };
        manifests::apply_all(operator, &changes.running, observed, &manifests, change).await
    }
}
