//! What the operator is about to do to a cluster that runs, for its status, and whether it may. Pure.
//!
//! With `approval: Manual` it waits until an annotation names the plan. The id of a plan follows from what the cluster is to be, so
//! an approval holds until all of it is done, and for nothing else. Objects are applied all the same, pods that do not run are
//! replaced, and a voter that lost its metadata log votes again: repairs do not wait.

use std::collections::BTreeMap;

use serde_json::json;

use super::nodes::Present;
use super::quorum::surplus_voters;
use super::roll::{PodView, Roll};
use super::scale_down;
use super::scale_up::{Balance, Growth, Step};
use super::volume_migration::Refill;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::resources::hash_of;
use crate::cluster::validate::ValidatedCluster;
use crate::crd::{APPROVED_PLAN, Approval, KafkaCluster, Plan};
use crate::names::Role;

/// What is awaited before a plan begins; none where it may.
pub(crate) fn awaited(
    cluster: &ValidatedCluster,
    resource: &KafkaCluster,
    observed: &ObservedCluster,
) -> Option<String> {
    let id = id(cluster, observed);
    let approved = resource.metadata.annotations.as_ref().and_then(|all| all.get(APPROVED_PLAN));
    let waits = resource.spec.approval == Approval::Manual && approved != Some(&id);
    waits.then(|| format!("waits for the annotation {APPROVED_PLAN}: {id}"))
}

/// What the cluster is to be: its numbers of nodes, their volumes, and the newest revision of their pods.
fn id(cluster: &ValidatedCluster, observed: &ObservedCluster) -> String {
    let revision = |role: &Role| {
        let set = observed.stateful_sets.get(role)?;
        set.status.as_ref()?.update_revision.clone()
    };
    let classes = |role| &cluster.storage_of(role).storage_class_name;
    let roles: BTreeMap<_, _> =
        cluster.roles().map(|role| (role.as_str(), (revision(&role), classes(role)))).collect();
    let controllers = cluster.controllers.as_ref().map(|controllers| controllers.replicas);
    hash_of(&json!([cluster.brokers, controllers, cluster.rebalance, roles]).to_string())
}

/// What waits with the plan: pods that serve are not restarted.
pub(crate) fn hold(planned: Roll, pods: &[PodView], awaited: Option<&str>) -> Roll {
    let Some(message) = awaited else { return planned };
    let serves = |name: &String| pods.iter().any(|pod| pod.name == *name && pod.ready);
    match &planned {
        Roll::Stop { pods } if pods.iter().any(serves) => {
            Roll::Waiting { reason: "ApprovalPending", message: message.to_owned() }
        }
        _ => planned,
    }
}

/// Whether a step makes good what was lost. A quorum that lacks one of its voters lost it, or is about to be complete.
pub(crate) fn is_repair(step: &Step, cluster: &ValidatedCluster, view: &ClusterView) -> bool {
    match step {
        Step::RemoveVoter { id, directory } => {
            view.observers.get(id).is_some_and(|new| new.directory != *directory)
        }
        Step::AddVoter(_) => view.voters.len() > 1 && view.voters.len() + 1 == cluster.voters().len(),
        Step::SetMinInSync(wanted) => view.min_in_sync.is_none_or(|count| count < *wanted),
        Step::Unthrottle(_) => true,
        Step::Move(_) | Step::Cordon { .. } | Step::Unregister(_) => false,
    }
}

