//! What the environments of container images leave to the image. Apache Kafka's, Confluent's, Bitnami's and others complete the
//! variables that people set before they start the broker; here the broker does it.
//!
//! | there is | and no | so there is |
//! |---|---|---|
//! | `advertised.host.name`, `advertised.port` | `advertised.listeners` | a PLAINTEXT listener there |
//! | `advertised.listeners` | `listeners` | the same, on every interface |
//! | | `process.roles`, voters | a broker with a quorum of its own, whose controller listens on this machine alone |
//!
//! A `zookeeper.connect` is dropped. Brokers that were to find each other by ZooKeeper cannot, and several that look like one
//! cluster and are not would be worse than none: an id above 1 without `process.roles` is refused.

use anyhow::{bail, ensure};

use super::environment::{Environment, Given};

/// Ports of the controller, the first one that no other listener has.
const CONTROLLER_PORTS: [u16; 4] = [9093, 29093, 39093, 49093];

/// Completes an environment that is the whole configuration. Whether it describes a broker without others.
pub(super) fn complete(environment: &mut Environment) -> anyhow::Result<bool> {
    advertise_host(environment);
    let has = |environment: &Environment, key: &str| environment.keys.contains_key(key);
    if !has(environment, "listeners")
        && let Some(advertised) = environment.value("advertised.listeners")
    {
        let bound = bound(advertised)?;
        environment.set("listeners", &bound);
    }
    let others = ["process.roles", "controller.quorum.voters", "controller.quorum.bootstrap.servers"];
    if others.iter().any(|key| has(environment, key)) {
        return Ok(false);
    }
    settle_id(environment)?;
    if environment.removed.remove("zookeeper.connect").is_some() {
        tracing::info!("zookeeper.connect has no effect: this broker keeps its metadata itself");
    }
    if has(environment, "listeners") && !has(environment, "controller.listener.names") {
        add_controller(environment);
    }
    Ok(true)
}

/// `advertised.host.name` and `advertised.port`, which Apache Kafka had until version 3.
fn advertise_host(environment: &mut Environment) {
    let host = environment.removed.remove("advertised.host.name");
    let port = environment.removed.remove("advertised.port");
    if let Some(Given { value: host, .. }) = host
        && !environment.keys.contains_key("advertised.listeners")
    {
        let port = port.map_or_else(|| "9092".to_owned(), |port| port.value);
        environment.set("advertised.listeners", &format!("PLAINTEXT://{}:{}", host.trim(), port.trim()));
    }
}

/// The advertised listeners on every interface.
fn bound(advertised: &str) -> anyhow::Result<String> {
    let mut bound = Vec::new();
    for entry in advertised.split(',').map(str::trim) {
        let named =
            entry.split_once("://").and_then(|(name, address)| Some((name, address.rsplit_once(':')?.1)));
        let Some((name, port)) = named else {
            bail!("advertised.listeners: {entry} is not NAME://host:port");
        };
        bound.push(format!("{name}://:{port}"));
    }
    Ok(bound.join(","))
}

/// The node id is that of the broker, unless Kafka was to find one (-1).
fn settle_id(environment: &mut Environment) -> anyhow::Result<()> {
    let id = environment.value("node.id").or(environment.value("broker.id")).unwrap_or("1").trim();
    let number: Option<i32> = id.parse().ok();
    ensure!(
        number.is_some_and(|id| id <= 1),
        "broker {id} has no way to find the others, as there is no ZooKeeper. Set for every broker \
         KAFKA_PROCESS_ROLES=broker,controller, KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER, \
         KAFKA_CONTROLLER_QUORUM_VOTERS=1@HOST:9093,2@HOST:9093,... and CLUSTER_ID, the same for all, and add \
         CONTROLLER://:9093 to KAFKA_LISTENERS"
    );
    if !environment.keys.contains_key("node.id")
        && let Some(id) = environment.keys.remove("broker.id").and(number).filter(|id| *id >= 0)
    {
        environment.set("node.id", &id.to_string());
    }
    Ok(())
}

/// A controller that nobody reaches from outside.
fn add_controller(environment: &mut Environment) {
    let listeners = environment.value("listeners").unwrap_or_default().to_owned();
    let is_there = |entry: &str| entry.trim().to_uppercase().starts_with("CONTROLLER://");
    if !listeners.split(',').any(is_there) {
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
