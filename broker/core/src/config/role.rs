//! The role that reads each broker key.

use super::Key;
use super::broker::{coordinators, log};

/// An entry of `process.roles`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Stores partitions and serves clients.
    Broker,
    /// Takes part in the metadata quorum.
    Controller,
}

impl Role {
    /// Returns the name in `process.roles`.
    pub fn name(self) -> &'static str {
        if self == Self::Broker { "broker" } else { "controller" }
    }

    /// Returns the only role on which `key` has its effect, or `None` if every node reads it.
    pub fn reading(key: &Key) -> Option<Self> {
        let among = |prefixes: &[&str]| prefixes.iter().any(|prefix| key.name.starts_with(prefix));
        if among(CONTROLLER_PREFIXES) {
            return Some(Self::Controller);
        }
        // The controller validates topic and group configs with these.
        if among(&[
            "log.cleanup.policy",
            "log.local.retention.",
            "log.retention.bytes",
            "log.retention.h",
            "log.retention.m",
        ]) || super::effect::is_group_default_or_bound(key)
        {
            return None;
        }
        let is_log_key = log::KEYS.contains(&key) && !SHARED_LOG_KEYS.contains(&key.name);
        (is_log_key || coordinators::KEYS.contains(&key) || among(BROKER_PREFIXES)).then_some(Self::Broker)
    }
}

const SHARED_LOG_KEYS: &[&str] =
    &["log.dir", "log.dirs", "log.scrub.bytes.per.second", "min.insync.replicas"];

const CONTROLLER_PREFIXES: &[&str] = &[
    "auto.leader.rebalance.enable",
    "controller.quorum.auto.join.enable",
    "controller.quota.",
    "delegation.token.expiry.",
    "delegation.token.max.lifetime.ms",
    "delete.internal.topic.enable",
    "delete.topic.enable",
    "leader.imbalance.",
    "unclean.leader.election.",
];

const BROKER_PREFIXES: &[&str] = &[
    "alter.log.dirs.",
    "auto.create.topics.enable",
    "broker.heartbeat.interval.ms",
    "broker.rack",
    "controlled.shutdown.",
    "fetch.",
    "follower.",
    "initial.broker.",
    "max.incremental.fetch.",
    "max.request.partition.",
    "num.replica.",
    "object.storage.cache.bytes",
    "remote.fetch.",
    "remote.list.",
    "remote.log.manager.copy.",
    "remote.log.manager.fetch.",
    "replica.",
    "replication.",
];
