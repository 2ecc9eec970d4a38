//! Builds the console's environment variables, Service and HTTPRoute.

use serde_json::{Value, json};

use super::services::pod_selector;
use super::{BuildContext, Kind};
use crate::cluster::plan::routing::{ACCESS_ANNOTATION, console_access_hash};
use crate::cluster::validate::ValidatedCluster;
use crate::names::{CONSOLE_PORT, Role};

const SERVICE_PORT: i32 = 8080;

pub(super) fn variables(cluster: &ValidatedCluster) -> Vec<Value> {
    let Some(console) = &cluster.console else { return Vec::new() };
    let (service, namespace) = (cluster.key.console(), &cluster.key.namespace);
    let long = cluster.key.service_host(&service);
    let mut hosts = vec![format!("{service}.{namespace}"), format!("{long}.cluster.local"), long, service];
    hosts.extend(console.hosts.iter().chain(console.route.iter().map(|route| &route.host)).cloned());
    let mut variables = vec![
        json!({"name": "MILENA_CONSOLE_LISTEN", "value": format!("0.0.0.0:{CONSOLE_PORT}")}),
        json!({"name": "MILENA_CONSOLE_LISTENER", "value": console.listener}),
        json!({"name": "MILENA_CONSOLE_HOSTS", "value": hosts.join(",")}),
        json!({"name": "MILENA_CONSOLE_WRITES", "value": console.anonymous_writes.to_string()}),
    ];
    let name = "MILENA_CONSOLE_SCHEMA_REGISTRY";
    variables.extend(match &console.schema_registry_from {
        // A missing Secret must not keep a broker from starting.
        Some(it) => Some(json!({"name": name, "valueFrom": {"secretKeyRef": {"name": it.name, "key": it.key, "optional": true}}})),
        None => console.schema_registry.as_ref().map(|url| json!({"name": name, "value": url})),
    });
    variables
}

/// Builds the Service and the route. The Service selects one broker, because sessions and graphs are in that broker's memory.
pub(super) fn objects(cluster: &ValidatedCluster, context: BuildContext<'_>) -> Vec<(Kind, Value)> {
    let Some(console) = &cluster.console else { return Vec::new() };
    let mut selector = pod_selector(cluster, Role::Broker, context.console_broker);
    selector.extend(context.routing.console_selector(context.console_broker));
    let service = json!({"spec": {
        "type": "ClusterIP",
        "publishNotReadyAddresses": true,
        "selector": selector,
        "ports": [{"name": "http", "port": SERVICE_PORT, "targetPort": CONSOLE_PORT, "protocol": "TCP"}],
    }});
    let route = console.route.as_ref().map(|route| {
        let rules = json!([{"backendRefs": [{"name": cluster.key.console(), "port": SERVICE_PORT}]}]);
        let spec = json!({"parentRefs": [route.gateway], "hostnames": [route.host], "rules": rules});
        let annotations = json!({ACCESS_ANNOTATION: console_access_hash(console)});
        (Kind::HTTPRoute, json!({"metadata": {"annotations": annotations}, "spec": spec}))
    });
    [(Kind::Service, service)].into_iter().chain(route).collect()
}
