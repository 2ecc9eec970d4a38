//! Builds and parses the names of mirror keys. `config::mirror` defines their types and defaults.

use milena_protocol::PartitionIndex;

use crate::config::Key;
use crate::config::mirror::{client, cluster, topic};

/// The topic key with the name of the topic's mirror.
pub const NAME: &str = "mirror.name";
/// The topic key with the [`TopicState`](super::TopicState).
pub const STATE: &str = "mirror.state";
/// The topic key with the id of the source topic, in base64.
pub const SOURCE_TOPIC_ID: &str = "mirror.source.topic.id";
/// The topic key with the time limit of a promotion.
pub const PROMOTE_TIMEOUT_MS: &str = "mirror.promote.timeout.ms";
/// The topic key that lets a promotion complete without a comparison.
pub const ACCEPT_DIFFERENCES: &str = "mirror.promote.accept.differences";
/// The topic key with the time at which the copy of a compacted topic was last complete.
pub const COMPLETE_TIMESTAMP: &str = "mirror.complete.timestamp";
/// The topic key with the shortest `delete.retention.ms` since that time.
pub const COMPLETE_RETENTION_MS: &str = "mirror.complete.retention.ms";

const PREFIX: &str = "mirror.";
pub(super) const END_PREFIX: &str = "mirror.end.";
pub(super) const EPOCH_PREFIX: &str = "mirror.epoch.";
pub(super) const FAILED_PREFIX: &str = "mirror.failed.";

/// Returns the topic key with the offset at which the copied records of a partition end.
pub fn end(index: PartitionIndex) -> String {
    format!("{END_PREFIX}{index}")
}

/// Returns the topic key with the leader epoch of a partition at the promotion.
pub fn epoch(index: PartitionIndex) -> String {
    format!("{EPOCH_PREFIX}{index}")
}

/// Returns the topic key with the reason why a partition has diverged from its source.
pub fn failed(index: PartitionIndex) -> String {
    format!("{FAILED_PREFIX}{index}")
}

/// Returns the broker key that holds `setting`, such as `bootstrap.servers`, for one mirror.
pub fn setting(mirror: &str, setting: &str) -> String {
    format!("{PREFIX}{mirror}.{setting}")
}

/// Returns the cluster-wide key that records the deletion of a promoted topic, so that its mirror does not copy it again. It has
/// no second dot, so no version reads it as a setting. With an empty `topic`, returns the prefix of these keys.
pub fn deleted(mirror: &str, topic: &str) -> String {
    format!("{PREFIX}deleted:{mirror}:{}", topic.replace('.', ":"))
}

/// Splits the broker key `mirror.NAME.SETTING` into the name and the setting. Neither is validated.
pub fn split(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix(PREFIX)?.split_once('.')
}

/// Returns true if a broker key or a topic key has the prefix of mirrors.
pub fn is_mirror_key(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Returns true if a mirror accepts this TLS or SASL key of Kafka's clients. `name` has no mirror prefix.
pub fn is_client_key(name: &str) -> bool {
    client::KEYS.iter().any(|key| key.name == name)
}

/// Returns true for the client keys whose values must not reach the metadata log. `name` has no mirror prefix.
pub fn is_secret(name: &str) -> bool {
    [&client::SASL_JAAS_CONFIG, &client::SSL_KEY_PASSWORD, &client::SSL_KEYSTORE_KEY]
        .iter()
        .any(|key| key.name == name)
}

/// Returns the definition of the broker key `mirror.NAME.SETTING`.
pub fn broker_key(name: &str) -> Option<&'static Key> {
    let (_, setting) = split(name)?;
    cluster::KEYS.iter().chain(client::KEYS).copied().find(|key| key.name == setting)
}

/// Returns the definition of a topic's mirror key.
pub fn topic_key(name: &str) -> Option<&'static Key> {
    match name {
        NAME => Some(&topic::NAME),
        STATE => Some(&topic::STATE),
        SOURCE_TOPIC_ID => Some(&topic::SOURCE_TOPIC_ID),
        PROMOTE_TIMEOUT_MS => Some(&topic::PROMOTE_TIMEOUT_MS),
        ACCEPT_DIFFERENCES => Some(&topic::ACCEPT_DIFFERENCES),
        COMPLETE_RETENTION_MS => Some(&topic::COMPLETE_RETENTION_MS),
        COMPLETE_TIMESTAMP => Some(&topic::COMPLETE_TIMESTAMP),
        _ if partition(name, END_PREFIX).is_some() => Some(&topic::END),
        _ if partition(name, EPOCH_PREFIX).is_some() => Some(&topic::EPOCH),
        _ if partition(name, FAILED_PREFIX).is_some() => Some(&topic::FAILED),
        _ => None,
    }
}

/// Parses the index after `prefix`. Signs and leading zeros are invalid, so that a partition has only one key.
pub(super) fn partition(name: &str, prefix: &str) -> Option<PartitionIndex> {
    let digits = name.strip_prefix(prefix).filter(|it| *it == "0" || !it.starts_with(['+', '-', '0']))?;
    digits.parse().ok().map(PartitionIndex)
}
