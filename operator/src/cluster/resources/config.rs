//! `server.properties`: one file for all pods of a role. What differs between them is in their environment.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde_json::Value;

use super::security;
use super::stateful_set::CONFIG_FOLDER;
use crate::cluster::observe::kafka::MIN_IN_SYNC_KEY;
use crate::cluster::validate::ValidatedCluster;
use crate::crd::Listener;
use crate::names::{REPLICATION_PORT, Role};

/// Key in the ConfigMap and file in the pods.
pub(super) const FILE: &str = "server.properties";
/// Key and file of the addresses that clients outside are told.
pub(crate) const ADDRESSES: &str = "addresses";
/// Where the first volume is mounted. Logs lie one level below: the root of a volume holds `lost+found`.
const VOLUME: &str = "/var/lib/milena";
/// Brokers have as many replicas of what they create themselves as Kafka's documentation advises, where there are that many.
const REPLICATION_FACTOR: i32 = 3;
/// Replicas that must have a record before `acks=all` is answered, where there are three.
const MIN_IN_SYNC: i32 = 2;
const RACK_AWARE: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
/// The key that names the voters with which a volume without data is formatted.
const FIRST_VOTERS_KEY: &str = "initial.controllers";
/// The roles of a broker that can vote in the metadata quorum.
const COMBINED: &str = "broker,controller";

pub(super) fn mount_path(volume: i32) -> String {
    if volume == 0 { VOLUME.to_owned() } else { format!("{VOLUME}-{volume}") }
}

/// Name of a client listener inside Kafka.
pub(crate) fn listener_name(name: &str) -> String {
    name.to_ascii_uppercase()
}

pub(super) fn server_properties(cluster: &ValidatedCluster, role: Role) -> String {
    let mut keys = defaults(cluster.sized_for);
    keys.extend(cluster.config.iter().map(|(key, value)| (key.clone(), value.clone())));
    keys.extend(owned(cluster, role));
    let mut text = String::from("# Written by the Milena operator from the KafkaCluster resource.\n");
    for (key, value) in keys {
        let _ = writeln!(text, "{key}={}", escape(&value));
    }
    text
}

/// What a broker reads when it starts, and never again: a change of it makes no pod new.
///
/// The voters with which a volume without data is formatted are those that the quorum began with, however many there are later.
/// Once several form it, there are none: a node that comes without its data then follows the others, and can neither begin a
/// quorum of its own nor vote with nothing in its log.
pub(super) fn of_start(cluster: &ValidatedCluster, first_voters: &[i32]) -> String {
    let port = cluster.layout.controller_port;
    let address = |(role, id)| format!("{}:{port}", cluster.controller_host(role, id));
    let quorum: Vec<_> = cluster.quorum_nodes().map(address).collect();
    let voters: Vec<_> =
        first_voters.iter().map(|id| format!("{id}@{}", address((Role::of(*id), *id)))).collect();
    format!(
        "controller.quorum.bootstrap.servers={}\n{FIRST_VOTERS_KEY}={}\n",
        quorum.join(","),
        voters.join(",")
    )
}

/// The first voters that a ConfigMap names.
pub(crate) fn first_voters(config_map: &Value) -> Option<Vec<i32>> {
    let mut lines = config_map["data"][FILE].as_str()?.lines();
    let voters = lines.find_map(|line| line.strip_prefix(FIRST_VOTERS_KEY)?.strip_prefix('='))?;
    Some(voters.split(',').filter_map(|voter| voter.split_once('@')?.0.parse().ok()).collect())
}

/// Whether the brokers of a ConfigMap can vote in the metadata quorum.
pub(crate) fn is_combined(config_map: &Value) -> bool {
    let mut lines = config_map["data"][FILE].as_str().into_iter().flat_map(str::lines);
    lines.any(|line| line == format!("process.roles={COMBINED}"))
}

/// How many replicas must be in sync for `acks=all`, where a topic says nothing else.
pub(crate) fn wanted_in_sync(cluster: &ValidatedCluster) -> i32 {
    let set = cluster.config.get(MIN_IN_SYNC_KEY).and_then(|value| value.trim().parse().ok());
    set.unwrap_or(MIN_IN_SYNC.min(cluster.sized_for - 1).max(1))
}

