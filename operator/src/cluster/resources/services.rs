//! Builds the Services: headless Services for peers, a bootstrap Service with a port per listener, and a Service per broker.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::cluster::objects::{Kind, set};
use crate::cluster::plan::nodes::RunningSpec;
use crate::cluster::plan::routing::{ACCESS_ANNOTATION, Backend, Routing, access_hash};
use crate::crd::{Gateway, Listener};
use crate::names::{POD_NAME_LABEL, REPLICATION_PORT, Role};

/// The number of the external Services for [`distinguish`]. Their listeners have different ports.
const EXTERNAL_LABELS: usize = 2;

/// Builds the headless Service for peer discovery. It includes unready pods, because the quorum must form before any pod is
/// ready.
pub(super) fn headless(cluster: &RunningSpec, role: Role) -> Value {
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

/// Builds the Services and routes of the client listeners, each with its kind and name.
///
/// Each broker has a Service that gives it a stable address. While the broker is not ready, clients get "connection refused"
/// immediately. A connection to the address of a deleted pod would instead hang until the client's timeout, long after the broker
/// is back.
pub(super) fn for_clients(cluster: &RunningSpec, routing: &Routing) -> Vec<(Kind, String, Value)> {
    let key = &cluster.key;
    let brokers = || cluster.ids(Role::Broker).map(Backend::Broker);
    let mut objects = Vec::new();
    for (number, name) in (0..).filter(|it| *it != EXTERNAL_LABELS).zip(cluster.bootstrap_services()) {
        let mut service = internal(cluster, routing, Backend::All);
        distinguish(&mut service, cluster, number);
        objects.push((Kind::Service, name, service));
    }
    for id in cluster.ids(Role::Broker) {
        objects.push((Kind::Service, key.broker(id), internal(cluster, routing, Backend::Broker(id))));
    }
    for listener in cluster.listeners.iter().filter(|listener| listener.is_external()) {
        for backend in brokers().chain(listener.service.bootstrap.as_ref().map(|_| Backend::All)) {
            let name = backend.external_service(key, listener);
            objects.push((Kind::Service, name.clone(), external(cluster, routing, backend, listener)));
            let route = listener.gateway.as_ref().map(|gateway| route(&name, backend, listener, gateway));
            objects.extend(route.map(|route| (Kind::TLSRoute, name, route)));
        }
    }
    objects
}

/// Adds the `number`-th set of labels that all pods of the cluster have, but that selectors do not need. Some platforms reject a
/// Service with the selector and a port of another one.
fn distinguish(service: &mut Value, cluster: &RunningSpec, number: usize) {
    let mut labels = cluster.key.labels(Role::Broker);
    labels.retain(|name, _| !cluster.key.selector(Role::Broker).contains_key(name));
    for (_, (name, value)) in labels.into_iter().enumerate().filter(|(bit, _)| number >> bit & 1 == 1) {
        service["spec"]["selector"][name] = json!(value);
    }
}

fn internal(cluster: &RunningSpec, routing: &Routing, backend: Backend) -> Value {
    let targets = routing.internal(backend, &cluster.listeners);
    let ports: Vec<_> = targets.ports.iter().map(|(name, number)| port(name, *number)).collect();
    json!({"spec": {"type": "ClusterIP", "selector": selector(cluster, backend, targets.label), "ports": ports}})
}

fn selector(
    cluster: &RunningSpec,
    backend: Backend,
    label: Option<(String, String)>,
) -> BTreeMap<String, String> {
    let mut selector = match backend {
        Backend::Broker(id) => pod_selector(cluster, Role::Broker, id),
        Backend::All => cluster.key.selector(Role::Broker),
    };
    selector.extend(label);
    selector
}

/// Builds the Service that gives a controller a stable address. It includes an unready pod, because the quorum must form before
/// any pod is ready.
pub(super) fn quorum(cluster: &RunningSpec, role: Role, id: i32) -> Value {
    json!({"spec": {
        "type": "ClusterIP",
        "publishNotReadyAddresses": true,
        "selector": pod_selector(cluster, role, id),
        "ports": [port("controller", cluster.layout.controller_port.into())],
    }})
}

/// Builds a Service through which external clients reach one listener.
fn external(cluster: &RunningSpec, routing: &Routing, backend: Backend, listener: &Listener) -> Value {
    let options = &listener.service;
    let bootstrap = options.bootstrap.as_ref().filter(|_| backend == Backend::All);
    let broker = options.brokers.iter().find(|it| backend == Backend::Broker(it.broker));
    let host = backend.host(listener).unwrap_or_default();
    let own = bootstrap.map(|it| &it.annotations).or(broker.map(|it| &it.annotations));
    let annotations = options.annotations.iter().chain(own.into_iter().flatten());
    let annotations = annotations.map(|(key, value)| (key, value.replace("{host}", &host)));
    let targets = routing.external(backend, listener, &backend.external_service(&cluster.key, listener));
    let mut port = port(&listener.name, listener.port);
    set(&mut port, "targetPort", json!(targets.ports.first().map(|(_, number)| number)));
    set(
        &mut port,
        "nodePort",
        json!(broker.and_then(|it| it.node_port).or(bootstrap.and_then(|it| it.node_port))),
    );
    let mut service = json!({
        "metadata": {"annotations": annotations.collect::<BTreeMap<_, _>>()},
        "spec": {
            "type": listener.service_type(),
            "selector": selector(cluster, backend, targets.label),
            "ports": [port],
        },
    });
    distinguish(&mut service, cluster, EXTERNAL_LABELS);
    service["metadata"]["annotations"][ACCESS_ANNOTATION] = json!(access_hash(listener));
    let spec = &mut service["spec"];
    let ip = bootstrap.map(|it| &it.load_balancer_ip).or(broker.map(|it| &it.load_balancer_ip));
    set(spec, "loadBalancerIP", json!(ip));
    set(spec, "loadBalancerClass", json!(options.load_balancer_class));
    set(spec, "loadBalancerSourceRanges", json!(options.source_ranges));
    set(spec, "externalTrafficPolicy", json!(options.external_traffic_policy));
    service
}

/// Builds the TLSRoute from a Gateway to an external Service. It matches the host name that clients connect to.
fn route(service: &str, backend: Backend, listener: &Listener, gateway: &Gateway) -> Value {
    let mut parent = json!({"name": gateway.name});
    set(&mut parent, "namespace", json!(gateway.namespace));
    set(&mut parent, "sectionName", json!(gateway.section_name));
    json!({"metadata": {"annotations": {ACCESS_ANNOTATION: access_hash(listener)}}, "spec": {
        "parentRefs": [parent],
        "hostnames": [backend.host(listener)],
        "rules": [{"backendRefs": [{"name": service, "port": listener.port}]}],
    }})
}

pub(super) fn pod_selector(cluster: &RunningSpec, role: Role, id: i32) -> BTreeMap<String, String> {
    let mut selector = cluster.key.selector(role);
    selector.insert(POD_NAME_LABEL.to_owned(), cluster.key.pod(role, id));
    selector
}

fn port(name: &str, number: i32) -> Value {
    json!({"name": name, "port": number, "targetPort": number, "protocol": "TCP"})
}
