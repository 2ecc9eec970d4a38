//! Spec -> `ValidatedCluster`, or the reason why not. Pure: what the API server's own rules let through ends here.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use k8s_openapi::api::core::v1::{LocalObjectReference, ResourceRequirements};
use kube::ResourceExt;
use milena_core::config::{Properties, constraints, unsupported};
use thiserror::Error;

use super::plan::tls_migration::Encryption;
use super::validate::layout::Layout;
use crate::crd::{
    ClusterCa, Console, Controllers, KafkaCluster, Listener, NetworkAccess, PodTemplate, Storage, TopicNames,
};
use crate::names::{CLUSTER_LABEL, ClusterKey, FIRST_CONTROLLER_ID, Role};
use crate::quantity;

mod console;
pub(crate) mod layout;
mod security;

/// Brokers at most: node ids beyond are the controllers'.
const BROKERS_MAX: i32 = FIRST_CONTROLLER_ID;
const CONTROLLERS_MAX: i32 = 9;
/// Volumes of a node.
pub(crate) const VOLUMES_MAX: i32 = 16;
/// Brokers that form the metadata quorum, where there are that many and no controllers are dedicated.
pub(crate) const COMBINED_CONTROLLERS: i32 = 3;
/// Keys whose value is a number of replicas.
const REPLICATION_KEYS: [&str; 4] = [
    "default.replication.factor",
    "offsets.topic.replication.factor",
    "share.coordinator.state.topic.replication.factor",
    "transaction.state.log.replication.factor",
];
/// The listener of a cluster that names none.
const DEFAULT_LISTENER: (&str, i32) = ("plain", 9092);
const RESERVED_LISTENERS: [&str; 3] = ["controller", "replication", "http"];
const SERVICE_NAME_MAX: usize = 63;
/// The last part of the names of Services that lead to controllers.
const QUORUM: &str = "quorum";
/// Broker keys that the operator writes itself, because they describe the cluster that it builds.
const OWNED_KEYS: [&str; 17] = [
    "advertised.listeners",
    "broker.id",
    "broker.id.generation.enable",
    "broker.rack",
    "cluster.id",
    "control.plane.listener.name",
    "controller.listener.names",
    "early.start.listeners",
    "inter.broker.listener.name",
    "listener.security.protocol.map",
    "listeners",
    "log.dir",
    "log.dirs",
    "metadata.log.dir",
    "node.id",
    "process.roles",
    "security.inter.broker.protocol",
];
const OWNED_PREFIX: &str = "controller.quorum.";
/// Beginnings of the variables that describe the cluster or set broker keys.
const OWNED_VARIABLES: [&str; 4] = ["CLUSTER_ID", "KAFKA_", "MILENA_", "POD_IP"];

/// Which nodes have the role of a controller: they can vote in the metadata quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ControllerNodes {
    /// The brokers have it beside their own.
    pub(crate) combined: bool,
    /// Controllers in pods of their own.
    pub(crate) dedicated: i32,
}

/// Everything that `build` needs, checked once; no step after this one sees the raw spec.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ValidatedCluster {
    pub(crate) key: ClusterKey,
    pub(crate) uid: String,
    pub(crate) layout: Layout,
    pub(crate) brokers: i32,
    /// How many there are to be in the end: configuration and placement go by it, so that they change once.
    pub(crate) sized_for: i32,
    /// Dedicated ones; without, the first brokers are the controllers.
    pub(crate) controllers: Option<Controllers>,
    pub(crate) controller_nodes: ControllerNodes,
    /// Whether replicas may be moved to even out the brokers.
    pub(crate) rebalance: bool,
    /// Bytes a second that each broker may spend on replicas that move.
    pub(crate) move_rate: Option<i64>,
    pub(crate) image: String,
    pub(crate) image_pull_secrets: Vec<LocalObjectReference>,
    pub(crate) storage: Storage,
    /// At least one.
    pub(crate) listeners: Vec<Listener>,
    /// What the nodes speak with each other, or shall in the end.
    pub(crate) encryption: Encryption,
    /// Users that may do everything; absent where everybody may.
    pub(crate) super_users: Option<Vec<String>>,
    pub(crate) authority: ClusterCa,
    /// It names its listener.
    pub(crate) console: Option<Console>,
    pub(crate) network_policy: NetworkAccess,
    pub(crate) config: BTreeMap<String, String>,
    pub(crate) topic_names: Option<TopicNames>,
    pub(crate) resources: Option<ResourceRequirements>,
    pub(crate) template: PodTemplate,
    pub(crate) delete_claims: bool,
}

