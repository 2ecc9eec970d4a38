//! Migrates volumes to another storage class, one node at a time. A node's PVCs are deleted once their replacements have bound,
//! and while all other nodes are in sync. The node restarts with empty volumes and replicates its data from the others before the
//! next node follows.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use milena_core::quantity::is_less;
use milena_protocol::NodeId;

use super::pvcs::capacity;
use super::roll::{Roll, rolling};
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::observe::{Node, ObservedCluster, requested_size};
use crate::cluster::validate::ValidatedCluster;
use crate::names::Role;

/// Annotation on a PVC that the operator is replacing. The operator may stop the pod that uses the PVC. The volume and its
/// records are then deleted.
pub(crate) const REPLACED_ANNOTATION: &str = "kafka.milena.dev/replaced";
/// The init container that Velero adds to a restored pod.
const RESTORE_CONTAINER: &str = "restore-wait";
/// Maximum number of topics listed by name in a message.
const NAMED_MAX: usize = 3;

/// The state of a volume migration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum VolumeMigration {
    /// All volumes have the storage class of the spec.
    Done,
    /// The volumes of this node may be replaced now.
    Next { role: Role, id: i32, message: String },
    /// The migration must wait, for the given reason.
    Waiting(String),
    /// Replacing a volume would lose data.
    Blocked(String),
}

/// Returns true if the operator has requested the deletion of this PVC in order to replace it. The deletion completes only after
/// the pod that uses the PVC has stopped.
pub(crate) fn is_replaced(pvc: &PersistentVolumeClaim) -> bool {
    pvc.metadata.deletion_timestamp.is_some() && pvc.annotations().contains_key(REPLACED_ANNOTATION)
}

/// Returns true if the spec sets a storage class other than `class`. If the spec sets none, any class is accepted.
pub(crate) fn differs(cluster: &ValidatedCluster, role: Role, class: Option<&str>) -> bool {
    cluster.storage_of(role).storage_class_name.as_deref().is_some_and(|desired| class != Some(desired))
}

pub(crate) fn class_of(pvc: &PersistentVolumeClaim) -> Option<&str> {
    pvc.spec.as_ref()?.storage_class_name.as_deref()
}

/// Chooses the next node whose volumes have the wrong storage class. Does no I/O. `view` is `None` if there is no cluster to
/// query.
pub(crate) fn plan(
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    view: Option<&ClusterView>,
) -> VolumeMigration {
    let is_old = |(((role, id), _), pvc): &(&(Node, i32), &std::sync::Arc<PersistentVolumeClaim>)| {
        cluster.roles().any(|it| it == *role)
            && cluster.ids(*role).contains(id)
            && differs(cluster, *role, class_of(pvc))
    };
    let mut old: Vec<_> = observed.pvcs.iter().filter(is_old).map(|((node, _), _)| *node).collect();
    old.dedup();
    let Some((role, id)) = old.first().copied() else { return VolumeMigration::Done };
    let Some(view) = view else {
        return VolumeMigration::Blocked(
            "a single node has no other replica to restore its records from".to_owned(),
        );
    };
    let ids: Vec<_> = old.iter().map(|(_, id)| id.to_string()).collect();
    let message = format!("nodes {} still need volumes of the new storage class", ids.join(", "));
    if let Some(reason) = only_copies(view, NodeId(id)).or_else(|| shrinks(cluster, observed, (role, id))) {
        return VolumeMigration::Blocked(reason);
    }
    let blocker = view.sync_problem().or_else(|| view.stop_blocker(&BTreeSet::from([NodeId(id)])));
    match blocker {
        Some(blocker) => VolumeMigration::Waiting(format!("{message}: {blocker}")),
        None => VolumeMigration::Next { role, id, message },
    }
}

/// Postpones the rolling restart if it would delete the only copy of some data. Stopping a pod deletes those of its volumes whose
/// PVCs are deleted. The check in `plan` is not enough, because a topic may have been created or a replica lost since that
/// check.
pub(crate) fn postpone_roll(planned: Roll, observed: &ObservedCluster, view: Option<&ClusterView>) -> Roll {
    let Roll::Stop { pods } = &planned else { return planned };
    if let Some(pod) =
        observed.pods.values().find(|pod| pods.contains(&pod.name_any()) && is_being_restored(pod))
    {
        return rolling(format!("Velero is restoring the volumes of {}", pod.name_any()));
    }
    let is_stopped = |node: &Node| observed.pods.get(node).is_some_and(|pod| pods.contains(&pod.name_any()));
    let replaced = observed
        .pvcs
        .iter()
        .filter(|(_, pvc)| pvc.metadata.deletion_timestamp.is_some())
        .map(|((node, _), _)| node);
    let reason = replaced.filter(|node| is_stopped(node)).find_map(|(_, id)| match view {
        Some(view) => only_copies(view, NodeId(*id)),
        None => Some(format!("cannot check whether node {id} has the only copy of any data")),
    });
    reason.map_or(planned, rolling)
}

/// Returns true if the pod waits for Velero's File System Backup. Its successor would start with a part of the files.
pub(super) fn is_being_restored(pod: &Pod) -> bool {
    let mut containers = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    containers.any(|it| it.name == RESTORE_CONTAINER)
        && !conditions.any(|it| it.type_ == "Initialized" && it.status == "True")
}

