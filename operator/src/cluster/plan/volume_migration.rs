//! Migrates volumes to another storage class, one node at a time. A node's PVCs are deleted while all other nodes are in sync.
//! The node restarts with empty volumes and replicates its data from the others before the next node follows.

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

/// Annotation on a PVC that the operator is replacing. Its pod may be stopped, which deletes the records on the volume.
const REPLACED_ANNOTATION: &str = "kafka.milena.dev/replaced";
/// Maximum number of topics listed by name in a message.
const NAMED_MAX: usize = 3;

/// The state of a volume migration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Refill {
    /// All volumes have the storage class of the spec.
    Done,
    /// The volumes of this node may be replaced now.
    Next { role: Role, id: i32, message: String },
    /// The migration must wait, for the given reason.
    Waiting(String),
    /// Replacing a volume would lose data.
    Refused(String),
}

/// Returns true if the operator has deleted this PVC to replace it, so that its pod must stop.
pub(crate) fn is_replaced(pvc: &PersistentVolumeClaim) -> bool {
    pvc.metadata.deletion_timestamp.is_some() && pvc.annotations().contains_key(REPLACED_ANNOTATION)
}

/// Returns true if the spec sets a storage class other than `class`. If the spec sets none, any class is accepted.
fn differs(cluster: &ValidatedCluster, role: Role, class: Option<&str>) -> bool {
    cluster.storage_of(role).storage_class_name.as_deref().is_some_and(|desired| class != Some(desired))
}

fn class_of(pvc: &PersistentVolumeClaim) -> Option<&str> {
    pvc.spec.as_ref()?.storage_class_name.as_deref()
}

/// Chooses the next node whose volumes have the wrong storage class. Does no I/O. `view` is `None` if there is no cluster to
/// query.
pub(crate) fn plan(
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    view: Option<&ClusterView>,
) -> Refill {
    let is_old = |(((role, id), _), pvc): &(&(Node, i32), &std::sync::Arc<PersistentVolumeClaim>)| {
        cluster.roles().any(|it| it == *role)
            && cluster.ids(*role).contains(id)
            && differs(cluster, *role, class_of(pvc))
    };
    let mut old: Vec<_> = observed.claims.iter().filter(is_old).map(|((node, _), _)| *node).collect();
    old.dedup();
    let Some((role, id)) = old.first().copied() else { return Refill::Done };
    let Some(view) = view else {
        return Refill::Refused("a single node has no other replica to restore its records from".to_owned());
    };
    let ids: Vec<_> = old.iter().map(|(_, id)| id.to_string()).collect();
    let message = format!("nodes {} still need volumes of the new storage class", ids.join(", "));
    if let Some(reason) = only_copies(view, NodeId(id)) {
        return Refill::Refused(reason);
    }
    let blocker = view.unsettled().or_else(|| view.hold(&BTreeSet::from([NodeId(id)])));
    match blocker {
        Some(blocker) => Refill::Waiting(format!("{message}: {blocker}")),
        None => Refill::Next { role, id, message },
    }
}

/// Postpones stopping a pod whose volume is being replaced while that volume holds the only copy of some data. A topic may have
/// been created, or a replica lost, since the PVC was deleted.
pub(crate) fn hold(planned: Roll, observed: &ObservedCluster, view: Option<&ClusterView>) -> Roll {
    let Roll::Stop { pods } = &planned else { return planned };
    let is_stopped = |node: &Node| observed.pods.get(node).is_some_and(|pod| pods.contains(&pod.name_any()));
    let replaced = observed.claims.iter().filter(|(_, pvc)| is_replaced(pvc)).map(|((node, _), _)| node);
    let reason = replaced.filter(|node| is_stopped(node)).find_map(|(_, id)| match view {
        Some(view) => only_copies(view, NodeId(*id)),
        None => Some(format!("cannot check whether node {id} has the only copy of any data")),
    });
    reason.map_or(planned, rolling)
}

/// Describes the data that would be lost with the volumes of `node`, if any.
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

