//! Generates `server.properties`, one file for all pods of a role. Per-pod values are passed as environment variables.

use std::collections::BTreeMap;
use std::fmt::Write;

use milena_core::config::file;
use milena_core::metadata::releases;
use serde_json::Value;

use super::{CONFIG_DIR, security};
use crate::cluster::validate::Spec;
use crate::crd::Listener;
use crate::names::{REPLICATION_PORT, Role};

/// The config key for the number of replicas that must be in sync before a write is acknowledged.
pub(crate) const MIN_IN_SYNC_KEY: &str = "min.insync.replicas";
/// The ConfigMap key, which is also the file name in the pods.
pub(crate) const FILE: &str = "server.properties";
/// The ConfigMap key and file name of the external addresses.
pub(crate) const ADDRESSES: &str = "addresses";
/// The same for the racks.
pub(crate) const RACKS: &str = "racks";
/// The same for the nodes that stay stopped. A node finds this file beside its properties.
pub(crate) const STOPPED_NODES: &str = "stopped-nodes";
/// Mount path of the first volume. Logs are in a subdirectory, because the root of a volume contains `lost+found`.
const VOLUME: &str = "/var/lib/milena";
/// The default replication factor that Kafka's documentation recommends. It is capped at the number of brokers.
const REPLICATION_FACTOR: i32 = 3;
/// The default `min.insync.replicas` with three or more brokers.
const MIN_IN_SYNC: i32 = 2;
const RACK_AWARE: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
/// The config key that lists the voters with which an empty volume is formatted.
const FIRST_VOTERS_KEY: &str = "initial.controllers";
/// The `process.roles` of a broker that can be a voter in the metadata quorum.
const COMBINED: &str = "broker,controller";

pub(crate) fn mount_path(volume: i32) -> String {
    if volume == 0 { VOLUME.to_owned() } else { format!("{VOLUME}-{volume}") }
}

/// Returns the name of a client listener in the broker config.
pub(crate) fn listener_name(name: &str) -> String {
    name.to_ascii_uppercase()
}

pub(crate) fn server_properties(cluster: &Spec, role: Role) -> String {
    let mut keys = defaults(cluster.sized_for);
    keys.extend(cluster.config.iter().map(|(key, value)| (key.clone(), value.clone())));
    keys.extend(managed_keys(cluster, role));
    let mut text = String::from("# Written by the Milena operator from the KafkaCluster resource.\n");
    text.extend(keys.iter().map(|(key, value)| file::line(key, value)));
    text
}

/// Returns the properties that a broker reads only at startup. Changing them does not restart pods.
///
/// An empty volume is formatted with the voters in `first_voters`, even if the quorum has grown since it started. Once several
/// voters have formed the quorum, `first_voters` is empty. A node that starts without its data then follows the existing quorum.
/// It can neither start a separate quorum nor vote with an empty log.
pub(crate) fn startup_properties(cluster: &Spec, first_voters: &[i32]) -> String {
    let port = cluster.layout.controller_port;
    let address = |(role, id)| format!("{}:{port}", cluster.controller_host(role, id));
    let quorum: Vec<_> = cluster.quorum_nodes().map(address).collect();
    let voters: Vec<_> =
        first_voters.iter().map(|id| format!("{id}@{}", address((Role::from_node_id(*id), *id)))).collect();
    let mut text = format!(
        "controller.quorum.bootstrap.servers={}\n{FIRST_VOTERS_KEY}={}\n",
        quorum.join(","),
        voters.join(",")
    );
    // The operator generates the cluster id, and learns that of retained volumes only from running nodes.
    if !cluster.config.contains_key("allow.other.cluster.id") {
        text.push_str("allow.other.cluster.id=true\n");
    }
    let _ = writeln!(text, "broker.rack.file={CONFIG_DIR}/{RACKS}");
    let bootstrap = cluster.key.service_host(&cluster.key.bootstrap_service());
    let internal =
        cluster.listeners.iter().filter(|it| !it.is_external()).map(|it| format!("{bootstrap}:{}", it.port));
    let _ = writeln!(text, "bootstrap.services={}", Vec::from_iter(internal).join(","));
    if let Some(release) = cluster.metadata_version.and_then(releases::name) {
        let _ = writeln!(text, "{}={release}", releases::INITIAL_KEY);
    }
    if cluster.object_storage.is_some() {
        let brokers: Vec<_> = (0..cluster.sized_for).map(|id| id.to_string()).collect();
        let _ = writeln!(text, "restore.brokers={}", brokers.join(","));
    }
    text
}

