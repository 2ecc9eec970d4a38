//! Constraints that involve several broker keys. They are checked in three places: a node checks its configuration file at
//! startup, the controller checks each dynamic update, and a broker checks its stored dynamic values.
//!
//! Source: `KafkaConfig.validateValues`, `GroupCoordinatorConfig`, `ShareGroupConfig` and `DynamicLogConfig` of Apache
//! Kafka 4.4.0.

use core::net::IpAddr;
use std::collections::BTreeSet;
use std::sync::LazyLock;

use super::broker::{self, coordinators as groups, log, quorum, security, server, tier};
use super::{ConfigError, Key, Properties};
use crate::quota::per_ip;

/// A violated constraint.
#[derive(Debug, Clone, PartialEq)]
pub struct Conflict {
    /// All keys that the constraint reads. The first is the key that the message reports as invalid.
    pub keys: Vec<&'static Key>,
    /// Names the key, its value and the allowed values.
    pub error: ConfigError,
}

/// Each cleaner thread needs more than this many bytes of deduplication buffer.
const DEDUPE_BYTES_PER_THREAD: i64 = 1024 * 1024;

/// Pairs of keys where the first value must not exceed the second. [`bounds`] derives more pairs from key names.
static AT_MOST: [[&Key; 2]; 5] = [
    [&groups::GROUP_STREAMS_NUM_WARMUP_REPLICAS, &groups::GROUP_STREAMS_MAX_WARMUP_REPLICAS],
    [&groups::GROUP_STREAMS_NUM_STANDBY_REPLICAS, &groups::GROUP_STREAMS_MAX_STANDBY_REPLICAS],
    [&groups::GROUP_SHARE_MAX_SIZE, &groups::GROUP_SHARE_MAX_SHARE_SESSIONS],
    [&server::REPLICA_FETCH_WAIT_MAX_MS, &server::REPLICA_SOCKET_TIMEOUT_MS],
    [&server::REPLICA_FETCH_WAIT_MAX_MS, &server::REPLICA_LAG_TIME_MAX_MS],
];

/// Pairs of keys where the first value must be less than the second.
static BELOW: [[&Key; 2]; 3] = [
    [&groups::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS, &groups::GROUP_CONSUMER_SESSION_TIMEOUT_MS],
    [&groups::GROUP_SHARE_HEARTBEAT_INTERVAL_MS, &groups::GROUP_SHARE_SESSION_TIMEOUT_MS],
    [&groups::GROUP_STREAMS_HEARTBEAT_INTERVAL_MS, &groups::GROUP_STREAMS_SESSION_TIMEOUT_MS],
];

/// Constraints that are not a comparison of two numbers.
const OTHERS: [fn(&Properties) -> Option<Conflict>; 13] = [
    retention,
    cleaner_memory,
    queued_requests,
    authentication_delay,
    connections_per_ip,
    cordoned,
    inter_broker,
    share_assignor,
    classic_groups,
    advertised,
    ports,
    protocols,
    tiered_storage,
];

/// Returns an error for the first constraint that `properties` violates.
pub fn check(properties: &Properties) -> Result<(), ConfigError> {
    conflicts(properties).next().map_or(Ok(()), |conflict| Err(conflict.error))
}

/// Returns all constraints that `properties` violates.
pub fn conflicts(properties: &Properties) -> impl Iterator<Item = Conflict> {
    static BOUNDS: LazyLock<Vec<[&'static Key; 2]>> = LazyLock::new(bounds);
    let at_most = AT_MOST.iter().chain(BOUNDS.iter());
    at_most
        .filter_map(|[value, bound]| ordered(properties, value, bound, 0))
        .chain(BELOW.iter().filter_map(|[value, bound]| ordered(properties, value, bound, 1)))
        .chain(OTHERS.iter().filter_map(|rule| rule(properties)))
}

/// Returns the pairs `[minimum, value]` and `[value, maximum]` of group keys. For example, `group.share.session.timeout.ms` must
/// be between `group.share.min.session.timeout.ms` and `group.share.max.session.timeout.ms`.
fn bounds() -> Vec<[&'static Key; 2]> {
    let pairs = |key: &&'static Key| {
        let (kind, rest) = key.name.strip_prefix("group.")?.split_once('.')?;
        let bound = |which: &str| broker::key(&format!("group.{kind}.{which}.{rest}"));
        Some([bound("min").map(|min| [min, *key]), bound("max").map(|max| [*key, max])])
    };
    groups::KEYS.iter().filter_map(pairs).flatten().flatten().collect()
}

