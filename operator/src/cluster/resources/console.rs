//! Builds the console's Service and HTTPRoute.

use serde_json::{Value, json};

use super::BuildContext;
use super::services::pod_selector;
use crate::cluster::objects::Kind;
use crate::cluster::plan::nodes::RunningSpec;
use crate::cluster::plan::routing::{ACCESS_ANNOTATION, console_access_hash};
use crate::names::{CONSOLE_PORT, Role};

const SERVICE_PORT: i32 = 8080;

/// Builds the Service and the route. The Service selects one broker, because sessions and graphs are in that broker's memory.
pub(super) fn objects(cluster: &RunningSpec, context: &BuildContext<'_>) -> Vec<(Kind, Value)> {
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
