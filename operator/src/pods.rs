//! The changes to a cluster's pods that cannot wait for a reconcile of the cluster, which may be waiting for a broker.

mod readiness;
mod zone;

use kube::ResourceExt;

pub(crate) use self::readiness::FenceWatches;
use crate::cluster::observe::node_of_pod;
use crate::error::ReconcileError;
use crate::names::ClusterKey;
use crate::operator::{Operator, is_paused};
use crate::queue::Requeue;

/// Labels the pods of the cluster `key` with their zones, and chooses the ones that report fenced brokers.
pub(crate) async fn reconcile(operator: &Operator, key: &ClusterKey) -> Result<Requeue, ReconcileError> {
    let is_managed =
        operator.caches.clusters.get(&key.namespace, &key.name).is_some_and(|it| !is_paused(&*it));
    let mut pods = operator.caches.pods.filter(|pod| is_managed && node_of_pod(key, pod).is_some());
    pods.retain(|pod| pod.metadata.deletion_timestamp.is_none());
    pods.sort_by_cached_key(|pod| pod.name_any());
    operator.fence_watches.update(operator, key, &pods);
    let mut requeue = Requeue::Never;
    for pod in pods.iter().filter(|_| operator.options.copy_zones) {
        if let Err(error) = zone::copy(&operator.client, pod).await {
            tracing::warn!(cluster = %key, pod = pod.name_any(), %error, "cannot copy the node's zone label to the pod");
            requeue = Requeue::Backoff;
        }
    }
    Ok(requeue)
}