/// What the spec's `config` may override. It changes only while there are fewer than three brokers.
fn defaults(brokers: i32) -> BTreeMap<String, String> {
    let replicas = REPLICATION_FACTOR.min(brokers).to_string();
    let in_sync = MIN_IN_SYNC.min(brokers - 1).max(1);
    let mut keys: BTreeMap<_, _> = [
        "default.replication.factor",
        "offsets.topic.replication.factor",
        "share.coordinator.state.topic.replication.factor",
        "transaction.state.log.replication.factor",
    ]
    .map(|key| (key.to_owned(), replicas.clone()))
    .into();
    let mut keys_in_sync = vec!["share.coordinator.state.topic.min.isr", "transaction.state.log.min.isr"];
    // Consumers that say in which zone they are read there, and pay for no traffic between zones.
    keys.insert("replica.selector.class".to_owned(), RACK_AWARE.to_owned());
    // 1 is Kafka's own default.
    if in_sync > 1 {
        keys_in_sync.push(MIN_IN_SYNC_KEY);
    }
    keys.extend(keys_in_sync.into_iter().map(|key| (key.to_owned(), in_sync.to_string())));
    keys
}

/// What describes the cluster that the other objects build.
fn owned(cluster: &ValidatedCluster, role: Role) -> Vec<(String, String)> {
    let mut listeners = Vec::new();
    if role == Role::Broker {
        listeners.push(format!("REPLICATION://:{REPLICATION_PORT}"));
    }
    let controller_port = cluster.layout.controller_port;
    if cluster.is_controller(role) {
        listeners.push(format!("CONTROLLER://:{controller_port}"));
    }
    if role == Role::Broker {
        let outer = cluster.listeners.iter();
        listeners.extend(outer.map(|it| format!("{}://:{}", listener_name(&it.name), it.port)));
    }
    let volumes = 0..cluster.storage_of(role).volumes;
    let log_dirs: Vec<_> = volumes.map(|volume| format!("{}/data", mount_path(volume))).collect();
    let mut keys: Vec<(String, String)> = [
        ("controller.listener.names", "CONTROLLER".to_owned()),
        ("inter.broker.listener.name", "REPLICATION".to_owned()),
        ("listener.security.protocol.map", security::protocols(cluster)),
        ("listeners", listeners.join(",")),
        ("log.dirs", log_dirs.join(",")),
        ("process.roles", process_roles(cluster, role).to_owned()),
    ]
    .map(|(key, value)| (key.to_owned(), value))
    .into();
    if role == Role::Broker && cluster.listeners.iter().any(Listener::is_outer) {
        keys.push(("advertised.listeners.file".to_owned(), format!("{CONFIG_FOLDER}/{ADDRESSES}")));
    }
    keys.extend(security::keys(cluster, role));
    if let Some(rule) = &cluster.topic_names {
        keys.push(("topic.names".to_owned(), rule.pattern.clone()));
        let words = rule.description.iter().cloned();
        keys.extend(words.map(|words| ("topic.names.words".to_owned(), words)));
    }
    keys
}

/// Where brokers can vote, all of them can: which do, the quorum itself knows.
fn process_roles(cluster: &ValidatedCluster, role: Role) -> &'static str {
    match role {
        Role::Broker if cluster.controller_nodes.combined => COMBINED,
        Role::Broker => "broker",
        Role::Controller => "controller",
    }
}

/// A value as a properties file writes it: ASCII, backslashes and leading spaces escaped.
fn escape(value: &str) -> String {
    let mut text = String::with_capacity(value.len());
    for (at, unit) in value.encode_utf16().enumerate() {
        match char::from_u32(u32::from(unit)) {
            Some('\\') => text.push_str("\\\\"),
            Some(' ') if at == 0 => text.push_str("\\ "),
            Some(c) if c == ' ' || c.is_ascii_graphic() => text.push(c),
            _ => {
                let _ = write!(text, "\\u{unit:04x}");
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::escape;

    #[test]
    fn values_survive_a_properties_reader() {
        assert_eq!(escape("60000"), "60000");
        assert_eq!(escape(" a\\b c"), "\\ a\\\\b c");
        assert_eq!(escape("ä\t😀"), "\\u00e4\\u0009\\ud83d\\ude00");
    }
}
