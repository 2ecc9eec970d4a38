//! Computes the address at which external clients reach each broker. This is the host in the spec if set, otherwise the address
//! of the broker's Service or of the Kubernetes node that it runs on.
//!
//! The addresses are stored in a file next to the broker configuration. Brokers reload the file when it changes.

use std::collections::BTreeMap;
use std::fmt::Write;

use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

use crate::cluster::observe::ObservedCluster;
use crate::cluster::resources::Kind;
use crate::cluster::resources::config::listener_name;
use crate::cluster::validate::ValidatedCluster;
use crate::crd::{Listener, ListenerType};
use crate::names::Role;

/// An address that is advertised to external clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Address {
    /// `None` means the address of the broker's Kubernetes node, which the broker determines itself.
    host: Option<String>,
    /// The IP address of the node that the broker currently runs on.
    node: Option<String>,
    port: i64,
}

/// External addresses by broker id and listener name. `None` until Kubernetes has assigned the address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Addresses(BTreeMap<(i32, String), Option<Address>>);

impl Addresses {
    pub(crate) fn new(cluster: &ValidatedCluster, observed: &ObservedCluster) -> Self {
        let mut addresses = BTreeMap::new();
        for listener in cluster.listeners.iter().filter(|listener| listener.is_external()) {
            for id in cluster.ids(Role::Broker) {
                let service = cluster.key.external_service(id, &listener.name);
                let service = observed.objects.get(&(Kind::Service, service));
                let node = observed.pods.get(&(Role::Broker, id)).and_then(|pod| node_of(pod));
                let address = service.and_then(|service| address(listener, id, service, node));
                addresses.insert((id, listener.name.clone()), address);
            }
        }
        Self(addresses)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the contents of the address file that brokers read.
    pub(crate) fn file(&self) -> String {
        let mut text = String::new();
        for ((id, listener), address) in &self.0 {
            let address = address.as_ref().map(|it| join(it.host.as_deref().unwrap_or_default(), it.port));
            let _ = writeln!(text, "{id}.{}={}", listener_name(listener), address.unwrap_or_default());
        }
        text
    }

    /// Returns the comma-separated external addresses of a broker.
    pub(crate) fn for_broker(&self, id: i32) -> String {
        let assigned = self
            .0
            .iter()
            .filter(|((broker, _), _)| *broker == id)
            .filter_map(|(_, address)| address.as_ref());
        let advertised = assigned.map(|it| join(it.host.as_deref().unwrap_or_default(), it.port));
        advertised.collect::<Vec<_>>().join(",")
    }

    /// Returns the names of the Services that have no address yet.
    pub(crate) fn missing(&self, cluster: &ValidatedCluster) -> Vec<String> {
        let missing = self.0.iter().filter(|(_, address)| address.is_none());
        missing.map(|((id, listener), _)| cluster.key.external_service(id, listener)).collect()
    }

    /// Returns the host names and IP addresses, without ports, of one listener or of all listeners.
    pub(crate) fn hosts<'a>(&'a self, listener: Option<&'a str>) -> impl Iterator<Item = String> + 'a {
        let of_listener = self.0.iter().filter(move |((_, name), _)| listener.is_none_or(|it| it == name));
        of_listener.filter_map(|(_, address)| {
            let address = address.as_ref()?;
            address.host.clone().or_else(|| address.node.clone())
        })
    }

    /// Returns the addresses of a listener, ordered by broker id.
    pub(crate) fn for_listener(&self, name: &str) -> Vec<String> {
        let of_listener = self.0.iter().filter(|((_, listener), _)| listener == name);
        let address = |address: &Address| {
            Some(join(address.host.as_deref().or(address.node.as_deref())?, address.port))
        };
        of_listener.filter_map(|(_, assigned)| address(assigned.as_ref()?)).collect()
    }
}

fn address(listener: &Listener, id: i32, service: &Value, node: Option<String>) -> Option<Address> {
    let configured_host = listener.service.host_of(id);
    match listener.kind {
        ListenerType::ClusterIP => None,
        ListenerType::TLSRoute => {
            let port = listener.gateway.as_ref()?.port.into();
            Some(Address { host: Some(configured_host?), node: None, port })
        }
        ListenerType::NodePort => {
            let port = service["spec"]["ports"][0]["nodePort"].as_i64()?;
            Some(Address { host: configured_host, node, port })
        }
        ListenerType::LoadBalancer => {
            let ingress = &service["status"]["loadBalancer"]["ingress"][0];
            let ingress = ingress["hostname"].as_str().or(ingress["ip"].as_str());
            let host = configured_host.or_else(|| ingress.map(str::to_owned))?;
            Some(Address { host: Some(host), node: None, port: listener.port.into() })
        }
    }
}

fn node_of(pod: &Pod) -> Option<String> {
    pod.status.as_ref()?.host_ip.clone()
}

fn join(host: &str, port: i64) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::validate::layout::Layout;
    use crate::cluster::validate::validate;
    use crate::crd::KafkaCluster;

