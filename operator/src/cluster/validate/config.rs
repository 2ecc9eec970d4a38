//! Validates `spec.config`. This module does no I/O.

use std::collections::BTreeMap;

use milena_core::config::{Properties, constraints, stall_timeout, unsupported};
use milena_core::mirror::is_mirror_key;

use super::{ValidationError, object_storage, security};
use crate::crd::KafkaCluster;

/// Config keys whose value is a replication factor.
const REPLICATION_KEYS: [&str; 4] = [
    "default.replication.factor",
    "offsets.topic.replication.factor",
    "share.coordinator.state.topic.replication.factor",
    "transaction.state.log.replication.factor",
];
/// Broker config keys that the operator sets, because they must match the generated objects.
const OWNED_KEYS: [&str; 17] = [
    "advertised.listeners",
    "broker.id",
    "broker.id.generation.enable",
    "broker.rack",
    "cluster.id",
    "control.plane.listener.name",
    "controller.listener.names",
    "early.start.listeners",
    "inter.broker.listener.name",
    "listener.security.protocol.map",
    "listeners",
    "log.dir",
    "log.dirs",
    "metadata.log.dir",
    "node.id",
    "process.roles",
    "security.inter.broker.protocol",
];
const OWNED_PREFIX: &str = "controller.quorum.";
/// Boolean keys that Apache Kafka does not have.
const OWN_BOOLEAN_KEYS: [&str; 3] =
    ["allow.other.cluster.id", "allow.unenforced.acls", "log.txnindex.rebuild"];

pub(super) fn config(cluster: &KafkaCluster) -> Result<BTreeMap<String, String>, ValidationError> {
    let owned = |key: &&String| {
        OWNED_KEYS.contains(&key.as_str()) || key.starts_with(OWNED_PREFIX) || security::is_owned(key)
    };
    let keys: Vec<_> = cluster.spec.config.keys().filter(owned).cloned().collect();
    if !keys.is_empty() {
        return Err(ValidationError::OperatorOwnedKey { keys });
    }
    let is_key =
        |key: &str| !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if let Some(key) = cluster.spec.config.keys().find(|key| !is_key(key)) {
        return Err(ValidationError::InvalidConfig(format!("{key}: is not a valid Kafka config key")));
    }
    if let Some(key) = cluster.spec.config.keys().find(|key| is_mirror_key(key)) {
        return Err(ValidationError::InvalidConfig(format!(
            "{key}: use a KafkaMirror to configure a mirror"
        )));
    }
    let text = |(key, value): (&String, &crate::crd::ConfigValue)| match value.text() {
        Some(text) if !text.contains(['\n', '\r']) => Ok((key.clone(), text)),
        Some(_) => Err(ValidationError::InvalidConfig(format!("{key}: the value must be a single line"))),
        None => Err(ValidationError::InvalidConfig(format!(
            "{key}: the value must be a string, a number or a boolean"
        ))),
    };
    let mut config: BTreeMap<_, _> = cluster.spec.config.iter().map(text).collect::<Result<_, _>>()?;
    object_storage::add_keys(cluster.spec.object_storage.as_ref(), &mut config)?;
    check_keys(&config)?;
    check_replicas(&config, cluster.spec.brokers())?;
    Ok(config)
}

/// Rejects replication factors above the broker count, because such topics could never be created.
fn check_replicas(config: &BTreeMap<String, String>, brokers: i32) -> Result<(), ValidationError> {
    for key in REPLICATION_KEYS {
        let wants = config.get(key).and_then(|value| value.trim().parse().ok()).unwrap_or(1);
        if wants > brokers {
            return Err(ValidationError::NotEnoughBrokers { key: key.to_owned(), wants, brokers });
        }
    }
    Ok(())
}

/// Rejects a configuration with which a broker would fail to start. A rejected configuration is never applied to running brokers.
pub(super) fn check_keys(config: &BTreeMap<String, String>) -> Result<(), ValidationError> {
    let mut properties = Properties::default();
    // The operator cannot validate values that only a pod can resolve.
    if config.get("config.providers").is_some_and(|value| !value.trim().is_empty()) {
        let message = "config.providers is not built yet for a KafkaCluster: remove this key";
        return Err(ValidationError::InvalidConfig(message.to_owned()));
    }
    for key in OWN_BOOLEAN_KEYS {
        if config.get(key).is_some_and(|value| value.trim().to_lowercase().parse::<bool>().is_err()) {
            return Err(ValidationError::InvalidConfig(format!("{key} must be true or false")));
        }
    }
    if let Some(value) = config.get(stall_timeout::KEY) {
        stall_timeout::parse(value).map_err(|error| ValidationError::InvalidConfig(error.0))?;
    }
    let keys = config.iter().filter(|(key, _)| {
        let key = key.as_str();
        !OWN_BOOLEAN_KEYS.contains(&key)
            && ![security::ALLOW_IF_NO_ACL_KEY, stall_timeout::KEY].contains(&key)
    });
    let read = keys.into_iter().try_for_each(|(key, value)| properties.set(key, value));
    let checked =
        read.and_then(|()| unsupported::check(&properties)).and_then(|()| constraints::check(&properties));
    checked.map_err(|error| ValidationError::InvalidConfig(error.to_string()))
}
