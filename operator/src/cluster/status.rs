//! Computes the status of a cluster from its observed state, the plan and the result of applying it.

pub(crate) mod events;
pub(crate) mod moves;
pub(crate) mod object_storage;
pub(crate) mod problems;
pub(crate) mod spread;
pub(crate) mod steps;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use milena_client::ClientError;
use milena_core::metadata::features::METADATA_VERSION;
use milena_core::metadata::releases;
use milena_core::quantity::list;

use self::spread::SPREAD;
use super::apply::Applied;
use super::approve::ApprovedSpec;
use super::objects::Kind;
use super::objects::pod::{age_seconds, is_ready, pod_failure};
use super::observe::kafka::ClusterView;
use super::observe::{ObservedCluster, kafka_uuid};
use super::plan::balance::{BalancePlan, EVEN};
use super::plan::restart::pods::{Pods, describe};
use super::plan::restart::{ROLL_STOPPED, Roll};
use super::plan::scale_up::ScalingPlan;
use super::plan::{bucket, racks};
use super::volumes::migration::{self, VolumeMigration};
use super::volumes::{PvcPlan, size};
use crate::conditions::{self, Health};
use crate::crd::{ClusterStatus, KafkaCluster};
use crate::names::Role;

/// Maximum number of failures that a message lists.
const FAILURES_MAX: usize = 3;
/// The time in which a new pod starts and gets its rack.
const RACK_SECONDS: i64 = 60;
const RESTORE_IGNORED: &str = "objectStorage.restore has no effect, because the cluster already has data: remove its from, \
    timeline and time";

/// The numbers of existing and ready brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct BrokerCount {
    pub(crate) existing: i32,
    pub(crate) ready: i32,
}

pub(crate) fn count(observed: &ObservedCluster) -> BrokerCount {
    let set = observed.stateful_sets.get(&Role::Broker);
    let status = set.and_then(|set| set.status.as_ref());
    BrokerCount {
        existing: status.map_or(0, |status| status.replicas),
        ready: status.and_then(|status| status.ready_replicas).unwrap_or(0),
    }
}

/// The plan of a reconcile, and its result.
#[derive(Debug, Clone)]
pub(super) struct StatusInputs<'a> {
    /// The state of the rolling restart: the reason for its delay, or else the planned one.
    pub(crate) roll: &'a Roll,
    pub(crate) pods: &'a Pods,
    pub(crate) is_stopped: bool,
    /// `None` if the Kafka cluster was not queried.
    pub(crate) view: Option<&'a Result<ClusterView, ClientError>>,
    pub(crate) scaling: Option<&'a ScalingPlan>,
    /// The reason and the message, if Kubernetes does not create or start a pod.
    pub(crate) pod_event: Option<(String, String)>,
    /// The message about a plan that is waiting for approval.
    pub(crate) pending_approval: Option<&'a str>,
    /// Describes the external Services that clients cannot reach yet.
    pub(crate) pending_addresses: &'a [String],
    pub(crate) pvcs: &'a PvcPlan,
    /// True if the size of the brokers' volumes has risen by itself.
    pub(crate) is_grown: bool,
    pub(crate) applied: &'a Applied,
}

/// Returns the previous status with the facts that need no valid spec.
pub(super) fn observed_status(
    cluster: &KafkaCluster,
    observed: &ObservedCluster,
    health: &Health,
    balance: Option<&BalancePlan>,
    now: Timestamp,
) -> ClusterStatus {
    let (before, generation) = (cluster.status.clone().unwrap_or_default(), cluster.metadata.generation);
    let selector =
        cluster.key().selector(Role::Broker).into_iter().map(|(label, value)| format!("{label}={value}"));
    let mut conditions = health.conditions(&before.conditions, generation, now);
    let is_single = observed.nodes() <= 1;
    let (balanced, spread) = (balance.map(|it| (it.reason, it.message.clone())), spread::assess(observed));
    for (kind, good, current) in
        [(BALANCED, EVEN, balanced)].into_iter().chain((!is_single).then_some((SPREAD, SPREAD, spread)))
    {
        let new = |(reason, message): (&str, String)| {
            conditions::condition(&before.conditions, kind, reason == good, reason, &message, generation, now)
        };
        conditions.extend(current.map(new).or_else(|| conditions::find(&before.conditions, kind).cloned()));
    }
    let (object_storage, backup_conditions) =
        object_storage::assess(cluster, observed.applied_storage.as_ref(), &observed.backups, now);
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
        label_selector: Some(Vec::from_iter(selector).join(",")),
        plan: None,
        undersized_volumes: size::undersized(&cluster.spec, observed),
        brokers: count(observed).existing,
        ready_brokers: count(observed).ready,
        ..before
    }
}

