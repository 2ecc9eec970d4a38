//! Makes a cluster what its spec says, a pass at a time: look, apply what differs, then go on with a roll and with what growth asks
//! for.

use std::time::Instant;

use k8s_openapi::jiff::Timestamp;
use milena_client::ClientError;

use super::apply::ApplyError;
use super::apply::{admin, evict, prune, pvcs, zone};
use super::certificates::reconcile::{self, Certified};
use super::observe::ObservedCluster;
use super::observe::kafka::{self, ClusterView};
use super::observe::{log_dirs, pod_events, service_probe};
use super::plan::external_access::{self, Addresses};
use super::plan::nodes::{self, Present};
use super::plan::roll::{self, PodView, Roll};
use super::plan::scale_up::{self, Growth};
use super::plan::volume_migration::{self, Refill};
use super::plan::{approval, tls_migration};
use super::resources::{self, Kind, Surroundings};
use super::status::scale_down;
use super::status::{self, Seen};
use super::validate::ValidatedCluster;
use super::{Finding, LOOK_AGAIN, LOOK_AGAIN_MIN, LOOKS_SHARE_MAX, apply_one};
use crate::conditions::{self, Outlook};
use crate::crd::KafkaCluster;
use crate::names::{ClusterKey, Role};
use crate::operator::Operator;
use crate::queue::Again;

/// What a pass over a cluster works with.
struct Pass<'a> {
    operator: &'a Operator,
    resource: &'a KafkaCluster,
    cluster: &'a ValidatedCluster,
    observed: &'a ObservedCluster,
    cluster_id: &'a str,
    pods: Vec<PodView>,
    present: Present,
    /// The cluster is one node, which nobody can stand in for and nobody is asked about.
    single: bool,
    /// What the cluster says; absent where nobody can be asked.
    answer: Option<Result<ClusterView, ClientError>>,
    /// What the operator waits for before it does more than repairs.
    awaited: Option<String>,
}

/// What a pass did.
struct Done {
    roll: Roll,
    again: Again,
    growth: Option<Growth>,
    refill: Refill,
    /// What the cluster has against a step of its growth.
    failure: Option<String>,
    /// The step was to let a node vote: the others reach it a moment after it has started.
    was_early: bool,
    /// Services that clients outside cannot reach yet.
    without_address: Vec<String>,
    certified: Certified,
}

/// Why a pass ended early: reason and message.
type Failure = (&'static str, String, Again);

pub(super) async fn realise(
    operator: &Operator,
    resource: &KafkaCluster,
    cluster: ValidatedCluster,
    observed: &ObservedCluster,
) -> Finding {
    let began = Instant::now();
    let too_small = pvcs::tend(&operator.client, &cluster, observed).await;
    if operator.copies_zones {
        zone::copy(&operator.client, &cluster.key, observed).await;
    }
    let cluster_id = observed.cluster_id(resource);
    let (pass, applying) = look(operator, resource, (&cluster, &cluster_id), observed).await;
    let finding = match pass.act(applying).await {
        Err((reason, message, again)) => {
            if reason != APPLYING {
                tracing::warn!(cluster = %cluster.key, reason, message, "a pass ends early");
                operator.metrics.failed("cluster", reason);
            }
            let outlook = match reason {
                APPLYING => Outlook::progressing(reason, message),
                reason => Outlook::failing(reason, message),
            };
            Finding::new(outlook, again)
        }
        Ok(done) => pass.conclude(done, too_small, began).await,
    };
    Finding { cluster_id: Some(cluster_id), validated: Some(cluster), ..finding }
}

/// The reason of a pass that made way for new objects.
const APPLYING: &str = "Applying";

/// Looks at the pods and asks the cluster. Yields what stands in the way of a roll, too.
async fn look<'a>(
    operator: &'a Operator,
    resource: &'a KafkaCluster,
    (cluster, cluster_id): (&'a ValidatedCluster, &'a str),
    observed: &'a ObservedCluster,
) -> (Pass<'a>, Option<Roll>) {
    let (pods, applying) = match roll::pods(observed) {
        Ok(pods) => (pods, None),
        Err(applying) => (Vec::new(), Some(applying)),
    };
    let present = observed.present(&cluster.key, resource.status.as_ref());
    // Nodes that left may have left something to do.
    let single = cluster.is_single() && observed.nodes() <= 1 && present.volumes <= 1;
    let brokers = cluster.brokers.max(present.pods);
    let mut answer = if single { None } else { ask(operator, &cluster.key, brokers, &pods).await };
    // Where one address stands for all brokers, none can be asked for its own disks.
    if let Some(Ok(view)) = &mut answer
        && !operator.sessions.is_overridden()
        && (present.pods > cluster.brokers || present.leaving_from.is_some())
    {
        log_dirs::look(&operator.admin(&cluster.key, brokers), view).await;
    }
    let awaited = approval::awaited(cluster, resource, observed);
    let pass =
        Pass { operator, resource, cluster, observed, cluster_id, pods, present, single, answer, awaited };
    (pass, applying)
}

