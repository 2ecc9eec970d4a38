//! Executes the planned topic changes, with one request per kind of change for all topics of a cluster.

use std::collections::BTreeMap;

use milena_client::admin::{ConfigChange, ConfigResource, NewTopic};
use milena_client::{Admin, ClientError, Refused};
use milena_protocol::ErrorCode;

use super::plan::Action;
use crate::replicas::Assignments;

/// The planned changes to the topics of a cluster, grouped by kind.
#[derive(Debug, Default)]
pub(super) struct Batch {
    delete: Vec<String>,
    create: Vec<NewTopic>,
    add_partitions: BTreeMap<String, i32>,
    configure: Vec<(ConfigResource, BTreeMap<String, ConfigChange>)>,
    moves: Assignments,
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
            Action::Move(moves) => self.moves.extend(moves),
            Action::Configure(changes) => self.configure.push((ConfigResource::topic(topic), changes)),
        }
    }

    pub(super) fn delete(&mut self, topic: &str) {
        self.delete.push(topic.to_owned());
    }

    /// Drops the moves beyond `limit`. They are planned again when other moves have finished.
    pub(super) fn limit_moves(&mut self, limit: usize) {
        while self.moves.len() > limit {
            self.moves.pop_last();
        }
    }

    /// Sends the requests. A topic with several changes succeeds only if all of them do.
    pub(super) async fn run(self, admin: &Admin) -> Result<Outcomes, ClientError> {
        let mut outcomes = Outcomes::new();
        if !self.delete.is_empty() {
            merge(
                &mut outcomes,
                admin.delete_topics(&self.delete).await?,
                Some(ErrorCode::UnknownTopicOrPartition),
            );
        }
        if !self.create.is_empty() {
            // Another client may have created the topic in the meantime. The next reconcile then observes it.
            let created = admin.create_topics(&self.create, false).await?.into_iter();
            let created = created.map(|(name, id)| (name, id.map(|_| ())));
            merge(&mut outcomes, created, Some(ErrorCode::TopicAlreadyExists));
        }
        if !self.add_partitions.is_empty() {
            merge(&mut outcomes, admin.create_partitions(&self.add_partitions).await?, None);
        }
        if !self.configure.is_empty() {
            let altered = admin.incremental_alter_configs(&self.configure, false).await?;
            merge(&mut outcomes, altered.into_iter().map(|(resource, result)| (resource.name, result)), None);
        }
        if !self.moves.is_empty() {
            let moved = admin.alter_reassignments(&self.moves).await?;
            merge(&mut outcomes, moved.into_iter().map(|((topic, _), result)| (topic, result)), None);
        }
        Ok(outcomes)
    }
}

/// Adds `results` to `outcomes`. The error code `harmless` means that the change is already in effect, and counts as success.
fn merge(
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
