//! Detects misspelled forms of the keys that decide on data or access.
//!
//! Other unknown keys are ignored with a warning. A node that ignores `logs.dirs` or `super.user` would run with a default that
//! loses records or admits the wrong clients, so such a name stops the startup.

use milena_core::config::{Properties, broker, unsupported};

use super::source::{CLUSTER_ID, INITIAL_CONTROLLERS};
use super::{Listener, listeners};

/// The keys that decide on data or access, in addition to those of security and of object storage.
const CRITICAL_KEYS: [&str; 26] = [
    CLUSTER_ID,
    INITIAL_CONTROLLERS,
    "allow.everyone.if.no.acl.found",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.voters",
    "default.replication.factor",
    "delete.topic.enable",
    "listener.security.protocol.map",
    "listeners",
    "log.cleanup.policy",
    "log.dirs",
    "log.dir",
    "log.flush.interval.messages",
    "log.flush.interval.ms",
    "log.retention.bytes",
    "log.retention.hours",
    "log.retention.minutes",
    "log.retention.ms",
    "metadata.log.dir",
    "min.insync.replicas",
    "offsets.retention.minutes",
    "offsets.topic.replication.factor",
    "share.coordinator.state.topic.replication.factor",
    "super.users",
    "transaction.state.log.min.isr",
    "transaction.state.log.replication.factor",
];
const OBJECT_STORAGE_PREFIXES: [&str; 3] = ["backup.", "object.storage.", "restore."];
/// Names that differ from a critical key by a whole word.
const OTHER_WORDS: [(&str, &str); 7] = [
    ("authorizer.class", "authorizer.class.name"),
    ("flush.messages", "log.flush.interval.messages"),
    ("flush.ms", "log.flush.interval.ms"),
    ("log.directories", "log.dirs"),
    ("log.directory", "log.dirs"),
    ("log.retention.days", "log.retention.hours"),
    ("log.retention.seconds", "log.retention.ms"),
];
/// Deployment scripts use `KAFKA_CLUSTER_IP` for the address of a Kubernetes Service.
const UNRELATED: &str = "cluster.ip";
/// A key with this many letters matches after two edits, and a shorter one after one.
const LONG_KEY_LETTERS: usize = 12;

/// Returns the critical key that the unknown `name` is a misspelled form of.
pub(super) fn intended_critical_key(name: &str) -> Option<String> {
    if let Some((_, key)) = OTHER_WORDS.iter().find(|(other, _)| *other == name) {
        return Some((*key).to_owned());
    }
    // The keys of topics have no prefix.
    if let Some(key) = CRITICAL_KEYS.iter().find(|key| key.strip_prefix("log.") == Some(name))
        && name.contains('.')
    {
        return Some((*key).to_owned());
    }
    let others = broker::keys().map(|key| key.name).filter(|key| {
        broker::is_security(key) || OBJECT_STORAGE_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
    });
    let keys = CRITICAL_KEYS.into_iter().chain(others).filter(|_| name != UNRELATED);
    let nearest = keys.filter_map(|key| Some((edits(name, key)?, key))).min_by_key(|(count, _)| *count);
    nearest.map(|(_, key)| key.to_owned()).or_else(|| intended_listener_key(name))
}

/// Returns true if `value` is the default of the intended `key`, or a number of replicas that no default is below.
pub(super) fn is_harmless(key: &str, value: &str) -> bool {
    let is_one_replica =
        value.trim() == "1" && (key.ends_with("replication.factor") || key.ends_with("min.isr"));
    is_one_replica || broker::key(key).is_some_and(|it| it.default == Some(value.trim()))
}

/// Returns the security key of one listener if `name` differs from it only in the prefix `listener.name.`.
fn intended_listener_key(name: &str) -> Option<String> {
    name.match_indices('.').take(2).find_map(|(at, _)| {
        let key = format!("listener.name{}", &name[at..]);
        (edits(&name[..at], "listener.name").is_some() && unsupported::is_security(&key)).then_some(key)
    })
}

