//! Describes the pending changes to a running cluster for its status, and checks whether they are approved. This module does no
//! I/O.
//!
//! With `approval: Manual`, or before new defaults delete records, the operator waits until an annotation contains the plan id.
//! The id is derived from the desired state, so an approval covers all steps towards that state and nothing else. Repairs do not
//! wait for approval: objects are restored, pods that are not running are replaced, and a voter that lost its metadata log is
//! added again.

use std::collections::BTreeMap;

use kube::ResourceExt;
use milena_core::metadata::releases;
use serde_json::{Value, json};

use super::nodes::CurrentNodes;
use super::quorum::surplus_voters;
use super::roll::{PodView, Roll};
use super::scale_down;
use super::scale_up::{Balance, ScalingPlan, Step};
use super::target::Target;
use super::volume_migration::VolumeMigration;
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::resources::{hash_of, pod_template};
use crate::cluster::validate::ValidatedCluster;
use crate::crd::{APPROVED_PLAN, Approval, KafkaCluster, Plan};
use crate::names::Role;

/// Later [`settings`] are part of the plan id only if they are set, so that an approval survives an upgrade of the operator.
const RELEASED_SETTINGS: usize = 9;

/// Returns a message if the plan is waiting for approval, or `None` if it may start.
pub(crate) fn pending_approval(cluster: &ValidatedCluster, resource: &KafkaCluster) -> Option<String> {
    let id = id(cluster);
    let approved = resource.annotations().get(APPROVED_PLAN).and_then(|it| it.split('-').next());
    let waits = resource.spec.approval == Approval::Manual && approved != Some(&id);
    waits.then(|| format!("waiting for the annotation {APPROVED_PLAN}: {id}"))
}

/// Returns the id of a plan that deletes records, unless it is approved. This id covers one generation of the resource, so an
/// annotation that remains does not approve the same edit again.
pub(super) fn unapproved_destructive_id(
    cluster: &ValidatedCluster,
    resource: &KafkaCluster,
) -> Option<String> {
    let id = format!("{}-{}", id(cluster), resource.metadata.generation.unwrap_or_default());
    (resource.annotations().get(APPROVED_PLAN) != Some(&id)).then_some(id)
}

/// Returns the plan id: a hash of everything that needs approval.
fn id(cluster: &ValidatedCluster) -> String {
    let templates: Vec<_> = pod_templates(cluster).into_values().collect();
    let settings = settings(cluster).into_iter().enumerate();
    let settings = settings.filter(|(index, (_, value))| *index < RELEASED_SETTINGS || !value.is_null());
    hash_of(&json!([Vec::from_iter(settings.map(|(_, (_, value))| value)), templates]).to_string())
}

/// Returns the pod templates that the roles have once the cluster matches its spec, without the cluster id.
pub(super) fn pod_templates(cluster: &ValidatedCluster) -> BTreeMap<Role, Value> {
    cluster.roles().map(|role| (role, pod_template(cluster, role, ""))).collect()
}

