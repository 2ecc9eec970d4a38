//! Decides which pods and ports the client Services may lead to while listeners change. This module does no I/O.
//!
//! | a pod of the Service | the Service |
//! |---|---|
//! | serves the listener as declared | leads to the declared port |
//! | serves it with the declared security at its previous port | leads to that port |
//! | has other security at the declared port | omits the port, or selects no pod if it has no other port |
//! | does not enforce the declared ACLs or token rules yet, or has unknown listeners | is not newly opened to external clients |
//!
//! A bootstrap Service selects only the restarted pods as soon as one of them is ready.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use super::nodes::RunningSpec;
use super::prune::is_own;
use super::served::{Served, ServedRecord};
use crate::cluster::objects::pod::{is_ready, variable};
use crate::cluster::objects::{CONFIG_ANNOTATION, Kind, hash_of};
use crate::cluster::observe::ObservedCluster;
use crate::cluster::template::config::server_properties;
use crate::crd::{Console, Listener};
use crate::names::{CONSOLE_PORT, ClusterKey, POD_NAME_LABEL, REVISION_LABEL, Role};

/// A label that no pod has. A Service that selects it keeps its address, but has no endpoints.
pub(crate) const CLOSED_LABEL: &str = "kafka.milena.dev/waiting-for-restart";
/// Annotation of an external Service or a route with the [`access_hash`] of its listener.
pub(crate) const ACCESS_ANNOTATION: &str = "kafka.milena.dev/access";

/// The brokers that a Service is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Backend {
    Broker(i32),
    All,
}

impl Backend {
    pub(crate) fn external_service(self, key: &ClusterKey, listener: &Listener) -> String {
        match self {
            Self::Broker(id) => key.external_service(id, &listener.name),
            Self::All => key.external_bootstrap_service(&listener.name),
        }
    }

    /// Returns the external host name, if the spec sets one.
    pub(crate) fn host(self, listener: &Listener) -> Option<String> {
        match self {
            Self::Broker(id) => listener.service.host_of(id),
            Self::All => listener.service.bootstrap.as_ref()?.host.clone(),
        }
    }
}

/// The pod of a broker, or the pod that its StatefulSet is about to create.
#[derive(Debug)]
struct Broker {
    /// The hashes of the configurations that the pod may run, its own first.
    configs: Vec<String>,
    console_listener: Option<String>,
    has_anonymous_writes: bool,
    labels: BTreeMap<String, String>,
    is_ready: bool,
}

impl Broker {
    fn new(metadata: &ObjectMeta, spec: Option<&PodSpec>) -> Self {
        let hash = metadata.annotations.as_ref().and_then(|all| all.get(CONFIG_ANNOTATION));
        Self {
            configs: vec![hash.cloned().unwrap_or_default()],
            console_listener: spec.and_then(|spec| variable(spec, "MILENA_CONSOLE_LISTENER")),
            has_anonymous_writes: spec
                .and_then(|spec| variable(spec, "MILENA_CONSOLE_WRITES"))
                .is_some_and(|it| it == "true"),
            labels: metadata.labels.clone().unwrap_or_default(),
            is_ready: false,
        }
    }

    fn from_pod(pod: &Pod, served: &ServedRecord) -> Self {
        let mut broker = Self::new(&pod.metadata, pod.spec.as_ref());
        broker.configs.extend(served.other_configs(pod).into_iter().flatten().cloned());
        Self { is_ready: is_ready(pod) && pod.metadata.deletion_timestamp.is_none(), ..broker }
    }
}

/// Where a Service leads.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Targets {
    /// Listener names with their ports in the pods. Never empty.
    pub(crate) ports: Vec<(String, i32)>,
    /// An additional label for the selector.
    pub(crate) label: Option<(String, String)>,
}

impl Targets {
    fn declared(listeners: &[Listener], label: Option<(String, String)>) -> Self {
        Self { ports: listeners.iter().map(|it| (it.name.clone(), it.port)).collect(), label }
    }
}

