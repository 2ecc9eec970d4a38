//! Reconciles all topics of one cluster together: observe, validate, plan, apply, status.
//!
//! All KafkaTopics of a cluster form one work item, so that ten thousand topics need only a few requests on one connection. A
//! reconcile that finds no differences writes nothing.

mod apply;
mod observe;
mod plan;
mod status;
mod validate;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::jiff::Timestamp;
use milena_client::{Admin, ClientError};
use thiserror::Error;

use self::apply::Batch;
use self::observe::Reassignments;
use self::plan::ObservedTopic;
use self::status::{Attempt, TopicOutcome};
use self::validate::{Ownership, Rejection, ValidatedTopic};
use crate::conditions::Health;
use crate::crd::{KafkaCluster, KafkaTopic};
use crate::finalizer;
use crate::names::ClusterKey;
use crate::operator::{Operator, is_paused, run_all, run_concurrently};
use crate::queue::Requeue;
use crate::replicas::{MOVING_MAX, Spread};
use crate::report::{self, ReportError};

/// Requeue delay while replicas are being reassigned.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// An error that aborted the reconcile of a cluster's topics. The variant's name is the metric's label.
#[derive(Debug, Error)]
pub(crate) enum TopicError {
    #[error("cluster {cluster} cannot be reached: {source}")]
    ClusterUnreachable { cluster: ClusterKey, source: ClientError },
    #[error(transparent)]
    Finalizer(#[from] finalizer::FinalizerError),
    #[error(transparent)]
    Report(#[from] ReportError),
}

impl TopicError {
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::ClusterUnreachable { .. } => "ClusterUnreachable",
            Self::Finalizer(_) => "FinalizerFailed",
            Self::Report(_) => "ReportFailed",
        }
    }
}

/// A KafkaTopic resource that manages its Kafka topic. If several resources name the same topic, only one of them is the owner.
#[derive(Debug)]
struct Owner {
    resource: Arc<KafkaTopic>,
    name: String,
    desired: Result<ValidatedTopic, Rejection>,
}

/// Reconciles all topics that refer to the cluster `key`.
pub(crate) async fn reconcile(operator: &Operator, key: &ClusterKey) -> Result<Requeue, TopicError> {
    let topics = operator.caches.topics.filter(|topic| topic.cluster() == *key);
    let cluster = operator.caches.clusters.get(&key.namespace, &key.name);
    let ownerships = validate::resolve_ownership(key, cluster.as_deref(), &topics);
    let mut owners = Vec::new();
    let mut others = Vec::new();
    for (resource, ownership) in topics.into_iter().zip(ownerships) {
        match ownership {
            Ownership::Owner(desired) => owners.push(Owner { name: resource.topic(), resource, desired }),
            Ownership::Orphan => others.push((resource, orphaned(key))),
            Ownership::Denied(rejection) => others.push((resource, rejected(&rejection))),
        }
    }
    let settle = |(resource, health): (Arc<KafkaTopic>, Health)| async move {
        without_topic(operator, &resource, health).await
    };
    run_all(others.into_iter().map(settle).collect()).await?;
    let (paused, owners): (Vec<_>, Vec<_>) =
        owners.into_iter().partition(|owner| is_paused(&*owner.resource));
    for owner in paused.iter().filter(|owner| !owner.is_terminating()) {
        report::pause(operator, &*owner.resource).await?;
    }
    match cluster {
        Some(cluster) if !owners.is_empty() => with_cluster(operator, key, &cluster, owners).await,
        // Keep the connection: the cluster reconciler also uses it for clusters with several nodes.
        Some(cluster) if !cluster.is_single() => Ok(Requeue::Never),
        _ => {
            operator.close_unused(key);
            Ok(Requeue::Never)
        }
    }
}

fn orphaned(key: &ClusterKey) -> Health {
    Health::progressing("ClusterNotFound", format!("waiting for KafkaCluster {key}"))
}

fn rejected(rejection: &Rejection) -> Health {
    Health::rejected(rejection.reason(), rejection.to_string())
}

/// Handles a resource that owns no topic. Its finalizer is removed, so that it cannot block a deletion.
async fn without_topic(operator: &Operator, topic: &KafkaTopic, health: Health) -> Result<(), TopicError> {
    let is_terminating = topic.metadata.deletion_timestamp.is_some();
    if is_paused(topic) && !is_terminating {
        return Ok(report::pause(operator, topic).await?);
    }
    if !finalizer::set(operator, topic, false).await? || is_terminating {
        return Ok(());
    }
    Ok(report::health(operator, topic, &health).await?)
}

