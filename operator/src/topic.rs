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
use self::observe::Movement;
use self::plan::ObservedTopic;
use self::status::{Tried, Verdict};
use self::validate::{Refusal, Standing, ValidatedTopic};
use crate::conditions::Outlook;
use crate::crd::{KafkaCluster, KafkaTopic};
use crate::finalizer;
use crate::names::ClusterKey;
use crate::operator::{Operator, all, is_paused, side_by_side};
use crate::queue::Again;
use crate::replicas::{MOVING_MAX, Spread};
use crate::report::{self, ReportError};

/// Requeue delay while replicas are being reassigned.
const LOOK_AGAIN: Duration = Duration::from_secs(2);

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

/// A resource that owns its topic.
#[derive(Debug)]
struct Owner {
    resource: Arc<KafkaTopic>,
    name: String,
    wanted: Result<ValidatedTopic, Refusal>,
}

/// Reconciles all topics that refer to the cluster `key`.
pub(crate) async fn reconcile(operator: &Operator, key: &ClusterKey) -> Result<Again, TopicError> {
    let topics = operator.caches.topics.filter(|topic| topic.cluster() == *key);
    let cluster = operator.caches.clusters.get(&key.namespace, &key.name);
    let ownerships = validate::standings(key, cluster.as_deref(), &topics);
    let mut owners = Vec::new();
    let mut others = Vec::new();
    for (resource, ownership) in topics.into_iter().zip(ownerships) {
        match ownership {
            Standing::Owner(desired) => owners.push(Owner { name: resource.topic(), resource, wanted: desired }),
            Standing::Orphan => others.push((resource, orphaned(key))),
            Standing::Stranger(rejection) => others.push((resource, refused(&rejection))),
        }
    }
    let settle = |(resource, health): (Arc<KafkaTopic>, Outlook)| async move {
        without_topic(operator, &resource, health).await
    };
    all(others.into_iter().map(settle).collect()).await?;
    let (paused, owners): (Vec<_>, Vec<_>) =
        owners.into_iter().partition(|owner| is_paused(&*owner.resource));
    for owner in paused.iter().filter(|owner| !owner.is_going()) {
        report::pause(operator, &*owner.resource).await?;
    }
    match cluster {
        Some(cluster) if !owners.is_empty() => with_cluster(operator, key, &cluster, owners).await,
        // Keep the connection: the cluster reconciler also uses it for clusters with several nodes.
        Some(cluster) if !cluster.is_single() => Ok(Again::Never),
        _ => {
            operator.close_unused(key);
            Ok(Again::Never)
        }
    }
}

fn orphaned(key: &ClusterKey) -> Outlook {
    Outlook::progressing("ClusterNotFound", format!("waiting for KafkaCluster {key}"))
}

fn refused(rejection: &Refusal) -> Outlook {
    Outlook::refused(rejection.reason(), rejection.to_string())
}

/// Handles a resource that owns no topic. Its finalizer is removed, so that it cannot block a deletion.
async fn without_topic(operator: &Operator, topic: &KafkaTopic, health: Outlook) -> Result<(), TopicError> {
    let is_terminating = topic.metadata.deletion_timestamp.is_some();
    if is_paused(topic) && !is_terminating {
        return Ok(report::pause(operator, topic).await?);
    }
    if !finalizer::set(operator, topic, false).await? || is_terminating {
        return Ok(());
    }
    Ok(report::outlook(operator, topic, &health).await?)
}

async fn with_cluster(
    operator: &Operator,
    key: &ClusterKey,
    cluster: &KafkaCluster,
    owners: Vec<Owner>,
) -> Result<Again, TopicError> {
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
        return Ok(Again::Never);
    }
    let admin = operator.admin(key, cluster.brokers());
    match in_kafka(operator, &admin, owners, cluster.is_single()).await? {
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
    let health = Outlook::progressing(reason, message);
    all(owners.iter().map(|owner| report::wait(operator, &*owner.resource, &health)).collect()).await
}