/// Returns a hash of the settings that decide which external clients reach a listener.
pub(crate) fn access_hash(listener: &Listener) -> String {
    hash_of(&json!([listener.port, listener.kind, listener.service, listener.gateway]).to_string())
}

/// Returns the [`access_hash`] of the console.
pub(crate) fn console_access_hash(console: &Console) -> String {
    hash_of(&json!(console.route).to_string())
}

/// Returns the ports that the cluster's open Services and its routes lead to, although the spec no longer has their [`access_hash`].
fn outdated_ports(cluster: &RunningSpec, observed: &ObservedCluster) -> BTreeSet<i64> {
    let access =
        cluster.listeners.iter().map(access_hash).chain(cluster.console.iter().map(console_access_hash));
    let access = BTreeSet::from_iter(access);
    let outdated_port = |((kind, _), object): (&(Kind, String), &Value)| {
        let port = match kind {
            Kind::Service if is_open(object) => object["spec"]["ports"][0]["targetPort"].as_i64()?,
            Kind::TLSRoute => object["spec"]["rules"][0]["backendRefs"][0]["port"].as_i64()?,
            Kind::HTTPRoute => CONSOLE_PORT.into(),
            _ => return None,
        };
        let metadata: ObjectMeta = serde_json::from_value(object["metadata"].clone()).ok()?;
        let is_declared = access.contains(metadata.annotations.as_ref()?.get(ACCESS_ANNOTATION)?);
        (!is_declared && is_own(cluster, observed, &metadata)).then_some(port)
    };
    observed.objects.iter().filter_map(outdated_port).collect()
}

fn is_open(service: &Value) -> bool {
    service["spec"]["selector"][CLOSED_LABEL].is_null()
}

/// Returns true if the clients that may reach `listener` already reach the existing Service.
fn has_access_of(service: &Value, listener: &Listener) -> bool {
    if let Some(hash) = service["metadata"]["annotations"][ACCESS_ANNOTATION].as_str() {
        return hash == access_hash(listener);
    }
    // Version 0.1.0 did not write the annotation.
    let spec = &service["spec"];
    spec["type"] == json!(listener.service_type())
        && spec["ports"][0]["port"] == listener.port
        && spec.get("loadBalancerSourceRanges").is_none_or(|it| *it == json!(listener.service.source_ranges))
}

fn closed() -> (String, String) {
    (CLOSED_LABEL.to_owned(), "true".to_owned())
}

/// The declared listeners, and those that the brokers serve now. The default has no brokers, so it restricts no Service.
#[derive(Debug, Default)]
pub(crate) struct Routing {
    declared: Served,
    /// The configurations that a new pod can get: the one in the ConfigMap, and the one that replaces it.
    upcoming: Vec<Served>,
    console: Option<Console>,
    served: ServedRecord,
    brokers: BTreeMap<i32, Broker>,
    /// The existing Services that select pods.
    open_services: BTreeMap<String, Value>,
    outdated_ports: BTreeSet<i64>,
    /// The existing NetworkPolicy of the brokers.
    policy: Value,
    /// True if the listeners differ from those in the existing ConfigMap.
    pub(crate) changes_listeners: bool,
}

impl Routing {
    pub(crate) fn new(cluster: &RunningSpec, observed: &ObservedCluster) -> Self {
        let template =
            observed.stateful_sets.get(&Role::Broker).and_then(|set| Some(&set.spec.as_ref()?.template));
        let mut served = ServedRecord::observe(&cluster.key, observed);
        let broker = |id| match observed.pods.get(&(Role::Broker, id)) {
            Some(pod) => Some((id, Broker::from_pod(pod, &served))),
            None => Some((id, Broker::new(template?.metadata.as_ref()?, template?.spec.as_ref()))),
        };
        let ids = 0..cluster.brokers.max(observed.replicas(Role::Broker));
        let brokers: BTreeMap<_, _> = ids.filter_map(broker).collect();
        let properties = server_properties(cluster, Role::Broker);
        served.update(&properties, &brokers.values().flat_map(|broker| &broker.configs).collect(), observed);
        let open_services =
            observed.objects.iter().filter(|((kind, _), it)| *kind == Kind::Service && is_open(it));
        Self {
            changes_listeners: served.is_changed_by(cluster),
            // During a migration to TLS between the nodes, only the last configuration enforces ACLs.
            declared: Served { authorizes: cluster.super_users.is_some(), ..Served::parse(&properties) },
            upcoming: served.stored.iter().cloned().chain([Served::parse(&properties)]).collect(),
            policy: observed
                .objects
                .get(&(Kind::NetworkPolicy, cluster.key.brokers()))
                .cloned()
                .unwrap_or_default(),
            outdated_ports: outdated_ports(cluster, observed),
            console: cluster.console.clone(),
            served,
            brokers,
            open_services: open_services
                .map(|((_, name), service)| (name.clone(), service.clone()))
                .collect(),
        }
    }

