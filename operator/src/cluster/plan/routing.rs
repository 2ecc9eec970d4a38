//! Decides which pods and ports the client Services may lead to while listeners change. This module does no I/O.
//!
//! A pod serves the listeners of the configuration that it started with. An annotation of the brokers' ConfigMap records these
//! listeners for each configuration that is still in use.
//!
//! | a pod of the Service | the Service |
//! |---|---|
//! | serves the listener as declared | leads to the declared port |
//! | serves it with the declared security at its previous port | leads to that port |
//! | has other security at the declared port | omits the port, or selects no pod if it has no other port |
//! | does not enforce the declared ACLs yet, or has unknown listeners | is not newly opened to external clients |
//!
//! A bootstrap Service selects only the restarted pods as soon as one of them is ready.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::PodSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::roll::is_ready;
use crate::cluster::observe::{ObservedCluster, variable};
use crate::cluster::resources::config::{server_properties, stored_properties};
use crate::cluster::resources::{CONFIG_ANNOTATION, Kind, hash_of};
use crate::cluster::validate::ValidatedCluster;
use crate::crd::Listener;
use crate::names::{ClusterKey, REVISION_LABEL, Role};

/// ConfigMap annotation with the [`Served`] of each configuration hash.
pub(crate) const SERVED_ANNOTATION: &str = "kafka.milena.dev/served-listeners";
/// A label that no pod has. A Service that selects it keeps its address, but has no endpoints.
const CLOSED_LABEL: &str = "kafka.milena.dev/waiting-for-restart";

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

/// The listeners of one broker configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Served {
    listeners: BTreeMap<String, Endpoint>,
    authorizes: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Endpoint {
    port: i32,
    /// The security protocol and the way in which clients authenticate.
    security: String,
}

impl Served {
    /// Reads the client listeners from a `server.properties` that any version of the operator wrote.
    fn parse(properties: &str) -> Self {
        let keys: BTreeMap<_, _> = properties.lines().filter_map(|line| line.split_once('=')).collect();
        let value = |key: &str| keys.get(key).copied().unwrap_or_default();
        let protocols: BTreeMap<_, _> =
            value("listener.security.protocol.map").split(',').filter_map(|it| it.split_once(':')).collect();
        let listener = |text: &str| {
            let (name, port) =
                text.split_once("://:").filter(|(name, _)| !["REPLICATION", "CONTROLLER"].contains(name))?;
            let (protocol, name) = (protocols.get(name)?, name.to_ascii_lowercase());
            let authentication = ["ssl.client.auth", "sasl.enabled.mechanisms"]
                .map(|key| value(&format!("listener.name.{name}.{key}")));
            Some((
                name,
                Endpoint {
                    port: port.parse().ok()?,
                    security: format!("{protocol} {}", authentication.concat()),
                },
            ))
        };
        Self {
            listeners: value("listeners").split(',').filter_map(listener).collect(),
            authorizes: keys.contains_key("authorizer.class.name"),
        }
    }

    fn security_at(&self, port: i32) -> Option<&str> {
        self.listeners.values().find(|it| it.port == port).map(|it| it.security.as_str())
    }

    fn security_of(&self, listener: Option<&str>) -> Option<&str> {
        Some(&self.listeners.get(listener?)?.security)
    }
}

/// The pod of a broker, or the pod that its StatefulSet is about to create.
#[derive(Debug)]
struct Broker {
    config_hash: String,
    console_listener: Option<String>,
    /// The pod's revision, if the pod is ready.
    ready_revision: Option<String>,
}

