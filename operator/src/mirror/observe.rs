//! Reads the state of a mirror from the brokers, and the versions of its Secrets from the cache.

use kube::ResourceExt;
use milena_client::{Admin, ClientError};
use milena_core::mirror::TopicState;
pub(super) use milena_protocol::messages::describe_mirrors::DescribedMirror as ObservedMirror;
use milena_protocol::messages::describe_mirrors::DescribedTopic;

use crate::crd::KafkaMirror;
use crate::operator::Operator;

/// Returns `None` if the cluster has no mirror with this name.
pub(super) async fn observe(admin: &Admin, name: &str) -> Result<Option<ObservedMirror>, ClientError> {
    let names = [name];
    let described = admin.describe_mirrors(Some(names.as_slice())).await?;
    Ok(described.into_iter().next())
}

/// Returns `None` if the Secret does not exist.
pub(super) fn secret_version(operator: &Operator, mirror: &KafkaMirror, name: &str) -> Option<String> {
    operator.caches.secrets.get(&mirror.namespace()?, name)?.resource_version()
}

pub(super) fn is_in(topic: &DescribedTopic, states: &[TopicState]) -> bool {
    TopicState::parse(&topic.state).is_some_and(|state| states.contains(&state))
}

/// Returns true if the source of a promoted topic has records after the copied ones.
pub(super) fn has_late_writes(topic: &DescribedTopic) -> bool {
    topic.partitions.iter().any(|it| it.lag().is_some_and(|lag| lag > 0))
}

/// Returns a topic that is behind a source that it can still read.
pub(super) fn catching_up(observed: &ObservedMirror) -> Option<&DescribedTopic> {
    let copying = [TopicState::Following, TopicState::Promoting];
    observed.topics.iter().filter(|topic| is_in(topic, &copying)).find(|topic| {
        topic.partitions.iter().any(|it| it.error.is_none() && it.lag().is_some_and(|lag| lag > 0))
    })
}

/// Returns the topics that do not accept writes yet.
pub(super) fn read_only(observed: &ObservedMirror) -> impl Iterator<Item = &DescribedTopic> {
    observed.topics.iter().filter(|topic| !is_in(topic, &[TopicState::Promoted]))
}

pub(super) fn writable(observed: &ObservedMirror) -> impl Iterator<Item = &DescribedTopic> {
    observed.topics.iter().filter(|topic| is_in(topic, &[TopicState::Promoted]))
}
