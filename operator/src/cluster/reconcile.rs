//! Calls the stages for one cluster, writes its status, and chooses the time of the next reconcile.

mod brokers;
mod invalid;
mod valid;

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;

use super::approve::{Target, compatibility};
use super::volumes::growth;
use super::{observe, status, validate};
use crate::conditions::{self, Health};
use crate::crd::{ClusterStatus, KafkaCluster};
use crate::error::ReconcileError;
use crate::names::ClusterKey;
use crate::operator::{Operator, is_paused};
use crate::queue::Requeue;
use crate::{mirror, report, topic};

/// The longest delay between reconciles while the backup is not current or a restore is not complete.
const BACKUP_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The result of a reconcile.
struct Outcome {
    health: Health,
    status: ClusterStatus,
    requeue: Requeue,
}

/// Reconciles the cluster `key` once.
pub(crate) async fn reconcile(operator: &Operator, key: &ClusterKey) -> Result<Requeue, ReconcileError> {
    let Some(cluster) = operator.caches.clusters.get(&key.namespace, &key.name) else {
        operator.sessions.close(key);
        operator.apply_tracker.remove_cluster(key);
        return Ok(Requeue::Never);
    };
    let uid = require_uid(&cluster)?;
    // A deleted cluster needs no cleanup here. Kubernetes deletes the objects that the cluster owns, including the PVCs if
    // `deleteClaims` is set.
    if cluster.metadata.deletion_timestamp.is_some() {
        return Ok(Requeue::Never);
    }
    if let Some(problem) = operator.caches.cluster_problem(key) {
        report::health(operator, &*cluster, &Health::failing("WatchFailed", problem)).await?;
        return Ok(Requeue::Backoff);
    }
    if is_paused(&*cluster) {
        let mut status = cluster.status.clone().unwrap_or_default();
        status.conditions =
            conditions::paused(&status.conditions, cluster.metadata.generation, Timestamp::now());
        status.topic_deletions = topic::deletions(operator, key);
        report::status(operator, &*cluster, status, None).await?;
        return Ok(Requeue::Never);
    }
    let mut observed = observe::read(operator, &cluster).await.map_err(Box::new)?;
    let is_new = cluster.status.as_ref().is_none_or(|it| it.cluster_id.is_none());
    if let Some(name) = observed.earlier_object(uid).filter(|_| is_new) {
        let message =
            format!("{name} belongs to an earlier cluster with the same name and is about to be deleted");
        report::health(operator, &*cluster, &Health::failing("EarlierCluster", message)).await?;
        return Ok(Requeue::Backoff);
    }
    if cluster.spec.brokers.is_none() {
        return Ok(brokers::restore(operator, &cluster, &observed).await.map_err(Box::new)?);
    }
    let (image, layout) = (&operator.options.broker_image, observed.layout(&cluster.spec.listeners));
    let desired = validate::validate(&cluster, uid, image, layout)
        .map(|it| it.with_mirror_files(mirror::has_files(operator, key)));
    let Outcome { health, mut status, mut requeue } =
        match desired.and_then(|it| compatibility::check(&cluster, &it, &observed).map(|()| it)) {
            Err(error) => invalid::reconcile(operator, &error, &cluster, uid, &observed).await,
            Ok(desired) => {
                let mut target = Target::choose(&cluster, desired, image, &observed);
                target.set_grown_size(growth::size(&target.cluster, &observed, Timestamp::now()));
                if target.cluster.recovery.replace_volumes && target.cluster.recovery.delay_seconds > 0 {
                    observed.read_missing_hosts(&operator.client).await;
                }
                let may_have_unused = target.is_new || has_failed_write(&cluster);
                observed
                    .read_optional_kinds(&operator.client, &target.cluster, may_have_unused)
                    .await
                    .map_err(Box::new)?;
                observed.read_node_addresses(&operator.client, &target.cluster).await;
                valid::reconcile(operator, &cluster, &target, &observed).await
            }
        };
    status.topic_deletions = topic::deletions(operator, key);
    if !status::object_storage::is_settled(&status.conditions) {
        requeue = requeue.within(BACKUP_POLL_INTERVAL);
    } else if status.object_storage.is_some() {
        requeue = requeue.within(operator.options.drift_interval);
    }
    let events = status::events::new(&cluster, &observed, &health, &status);
    report::status(operator, &*cluster, status, Some(&health)).await?;
    for (kind, reason, message) in events {
        report::publish(operator, &*cluster, kind, &reason, &message).await;
    }
    Ok(requeue)
}

/// Returns true if a write of the previous reconcile may have failed.
fn has_failed_write(cluster: &KafkaCluster) -> bool {
    let ready = cluster.status.as_ref().and_then(|status| conditions::find(&status.conditions, "Ready"));
    ready.is_none_or(|ready| {
        ready.observed_generation != cluster.metadata.generation
            || ["ApplyFailed", "DeleteFailed", "ObjectConflict"].contains(&ready.reason.as_str())
    })
}

/// Returns the UID of the cluster. Owner references and the Kafka cluster id are derived from it.
fn require_uid(cluster: &KafkaCluster) -> Result<&str, ReconcileError> {
    cluster
        .metadata
        .uid
        .as_deref()
        .filter(|uid| uuid::Uuid::parse_str(uid).is_ok())
        .ok_or(ReconcileError::InvalidUid)
}

#[cfg(test)]
mod tests {
    use super::require_uid;
    use crate::crd::KafkaCluster;

    #[test]
    fn cluster_without_a_valid_uid_is_rejected() {
        let mut cluster = KafkaCluster::new("demo", Default::default());
        let (valid, rejected) = ("12345678-9abc-def0-1234-56789abcdef0", Err("ListFailed"));
        for (uid, expected) in
            [(None, rejected), (Some(""), rejected), (Some("uid"), rejected), (Some(valid), Ok(valid))]
        {
            cluster.metadata.uid = uid.map(str::to_owned);
            assert_eq!(require_uid(&cluster).map_err(|error| error.reason()), expected, "{uid:?}");
        }
    }
}