/// Describes a volume of the node whose data may not fit into its replacement.
fn shrinks(cluster: &ValidatedCluster, observed: &ObservedCluster, node: Node) -> Option<String> {
    let size = &cluster.storage_of(node.0).size;
    // A volume can be larger than its request, and a failed expansion leaves a request that is larger than the volume.
    let is_larger = |pvc: &PersistentVolumeClaim| {
        [capacity(pvc), requested_size(pvc)].iter().all(|old| old.is_some_and(|old| is_less(size, old)))
    };
    let pvc = observed.pvcs_of(node).find(|pvc| is_larger(pvc))?;
    Some(format!("the PVC {} is larger than the size {size} in the spec", pvc.name_any()))
}

/// Describes the data that would be lost with the volumes of `node`, if any.
pub(super) fn only_copies(view: &ClusterView, node: NodeId) -> Option<String> {
    if view.only_voter() == Some(node) {
        return Some(format!("node {node} is the only one with the cluster's metadata"));
    }
    // If a partition is offline, its ISR is empty, and any of its replicas may be the only one with all records.
    let partitions = view
        .partitions
        .iter()
        .filter(|it| it.replicas.contains(&node) && it.isr.iter().all(|id| *id == node));
    let topics: BTreeSet<_> = partitions.map(|partition| partition.topic.as_str()).collect();
    let named: Vec<_> = topics.iter().take(NAMED_MAX).copied().collect();
    let more = match topics.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!topics.is_empty()).then(|| format!("node {node} has the only replica of {}{more}", named.join(", ")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use std::sync::Arc;

    use super::*;
    use crate::cluster::observe::kafka::{BrokerView, MetadataReplica};
    use crate::cluster::plan::tests::in_sync;
    use crate::cluster::validate::layout::Layout;
    use crate::cluster::validate::validate;
    use crate::crd::KafkaCluster;

    fn cluster() -> ValidatedCluster {
        let spec = json!({"brokers": 3, "storage": {"size": "1Gi", "storageClassName": "fast"}});
        let cluster = KafkaCluster::new("demo", serde_json::from_value(spec).unwrap());
        validate(&cluster, "uid", "image", Layout::for_new_cluster(&[])).unwrap()
    }

    fn observed(classes: [&str; 3]) -> ObservedCluster {
        let pvc = |(id, class): (i32, &str)| {
            let pvc = json!({"metadata": {"name": "x"}, "spec": {"storageClassName": class}});
            (((Role::Broker, id), 0), Arc::new(serde_json::from_value(pvc).unwrap()))
        };
        ObservedCluster { pvcs: (0..).zip(classes).map(pvc).collect(), ..ObservedCluster::default() }
    }

    fn view(replicas: &[i32]) -> ClusterView {
        let voter = MetadataReplica { caught_up: true, ..MetadataReplica::default() };
        ClusterView {
            leader: Some(NodeId(0)),
            voters: [0, 1, 2].map(|id| (NodeId(id), voter)).into(),
            brokers: [0, 1, 2].map(|id| (NodeId(id), BrokerView::default())).into(),
            partitions: vec![in_sync("a", 0, replicas)],
            ..ClusterView::default()
        }
    }

    #[test]
    fn volumes_of_another_class_are_replaced_one_by_one() {
        let full = view(&[0, 1, 2]);
        let next = |classes, view: &ClusterView| plan(&cluster(), &observed(classes), Some(view));
        assert!(matches!(next(["old", "old", "old"], &full), VolumeMigration::Next { id: 0, .. }));
        assert!(matches!(next(["fast", "old", "old"], &full), VolumeMigration::Next { id: 1, .. }));
        assert_eq!(next(["fast", "fast", "fast"], &full), VolumeMigration::Done);
        let mut behind = full.clone();
        behind.partitions[0].isr.pop();
        assert!(matches!(next(["fast", "old", "old"], &behind), VolumeMigration::Waiting(_)));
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
        assert_eq!(postpone_roll(stop(), &observed, None), stop(), "its volume is not being replaced");
        observed.pvcs.insert((node, 0), Arc::new(serde_json::from_value(pvc).unwrap()));
        assert_eq!(postpone_roll(stop(), &observed, Some(&view(&[0, 1]))), stop());
        for view in [Some(&view(&[0])), None] {
            assert!(matches!(postpone_roll(stop(), &observed, view), Roll::Waiting { .. }), "{view:?}");
        }
    }

    #[test]
    fn pod_that_is_being_restored_is_kept_although_its_pvc_is_missing() {
        let set = json!({"spec": {"selector": {}, "template": {}, "volumeClaimTemplates": [{}]}});
        let mut observed = ObservedCluster::default();
        observed.stateful_sets.insert(Role::Broker, Arc::new(serde_json::from_value(set).unwrap()));
        for (name, deleted) in [("other", 1), (RESTORE_CONTAINER, 0)] {
            let pod = json!({"spec": {"containers": [], "initContainers": [{"name": name}]}});
            observed.pods.insert((Role::Broker, 0), Arc::new(serde_json::from_value(pod).unwrap()));
            assert_eq!(
                super::super::pvcs::plan(&cluster(), &observed, None).waiting_pods.len(),
                deleted,
                "{name}"
            );
        }
    }

    #[test]
    fn volume_with_the_only_copy_is_not_replaced() {
        let reason = "node 0 has the only replica of a".to_owned();
        assert_eq!(
            plan(&cluster(), &observed(["old"; 3]), Some(&view(&[0]))),
            VolumeMigration::Blocked(reason)
        );
        assert!(matches!(plan(&cluster(), &observed(["old"; 3]), None), VolumeMigration::Blocked(_)));
    }
}
