//! Detects that a cluster with a backup has lost all its volumes. This module does no I/O.
//!
//! Nodes with empty volumes wait for the existing metadata quorum. If no volume is left, they need initial voters again, so that
//! a new quorum can restore the backup. A StatefulSet replaces a deleted PVC at once, so the operator may never see it missing.
//! It therefore compares creation times, which all come from the API server. It deletes no PVC.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::pvc::RESTORED_LABEL;
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::objects::Node;
use crate::cluster::observe::ObservedCluster;
use crate::crd::ObjectStorage;

/// The annotation with the [`VolumeRecord`].
pub(crate) const VOLUMES_ANNOTATION: &str = "kafka.milena.dev/used-volumes";
/// Pod annotation that changes with each loss. The pods then restart and read the initial voters.
pub(crate) const LOSS_ANNOTATION: &str = "kafka.milena.dev/lost-volumes";

/// Creation times of volumes, in seconds since the Unix epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VolumeRecord {
    /// The newest volume whose node has had the cluster's metadata.
    pub(crate) used: Option<i64>,
    /// The value of `used` at the last loss.
    pub(crate) lost: Option<i64>,
}

/// Returns the record to store. After a new loss, also replaces `first_voters`. Both are written to the same ConfigMap.
pub(crate) fn plan(
    cluster: &ApprovedSpec,
    observed: &ObservedCluster,
    first_voters: &mut Vec<i32>,
) -> VolumeRecord {
    if !cluster.object_storage.as_ref().is_some_and(ObjectStorage::backs_up) {
        return VolumeRecord::default();
    }
    let before: VolumeRecord = observed.record(&cluster.key, VOLUMES_ANNOTATION).unwrap_or_default();
    let volumes = creation_times(cluster, observed);
    let has_metadata = |node: &Node| observed.backups.get(node).is_some_and(|it| it.timeline.is_some());
    let in_use = volumes.iter().filter(|(node, _)| has_metadata(node)).map(|(_, created)| *created);
    let used = in_use.max().flatten().max(before.used);
    // A new PVC can be bound to a retained volume.
    let is_empty =
        |node: Node| observed.backups.get(&node).is_some_and(|it| !it.knows_voters && it.timeline.is_none());
    let is_lost = used > before.lost
        && volumes.iter().all(|(_, created)| *created > used)
        && !observed.pvcs.values().any(|pvc| is_copy(pvc))
        && cluster.roles().all(|role| cluster.ids(role).all(|id| is_empty((role, id))));
    let voters = Vec::from_iter(cluster.voters());
    if is_lost
        && *first_voters != voters
        && cluster.object_storage.as_ref().is_some_and(ObjectStorage::restores)
    {
        *first_voters = voters;
        return VolumeRecord { used, lost: used };
    }
    VolumeRecord { used, ..before }
}

/// Lists all volumes, including those of removed nodes. An ephemeral volume is as old as its pod.
fn creation_times(cluster: &ApprovedSpec, observed: &ObservedCluster) -> Vec<(Node, Option<i64>)> {
    let pvcs = observed.pvcs.iter().map(|((node, _), pvc)| (*node, pvc.creation_timestamp()));
    let pods = observed.pods.iter().filter(|((role, _), _)| cluster.storage_of(*role).ephemeral);
    let volumes = pvcs.chain(pods.map(|(node, pod)| (*node, pod.creation_timestamp())));
    volumes.map(|(node, time)| (node, time.map(|time| time.0.as_second()))).collect()
}

/// Returns true if a snapshot or Velero fills the volume.
fn is_copy(pvc: &PersistentVolumeClaim) -> bool {
    pvc.labels().contains_key(RESTORED_LABEL)
        || pvc.spec.as_ref().is_some_and(|spec| spec.data_source.is_some() || spec.data_source_ref.is_some())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::cluster::objects::Kind;
    use crate::cluster::observe::object_storage::BackupReport;
    use crate::cluster::validate::layout::Layout;
    use crate::cluster::validate::validate;
    use crate::crd::KafkaCluster;
    use crate::names::Role;

    const USED: VolumeRecord = VolumeRecord { used: Some(1), lost: None };
    const LOST: VolumeRecord = VolumeRecord { used: Some(1), lost: Some(1) };
    const FIRST: Node = (Role::Broker, 0);

    /// Returns nodes without metadata whose PVCs were created at these seconds.
    fn observed(record: VolumeRecord, created: &[i32]) -> ObservedCluster {
        let mut observed = ObservedCluster::default();
        let map = json!({"metadata": {"annotations": {VOLUMES_ANNOTATION: json!(record).to_string()}}});
        observed.objects.insert((Kind::ConfigMap, "demo-broker".to_owned()), map);
        for (id, second) in (0..).zip(created) {
            let pvc = json!({"metadata": {"creationTimestamp": format!("1970-01-01T00:00:0{second}Z")}});
            observed.pvcs.insert(((Role::Broker, id), 0), Arc::new(serde_json::from_value(pvc).unwrap()));
            observed.backups.insert((Role::Broker, id), BackupReport::default());
        }
        observed
    }

    /// Returns the record and the number of initial voters.
    fn planned(fields: &str, observed: &ObservedCluster) -> (VolumeRecord, usize) {
        let spec =
            format!("{{brokers: 3, storage: {{size: 1Gi}}, objectStorage: {{url: 's3://a', {fields}}}}}");
        let resource = KafkaCluster::new("demo", serde_saphyr::from_str(&spec).unwrap());
        let cluster = validate(&resource, "uid", "image", Layout::FIRST).unwrap().into();
        let mut voters = Vec::new();
        (plan(&cluster, observed, &mut voters), voters.len())
    }

    #[test]
    fn voters_are_set_once_after_all_volumes_are_replaced() {
        let replaced = observed(USED, &[2, 2, 2]);
        assert_eq!(planned("", &replaced), (LOST, 3));
        assert_eq!(planned("", &observed(LOST, &[2, 2, 2])), (LOST, 0));
        assert_eq!(planned("restore: {enabled: false}", &replaced), (USED, 0));
        assert_eq!(planned("backup: {enabled: false}", &replaced), (VolumeRecord::default(), 0));
    }

    #[test]
    fn any_volume_that_may_have_data_prevents_a_new_quorum() {
        assert_eq!(planned("", &observed(USED, &[2, 1, 2])), (USED, 0));
        assert_eq!(planned("", &observed(USED, &[2, 2, 2, 1])), (USED, 0), "a removed broker");
        assert_eq!(planned("", &observed(USED, &[2, 2])), (USED, 0), "a node does not respond");
        assert_eq!(planned("", &observed(VolumeRecord::default(), &[2, 2, 2])).1, 0, "no backup has begun");

        let mut replaced = observed(USED, &[2, 2, 2]);
        replaced.backups.get_mut(&FIRST).unwrap().timeline = Some("a".to_owned());
        assert_eq!(planned("", &replaced), (VolumeRecord { used: Some(2), lost: None }, 0));

        let mut retained = observed(USED, &[2, 2, 2]);
        retained.backups.get_mut(&FIRST).unwrap().knows_voters = true;
        assert_eq!(planned("", &retained), (USED, 0));

        let mut copied = observed(USED, &[2, 2, 2]);
        let pvc = Arc::make_mut(copied.pvcs.get_mut(&(FIRST, 0)).unwrap());
        pvc.labels_mut().insert(RESTORED_LABEL.to_owned(), "a".to_owned());
        assert_eq!(planned("", &copied), (USED, 0));
    }
}
