//! Listener configuration: bind addresses and advertised addresses.
//!
//! `listeners` sets the bind addresses. `advertised.listeners` overrides the advertised address for each listener name. A
//! listener that is in `controller.listener.names` carries quorum traffic. Names are compared in upper case.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context as _, bail, ensure};
use milena_core::config::broker::{quorum, security, server};
use milena_core::config::{Properties, SecurityProtocol, list};

use crate::runtime::net::host_name;

/// A listener with its bind address and its advertised address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Listener {
    pub(crate) name: String,
    /// Empty to bind all interfaces.
    pub(crate) bind_host: String,
    /// If configured as 0, it stays 0 until the operating system has assigned a port.
    pub(crate) port: u16,
    pub(crate) advertised_host: String,
    /// 0 means that the bound port is advertised.
    pub(crate) advertised_port: u16,
    pub(crate) is_controller: bool,
    pub(crate) protocol: SecurityProtocol,
}

impl Listener {
    /// Records the port that was bound.
    pub(crate) fn bound_to(&mut self, port: u16) {
        self.port = port;
        if self.advertised_port == 0 {
            self.advertised_port = port;
        }
    }
}

/// A `NAME://host:port` entry.
struct Address<'a> {
    name: String,
    host: &'a str,
    port: u16,
}

/// Parses the listeners. `voter_address` is this node's address in the static voter list. It is the default advertised address of
/// the first controller listener, if that listener binds all interfaces. An entry in `advertised.listeners` overrides this
/// default.
pub(super) fn parse(
    properties: &Properties,
    voter_address: Option<(&str, u16)>,
    is_sample: bool,
) -> anyhow::Result<Vec<Listener>> {
    let controllers = controller_names(properties);
    ensure!(
        !controllers.is_empty(),
        "Missing required configuration \"controller.listener.names\" which has no default value."
    );
    let bound = addresses(&properties.list(&server::LISTENERS), "listeners")?;
    let mut advertised = BTreeMap::new();
    for address in addresses(&properties.list(&server::ADVERTISED_LISTENERS), "advertised.listeners")? {
        ensure!(
            address.host != "0.0.0.0",
            "advertised.listeners cannot use the nonroutable meta-address 0.0.0.0. Use a routable IP address."
        );
        advertised.insert(address.name.clone(), address);
    }
    let has_advertised = !advertised.is_empty();
    let mut listeners: Vec<Listener> = Vec::with_capacity(bound.len());
    for address in bound {
        let protocol = protocol(properties, &address.name, &controllers)?;
        ensure!(
            listeners.iter().all(|other| other.name != address.name),
            "listeners: each listener must have a different name, {} is listed twice",
            address.name
        );
        let is_controller = controllers.contains(&address.name);
        let advertised_address = advertised.remove(&address.name).or_else(|| {
            let (host, port) = voter_address.filter(|_| controllers.first() == Some(&address.name))?;
            is_wildcard(address.host).then(|| Address { name: address.name.clone(), host, port })
        });
        if has_advertised && advertised_address.is_none() && !is_controller {
            tracing::warn!(
                listener = address.name,
                "listener is not in advertised.listeners; advertising its bind address"
            );
        }
        let listener = listener(&address, advertised_address.as_ref(), is_sample);
        listeners.push(Listener { is_controller, protocol, ..listener });
    }
    if let Some(name) = advertised.keys().next() {
        bail!("advertised.listeners contains {name}, which is not in listeners");
    }
    check_early_start(properties, &listeners, &controllers)?;
    Ok(listeners)
}

fn listener(bound: &Address<'_>, advertised: Option<&Address<'_>>, is_sample: bool) -> Listener {
    let configured_host = advertised.map_or(bound.host, |advertised| advertised.host);
    let advertised_host = match configured_host {
        host if is_wildcard(host) && is_sample => "localhost".to_owned(),
        host if is_wildcard(host) => host_name::canonical(),
        host => host.to_owned(),
    };
    Listener {
        name: bound.name.clone(),
        bind_host: bound.host.to_owned(),
        port: bound.port,
        advertised_host,
        advertised_port: advertised.map_or(bound.port, |advertised| advertised.port),
        is_controller: false,
        protocol: SecurityProtocol::default(),
    }
}

/// Returns true if `host` is a wildcard address, which binds all interfaces.
fn is_wildcard(host: &str) -> bool {
    matches!(host, "" | "0.0.0.0" | "::")
}

