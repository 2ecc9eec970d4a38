//! Deletes a topic some time after its resource. The topic's ownership entry stores the time, because the resource is gone by then.
//!
//! Transitions of a topic whose resource is deleted:
//!
//! - owned -> deleted: the delay is 0, or every partition has a full ISR and the end offset 0.
//! - owned -> scheduled: all other cases. The entry is written before the finalizer is removed.
//! - scheduled -> released: a KafkaTopic that may change the topic names it again, or Kafka does not allow deletions.
//! - scheduled -> scheduled: the delay starts again if the KafkaCluster was created again, or if the time has long passed. The entry
//!   may then come from a backup, and a KafkaTopic may be about to return.
//! - scheduled -> deleted: the time has come, and no KafkaTopic names the topic. The request has the topic's id, so it cannot
//!   delete another topic of that name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::events::EventType;
use kube::{Resource, ResourceExt};
use milena_client::admin::OffsetSpec;
use milena_client::{Admin, ClientError};
use milena_protocol::{ErrorCode, PartitionIndex};
use serde::{Deserialize, Serialize};

use super::apply::Batch;
use super::claim::Claim;
use super::observe::Topics;
use super::plan::ObservedTopic;
use super::{POLL_INTERVAL, Reconciler};
use crate::crd::{KafkaCluster, KafkaTopic, TopicDeletion};
use crate::deletion::stays;
use crate::operator::Operator;
use crate::ownership::OwnershipStore;
use crate::report;

const DEFAULT_DELAY_SECONDS: u32 = 24 * 60 * 60;
/// A deletion that is later than this is scheduled again.
const LATE_SECONDS_MAX: i64 = 10 * 60;
/// Maximum number of deletions in the status of a cluster.
const LISTED_MAX: usize = 100;
/// The leaders of a new topic need a moment until they report its offsets.
const OFFSET_ATTEMPTS_MAX: usize = 5;
const OFFSET_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The scheduled deletion of a topic.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Schedule {
    time: Time,
    delay_seconds: u32,
    cluster_uid: Option<String>,
}

impl Schedule {
    fn new(cluster: &KafkaCluster, delay_seconds: u32, now: Timestamp) -> Self {
        let time = Timestamp::from_second(now.as_second() + 1 + i64::from(delay_seconds));
        Self { time: Time(time.unwrap_or(Timestamp::MAX)), delay_seconds, cluster_uid: cluster.uid() }
    }

    fn seconds_left(&self, now: Timestamp) -> i64 {
        self.time.0.as_second() - now.as_second()
    }

    fn is_outdated(&self, cluster: &KafkaCluster, now: Timestamp) -> bool {
        self.cluster_uid != cluster.metadata.uid || self.seconds_left(now) < -LATE_SECONDS_MAX
    }

    fn is_due(&self, cluster: &KafkaCluster, now: Timestamp) -> bool {
        self.seconds_left(now) <= 0 && !self.is_outdated(cluster, now)
    }
}

fn scheduled(store: &OwnershipStore) -> impl Iterator<Item = (String, Claim, Schedule)> {
    store.names().into_iter().filter_map(|name| {
        let mut claim = store.get::<Claim>(&name)?;
        let schedule = claim.deletion.take()?;
        Some((name, claim, schedule))
    })
}

/// Returns the next deletions, for the status of the cluster.
pub(super) fn list(store: &OwnershipStore) -> Vec<TopicDeletion> {
    let mut all =
        Vec::from_iter(scheduled(store).map(|(topic, _, it)| TopicDeletion { topic, time: it.time }));
    all.sort_by(|a, b| (&a.time, &a.topic).cmp(&(&b.time, &b.topic)));
    all.truncate(LISTED_MAX);
    all
}

/// Returns how long the operator may wait until it checks the `next` deletion.
pub(super) fn wait_for(next: &TopicDeletion) -> Duration {
    Duration::try_from(next.time.0.duration_since(Timestamp::now())).unwrap_or(POLL_INTERVAL)
}

/// Cancels the deletions of the topics in `wanted`, and schedules the outdated ones again.
pub(super) fn refresh(store: &mut OwnershipStore, cluster: &KafkaCluster, wanted: &BTreeSet<String>) {
    let now = Timestamp::now();
    for (name, claim, schedule) in Vec::from_iter(scheduled(store)) {
        if wanted.contains(&name) {
            store.set(&name, Some(&claim));
        } else if schedule.is_outdated(cluster, now) {
            let deletion = Some(Schedule::new(cluster, schedule.delay_seconds, now));
            store.set(&name, Some(&Claim { deletion, ..claim }));
        }
    }
}

fn delay_seconds(resource: &KafkaTopic) -> u32 {
    resource.spec.deletion_delay_seconds.unwrap_or(DEFAULT_DELAY_SECONDS)
}