/// Returns a message for each `ssl.client.auth` of a listener that no other key defines. The intended listener would admit
/// clients without a certificate.
pub(super) fn unknown_listeners(properties: &Properties, served: &[Listener]) -> Vec<String> {
    let controllers = listeners::controller_names(properties);
    let is_defined = |name: &str| {
        served.iter().any(|it| it.name == name) || listeners::protocol(properties, name, &controllers).is_ok()
    };
    let error = |name: &str| {
        let (listener, key, _) = broker::listener_key(name)?;
        (key == "ssl.client.auth" && !is_defined(&listener.to_uppercase())).then(|| {
            format!(
                "{name} would be ignored, because there is no listener {listener}: correct the name, or remove the key"
            )
        })
    };
    properties.listener_values().filter_map(|(name, _)| error(&name)).collect()
}

/// Returns `name` in lower case and without separators.
pub(super) fn letters(name: &str) -> Vec<u8> {
    name.bytes().filter(|byte| !b".-_".contains(byte)).map(|byte| byte.to_ascii_lowercase()).collect()
}

/// Returns the number of edits that turn `name` into `key`, if it is small enough for a spelling mistake.
fn edits(name: &str, key: &str) -> Option<usize> {
    let (name, key) = (letters(name), letters(key));
    let edits_max = if key.len() < LONG_KEY_LETTERS { 1 } else { 2 };
    (0..=edits_max).find(|count| is_within(&name, &key, *count))
}

/// Returns true if at most `count` edits turn `left` into `right`. An edit adds, removes or replaces a letter, or swaps two.
fn is_within(left: &[u8], right: &[u8], count: usize) -> bool {
    let common = left.iter().zip(right).take_while(|(one, other)| one == other).count();
    let (left, right) = (&left[common..], &right[common..]);
    if left.is_empty() || right.is_empty() || count == 0 {
        return left.len().max(right.len()) <= count;
    }
    let is_swap = left.get(1) == right.first() && right.get(1) == left.first();
    let mut skips = [(1, 0), (0, 1), (1, 1)].into_iter().chain(is_swap.then_some((2, 2)));
    skips.any(|(one, other)| is_within(&left[one..], &right[other..], count - 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::source::OTHER_KEYS;

    #[test]
    fn critical_keys_exist() {
        for key in CRITICAL_KEYS.into_iter().chain(OTHER_WORDS.map(|(_, key)| key)) {
            assert!(broker::key(key).is_some() || OTHER_KEYS.contains(&key), "{key}");
        }
    }

    #[test]
    fn spelling_mistakes_name_their_key() {
        for (name, key) in [
            ("logs.dirs", "log.dirs"),
            ("log.dris", "log.dirs"),
            ("LOG_DIRS", "log.dirs"),
            ("log.retention.days", "log.retention.hours"),
            ("retention.ms", "log.retention.ms"),
            ("cleanup.policy", "log.cleanup.policy"),
            ("flush.messages", "log.flush.interval.messages"),
            ("log.retension.hour", "log.retention.hours"),
            ("authoriser.class.name", "authorizer.class.name"),
            ("ssl.clients.auth", "ssl.client.auth"),
            ("object.store.url", "object.storage.url"),
            ("listeners.name.outer.ssl.client.auth", "listener.name.outer.ssl.client.auth"),
            ("listener_name.outer.ssl.client.auth", "listener.name.outer.ssl.client.auth"),
        ] {
            assert_eq!(intended_critical_key(name).as_deref(), Some(key), "{name}");
        }
    }

    #[test]
    fn keys_of_other_programs_are_no_spelling_mistakes() {
        let names = "port service.host port.9092.tcp ssl.port log.port listener.port cluster.ip cluster.name data.dir \
                     sasl.mechanism security.protocol bootstrap.servers num.partition zookeeper.ssl.keystore.location \
                     confluent.license.topic.replication.factor confluent.metadata.server.listeners ä.ö";
        for name in names.split(' ') {
            assert_eq!(intended_critical_key(name), None, "{name}");
        }
    }
}