/// Reads the output of [`server_properties`] from a ConfigMap.
pub(crate) fn stored_properties(config_map: &Value) -> Option<&str> {
    let file = config_map["data"][FILE].as_str()?;
    Some(file.rfind("controller.quorum.bootstrap.servers=").map_or(file, |end| &file[..end]))
}

/// Reads the initial voters from a ConfigMap.
pub(crate) fn first_voters(config_map: &Value) -> Option<Vec<i32>> {
    let mut lines = config_map["data"][FILE].as_str()?.lines();
    let voters = lines.find_map(|line| line.strip_prefix(FIRST_VOTERS_KEY)?.strip_prefix('='))?;
    Some(voters.split(',').filter_map(|voter| voter.split_once('@')?.0.parse().ok()).collect())
}

/// Returns true if the ConfigMap gives its brokers the controller role.
pub(crate) fn is_combined(config_map: &Value) -> bool {
    let mut lines = config_map["data"][FILE].as_str().into_iter().flat_map(str::lines);
    lines.any(|line| line == format!("process.roles={COMBINED}"))
}

/// Returns the cluster's default `min.insync.replicas`.
pub(crate) fn desired_min_in_sync(cluster: &Spec) -> i32 {
    let set = cluster.config.get(MIN_IN_SYNC_KEY).and_then(|value| value.trim().parse().ok());
    set.unwrap_or(MIN_IN_SYNC.min(cluster.sized_for - 1).max(1))
}

/// Returns the defaults that the spec's `config` may override. The defaults are the same for all clusters of three or more
/// brokers.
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
    // Consumers that set `client.rack` fetch from their own zone, which avoids the cost of cross-zone traffic.
    keys.insert("replica.selector.class".to_owned(), RACK_AWARE.to_owned());
    // Omit `min.insync.replicas` if it is 1, which is Kafka's default.
    if in_sync > 1 {
        keys_in_sync.push(MIN_IN_SYNC_KEY);
    }
    keys.extend(keys_in_sync.into_iter().map(|key| (key.to_owned(), in_sync.to_string())));
    keys
}

/// Returns the keys that the operator manages, because they must match the other generated objects.
fn managed_keys(cluster: &Spec, role: Role) -> Vec<(String, String)> {
    let mut listeners = Vec::new();
    if role == Role::Broker {
        listeners.push(format!("REPLICATION://:{REPLICATION_PORT}"));
    }
    let controller_port = cluster.layout.controller_port;
    if cluster.is_controller(role) {
        listeners.push(format!("CONTROLLER://:{controller_port}"));
    }
    if role == Role::Broker {
        let client_listeners = cluster.listeners.iter();
        listeners.extend(client_listeners.map(|it| format!("{}://:{}", listener_name(&it.name), it.port)));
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
    if role == Role::Broker && cluster.listeners.iter().any(Listener::is_in_address_file) {
        keys.push(("advertised.listeners.file".to_owned(), format!("{CONFIG_DIR}/{ADDRESSES}")));
    }
    keys.extend(security::keys(cluster, role));
    if let Some(naming) = &cluster.topic_names {
        keys.push(("topic.names".to_owned(), naming.pattern.clone()));
        let words = naming.description.iter().cloned();
        keys.extend(words.map(|words| ("topic.names.words".to_owned(), words)));
    }
    keys
}

/// Returns the value of `process.roles`. In combined mode all brokers get the controller role, even those that are not voters.
/// The metadata quorum stores the list of voters itself.
fn process_roles(cluster: &Spec, role: Role) -> &'static str {
    match role {
        Role::Broker if cluster.controller_nodes.combined => COMBINED,
        Role::Broker => "broker",
        Role::Controller => "controller",
    }
}
