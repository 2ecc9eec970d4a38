//! Validates the security settings of a spec. This module does no I/O.

use std::net::IpAddr;

use super::ValidationError;
use super::encryption::Encryption;
use super::layout::Layout;
use crate::crd::{Console, KafkaClusterSpec, Listener, NetworkAccess};
use crate::names::{CONSOLE_PORT, HTTP_PORT};

/// This key belongs to the authorizer, so it is not in the table of broker config keys.
pub(super) const ALLOW_IF_NO_ACL_KEY: &str = "allow.everyone.if.no.acl.found";
/// Prefixes of the keys that the operator sets, globally or per listener.
const OWNED: [&str; 11] = [
    "authorizer.",
    "sasl.enabled.mechanisms",
    "sasl.mechanism.",
    "ssl.allow.",
    "ssl.client.auth",
    "ssl.endpoint.",
    "ssl.key.password",
    "ssl.keystore.",
    "ssl.truststore.",
    "super.users",
    "tls.optional.listeners",
];
/// The internal listeners, all of whose keys are reserved for the operator.
const OWNED_LISTENERS: [&str; 2] = ["controller", "replication"];

/// Returns true if the key is reserved for the operator.
pub(super) fn is_owned(key: &str) -> bool {
    let listener_key = key.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
    let (listener, key) = listener_key.unwrap_or(("", key));
    OWNED_LISTENERS.contains(&listener.to_ascii_lowercase().as_str())
        || OWNED.iter().any(|owned| key.starts_with(owned))
}

/// Returns the target TLS stage of the traffic between nodes. Authorization needs TLS, because it identifies nodes by their
/// certificates.
pub(super) fn encryption(spec: &KafkaClusterSpec, layout: Layout) -> Result<Encryption, ValidationError> {
    let is_needed = spec.authorization.is_some();
    match spec.node_tls {
        Some(false) if is_needed => {
            let message = "it needs TLS between the nodes, but nodeTls is false";
            Err(ValidationError::InvalidAuthorization(message.to_owned()))
        }
        Some(false) => Ok(Encryption::Plain),
        None if layout.is_first && !is_needed => Ok(Encryption::Plain),
        _ => Ok(Encryption::Required),
    }
}

pub(super) fn super_users(spec: &KafkaClusterSpec) -> Result<Option<Vec<String>>, ValidationError> {
    let Some(authorization) = &spec.authorization else { return Ok(None) };
    let is_invalid = |user: &&String| user.trim() != *user || user.contains([';', '\n', '\r']);
    match authorization.super_users.iter().find(is_invalid) {
        Some(user) => {
            Err(ValidationError::InvalidAuthorization(format!("{user:?} is not a valid user name")))
        }
        None => Ok(Some(authorization.super_users.clone())),
    }
}

/// Rejects peers that no policy would enforce.
pub(super) fn network_policy(
    spec: &KafkaClusterSpec,
    console: Option<&Console>,
) -> Result<NetworkAccess, ValidationError> {
    let policy = &spec.network_policy;
    let listeners = spec.listeners.iter().map(|it| (it.port, &it.network_policy_peers));
    let console = console.map(|it| (CONSOLE_PORT, &it.network_policy_peers));
    let is_open = |port: &i32| !policy.enabled || !policy.is_created() || policy.ports.contains(port);
    let mut ports = listeners.chain(console).chain([(HTTP_PORT, &policy.metrics_peers)]);
    match ports.find(|(port, peers)| !peers.is_empty() && is_open(port)) {
        Some((port, _)) => Err(ValidationError::InvalidNetworkPolicy { port }),
        None => Ok(policy.clone()),
    }
}

/// Checks that a listener's alternative names are valid in a certificate.
pub(super) fn check_listener(listener: &Listener) -> Result<(), ValidationError> {
    listener
        .alternative_names
        .iter()
        .try_for_each(|name| check_host(name, name.strip_prefix("*.").unwrap_or(name)))
}

/// Checks that `name` is an IP address, or that its `labels` form a host name.
pub(super) fn check_host(name: &str, labels: &str) -> Result<(), ValidationError> {
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_')
    };
    if labels.split('.').all(is_label) || name.parse::<IpAddr>().is_ok() {
        return Ok(());
    }
    Err(ValidationError::InvalidListener(format!("{name:?} is neither a host name nor an address")))
}
