//! Builds the Services: headless Services for peers, a bootstrap Service with a port per listener, and a Service per broker.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::stateful_set::set;
use crate::cluster::validate::ValidatedCluster;
use crate::crd::{Gateway, Listener, ListenerType};
use crate::names::{REPLICATION_PORT, Role};

/// Builds the headless Service for peer discovery. It includes unready pods, because the quorum must form before any pod is
/// ready.
pub(super) fn headless(cluster: &ValidatedCluster, role: Role) -> Value {
    let mut ports = vec![port("controller", cluster.layout.controller_port.into())];
    if role == Role::Broker {
        ports.insert(0, port("replication", REPLICATION_PORT));
    }
    json!({"spec": {
        "clusterIP": "None",
        "publishNotReadyAddresses": true,
        "selector": cluster.key.selector(role),
        "ports": ports,
    }})
}

/// Builds the bootstrap Service, which routes each listener to any ready broker.
pub(super) fn bootstrap(cluster: &ValidatedCluster) -> Value {
    json!({"spec": {
        "type": "ClusterIP",
        "selector": cluster.key.selector(Role::Broker),
        "ports": client_ports(cluster),
    }})
}

/// Builds the Service that gives a broker a stable address. While the broker is not ready, clients get "connection refused"
/// immediately. A connection to the address of a deleted pod would instead hang until the client's timeout, long after the broker
/// is back.
pub(super) fn broker(cluster: &ValidatedCluster, ordinal: i32) -> Value {
    json!({"spec": {
        "type": "ClusterIP",
        "selector": pod_selector(cluster, Role::Broker, ordinal),
        "ports": client_ports(cluster),
    }})
}

/// Builds the Service that gives a controller a stable address. It includes an unready pod, because the quorum must form before
/// any pod is ready.
pub(super) fn quorum(cluster: &ValidatedCluster, role: Role, id: i32) -> Value {
    json!({"spec": {
        "type": "ClusterIP",
        "publishNotReadyAddresses": true,
        "selector": pod_selector(cluster, role, id),
        "ports": [port("controller", cluster.layout.controller_port.into())],
    }})
}

/// Builds the Service through which external clients reach one listener of a broker.
pub(super) fn external(cluster: &ValidatedCluster, id: i32, listener: &Listener) -> Value {
    let options = &listener.service;
    let host = options.host_of(id).unwrap_or_default();
    let annotations = options.annotations.iter().map(|(key, value)| (key, value.replace("{host}", &host)));
    let mut service = json!({
        "metadata": {"annotations": annotations.collect::<BTreeMap<_, _>>()},
        "spec": {
            "type": if listener.gateway.is_some() { ListenerType::ClusterIP } else { listener.kind },
            "selector": pod_selector(cluster, Role::Broker, id),
            "ports": [port(&listener.name, listener.port)],
        },
    });
    let spec = &mut service["spec"];
    set(spec, "loadBalancerClass", json!(options.load_balancer_class));
    set(spec, "loadBalancerSourceRanges", json!(options.source_ranges));
    set(spec, "externalTrafficPolicy", json!(options.external_traffic_policy));
    service
}

/// Builds the TLSRoute from a Gateway to one listener of a broker. It matches the host name that clients connect to.
pub(super) fn route(cluster: &ValidatedCluster, id: i32, listener: &Listener, gateway: &Gateway) -> Value {
    let mut parent = json!({"name": gateway.name});
    set(&mut parent, "namespace", json!(gateway.namespace));
    set(&mut parent, "sectionName", json!(gateway.section_name));
    let service = cluster.key.external_service(id, &listener.name);
    json!({"spec": {
        "parentRefs": [parent],
        "hostnames": [listener.service.host_of(id)],
        "rules": [{"backendRefs": [{"name": service, "port": listener.port}]}],
    }})
}

pub(super) fn pod_selector(cluster: &ValidatedCluster, role: Role, id: i32) -> BTreeMap<String, String> {
    let mut selector = cluster.key.selector(role);
    selector.insert("statefulset.kubernetes.io/pod-name".to_owned(), cluster.key.pod(role, id));
    selector
}

fn client_ports(cluster: &ValidatedCluster) -> Vec<Value> {
    cluster.listeners.iter().map(|listener| port(&listener.name, listener.port)).collect()
}

fn port(name: &str, number: i32) -> Value {
    json!({"name": name, "port": number, "targetPort": number, "protocol": "TCP"})
}
