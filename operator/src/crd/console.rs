//! The console settings of a `KafkaCluster`. The console has a Service and optionally an HTTPRoute.

use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::schema::bare;
use super::user::SecretKeyRef;

/// The web console of the cluster.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Console {
    /// Whether the brokers serve the console. Defaults to true.
    pub(crate) enabled: Option<bool>,
    /// The listener that authenticates console users. Defaults to the first with scram-sha-512, else the first without
    /// authentication.
    pub(crate) listener: Option<String>,
    /// Whether users may write records and change the cluster when authentication is off.
    #[serde(default)]
    pub(crate) anonymous_writes: bool,
    /// Additional host names, such as an Ingress host, that are accepted when authentication is off.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 20), inner(length(max = 253), pattern(HOST)))]
    pub(crate) hosts: Vec<String>,
    /// The sources that may connect, in the format of a NetworkPolicy. Defaults to those that the console's listener names.
    /// Without any, only port forwarding works, unless there is a route.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "bare::<Vec<NetworkPolicyPeer>>")]
    pub(crate) network_policy_peers: Vec<NetworkPolicyPeer>,
    /// URL of a schema registry, for records in Avro and Protobuf.
    #[schemars(length(max = 2000), pattern(r"^https?://[^\s$]+$"))]
    pub(crate) schema_registry: Option<String>,
    /// A Secret key that holds the registry URL, for URLs with a password. Overrides schemaRegistry.
    pub(crate) schema_registry_from: Option<SecretKeyRef>,
    /// An HTTPRoute from a Gateway to the console.
    pub(crate) route: Option<ConsoleRoute>,
}

pub(super) const HOST: &str = "^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$";

/// An HTTPRoute from a Gateway to the console.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ConsoleRoute {
    /// The host name that browsers use.
    #[schemars(length(max = 253), pattern(HOST))]
    pub(crate) host: String,
    /// A Gateway with an HTTPS listener.
    pub(crate) gateway: GatewayRef,
}

/// A parent reference of a route, as in the Gateway API.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GatewayRef {
    #[schemars(length(min = 1, max = 253))]
    pub(crate) name: String,
    /// Defaults to the cluster's namespace.
    pub(crate) namespace: Option<String>,
    /// Name of the Gateway's listener. Defaults to all matching listeners.
    pub(crate) section_name: Option<String>,
}
