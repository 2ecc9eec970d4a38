//! Derives missing settings in a container environment. The images of Apache Kafka, Confluent, Bitnami and others have scripts
//! that add missing settings before they start the broker. In Milena, the broker does this itself.
//!
//! | set | not set | derived |
//! |---|---|---|
//! | `advertised.host.name`, `advertised.port` | `advertised.listeners` | a PLAINTEXT listener with that address |
//! | `advertised.listeners` | `listeners` | the same listeners, bound to all interfaces; outside a container, to localhost if all are advertised there |
//! | | `process.roles`, voters | a single-node quorum whose controller listens only on localhost |
//!
//! `zookeeper.connect` is ignored, so brokers cannot find each other through ZooKeeper. Each broker would form its own cluster,
//! although the user expects a single cluster. To prevent this, a broker id above 1 is rejected unless `process.roles` is set.

use anyhow::{bail, ensure};

use super::environment::{EnvValue, Environment};
use super::listeners;

/// Candidate ports for the controller. The first port that no other listener uses is chosen.
const CONTROLLER_PORTS: [u16; 4] = [9093, 29093, 39093, 49093];

/// Derives missing settings. Called only when there is no properties file. Returns true if the broker is standalone, which means
/// that the environment configures neither roles nor a quorum.
pub(super) fn complete(environment: &mut Environment) -> anyhow::Result<bool> {
    advertise_host(environment);
    let has = |environment: &Environment, key: &str| environment.keys.contains_key(key);
    if !has(environment, "listeners")
        && let Some(advertised) = environment.resolved("advertised.listeners")?
    {
        let is_provided = environment.value("advertised.listeners") != Some(advertised.as_str());
        let is_local = !environment.binds_all_interfaces && listeners::are_local(&advertised);
        let bound = bound(&advertised, if is_local { "localhost" } else { "" }, is_provided)?;
        environment.set("listeners", &bound);
    }
    let others = ["process.roles", "controller.quorum.voters", "controller.quorum.bootstrap.servers"];
    if others.iter().any(|key| has(environment, key)) {
        return Ok(false);
    }
    derive_node_id(environment)?;
    if environment.removed.remove("zookeeper.connect").is_some() {
        tracing::info!("zookeeper.connect has no effect: this broker stores its own metadata");
    }
    if has(environment, "listeners") && !has(environment, "controller.listener.names") {
        add_controller(environment);
    }
    Ok(true)
}

/// Converts `advertised.host.name` and `advertised.port`, which Apache Kafka removed in version 3, to `advertised.listeners`.
fn advertise_host(environment: &mut Environment) {
    let host = environment.removed.remove("advertised.host.name");
    let port = environment.removed.remove("advertised.port");
    if let Some(EnvValue { value: host, .. }) = host
        && !environment.keys.contains_key("advertised.listeners")
    {
        let port = port.map_or_else(|| "9092".to_owned(), |port| port.value);
        environment.set("advertised.listeners", &format!("PLAINTEXT://{}:{}", host.trim(), port.trim()));
    }
}

/// Returns a `listeners` value that binds each advertised listener to `host`.
fn bound(advertised: &str, host: &str, is_provided: bool) -> anyhow::Result<String> {
    let mut bound = Vec::new();
    for entry in advertised.split(',').map(str::trim) {
        let named =
            entry.split_once("://").and_then(|(name, address)| Some((name, address.rsplit_once(':')?.1)));
        let Some((name, port)) = named else {
            let entry = if is_provided { "[hidden]" } else { entry };
            bail!("advertised.listeners: {entry} is not NAME://host:port");
        };
        bound.push(format!("{name}://{host}:{port}"));
    }
    Ok(bound.join(","))
}

/// Sets `node.id` from `broker.id`. Ignores `broker.id=-1`, which asks Kafka to generate an id.
fn derive_node_id(environment: &mut Environment) -> anyhow::Result<()> {
    let id = environment.value("node.id").or(environment.value("broker.id")).unwrap_or("1").trim();
    let resolved = environment.resolved("node.id")?.or(environment.resolved("broker.id")?);
    let number: Option<i32> = resolved.as_deref().unwrap_or(id).trim().parse().ok();
    ensure!(
        number.is_some_and(|id| id <= 1),
        "broker {id} cannot find the other brokers because ZooKeeper is not supported. On every broker, set \
         KAFKA_PROCESS_ROLES=broker,controller, KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER, \
         KAFKA_CONTROLLER_QUORUM_VOTERS=1@HOST:9093,2@HOST:9093,... and CLUSTER_ID. Use the same values on all brokers. Also add \
         CONTROLLER://:9093 to KAFKA_LISTENERS"
    );
    if !environment.keys.contains_key("node.id")
        && let Some(id) = environment.keys.remove("broker.id").and(number).filter(|id| *id >= 0)
    {
        environment.set("node.id", &id.to_string());
    }
    Ok(())
}

/// Adds a controller listener that accepts only local connections.
fn add_controller(environment: &mut Environment) {
    let listeners = environment.value("listeners").unwrap_or_default().to_owned();
    let is_controller = |entry: &str| entry.trim().to_uppercase().starts_with("CONTROLLER://");
    if !listeners.split(',').any(is_controller) {
        let taken =
            |port: &u16| listeners.split(',').any(|entry| entry.trim().ends_with(&format!(":{port}")));
        let port = CONTROLLER_PORTS.into_iter().find(|port| !taken(port)).unwrap_or(CONTROLLER_PORTS[0]);
        environment.set("listeners", &format!("{listeners},CONTROLLER://127.0.0.1:{port}"));
    }
    if let Some(map) = environment.value("listener.security.protocol.map").map(ToOwned::to_owned)
        && !map.to_uppercase().contains("CONTROLLER:")
    {
        environment.set("listener.security.protocol.map", &format!("{map},CONTROLLER:PLAINTEXT"));
    }
}