pub(super) fn assess(
    cluster: &ApprovedSpec,
    observed: &ObservedCluster,
    inputs: &StatusInputs<'_>,
) -> Health {
    let health = assess_brokers(cluster, observed, inputs);
    if let Some(awaited) = inputs.pending_approval.filter(|_| !health.is_failing()) {
        return Health::progressing("ApprovalPending", awaited);
    }
    let (mut message, racks) = match health {
        Health::Ready { message } => (message, None),
        Health::ReadyWithWarning { message, reason, warning } => (message, Some((reason, warning))),
        health => return health,
    };
    if let Some(pending) = inputs.pending_addresses.first() {
        return Health::progressing("AddressesPending", pending);
    }
    let blocked = match &inputs.pvcs.migration {
        VolumeMigration::Next { message, .. } | VolumeMigration::Waiting(message) => {
            return migration::replacing(message, inputs.pvcs, observed);
        }
        VolumeMigration::Blocked(reason) => Some(("VolumesNotReplaced", reason.clone())),
        VolumeMigration::Done => None,
    };
    if inputs.pods.deferred > 0 {
        message += &format!("; {} pods restart in the next maintenance window", inputs.pods.deferred);
    }
    let too_small = inputs
        .applied
        .expansion_error
        .clone()
        .or_else(|| size::too_small(cluster, observed, inputs.is_grown));
    let warnings = [
        object_storage::first_error(&observed.backups).map(|(_, it)| ("BucketFailed", it)),
        bucket::ignored_restore(cluster, observed).map(|_| ("RestoreIgnored", RESTORE_IGNORED.to_owned())),
        migration::deleted(cluster, observed).map(|it| ("VolumeDeleted", it)),
        blocked,
        too_small.map(|it| ("VolumesTooSmall", it)),
        inputs.applied.certificates.warning.clone(),
        rejected_route(observed).map(|it| ("RouteNotAccepted", it)),
        racks,
    ];
    warnings
        .into_iter()
        .flatten()
        .fold(Health::Ready { message }, |health, (reason, it)| health.with_warning(reason, it))
}

/// Lists the nodes of each cluster id, if there are several ids.
fn mixed_volumes(cluster: &ApprovedSpec, observed: &ObservedCluster) -> Option<String> {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    observed.reports.iter().for_each(|((_, id), it)| nodes.entry(&it.cluster_id).or_default().push(id));
    let groups = nodes.iter().map(|(id, nodes)| {
        let origin =
            if **id == kafka_uuid(&cluster.uid) { "this KafkaCluster" } else { "an earlier cluster" };
        format!("the volumes of nodes {nodes:?} have the cluster id {id}, from {origin}")
    });
    (nodes.len() > 1).then(|| Vec::from_iter(groups).join("; "))
}

/// Describes a route that its Gateway has rejected.
fn rejected_route(observed: &ObservedCluster) -> Option<String> {
    let routes =
        observed.objects.iter().filter(|((kind, _), _)| matches!(kind, Kind::TLSRoute | Kind::HTTPRoute));
    let rejections = routes.filter_map(|((kind, name), route)| {
        let parents = route["status"]["parents"].as_array()?.iter();
        let mut conditions = parents.filter_map(|parent| parent["conditions"].as_array()).flatten();
        let is_required = |it: &serde_json::Value| it["type"] == "Accepted" || it["type"] == "ResolvedRefs";
        let failed = conditions.find(|it| is_required(it) && it["status"] == "False")?;
        Some(format!("{kind:?} {name}: {}", failed["message"].as_str().unwrap_or_default()))
    });
    rejections.min()
}