/// Returns the fields that need approval even if they restart no pod.
fn settings(cluster: &ValidatedCluster) -> [(&'static str, Value); 12] {
    let controllers = cluster.controllers.as_ref();
    [
        ("brokers", json!(cluster.brokers)),
        ("controllers.replicas", json!(cluster.replicas(Role::Controller))),
        ("storage.storageClassName", json!(cluster.storage.storage_class_name)),
        ("controllers.storage.storageClassName", json!(controllers.map(|it| &it.storage.storage_class_name))),
        ("rebalance", json!(cluster.rebalance)),
        ("listeners", json!(cluster.listeners)),
        ("authorization", json!(cluster.super_users)),
        ("console", json!(cluster.console)),
        ("networkPolicy", json!(cluster.network_policy)),
        ("stopped", json!(cluster.is_stopped.then_some(true))),
        ("metadataVersion", json!(cluster.metadata_version.and_then(releases::name))),
        ("bootstrapAliases", json!(Some(&cluster.bootstrap_aliases).filter(|it| !it.is_empty()))),
    ]
}

/// Describes how the [`settings`] of two specs differ.
pub(super) fn changes(old: &ValidatedCluster, new: &ValidatedCluster) -> Vec<String> {
    let changed = settings(old).into_iter().zip(settings(new)).filter(|(old, new)| old != new);
    let describe = |(_, (field, value))| match value {
        Value::Array(_) | Value::Object(_) | Value::Null => format!("change {field}"),
        value => format!("change {field} to {value}"),
    };
    changed.map(describe).collect()
}

/// Postpones the restart of ready pods while the plan is waiting for approval.
pub(crate) fn postpone_roll(planned: Roll, pods: &[PodView], pending: Option<&str>) -> Roll {
    let Some(message) = pending else { return planned };
    let serves = |name: &String| pods.iter().any(|pod| pod.name == *name && pod.ready);
    match &planned {
        Roll::Stop { pods } if pods.iter().any(serves) => {
            Roll::Waiting { reason: "ApprovalPending", message: message.to_owned() }
        }
        _ => planned,
    }
}

/// Returns true if `step` is a repair, which needs no approval. Adding a voter counts as a repair if exactly one voter is
/// missing. Such a step either restores a lost voter, or finishes a quorum change that has already started.
pub(crate) fn is_repair(step: &Step, cluster: &ValidatedCluster, view: &ClusterView) -> bool {
    match step {
        Step::RemoveVoter { id, directory } => {
            view.observers.get(id).is_some_and(|new| new.directory != *directory)
        }
        Step::AddVoter(_) => view.voters.len() > 1 && view.voters.len() + 1 == cluster.voters().len(),
        Step::SetMinInSync(desired) => view.min_in_sync.is_none_or(|count| count < *desired),
        Step::Unthrottle(_) => true,
        Step::Move(_) | Step::Cordon { .. } | Step::Unregister(_) => false,
    }
}

/// The state of Kafka and of the changes that are in progress.
#[derive(Clone, Copy)]
pub(crate) struct Progress<'a> {
    pub(crate) view: Option<&'a ClusterView>,
    pub(crate) scaling: Option<&'a ScalingPlan>,
    pub(crate) migration: &'a VolumeMigration,
}

/// Lists the pending steps in order, or returns `None` if there are none.
pub(crate) fn plan(
    target: &Target,
    pods: &[PodView],
    current: CurrentNodes,
    Progress { view, scaling, migration }: Progress<'_>,
) -> Option<Plan> {
    let mut steps = Vec::new();
    let cluster = target.desired();
    let templates = target.proposed.as_ref().map(|new| [&target.cluster, new].map(pod_templates));
    let will_change = |role| {
        templates.as_ref().is_some_and(|[old, new]| new.contains_key(role) && old.get(role) != new.get(role))
    };
    let outdated: Vec<_> = pods
        .iter()
        .filter(|pod| pod.outdated || will_change(&pod.role))
        .map(|pod| pod.name.as_str())
        .collect();
    if !outdated.is_empty() {
        steps.push(format!("restart {}: the spec has changed", outdated.join(", ")));
    }
    if let Some(view) = view {
        steps.extend(quorum_steps(cluster, view, current));
        let leaving = scale_down::leaving(cluster, view, current);
        let affected = view.partitions.iter().filter(|it| it.replicas.iter().any(|id| leaving.contains(id)));
        if !leaving.is_empty() {
            let names: Vec<_> = leaving.iter().map(ToString::to_string).collect();
            let (names, count) = (names.join(", "), affected.count());
            let size = view.required_and_free_bytes(&leaving).map_or(String::new(), |(size, _)| {
                format!(" ({})", milena_core::quantity::format_bytes(size))
            });
            steps.push(format!(
                "stop brokers {names}, once {count} partitions{size} have moved to the others"
            ));
        }
    }
    match scaling {
        Some(ScalingPlan { progress: Some((_, message)), .. }) if steps.is_empty() => {
            steps.push(message.clone())
        }
        Some(ScalingPlan { step: Some(Step::SetMinInSync(count)), .. }) => {
            steps.push(format!("set min.insync.replicas of all brokers to {count}"));
        }
        Some(ScalingPlan { balance: Balance::Moving(count), .. }) if cluster.rebalance => {
            steps
                .push(format!("move {count} partitions or more, to balance the replicas across the brokers"));
        }
        _ => {}
    }
    if let VolumeMigration::Next { message, .. } | VolumeMigration::Waiting(message) = migration {
        steps.push(message.clone());
    }
    steps.extend(target.proposed.iter().flat_map(|new| changes(&target.cluster, new)));
    steps.extend(
        (cluster.object_storage != target.cluster.object_storage).then(|| "change objectStorage".to_owned()),
    );
    steps.extend(target.is_frozen.then(|| "change listeners and restart all brokers".to_owned()));
    steps.extend(target.destructive.iter().flat_map(|plan| plan.steps.clone()));
    let id = || target.destructive.as_ref().map_or_else(|| id(cluster), |plan| plan.id.clone());
    (!steps.is_empty() || target.proposed.is_some()).then(|| Plan { id: id(), steps })
}

