//! All broker keys, in six tables by area, and their synonyms.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::{ConfigError, Key};

pub mod coordinators;
pub mod log;
pub mod quorum;
pub mod security;
pub mod server;
pub mod throttles;
pub mod tier;

/// Returns all broker keys.
pub fn keys() -> impl Iterator<Item = &'static Key> {
    [server::KEYS, log::KEYS, quorum::KEYS, coordinators::KEYS, security::KEYS, tier::KEYS]
        .into_iter()
        .flatten()
        .copied()
}

/// Returns the key called `name`. Also finds the keys that can only be set dynamically.
pub fn key(name: &str) -> Option<&'static Key> {
    static BY_NAME: LazyLock<HashMap<&'static str, &'static Key>> =
        LazyLock::new(|| keys().chain(throttles::KEYS.iter().copied()).map(|key| (key.name, key)).collect());
    BY_NAME.get(name).copied()
}

/// Splits a per-listener name such as `listener.name.external.max.connections` into the listener (`external`) and the rest of the
/// name (`max.connections`), and also returns the definition of that key. Connection limits and all security keys can be set per
/// listener. SASL keys may also have a mechanism prefix: `listener.name.external.plain.sasl.jaas.config`.
pub fn listener_key(name: &str) -> Option<(&str, &str, &'static Key)> {
    let (listener, rest) = name.strip_prefix("listener.name.")?.split_once('.')?;
    let limits =
        [&server::MAX_CONNECTIONS, &server::MAX_CONNECTION_CREATION_RATE, &server::NUM_NETWORK_THREADS];
    let find_key =
        |name: &str| limits.into_iter().chain(security::KEYS.iter().copied()).find(|key| key.name == name);
    let find_mechanism_key = || {
        let (_, name) = rest.split_once('.')?;
        find_key(name)
            .filter(|key| PER_MECHANISM_KEYS.contains(&key.name) || key.name.starts_with("sasl.oauthbearer."))
    };
    Some((listener, rest, find_key(rest).or_else(find_mechanism_key)?))
}

/// Keys that can be set per SASL mechanism of a listener, in addition to the `sasl.oauthbearer.*` keys.
const PER_MECHANISM_KEYS: [&str; 5] = [
    "connections.max.reauth.ms",
    "sasl.jaas.config",
    "sasl.login.callback.handler.class",
    "sasl.login.class",
    "sasl.server.callback.handler.class",
];

/// Returns true if `key` is the size of a thread pool that can be resized at runtime.
pub fn is_pool(key: &Key) -> bool {
    let pools = [
        &server::NUM_IO_THREADS,
        &server::NUM_NETWORK_THREADS,
        &server::NUM_REPLICA_FETCHERS,
        &server::BACKGROUND_THREADS,
        &log::NUM_RECOVERY_THREADS_PER_DATA_DIR,
        &log::LOG_CLEANER_THREADS,
        &tier::REMOTE_LOG_MANAGER_COPIER_THREAD_POOL_SIZE,
        &tier::REMOTE_LOG_MANAGER_EXPIRATION_THREAD_POOL_SIZE,
        &tier::REMOTE_LOG_MANAGER_FOLLOWER_THREAD_POOL_SIZE,
        &tier::REMOTE_LOG_READER_THREADS,
    ];
    pools.contains(&key)
}

/// Rejects resizing a thread pool to less than half or more than double of `current` in one step, as Kafka does.
pub fn check_resize(key: &Key, current: i64, next: i64) -> Result<(), ConfigError> {
    let bound = match next {
        _ if next == current => return Ok(()),
        ..1 => "at least 1".to_owned(),
        _ if next < current / 2 => format!("at least half the current value {current}"),
        _ if next > current * 2 => format!("not greater than double the current value {current}"),
        _ => return Ok(()),
    };
    let name = key.name;
    let message =
        format!("Dynamic thread count update validation failed for {name}={next}, value should be {bound}");
    Err(ConfigError(message))
}

/// Returns true if `name` is a security key. Ignoring such a key would silently disable a protection.
pub fn is_security(name: &str) -> bool {
    security::KEYS.iter().any(|key| key.name == name)
        || ["super.users", "allow.everyone.if.no.acl.found"].contains(&name)
}

/// Returns `key` and its synonyms in order of precedence, such as `log.roll.ms`, then `log.roll.hours`.
pub fn synonyms(key: &'static Key) -> Vec<&'static Key> {
    let fallbacks: &[&'static Key] = match key.name {
        "log.roll.ms" => &[&log::LOG_ROLL_HOURS],
        "log.roll.jitter.ms" => &[&log::LOG_ROLL_JITTER_HOURS],
        "log.retention.minutes" => &[&log::LOG_RETENTION_HOURS],
        "log.retention.ms" => &[&log::LOG_RETENTION_MINUTES, &log::LOG_RETENTION_HOURS],
        "log.flush.interval.ms" => &[&log::LOG_FLUSH_SCHEDULER_INTERVAL_MS],
        _ => &[],
    };
    std::iter::once(key).chain(fallbacks.iter().copied()).collect()
}
