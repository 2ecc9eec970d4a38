//! Tracks which client listeners each broker pod serves. This module does no I/O.
//!
//! A pod annotation has the hash of the pod's configuration, and [`ServedRecord`] maps each hash in use to its listeners. All pods
//! mount the same ConfigMap, so a container that starts while the ConfigMap has other listeners may serve those instead.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use crate::cluster::objects::pod::is_running;
use crate::cluster::objects::{CONFIG_ANNOTATION, CONTAINER, Kind, hash_of};
use crate::cluster::observe::ObservedCluster;
use crate::cluster::template::config::{server_properties, stored_properties};
use crate::cluster::validate::Spec;
use crate::names::{ClusterKey, Role};

/// The annotation with the [`ServedRecord`].
pub(crate) const SERVED_ANNOTATION: &str = "kafka.milena.dev/served-listeners";
const ALLOW_EVERYONE_KEY: &str = "allow.everyone.if.no.acl.found";

/// The listeners of one broker configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Served {
    pub(super) listeners: BTreeMap<String, Endpoint>,
    pub(super) authorizes: bool,
    /// The super users, and [`ALLOW_EVERYONE_KEY`] if it is set.
    #[serde(default)]
    pub(super) exceptions: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Endpoint {
    pub(super) port: i32,
    /// The security protocol and the way in which clients authenticate.
    pub(super) security: String,
    /// A hash of the settings that decide which access tokens are valid.
    pub(super) tokens: String,
}

impl Served {
    /// Reads the client listeners from a `server.properties` that any version of the operator wrote.
    pub(super) fn parse(properties: &str) -> Self {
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
            let oauth = format!("listener.name.{name}.sasl.oauthbearer.");
            let tokens =
                hash_of(&String::from_iter(properties.lines().filter(|line| line.starts_with(&oauth))));
            let security = format!("{protocol} {}", authentication.concat());
            Some((name, Endpoint { port: port.parse().ok()?, security, tokens }))
        };
        let everyone =
            Some(ALLOW_EVERYONE_KEY).filter(|key| value(key).to_ascii_lowercase().contains("true"));
        Self {
            listeners: value("listeners").split(',').filter_map(listener).collect(),
            authorizes: keys.contains_key("authorizer.class.name"),
            exceptions: value("super.users")
                .split_terminator(';')
                .chain(everyone)
                .map(str::to_owned)
                .collect(),
        }
    }

    /// Returns true if this configuration denies all requests that `declared` denies.
    pub(super) fn enforces_acls_of(&self, declared: &Self) -> bool {
        !declared.authorizes || self.authorizes && self.exceptions.is_subset(&declared.exceptions)
    }

    pub(super) fn endpoint_at(&self, port: i32) -> Option<&Endpoint> {
        self.listeners.values().find(|it| it.port == port)
    }

    pub(super) fn security_at(&self, port: i32) -> Option<&str> {
        self.endpoint_at(port).map(|it| it.security.as_str())
    }

    pub(super) fn security_of(&self, listener: Option<&str>) -> Option<&str> {
        Some(&self.listeners.get(listener?)?.security)
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ServedRecord {
    /// By configuration hash.
    pub(super) configs: BTreeMap<String, Served>,
    /// The configurations that version 0.1.0 had replaced without a record. They are assumed to have the listeners of their successor.
    #[serde(default)]
    pub(super) assumed: BTreeSet<String>,
    /// The restart count of each pod at the time when the ConfigMap got other listeners than the pod, by pod UID.
    restarts: BTreeMap<String, i32>,
    /// The hashes of other configurations that a pod may have started with, by pod UID.
    other_configs: BTreeMap<String, BTreeSet<String>>,
    /// The listeners in the existing ConfigMap.
    #[serde(skip)]
    pub(super) stored: Option<Served>,
}

impl ServedRecord {
    /// Reads the record, and adds the containers that have started since it was written.
    pub(crate) fn observe(key: &ClusterKey, observed: &ObservedCluster) -> Self {
        let mut record: Self = observed.record(key, SERVED_ANNOTATION).unwrap_or_default();
        let uids: BTreeSet<_> = brokers(observed).map(uid).collect();
        record.other_configs.retain(|uid, _| uids.contains(uid));
        let Some(properties) =
            observed.objects.get(&(Kind::ConfigMap, key.brokers())).and_then(stored_properties)
        else {
            return record;
        };
        let (hash, stored) = (hash_of(properties), Served::parse(properties));
        if record.configs.is_empty() {
            let hashes = brokers(observed).filter_map(|pod| pod.annotations().get(CONFIG_ANNOTATION));
            record.assumed = hashes.filter(|it| **it != hash).cloned().collect();
            record.configs = record.assumed.iter().map(|it| (it.clone(), stored.clone())).collect();
        }
        record.configs.insert(hash.clone(), stored.clone());
        for pod in brokers(observed) {
            if record.differs(pod, &stored) && record.restarts.get(&uid(pod)) != Some(&restart_count(pod)) {
                record.other_configs.entry(uid(pod)).or_default().insert(hash.clone());
            }
        }
        Self { stored: Some(stored), ..record }
    }

    /// Prepares the record for a ConfigMap with `properties`. `in_use` holds the configuration hashes to keep.
    pub(super) fn update(
        &mut self,
        properties: &str,
        in_use: &BTreeSet<&String>,
        observed: &ObservedCluster,
    ) {
        let next = Served::parse(properties);
        let differing = brokers(observed).filter(|pod| is_running(pod) && self.differs(pod, &next));
        self.restarts = differing.map(|pod| (uid(pod), restart_count(pod))).collect();
        self.configs.retain(|hash, _| in_use.contains(hash));
        let next_hash = hash_of(properties);
        self.assumed.retain(|hash| in_use.contains(hash) && *hash != next_hash);
        self.configs.insert(next_hash, next);
    }

    fn differs(&self, pod: &Pod, other: &Served) -> bool {
        pod.annotations()
            .get(CONFIG_ANNOTATION)
            .and_then(|hash| self.configs.get(hash))
            .is_some_and(|own| own != other)
    }

    /// Returns the hashes of the configurations that the pod may run instead of its own. Such a pod must restart.
    pub(crate) fn other_configs(&self, pod: &Pod) -> Option<&BTreeSet<String>> {
        self.other_configs.get(&uid(pod))
    }

    /// Returns true if `cluster` has other listeners than the existing ConfigMap.
    pub(super) fn is_changed_by(&self, cluster: &Spec) -> bool {
        self.stored
            .as_ref()
            .is_some_and(|stored| *stored != Served::parse(&server_properties(cluster, Role::Broker)))
    }

    /// Returns true if all pods serve the listeners of the existing ConfigMap.
    pub(crate) fn is_settled(&self) -> bool {
        self.restarts.is_empty() && self.other_configs.is_empty()
    }
}

fn brokers(observed: &ObservedCluster) -> impl Iterator<Item = &Pod> {
    observed.pods.iter().filter(|((role, _), _)| *role == Role::Broker).map(|(_, pod)| &**pod)
}

fn uid(pod: &Pod) -> String {
    pod.uid().unwrap_or_default()
}

fn restart_count(pod: &Pod) -> i32 {
    let mut containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    containers.find(|container| container.name == CONTAINER).map_or(0, |container| container.restart_count)
}
