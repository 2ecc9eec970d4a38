//! `ValidatedCluster` -> the objects that it consists of. Pure: no client, no clock.

pub(crate) mod config;
mod console;
mod policies;
mod security;
mod services;
mod stateful_set;

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};

pub(crate) use self::stateful_set::set;
use super::plan::external_access::Addresses;
use super::validate::ValidatedCluster;
use crate::crd::{GROUP, ListenerStatus};
use crate::names::{ClusterKey, Role};

/// On every applied object: a hash of what was applied, so that fields which left the plan are noticed.
const APPLIED_ANNOTATION: &str = "kafka.milena.dev/applied";

/// Brokers that clients outside begin with: one of them answers.
const BOOTSTRAP_BROKERS: usize = 3;
/// The owner of every object.
pub(crate) const CLUSTER_KIND: &str = "KafkaCluster";
/// The container of a pod that is ours; others may be added to it.
pub(crate) const CONTAINER: &str = "broker";

/// The kinds of objects that a cluster consists of, in the order in which they are applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    ServiceAccount,
    ConfigMap,
    Service,
    NetworkPolicy,
    PodDisruptionBudget,
    StatefulSet,
    /// Written by [`super::certificates`] alone.
    Secret,
    /// Of cert-manager.
    Certificate,
    /// Of the Gateway API.
    TLSRoute,
    /// Of the Gateway API.
    HTTPRoute,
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

/// One object as it shall be: the fields that are ours, no others.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Manifest {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) body: Value,
}

/// What `build` needs to know beyond the cluster's spec.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Surroundings<'a> {
    /// Kafka's id of the cluster.
    pub(crate) cluster_id: &'a str,
    /// The voters that a metadata quorum without data begins with.
    pub(crate) first_voters: &'a [i32],
    /// The claims of each role.
    pub(crate) templates: &'a BTreeMap<Role, ClaimTemplate>,
    /// Where clients outside reach the brokers.
    pub(crate) addresses: &'a Addresses,
    /// How many healthy pods of each role may be stopped now.
    pub(crate) budget: Budget,
    /// The broker to which the Service of the console leads.
    pub(crate) console_broker: i32,
    /// Where the operator's pods are, for the NetworkPolicy.
    pub(crate) operator_namespace: &'a str,
}

/// What the template of a role's claims says. It cannot change while the StatefulSet lives, whatever becomes of the spec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClaimTemplate {
    pub(crate) size: String,
    /// The storage class; none for the default one.
    pub(crate) class: Option<String>,
    /// How many controllers the metadata quorum began with, or shall have where these nodes joined it later.
    pub(crate) initial_controllers: i32,
}

/// How many healthy pods may be unavailable at once, by what the cluster says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Budget {
    pub(crate) brokers: usize,
    pub(crate) controllers: usize,
}

impl Budget {
    fn of(self, role: Role) -> usize {
        match role {
            Role::Broker => self.brokers,
            Role::Controller => self.controllers,
        }
    }
}