    fn addresses(listener: &str, service: Value) -> Addresses {
        let spec = format!(
            "{{brokers: 1, storage: {{size: 1Gi}}, listeners: [{{name: outer, port: 9094, {listener}}}]}}"
        );
        let cluster = KafkaCluster::new("demo", serde_saphyr::from_str(&spec).unwrap());
        let cluster = validate(&cluster, "uid", "image", Layout::for_new_cluster(&[])).unwrap();
        let pod: Pod = serde_json::from_value(json!({"status": {"hostIP": "10.0.0.7"}})).unwrap();
        let observed = ObservedCluster {
            objects: [((Kind::Service, "demo-broker-0-outer".to_owned()), service)].into(),
            pods: [((Role::Broker, 0), pod.into())].into(),
            ..ObservedCluster::default()
        };
        Addresses::new(&cluster, &observed)
    }

    #[test]
    fn addresses_come_from_the_spec_or_from_kubernetes() {
        let node_port = || json!({"spec": {"ports": [{"nodePort": 30123}]}});
        let load_balancer = |ingress| json!({"status": {"loadBalancer": {"ingress": [ingress]}}});
        for (listener, service, file, advertised) in [
            ("type: NodePort", node_port(), "0.OUTER=:30123\n", "10.0.0.7:30123"),
            ("type: NodePort, service: {host: k.org}", node_port(), "0.OUTER=k.org:30123\n", "k.org:30123"),
            (
                "type: LoadBalancer",
                load_balancer(json!({"ip": "1.2.3.4"})),
                "0.OUTER=1.2.3.4:9094\n",
                "1.2.3.4:9094",
            ),
            ("type: LoadBalancer", load_balancer(json!({"ip": "::1"})), "0.OUTER=[::1]:9094\n", "[::1]:9094"),
            (
                "type: LoadBalancer",
                load_balancer(json!({"hostname": "a.lb"})),
                "0.OUTER=a.lb:9094\n",
                "a.lb:9094",
            ),
            (
                "type: LoadBalancer, service: {host: 'b-{id}.org'}",
                json!({}),
                "0.OUTER=b-0.org:9094\n",
                "b-0.org:9094",
            ),
        ] {
            let addresses = addresses(listener, service);
            assert_eq!(addresses.file(), file);
            assert_eq!(addresses.for_listener("outer"), [advertised]);
        }
        let routed = "type: TLSRoute, tls: true, gateway: {name: g}, service: {host: 'b-{id}.org'}";
        assert_eq!(addresses(routed, json!({})).file(), "0.OUTER=b-0.org:443\n");
        let pending = addresses("type: LoadBalancer", json!({}));
        assert_eq!((pending.file().as_str(), pending.for_listener("outer").len()), ("0.OUTER=\n", 0));
    }
}
