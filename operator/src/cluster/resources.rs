//! Builds the Kubernetes objects of a [`RunningSpec`].

mod cert_manager;
pub(crate) mod certificate_names;
mod console;
pub(crate) mod policies;
mod services;
mod stateful_set;

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::objects::{Kind, Manifest, manifest, set};
use super::observe::ObservedCluster;
use super::plan::ClusterPlan;
use super::plan::external_access::Addresses;
use super::plan::nodes::RunningSpec;
use super::plan::restart::Budget;
use super::plan::routing::Routing;
use super::template::{config, security};
use super::validate::Spec;
use super::volumes::templates::PvcTemplate;
use crate::cli::RunOptions;
use crate::crd::ListenerStatus;
use crate::names::{ClusterKey, Role};

/// How many brokers are listed as bootstrap servers of an external listener. Listing several lets clients connect while one is
/// down.
const BOOTSTRAP_BROKERS: usize = 3;

/// The inputs of `build` that do not come from the spec.
#[derive(Debug, Clone)]
pub(crate) struct BuildContext<'a> {
    /// The Kafka cluster id.
    pub(crate) cluster_id: &'a str,
    /// The initial voters of a new metadata quorum.
    pub(crate) first_voters: &'a [i32],
    /// The PVC template of each role.
    pub(crate) templates: &'a BTreeMap<Role, PvcTemplate>,
    /// The external addresses of the brokers.
    pub(crate) addresses: &'a Addresses,
    /// The file with the racks.
    pub(crate) racks: &'a str,
    /// The file with the nodes that stay stopped.
    pub(crate) stopped_nodes: Option<&'a str>,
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
    pub(crate) pull_secrets: Vec<Value>,
}

impl<'a> BuildContext<'a> {
    pub(crate) fn new(
        plan: &'a ClusterPlan,
        observed: &ObservedCluster,
        cluster_id: &'a str,
        options: &'a RunOptions,
    ) -> Self {
        let names = options.image_pull_secrets.iter().filter(|name| !name.is_empty());
        let own = Vec::from_iter(names.map(|name| json!({"name": name})));
        // An apply replaces the whole list of the ServiceAccount, to which OpenShift adds.
        let account = observed.objects.get(&(Kind::ServiceAccount, plan.running.key.brokers()));
        let present = account.and_then(|it| it["imagePullSecrets"].as_array()).filter(|_| !own.is_empty());
        Self {
            cluster_id,
            first_voters: &plan.first_voters,
            templates: &plan.volumes.templates,
            addresses: &plan.addresses,
            racks: &plan.racks,
            stopped_nodes: plan.stopped_nodes.as_deref(),
            routing: &plan.routing,
            records: &plan.records,
            budget: plan.restart.budget,
            console_broker: observed.first_ready_broker().unwrap_or(0),
            operator_namespace: &options.namespace,
            pull_secrets: own
                .iter()
                .chain(present.into_iter().flatten().filter(|it| !own.contains(it)))
                .cloned()
                .collect(),
        }
    }
}

/// Builds all objects of the cluster.
pub(crate) fn build(cluster: &RunningSpec, context: &BuildContext<'_>) -> Vec<Manifest> {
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
        pods.extend(
            cluster.has_disruption_budget.then(|| (Kind::PodDisruptionBudget, role, key.pods(role), budget)),
        );
    }
    for role in cluster.roles() {
        let properties = config::server_properties(cluster, role);
        let file = properties + &config::startup_properties(cluster, context.first_voters);
        let mut data = json!({config::FILE: file});
        if let Some(nodes) = context.stopped_nodes {
            data[config::STOPPED_NODES] = json!(nodes);
        }
        if role == Role::Broker {
            data[config::RACKS] = json!(context.racks);
        }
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
    for (name, body) in cert_manager::certificates(cluster, context.addresses) {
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
        .map(|(kind, role, name, mut body)| {
            if kind == Kind::Service {
                set(&mut body["spec"], "ipFamilyPolicy", json!(cluster.ip_family_policy));
            }
            manifest(key, &cluster.uid, kind, role, name, body)
        })
        .collect()
}

/// Builds the PodDisruptionBudget of a role. It does not depend on the spec.
pub(crate) fn disruption_budget(key: &ClusterKey, uid: &str, role: Role, budget: Budget) -> Manifest {
    let body = policies::disruption_budget(key, role, budget.for_role(role));
    manifest(key, uid, Kind::PodDisruptionBudget, role, key.pods(role), body)
}

/// Returns the bootstrap servers of each listener, for the status.
pub(crate) fn bootstrap_servers(cluster: &Spec, external: &Addresses) -> Vec<ListenerStatus> {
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

#[cfg(test)]
mod tests;