async fn with_cluster(
    operator: &Operator,
    key: &ClusterKey,
    cluster: &KafkaCluster,
    owners: Vec<Owner>,
) -> Result<Requeue, TopicError> {
    let is_up = cluster.status.as_ref().is_some_and(|status| status.ready_brokers > 0);
    if !is_up && !operator.sessions.is_overridden() {
        operator.sessions.close(key);
        wait(
            operator,
            &owners,
            "ClusterNotReady",
            &format!("waiting until KafkaCluster {key} has a ready broker"),
        )
        .await?;
        return Ok(Requeue::Never);
    }
    let admin = operator.admin(key, cluster.brokers());
    match reconcile_in_kafka(operator, &admin, owners, cluster.is_single()).await? {
        Ok(requeue) => Ok(requeue),
        Err((owners, source)) => {
            admin.move_on().await;
            wait(operator, &owners, "ClusterUnreachable", &format!("KafkaCluster {key}: {source}")).await?;
            Err(TopicError::ClusterUnreachable { cluster: key.clone(), source })
        }
    }
}

async fn wait(
    operator: &Operator,
    owners: &[Owner],
    reason: &'static str,
    message: &str,
) -> Result<(), ReportError> {
    let health = Health::progressing(reason, message);
    run_all(owners.iter().map(|owner| report::wait(operator, &*owner.resource, &health)).collect()).await
}

/// Runs the part of the reconcile that uses the Kafka API. If Kafka does not respond, returns the owners with the error.
async fn reconcile_in_kafka(
    operator: &Operator,
    admin: &Admin,
    owners: Vec<Owner>,
    single: bool,
) -> Result<Result<Requeue, (Vec<Owner>, ClientError)>, TopicError> {
    let names: Vec<_> = owners.iter().map(|owner| owner.name.clone()).collect();
    let configured: Vec<_> =
        owners.iter().filter(|owner| owner.has_config()).map(|owner| owner.name.clone()).collect();
    let (observed, mut reassignments) = match observe_topics(admin, &names, &configured, single).await {
        Ok(snapshot) => snapshot,
        Err(error) => return Ok(Err((owners, error))),
    };
    let owners = prepare_owners(operator, owners).await?;
    let (batch, mut rejections) = plan_all(&owners, &observed, &reassignments);
    let outcomes = match batch.run(admin).await {
        Ok(outcomes) => outcomes,
        Err(error) => return Ok(Err((owners, error))),
    };
    let touched: Vec<_> = outcomes.keys().cloned().collect();
    let mut topics = observed;
    if !touched.is_empty() {
        match observe_topics(admin, &touched, &[], single).await {
            Ok((newer, latest)) => {
                topics.extend(newer);
                reassignments = latest;
            }
            Err(error) => return Ok(Err((owners, error))),
        }
    }
    let interval = operator.options.drift_interval;
    let mut requeue =
        Requeue::After(if reassignments.len() > 0 { interval.min(POLL_INTERVAL) } else { interval });
    let mut writes = Vec::new();
    for owner in owners {
        let attempt =
            Attempt { outcome: outcomes.get(&owner.name), rejection: rejections.remove(&owner.name) };
        let topic_outcome = status::assess(&owner, topics.remove(&owner.name), attempt);
        if topic_outcome.needs_retry() {
            requeue = Requeue::Backoff;
        }
        writes.push(finish(operator, owner, topic_outcome));
    }
    run_all(writes).await?;
    Ok(Ok(requeue))
}

async fn observe_topics(
    admin: &Admin,
    names: &[String],
    configured: &[String],
    single: bool,
) -> Result<(observe::Topics, Reassignments), ClientError> {
    let mut reassignments = Reassignments::observe(admin, single).await?;
    let topics = observe::observe(admin, names, configured, &mut reassignments).await?;
    Ok((topics, reassignments))
}

impl Owner {
    fn has_config(&self) -> bool {
        !self.resource.spec.config.is_empty() || !self.applied().is_empty()
    }

    /// Returns the config keys that the resource has set before.
    fn applied(&self) -> &[String] {
        self.resource.status.as_ref().map_or(&[], |status| &status.config_keys)
    }

