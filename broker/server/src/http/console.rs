//! Starts the console on a dedicated thread, so that rendering pages never delays Kafka clients.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use milena_console::{Registry, Settings};
use tokio_util::sync::CancellationToken;

use crate::broker::Broker;
use crate::config::{Config, Listener, widest_host};
use crate::rpc::local_client;
use crate::runtime::task;

mod view;

use view::BrokerView;

/// Nice value of the console thread. Clients have priority, and the console still gets a tenth of a busy core.
const NICENESS: i32 = 10;

/// Serves the console until `stop` is cancelled. Does nothing if no console address is configured. If the console cannot start,
/// the broker continues without it.
pub(crate) fn start(broker: &Arc<Broker>, stop: &CancellationToken) {
    let listen = broker.config.console.listen.as_deref().map(str::trim).filter(|listen| !listen.is_empty());
    if listen.is_none() {
        tracing::info!("the console is disabled; --console-listen or MILENA_CONSOLE_LISTEN enables it");
    }
    if let Some(Err(error)) = listen.map(|listen| serve(broker, listen, stop.clone())) {
        tracing::warn!("cannot start the console: {error:#}");
    }
}

fn serve(broker: &Arc<Broker>, listen: &str, stop: CancellationToken) -> anyhow::Result<()> {
    let config = &broker.config;
    let Some(stats_client) = local_client::admin(config) else { return Ok(()) };
    let listener = Arc::new(listener(config)?.clone());
    let registry = config.console.schema_registry.as_deref().map(str::trim).filter(|url| !url.is_empty());
    let settings = Settings {
        cluster_id: broker.cluster_id.to_string(),
        node: broker.node_id,
        hosts: config.console.hosts.iter().map(|host| host.trim().to_owned()).collect(),
        anonymous_writes: config.console.writes,
        registry: registry.map(Registry::new).transpose().context("MILENA_CONSOLE_SCHEMA_REGISTRY")?,
    };
    // The console gives the same access as its listener, so listeners with another protocol do not widen it.
    let equals = config.listeners.iter().filter(|it| !it.is_controller && it.protocol == listener.protocol);
    let listen = match listen.strip_prefix(':').filter(|port| port.parse::<u16>().is_ok()) {
        Some(port) => milena_client::address(widest_host(equals), port),
        None => listen.to_owned(),
    };
    let socket = std::net::TcpListener::bind(&listen).with_context(|| format!("bind {listen}"))?;
    tracing::info!(address = %socket.local_addr()?, listener = &*listener.name, "serving the console");
    let view = Box::new(BrokerView { broker: broker.clone(), listener });
    let served = async move {
        // On Linux, the nice value applies only to the calling thread.
        rustix::process::nice(NICENESS).ok();
        let served = milena_console::serve(socket, settings, view, stats_client);
        if let Some(Err(error)) = stop.run_until_cancelled(served).await {
            tracing::error!(%error, "the console failed");
        }
    };
    Ok(task::run_on_dedicated_thread("console", served)?)
}

/// Selects the listener that the console uses for its users' requests. If any client listener requires certificates, an
/// unauthenticated listener might be intended only for administrators. In that case, the console uses the unauthenticated
/// listener only if `MILENA_CONSOLE_LISTENER` names it.
fn listener(config: &Config) -> anyhow::Result<&Listener> {
    let client_listeners = || config.listeners.iter().filter(|listener| !listener.is_controller);
    let needs_certificate = |listener: &Listener| config.security.needs_certificate(&listener.name);
    if let Some(name) = config.console.listener.as_deref().map(str::trim).filter(|name| !name.is_empty()) {
        let named = client_listeners().find(|listener| listener.name.eq_ignore_ascii_case(name));
        let named =
            named.with_context(|| format!("MILENA_CONSOLE_LISTENER: there is no client listener {name}"))?;
        ensure!(
            !needs_certificate(named),
            "MILENA_CONSOLE_LISTENER: {name} requires client certificates, which the console cannot forward from a browser"
        );
        return Ok(named);
    }
    // Prefer the inter-broker listener. Its addresses are reachable from this broker, but those of external listeners may not be.
    let inter_broker = client_listeners().find(|listener| *listener.name == *config.inter_broker_listener());
    let with_sasl = inter_broker
        .into_iter()
        .chain(client_listeners())
        .find(|listener| listener.protocol.has_sasl() && !needs_certificate(listener));
    let is_open = config.access.is_none() && !client_listeners().any(needs_certificate);
    with_sasl.or(inter_broker.filter(|_| is_open)).context(
        "this broker requires certificates or ACLs but has no SASL listener without client certificates: add one, or name an \
         unauthenticated listener in MILENA_CONSOLE_LISTENER",
    )
}