/// What is going to happen, in this order; none where nothing is.
pub(crate) fn plan(
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    (pods, present): (&[PodView], Present),
    (view, growth, refill): (Option<&ClusterView>, Option<&Growth>, &Refill),
) -> Option<Plan> {
    let mut steps = Vec::new();
    let outdated: Vec<_> = pods.iter().filter(|pod| pod.outdated).map(|pod| pod.name.as_str()).collect();
    if !outdated.is_empty() {
        steps.push(format!("restart {}: the spec has changed", outdated.join(", ")));
    }
    if let Some(view) = view {
        steps.extend(of_quorum(cluster, view, present));
        let leaving = scale_down::leaving(cluster, view, present);
        let there = view.partitions.iter().filter(|it| it.replicas.iter().any(|id| leaving.contains(id)));
        if !leaving.is_empty() {
            let names: Vec<_> = leaving.iter().map(ToString::to_string).collect();
            let (names, count) = (names.join(", "), there.count());
            let size = view
                .room(&leaving)
                .map_or(String::new(), |(size, _)| format!(" ({})", crate::quantity::shown(size)));
            steps.push(format!(
                "stop brokers {names}, once {count} partitions{size} have moved to the others"
            ));
        }
    }
    match growth {
        Some(Growth { progress: Some((_, message)), .. }) if steps.is_empty() => steps.push(message.clone()),
        Some(Growth { step: Some(Step::SetMinInSync(count)), .. }) => {
            steps.push(format!("set min.insync.replicas of all brokers to {count}"));
        }
        Some(Growth { balance: Balance::Moving(count), .. }) if cluster.rebalance => {
            steps.push(format!(
                "move {count} partitions or more, so that brokers have about as many replicas"
            ));
        }
        _ => {}
    }
    if let Refill::Next { message, .. } | Refill::Waiting(message) = refill {
        steps.push(message.clone());
    }
    (!steps.is_empty()).then(|| Plan { id: id(cluster, observed), steps })
}

fn of_quorum(cluster: &ValidatedCluster, view: &ClusterView, present: Present) -> Vec<String> {
    let names = |ids: &[String]| ids.join(", ");
    let come: Vec<_> =
        cluster.voters().filter(|id| !view.voters.keys().any(|voter| voter.0 == *id)).collect();
    let come: Vec<_> = come.iter().map(ToString::to_string).collect();
    let go: Vec<_> = surplus_voters(cluster, view, present).map(|id| id.to_string()).collect();
    let mut steps = Vec::new();
    if !come.is_empty() {
        steps.push(format!("let nodes {} vote in the metadata quorum", names(&come)));
    }
    if !go.is_empty() {
        steps.push(format!("take nodes {} out of the metadata quorum", names(&go)));
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::validate::layout::Layout;
    use crate::cluster::validate::validate;

    fn resource(spec: &str) -> KafkaCluster {
        let spec = format!("{{storage: {{size: 1Gi}}, {spec}}}");
        KafkaCluster::new("demo", serde_saphyr::from_str(&spec).unwrap())
    }

    fn awaited_of(resource: &KafkaCluster) -> Option<String> {
        let cluster = validate(resource, "image", Layout::of_new(&[])).unwrap();
        awaited(&cluster, resource, &ObservedCluster::default())
    }

    #[test]
    fn an_approval_holds_for_one_plan() {
        assert_eq!(awaited_of(&resource("brokers: 3")), None);
        let mut manual = resource("brokers: 3, approval: Manual");
        let message = awaited_of(&manual).expect("it waits");
        let id = message.rsplit(' ').next().unwrap().to_owned();
        manual.metadata.annotations = Some([(APPROVED_PLAN.to_owned(), id)].into());
        assert_eq!(awaited_of(&manual), None);
        manual.spec.brokers = 5;
        assert!(awaited_of(&manual).is_some());
    }

    #[test]
    fn pods_that_serve_nobody_do_not_wait() {
        let pod = |ready| PodView {
            id: milena_protocol::NodeId(0),
            role: Role::Broker,
            name: "demo-broker-0".to_owned(),
            outdated: true,
            ready,
            running: ready,
            stopping: false,
        };
        let stop = || Roll::Stop { pods: vec!["demo-broker-0".to_owned()] };
        assert_eq!(hold(stop(), &[pod(false)], Some("waits")), stop());
        assert_eq!(hold(stop(), &[pod(true)], None), stop());
        assert!(matches!(
            hold(stop(), &[pod(true)], Some("waits")),
            Roll::Waiting { reason: "ApprovalPending", .. }
        ));
    }
}