/// Returns all violated constraints, including those that apply only to a running broker.
pub fn conflicts_while_running(properties: &Properties) -> impl Iterator<Item = Conflict> {
    conflicts(properties).chain(local_retention(properties)).chain(copy_lags(properties))
}

/// Checks that `value` is at least `distance` below `bound`. The error names `value` if the user has set that key, and otherwise
/// `bound`.
fn ordered(
    properties: &Properties,
    value: &'static Key,
    bound: &'static Key,
    distance: i64,
) -> Option<Conflict> {
    let (number, limit) = (properties.integer(value)?, properties.integer(bound)?);
    if number <= limit - distance {
        return None;
    }
    let is_bound_wrong = properties.explicit(value).is_none();
    let (wrong, other, reason) = if is_bound_wrong {
        (bound, value, format!("Value must be at least {}", number + distance))
    } else {
        (value, bound, format!("Value must be no more than {}", limit - distance))
    };
    Some(conflict_for(properties, &[wrong, other], &format!("{reason}, because of {}", other.name)))
}

/// Builds a conflict that reports the first of `keys` as invalid.
fn conflict_for(properties: &Properties, keys: &[&'static Key], reason: &str) -> Conflict {
    let key = keys[0];
    let value = properties.text(key).unwrap_or_default();
    let message = format!("Invalid value {value} for configuration {}: {reason}", key.name);
    Conflict { keys: keys.to_vec(), error: ConfigError(message) }
}

/// Returns the retention time key that is in effect (milliseconds, minutes or hours) and its unit in milliseconds.
fn retention_key(properties: &Properties) -> (&'static Key, i64) {
    let stronger = [(&log::LOG_RETENTION_MS, 1), (&log::LOG_RETENTION_MINUTES, 60_000)];
    let set = stronger.into_iter().find(|(key, _)| properties.explicit(key).is_some());
    set.unwrap_or((&log::LOG_RETENTION_HOURS, 3_600_000))
}

/// Rejects a retention time of 0, which would delete every record.
fn retention(properties: &Properties) -> Option<Conflict> {
    let (key, _) = retention_key(properties);
    (properties.long(key) == 0)
        .then(|| conflict_for(properties, &[key], "Value must be at least 1, or -1 for no limit"))
}

fn cleaner_memory(properties: &Properties) -> Option<Conflict> {
    let (bytes, threads) = (&log::LOG_CLEANER_DEDUPE_BUFFER_SIZE, &log::LOG_CLEANER_THREADS);
    let (memory, count) = (properties.long(bytes), properties.long(threads).max(1));
    let share = DEDUPE_BYTES_PER_THREAD + 1;
    if memory / count >= share {
        return None;
    }
    Some(if properties.explicit(bytes).is_some() {
        let reason =
            format!("Value must be at least {}, because of {}", share.saturating_mul(count), threads.name);
        conflict_for(properties, &[bytes, threads], &reason)
    } else {
        let reason = format!("Value must be no more than {}, because of {}", memory / share, bytes.name);
        conflict_for(properties, &[threads, bytes], &reason)
    })
}

fn queued_requests(properties: &Properties) -> Option<Conflict> {
    let (queued, largest) = (&server::QUEUED_MAX_REQUEST_BYTES, &server::SOCKET_REQUEST_MAX_BYTES);
    let (bytes, min) = (properties.long(queued), properties.long(largest));
    (1..min).contains(&bytes).then(|| {
        let reason = format!("Value must be at least {min} (the value of {}), or -1", largest.name);
        conflict_for(properties, &[queued, largest], &reason)
    })
}

fn authentication_delay(properties: &Properties) -> Option<Conflict> {
    let (delay, idle) =
        (&security::CONNECTION_FAILED_AUTHENTICATION_DELAY_MS, &server::CONNECTIONS_MAX_IDLE_MS);
    if properties.long(idle) < 0 { None } else { ordered(properties, delay, idle, 1) }
}

fn connections_per_ip(properties: &Properties) -> Option<Conflict> {
    let keys = [&server::MAX_CONNECTIONS_PER_IP, &server::MAX_CONNECTIONS_PER_IP_OVERRIDES];
    per_ip::check(properties).err().map(|error| {
        let wrong = if properties.int(keys[0]) == 0 { keys } else { [keys[1], keys[0]] };
        conflict_for(properties, &wrong, &error.0)
    })
}

/// Checks that cordoned directories are entries of `log.dirs`. Without `log.dirs` there is only one directory, so nothing is
/// checked.
fn cordoned(properties: &Properties) -> Option<Conflict> {
    let (key, all) = (&log::CORDONED_LOG_DIRS, &log::LOG_DIRS);
    properties.explicit(all)?;
    let (entries, directories) = (properties.list(key), properties.list(all));
    let is_known = entries == ["*"] || entries.iter().all(|entry| directories.contains(entry));
    (!is_known).then(|| {
        let reason = format!("Value must be * or a subset of the log directories {}", directories.join(","));
        conflict_for(properties, &[key, all], &reason)
    })
}

fn inter_broker(properties: &Properties) -> Option<Conflict> {
    let keys = [&security::SECURITY_INTER_BROKER_PROTOCOL, &server::INTER_BROKER_LISTENER_NAME];
    keys.iter()
        .all(|key| properties.explicit(key).is_some())
        .then(|| conflict_for(properties, &keys, &format!("Set this key or {}, but not both", keys[1].name)))
}

fn share_assignor(properties: &Properties) -> Option<Conflict> {
    let key = &groups::GROUP_SHARE_ASSIGNORS;
    (properties.list(key).len() != 1)
        .then(|| conflict_for(properties, &[key], "Value must be exactly one assignor"))
}

fn classic_groups(properties: &Properties) -> Option<Conflict> {
    let key = &groups::GROUP_COORDINATOR_REBALANCE_PROTOCOLS;
    (!properties.list(key).contains(&"classic"))
        .then(|| conflict_for(properties, &[key], "Value must have classic among its entries"))
}

/// Checks that no listener is advertised twice.
fn advertised(properties: &Properties) -> Option<Conflict> {
    let key = &server::ADVERTISED_LISTENERS;
    let mut names = BTreeSet::new();
    let name = |entry: &str| entry.split(':').next().unwrap_or_default().to_uppercase();
    let twice = properties.list(key).into_iter().map(name).find(|name| !names.insert(name.clone()))?;
    Some(conflict_for(properties, &[key], &format!("The listener {twice} is listed twice")))
}

/// Checks that each listener has its own port. As an exception, an IPv4 listener and an IPv6 listener may share a port. Port 0
/// never conflicts.
fn ports(properties: &Properties) -> Option<Conflict> {
    let key = &server::LISTENERS;
    let mut known: Vec<(&str, &str)> = Vec::new();
    for entry in properties.list(key) {
        let Some((host, port)) = entry.split_once("://").and_then(|(_, address)| address.rsplit_once(':'))
        else {
            continue;
        };
        let kind = |host: &str| {
            let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
            address.map(|address| address.is_ipv4()).ok()
        };
        let is_other =
            |other: &str| matches!((kind(host), kind(other)), (Some(one), Some(two)) if one != two);
        if port != "0" && known.iter().any(|(other, taken)| *taken == port && !is_other(other)) {
            return Some(conflict_for(
                properties,
                &[key],
                &format!("Each listener must have a different port, but {port} is used twice"),
            ));
        }
        known.push((host, port));
    }
    None
}

/// Checks that every listener has a security protocol. If `listener.security.protocol.map` is not set, controller listeners use
/// PLAINTEXT.
fn protocols(properties: &Properties) -> Option<Conflict> {
    let (map, names) = (&server::LISTENER_SECURITY_PROTOCOL_MAP, &quorum::CONTROLLER_LISTENER_NAMES);
    // A missing `controller.listener.names` is reported separately.
    properties.explicit(names)?;
    let name = |entry: &str| entry.split(':').next().unwrap_or_default().trim().to_uppercase();
    let mut known: Vec<String> = properties.text(map).unwrap_or_default().split(',').map(name).collect();
    let is_mapped = properties.explicit(map).is_some();
    if !is_mapped {
        known.extend(properties.list(names).into_iter().map(str::to_uppercase));
    }
    let bound = properties.list(&server::LISTENERS).into_iter().filter(|entry| entry.contains("://"));
    let unknown = bound.map(name).find(|name| !known.contains(name))?;
    let (wrong, other) = if is_mapped { (map, names) } else { (names, map) };
    let reason =
        format!("listeners has {unknown}, and no security protocol is defined for it in {}", map.name);
    Some(conflict_for(properties, &[wrong, other, &server::LISTENERS], &reason))
}

/// Checks that tiered storage has a bucket. As in Apache Kafka, startup checks the local retention only if tiered storage is on.
fn tiered_storage(properties: &Properties) -> Option<Conflict> {
    let (enable, url) = (&tier::REMOTE_LOG_STORAGE_SYSTEM_ENABLE, &tier::OBJECT_STORAGE_URL);
    match properties.text(url) {
        _ if !properties.boolean(enable) => None,
        None => Some(conflict_for(properties, &[enable, url], "Tiered storage needs object.storage.url")),
        Some(_) => local_retention(properties),
    }
}

/// Checks that the local retention of tiered partitions does not exceed the total retention.
fn local_retention(properties: &Properties) -> Option<Conflict> {
    let (time, unit_ms) = retention_key(properties);
    let within = |local: &'static Key, whole: &'static Key, limit: i64| {
        let value = properties.long(local);
        let is_part = limit < 0 || value == -2 || (0..=limit).contains(&value);
        (!is_part).then(|| {
            let reason = format!("Value must be -2, or from 0 to {limit}, because of {}", whole.name);
            conflict_for(properties, &[local, whole], &reason)
        })
    };
    within(&log::LOG_LOCAL_RETENTION_MS, time, properties.long(time).saturating_mul(unit_ms)).or_else(|| {
        let bytes = &log::LOG_RETENTION_BYTES;
        within(&log::LOG_LOCAL_RETENTION_BYTES, bytes, properties.long(bytes))
    })
}

/// Checks that the copy lags do not exceed the local retention.
fn copy_lags(properties: &Properties) -> impl Iterator<Item = Conflict> {
    let limits = [
        (&log::LOG_REMOTE_COPY_LAG_MS, &log::LOG_LOCAL_RETENTION_MS, retention_key(properties)),
        (&log::LOG_REMOTE_COPY_LAG_BYTES, &log::LOG_LOCAL_RETENTION_BYTES, (&log::LOG_RETENTION_BYTES, 1)),
    ];
    limits.into_iter().filter_map(move |(lag, local, total)| {
        let (bound, unit) = if properties.long(local) == -2 { total } else { (local, 1) };
        let limit = properties.long(bound).saturating_mul(unit);
        (0..properties.long(lag)).contains(&limit).then(|| {
            let reason = format!("Value must not exceed {} (effective value: {limit})", local.name);
            conflict_for(properties, &[lag, bound], &reason)
        })
    })
}