impl Broker {
    fn new(metadata: &ObjectMeta, spec: Option<&PodSpec>, is_ready: bool) -> Self {
        let entry = |map: &Option<BTreeMap<String, String>>, key| map.as_ref()?.get::<str>(key).cloned();
        Self {
            config_hash: entry(&metadata.annotations, CONFIG_ANNOTATION).unwrap_or_default(),
            console_listener: spec.and_then(|spec| variable(spec, "MILENA_CONSOLE_LISTENER")),
            ready_revision: entry(&metadata.labels, REVISION_LABEL)
                .filter(|_| is_ready && metadata.deletion_timestamp.is_none()),
        }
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

fn closed() -> (String, String) {
    (CLOSED_LABEL.to_owned(), "true".to_owned())
}

/// The declared listeners, and those that the brokers serve now. The default has no brokers, so it restricts no Service.
#[derive(Debug, Default)]
pub(crate) struct Routing {
    declared: Served,
    console_listener: Option<String>,
    /// By configuration hash.
    served: BTreeMap<String, Served>,
    brokers: BTreeMap<i32, Broker>,
    /// The existing Services that select pods.
    open_services: BTreeSet<String>,
    /// True if the listeners differ from those in the existing ConfigMap.
    pub(crate) changes_listeners: bool,
}

impl Routing {
    pub(crate) fn new(cluster: &ValidatedCluster, observed: &ObservedCluster) -> Self {
        let template =
            observed.stateful_sets.get(&Role::Broker).and_then(|set| Some(&set.spec.as_ref()?.template));
        let broker = |id| match observed.pods.get(&(Role::Broker, id)) {
            Some(pod) => Some((id, Broker::new(&pod.metadata, pod.spec.as_ref(), is_ready(pod)))),
            None => Some((id, Broker::new(template?.metadata.as_ref()?, template?.spec.as_ref(), false))),
        };
        let ids = 0..cluster.brokers.max(observed.replicas(Role::Broker));
        let brokers: BTreeMap<_, _> = ids.filter_map(broker).collect();
        let stored =
            observed.objects.get(&(Kind::ConfigMap, cluster.key.brokers())).and_then(stored_properties);
        let mut served: BTreeMap<String, Served> =
            observed.record(&cluster.key, SERVED_ANNOTATION).unwrap_or_default();
        served.extend(stored.map(|properties| (hash_of(properties), Served::parse(properties))));
        served.retain(|hash, _| brokers.values().any(|broker| broker.config_hash == *hash));
        let properties = server_properties(cluster, Role::Broker);
        let next = Served::parse(&properties);
        served.insert(hash_of(&properties), next.clone());
        let open_services = observed.objects.iter().filter(|((kind, _), service)| {
            *kind == Kind::Service && service["spec"]["selector"][CLOSED_LABEL].is_null()
        });
        Self {
            changes_listeners: stored.is_some_and(|stored| Served::parse(stored) != next),
            // During a migration to TLS between the nodes, only the last configuration enforces ACLs.
            declared: Served { authorizes: cluster.super_users.is_some(), ..next },
            console_listener: cluster.console.as_ref().and_then(|console| console.listener.clone()),
            served,
            brokers,
            open_services: open_services.map(|((_, name), _)| name.clone()).collect(),
        }
    }

    /// Returns the value of [`SERVED_ANNOTATION`].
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

    fn served_by(&self, broker: &Broker) -> Option<&Served> {
        self.served.get(&broker.config_hash)
    }

    /// Returns the targets of a Service for clients inside Kubernetes.
    pub(crate) fn internal(&self, backend: Backend, listeners: &[Listener]) -> Targets {
        let is_current = |served: &Served| {
            listeners.iter().all(|it| served.security_at(it.port) == self.declared.security_at(it.port))
        };
        let served: Vec<_> = self.brokers(backend).filter_map(|broker| self.served_by(broker)).collect();
        if served.iter().copied().all(is_current) {
            return Targets::declared(listeners, None);
        }
        let mut restarted =
            self.brokers(backend).filter(|broker| self.served_by(broker).is_some_and(is_current));
        if let Some(revision) = restarted.find_map(|broker| broker.ready_revision.clone()) {
            return Targets::declared(listeners, Some((REVISION_LABEL.to_owned(), revision)));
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
        let is_protected =
            |broker| self.served_by(broker).is_some_and(|it| it.authorizes || !self.declared.authorizes);
        if self.open_services.contains(name) || self.brokers(backend).all(is_protected) {
            return self.internal(backend, listeners);
        }
        Targets::declared(listeners, Some(closed()))
    }

    /// Returns the label that closes the console's Service while the broker authenticates users differently than declared.
    pub(crate) fn console_selector(&self, id: i32) -> Option<(String, String)> {
        let broker = self.brokers.get(&id)?;
        let security = self.served_by(broker)?.security_of(broker.console_listener.as_deref())?;
        (Some(security) != self.declared.security_of(self.console_listener.as_deref())).then(closed)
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

    /// Returns the ports that Services may still lead to, although no declared listener uses them.
    pub(crate) fn previous_ports(&self) -> BTreeSet<i32> {
        let ports =
            |served| self.declared.listeners.keys().filter_map(move |name| self.previous_port(served, name));
        self.served.values().flat_map(ports).collect()
    }
}