    /// Returns the [`ServedRecord`] to store.
    pub(crate) fn record(&self) -> String {
        json!(self.served).to_string()
    }

    fn brokers(&self, backend: Backend) -> impl Iterator<Item = &Broker> {
        let ids = match backend {
            Backend::Broker(id) => id..=id,
            Backend::All => 0..=i32::MAX,
        };
        self.brokers.range(ids).map(|(_, broker)| broker)
    }

    /// Returns the known configurations that a broker may run.
    fn served_by<'a>(&'a self, broker: &'a Broker) -> impl Iterator<Item = &'a Served> {
        broker.configs.iter().filter_map(|hash| self.served.configs.get(hash))
    }

    /// Returns true if each configuration that a broker may run is known and satisfies `predicate`.
    fn certainly(&self, broker: &Broker, predicate: impl Fn(&Served) -> bool) -> bool {
        broker.configs.iter().all(|hash| {
            !self.served.assumed.contains(hash) && self.served.configs.get(hash).is_some_and(&predicate)
        })
    }

    /// Returns the targets of a Service for clients inside Kubernetes.
    pub(crate) fn internal(&self, backend: Backend, listeners: &[Listener]) -> Targets {
        let is_current = |served: &Served| {
            listeners.iter().all(|it| served.security_at(it.port) == self.declared.security_at(it.port))
        };
        let served: Vec<_> = self.brokers(backend).flat_map(|broker| self.served_by(broker)).collect();
        if served.iter().copied().all(is_current) {
            return Targets::declared(listeners, None);
        }
        let (current, old): (Vec<_>, Vec<_>) =
            self.brokers(backend).partition(|broker| self.certainly(broker, is_current));
        if let Some(ready) = current.iter().find(|broker| broker.is_ready) {
            let shares_revision =
                old.iter().any(|it| it.labels.get(REVISION_LABEL) == ready.labels.get(REVISION_LABEL));
            let label = if shares_revision { POD_NAME_LABEL } else { REVISION_LABEL };
            let label =
                ready.labels.get(label).map_or_else(closed, |value| (label.to_owned(), value.clone()));
            return Targets::declared(listeners, Some(label));
        }
        let ports: Vec<_> =
            listeners.iter().filter_map(|it| Some((it.name.clone(), self.safe_port(it, &served)?))).collect();
        if ports.is_empty() {
            Targets::declared(listeners, Some(closed()))
        } else {
            Targets { ports, label: None }
        }
    }

    /// Returns the targets of the external Service `name`.
    pub(crate) fn external(&self, backend: Backend, listener: &Listener, name: &str) -> Targets {
        let listeners = std::slice::from_ref(listener);
        let tokens = |served: &Served, port| served.endpoint_at(port).map(|it| it.tokens.clone());
        let is_protected = |served: &Served| {
            let ports = self.previous_port(served, &listener.name).into_iter().chain([listener.port]);
            let mut rules = ports.filter_map(|port| tokens(served, port));
            served.enforces_acls_of(&self.declared)
                && rules.all(|it| Some(it) == tokens(&self.declared, listener.port))
        };
        let stays_protected = self.upcoming.iter().all(|served| {
            let declared = self.declared.security_at(listener.port);
            let ports = self.previous_ports(&listener.name).into_iter().chain([listener.port]);
            is_protected(served)
                && ports.filter_map(|port| served.security_at(port)).all(|it| Some(it) == declared)
        });
        if self.open_services.get(name).is_some_and(|service| has_access_of(service, listener))
            || self.brokers(backend).all(|it| self.certainly(it, is_protected) && stays_protected)
        {
            return self.internal(backend, listeners);
        }
        Targets::declared(listeners, Some(closed()))
    }

