//! Volumes of another storage class, one node after the other: its volume is given up while all others are in sync, the node
//! comes back with an empty one, and fills it from the others before the next one follows.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions, PropagationPolicy};
use kube::{Api, Client, ResourceExt};
use milena_protocol::NodeId;
use serde_json::json;

use super::roll::{Roll, rolling};
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::observe::{Node, ObservedCluster};
use crate::cluster::validate::ValidatedCluster;
use crate::names::Role;
use crate::report::told;

/// On a claim that the operator gave up: its pod may stop, and the records on the volume go.
const REPLACED_ANNOTATION: &str = "kafka.milena.dev/replaced";
/// Topics that a refusal names.
const NAMED_MAX: usize = 3;

/// Where the change of volumes stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Refill {
    /// All volumes are of the class that the spec asks for.
    Done,
    /// The volume of this node may be given up now.
    Next { role: Role, id: i32, message: String },
    /// Something has to happen first.
    Waiting(String),
    /// No volume can be given up without a loss.
    Refused(String),
}

/// Whether the operator gave this claim up, and its pod shall stop.
pub(crate) fn is_replaced(claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.deletion_timestamp.is_some() && claim.annotations().contains_key(REPLACED_ANNOTATION)
}

/// What the spec asks for and a claim has not. The default class is whatever a claim has.
fn differs(cluster: &ValidatedCluster, role: Role, class: Option<&str>) -> bool {
    cluster.storage_of(role).storage_class_name.as_deref().is_some_and(|wanted| class != Some(wanted))
}

fn class_of(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.storage_class_name.as_deref()
}

/// The next node whose volume is of another class. Pure. `view` is absent where nobody can be asked.
pub(crate) fn plan(
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    view: Option<&ClusterView>,
) -> Refill {
    let is_old = |(((role, id), _), claim): &(&(Node, i32), &std::sync::Arc<PersistentVolumeClaim>)| {
        cluster.roles().any(|it| it == *role)
            && cluster.ids(*role).contains(id)
            && differs(cluster, *role, class_of(claim))
    };
    let mut old: Vec<_> = observed.claims.iter().filter(is_old).map(|((node, _), _)| *node).collect();
    old.dedup();
    let Some((role, id)) = old.first().copied() else { return Refill::Done };
    let Some(view) = view else {
        return Refill::Refused("a single node has nowhere to get its records from again".to_owned());
    };
    let ids: Vec<_> = old.iter().map(|(_, id)| id.to_string()).collect();
    let message = format!("nodes {} have yet to get volumes of another class", ids.join(", "));
    if let Some(reason) = only_copies(view, NodeId(id)) {
        return Refill::Refused(reason);
    }
    let obstacle = view.unsettled().or_else(|| view.hold(&BTreeSet::from([NodeId(id)])));
    match obstacle {
        Some(obstacle) => Refill::Waiting(format!("{message}: {obstacle}")),
        None => Refill::Next { role, id, message },
    }
}

/// Lets no pod stop whose volume was given up while something is on it alone: a topic may have come since, or a replica gone.
pub(crate) fn hold(planned: Roll, observed: &ObservedCluster, view: Option<&ClusterView>) -> Roll {
    let Roll::Stop { pods } = &planned else { return planned };
    let is_stopped = |node: &Node| observed.pods.get(node).is_some_and(|pod| pods.contains(&pod.name_any()));
    let given_up = observed.claims.iter().filter(|(_, claim)| is_replaced(claim)).map(|((node, _), _)| node);
    let reason = given_up.filter(|node| is_stopped(node)).find_map(|(_, id)| match view {
        Some(view) => only_copies(view, NodeId(*id)),
        None => Some(format!("the cluster does not say what node {id} alone has")),
    });
    reason.map_or(planned, rolling)
}

/// What would be lost with the volume of a node.
fn only_copies(view: &ClusterView, node: NodeId) -> Option<String> {
    if view.only_voter() == Some(node) {
        return Some(format!("node {node} is the only one with the cluster's metadata"));
    }
    let is_only = |replicas: &[NodeId]| replicas == [node];
    let partitions = view.partitions.iter().filter(|it| is_only(&it.isr) || is_only(&it.replicas));
    let topics: BTreeSet<_> = partitions.map(|partition| partition.topic.as_str()).collect();
    let named: Vec<_> = topics.iter().take(NAMED_MAX).copied().collect();
    let more = match topics.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!topics.is_empty()).then(|| format!("node {node} has the only replica of {}{more}", named.join(", ")))
}

/// Gives the claims of a node up. Kubernetes keeps the volumes until the pod has stopped.
pub(crate) async fn give_up(
    client: &Client,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    node: Node,
) {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &cluster.key.namespace);
    for claim in observed.claims_of(node).filter(|claim| claim.metadata.deletion_timestamp.is_none()) {
        let name = claim.name_any();
        let mark = json!({"metadata": {"uid": claim.uid(), "annotations": {REPLACED_ANNOTATION: "true"}}});
        let preconditions = Preconditions { uid: claim.uid(), ..Preconditions::default() };
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
        let given_up = match api.patch(&name, &PatchParams::default(), &Patch::Merge(&mark)).await {
            Ok(_) => api.delete(&name, &params).await.map(drop),
            Err(error) => Err(error),
        };
        match given_up {
            Ok(()) => tracing::info!(cluster = %cluster.key, name, "given up for a volume of another class"),
            Err(error) => {
                tracing::warn!(cluster = %cluster.key, name, error = told(&error), "the volume was not given up, and is tried again");
            }
        }
    }
}