/// Marks and deletes the PVCs of a node. Kubernetes keeps the volumes until the pod has stopped.
pub(crate) async fn give_up(
    client: &Client,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    node: Node,
) {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &cluster.key.namespace);
    for pvc in observed.claims_of(node).filter(|pvc| pvc.metadata.deletion_timestamp.is_none()) {
        let name = pvc.name_any();
        let patch = json!({"metadata": {"uid": pvc.uid(), "annotations": {REPLACED_ANNOTATION: "true"}}});
        let preconditions = Preconditions { uid: pvc.uid(), ..Preconditions::default() };
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
        let result = match api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await {
            Ok(_) => api.delete(&name, &params).await.map(drop),
            Err(error) => Err(error),
        };
        match result {
            Ok(()) => tracing::info!(cluster = %cluster.key, name, "deleted PVC to change its storage class"),
            Err(error) => {
                tracing::warn!(cluster = %cluster.key, name, error = told(&error), "cannot delete PVC; will retry");
            }
        }
    }
}

/// Deletes the StatefulSets whose PVC template has the wrong storage class, and leaves their pods running. The next reconcile
/// recreates the StatefulSets, which adopt the pods. Returns true if any StatefulSet needed this.
pub(crate) async fn renew_sets(
    client: &Client,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
) -> bool {
    let api: Api<StatefulSet> = Api::namespaced(client.clone(), &cluster.key.namespace);
    let mut any_outdated = false;
    for (role, set) in
        observed.stateful_sets.iter().filter(|(role, _)| cluster.roles().any(|it| it == **role))
    {
        let class = observed.claim_templates(*role).next().map(class_of);
        if class.is_none_or(|class| !differs(cluster, *role, class)) {
            continue;
        }
        any_outdated = true;
        let name = set.name_any();
        let preconditions = Preconditions { uid: set.uid(), ..Preconditions::default() };
        let params = DeleteParams {
            preconditions: Some(preconditions),
            propagation_policy: Some(PropagationPolicy::Orphan),
            ..DeleteParams::default()
        };
        match api.delete(&name, &params).await {
            Ok(_) => tracing::info!(cluster = %cluster.key, name, "deleted StatefulSet to recreate it; its pods keep running"),
            Err(error) => {
                tracing::warn!(cluster = %cluster.key, name, error = told(&error), "cannot delete StatefulSet to change its storage class")
            }
        }
    }
    any_outdated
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
        let pvc = |(id, class): (i32, &str)| {
            let pvc = json!({"metadata": {"name": "x"}, "spec": {"storageClassName": class}});
            (((Role::Broker, id), 0), Arc::new(serde_json::from_value(pvc).unwrap()))
        };
        ObservedCluster { claims: (0..).zip(classes).map(pvc).collect(), ..ObservedCluster::default() }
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
        let pvc = json!({"metadata": {
            "name": "x",
            "deletionTimestamp": "2026-01-01T00:00:00Z",
            "annotations": {REPLACED_ANNOTATION: "true"},
        }});
        let node = (Role::Broker, 0);
        let mut observed = observed(["old"; 3]);
        observed.pods.insert(node, Arc::new(serde_json::from_value(pod).unwrap()));
        let stop = || Roll::Stop { pods: vec!["demo-broker-0".to_owned()] };
        assert_eq!(hold(stop(), &observed, None), stop(), "its volume is not being replaced");
        observed.claims.insert((node, 0), Arc::new(serde_json::from_value(pvc).unwrap()));
        assert_eq!(hold(stop(), &observed, Some(&view(&[0, 1]))), stop());
        for view in [Some(&view(&[0])), None] {
            assert!(matches!(hold(stop(), &observed, view), Roll::Waiting { .. }), "{view:?}");
        }
    }

    #[test]
    fn nothing_is_given_up_that_nobody_else_has() {
        let reason = "node 0 has the only replica of a".to_owned();
        assert_eq!(plan(&cluster(), &observed(["old"; 3]), Some(&view(&[0]))), Refill::Refused(reason));
        assert!(matches!(plan(&cluster(), &observed(["old"; 3]), None), Refill::Refused(_)));
    }
}