impl ValidatedCluster {
    /// The roles whose pods the spec describes.
    pub(crate) fn roles(&self) -> impl Iterator<Item = Role> + use<'_> {
        Role::ALL.into_iter().filter(|role| *role == Role::Broker || self.controllers.is_some())
    }

    pub(crate) fn replicas(&self, role: Role) -> i32 {
        match role {
            Role::Broker => self.brokers,
            Role::Controller => self.controller_nodes.dedicated,
        }
    }

    /// Whether the nodes of a role can vote in the metadata quorum.
    pub(crate) fn is_controller(&self, role: Role) -> bool {
        role == Role::Controller || self.controller_nodes.combined
    }

    /// Whether the nodes of a role have certificates of the cluster.
    pub(crate) fn has_certificates(&self, role: Role) -> bool {
        let serves_tls = || self.listeners.iter().any(|listener| listener.tls);
        self.encryption.has_certificates() || role == Role::Broker && serves_tls()
    }

    /// The volume of each node of a role.
    pub(crate) fn storage_of(&self, role: Role) -> &Storage {
        match (role, &self.controllers) {
            (Role::Controller, Some(controllers)) => &controllers.storage,
            _ => &self.storage,
        }
    }

    /// The node ids of a role.
    pub(crate) fn ids(&self, role: Role) -> Range<i32> {
        role.first_id()..role.first_id() + self.replicas(role)
    }

    /// Whether the cluster is a single node, which has nobody to be asked about.
    pub(crate) fn is_single(&self) -> bool {
        self.brokers == 1 && self.controllers.is_none()
    }

    /// The role of the nodes that shall form the metadata quorum.
    pub(crate) fn voting_role(&self) -> Role {
        if self.controllers.is_some() { Role::Controller } else { Role::Broker }
    }

    /// Where the controller listener of a node is reached. The metadata quorum records it, so it must outlive the pod: cluster
    /// DNS caches names for half a minute, and voters that all came back at new addresses would not find each other.
    pub(crate) fn controller_host(&self, role: Role, id: impl fmt::Display) -> String {
        match self.layout.is_first {
            true => self.key.pod_host(role, id),
            false => self.key.service_host(&self.key.quorum_service(role, id)),
        }
    }

    /// The nodes that shall form the metadata quorum. Two brokers have a quorum of one: two would survive no failure either.
    pub(crate) fn voters(&self) -> Range<i32> {
        match self.controllers {
            Some(_) => self.ids(Role::Controller),
            None => 0..voting_brokers(self.brokers),
        }
    }

    /// The nodes that vote or may have to.
    pub(crate) fn quorum_nodes(&self) -> impl Iterator<Item = (Role, i32)> + use<> {
        let brokers = if self.controller_nodes.combined { voting_brokers(self.brokers) } else { 0 };
        let dedicated = self.ids(Role::Controller).map(|id| (Role::Controller, id));
        (0..brokers).map(|id| (Role::Broker, id)).chain(dedicated)
    }
}

/// How many brokers form the metadata quorum where no controllers are dedicated.
fn voting_brokers(brokers: i32) -> i32 {
    if brokers < COMBINED_CONTROLLERS { 1 } else { COMBINED_CONTROLLERS }
}

