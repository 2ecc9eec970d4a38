//! Decides all changes of one reconcile, from the approved spec and the observed state.

pub(crate) mod balance;
pub(crate) mod bucket;
pub(crate) mod external_access;
pub(crate) mod features;
pub(crate) mod nodes;
pub(crate) mod prune;
pub(crate) mod quorum;
pub(crate) mod racks;
pub(crate) mod restart;
pub(crate) mod routing;
pub(crate) mod scale_down;
pub(crate) mod scale_up;
pub(crate) mod served;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod tls_migration;

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use serde_json::json;

use self::balance::{BalancePlan, MOVING};
use self::external_access::Addresses;
use self::features::FeaturePlan;
use self::nodes::RunningSpec;
use self::restart::pods::{CREDENTIALS_ANNOTATION, Pods};
use self::restart::{RestartPlan, Roll};
use self::routing::Routing;
use self::scale_up::ScalingPlan;
use self::served::{SERVED_ANNOTATION, ServedRecord};
use super::approve::Target;
use super::observe::ObservedCluster;
use super::observe::kafka::ClusterView;
use super::observe::nodes::CurrentNodes;
use super::observe::object_storage::CredentialsError;
use super::observe::records::{LEAVING_ANNOTATION, OpenedTimeline, SPEC_ANNOTATION, TIMELINE_ANNOTATION};
use super::volumes::growth::GROWN_ANNOTATION;
use super::volumes::loss::{self, LOSS_ANNOTATION, VOLUMES_ANNOTATION, VolumeRecord};
use super::volumes::{self, PvcPlan, stranded};
use crate::crd::KafkaCluster;
use crate::names::Role;

/// The values from which a reconcile plans.
pub(crate) struct PlanInputs<'a> {
    pub(crate) resource: &'a KafkaCluster,
    pub(crate) target: &'a Target,
    pub(crate) observed: &'a ObservedCluster,
    /// `None` for a single node, a stopped cluster, or if Kafka does not respond.
    pub(crate) view: Option<&'a ClusterView>,
    pub(crate) current: CurrentNodes,
    /// True if the cluster has one node. The operator restarts that node without checking its state in Kafka.
    pub(crate) is_single: bool,
    /// The hash of the bucket's credentials, or the reason why they cannot be used.
    pub(crate) credentials: Result<Option<String>, CredentialsError>,
    pub(crate) now: Timestamp,
}

/// The changes of one reconcile. Later stages only read it.
pub(crate) struct ClusterPlan {
    pub(crate) running: RunningSpec,
    pub(crate) addresses: Addresses,
    /// The file with the racks.
    pub(crate) racks: String,
    pub(crate) stopped_nodes: Option<String>,
    pub(crate) routing: Routing,
    pub(crate) first_voters: Vec<i32>,
    /// The records to store, by annotation.
    pub(crate) records: BTreeMap<&'static str, String>,
    pub(crate) pods: Pods,
    pub(crate) restart: RestartPlan,
    pub(crate) scaling: Option<ScalingPlan>,
    pub(crate) balance: Option<BalancePlan>,
    /// False if the step of `scaling` waits for approval. A repair does not.
    pub(crate) is_step_approved: bool,
    pub(crate) volumes: PvcPlan,
    pub(crate) features: FeaturePlan,
}