fn assess_brokers(cluster: &ApprovedSpec, observed: &ObservedCluster, inputs: &StatusInputs<'_>) -> Health {
    let failures = || inputs.applied.failures.iter().chain(&inputs.applied.certificates.failure);
    if let Some(first) = failures().next() {
        let messages: Vec<_> = failures().take(FAILURES_MAX).map(ToString::to_string).collect();
        return Health::failing(first.reason(), messages.join("; "));
    }
    if let Some(message) = &inputs.pvcs.lost_blocker {
        return Health::failing("LostVolumeKept", message);
    }
    if let Some(missing) = &inputs.applied.certificates.missing {
        return Health::progressing("CertificatesPending", missing.clone());
    }
    if inputs.is_stopped {
        let scales = observed
            .stateful_sets
            .values()
            .any(|set| set.spec.as_ref().is_some_and(|it| it.replicas != Some(0)));
        let is_done = observed.pods.is_empty() && !scales;
        return if is_done {
            Health::Stopped
        } else {
            Health::progressing("Stopping", "waiting for the pods to stop")
        };
    }
    if let Some(message) = mixed_volumes(cluster, observed) {
        return Health::failing("ClusterIdMismatch", message);
    }
    if let Some((reason, message)) =
        observed.pods.values().find_map(|pod| pod_failure(pod)).or(inputs.pod_event.clone())
    {
        return Health::failing(reason, message);
    }
    let count = count(observed);
    let brokers = format!("{} of {} brokers ready", count.ready, cluster.brokers);
    match inputs.roll {
        Roll::Stop { pods } => {
            let stopped = inputs.pods.all.iter().filter(|pod| pods.contains(&pod.name));
            Health::progressing(
                "Rolling",
                describe(stopped.filter_map(|pod| Some((pod, pod.reason?)))).join("; "),
            )
        }
        Roll::Waiting { reason: ROLL_STOPPED, message } => Health::failing(ROLL_STOPPED, message),
        Roll::Waiting { reason, message } => Health::progressing(reason, message.clone()),
        Roll::Settled if count.ready < cluster.brokers => {
            let unready = list(observed.pods.values().filter(|pod| !is_ready(pod)).map(|pod| pod.name_any()));
            let message =
                if unready.is_empty() { brokers } else { format!("{brokers}; waiting for {unready}") };
            Health::progressing("BrokersStarting", message)
        }
        Roll::Settled => match &inputs.view {
            None => Health::Ready { message: brokers },
            Some(Err(error)) => Health::failing("ClusterUnreachable", error.to_string()),
            Some(Ok(view)) => {
                assess_kafka(cluster, view, inputs).unwrap_or_else(|| ready(brokers, observed, view))
            }
        },
    }
}

/// Returns the ready state, unless a new broker is about to read its rack. Adds a warning if an older one has not.
fn ready(message: String, observed: &ObservedCluster, view: &ClusterView) -> Health {
    let pods = Vec::from_iter(racks::outdated(observed, view).map(|(_, pod)| pod));
    let warning =
        format!("the rack of {} is not the zone of its node", list(pods.iter().map(|pod| pod.name_any())));
    let is_new =
        |pod: &&Pod| pod.creation_timestamp().is_some() && age_seconds(pod, Timestamp::now()) < RACK_SECONDS;
    match pods.first() {
        None => Health::Ready { message },
        Some(_) if pods.iter().all(is_new) => Health::progressing("BrokersJoining", warning + " yet"),
        Some(_) => Health::ReadyWithWarning { message, reason: "RacksMissing", warning },
    }
}

/// Returns the work that is still pending inside Kafka once all pods are ready, if any.
fn assess_kafka(cluster: &ApprovedSpec, view: &ClusterView, inputs: &StatusInputs<'_>) -> Option<Health> {
    let absent = view.absent(cluster.ids(Role::Broker));
    if !absent.is_empty() {
        let ids: Vec<_> = absent.iter().map(i32::to_string).collect();
        return Some(Health::progressing(
            "BrokersJoining",
            format!("waiting for brokers {}", ids.join(", ")),
        ));
    }
    if let Some(failure) = &inputs.applied.step_error {
        return Some(Health::failing("GrowthFailed", failure.clone()));
    }
    if let Some(message) = inputs.scaling.and_then(|scaling| scaling.blocker.clone()) {
        return Some(Health::rejected("ShrinkingRefused", message));
    }
    if let Some((reason, message)) = inputs.scaling.and_then(|scaling| scaling.progress.clone()) {
        return Some(Health::progressing(reason, message));
    }
    view.sync_problem().map(|message| Health::progressing("CatchingUp", message))
}

