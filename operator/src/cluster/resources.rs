//! Builds the Kubernetes objects of a `ValidatedCluster`. This module uses no client or clock.

pub(crate) mod config;
mod console;
pub(crate) mod policies;
pub(crate) mod replacement;
mod security;
mod services;
mod stateful_set;

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    ConfigMap, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount,
};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};

pub(crate) use self::stateful_set::{CONFIG_ANNOTATION, STOPPED_ANNOTATION, pod_template, set};
use super::plan::external_access::Addresses;
use super::plan::routing::Routing;
use super::validate::ValidatedCluster;
use crate::crd::{GROUP, ListenerStatus};
use crate::names::{ClusterKey, Role};

/// Annotation that holds a hash of the object's manifest. The operator compares only the fields that a manifest contains, so
/// without the hash it would not notice that a field was removed from the manifest.
pub(crate) const APPLIED_ANNOTATION: &str = "kafka.milena.dev/applied";

/// How many brokers are listed as bootstrap servers of an external listener. Listing several lets clients connect while one is
/// down.
const BOOTSTRAP_BROKERS: usize = 3;
/// The kind that owns every object.
pub(crate) const CLUSTER_KIND: &str = "KafkaCluster";
/// Name of the broker container. Users may add other containers to the pod.
pub(crate) const CONTAINER: &str = "broker";

/// The kinds of objects that a cluster consists of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    ServiceAccount,
    ConfigMap,
    Service,
    NetworkPolicy,
    PodDisruptionBudget,
    StatefulSet,
    /// Written only by [`super::certificates`].
    Secret,
    /// A cert-manager resource.
    Certificate,
    /// A Gateway API resource.
    TLSRoute,
    /// A Gateway API resource.
    HTTPRoute,
    Pod,
    PersistentVolumeClaim,
    PersistentVolume,
}

impl Kind {
    pub(crate) fn resource(self) -> ApiResource {
        match self {
            Self::ServiceAccount => ApiResource::erase::<ServiceAccount>(&()),
            Self::ConfigMap => ApiResource::erase::<ConfigMap>(&()),
            Self::Service => ApiResource::erase::<Service>(&()),
            Self::NetworkPolicy => ApiResource::erase::<NetworkPolicy>(&()),
            Self::PodDisruptionBudget => ApiResource::erase::<PodDisruptionBudget>(&()),
            Self::StatefulSet => ApiResource::erase::<StatefulSet>(&()),
            Self::Secret => ApiResource::erase::<Secret>(&()),
            Self::Pod => ApiResource::erase::<Pod>(&()),
            Self::PersistentVolumeClaim => ApiResource::erase::<PersistentVolumeClaim>(&()),
            Self::PersistentVolume => ApiResource::erase::<PersistentVolume>(&()),
            Self::Certificate => {
                ApiResource::from_gvk(&GroupVersionKind::gvk("cert-manager.io", "v1", "Certificate"))
            }
            Self::HTTPRoute => {
                ApiResource::from_gvk(&GroupVersionKind::gvk("gateway.networking.k8s.io", "v1", "HTTPRoute"))
            }
            Self::TLSRoute => {
                ApiResource::from_gvk(&GroupVersionKind::gvk("gateway.networking.k8s.io", "v1", "TLSRoute"))
            }
        }
    }
}

/// The desired state of one object. It contains only the fields that the operator manages.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Manifest {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) body: Value,
}

/// The inputs of `build` that do not come from the spec.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BuildContext<'a> {
    /// The Kafka cluster id.
    pub(crate) cluster_id: &'a str,
    /// The initial voters of a new metadata quorum.
    pub(crate) first_voters: &'a [i32],
    /// The PVC template of each role.
    pub(crate) templates: &'a BTreeMap<Role, PvcTemplate>,
    /// The external addresses of the brokers.
    pub(crate) addresses: &'a Addresses,
    /// The listeners that the existing pods serve.
    pub(crate) routing: &'a Routing,
    /// The operator's records, which are stored as annotations of the brokers' ConfigMap and StatefulSet. Either
    /// object can then be deleted.
    pub(crate) records: &'a BTreeMap<&'static str, String>,
    /// How many healthy pods of each role may be stopped now.
    pub(crate) budget: Budget,
    /// The broker that the console's Service routes to.
    pub(crate) console_broker: i32,
    /// The operator's namespace, for the NetworkPolicy.
    pub(crate) operator_namespace: &'a str,
    /// The image pull Secrets of the ServiceAccount. In the pod template, they would restart the pods of existing clusters.
    pub(crate) pull_secrets: &'a [Value],
}

/// The values in a role's PVC template. They are immutable for the lifetime of the StatefulSet, even if the spec changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PvcTemplate {
    /// `None` for a new template.
    pub(crate) cluster_id: Option<String>,
    pub(crate) size: String,
    /// The storage class, or `None` for the default class.
    pub(crate) class: Option<String>,
    /// The number of controllers that the metadata quorum started with. If the nodes of this role joined the quorum later, this
    /// is the desired number of voters instead.
    pub(crate) initial_controllers: i32,
}

/// How many healthy pods may be unavailable at once, given the current state of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Budget {
    pub(crate) brokers: usize,
    pub(crate) controllers: usize,
}

impl Budget {
    fn for_role(self, role: Role) -> usize {
        match role {
            Role::Broker => self.brokers,
            Role::Controller => self.controllers,
        }
    }
}

