//! Starts the console of this process on a thread of its own, so that no page holds up a client.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use milena_console::{Registry, Settings};
use tokio_util::sync::CancellationToken;

use crate::broker::Broker;
use crate::config::{Config, Listener};
use crate::rpc::local_client;
use crate::runtime::task;

mod view;

use view::BrokerView;

/// Clients come first, and the console still gets a tenth of a busy core.
const NICENESS: i32 = 10;

/// Serves the console until `stop`, if it has an address. The broker goes on without a console that cannot start.
pub(crate) fn start(broker: &Arc<Broker>, stop: &CancellationToken) {
    let listen = broker.config.console.listen.as_deref().map(str::trim).filter(|listen| !listen.is_empty());
    if let Some(Err(error)) = listen.map(|listen| serve(broker, listen, stop.clone())) {
        tracing::warn!("no console: {error:#}");
    }
}

fn serve(broker: &Arc<Broker>, listen: &str, stop: CancellationToken) -> anyhow::Result<()> {
    let config = &broker.config;
    let Some(surveyor) = local_client::admin(config) else { return Ok(()) };
    let listener = Arc::new(listener(config)?.clone());
    let registry = config.console.schema_registry.as_deref().map(str::trim).filter(|url| !url.is_empty());
    let settings = Settings {
        cluster_id: broker.cluster_id.to_string(),
        node: broker.node_id,
        hosts: config.console.hosts.iter().map(|host| host.trim().to_owned()).collect(),
        anonymous_writes: config.console.writes,
        registry: registry.map(Registry::new).transpose().context("MILENA_CONSOLE_SCHEMA_REGISTRY")?,
    };
    let socket = std::net::TcpListener::bind(listen).with_context(|| format!("bind {listen}"))?;
    tracing::info!(address = %socket.local_addr()?, listener = &*listener.name, "serving the console");
    let view = Box::new(BrokerView { broker: broker.clone(), listener });
    let served = async move {
        // On Linux each thread has its own value.
        rustix::process::nice(NICENESS).ok();
        let served = milena_console::serve(socket, settings, view, surveyor);
        if let Some(Err(error)) = stop.run_until_cancelled(served).await {
            tracing::error!(%error, "the console failed");
        }
    };
    Ok(task::run_apart("console", served)?)
}

/// The listener at which the console acts for its users. An open listener beside one that asks for certificates may be a door for
/// administrators, so the console takes it only by name.
fn listener(config: &Config) -> anyhow::Result<&Listener> {
    let of_clients = || config.listeners.iter().filter(|listener| !listener.is_controller);
    let needs_certificate = |listener: &Listener| config.security.needs_certificate(&listener.name);
    if let Some(name) = config.console.listener.as_deref().map(str::trim).filter(|name| !name.is_empty()) {
        let named = of_clients().find(|listener| listener.name.eq_ignore_ascii_case(name));
        let named =
            named.with_context(|| format!("MILENA_CONSOLE_LISTENER: clients have no listener {name}"))?;
        ensure!(
            named.protocol.has_login() || !needs_certificate(named),
            "MILENA_CONSOLE_LISTENER: the users of {name} show certificates, which a browser cannot pass on"
        );
        return Ok(named);
    }
    // Its addresses are sure to be reached from here; those for clients outside may not be.
    let between = of_clients().find(|listener| *listener.name == *config.inter_broker_listener());
    let with_logins = between.into_iter().chain(of_clients()).find(|listener| listener.protocol.has_login());
    let is_open = config.access.is_none() && !of_clients().any(needs_certificate);
    with_logins.or(between.filter(|_| is_open)).context(
        "this broker asks for certificates or permissions, and no listener has logins: add one with SASL, or name an open one in \
         MILENA_CONSOLE_LISTENER",
    )
}