/// Asks a cluster of several nodes how it is, once there is somebody to answer.
pub(super) async fn ask(
    operator: &Operator,
    key: &ClusterKey,
    brokers: i32,
    pods: &[PodView],
) -> Option<Result<ClusterView, ClientError>> {
    if !pods.iter().any(|pod| pod.ready && pod.role == Role::Broker) {
        return None;
    }
    let admin = operator.admin(key, brokers);
    let mut view = kafka::look(&admin).await;
    // The broker that was asked may be the one that has just stopped: the next connection finds another.
    if matches!(view, Err(ClientError::Closed { .. })) {
        view = kafka::look(&admin).await;
    }
    if let Err(error) = &view {
        tracing::warn!(cluster = %key, %error, "the cluster does not answer");
        admin.move_on().await;
    }
    Some(view)
}

impl Pass<'_> {
    fn view(&self) -> Option<&ClusterView> {
        self.answer.as_ref().and_then(|view| view.as_ref().ok())
    }

    /// Applies what differs, evicts the pods whose turn it is, and takes the next step.
    async fn act(&self, applying: Option<Roll>) -> Result<Done, Failure> {
        let (operator, cluster, observed, view) = (self.operator, self.cluster, self.observed, self.view());
        if volume_migration::renew_sets(&operator.client, cluster, observed).await {
            let message = "the StatefulSet is made anew around its pods".to_owned();
            return Err((APPLYING, message, Again::After(LOOK_AGAIN)));
        }
        let is_applying = applying.is_some();
        let growth = view.map(|view| scale_up::plan(cluster, view, (&self.pods, self.present)));
        let first = growth.as_ref().and_then(Growth::comes_first);
        let planned = applying.unwrap_or_else(|| roll::next_pods(view, &self.pods, self.single, first));
        let planned = approval::hold(planned, &self.pods, self.awaited.as_deref());
        let planned = volume_migration::hold(planned, observed, view);
        // Without an approval those that there are stay what they are.
        let running = nodes::running(cluster, self.present, view.filter(|_| self.awaited.is_none()));
        let encryption =
            tls_migration::now(cluster.encryption, observed, Some(&*self.pods).filter(|_| !is_applying));
        let running = ValidatedCluster { encryption, ..running };
        let addresses = Addresses::of(&running, observed);
        let certified = reconcile::certify(operator, &running, observed, &addresses).await;
        let can_start = certified.missing.is_none();
        // Whether pods have something new to come: then the caches are behind.
        let changed = self.apply(&running, &planned, (&addresses, can_start)).await.map_err(|error| {
            let again = if error.is_farewell() { Again::Never } else { Again::Backoff };
            (error.reason(), error.to_string(), again)
        })?;
        external_access::show(&operator.client, &running, observed, &addresses).await;
        let growth = growth.filter(|_| !changed);
        if let Some(view) = view.filter(|_| !changed) {
            pvcs::discard(&operator.client, cluster, observed, view).await;
        }
        // Evictions come first: a step takes its time, and what the cluster said before it may be true no more.
        let (roll, again) = evict::roll_on(operator, &cluster.key, observed, planned, changed)
            .await
            .map_err(|error| ("EvictionFailed", error.to_string(), Again::Backoff))?;
        let is_allowed = |step: &&scale_up::Step| {
            self.awaited.is_none() || view.is_some_and(|view| approval::is_repair(step, cluster, view))
        };
        let next = growth.as_ref().and_then(|growth| growth.step_beside(&roll)).filter(is_allowed);
        let admin = operator.admin(&cluster.key, cluster.brokers.max(self.present.pods));
        let failure = admin::take(&admin, cluster, self.cluster_id, next).await;
        let was_early = failure.is_some() && matches!(next, Some(scale_up::Step::AddVoter(_)));
        let refill = volume_migration::plan(cluster, observed, view);
        let is_calm = !changed && roll == Roll::Settled && growth.as_ref().is_some_and(Growth::is_done);
        if let Refill::Next { role, id, .. } = refill
            && is_calm
            && self.awaited.is_none()
        {
            volume_migration::give_up(&operator.client, cluster, observed, (role, id)).await;
        }
        let without_address = addresses.missing(&running);
        Ok(Done { roll, again, growth, refill, failure, was_early, without_address, certified })
    }

    /// Applies every object that differs; those of pods only where they `can_start`. True when the pods have something new to come.
    async fn apply(
        &self,
        running: &ValidatedCluster,
        planned: &Roll,
        (addresses, can_start): (&Addresses, bool),
    ) -> Result<bool, ApplyError> {
        let (operator, observed, view) = (self.operator, self.observed, self.view());
        let around = Surroundings {
            cluster_id: self.cluster_id,
            first_voters: &observed.first_voters(self.cluster, view),
            templates: &observed.templates(self.cluster),
            addresses,
            budget: roll::budget(view, &self.pods, planned, self.single),
            console_broker: observed.first_ready_broker().unwrap_or_default(),
            operator_namespace: &operator.options.namespace,
        };
        let mut changed = false;
        let plan = resources::build(running, around);
        let is_of_pods = |kind| matches!(kind, Kind::ConfigMap | Kind::StatefulSet);
        for manifest in plan.iter().filter(|manifest| can_start || !is_of_pods(manifest.kind)) {
            let written = apply_one(operator, &running.key, observed, manifest).await?;
            changed |= written && manifest.kind == Kind::StatefulSet;
        }
        prune::remove(operator, running, observed, &plan).await;
        Ok(changed)
    }

    /// What is to be said of the cluster, and when it is looked at again.
    async fn conclude(&self, done: Done, too_small: Option<String>, began: Instant) -> Finding {
        let (operator, cluster, observed, view) = (self.operator, self.cluster, self.observed, self.view());
        let about = (view, done.growth.as_ref(), &done.refill);
        let plan = approval::plan(cluster, observed, (&self.pods, self.present), about);
        let seen = Seen {
            roll: &done.roll,
            view: self.answer.as_ref(),
            growth: done.growth.as_ref(),
            failure: done.failure,
            forbidden: pod_events::reason(&operator.client, &cluster.key, observed).await,
            refill: done.refill,
            too_small,
            without_address: done.without_address,
            certified: &done.certified,
            awaited: self.awaited.as_deref().filter(|_| plan.is_some()),
        };
        let outlook = status::assess(cluster, observed, &seen);
        let outlook =
            if was_ready(self.resource) { outlook } else { service_probe::confirm(outlook, cluster).await };
        let before = self.resource.status.as_ref().and_then(|status| status.leaving.as_ref());
        let leaving = done.growth.as_ref().and(view);
        let leaving = leaving
            .and_then(|view| scale_down::status(cluster, view, self.present, (before, Timestamp::now())));
        let is_calm = outlook.is_ready() && done.growth.as_ref().is_none_or(Growth::is_done);
        let is_calm = is_calm || seen.awaited.is_some();
        let soon = (began.elapsed() * LOOKS_SHARE_MAX).clamp(LOOK_AGAIN_MIN, LOOK_AGAIN);
        let again = match done.again {
            Again::Never if service_probe::is_awaited(&outlook) => Again::After(soon),
            Again::Never if pod_events::is_possible(observed) => Again::After(LOOK_AGAIN),
            Again::Never if self.single => Again::Never,
            Again::Never if done.was_early => Again::After(LOOK_AGAIN),
            Again::Never if seen.failure.is_some() => Again::Backoff,
            Again::Never if matches!(outlook, Outlook::Refused { .. }) => {
                Again::After(operator.options.drift_interval)
            }
            Again::Never => Again::After(if is_calm { operator.options.drift_interval } else { soon }),
            again => again,
        };
        let again = match done.certified.again {
            _ if done.certified.failure.is_some() => Again::Backoff,
            Some(rest) => again.within(rest),
            None => again,
        };
        let certificates = done.certified.status;
        Finding { growth: done.growth, leaving, plan, certificates, ..Finding::new(outlook, again) }
    }
}

fn was_ready(cluster: &KafkaCluster) -> bool {
    let conditions = cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
    conditions::find(conditions, "Ready").is_some_and(|ready| ready.status == "True")
}
