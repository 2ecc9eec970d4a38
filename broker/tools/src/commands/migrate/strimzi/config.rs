//! Converts the configuration of brokers and topics. Milena's own tables of keys decide which entries are valid.

use milena_core::config::{ConfigError, Properties, broker, constraints, topic, unsupported};
use serde_json::{Map, Value, json};

use super::document::Field;

pub(super) const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";
pub(super) const DEFAULT_REPLICAS: &str = "default.replication.factor";
/// The prefixes of the keys that Strimzi ignores, or that Milena's operator sets.
const MANAGED_PREFIXES: &str = "advertised. authorizer. broker. controller. cordoned.log.dirs host.name inter.broker.listener.name \
    listener log.dir metadata.log.dir node.id password. port process.roles sasl. security. ssl. super.user zookeeper.";
/// The keys, and the endings of a listener's keys, that Strimzi applies despite such a prefix.
const APPLIED: &str = "broker.heartbeat.interval.ms broker.session.timeout.ms controller.socket.timeout.ms \
    sasl.server.max.receive.size ssl.cipher.suites ssl.enabled.protocols ssl.protocol .connections.max.reauth.ms .max.connections \
    .max.connection.creation.rate";

pub(super) fn for_brokers(config: &Field<'_>, brokers: usize) -> Map<String, Value> {
    for (key, field) in config.entries() {
        if MANAGED_PREFIXES.split(' ').any(|it| key.starts_with(it))
            && !APPLIED.split(' ').any(|it| key == it || it.starts_with('.') && key.ends_with(it))
        {
            field.note("dropped: the operator manages this key");
        } else if key.starts_with("config.providers") {
            field.note("dropped: a KafkaCluster has no config providers");
        }
    }
    let mut properties = Properties::default();
    let is_known = |key: &str| {
        key == ALLOW_EVERYONE || broker::key(key).is_some() || broker::listener_key(key).is_some()
    };
    let converted = convert(config, is_known, |key, text| {
        if key.ends_with(".replication.factor") && text.parse::<usize>().is_ok_and(|it| it > brokers) {
            return Err(ConfigError(format!("the cluster has only {brokers} brokers")));
        }
        if key.ends_with("ssl.cipher.suites") && text.split(',').all(|suite| suite.contains("_RSA_")) {
            return Err(ConfigError("add a suite for ECDSA, which the nodes' certificates use".to_owned()));
        }
        if key != ALLOW_EVERYONE {
            let mut next = properties.clone();
            next.set(key, text).and_then(|()| unsupported::check(&next))?;
            properties = next;
        }
        Ok(())
    });
    if let Err(error) = constraints::check(&properties) {
        config.report(true, &error.0);
    }
    for (key, default) in [(DEFAULT_REPLICAS, brokers.min(3)), ("min.insync.replicas", brokers.min(3) - 1)] {
        if default > 1 && !config.get(key).exists() {
            config.get(key).report(false, &format!("the default changes from 1 to {default}"));
        }
    }
    converted
}

pub(super) fn for_topic(config: &Field<'_>) -> Map<String, Value> {
    convert(
        config,
        |key| topic::key(key).is_some(),
        |key, text| topic::key(key).map_or(Ok(()), |it| it.parse(text).map(drop)),
    )
}

fn convert(
    config: &Field<'_>,
    is_known: impl Fn(&str) -> bool,
    mut check: impl FnMut(&str, &str) -> Result<(), ConfigError>,
) -> Map<String, Value> {
    let mut converted = Map::new();
    for (key, field) in config.entries().into_iter().filter(|(_, field)| field.is_unused()) {
        let text = text(field.value);
        if let Some(replacement) = unsupported::replacement(key) {
            field.block(&format!("dropped: use {replacement}"));
        } else if !is_known(key) {
            field.discard(unsupported::is_security(key), "dropped: Kafka 4.4 has no such key");
        } else if text.contains("${") {
            field.block("dropped: replace the reference with its value");
        } else if let Err(error) = check(key, &text) {
            field.block(&format!("dropped: {error}"));
        } else {
            // Some clients of the API server round large numbers.
            let value = field.take();
            let is_exact = value.is_boolean()
                || value.as_i64().is_some_and(|it| it.unsigned_abs() < 1 << f64::MANTISSA_DIGITS);
            converted.insert(key.to_owned(), if is_exact { value } else { json!(text) });
        }
    }
    converted
}

/// Returns a value as Kafka receives it.
pub(super) fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.trim().to_owned(),
        Value::Array(items) => Vec::from_iter(items.iter().map(text)).join(","),
        // Helm prints 604800000 as 6.048e+08.
        Value::Number(number) if number.is_f64() => number.as_f64().unwrap_or_default().to_string(),
        other => other.to_string(),
    }
}