/// Every object of the cluster, in the order in which they are applied.
pub(crate) fn build(cluster: &ValidatedCluster, around: Surroundings<'_>) -> Vec<Manifest> {
    let key = &cluster.key;
    let account = json!({"automountServiceAccountToken": false});
    let mut parts = vec![(Kind::ServiceAccount, Role::Broker, key.brokers(), account)];
    let mut pods = Vec::new();
    for role in Role::ALL.into_iter().filter(|role| cluster.replicas(*role) > 0) {
        parts.push((Kind::Service, role, key.headless_service(role), services::headless(cluster, role)));
        let policy = policies::network(cluster, role, around.operator_namespace);
        let budget = policies::disruption_budget(key, role, around.budget.of(role));
        pods.push((Kind::NetworkPolicy, role, key.pods(role), policy));
        pods.push((Kind::PodDisruptionBudget, role, key.pods(role), budget));
    }
    for role in cluster.roles() {
        let properties = config::server_properties(cluster, role);
        let file = properties.clone() + &config::of_start(cluster, around.first_voters);
        let mut data = json!({config::FILE: file});
        if role == Role::Broker && !around.addresses.is_empty() {
            data[config::ADDRESSES] = json!(around.addresses.file());
        }
        if let Some(file) = security::client(cluster).filter(|_| role == Role::Broker) {
            data[security::CLIENT] = json!(file);
        }
        parts.push((Kind::ConfigMap, role, key.pods(role), json!({"data": data})));
        let set = stateful_set::stateful_set(cluster, role, around, &hash_of(&properties));
        pods.push((Kind::StatefulSet, role, key.pods(role), set));
    }
    parts.push((Kind::Service, Role::Broker, key.bootstrap_service(), services::bootstrap(cluster)));
    for id in cluster.ids(Role::Broker) {
        parts.push((Kind::Service, Role::Broker, key.broker(id), services::broker(cluster, id)));
    }
    for listener in &cluster.listeners {
        for id in cluster.ids(Role::Broker).filter(|_| listener.is_outer()) {
            let (service, name) =
                (services::outer(cluster, id, listener), key.outer_service(id, &listener.name));
            parts.push((Kind::Service, Role::Broker, name.clone(), service));
            let route =
                listener.gateway.as_ref().map(|gateway| services::route(cluster, id, listener, gateway));
            parts.extend(route.map(|route| (Kind::TLSRoute, Role::Broker, name, route)));
        }
    }
    for (name, body) in security::requests(cluster, around.addresses) {
        parts.push((Kind::Certificate, Role::Broker, name, body));
    }
    if !cluster.layout.is_first {
        for (role, id) in cluster.quorum_nodes() {
            let service = services::quorum(cluster, role, id);
            parts.push((Kind::Service, role, key.quorum_service(role, id), service));
        }
    }
    parts.extend(pods);
    // Last, so that a Kubernetes without the Gateway API still gets its brokers.
    for (kind, body) in console::objects(cluster, around.console_broker) {
        parts.push((kind, Role::Broker, key.console(), body));
    }
    let owner = (key, cluster.uid.as_str());
    parts.into_iter().map(|(kind, role, name, body)| manifest(owner, kind, (role, name), body)).collect()
}

/// The disruption budget of the pods of a role, in which the spec has no say.
pub(crate) fn disruption_budget(owner: (&ClusterKey, &str), role: Role, budget: Budget) -> Manifest {
    let body = policies::disruption_budget(owner.0, role, budget.of(role));
    manifest(owner, Kind::PodDisruptionBudget, (role, owner.0.pods(role)), body)
}

/// Where the clients of each listener begin.
pub(crate) fn bootstrap_servers(cluster: &ValidatedCluster, outside: &Addresses) -> Vec<ListenerStatus> {
    let host = cluster.key.service_host(&cluster.key.bootstrap_service());
    let address = |listener: &crate::crd::Listener| {
        let addresses = outside.of_listener(&listener.name);
        let first: Vec<_> = addresses.iter().take(BOOTSTRAP_BROKERS).map(String::as_str).collect();
        let bootstrap_servers =
            if listener.is_outer() { first.join(",") } else { format!("{host}:{}", listener.port) };
        ListenerStatus { name: listener.name.clone(), bootstrap_servers, addresses }
    };
    cluster.listeners.iter().map(address).collect()
}

/// Adds what all objects have: type, name, labels, owner (a cluster and its UID), the hash of the whole.
fn manifest(
    (key, uid): (&ClusterKey, &str),
    kind: Kind,
    (role, name): (Role, String),
    mut body: Value,
) -> Manifest {
    let resource = kind.resource();
    body["apiVersion"] = json!(resource.api_version);
    body["kind"] = json!(resource.kind);
    let annotations = body["metadata"]["annotations"].take();
    body["metadata"] = metadata((key, uid), role, &name);
    if annotations.is_object() {
        body["metadata"]["annotations"] = annotations;
    }
    let hash = hash_of(&body.to_string());
    body["metadata"]["annotations"][APPLIED_ANNOTATION] = json!(hash);
    Manifest { kind, name, body }
}

/// Name, labels and owner of an object.
pub(crate) fn metadata((key, uid): (&ClusterKey, &str), role: Role, name: &str) -> Value {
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

/// A short name of a text (FNV-1a), the same in every version of the operator: a new one would restart every broker.
/// Not a defence: a collision would only miss one update.
pub(crate) fn hash_of(text: &str) -> String {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    format!("{:016x}", text.bytes().fold(0xcbf2_9ce4_8422_2325, step))
}

#[cfg(test)]
mod tests;
