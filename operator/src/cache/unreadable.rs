//! Reports resources that the operator cannot read, and the resources that depend on them.
//!
//! A resource that is missing from the cache for such a reason must not be mistaken for a deleted one.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ApiResource, DynamicObject, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use super::{Cache, Watched};
use crate::conditions::Health;
use crate::error::ReconcileError;
use crate::finalizer::Finalized;
use crate::names::{ClusterKey, MANAGER};
use crate::operator::{Operator, run_all};
use crate::queue::Requeue;
use crate::report::{self, Reporting};
use crate::shutdown::remove_finalizer;

/// Requeue delay while the deletion of an unreadable resource waits for the deletion of its cluster.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Writes the conditions of the unreadable resources that have this namespace and name, and releases their finalizers.
pub(crate) async fn report(operator: &Operator, key: &ClusterKey) -> Result<Requeue, kube::Error> {
    let cluster = report_kind(operator, &operator.caches.clusters, key).await;
    let topic = report_kind(operator, &operator.caches.topics, key).await;
    let user = report_kind(operator, &operator.caches.users, key).await;
    let mirror = report_kind(operator, &operator.caches.mirrors, key).await;
    let topic_waits = release(operator, &operator.caches.topics, key).await;
    let user_waits = release(operator, &operator.caches.users, key).await;
    let mirror_waits = release(operator, &operator.caches.mirrors, key).await;
    cluster.and(topic).and(user).and(mirror)?;
    Ok(if topic_waits? || user_waits? || mirror_waits? {
        Requeue::After(POLL_INTERVAL)
    } else {
        Requeue::Never
    })
}

/// Removes the finalizer of a terminating resource whose cluster is gone. Returns true if the deletion must wait.
async fn release<K: Watched + Finalized>(
    operator: &Operator,
    cache: &Cache<K>,
    key: &ClusterKey,
) -> Result<bool, kube::Error> {
    if cache.decoding_error(key).is_none() {
        return Ok(false);
    }
    let object = untyped_api::<K>(operator, key).get_opt(&key.name).await?;
    let Some(object) = object.filter(|it| it.metadata.deletion_timestamp.is_some()) else { return Ok(false) };
    let reference = &object.data["spec"]["clusterRef"];
    let namespace = reference["namespace"].as_str().unwrap_or(&key.namespace);
    let cluster = ClusterKey::new(namespace, reference["name"].as_str().unwrap_or_default());
    let has_problem = operator.caches.cluster_problem(&cluster).is_some();
    let cached = operator.caches.clusters.get(&cluster.namespace, &cluster.name);
    if has_problem || cached.is_some_and(|it| it.metadata.deletion_timestamp.is_none()) {
        return Ok(true);
    }
    remove_finalizer::<K>(&operator.client, object).await?;
    Ok(false)
}

fn untyped_api<K: Watched>(operator: &Operator, key: &ClusterKey) -> Api<DynamicObject> {
    Api::namespaced_with(operator.client.clone(), &key.namespace, &ApiResource::erase::<K>(&()))
}

async fn report_kind<K: Watched>(
    operator: &Operator,
    cache: &Cache<K>,
    key: &ClusterKey,
) -> Result<(), kube::Error> {
    if cache.decoding_error(key).is_none() {
        return Ok(());
    }
    let api = untyped_api::<K>(operator, key);
    let Some(object) = api.get_opt(&key.name).await? else { return Ok(()) };
    let Err(error) = serde_json::from_value::<K>(json!(object)) else { return Ok(()) };
    let health = Health::rejected("Unreadable", format!("the operator cannot read this resource: {error}"));
    // The other fields of the status stay, because they are needed once the resource is corrected.
    let mut status = object.data["status"].clone();
    let before: Vec<Condition> = serde_json::from_value(status["conditions"].clone()).unwrap_or_default();
    let conditions = health.conditions(&before, object.metadata.generation, Timestamp::now());
    if conditions == before {
        return Ok(());
    }
    status["conditions"] = json!(conditions);
    status["observedGeneration"] = json!(object.metadata.generation);
    let patch = json!({
        "apiVersion": K::api_version(&()),
        "kind": K::kind(&()),
        "metadata": {"name": key.name, "resourceVersion": object.resource_version()},
        "status": status,
    });
    api.patch_status(&key.name, &PatchParams::apply(MANAGER).force(), &Patch::Apply(patch)).await?;
    tracing::warn!(kind = %K::kind(&()), resource = %key, %error, "cannot read resource");
    Ok(())
}

/// Reports that the topics, users or mirrors of a cluster wait until the operator can read that cluster.
pub(crate) async fn wait_for_cluster<K: Reporting>(
    operator: &Operator,
    resources: Vec<std::sync::Arc<K>>,
    problem: String,
) -> Result<Requeue, ReconcileError> {
    let health = Health::progressing("ClusterUnreadable", problem);
    run_all(resources.iter().map(|resource| report::wait(operator, &**resource, &health)).collect()).await?;
    Ok(if resources.is_empty() { Requeue::Never } else { Requeue::Backoff })
}