/// Why a cluster is not built. The variant's name is the reason in conditions, Events and metrics.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum Refusal {
    #[error("brokers: {brokers} is not between 1 and {BROKERS_MAX}")]
    InvalidBrokers { brokers: i32 },
    #[error("controllers: {0} is not an odd number of 1 to {CONTROLLERS_MAX}")]
    InvalidControllers(i32),
    #[error(
        "an earlier cluster of this name left the volumes of {has} {}s, the spec asks for {wants}: ask for {has} or, if the \
         data is not wanted, delete all claims with the label {CLUSTER_LABEL}={cluster}",
        role.as_str()
    )]
    EarlierVolumes { cluster: String, role: Role, has: i32, wants: i32 },
    #[error("config: {key}: {wants} replicas need as many brokers, the cluster has {brokers}")]
    NotEnoughBrokers { key: String, wants: i32, brokers: i32 },
    #[error("config: {} {} the operator's own", .keys.join(", "), if .keys.len() == 1 { "is" } else { "are" })]
    OperatorOwnedKey { keys: Vec<String> },
    #[error("config: {0}")]
    InvalidConfig(String),
    #[error("listeners: {0}")]
    InvalidListener(String),
    #[error("authorization: {0}")]
    InvalidAuthorization(String),
    #[error("console: {0}")]
    InvalidConsole(String),
    #[error("topicNames: {0}")]
    InvalidTopicNames(String),
    #[error("podTemplate: env: {0} is the operator's own; spec.config sets the keys of Kafka")]
    OperatorOwnedVariable(String),
    #[error("moveRate: {0:?} is not a positive quantity")]
    InvalidMoveRate(String),
    #[error("storage: volumes: {0} is not between 1 and {VOLUMES_MAX}")]
    InvalidVolumes(i32),
    #[error("storage: size {0:?} is not a positive quantity")]
    InvalidStorage(String),
}

impl Refusal {
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::InvalidBrokers { .. } => "InvalidBrokers",
            Self::InvalidControllers(_) => "InvalidControllers",
            Self::EarlierVolumes { .. } => "EarlierVolumes",
            Self::NotEnoughBrokers { .. } => "NotEnoughBrokers",
            Self::OperatorOwnedKey { .. } => "OperatorOwnedKey",
            Self::InvalidConfig(_) => "InvalidConfig",
            Self::InvalidListener(_) => "InvalidListener",
            Self::InvalidAuthorization(_) => "InvalidAuthorization",
            Self::InvalidConsole(_) => "InvalidConsole",
            Self::InvalidTopicNames(_) => "InvalidTopicNames",
            Self::OperatorOwnedVariable(_) => "OperatorOwnedVariable",
            Self::InvalidMoveRate(_) => "InvalidMoveRate",
            Self::InvalidVolumes(_) => "InvalidStorage",
            Self::InvalidStorage(_) => "InvalidStorage",
        }
    }
}