pub(crate) fn plan(inputs: &PlanInputs<'_>) -> ClusterPlan {
    let PlanInputs { target, observed, view, current, .. } = *inputs;
    let (cluster, is_approved) = (&target.cluster, target.pending_approval.is_none());
    let pods = Pods::new(observed, &ServedRecord::observe(&cluster.key, observed))
        .with_remounts(observed, inputs.now)
        .defer(inputs);
    let scaling = view.map(|view| scale_up::plan(cluster, view, &pods.all, current));
    let mut unusable = Addresses::new(cluster, observed).unreachable;
    let brokers = observed.pods.keys().filter(|(role, _)| *role == Role::Broker).map(|(_, id)| *id);
    unusable.extend(brokers.filter(|id| *id >= current.pods));
    let balance = view.map(|view| balance::plan(cluster, view, current, &unusable, is_approved));
    let restart = restart::plan(inputs, &pods, scaling.as_ref().and_then(ScalingPlan::blocks_roll));
    let is_settled = is_approved
        && restart.roll == Roll::Settled
        && scaling.as_ref().is_some_and(ScalingPlan::is_done)
        && balance.as_ref().is_none_or(|it| it.reason != MOVING)
        && pods.all.iter().all(|pod| pod.ready && !pod.stopping);
    let mut volumes = volumes::plan(cluster, observed, view, is_settled);
    // An outdated pod does not count, because the roll may be waiting for the stranded one.
    let is_next = |name| matches!(&restart.roll, Roll::Stop { pods } if pods.contains(name));
    let restarting =
        pods.all.iter().filter(|it| it.stopping || is_next(&it.name)).map(|it| (it.role, it.id.0));
    stranded::plan(&mut volumes, cluster, observed, view, &Vec::from_iter(restarting), inputs.now);
    let mut first_voters = observed.first_voters(cluster, view);
    let used_volumes = loss::plan(cluster, observed, &mut first_voters);
    let running = running_spec(inputs, &pods, &volumes, used_volumes);
    let routing = Routing::new(&running, observed);
    let records = [
        (SPEC_ANNOTATION, Some(target.record())),
        (SERVED_ANNOTATION, Some(routing.record())),
        (LEAVING_ANNOTATION, Some(json!(scale_down::leaving_from(cluster, view, current)).to_string())),
        (VOLUMES_ANNOTATION, used_volumes.used.map(|_| json!(used_volumes).to_string())),
        (
            bucket::IGNORED_RESTORE_ANNOTATION,
            bucket::ignored_restore(cluster, observed).map(|hash| json!(hash).to_string()),
        ),
        (GROWN_ANNOTATION, target.grown_size.as_ref().map(|it| json!(it).to_string())),
        (TIMELINE_ANNOTATION, OpenedTimeline::record(cluster, observed)),
    ];
    let step = scaling.as_ref().and_then(|it| it.step.as_ref()).zip(view);
    ClusterPlan {
        is_step_approved: is_approved
            || step.is_some_and(|(step, view)| scale_up::is_repair(step, cluster, view)),
        addresses: Addresses::new(&running, observed),
        racks: racks::file(&running, observed),
        stopped_nodes: kube::ResourceExt::annotations(inputs.resource)
            .get(crate::crd::STOPPED_NODES)
            .cloned(),
        records: records.into_iter().filter_map(|(name, record)| Some((name, record?))).collect(),
        features: if pods.deferred > 0 { FeaturePlan::Done } else { features::plan(cluster, observed) },
        running,
        routing,
        first_voters,
        pods,
        restart,
        scaling,
        balance,
        volumes,
    }
}

fn running_spec(
    inputs: &PlanInputs<'_>,
    pods: &Pods,
    volumes: &PvcPlan,
    used_volumes: VolumeRecord,
) -> RunningSpec {
    let (cluster, observed) = (&inputs.target.cluster, inputs.observed);
    // While approval is pending, pass no view. All existing nodes then keep running, and keep their roles.
    let view = inputs.view.filter(|_| inputs.target.pending_approval.is_none());
    let RunningSpec(mut spec) = nodes::running(cluster, inputs.current, view);
    spec.encryption =
        tls_migration::desired_stage(cluster.encryption, observed, pods.are_known.then_some(&pods.all));
    if bucket::ignored_restore(cluster, observed).is_some() {
        spec.config.retain(|key, _| !bucket::RESTORE_KEYS.contains(&key.as_str()));
    }
    // New nodes wait for the new PVC template.
    for role in &volumes.recreate {
        let count = match role {
            Role::Broker => &mut spec.brokers,
            Role::Controller => &mut spec.controller_nodes.dedicated,
        };
        *count = observed.replicas(*role).max(1).min(*count);
    }
    for (name, value) in [
        (CREDENTIALS_ANNOTATION, inputs.credentials.clone().unwrap_or_default()),
        (LOSS_ANNOTATION, used_volumes.lost.map(|second| second.to_string())),
    ] {
        spec.template.annotations.extend(value.map(|value| (name.to_owned(), value)));
    }
    RunningSpec(spec)
}
