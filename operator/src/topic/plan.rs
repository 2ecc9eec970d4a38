//! Plans the changes to a topic from its desired and observed state, or rejects the spec. This module does no I/O.

use std::collections::BTreeMap;

use milena_client::admin::{ConfigChange, NewTopic};
use milena_core::config::topic;

use super::validate::{Rejection, ValidatedTopic};
use crate::cleanup::Cleanup;
use crate::cluster::observe::kafka::PartitionView;
use crate::replicas::{Assignments, Spread};

/// The keys that a mirror does not copy from its source.
const REPLICATION_KEYS: [&str; 2] = ["min.insync.replicas", "unclean.leader.election.enable"];

/// The state of a topic in Kafka.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ObservedTopic {
    pub(crate) id: String,
    /// Ordered by partition index.
    pub(crate) partitions: Vec<PartitionView>,
    /// The effective `min.insync.replicas`, or `None` if it was not queried.
    pub(crate) min_in_sync: Option<usize>,
    /// The keys that are set on the topic itself.
    pub(crate) config: BTreeMap<String, String>,
    /// True if a mirror has created the topic, and the topic is not promoted.
    pub(crate) is_mirrored: bool,
    pub(crate) cleanup: Cleanup,
}

impl ObservedTopic {
    pub(crate) fn partition_count(&self) -> i32 {
        i32::try_from(self.partitions.len()).unwrap_or(i32::MAX)
    }

    /// Returns the lowest replica count of any partition, without replicas that are still being added.
    pub(crate) fn replication_factor(&self) -> i32 {
        let fewest = self.partitions.iter().map(PartitionView::replication_factor).min();
        i32::try_from(fewest.unwrap_or(0)).unwrap_or(i32::MAX)
    }

    /// Counts the partitions that have `desired` replicas both now and after their current reassignment.
    pub(crate) fn settled(&self, desired: usize) -> usize {
        let is_settled =
            |it: &&PartitionView| it.replication_factor() == desired && it.target().len() == desired;
        self.partitions.iter().filter(is_settled).count()
    }

    pub(crate) fn moving(&self) -> usize {
        self.partitions.iter().filter(|partition| partition.is_moving()).count()
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    Create(NewTopic),
    /// Raises the partition count to this number.
    AddPartitions(i32),
    Configure(BTreeMap<String, ConfigChange>),
    /// Reassigns partitions to these replicas.
    Move(Assignments),
}

/// Returns the actions that make the topic match `desired`. `applied` lists the config keys that the resource has set before;
/// those no longer in its spec are reset. `spread` is the replica distribution across the unfenced brokers, or `None` for a
/// single-broker cluster.
pub(crate) fn plan(
    desired: &ValidatedTopic,
    observed: Option<&ObservedTopic>,
    applied: &[String],
    spread: Option<&mut Spread>,
) -> Result<Vec<Action>, Rejection> {
    let Some(observed) = observed else {
        check_brokers(desired.initial_replication_factor, spread.as_deref())?;
        return Ok(vec![Action::Create(create(desired))]);
    };
    let has = observed.partition_count();
    if has > desired.partitions {
        return Err(Rejection::PartitionDecrease { has, wants: desired.partitions });
    }
    let changes = config_changes(desired, observed, applied);
    let copied_key = changes.keys().map(String::as_str).find(|key| !REPLICATION_KEYS.contains(key));
    if observed.is_mirrored
        && let Some(field) = (has < desired.partitions).then_some("partitions").or(copied_key)
    {
        return Err(Rejection::Mirrored(field.to_owned()));
    }
    let moves = match desired.replication_factor {
        Some(wants) => resize(wants, observed, spread)?,
        None => Assignments::new(),
    };
    let mut actions = Vec::new();
    if has < desired.partitions {
        actions.push(Action::AddPartitions(desired.partitions));
    }
    if !changes.is_empty() {
        actions.push(Action::Configure(changes));
    }
    if !moves.is_empty() {
        actions.push(Action::Move(moves));
    }
    Ok(actions)
}

/// Returns new assignments for the partitions with the wrong replica count. Partitions that are already moving are skipped until
/// they finish.
fn resize(
    wants: i32,
    observed: &ObservedTopic,
    spread: Option<&mut Spread>,
) -> Result<Assignments, Rejection> {
    let count = usize::try_from(wants).unwrap_or(1);
    let differs = |it: &&PartitionView| !it.is_moving() && it.replicas.len() != count;
    let different: Vec<_> = observed.partitions.iter().filter(differs).collect();
    if different.is_empty() {
        return Ok(Assignments::new());
    }
    let Some(spread) = spread else {
        return Err(Rejection::ReplicationFactorChange { has: observed.replication_factor(), wants });
    };
    let too_few_brokers = Rejection::WaitingForBrokers { wants, active: spread.active() };
    let resized = different.into_iter().map(|it| Some((it.key(), spread.resize(it, count)?)));
    resized.collect::<Option<_>>().ok_or(too_few_brokers)
}

fn check_brokers(wants: i32, spread: Option<&Spread>) -> Result<(), Rejection> {
    match spread.map(Spread::assignable_brokers) {
        Some(active) if i32::try_from(active).is_ok_and(|active| active < wants) => {
            Err(Rejection::WaitingForBrokers { wants, active })
        }
        _ => Ok(()),
    }
}

fn create(desired: &ValidatedTopic) -> NewTopic {
    NewTopic {
        name: desired.name.clone(),
        partitions: Some(desired.partitions),
        replication_factor: i16::try_from(desired.initial_replication_factor).ok(),
        configs: desired.config.clone(),
    }
}

fn config_changes(
    desired: &ValidatedTopic,
    observed: &ObservedTopic,
    applied: &[String],
) -> BTreeMap<String, ConfigChange> {
    let set = desired.config.iter().filter(|(key, value)| {
        observed.config.get(*key).is_none_or(|present| normalise(key, present) != normalise(key, value))
    });
    let set = set.map(|(key, value)| (key.clone(), ConfigChange::Set(value.clone())));
    let left = |key: &&String| !desired.config.contains_key(*key) && observed.config.contains_key(*key);
    let reset = applied.iter().filter(left).map(|key| (key.clone(), ConfigChange::Delete));
    set.chain(reset).collect()
}

/// Converts a value to the form in which Kafka returns it. For example, `compact, delete` becomes `compact,delete`, and the
/// floating-point value `1` becomes `1.0`.
pub(super) fn normalise(key: &str, value: &str) -> String {
    topic::key(key).map_or_else(|| value.to_owned(), |key| key.display_value(value))
}

#[cfg(test)]
mod tests;