/// Builds all objects of the cluster.
pub(crate) fn build(cluster: &ValidatedCluster, context: BuildContext<'_>) -> Vec<Manifest> {
    let key = &cluster.key;
    let identity = cluster.object_storage.as_ref().map(|it| &it.service_account_annotations);
    let mut account = json!({"automountServiceAccountToken": false, "metadata": {"annotations": identity}});
    set(&mut account, "imagePullSecrets", json!(context.pull_secrets));
    let mut parts = vec![(Kind::ServiceAccount, Role::Broker, key.brokers(), account)];
    let mut pods = Vec::new();
    for role in Role::ALL.into_iter().filter(|role| cluster.replicas(*role) > 0) {
        parts.push((Kind::Service, role, key.headless_service(role), services::headless(cluster, role)));
        let policy = policies::network(cluster, role, context);
        let budget = policies::disruption_budget(key, role, context.budget.for_role(role));
        pods.extend(
            cluster.network_policy.is_created().then(|| (Kind::NetworkPolicy, role, key.pods(role), policy)),
        );
        pods.push((Kind::PodDisruptionBudget, role, key.pods(role), budget));
    }
    for role in cluster.roles() {
        let properties = config::server_properties(cluster, role);
        let file = properties + &config::startup_properties(cluster, context.first_voters);
        let mut data = json!({config::FILE: file});
        if role == Role::Broker && !context.addresses.is_empty() {
            data[config::ADDRESSES] = json!(context.addresses.file());
        }
        if let Some(file) = security::client(cluster).filter(|_| role == Role::Broker) {
            data[security::CLIENT] = json!(file);
        }
        let annotations = Some(context.records).filter(|it| role == Role::Broker && !it.is_empty());
        let config_map = json!({"data": data, "metadata": {"annotations": annotations}});
        parts.push((Kind::ConfigMap, role, key.pods(role), config_map));
        let mut set = stateful_set::stateful_set(cluster, role, context);
        for (name, record) in annotations.into_iter().flatten() {
            set["metadata"]["annotations"][name] = json!(record);
        }
        pods.push((Kind::StatefulSet, role, key.pods(role), set));
    }
    for (kind, name, body) in services::for_clients(cluster, context.routing) {
        parts.push((kind, Role::Broker, name, body));
    }
    for (name, body) in security::cert_manager_certificates(cluster, context.addresses) {
        parts.push((Kind::Certificate, Role::Broker, name, body));
    }
    if !cluster.layout.is_first {
        for (role, id) in cluster.quorum_nodes() {
            let service = services::quorum(cluster, role, id);
            parts.push((Kind::Service, role, key.quorum_service(role, id), service));
        }
    }
    parts.extend(pods);
    for (kind, body) in console::objects(cluster, context) {
        parts.push((kind, Role::Broker, key.console(), body));
    }
    parts
        .into_iter()
        .map(|(kind, role, name, body)| manifest(key, &cluster.uid, kind, role, name, body))
        .collect()
}

/// Builds the PodDisruptionBudget of a role. It does not depend on the spec.
pub(crate) fn disruption_budget(key: &ClusterKey, uid: &str, role: Role, budget: Budget) -> Manifest {
    let body = policies::disruption_budget(key, role, budget.for_role(role));
    manifest(key, uid, Kind::PodDisruptionBudget, role, key.pods(role), body)
}

/// Returns the bootstrap servers of each listener, for the status.
pub(crate) fn bootstrap_servers(cluster: &ValidatedCluster, external: &Addresses) -> Vec<ListenerStatus> {
    let host = cluster.key.service_host(&cluster.key.bootstrap_service());
    let address = |listener: &crate::crd::Listener| {
        let addresses = external.for_listener(&listener.name);
        let bootstrap = external.bootstrap(&listener.name).unwrap_or_else(|| addresses.clone());
        let first: Vec<_> = bootstrap.iter().take(BOOTSTRAP_BROKERS).map(String::as_str).collect();
        let bootstrap_servers =
            if listener.is_external() { first.join(",") } else { format!("{host}:{}", listener.port) };
        ListenerStatus { name: listener.name.clone(), bootstrap_servers, addresses }
    };
    cluster.listeners.iter().map(address).collect()
}

/// Adds the fields that all objects have: type, name, labels, owner (a cluster and its UID), and the hash of the manifest.
fn manifest(key: &ClusterKey, uid: &str, kind: Kind, role: Role, name: String, mut body: Value) -> Manifest {
    let resource = kind.resource();
    body["apiVersion"] = json!(resource.api_version);
    body["kind"] = json!(resource.kind);
    let annotations = body["metadata"]["annotations"].take();
    body["metadata"] = metadata(key, uid, role, &name);
    if annotations.is_object() {
        body["metadata"]["annotations"] = annotations;
    }
    let hash = hash_of(&body.to_string());
    body["metadata"]["annotations"][APPLIED_ANNOTATION] = json!(hash);
    Manifest { kind, name, body }
}

/// Builds the name, labels and owner reference of an object.
pub(crate) fn metadata(key: &ClusterKey, uid: &str, role: Role, name: &str) -> Value {
    json!({
        "name": name,
        "namespace": key.namespace,
        "labels": key.labels(role),
        "ownerReferences": [{
            "apiVersion": format!("{GROUP}/v1alpha1"),
            "kind": CLUSTER_KIND,
            "name": key.name,
            "uid": uid,
            "controller": true,
            "blockOwnerDeletion": true,
        }],
    })
}

/// Returns the FNV-1a hash of `text`. The algorithm must never change, because new hashes would restart every broker. It is not
/// cryptographic: a collision would only cause one missed update.
pub(crate) fn hash_of(text: &str) -> String {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    format!("{:016x}", text.bytes().fold(0xcbf2_9ce4_8422_2325, step))
}

#[cfg(test)]
mod tests;