/// Runs the part of the reconcile that uses the Kafka API. If Kafka does not respond, returns the owners with the error.
async fn in_kafka(
    operator: &Operator,
    admin: &Admin,
    owners: Vec<Owner>,
    single: bool,
) -> Result<Result<Again, (Vec<Owner>, ClientError)>, TopicError> {
    let names: Vec<_> = owners.iter().map(|owner| owner.name.clone()).collect();
    let configured: Vec<_> =
        owners.iter().filter(|owner| owner.has_config()).map(|owner| owner.name.clone()).collect();
    let (observed, mut reassignments) = match look(admin, &names, &configured, single).await {
        Ok(snapshot) => snapshot,
        Err(error) => return Ok(Err((owners, error))),
    };
    let owners = guard(operator, owners).await?;
    let (batch, mut rejections) = plan_all(&owners, &observed, &reassignments);
    let outcomes = match batch.run(admin).await {
        Ok(outcomes) => outcomes,
        Err(error) => return Ok(Err((owners, error))),
    };
    let touched: Vec<_> = outcomes.keys().cloned().collect();
    let mut topics = observed;
    if !touched.is_empty() {
        match look(admin, &touched, &[], single).await {
            Ok((newer, latest)) => {
                topics.extend(newer);
                reassignments = latest;
            }
            Err(error) => return Ok(Err((owners, error))),
        }
    }
    let interval = operator.options.drift_interval;
    let mut requeue = Again::After(if reassignments.len() > 0 { interval.min(LOOK_AGAIN) } else { interval });
    let mut writes = Vec::new();
    for owner in owners {
        let attempt = Tried { outcome: outcomes.get(&owner.name), refusal: rejections.remove(&owner.name) };
        let topic_outcome = status::judge(&owner, topics.remove(&owner.name), attempt);
        if topic_outcome.is_tried_again() {
            requeue = Again::Backoff;
        }
        writes.push(conclude(operator, owner, topic_outcome));
    }
    all(writes).await?;
    Ok(Ok(requeue))
}

async fn look(
    admin: &Admin,
    names: &[String],
    configured: &[String],
    single: bool,
) -> Result<(observe::Topics, Movement), ClientError> {
    let mut reassignments = Movement::observe(admin, single).await?;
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

    fn is_going(&self) -> bool {
        self.resource.metadata.deletion_timestamp.is_some()
    }

    /// Returns true if the resource is being deleted and its topic must be deleted with it.
    fn deletes(&self) -> bool {
        self.is_going() && validate::deletes(&self.resource) && finalizer::is_set(&*self.resource)
    }

    /// Returns true if `existing` is this resource's topic: its id is recorded in the status, or it matches the spec and has not
    /// been recorded yet. A pre-existing topic for which the resource was rejected does not belong to the resource.
    fn owns(&self, existing: &ObservedTopic) -> bool {
        let is_recorded =
            self.resource.status.as_ref().is_some_and(|status| status.topic_id.as_ref() == Some(&existing.id));
        let plan = |desired| plan::plan(desired, Some(existing), self.applied(), None);
        is_recorded || self.wanted.as_ref().is_ok_and(|desired| plan(desired) == Ok(Vec::new()))
    }
}

/// Before any change in Kafka, records the state needed to undo it: the finalizer that deletes the topic, and the config keys to
/// reset. Returns the owners for which both are in place.
async fn guard(operator: &Operator, owners: Vec<Owner>) -> Result<Vec<Owner>, TopicError> {
    let set = |owner: Owner| async move {
        let desired = validate::deletes(&owner.resource);
        let is_settled = owner.is_going()
            || (finalizer::set(operator, &*owner.resource, desired).await?
                && note_keys(operator, &owner).await?);
        Ok::<_, TopicError>(is_settled.then_some(owner))
    };
    let settled: Vec<_> = side_by_side(owners.into_iter().map(set).collect()).collect().await;
    settled.into_iter().filter_map(Result::transpose).collect()
}

/// Records in the status the config keys that the resource is about to set. Returns false if the status had to change; the
/// updated resource then triggers another reconcile.
async fn note_keys(operator: &Operator, owner: &Owner) -> Result<bool, TopicError> {
    let Some(status) = status::with_new_keys(owner) else { return Ok(true) };
    report::status(operator, &*owner.resource, status, None).await?;
    Ok(false)
}

fn plan_all(
    owners: &[Owner],
    observed: &observe::Topics,
    reassignments: &Movement,
) -> (Batch, BTreeMap<String, Refusal>) {
    let partitions = || observed.values().flatten().flatten().flat_map(|topic| &topic.partitions);
    let mut spread = reassignments.brokers.as_ref().map(|brokers| Spread::new(brokers, partitions()));
    let mut batch = Batch::default();
    let mut rejections = BTreeMap::new();
    for owner in owners {
        let present = observed.get(&owner.name);
        if owner.is_going() {
            if owner.deletes() && matches!(present, Some(Ok(Some(existing))) if owner.owns(existing)) {
                batch.delete(&owner.name);
            }
            continue;
        }
        let Some(Ok(present)) = present else { continue };
        let planned = owner
            .wanted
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

/// Removes the finalizer of a terminating resource whose topic is deleted or is retained. Writes the status of any other
/// resource.
async fn conclude(operator: &Operator, owner: Owner, topic_outcome: Verdict) -> Result<(), TopicError> {
    if owner.is_going() && topic_outcome.is_kept {
        report::kept(operator, &owner.resource).await;
    }
    if owner.is_going() && (!owner.deletes() || topic_outcome.is_kept || topic_outcome.is_gone(&owner)) {
        finalizer::set(operator, &*owner.resource, false).await?;
        return Ok(());
    }
    let health = topic_outcome.outlook.clone();
    let status = status::status(&owner.resource, topic_outcome, Timestamp::now());
    Ok(report::status(operator, &*owner.resource, status, Some(&health)).await?)
}
