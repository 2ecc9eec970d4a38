//! Builds the NetworkPolicies and PodDisruptionBudgets of a cluster.

use serde_json::{Value, json};

use super::BuildContext;
use crate::cluster::validate::ValidatedCluster;
use crate::names::{COMPONENT_LABEL, CONSOLE_PORT, ClusterKey, HTTP_PORT, REPLICATION_PORT, Role};

/// Builds the NetworkPolicy of a role. Client listeners and metrics are open to all sources. Internal listeners are open only to
/// the cluster's pods and the operator. If the spec disables the policy, the object is still built, but allows all traffic.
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
    let mut open: Vec<_> = match role {
        Role::Broker => cluster
            .listeners
            .iter()
            .map(|listener| listener.port)
            .chain(context.routing.previous_ports())
            .map(port)
            .collect(),
        Role::Controller => Vec::new(),
    };
    open.push(port(HTTP_PORT));
    open.extend((role == Role::Broker && cluster.console.is_some()).then(|| port(CONSOLE_PORT)));
    open.extend(cluster.network_policy.ports.iter().copied().map(port));
    let peers: Vec<_> = Role::ALL
        .into_iter()
        .map(|role| json!({"podSelector": {"matchLabels": cluster.key.selector(role)}}))
        .collect();
    let mut ingress = vec![
        json!({"ports": open}),
        json!({"from": peers, "ports": [port(REPLICATION_PORT), port(cluster.layout.controller_port.into())]}),
    ];
    if role == Role::Broker {
        let operator = json!({
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": context.operator_namespace}},
            "podSelector": {"matchLabels": {COMPONENT_LABEL: "operator"}},
        });
        ingress.push(json!({"from": [operator], "ports": [port(REPLICATION_PORT)]}));
    }
    ingress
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