fn quorum_steps(cluster: &ValidatedCluster, view: &ClusterView, current: CurrentNodes) -> Vec<String> {
    let names = |ids: &[String]| ids.join(", ");
    let to_add: Vec<_> =
        cluster.voters().filter(|id| !view.voters.keys().any(|voter| voter.0 == *id)).collect();
    let to_add: Vec<_> = to_add.iter().map(ToString::to_string).collect();
    let to_remove: Vec<_> = surplus_voters(cluster, view, current).map(|id| id.to_string()).collect();
    let mut steps = Vec::new();
    if !to_add.is_empty() {
        steps.push(format!("add nodes {} as voters to the metadata quorum", names(&to_add)));
    }
    if !to_remove.is_empty() {
        steps.push(format!("remove nodes {} from the metadata quorum", names(&to_remove)));
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::plan::tests::ready_pod;
    use crate::cluster::validate::layout::Layout;
    use crate::cluster::validate::validate;

    fn resource(spec: &str) -> KafkaCluster {
        let spec = format!("{{storage: {{size: 1Gi}}, {spec}}}");
        KafkaCluster::new("demo", serde_saphyr::from_str(&spec).unwrap())
    }

    fn pending_approval_for(resource: &KafkaCluster) -> Option<String> {
        let cluster = validate(resource, "uid", "image", Layout::for_new_cluster(&[])).unwrap();
        pending_approval(&cluster, resource)
    }

    #[test]
    fn an_approval_holds_for_one_plan() {
        assert_eq!(pending_approval_for(&resource("brokers: 3")), None);
        let mut manual = resource("brokers: 3, approval: Manual");
        let message = pending_approval_for(&manual).expect("the plan needs approval");
        let id = message.rsplit(' ').next().unwrap().to_owned();
        manual.metadata.annotations = Some([(APPROVED_PLAN.to_owned(), id)].into());
        assert_eq!(pending_approval_for(&manual), None);
        manual.spec.brokers = 5;
        assert!(pending_approval_for(&manual).is_some());
    }

    #[test]
    fn unready_pods_restart_without_approval() {
        let pod = |ready| PodView { outdated: true, ready, running: ready, ..ready_pod(0) };
        let stop = || Roll::Stop { pods: vec!["demo-broker-0".to_owned()] };
        assert_eq!(postpone_roll(stop(), &[pod(false)], Some("waits")), stop());
        assert_eq!(postpone_roll(stop(), &[pod(true)], None), stop());
        assert!(matches!(
            postpone_roll(stop(), &[pod(true)], Some("waits")),
            Roll::Waiting { reason: "ApprovalPending", .. }
        ));
    }
}
