//! The client listeners of a `KafkaCluster`, and their settings for external access.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::console::HOST;
use super::schema::bare;
use super::security::{Authentication, ListenerCertificate, TrustedCertificate};

/// An address that clients connect to.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.service) || self.type != 'ClusterIP'")
        .message("service is only for external listeners: NodePort, LoadBalancer and TLSRoute"),
    validation = Rule::new("self.type != 'LoadBalancer' || !has(self.service) || !has(self.service.host) || self.service.host.contains('{id}')")
        .message("service.host must contain {id}, the broker id: each broker has a separate load balancer"),
    validation = Rule::new("(self.type == 'TLSRoute') == has(self.gateway)")
        .message("gateway must be set if and only if type is TLSRoute"),
    validation = Rule::new("self.type != 'TLSRoute' || self.tls && has(self.service) && has(self.service.host) && self.service.host.contains('{id}')")
        .message("a TLSRoute needs tls: true, and a service.host that contains {id}, the broker id"),
    validation = Rule::new("self.tls || !has(self.certificate) && (!has(self.authentication) || self.authentication.type != 'tls')")
        .message("a certificate needs tls: true")
)]
pub(crate) struct Listener {
    /// Name of the listener: lower-case letters and digits.
    #[schemars(length(min = 1, max = 15))]
    #[x_kube(
        validation = Rule::new("self.matches('^[a-z][a-z0-9]*$')").message("a listener name must be lower-case letters and digits, starting with a letter"),
        validation = Rule::new("!(self in ['controller', 'replication', 'http'])").message("controller, replication and http are reserved names")
    )]
    pub(crate) name: String,
    /// Port of the listener.
    #[schemars(range(min = 1024, max = 65535))]
    #[x_kube(validation = Rule::new("!(self in [9091, 9644])")
        .message("ports 9091 (replication) and 9644 (metrics) are reserved"))]
    pub(crate) port: i32,
    /// How clients reach the listener. ClusterIP: from inside Kubernetes. NodePort: at a port on every node. LoadBalancer: at one
    /// load balancer per broker. TLSRoute: through a Gateway that routes by host name.
    #[serde(default, rename = "type")]
    pub(crate) kind: ListenerType,
    /// The Gateway of a TLSRoute.
    pub(crate) gateway: Option<Gateway>,
    /// Whether clients connect with TLS.
    #[serde(default)]
    pub(crate) tls: bool,
    /// How clients authenticate. No authentication if unset.
    pub(crate) authentication: Option<Authentication>,
    /// An externally provided certificate: a cert-manager issuerRef, or a secretName with tls.crt, tls.key and ca.crt. If unset,
    /// the cluster CA signs one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "bare::<Option<ListenerCertificate>>")]
    pub(crate) certificate: Option<ListenerCertificate>,
    /// Additional subject alternative names for the certificate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 50), inner(length(min = 1, max = 253)))]
    pub(crate) alternative_names: Vec<String>,
    /// Settings of the brokers' external Services.
    #[serde(default, skip_serializing_if = "ExternalService::is_empty")]
    pub(crate) service: ExternalService,
    /// Replaces the addresses that the brokers advertise, for clients that connect through your own proxy.
    pub(crate) advertised: Option<Advertised>,
    /// The sources that may connect, in the format of a NetworkPolicy. Defaults to all, but for a ClusterIP listener without
    /// authentication to the cluster's namespace, allowedNamespaces and allowedUserNamespaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "bare::<Vec<NetworkPolicyPeer>>")]
    pub(crate) network_policy_peers: Vec<NetworkPolicyPeer>,
}

impl Listener {
    /// Returns the type of the listener's Services.
    pub(crate) fn service_type(&self) -> ListenerType {
        if self.gateway.is_some() { ListenerType::ClusterIP } else { self.kind }
    }

    /// Returns the CA certificates of an OAuth listener's identity provider.
    pub(crate) fn trusted_certificate(&self) -> Option<&TrustedCertificate> {
        self.authentication.as_ref()?.tls_trusted_certificates.first()
    }

    /// Returns true if the brokers read this listener's addresses from the address file.
    pub(crate) fn is_in_address_file(&self) -> bool {
        self.is_external() || self.advertised.is_some()
    }

    /// Returns true if clients outside Kubernetes can reach the listener.
    pub(crate) fn is_external(&self) -> bool {
        self.kind != ListenerType::ClusterIP
    }
}

/// The advertised addresses of a listener. A host or port that is not set keeps its default.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, KubeSchema)]
pub(crate) struct Advertised {
    /// The host of each broker. {id} is replaced by the broker id.
    #[schemars(length(min = 1, max = 253))]
    pub(crate) host: Option<String>,
    /// The port of each broker.
    #[schemars(range(min = 1, max = 65535))]
    pub(crate) port: Option<i32>,
    /// Addresses of single brokers. They take precedence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1000))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["broker".into()]))]
    pub(crate) brokers: Vec<AdvertisedBroker>,
}

