//! Executes the planned topic changes, with one request per kind of change for all topics of a cluster.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::{ConfigChange, ConfigResource, NewTopic};
use milena_client::{Admin, ClientError, Refused};
use milena_core::balance::messages::{BalanceRequest, Factor};
use milena_core::clamp;
use milena_core::controller::RECORDS_PER_REQUEST_MAX;
use milena_protocol::ids::from_base64;
use milena_protocol::{ErrorCode, TopicId};

use super::plan::Action;
use crate::cluster::observe::balance;

/// The planned changes to the topics of a cluster, grouped by kind.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The names by id. Deleting by name could delete a topic that was created again after it was observed.
    delete: BTreeMap<TopicId, String>,
    create: Vec<NewTopic>,
    add_partitions: BTreeMap<String, i32>,
    configure: Vec<(ConfigResource, BTreeMap<String, ConfigChange>)>,
    factors: Vec<Factor>,
    /// The topics whose spec takes over a config key that was set in another way.
    pub(super) with_unrecorded_keys: Vec<String>,
}

/// The result for each changed topic.
pub(super) type Outcomes = BTreeMap<String, Result<(), Refused>>;

impl Batch {
    pub(super) fn add(&mut self, topic: &str, action: Action) {
        match action {
            Action::Create(new) => self.create.push(new),
            Action::AddPartitions(partitions) => {
                self.add_partitions.insert(topic.to_owned(), partitions);
            }
            Action::Replicate(replicas) => self.factors.push(Factor { topic: topic.into(), replicas }),
            Action::Configure(changes) => self.configure.push((ConfigResource::topic(topic), changes)),
        }
    }

    pub(super) fn delete(&mut self, topic: &str, id: &str) {
        self.delete.extend(from_base64(id).map(|id| (TopicId(id), topic.to_owned())));
    }

    /// Removes the topics to create. `run` does not create them, because their owners must be recorded first.
    pub(super) fn take_new_topics(&mut self) -> Vec<NewTopic> {
        std::mem::take(&mut self.create)
    }

    /// Sends the requests. A topic with several changes succeeds only if all of them do.
    pub(super) async fn run(mut self, admin: &Admin) -> Result<Outcomes, ClientError> {
        let mut outcomes = Outcomes::new();
        if !self.delete.is_empty() {
            let ids: Vec<_> = self.delete.keys().copied().collect();
            let deleted = admin.delete_topics_by_id(&ids).await?.into_iter();
            let deleted = deleted.filter_map(|(id, result)| Some((self.delete.get(&id)?.clone(), result)));
            merge(&mut outcomes, deleted, Some(ErrorCode::UnknownTopicId));
        }
        for counts in split(Vec::from_iter(self.add_partitions), |(_, count)| clamp::count(*count)) {
            merge(&mut outcomes, admin.create_partitions(&BTreeMap::from_iter(counts)).await?, None);
        }
        // If the manifest is rejected, reverting it would not reset a key that is not recorded.
        let is_rejected = |name| outcomes.get(name).is_some_and(Result::is_err);
        let skipped: BTreeSet<_> =
            self.with_unrecorded_keys.iter().filter(|name| is_rejected(*name)).collect();
        self.configure.retain(|(topic, _)| !skipped.contains(&topic.name));
        for changes in split(self.configure, |(_, changes)| changes.len()) {
            let altered = admin.incremental_alter_configs(&changes, false).await?;
            merge(&mut outcomes, altered.into_iter().map(|(resource, result)| (resource.name, result)), None);
        }
        for factors in split(self.factors, |_| 1) {
            let request = BalanceRequest { factors, ..BalanceRequest::default() };
            balance::send(admin, &request).await?;
            merge(&mut outcomes, request.factors.iter().map(|it| (it.topic.to_string(), Ok(()))), None);
        }
        Ok(outcomes)
    }
}

/// Splits `items` into requests within Kafka's limit of metadata records. Kafka rejects a larger request as a whole, so an item
/// that exceeds the limit is sent alone.
pub(super) fn split<T>(items: Vec<T>, records: fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut requests: Vec<Vec<T>> = Vec::new();
    let mut total = 0;
    for item in items {
        total += records(&item);
        match requests.last_mut() {
            Some(request) if total <= RECORDS_PER_REQUEST_MAX => request.push(item),
            _ => {
                total = records(&item);
                requests.push(vec![item]);
            }
        }
    }
    requests
}

/// Adds `results` to `outcomes`. The error code `harmless` means that the change is already in effect, and counts as success.
pub(super) fn merge(
    outcomes: &mut Outcomes,
    results: impl IntoIterator<Item = (String, Result<(), Refused>)>,
    harmless: Option<ErrorCode>,
) {
    for (name, result) in results {
        let result = match result {
            Err(kafka_error) if Some(kafka_error.code) == harmless => Ok(()),
            result => result,
        };
        if let Err(kafka_error) = &result {
            tracing::warn!(topic = name, error = %kafka_error, "Kafka rejected a topic change");
        } else {
            tracing::info!(topic = name, "changed topic");
        }
        let slot = outcomes.entry(name).or_insert(Ok(()));
        if slot.is_ok() {
            *slot = result;
        }
    }
}
