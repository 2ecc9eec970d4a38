//! The Services: headless ones (peers), bootstrap (a port for each listener) and one for each broker.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::stateful_set::set;
use crate::cluster::validate::ValidatedCluster;
use crate::crd::{Gateway, Listener, ListenerType};
use crate::names::{REPLICATION_PORT, Role};

/// Peers and controllers find each other here, ready or not: a quorum forms before anybody is ready.
pub(super) fn headless(cluster: &ValidatedCluster, role: Role) -> Value {
    let mut ports = vec![port("controller", cluster.layout.controller_port)];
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

/// One stable address for the cluster and each of its listeners: any ready broker answers.
pub(super) fn bootstrap(cluster: &ValidatedCluster) -> Value {
    json!({"spec": {
        "type": "ClusterIP",
        "selector": cluster.key.selector(Role::Broker),
        "ports": client_ports(cluster),
    }})
}

/// One stable address for a broker. While it is not ready, connections are refused at once: one that is forwarded to an
/// address whose pod is gone would hang for as long as its client has patience, with the broker back long before.
pub(super) fn broker(cluster: &ValidatedCluster, ordinal: i32) -> Value {
    json!({"spec": {
        "type": "ClusterIP",
        "selector": pod_selector(cluster, Role::Broker, ordinal),
        "ports": client_ports(cluster),
    }})
}

/// One stable address for a controller, ready or not: a quorum forms before anybody is ready.
pub(super) fn quorum(cluster: &ValidatedCluster, role: Role, id: i32) -> Value {
    json!({"spec": {
        "type": "ClusterIP",
        "publishNotReadyAddresses": true,
        "selector": pod_selector(cluster, role, id),
        "ports": [port("controller", cluster.layout.controller_port)],
    }})
}

/// What leads clients outside to a listener of a broker.
pub(super) fn outer(cluster: &ValidatedCluster, id: i32, listener: &Listener) -> Value {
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

/// What leads clients from a Gateway to a listener of a broker, by the name that they dial.
pub(super) fn route(cluster: &ValidatedCluster, id: i32, listener: &Listener, gateway: &Gateway) -> Value {
    let mut parent = json!({"name": gateway.name});
    set(&mut parent, "namespace", json!(gateway.namespace));
    set(&mut parent, "sectionName", json!(gateway.section_name));
    let service = cluster.key.outer_service(id, &listener.name);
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