/// The advertised address of one broker.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct AdvertisedBroker {
    /// The broker id.
    #[schemars(range(min = 0, max = 999))]
    pub(crate) broker: i32,
    /// A host name or an IP address.
    #[schemars(length(min = 1, max = 253))]
    pub(crate) host: Option<String>,
    /// The port.
    #[schemars(range(min = 1, max = 65535))]
    pub(crate) port: Option<i32>,
}

impl Advertised {
    pub(crate) fn host_of(&self, id: i32) -> Option<String> {
        let own = self.brokers.iter().find(|it| it.broker == id).and_then(|it| it.host.as_ref());
        own.or(self.host.as_ref()).map(|host| host.replace("{id}", &id.to_string()).to_ascii_lowercase())
    }

    pub(crate) fn port_of(&self, id: i32) -> Option<i32> {
        self.brokers.iter().find(|it| it.broker == id).and_then(|it| it.port).or(self.port)
    }
}

/// A Gateway with a TLS listener in Passthrough mode.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Gateway {
    #[schemars(length(min = 1, max = 253))]
    pub(crate) name: String,
    /// Defaults to the cluster's namespace.
    pub(crate) namespace: Option<String>,
    /// Name of the Gateway's listener. Defaults to all matching listeners.
    pub(crate) section_name: Option<String>,
    /// Port at which clients reach the Gateway.
    #[serde(default = "https")]
    #[schemars(range(min = 1, max = 65535))]
    pub(crate) port: i32,
}

fn https() -> i32 {
    443
}

/// The Services through which external clients reach a listener, one per broker.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ExternalService {
    /// Advertised host of each broker. {id} is replaced by the broker id, as in broker-{id}.kafka.example.org. Defaults to the
    /// address of the load balancer or node.
    #[schemars(length(min = 1, max = 200))]
    #[x_kube(validation = Rule::new("self.matches('^[-.a-z0-9]*([{]id[}][-.a-z0-9]*)?$')")
        .message("service.host is a host name of lower-case letters, digits, '-' and '.', which may contain {id} once"))]
    pub(crate) host: Option<String>,
    /// Annotations of the Services. In their values, {host} is replaced by the broker's host.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) annotations: BTreeMap<String, String>,
    /// The load balancer implementation. Defaults to the Kubernetes default.
    pub(crate) load_balancer_class: Option<String>,
    /// Networks that may connect to the load balancers, such as 203.0.113.0/24. Empty means all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100))]
    pub(crate) source_ranges: Vec<String>,
    /// Whether connections may pass through other nodes (Cluster), or keep the client's address (Local).
    pub(crate) external_traffic_policy: Option<TrafficPolicy>,
    /// Adds one Service for all brokers, which clients use as their bootstrap server.
    pub(crate) bootstrap: Option<BootstrapService>,
    /// Settings for the Services of single brokers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1000))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["broker".into()]))]
    pub(crate) brokers: Vec<BrokerService>,
    /// The address of its Kubernetes node that a broker advertises on a NodePort listener. Defaults to the node's primary IP
    /// address, which is private in most clouds.
    pub(crate) preferred_node_port_address_type: Option<NodeAddressType>,
}

/// The external Service for all brokers.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BootstrapService {
    /// The host name that clients use. Required for a TLSRoute. Defaults to the address of the load balancer or nodes.
    #[schemars(length(max = 253), pattern(HOST))]
    pub(crate) host: Option<String>,
    /// A fixed node port. Kubernetes chooses one if unset.
    #[schemars(range(min = 1, max = 65535))]
    pub(crate) node_port: Option<i32>,
    /// The IP address to request from the load balancer.
    #[serde(default, rename = "loadBalancerIP", skip_serializing_if = "Option::is_none")]
    pub(crate) load_balancer_ip: Option<String>,
    /// Annotations in addition to those of the brokers' Services.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) annotations: BTreeMap<String, String>,
}

/// The external Service of one broker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BrokerService {
    /// The broker id.
    #[schemars(range(min = 0, max = 999))]
    pub(crate) broker: i32,
    /// A fixed node port. Kubernetes chooses one if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub(crate) node_port: Option<i32>,
    /// The IP address to request from the load balancer.
    #[serde(default, rename = "loadBalancerIP", skip_serializing_if = "Option::is_none")]
    pub(crate) load_balancer_ip: Option<String>,
    /// Annotations in addition to those of all Services.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) annotations: BTreeMap<String, String>,
}

/// The type of an address in the status of a Kubernetes node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum NodeAddressType {
    ExternalDNS,
    ExternalIP,
    InternalDNS,
    InternalIP,
    Hostname,
}

/// How external traffic is routed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum TrafficPolicy {
    Cluster,
    Local,
}

impl ExternalService {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the advertised host of a broker, if the spec sets one.
    pub(crate) fn host_of(&self, id: i32) -> Option<String> {
        self.host.as_ref().map(|host| host.replace("{id}", &id.to_string()))
    }
}

/// How a listener is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) enum ListenerType {
    #[default]
    ClusterIP,
    NodePort,
    LoadBalancer,
    TLSRoute,
}
