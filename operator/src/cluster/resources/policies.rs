//! Builds the NetworkPolicies and PodDisruptionBudgets of a cluster.

use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use serde_json::{Value, json};

use super::BuildContext;
use crate::cluster::validate::ValidatedCluster;
use crate::names::{COMPONENT_LABEL, CONSOLE_PORT, ClusterKey, HTTP_PORT, REPLICATION_PORT, Role};

/// Builds the NetworkPolicy of a role. Internal listeners are open only to the cluster's pods and the operator. Other ports are
/// also open to their peers, or to all sources if they have none. With `enabled: false`, the policy allows all traffic.
pub(super) fn network(cluster: &ValidatedCluster, role: Role, context: BuildContext<'_>) -> Value {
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

fn ingress(cluster: &ValidatedCluster, role: Role, context: BuildContext<'_>) -> Vec<Value> {
    let nodes = Role::ALL.map(|role| json!({"podSelector": {"matchLabels": cluster.key.selector(role)}}));
    let operator = json!({
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": context.operator_namespace}},
        "podSelector": {"matchLabels": {COMPONENT_LABEL: "operator"}},
    });
    let previous = |number| context.routing.previous_peers(number);
    let (open, restricted): (Vec<_>, Vec<_>) = peers_by_port(cluster, role, context)
        .into_iter()
        .partition(|(number, peers)| peers.is_empty() && previous(*number).is_none());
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
        let mut from = Vec::from_iter(peers.iter().map(|it| as_stored(json!(it))));
        if let Some(previous) = previous(number) {
            let is_kept =
                |it: &&Value| (peers.is_empty() || from.contains(it)) && own.clone().all(|own| own != **it);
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

fn peers_by_port<'a>(
    cluster: &'a ValidatedCluster,
    role: Role,
    context: BuildContext<'_>,
) -> Vec<(i32, &'a [NetworkPolicyPeer])> {
    let listeners = if role == Role::Broker { &*cluster.listeners } else { &[] };
    let mut ports = Vec::from_iter(listeners.iter().map(|it| (it.port, &*it.network_policy_peers)));
    for listener in listeners {
        let previous = context.routing.previous_ports(&listener.name).into_iter();
        ports.extend(previous.map(|number| (number, &*listener.network_policy_peers)));
    }
    ports.push((HTTP_PORT, &cluster.network_policy.metrics_peers));
    let console = cluster.console.as_ref().filter(|_| role == Role::Broker);
    ports.extend(console.map(|it| (CONSOLE_PORT, &*it.network_policy_peers)));
    ports.extend(cluster.network_policy.ports.iter().map(|number| (*number, &[][..])));
    ports
}

/// Builds the PodDisruptionBudget of a role. An unhealthy pod may always be evicted, so that it cannot block a node drain.
pub(super) fn disruption_budget(key: &ClusterKey, role: Role, unavailable_max: usize) -> Value {
    json!({"spec": {
        "maxUnavailable": unavailable_max,
        "unhealthyPodEvictionPolicy": "AlwaysAllow",
        "selector": {"matchLabels": key.selector(role)},
    }})
}

fn port(number: i32) -> Value {
    json!({"port": number, "protocol": "TCP"})
}
