//! Validates a change to the TLS or SASL settings of this node's listeners before the controller stores it. Only this node can
//! read the files that the settings name.
//!
//! Source: `ConfigAdminManager.validateBrokerConfigChange` and `SslFactory.validateReconfiguration` of Apache Kafka.

use std::collections::BTreeSet;

use bytestring::ByteString;
use milena_core::config::broker;
use milena_core::config::effective::Values;
use milena_core::controller::Rejection;
use milena_core::metadata::{ConfigResource, ResourceType};
use milena_protocol::ErrorCode;

use crate::broker::Broker;
use crate::runtime::task;

/// Rejects a change that a listener cannot load. `keys` are the keys in the request. `change` computes the new dynamic values from
/// the stored ones, or returns `None` for a malformed request, which the controller rejects.
pub(in crate::api::handlers) fn check<'a>(
    broker: &Broker,
    resource_type: i8,
    name: &str,
    keys: impl Iterator<Item = &'a ByteString>,
    change: impl FnOnce(&ConfigResource, &Values) -> Option<Values>,
) -> Option<Rejection> {
    if resource_type != ResourceType::Broker as i8 || name.parse::<i32>() != Ok(broker.node_id.0) {
        return None;
    }
    let image = broker.image();
    let resource = ConfigResource::new(ResourceType::Broker, name.to_owned());
    let before = image.config(&resource).cloned().unwrap_or_default();
    let after = change(&resource, &before)?;
    // A key counts even if its value stays the same, because users set it again after they have replaced the file.
    let mut listeners: BTreeSet<String> = keys.filter_map(secured_listener).collect();
    listeners.extend(before.keys().filter(|key| !after.contains_key(*key)).filter_map(secured_listener));
    listeners.retain(|listener| broker.config.security.is_secured(listener));
    listeners.iter().find_map(|listener| {
        let cluster_wide = image.config(&ConfigResource::new(ResourceType::Broker, ""));
        let next = broker.config.properties.with_dynamic_values(cluster_wide, Some(&after)).properties;
        let error = task::block_in_place(|| broker.config.security.check_change(listener, &next)).err()?;
        Some(Rejection::new(ErrorCode::InvalidRequest, format!("listener {listener}: {error:#}")))
    })
}

/// Returns the listener whose TLS or SASL settings contain the key `name`.
fn secured_listener(name: &ByteString) -> Option<String> {
    let (listener, _, key) = broker::listener_key(name)?;
    broker::is_security(key.name).then(|| listener.to_uppercase())
}