/// Takes away StatefulSets whose claims are to be of another class, and leaves their pods running: the next pass makes them
/// anew, which take the pods up again. True when there was one.
pub(crate) async fn renew_sets(
    client: &Client,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
) -> bool {
    let api: Api<StatefulSet> = Api::namespaced(client.clone(), &cluster.key.namespace);
    let mut renewed = false;
    for (role, set) in
        observed.stateful_sets.iter().filter(|(role, _)| cluster.roles().any(|it| it == **role))
    {
        let class = observed.claim_templates(*role).next().map(class_of);
        if class.is_none_or(|class| !differs(cluster, *role, class)) {
            continue;
        }
        renewed = true;
        let name = set.name_any();
        let preconditions = Preconditions { uid: set.uid(), ..Preconditions::default() };
        let params = DeleteParams {
            preconditions: Some(preconditions),
            propagation_policy: Some(PropagationPolicy::Orphan),
            ..DeleteParams::default()
        };
        match api.delete(&name, &params).await {
            Ok(_) => tracing::info!(cluster = %cluster.key, name, "made anew around its pods"),
            Err(error) => {
                tracing::warn!(cluster = %cluster.key, name, error = told(&error), "the claims stay as they are")
            }
        }
    }
    renewed
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::cluster::observe::kafka::{BrokerView, MetadataReplica, PartitionView};
    use crate::cluster::validate::layout::Layout;
    use crate::cluster::validate::validate;
    use crate::crd::KafkaCluster;

    fn cluster() -> ValidatedCluster {
        let spec = json!({"brokers": 3, "storage": {"size": "1Gi", "storageClassName": "fast"}});
        let cluster = KafkaCluster::new("demo", serde_json::from_value(spec).unwrap());
        validate(&cluster, "image", Layout::of_new(&[])).unwrap()
    }

    fn observed(classes: [&str; 3]) -> ObservedCluster {
        let claim = |(id, class): (i32, &str)| {
            let claim = json!({"metadata": {"name": "x"}, "spec": {"storageClassName": class}});
            (((Role::Broker, id), 0), Arc::new(serde_json::from_value(claim).unwrap()))
        };
        ObservedCluster { claims: (0..).zip(classes).map(claim).collect(), ..ObservedCluster::default() }
    }

    fn view(replicas: &[i32]) -> ClusterView {
        let ids: Vec<_> = replicas.iter().copied().map(NodeId).collect();
        let partition = PartitionView {
            topic: "a".to_owned(),
            isr: ids.clone(),
            replicas: ids,
            ..PartitionView::default()
        };
        let voter = MetadataReplica { caught_up: true, ..MetadataReplica::default() };
        ClusterView {
            leader: Some(NodeId(0)),
            voters: [0, 1, 2].map(|id| (NodeId(id), voter)).into(),
            brokers: [0, 1, 2].map(|id| (NodeId(id), BrokerView::default())).into(),
            partitions: vec![partition],
            ..ClusterView::default()
        }
    }

    #[test]
    fn volumes_of_another_class_are_replaced_one_by_one() {
        let full = view(&[0, 1, 2]);
        let next = |classes, view: &ClusterView| plan(&cluster(), &observed(classes), Some(view));
        assert!(matches!(next(["old", "old", "old"], &full), Refill::Next { id: 0, .. }));
        assert!(matches!(next(["fast", "old", "old"], &full), Refill::Next { id: 1, .. }));
        assert_eq!(next(["fast", "fast", "fast"], &full), Refill::Done);
        let mut behind = full.clone();
        behind.partitions[0].isr.pop();
        assert!(matches!(next(["fast", "old", "old"], &behind), Refill::Waiting(_)));
    }

    #[test]
    fn a_pod_keeps_a_volume_that_became_the_only_one() {
        let pod = json!({"metadata": {"name": "demo-broker-0"}});
        let claim = json!({"metadata": {
            "name": "x",
            "deletionTimestamp": "2026-01-01T00:00:00Z",
            "annotations": {REPLACED_ANNOTATION: "true"},
        }});
        let node = (Role::Broker, 0);
        let mut observed = observed(["old"; 3]);
        observed.pods.insert(node, Arc::new(serde_json::from_value(pod).unwrap()));
        let stop = || Roll::Stop { pods: vec!["demo-broker-0".to_owned()] };
        assert_eq!(hold(stop(), &observed, None), stop(), "its volume stays");
        observed.claims.insert((node, 0), Arc::new(serde_json::from_value(claim).unwrap()));
        assert_eq!(hold(stop(), &observed, Some(&view(&[0, 1]))), stop());
        for view in [Some(&view(&[0])), None] {
            assert!(matches!(hold(stop(), &observed, view), Roll::Waiting { .. }), "{view:?}");
        }
    }

    #[test]
    fn nothing_is_given_up_that_nobody_else_has() {
        let refusal = "node 0 has the only replica of a".to_owned();
        assert_eq!(plan(&cluster(), &observed(["old"; 3]), Some(&view(&[0]))), Refill::Refused(refusal));
        assert!(matches!(plan(&cluster(), &observed(["old"; 3]), None), Refill::Refused(_)));
    }
}