    /// Returns the label that closes the console's Service while the broker lacks the declared security.
    pub(crate) fn console_selector(&self, id: i32) -> Option<(String, String)> {
        let (broker, console) = (self.brokers.get(&id)?, self.console.as_ref()?);
        let declared = self.declared.security_of(console.listener.as_deref());
        let differs = |served: &Served| {
            served.security_of(broker.console_listener.as_deref()).is_some_and(|it| Some(it) != declared)
                || console.route.is_some() && !served.enforces_acls_of(&self.declared)
        };
        (broker.has_anonymous_writes && !console.anonymous_writes || self.served_by(broker).any(differs))
            .then(closed)
    }

    /// Returns a port for `listener` at which none of the configurations has other security than declared.
    fn safe_port(&self, listener: &Listener, served: &[&Served]) -> Option<i32> {
        let declared = self.declared.security_at(listener.port);
        let is_safe =
            |port: &i32| served.iter().all(|it| it.security_at(*port).is_none_or(|it| Some(it) == declared));
        let previous = served.iter().find_map(|it| self.previous_port(it, &listener.name));
        previous.into_iter().chain([listener.port]).find(is_safe)
    }

    /// Returns the port of a listener that differs from the declared one only in its port. A port that another declared listener
    /// uses is not returned, because the pod may restart at any time.
    fn previous_port(&self, served: &Served, name: &str) -> Option<i32> {
        let (old, new) = (served.listeners.get(name)?, self.declared.listeners.get(name)?);
        (old.security == new.security && self.declared.security_at(old.port).is_none()).then_some(old.port)
    }

    /// Returns the only sources that a port may admit until its brokers, external Services and routes have the declared security.
    /// A port that is open to all stays open.
    pub(crate) fn previous_peers(&self, port: i32) -> Option<&[Value]> {
        let is_console = port == CONSOLE_PORT;
        let is_protected = |served: &Served| match served.endpoint_at(port) {
            _ if is_console => *served == self.declared,
            None => true,
            endpoint => {
                endpoint == self.declared.endpoint_at(port) && served.enforces_acls_of(&self.declared)
            }
        };
        let may_differ = |(id, it): (&i32, &Broker)| {
            !self.certainly(it, is_protected) || is_console && self.console_selector(*id).is_some()
        };
        let has_outdated_access = self.outdated_ports.contains(&port.into());
        if !has_outdated_access
            && self.upcoming.iter().all(is_protected)
            && !self.brokers.iter().any(may_differ)
        {
            return None;
        }
        let covers = |rule: &&Value| {
            rule["ports"].as_array().is_none_or(|ports| ports.iter().any(|it| it["port"] == port))
        };
        let is_served = |it: &Broker| {
            is_console && it.console_listener.is_some()
                || !self.served_by(it).chain(&self.upcoming).all(is_protected)
                || self.served_by(it).next().is_none() && self.declared.endpoint_at(port).is_some()
        };
        // Without this policy, those of the user may have closed the port.
        match self.policy["spec"]["ingress"].as_array().into_iter().flatten().find(covers) {
            Some(rule) => rule["from"].as_array().map(Vec::as_slice),
            None => (has_outdated_access || self.brokers.values().any(is_served)).then_some(&[]),
        }
    }

    /// Returns the ports that the Services of a listener may still lead to, although no declared listener uses them.
    pub(crate) fn previous_ports(&self, name: &str) -> BTreeSet<i32> {
        self.served.configs.values().filter_map(|served| self.previous_port(served, name)).collect()
    }
}
