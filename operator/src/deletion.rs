//! Decides whether the data of a cluster outlives it, and delays the deletion of users if it does.
//!
//! A namespace or a set of manifests is deleted in no fixed order. If the operator deleted the users just before their
//! cluster, the kept volumes and the newest backup would lack them. Once the cluster is deleted, their finalizers are removed without
//! changing Kafka. Topics have their own, longer delay in `topic/deletion.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, ResourceExt};

use crate::conditions::Health;
use crate::crd::KafkaCluster;
use crate::finalizer::{self, Finalized};
use crate::names::ClusterKey;
use crate::operator::{Operator, is_alive, is_namespace_terminating};
use crate::queue::Requeue;

const DELAY_SECONDS: i64 = 10;
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The status codes with which a quota, an admission policy or an existing object rejects a ConfigMap.
const REJECTED: [u16; 4] = [400, 403, 409, 422];

/// Returns true if the cluster must own its CA and ownership entries. If the API server does not respond, they are retained.
///
/// For a deleted cluster, the result follows the spec alone, so check [`is_alive`] before adopting an existing object.
pub(crate) async fn deletes_all_data(operator: &Operator, cluster: &KafkaCluster) -> bool {
    let key = cluster.key();
    if !data_outlives(operator, &key) {
        return true;
    }
    // A cluster can be deleted during a reconcile. Its missing StatefulSet then does not mean that its volumes remain.
    let uid = cluster.uid().unwrap_or_default();
    deletes_volumes(cluster)
        && !has_backup(cluster)
        && matches!(is_alive::<KafkaCluster>(&operator.client, &key, &uid).await, Ok(false))
}

/// Returns true if volumes or a backup may remain after the cluster is deleted.
fn data_outlives(operator: &Operator, key: &ClusterKey) -> bool {
    let Some(cluster) = operator.caches.clusters.get(&key.namespace, &key.name) else { return true };
    // The spec of a paused or rejected cluster has not been applied, so the StatefulSet and the status must agree with it.
    let brokers = operator.caches.stateful_sets.get(&key.namespace, &key.brokers());
    let is_applied = brokers.is_some_and(|set| set.spec.as_ref().is_some_and(leaves_no_volumes));
    !(deletes_volumes(&cluster) && is_applied) || has_backup(&cluster)
}

fn deletes_volumes(cluster: &KafkaCluster) -> bool {
    cluster.spec.delete_claims || cluster.spec.storage.ephemeral
}

fn has_backup(cluster: &KafkaCluster) -> bool {
    let bucket = cluster.status.as_ref().and_then(|it| it.object_storage.as_ref());
    cluster.backs_up() || bucket.is_some_and(|it| it.restorable_until.is_some())
}

fn leaves_no_volumes(set: &StatefulSetSpec) -> bool {
    let policy = set.persistent_volume_claim_retention_policy.as_ref();
    // Kubernetes applies the policy only to PVCs that have a pod.
    policy.and_then(|policy| policy.when_deleted.as_deref()) == Some("Delete") && set.replicas != Some(0)
        || set.volume_claim_templates.as_ref().is_none_or(Vec::is_empty)
}

/// Returns true if the resource was deleted together with an earlier cluster of the same name. Times have whole seconds.
pub(crate) fn is_for_earlier_cluster(resource: &ObjectMeta, cluster: &KafkaCluster) -> bool {
    let created = &cluster.metadata.creation_timestamp;
    resource.deletion_timestamp.is_some()
        && resource.deletion_timestamp <= *created
        && resource.creation_timestamp < *created
}

/// The UIDs of the deleted resources whose state must stay in Kafka for now.
#[derive(Debug, Default)]
pub(crate) struct DelayedDeletions(BTreeSet<String>);

impl DelayedDeletions {
    pub(crate) async fn find<K: Finalized>(
        operator: &Operator,
        cluster: Option<&KafkaCluster>,
        resources: &[Arc<K>],
    ) -> Self {
        let Some(cluster) = cluster.filter(|cluster| data_outlives(operator, &cluster.key())) else {
            return Self::default();
        };
        let (mut delayed, mut due) = (BTreeSet::new(), Vec::new());
        for resource in resources.iter().filter(|resource| finalizer::is_set::<K>(resource)) {
            match resource.meta().deletion_timestamp.as_ref().map(|time| time.0.as_second()) {
                Some(second) if Timestamp::now().as_second() - second < DELAY_SECONDS => {
                    delayed.extend(resource.uid())
                }
                Some(_) => due.extend(resource.uid()),
                None => {}
            }
        }
        if !due.is_empty() && !stays(operator, cluster).await {
            delayed.extend(due);
        }
        Self(delayed)
    }

    pub(crate) fn contains(&self, resource: &impl ResourceExt) -> bool {
        resource.uid().is_some_and(|uid| self.0.contains(&uid))
    }

    /// Returns the state to report for each of the resources.
    pub(crate) fn health() -> Health {
        let message = format!("waiting {DELAY_SECONDS} seconds to see whether the cluster is deleted too");
        Health::progressing("DeletionDelayed", message)
    }

    pub(crate) fn requeue(&self, requeue: Requeue) -> Requeue {
        if self.0.is_empty() { requeue } else { requeue.within(POLL_INTERVAL) }
    }
}

/// Returns true if the API server confirms that neither the cluster nor its namespace is being deleted.
pub(crate) async fn stays(operator: &Operator, cluster: &KafkaCluster) -> bool {
    let stays = ask_whether_it_stays(operator, cluster).await;
    stays.inspect_err(|error| tracing::warn!(%error, "cannot check the cluster")).unwrap_or(false)
}

async fn ask_whether_it_stays(operator: &Operator, cluster: &KafkaCluster) -> Result<bool, kube::Error> {
    let key = cluster.key();
    // A terminating namespace rejects new objects. A dry run shows this without a permission to read namespaces.
    let api: Api<ConfigMap> = Api::namespaced(operator.client.clone(), &key.namespace);
    let mut probe = ConfigMap::default();
    probe.metadata.name = Some(key.brokers());
    match api.create(&PostParams { dry_run: true, ..PostParams::default() }, &probe).await {
        Err(error) if is_namespace_terminating(&error) => return Ok(false),
        Err(kube::Error::Api(status)) if REJECTED.contains(&status.code) => {}
        Err(error) => return Err(error),
        Ok(_) => {}
    }
    is_alive::<KafkaCluster>(&operator.client, &key, &cluster.uid().unwrap_or_default()).await
}