/// An additional condition for clusters with several brokers. It is true if nothing moves, and a new plan would be empty.
pub(crate) const BALANCED: &str = "Balanced";

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use milena_protocol::NodeId;
    use serde_json::json;

    use super::*;
    use crate::cluster::approve::ApprovedSpec;
    use crate::cluster::observe::kafka::BrokerView;
    use crate::cluster::validate::layout::Layout;
    use crate::crd::KafkaCluster;
    use crate::names::ZONE_LABEL;

    fn cluster() -> ApprovedSpec {
        let spec = json!({"brokers": 1, "storage": {"size": "1Gi"}});
        super::super::validate::validate(
            &KafkaCluster::new("c", serde_json::from_value(spec).unwrap()),
            "uid",
            "image",
            Layout::FIRST,
        )
        .unwrap()
        .into()
    }

    fn observed(ready: i32, pod: serde_json::Value) -> ObservedCluster {
        let set = json!({"spec": {"serviceName": "s", "selector": {}, "template": {}}, "status": {"replicas": 1, "readyReplicas": ready}});
        ObservedCluster {
            stateful_sets: [(Role::Broker, Arc::new(serde_json::from_value(set).unwrap()))].into(),
            pods: [((Role::Broker, 0), Arc::new(serde_json::from_value(pod).unwrap()))].into(),
            ..ObservedCluster::default()
        }
    }

    fn settled() -> StatusInputs<'static> {
        StatusInputs {
            roll: &Roll::Settled,
            is_stopped: false,
            view: None,
            is_grown: false,
            scaling: None,
            pod_event: None,
            pending_addresses: &[],
            pvcs: Box::leak(Box::default()),
            pods: Box::leak(Box::default()),
            applied: Box::leak(Box::default()),
            pending_approval: None,
        }
    }

    #[test]
    fn a_cluster_is_ready_when_all_brokers_are() {
        let health = assess(&cluster(), &observed(1, json!({})), &settled());
        assert_eq!(health, Health::Ready { message: "1 of 1 brokers ready".to_owned() });
        let health =
            assess(&cluster(), &observed(0, json!({"metadata": {"name": "c-broker-0"}})), &settled());
        assert_eq!(
            health,
            Health::progressing("BrokersStarting", "0 of 1 brokers ready; waiting for c-broker-0")
        );
    }

    #[test]
    fn brokers_without_the_rack_of_their_pod_are_named() {
        let view = |rack: Option<&str>| {
            let broker = BrokerView { rack: rack.map(Into::into), fenced: false };
            ClusterView { brokers: [(NodeId(0), broker)].into(), ..ClusterView::default() }
        };
        let pod = |labels| observed(1, json!({"metadata": {"name": "c-broker-0", "labels": labels}}));
        let in_zone = pod(json!({ZONE_LABEL: "a"}));
        let Health::ReadyWithWarning { reason, warning: concern, .. } =
            ready(String::new(), &in_zone, &view(None))
        else {
            panic!("expected ReadyBut")
        };
        assert_eq!(
            (reason, concern.starts_with("the rack of c-broker-0 ")),
            ("RacksMissing", true),
            "{concern}"
        );
        for health in [
            ready(String::new(), &in_zone, &view(Some("a"))),
            ready(String::new(), &pod(json!({})), &view(None)),
        ] {
            assert_eq!(health, Health::Ready { message: String::new() });
        }
    }

    #[test]
    fn volumes_that_have_yet_to_be_replaced_come_before_missing_racks() {
        let broker = BrokerView { rack: None, fenced: false };
        let brokers = [(NodeId(0), broker)].into();
        let view = Ok(ClusterView { brokers, leader: Some(NodeId(0)), ..ClusterView::default() });
        let observed = observed(1, json!({"metadata": {"name": "c-broker-0", "labels": {ZONE_LABEL: "a"}}}));
        let assessed = |migration| {
            let pvcs = &PvcPlan { migration, ..PvcPlan::default() };
            assess(&cluster(), &observed, &StatusInputs { view: Some(&view), pvcs, ..settled() })
        };
        assert!(matches!(
            assessed(VolumeMigration::Done),
            Health::ReadyWithWarning { reason: "RacksMissing", .. }
        ));
        let waiting = assessed(VolumeMigration::Waiting("nodes 0 have yet to get volumes".to_owned()));
        assert_eq!(waiting, Health::progressing("ReplacingVolumes", "nodes 0 have yet to get volumes"));
    }

    #[test]
    fn an_image_that_cannot_be_pulled_is_named() {
        let waiting = json!({"reason": "ErrImagePull", "message": "no such image"});
        for list in ["containerStatuses", "initContainerStatuses"] {
            let container = json!({"name": "a", "state": {"waiting": waiting}, "image": "", "imageID": "", "ready": false, "restartCount": 0});
            let pod = json!({"metadata": {"name": "c-broker-0"}, "status": {list: [container]}});
            let health = assess(&cluster(), &observed(0, pod), &settled());
            assert_eq!(health, Health::failing("ErrImagePull", "c-broker-0: no such image"));
        }
    }

    #[test]
    fn unschedulable_pod_is_reported_with_its_message() {
        let condition = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/1 nodes"});
        let pod = json!({"metadata": {"name": "c-broker-0"}, "status": {"conditions": [condition]}});
        let health = assess(&cluster(), &observed(0, pod), &settled());
        assert_eq!(health, Health::failing("Unschedulable", "c-broker-0: 0/1 nodes"));
    }
}