    fn is_terminating(&self) -> bool {
        self.resource.metadata.deletion_timestamp.is_some()
    }

    /// Returns true if the resource is being deleted and its topic must be deleted with it.
    fn must_delete_topic(&self) -> bool {
        self.is_terminating() && validate::deletes(&self.resource) && finalizer::is_set(&*self.resource)
    }

    /// Returns true if the Kafka topic `existing` belongs to this resource. That is the case if the status records the topic's
    /// id, or if the topic already matches the spec. So if the spec was rejected because it conflicts with a pre-existing topic,
    /// that topic does not belong to the resource.
    fn owns(&self, existing: &ObservedTopic) -> bool {
        let is_recorded = self
            .resource
            .status
            .as_ref()
            .is_some_and(|status| status.topic_id.as_ref() == Some(&existing.id));
        let plan = |desired| plan::plan(desired, Some(existing), self.applied(), None);
        is_recorded || self.desired.as_ref().is_ok_and(|desired| plan(desired) == Ok(Vec::new()))
    }
}

/// Prepares each resource so that its changes in Kafka can be undone later: sets the finalizer that deletes the topic, and
/// records the config keys to reset. Runs before any change in Kafka. Returns the owners for which both steps are complete.
async fn prepare_owners(operator: &Operator, owners: Vec<Owner>) -> Result<Vec<Owner>, TopicError> {
    let set = |owner: Owner| async move {
        let desired = validate::deletes(&owner.resource);
        let is_settled = owner.is_terminating()
            || (finalizer::set(operator, &*owner.resource, desired).await?
                && record_config_keys(operator, &owner).await?);
        Ok::<_, TopicError>(is_settled.then_some(owner))
    };
    let settled: Vec<_> = run_concurrently(owners.into_iter().map(set).collect()).collect().await;
    settled.into_iter().filter_map(Result::transpose).collect()
}

/// Records in the status the config keys that the resource is about to set. Returns false if the status had to change; the
/// updated resource then triggers another reconcile.
async fn record_config_keys(operator: &Operator, owner: &Owner) -> Result<bool, TopicError> {
    let Some(status) = status::with_new_keys(owner) else { return Ok(true) };
    report::status(operator, &*owner.resource, status, None).await?;
    Ok(false)
}

fn plan_all(
    owners: &[Owner],
    observed: &observe::Topics,
    reassignments: &Reassignments,
) -> (Batch, BTreeMap<String, Rejection>) {
    let partitions = || observed.values().flatten().flatten().flat_map(|topic| &topic.partitions);
    let mut spread = reassignments.brokers.as_ref().map(|brokers| Spread::new(brokers, partitions()));
    let mut batch = Batch::default();
    let mut rejections = BTreeMap::new();
    for owner in owners {
        let present = observed.get(&owner.name);
        if owner.is_terminating() {
            if owner.must_delete_topic()
                && matches!(present, Some(Ok(Some(existing))) if owner.owns(existing))
            {
                batch.delete(&owner.name);
            }
            continue;
        }
        let Some(Ok(present)) = present else { continue };
        let planned = owner
            .desired
            .clone()
            .and_then(|desired| plan::plan(&desired, present.as_ref(), owner.applied(), spread.as_mut()));
        match planned {
            Ok(actions) => actions.into_iter().for_each(|action| batch.add(&owner.name, action)),
            Err(rejection) => drop(rejections.insert(owner.name.clone(), rejection)),
        }
    }
    batch.limit_moves(MOVING_MAX.saturating_sub(reassignments.len()));
    (batch, rejections)
}

/// Finishes the reconcile of one resource. If the resource is terminating, removes its finalizer once the topic is gone or is
/// known to stay in Kafka. In all other cases, writes the status.
async fn finish(operator: &Operator, owner: Owner, topic_outcome: TopicOutcome) -> Result<(), TopicError> {
    if owner.is_terminating() && topic_outcome.is_kept {
        report::topic_kept(operator, &owner.resource).await;
    }
    if owner.is_terminating()
        && (!owner.must_delete_topic() || topic_outcome.is_kept || topic_outcome.is_gone(&owner))
    {
        finalizer::set(operator, &*owner.resource, false).await?;
        return Ok(());
    }
    let health = topic_outcome.health.clone();
    let status = status::status(&owner.resource, topic_outcome, Timestamp::now());
    Ok(report::status(operator, &*owner.resource, status, Some(&health)).await?)
}
