//! Computes the address at which external clients reach each broker. This is the host in the spec if set, otherwise the address
//! of the broker's Service or of the Kubernetes node that it runs on.
//!
//! The addresses are stored in a file next to the broker configuration. Brokers reload the file when it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Write};

use k8s_openapi::api::core::v1::{NodeAddress, Pod};
use serde_json::{Value, json};

use super::routing::Backend;
use crate::cluster::objects::Kind;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::template::config::{ADDRESSES, listener_name};
use crate::cluster::validate::Spec;
use crate::crd::{Listener, ListenerType, NodeAddressType};
use crate::names::Role;
use crate::report::error_message;

/// The address types to try if a node lacks the preferred one. The order is Strimzi's.
const ADDRESS_TYPES: [&str; 5] = ["ExternalDNS", "ExternalIP", "InternalDNS", "InternalIP", "Hostname"];

/// An address that is advertised to external clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Address {
    /// `None` means the address of the broker's Kubernetes node, which the broker determines itself.
    host: Option<String>,
    /// The IP address of the node that the broker currently runs on.
    node: Option<String>,
    port: i64,
}

impl Address {
    fn advertised(self, listener: &Listener, id: i32) -> Self {
        let Some(advertised) = &listener.advertised else { return self };
        Self {
            host: advertised.host_of(id).or(self.host),
            port: advertised.port_of(id).map_or(self.port, i64::from),
            ..self
        }
    }

    fn reachable_host(&self) -> Option<&str> {
        self.host.as_deref().or(self.node.as_deref())
    }

    fn reachable(&self) -> Option<String> {
        Some(join(self.reachable_host()?, self.port))
    }
}

/// The addresses of the external listeners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Addresses {
    /// By broker id and listener name. `None` until Kubernetes has assigned the address.
    brokers: BTreeMap<(i32, String), Option<Address>>,
    /// The addresses of the bootstrap Services, by listener name.
    bootstrap: BTreeMap<String, Vec<Address>>,
    /// Describes each Service that clients cannot reach yet.
    pub(crate) pending: Vec<String>,
    /// The brokers of those Services.
    pub(crate) unreachable: BTreeSet<i32>,
}

impl Addresses {
    pub(crate) fn new(cluster: &Spec, observed: &ObservedCluster) -> Self {
        let mut addresses = Self::default();
        for listener in cluster.listeners.iter().filter(|listener| listener.is_in_address_file()) {
            let mut brokers = Vec::new();
            for id in cluster.ids(Role::Broker) {
                let pending = addresses.pending.len();
                let address = if listener.is_external() {
                    addresses.read_service(cluster, observed, listener, Backend::Broker(id))
                } else {
                    let host = cluster.key.service_host(&cluster.key.broker(id));
                    Some(Address { host: Some(host), node: None, port: listener.port.into() })
                };
                let address = address.map(|it| it.advertised(listener, id));
                let address = address.and_then(|it| addresses.at_node(cluster, observed, listener, id, it));
                addresses.unreachable.extend((addresses.pending.len() > pending).then_some(id));
                brokers.extend(address.clone());
                addresses.brokers.insert((id, listener.name.clone()), address);
            }
            if listener.service.bootstrap.is_some() {
                let bootstrap = match addresses.read_service(cluster, observed, listener, Backend::All) {
                    // A node port is open on every node.
                    Some(Address { host: None, port, .. }) => {
                        brokers.into_iter().map(|it| Address { port, ..it }).collect()
                    }
                    address => Vec::from_iter(address),
                };
                addresses.bootstrap.insert(listener.name.clone(), bootstrap);
            }
        }
        addresses
    }

    fn read_service(
        &mut self,
        cluster: &Spec,
        observed: &ObservedCluster,
        listener: &Listener,
        backend: Backend,
    ) -> Option<Address> {
        let name = backend.external_service(&cluster.key, listener);
        let service = observed.objects.get(&(Kind::Service, name.clone()));
        let address = service.and_then(|service| address(listener, backend.host(listener), service));
        // A host name from the spec leads nowhere until the load balancer exists.
        let lacks_balancer =
            listener.kind == ListenerType::LoadBalancer && service.and_then(ingress).is_none();
        if address.is_none() || lacks_balancer {
            self.pending.push(format!("Kubernetes has not assigned an address to the Service {name} yet"));
        }
        address
    }