/// Checks `cluster`; `default_image` stands in where it names none.
pub(crate) fn validate(
    cluster: &KafkaCluster,
    default_image: &str,
    layout: Layout,
) -> Result<ValidatedCluster, Refusal> {
    let spec = &cluster.spec;
    if !(1..=BROKERS_MAX).contains(&spec.brokers) {
        return Err(Refusal::InvalidBrokers { brokers: spec.brokers });
    }
    check_storage(&spec.storage)?;
    if let Some(controllers) = &spec.controllers {
        if !(1..=CONTROLLERS_MAX).contains(&controllers.replicas) || controllers.replicas % 2 == 0 {
            return Err(Refusal::InvalidControllers(controllers.replicas));
        }
        check_storage(&controllers.storage)?;
    }
    let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
    for listener in spec.listeners.iter().filter(|listener| listener.is_outer()) {
        let service = key.outer_service(spec.brokers - 1, &listener.name);
        if service.len() > SERVICE_NAME_MAX {
            let message =
                format!("{service} is too long for a Service: give {} a shorter name", listener.name);
            return Err(Refusal::InvalidListener(message));
        }
    }
    let listeners = listeners(&spec.listeners, layout)?;
    Ok(ValidatedCluster {
        key,
        uid: cluster.uid().unwrap_or_default(),
        layout,
        brokers: spec.brokers,
        sized_for: spec.brokers,
        controllers: spec.controllers.clone(),
        controller_nodes: ControllerNodes {
            combined: spec.controllers.is_none(),
            dedicated: spec.controllers.as_ref().map_or(0, |controllers| controllers.replicas),
        },
        rebalance: spec.rebalance,
        move_rate: spec.move_rate.as_deref().map(move_rate).transpose()?,
        image: spec.image.clone().unwrap_or_else(|| default_image.to_owned()),
        image_pull_secrets: spec.image_pull_secrets.clone(),
        storage: spec.storage.clone(),
        console: console::console(spec.console.as_ref(), &listeners, layout)?,
        listeners,
        encryption: security::encryption(spec, layout)?,
        super_users: security::super_users(spec)?,
        authority: spec.cluster_ca.clone(),
        network_policy: spec.network_policy.clone(),
        config: config(cluster)?,
        topic_names: topic_names(spec.topic_names.as_ref())?,
        resources: spec.resources.clone(),
        template: template(&spec.pod_template)?,
        delete_claims: spec.delete_claims,
    })
}

/// Stands before the volumes that an earlier cluster left, `left` of each role: the new one is that cluster again, with
/// its metadata and without what lies on volumes that no node takes up.
pub(crate) fn may_take_up(cluster: &ValidatedCluster, left: impl Fn(Role) -> i32) -> Result<(), Refusal> {
    // The metadata is on the brokers' volumes then: new controllers would begin without it, under the same cluster id.
    let is_without_quorum = left(cluster.voting_role()) == 0 && left(Role::Broker) > 0;
    for role in Role::ALL {
        let (has, wants) = (left(role), cluster.replicas(role));
        if has > wants || (role == cluster.voting_role() && is_without_quorum) {
            return Err(Refusal::EarlierVolumes { cluster: cluster.key.name.clone(), role, has, wants });
        }
    }
    Ok(())
}

fn move_rate(text: &str) -> Result<i64, Refusal> {
    let bytes = quantity::bytes(text).filter(|bytes| (1.0..=1e18).contains(bytes));
    // A fraction of a byte is none.
    bytes.map(|bytes| bytes as i64).ok_or_else(|| Refusal::InvalidMoveRate(text.to_owned()))
}

fn check_storage(storage: &Storage) -> Result<(), Refusal> {
    if !(1..=VOLUMES_MAX).contains(&storage.volumes) {
        return Err(Refusal::InvalidVolumes(storage.volumes));
    }
    if quantity::bytes(&storage.size).is_some_and(|bytes| bytes > 0.0) {
        return Ok(());
    }
    Err(Refusal::InvalidStorage(storage.size.clone()))
}

fn listeners(listeners: &[Listener], layout: Layout) -> Result<Vec<Listener>, Refusal> {
    let refuse = |text: String| Err(Refusal::InvalidListener(text));
    for (index, listener) in listeners.iter().enumerate() {
        if RESERVED_LISTENERS.contains(&listener.name.as_str()) {
            return refuse(format!("{} is the operator's own", listener.name));
        }
        if layout.reserved_ports().contains(&listener.port) {
            return refuse(format!("port {} of {} is the operator's own", listener.port, listener.name));
        }
        if listener.is_outer() && listener.name == QUORUM {
            return refuse(format!("{QUORUM} is the name of the operator's own Services"));
        }
        security::check_listener(listener)?;
        let earlier = &listeners[..index];
        if let Some(other) =
            earlier.iter().find(|other| other.port == listener.port || other.name == listener.name)
        {
            return refuse(format!("{} and {} need names and ports of their own", other.name, listener.name));
        }
    }
    if listeners.is_empty() {
        let (name, port) = DEFAULT_LISTENER;
        return Ok(vec![Listener { name: name.to_owned(), port, ..Listener::default() }]);
    }
    Ok(listeners.to_vec())
}

