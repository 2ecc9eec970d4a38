//! Validates the client listeners of a spec. This module does no I/O.

use std::collections::BTreeSet;

use super::layout::Layout;
use super::{ValidationError, security};
use crate::crd::{Listener, ListenerType};
use crate::names::{ClusterKey, Role};

/// The listener that is used if the spec lists none.
const DEFAULT_LISTENER: (&str, i32) = ("plain", 9092);
const RESERVED_LISTENERS: [&str; 3] = ["controller", "replication", "http"];
const SERVICE_NAME_MAX: usize = 63;
/// The name suffix of the controllers' Services.
const QUORUM: &str = "quorum";

pub(super) fn listeners(listeners: &[Listener], layout: Layout) -> Result<Vec<Listener>, ValidationError> {
    let reject = |text: String| Err(ValidationError::InvalidListener(text));
    for (index, listener) in listeners.iter().enumerate() {
        if RESERVED_LISTENERS.contains(&listener.name.as_str()) {
            return reject(format!("{} is reserved for the operator", listener.name));
        }
        if layout.reserved_ports().contains(&listener.port) {
            return reject(format!(
                "port {} of {} is reserved for the operator",
                listener.port, listener.name
            ));
        }
        if listener.is_external() && listener.name == QUORUM {
            return reject(format!("{QUORUM} is reserved for the names of the operator's Services"));
        }
        security::check_listener(listener)?;
        let earlier = &listeners[..index];
        if let Some(other) =
            earlier.iter().find(|other| other.port == listener.port || other.name == listener.name)
        {
            return reject(format!(
                "{} and {} must have different names and ports",
                other.name, listener.name
            ));
        }
    }
    if listeners.is_empty() {
        let (name, port) = DEFAULT_LISTENER;
        return Ok(vec![Listener { name: name.to_owned(), port, ..Listener::default() }]);
    }
    Ok(listeners.to_vec())
}

/// Checks the names and settings of an external listener's Services.
pub(super) fn check_services(
    key: &ClusterKey,
    brokers: i32,
    listener: &Listener,
) -> Result<(), ValidationError> {
    let reject = |text: String| Err(ValidationError::InvalidListener(text));
    let (name, service) = (&listener.name, &listener.service);
    let bootstrap = service.bootstrap.as_ref();
    let names = [
        Some(key.external_service(brokers - 1, name)),
        bootstrap.map(|_| key.external_bootstrap_service(name)),
    ];
    if let Some(long) = names.iter().flatten().find(|it| it.len() > SERVICE_NAME_MAX) {
        return reject(format!("{long} is too long for a Service: give {name} a shorter name"));
    }
    let mut ports: Vec<_> = service
        .brokers
        .iter()
        .filter_map(|it| it.node_port)
        .chain(bootstrap.and_then(|it| it.node_port))
        .collect();
    ports.sort_unstable();
    if let Some(pair) = ports.windows(2).find(|pair| pair[0] == pair[1]) {
        return reject(format!("{name} has the node port {} twice", pair[0]));
    }
    match listener.kind {
        ListenerType::TLSRoute if !ports.is_empty() => {
            reject(format!("{name} is a TLSRoute, so it has no node ports"))
        }
        ListenerType::TLSRoute if bootstrap.is_some_and(|it| it.host.is_none()) => {
            reject(format!("{name} is a TLSRoute, so service.bootstrap needs a host"))
        }
        ListenerType::TLSRoute | ListenerType::LoadBalancer
            if service.preferred_node_port_address_type.is_some() =>
        {
            reject(format!("{name} needs type NodePort for preferredNodePortAddressType"))
        }
        _ => Ok(()),
    }
}

/// Checks that the advertised hosts are valid, and that no two brokers have the same address.
pub(super) fn check_advertised(brokers: i32, listener: &Listener) -> Result<(), ValidationError> {
    let Some(advertised) = &listener.advertised else { return Ok(()) };
    let mut addresses = BTreeSet::new();
    // A broker that is being removed still has its entry in the address file.
    for id in BTreeSet::from_iter((0..=brokers).chain(advertised.brokers.iter().map(|it| it.broker))) {
        let Some(host) = advertised.host_of(id) else { continue };
        security::check_host(&host, &host)?;
        let port =
            advertised.port_of(id).or((listener.kind != ListenerType::NodePort).then_some(listener.port));
        if id < brokers && port.is_some() && !addresses.insert((host, port)) {
            let message =
                format!("on {}, broker {id} would advertise the address of another broker", listener.name);
            return Err(ValidationError::InvalidListener(message));
        }
    }
    Ok(())
}

/// Rejects an alias that could be the name of another Service of the cluster.
pub(super) fn aliases(key: &ClusterKey, aliases: &[String]) -> Result<BTreeSet<String>, ValidationError> {
    let reserved = [key.bootstrap_service(), key.console(), key.brokers(), key.pods(Role::Controller)];
    match aliases.iter().find(|alias| reserved.iter().any(|it| alias.starts_with(it))) {
        Some(alias) => Err(ValidationError::InvalidListener(format!(
            "the bootstrap alias {alias} is reserved for the operator"
        ))),
        None => Ok(aliases.iter().cloned().collect()),
    }
}
