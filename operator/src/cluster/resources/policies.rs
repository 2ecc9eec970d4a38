//! Builds the NetworkPolicies and PodDisruptionBudgets of a cluster.

use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use serde_json::{Value, json};

use super::BuildContext;
use crate::cluster::validate::Spec;
use crate::crd::{Console, Listener};
use crate::names::{COMPONENT_LABEL, CONSOLE_PORT, ClusterKey, HTTP_PORT, REPLICATION_PORT, Role};

const NAMESPACE_LABEL: &str = "kubernetes.io/metadata.name";
const NAMESPACE_BYTES_MAX: usize = 63;

/// The sources that a port admits besides the cluster's pods and the operator. `None` means all.
type Peers = Option<Vec<Value>>;

/// Builds the NetworkPolicy of a role. The ports for replication and controllers are open only to the cluster's pods and the operator.
/// Other ports are also open to their [`Peers`]. With `enabled: false`, the policy allows all traffic.
pub(super) fn network(cluster: &Spec, role: Role, context: &BuildContext<'_>) -> Value {
    let ingress = match cluster.network_policy.enabled {
        true => ingress(cluster, role, context),
        false => vec![json!({})],
    };
    json!({"spec": {
        "podSelector": {"matchLabels": cluster.key.selector(role)},
        "policyTypes": ["Ingress"],
        "ingress": ingress,
    }})
}

fn ingress(cluster: &Spec, role: Role, context: &BuildContext<'_>) -> Vec<Value> {
    let nodes = Role::ALL.map(|role| json!({"podSelector": {"matchLabels": cluster.key.selector(role)}}));
    let operator = json!({
        "namespaceSelector": {"matchLabels": {NAMESPACE_LABEL: context.operator_namespace}},
        "podSelector": {"matchLabels": {COMPONENT_LABEL: "operator"}},
    });
    let previous = |number| context.routing.previous_peers(number);
    let (open, restricted): (Vec<_>, Vec<_>) = peers_by_port(cluster, role, context)
        .into_iter()
        .partition(|(number, peers)| peers.is_none() && previous(*number).is_none());
    let open = Vec::from_iter(open.into_iter().map(|(number, _)| port(number)));
    // A rule without ports would open all of them.
    let mut ingress = Vec::from_iter((!open.is_empty()).then(|| json!({"ports": open})));
    ingress.push(json!({"from": nodes, "ports": [port(REPLICATION_PORT), port(cluster.layout.controller_port.into())]}));
    if role == Role::Broker {
        ingress.push(json!({"from": [operator], "ports": [port(REPLICATION_PORT)]}));
    }
    for (number, peers) in restricted {
        // The console is a client of its listener. The operator probes the Services, and reads pages from the metrics port.
        let own = nodes.iter().chain([&operator]).cloned();
        let mut from = peers.clone().unwrap_or_default();
        if let Some(previous) = previous(number) {
            let is_kept =
                |it: &&Value| (peers.is_none() || from.contains(it)) && own.clone().all(|own| own != **it);
            from = previous.iter().filter(is_kept).cloned().collect();
        }
        from.extend(own);
        ingress.push(json!({"from": from, "ports": [port(number)]}));
    }
    ingress
}

/// Removes the empty lists and label maps of a peer, as the API server does.
fn as_stored(value: Value) -> Value {
    let is_stored =
        |(key, it): &(String, Value)| *it != json!([]) && (key != "matchLabels" || *it != json!({}));
    match value {
        Value::Array(items) => items.into_iter().map(as_stored).collect(),
        Value::Object(fields) => {
            fields.into_iter().filter(is_stored).map(|(key, it)| (key, as_stored(it))).collect()
        }
        other => other,
    }
}

fn peers_by_port(cluster: &Spec, role: Role, context: &BuildContext<'_>) -> Vec<(i32, Peers)> {
    let listeners = if role == Role::Broker { &*cluster.listeners } else { &[] };
    let mut ports = Vec::from_iter(listeners.iter().map(|it| (it.port, listener_peers(cluster, it))));
    for listener in listeners {
        let previous = context.routing.previous_ports(&listener.name).into_iter();
        ports.extend(previous.map(|number| (number, listener_peers(cluster, listener))));
    }
    ports.push((HTTP_PORT, named(&cluster.network_policy.metrics_peers)));
    let console = cluster.console.as_ref().filter(|_| role == Role::Broker);
    ports.extend(console.map(|it| (CONSOLE_PORT, console_peers(it))));
    ports.extend(cluster.network_policy.ports.iter().map(|number| (*number, None)));
    ports
}

fn named(peers: &[NetworkPolicyPeer]) -> Peers {
    (!peers.is_empty()).then(|| peers.iter().map(|it| as_stored(json!(it))).collect())
}

/// Returns the named peers of a listener. Without any, an internal listener that has no authentication admits the cluster's
/// namespace and its allowed namespaces.
pub(crate) fn listener_peers(cluster: &Spec, listener: &Listener) -> Peers {
    let is_restricted = !listener.is_external() && listener.authentication.is_none();
    named(&listener.network_policy_peers).or_else(|| {
        let allowed = cluster.allowed_namespaces.iter().filter_map(|name| namespace_peer(name));
        is_restricted.then(|| [json!({"podSelector": {}})].into_iter().chain(allowed).collect())
    })
}

/// Returns `None` for a name that no namespace can have. The API server would reject the whole policy.
fn namespace_peer(name: &str) -> Option<Value> {
    if name == "*" {
        return Some(json!({"namespaceSelector": {}}));
    }
    let is_valid = (1..=NAMESPACE_BYTES_MAX).contains(&name.len())
        && name.trim_matches('-') == name
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    is_valid.then(|| json!({"namespaceSelector": {"matchLabels": {NAMESPACE_LABEL: name}}}))
}

/// Returns the named peers of the console. Port forwarding needs none. The pods of a route's Gateway can be in any namespace.
pub(crate) fn console_peers(console: &Console) -> Peers {
    named(&console.network_policy_peers).or_else(|| console.route.is_none().then(Vec::new))
}

/// Builds the PodDisruptionBudget of a role. An unhealthy pod may always be evicted, so that it cannot block a node drain.
pub(super) fn disruption_budget(key: &ClusterKey, role: Role, unavailable_max: usize) -> Value {
    json!({"spec": {
        // Gatekeeper's library accepts a closed budget only as a percentage.
        "maxUnavailable": if unavailable_max == 0 { json!("0%") } else { json!(unavailable_max) },
        "unhealthyPodEvictionPolicy": "AlwaysAllow",
        "selector": {"matchLabels": key.selector(role)},
    }})
}

fn port(number: i32) -> Value {
    json!({"port": number, "protocol": "TCP"})
}