/// The rule must be one that brokers start with, and fit into a line of their file.
fn topic_names(rule: Option<&TopicNames>) -> Result<Option<TopicNames>, Refusal> {
    let Some(rule) = rule else { return Ok(None) };
    let lines = [Some(&rule.pattern), rule.description.as_ref()];
    if lines.into_iter().flatten().any(|text| text.contains(['\n', '\r']) || text.trim() != text) {
        return Err(Refusal::InvalidTopicNames("a rule has one line, without blanks around it".to_owned()));
    }
    milena_core::controller::TopicNames::new(&rule.pattern, rule.description.as_deref())
        .map_err(|error| Refusal::InvalidTopicNames(error.to_string()))?;
    Ok(Some(rule.clone()))
}

/// Variables win over the file that the operator writes.
fn template(template: &PodTemplate) -> Result<PodTemplate, Refusal> {
    let is_owned =
        |name: &str| OWNED_VARIABLES.iter().any(|prefix| name.to_ascii_uppercase().starts_with(prefix));
    match template.env.iter().find(|variable| is_owned(&variable.name)) {
        Some(variable) => Err(Refusal::OperatorOwnedVariable(variable.name.clone())),
        None => Ok(template.clone()),
    }
}

fn config(cluster: &KafkaCluster) -> Result<BTreeMap<String, String>, Refusal> {
    let owned = |key: &&String| {
        OWNED_KEYS.contains(&key.as_str()) || key.starts_with(OWNED_PREFIX) || security::is_owned(key)
    };
    let keys: Vec<_> = cluster.spec.config.keys().filter(owned).cloned().collect();
    if !keys.is_empty() {
        return Err(Refusal::OperatorOwnedKey { keys });
    }
    let is_key =
        |key: &str| !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if let Some(key) = cluster.spec.config.keys().find(|key| !is_key(key)) {
        return Err(Refusal::InvalidConfig(format!("{key}: is not the name of a Kafka key")));
    }
    let text = |(key, value): (&String, &crate::crd::ConfigValue)| match value.text() {
        Some(text) if !text.contains(['\n', '\r']) => Ok((key.clone(), text)),
        Some(_) => Err(Refusal::InvalidConfig(format!("{key}: a value has one line"))),
        None => Err(Refusal::InvalidConfig(format!("{key}: a value is text, a number or a flag"))),
    };
    let config: BTreeMap<_, _> = cluster.spec.config.iter().map(text).collect::<Result<_, _>>()?;
    check_keys(&config)?;
    check_replicas(&config, cluster.spec.brokers)?;
    Ok(config)
}

/// A topic that needs more brokers than there are could never be created.
fn check_replicas(config: &BTreeMap<String, String>, brokers: i32) -> Result<(), Refusal> {
    for key in REPLICATION_KEYS {
        let wants = config.get(key).and_then(|value| value.trim().parse().ok()).unwrap_or(1);
        if wants > brokers {
            return Err(Refusal::NotEnoughBrokers { key: key.to_owned(), wants, brokers });
        }
    }
    Ok(())
}

/// What no broker starts with ends here: better no change than no broker.
fn check_keys(config: &BTreeMap<String, String>) -> Result<(), Refusal> {
    let mut properties = Properties::default();
    let keys = config.iter().filter(|(key, _)| *key != security::OPEN_WITHOUT_RULES);
    let read = keys.into_iter().try_for_each(|(key, value)| properties.set(key, value));
    let checked =
        read.and_then(|()| unsupported::refuse(&properties)).and_then(|()| constraints::check(&properties));
    checked.map_err(|error| Refusal::InvalidConfig(error.to_string()))
}

#[cfg(test)]
mod tests;