    /// Completes an address that has no host with the address of the broker's Kubernetes node.
    fn at_node(
        &mut self,
        cluster: &Spec,
        observed: &ObservedCluster,
        listener: &Listener,
        id: i32,
        address: Address,
    ) -> Option<Address> {
        let preferred = listener.service.preferred_node_port_address_type.filter(|_| address.host.is_none());
        let Some(preferred) = preferred else {
            let node = observed.pods.get(&(Role::Broker, id)).and_then(|pod| node_of(pod));
            return Some(Address { node, ..address });
        };
        let node = observed.node_addresses.get(&id);
        let host = node.and_then(|node| choose(node.as_ref().ok()?, preferred)).or_else(|| {
            let error = node.and_then(|node| node.as_ref().err());
            let error = error.map_or(String::new(), |error| format!(": {}", error_message(error)));
            self.pending.push(format!("the address of the Kubernetes node of broker {id} is unknown{error}"));
            // A restarting broker usually returns to the same node.
            advertised_host(cluster, observed, listener, id)
        })?;
        Some(Address { host: Some(host), ..address })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.brokers.is_empty()
    }

    /// Returns the contents of the address file that brokers read.
    pub(crate) fn file(&self) -> String {
        let mut text = String::new();
        for ((id, listener), address) in &self.brokers {
            let address = address.as_ref().map(|it| join(it.host.as_deref().unwrap_or_default(), it.port));
            let _ = writeln!(text, "{id}.{}={}", listener_name(listener), address.unwrap_or_default());
        }
        text
    }

    /// Returns the comma-separated external addresses of a broker.
    pub(crate) fn for_broker(&self, id: i32) -> String {
        let assigned = self
            .brokers
            .iter()
            .filter(|((broker, _), _)| *broker == id)
            .filter_map(|(_, address)| address.as_ref());
        let advertised = assigned.map(|it| join(it.host.as_deref().unwrap_or_default(), it.port));
        advertised.collect::<Vec<_>>().join(",")
    }

    /// Returns the host names and IP addresses, without ports, of one listener or of all listeners.
    pub(crate) fn hosts<'a>(&'a self, listener: Option<&'a str>) -> impl Iterator<Item = String> + 'a {
        let brokers = self.brokers.iter().map(|((_, name), address)| (name, address.as_slice()));
        let all = brokers.chain(self.bootstrap.iter().map(|(name, addresses)| (name, addresses.as_slice())));
        let of_listener = all.filter(move |(name, _)| listener.is_none_or(|it| it == *name));
        of_listener
            .flat_map(|(_, addresses)| addresses)
            .filter_map(|it| it.reachable_host().map(str::to_owned))
    }

    /// Returns the addresses of a listener, ordered by broker id.
    pub(crate) fn for_listener(&self, name: &str) -> Vec<String> {
        let of_listener = self.brokers.iter().filter(|((_, listener), _)| listener == name);
        of_listener.filter_map(|(_, assigned)| assigned.as_ref()?.reachable()).collect()
    }

    /// Returns the addresses of a listener's bootstrap Service, or `None` if the listener has none.
    pub(crate) fn bootstrap(&self, name: &str) -> Option<Vec<String>> {
        let addresses: BTreeSet<_> =
            self.bootstrap.get(name)?.iter().filter_map(Address::reachable).collect();
        Some(addresses.into_iter().collect())
    }
}

/// Returns the address of an external Service. `host` is the host name from the spec.
fn address(listener: &Listener, host: Option<String>, service: &Value) -> Option<Address> {
    let (host, port) = match listener.kind {
        ListenerType::ClusterIP => return None,
        ListenerType::TLSRoute => (Some(host?), listener.gateway.as_ref()?.port.into()),
        ListenerType::NodePort => (host, service["spec"]["ports"][0]["nodePort"].as_i64()?),
        ListenerType::LoadBalancer => (Some(host.or_else(|| ingress(service))?), listener.port.into()),
    };
    Some(Address { host, node: None, port })
}

fn ingress(service: &Value) -> Option<String> {
    let ingress = &service["status"]["loadBalancer"]["ingress"][0];
    ingress["hostname"].as_str().or(ingress["ip"].as_str()).map(str::to_owned)
}

fn choose(addresses: &[NodeAddress], preferred: NodeAddressType) -> Option<String> {
    let preferred = json!(preferred);
    let of_type = |kind: &str| addresses.iter().find(|it| it.type_ == kind && !it.address.is_empty());
    preferred.as_str().into_iter().chain(ADDRESS_TYPES).find_map(of_type).map(|it| it.address.clone())
}

/// Returns the host of a broker in the existing address file.
fn advertised_host(
    cluster: &Spec,
    observed: &ObservedCluster,
    listener: &Listener,
    id: i32,
) -> Option<String> {
    let file =
        observed.objects.get(&(Kind::ConfigMap, cluster.key.brokers()))?["data"][ADDRESSES].as_str()?;
    let key = format!("{id}.{}=", listener_name(&listener.name));
    let (host, _) = file.lines().find_map(|line| line.strip_prefix(&key))?.rsplit_once(':')?;
    Some(host.trim_matches(['[', ']']).to_owned()).filter(|host| !host.is_empty())
}

fn node_of(pod: &Pod) -> Option<String> {
    pod.status.as_ref()?.host_ip.clone()
}

fn join(host: &str, port: i64) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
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
