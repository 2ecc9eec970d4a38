//! Migrates volumes to another storage class, one node at a time. A node's PVCs are deleted once their replacements have bound,
//! and while all other nodes are in sync. The node restarts with empty volumes and replicates its data from the others before the
//! next node follows.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use milena_protocol::NodeId;

use super::pvc::{class_of, differs, in_use, is_replaced};
use super::{PvcPlan, size};
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::objects::Node;
use crate::cluster::objects::pod::pod_failure;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::observe::kafka::ClusterView;
use crate::conditions::Health;
use crate::names::Role;

/// Maximum number of topics listed by name in a message.
const NAMED_MAX: usize = 3;

/// The state of a volume migration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum VolumeMigration {
    /// All volumes have the storage class of the spec.
    #[default]
    Done,
    /// The volumes of this node may be replaced now.
    Next { role: Role, id: i32, message: String },
    /// The migration must wait, for the given reason.
    Waiting(String),
    /// Replacing a volume would lose data.
    Blocked(String),
}

/// Chooses the next node whose volumes have the wrong storage class. Does no I/O. `view` is `None` if there is no cluster to
/// query.
pub(crate) fn plan(
    cluster: &ApprovedSpec,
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
    if let Some(reason) =
        only_copies(view, NodeId(id)).or_else(|| size::shrinks(cluster, observed, (role, id)))
    {
        return VolumeMigration::Blocked(reason);
    }
    let blocker = view.sync_problem().or_else(|| view.stop_blocker(&BTreeSet::from([NodeId(id)])));
    match blocker {
        Some(blocker) => VolumeMigration::Waiting(format!("{message}: {blocker}")),
        None => VolumeMigration::Next { role, id, message },
    }
}

/// Describes the data that would be lost with the volumes of `node`, if any.
pub(crate) fn only_copies(view: &ClusterView, node: NodeId) -> Option<String> {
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

/// Describes a PVC that is being deleted although the operator is not replacing it.
pub(crate) fn deleted(cluster: &ApprovedSpec, observed: &ObservedCluster) -> Option<String> {
    let (_, pvc) = in_use(cluster, observed)
        .find(|(_, pvc)| pvc.metadata.deletion_timestamp.is_some() && !is_replaced(pvc))?;
    Some(format!("the PVC {} is deleted; its node loses the volume at the next restart", pvc.name_any()))
}

/// Returns the state of a migration to another storage class. `message` describes its progress.
pub(crate) fn replacing(message: &str, plan: &PvcPlan, observed: &ObservedCluster) -> Health {
    let unbound = plan
        .replacement
        .as_ref()
        .and_then(|it| it.unbound())
        .filter(|_| !observed.replacement_pvcs.is_empty());
    let Some(pvc) = unbound else { return Health::progressing("ReplacingVolumes", message) };
    let message = format!("{message}: the PVC {pvc} is not usable yet, so the old volume stays");
    match observed.replacement_pods.iter().find_map(|pod| pod_failure(pod)) {
        Some((_, failure)) => Health::failing("ReplacementNotBound", format!("{message}: {failure}")),
        None => Health::progressing("ReplacingVolumes", message),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::cluster::approve::ApprovedSpec;
    use crate::cluster::objects::pod::RESTORE_CONTAINER;
    use crate::cluster::observe::kafka::{BrokerView, MetadataReplica};
    use crate::cluster::plan::tests::in_sync;
    use crate::cluster::validate::layout::Layout;
    use crate::cluster::validate::validate;
    use crate::cluster::volumes;
    use crate::crd::KafkaCluster;

    fn cluster() -> ApprovedSpec {
        let spec = json!({"brokers": 3, "storage": {"size": "1Gi", "storageClassName": "fast"}});
        let cluster = KafkaCluster::new("demo", serde_json::from_value(spec).unwrap());
        validate(&cluster, "uid", "image", Layout::for_new_cluster(&[])).unwrap().into()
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
    fn pod_that_is_being_restored_is_kept_although_its_pvc_is_missing() {
        let set = json!({"spec": {"selector": {}, "template": {}, "volumeClaimTemplates": [{}]}});
        let mut observed = ObservedCluster::default();
        observed.stateful_sets.insert(Role::Broker, Arc::new(serde_json::from_value(set).unwrap()));
        for (name, deleted) in [("other", 1), (RESTORE_CONTAINER, 0)] {
            let pod = json!({"spec": {"containers": [], "initContainers": [{"name": name}]}});
            observed.pods.insert((Role::Broker, 0), Arc::new(serde_json::from_value(pod).unwrap()));
            assert_eq!(
                volumes::plan(&cluster(), &observed, None, false).waiting_pods.len(),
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