/// Returns true if only this machine can reach `host`.
fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns true if binding `localhost` serves every entry of a value of `advertised.listeners`.
pub(super) fn are_local(advertised: &str) -> bool {
    let is_local = |host: &str| ["localhost", "127.0.0.1"].contains(&host);
    list(advertised).all(|entry| address(entry).is_some_and(|it| is_local(it.host)))
}

/// Returns the host for a port that the user has not configured: all interfaces if one of `listeners` binds them, otherwise the
/// first host that other machines can reach, otherwise the loopback address.
pub(crate) fn widest_host<'a>(listeners: impl IntoIterator<Item = &'a Listener>) -> &'a str {
    let hosts: Vec<&str> = listeners.into_iter().map(|listener| listener.bind_host.as_str()).collect();
    if hosts.iter().any(|host| is_wildcard(host)) {
        return "0.0.0.0";
    }
    hosts.into_iter().find(|host| !is_loopback(host)).unwrap_or("127.0.0.1")
}

/// Returns the name of the inter-broker listener.
pub(super) fn inter_broker(properties: &Properties) -> String {
    let explicit = properties.text(&server::INTER_BROKER_LISTENER_NAME);
    let name = explicit.or(properties.text(&security::SECURITY_INTER_BROKER_PROTOCOL));
    name.unwrap_or("PLAINTEXT").to_uppercase()
}

/// Validates `early.start.listeners`, the listeners that may start before the authorizer. The setting has no effect in Milena,
/// but the names must still be valid.
fn check_early_start(
    properties: &Properties,
    listeners: &[Listener],
    controllers: &[String],
) -> anyhow::Result<()> {
    for name in properties.list(&quorum::EARLY_START_LISTENERS) {
        ensure!(
            controllers.iter().any(|other| other == name) || listeners.iter().any(|other| other.name == name),
            "early.start.listeners contains listener {name}, but this is not contained in listeners or \
             controller.listener.names"
        );
    }
    Ok(())
}

/// Checks that the inter-broker listener is one of the broker listeners.
pub(super) fn check_inter_broker(properties: &Properties, listeners: &[Listener]) -> anyhow::Result<()> {
    let name = inter_broker(properties);
    let brokers: Vec<_> = listeners.iter().filter(|l| !l.is_controller).map(|l| l.name.as_str()).collect();
    ensure!(
        !brokers.is_empty(),
        "There must be at least one broker advertised listener. Perhaps all listeners appear in \
         controller.listener.names?"
    );
    ensure!(
        brokers.contains(&name.as_str()),
        "inter.broker.listener.name must be a listener name defined in advertised.listeners. The valid options based on \
         currently configured listeners are {}",
        brokers.join(",")
    );
    Ok(())
}

/// Checks that a controller listener has a security protocol. A broker-only process also needs the protocol, to connect to the
/// controllers.
pub(super) fn check_controller_protocol(
    properties: &Properties,
    name: &str,
    controllers: &[String],
) -> anyhow::Result<()> {
    protocol(properties, name, controllers).map(drop).with_context(|| {
        format!(
            "Controller listener with name {name} defined in controller.listener.names not found in \
             listener.security.protocol.map"
        )
    })
}

/// Returns the security protocol of a listener.
pub(super) fn protocol(
    properties: &Properties,
    listener: &str,
    controllers: &[String],
) -> anyhow::Result<SecurityProtocol> {
    let is_controller = controllers.iter().any(|name| name == listener);
    Ok(SecurityProtocol::for_listener(properties, listener, is_controller)?)
}

fn addresses<'a>(entries: &[&'a str], key: &str) -> anyhow::Result<Vec<Address<'a>>> {
    entries
        .iter()
        .map(|entry| address(entry).with_context(|| format!("{key}: {entry} is not NAME://host:port")))
        .collect()
}

fn address(entry: &str) -> Option<Address<'_>> {
    let (name, address) = entry.split_once("://").filter(|(name, _)| !name.is_empty())?;
    let (host, port) = address.rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    Some(Address { name: name.to_uppercase(), host, port: port.parse().ok()? })
}

/// Returns `controller.listener.names`. Brokers connect to controllers through the first one.
pub(super) fn controller_names(properties: &Properties) -> Vec<String> {
    let names = properties.list(&quorum::CONTROLLER_LISTENER_NAMES);
    names.into_iter().map(str::to_uppercase).collect()
}
