//! What a spec may say of security. Pure.

use std::net::IpAddr;

use super::Refusal;
use crate::cluster::plan::tls_migration::Encryption;
use crate::cluster::validate::layout::Layout;
use crate::crd::{KafkaClusterSpec, Listener};

/// A key of the authorizer, which no broker key is.
pub(super) const OPEN_WITHOUT_RULES: &str = "allow.everyone.if.no.acl.found";
/// Beginnings of keys that the operator writes itself, for all listeners or for one.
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
/// Of listeners that are for nodes alone.
const OWNED_LISTENERS: [&str; 2] = ["controller", "replication"];

/// Whether a key is the operator's own.
pub(super) fn is_owned(key: &str) -> bool {
    let of_listener = key.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
    let (listener, key) = of_listener.unwrap_or(("", key));
    OWNED_LISTENERS.contains(&listener.to_ascii_lowercase().as_str())
        || OWNED.iter().any(|owned| key.starts_with(owned))
}

/// What the nodes shall speak with each other. Access control tells nodes from others by their certificates.
pub(super) fn encryption(spec: &KafkaClusterSpec, layout: Layout) -> Result<Encryption, Refusal> {
    let is_needed = spec.authorization.is_some();
    match spec.node_tls {
        Some(false) if is_needed => {
            let message = "nodes need certificates, and nodeTls is false";
            Err(Refusal::InvalidAuthorization(message.to_owned()))
        }
        Some(false) => Ok(Encryption::Plain),
        None if layout.is_first && !is_needed => Ok(Encryption::Plain),
        _ => Ok(Encryption::Required),
    }
}

pub(super) fn super_users(spec: &KafkaClusterSpec) -> Result<Option<Vec<String>>, Refusal> {
    let Some(authorization) = &spec.authorization else { return Ok(None) };
    let is_wrong = |user: &&String| user.trim() != *user || user.contains([';', '\n', '\r']);
    match authorization.super_users.iter().find(is_wrong) {
        Some(user) => Err(Refusal::InvalidAuthorization(format!("{user:?} is not the name of a user"))),
        None => Ok(Some(authorization.super_users.clone())),
    }
}

/// Names must fit into a certificate.
pub(super) fn check_listener(listener: &Listener) -> Result<(), Refusal> {
    let is_host = |name: &str| {
        let labels = name.strip_prefix("*.").unwrap_or(name).split('.');
        labels.into_iter().all(|label| {
            !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_')
        })
    };
    let wrong =
        listener.alternative_names.iter().find(|name| !is_host(name) && name.parse::<IpAddr>().is_err());
    match wrong {
        Some(name) => {
            Err(Refusal::InvalidListener(format!("{name:?} is neither a host name nor an address")))
        }
        None => Ok(()),
    }
}