impl Reconciler<'_> {
    /// Schedules the deletion for each terminating owner whose topic must not be deleted at once.
    pub(super) async fn schedule_deletions(
        &mut self,
        admin: &Admin,
        cluster: &KafkaCluster,
        topics: &Topics,
    ) {
        let mut delayed = BTreeMap::new();
        for owner in self.owners.iter().filter(|it| it.must_delete_topic() && delay_seconds(&it.resource) > 0)
        {
            if let Some(Ok(Some(existing))) = topics.get(&owner.name)
                && owner.owns(existing)
            {
                delayed.insert(owner.name.clone(), existing);
            }
        }
        let used = used_topics(admin, &delayed).await;
        for owner in self.owners.iter_mut().filter(|owner| used.contains(&owner.name)) {
            let deletion = Some(Schedule::new(cluster, delay_seconds(&owner.resource), Timestamp::now()));
            owner.claim = owner.claim.take().map(|claim| Claim { deletion, ..claim.released() });
        }
    }

    /// Deletes the topics whose time has come. A failed deletion stays scheduled.
    pub(super) async fn delete_due(
        &mut self,
        admin: &Admin,
        cluster: &KafkaCluster,
    ) -> Result<(), ClientError> {
        let (operator, now) = (self.operator, Timestamp::now());
        let mut due = Vec::from_iter(scheduled(&self.store).filter(|(.., it)| it.is_due(cluster, now)));
        due.retain(|(name, ..)| self.unreferenced.contains(name));
        // A KafkaTopic that the operator cannot read may name one of the topics.
        if due.is_empty() || !self.is_complete || !stays(operator, cluster).await {
            return Ok(());
        }
        let mut batch = Batch::default();
        for (name, claim, _) in &due {
            batch.delete(name, claim.id.as_deref().unwrap_or_default());
        }
        let outcomes = batch.run(admin).await?;
        for (name, claim, _) in due {
            match outcomes.get(&name) {
                Some(Ok(())) => {
                    self.store.set::<Claim>(&name, None);
                    report_deleted(operator, cluster, &name, now).await;
                }
                Some(Err(error)) if error.code == ErrorCode::TopicDeletionDisabled => {
                    self.store.set(&name, Some(&claim));
                    report::topic_kept(operator, cluster, &name, super::DELETION_DISABLED).await;
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns the topics that have or had a record. A topic whose end offsets cannot be read counts as one of them.
async fn used_topics(admin: &Admin, topics: &BTreeMap<String, &ObservedTopic>) -> BTreeSet<String> {
    let mut specs = BTreeMap::new();
    for (name, topic) in topics {
        let spec = |index| ((name.clone(), PartitionIndex(index)), OffsetSpec::Latest);
        specs.extend((0..topic.partition_count()).map(spec));
    }
    let mut attempts = 0;
    while !specs.is_empty() {
        let Ok(ends) = admin.list_offsets(&specs, false).await else { break };
        let end = |partition| Some(ends.get(partition)?.as_ref().ok()?.offset.0);
        attempts += 1;
        if attempts == OFFSET_ATTEMPTS_MAX || specs.keys().all(|it| end(it).is_some()) {
            // The end offset does not include the records that wait for other replicas.
            let lags = |it: &ObservedTopic| it.partitions.iter().any(|it| it.isr.len() < it.replicas.len());
            let lagging = topics.iter().filter(|(_, topic)| lags(topic)).map(|(name, _)| name);
            let written = specs.keys().filter(|it| end(it) != Some(0)).map(|(name, _)| name);
            return written.chain(lagging).cloned().collect();
        }
        tokio::time::sleep(OFFSET_RETRY_DELAY).await;
    }
    topics.keys().cloned().collect()
}

/// Publishes an Event about a topic that outlives its resource until the scheduled time.
pub(super) async fn report_scheduled(operator: &Operator, resource: &KafkaTopic, schedule: &Schedule) {
    let (name, time) = (resource.topic(), schedule.time.0);
    let note = format!("the topic {name} will be deleted at {time}, unless a KafkaTopic names it again");
    tracing::warn!(cluster = %resource.cluster(), "{note}");
    report::publish(operator, resource, EventType::Warning, "DeletionDelayed", &note).await;
}

/// Reports when a topic was deleted, which a restore needs. The log keeps this after the namespace and its Events are gone.
pub(super) async fn report_deleted<K>(operator: &Operator, resource: &K, name: &str, time: Timestamp)
where
    K: Resource<DynamicType = ()>,
{
    let note = format!("the topic {name} was deleted at {time:.3}");
    tracing::warn!("{note}");
    report::publish(operator, resource, EventType::Warning, "TopicDeleted", &note).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_is_due_only_in_its_own_cluster_and_shortly_after_its_time() {
        let cluster = |uid: &str| {
            let mut cluster = KafkaCluster::new("demo", Default::default());
            cluster.metadata.uid = Some(uid.to_owned());
            cluster
        };
        let schedule = Schedule::new(&cluster("a"), 99, Timestamp::UNIX_EPOCH);
        for (uid, second, is_due, is_outdated) in [
            ("a", 99, false, false),
            ("a", 100, true, false),
            ("a", 101 + LATE_SECONDS_MAX, false, true),
            ("b", 100, false, true),
        ] {
            let (cluster, now) = (cluster(uid), Timestamp::from_second(second).unwrap());
            assert_eq!(schedule.is_due(&cluster, now), is_due, "{uid} {second}");
            assert_eq!(schedule.is_outdated(&cluster, now), is_outdated, "{uid} {second}");
        }
    }
}
