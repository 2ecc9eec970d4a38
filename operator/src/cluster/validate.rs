//! Turns the user's spec into a [`DesiredSpec`]. It rejects errors that the CRD's validation rules do not catch.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Debug};
use std::ops::Range;

use derive_more::Deref;
use jiff_cron::{Schedule, TimeUnitSpec as _};
use k8s_openapi::api::core::v1::{LocalObjectReference, ResourceRequirements};
use milena_core::metadata::releases;
use milena_core::quantity;
use thiserror::Error;

use self::encryption::Encryption;
use self::layout::Layout;
use crate::crd::{
    AuditLog, ClusterCa, Console, Controllers, IpFamilyPolicy, KafkaCluster, KafkaClusterSpec, Listener,
    ListenerType, NetworkAccess, ObjectStorage, PodTemplate, Recovery, Storage, TopicNames,
};
use crate::names::{CLUSTER_LABEL, ClusterKey, FIRST_CONTROLLER_ID, Role};

mod config;
mod console;
pub(crate) mod encryption;
pub(crate) mod layout;
mod listeners;
mod object_storage;
mod security;

/// Maximum number of brokers. Higher node ids are reserved for controllers.
const BROKERS_MAX: i32 = FIRST_CONTROLLER_ID;
const CONTROLLERS_MAX: i32 = 9;
/// Maximum size or rate in bytes. Kubernetes caps quantities that do not fit into 64 bits.
const BYTES_MAX: f64 = 1e18;
/// A typical load balancer uses a new target after three successful checks, ten seconds apart.
const HEALTH_CHECK_SECONDS: i32 = 30;
/// Maximum number of volumes per node.
pub(crate) const VOLUMES_MAX: i32 = 16;
/// Number of brokers that are voters in a cluster without dedicated controllers. A cluster with fewer brokers than this has one
/// voter.
pub(crate) const COMBINED_CONTROLLERS: i32 = 3;
/// Prefixes of the reserved environment variables, which identify the cluster or set broker config keys.
const OWNED_VARIABLES: [&str; 4] = ["CLUSTER_ID", "KAFKA_", "MILENA_", "POD_IP"];

/// The nodes that have the controller role, so that they can be voters in the metadata quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ControllerNodes {
    /// True if the brokers also have the controller role.
    pub(crate) combined: bool,
    /// Number of dedicated controller pods.
    pub(crate) dedicated: i32,
}

/// The spec in the KafkaCluster, whether or not it is approved.
#[derive(Debug, Clone, PartialEq, Deref)]
pub(crate) struct DesiredSpec(Spec);

impl DesiredSpec {
    pub(crate) fn with_mirror_files(self, has_mirror_files: bool) -> Self {
        Self(Spec { has_mirror_files, ..self.0 })
    }
}

/// The validated fields of a desired, an approved or a running spec. A function takes this type only if it serves several of them.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Spec {
    pub(crate) key: ClusterKey,
    pub(crate) uid: String,
    pub(crate) layout: Layout,
    pub(crate) brokers: i32,
    pub(crate) is_stopped: bool,
    /// The level of the release whose features the cluster must have.
    pub(crate) metadata_version: Option<i16>,
    /// The number of brokers after scaling has finished. Configuration and scheduling use this number, so that they change only
    /// once during scaling.
    pub(crate) sized_for: i32,
    /// The dedicated controllers. If `None`, the first brokers are the controllers.
    pub(crate) controllers: Option<Controllers>,
    pub(crate) controller_nodes: ControllerNodes,
    /// Whether replicas may be moved to balance the brokers.
    pub(crate) rebalance: bool,
    /// Limit on each broker's reassignment traffic, in bytes per second.
    pub(crate) move_rate: Option<i64>,
    pub(crate) recovery: Recovery,
    pub(crate) restart_pause_seconds: i32,
    pub(crate) ip_family_policy: Option<IpFamilyPolicy>,
    pub(crate) image: String,
    pub(crate) image_pull_secrets: Vec<LocalObjectReference>,
    pub(crate) storage: Storage,
    /// Its broker config keys are part of `config`.
    pub(crate) object_storage: Option<ObjectStorage>,
    /// Never empty.
    pub(crate) listeners: Vec<Listener>,
    pub(crate) bootstrap_aliases: BTreeSet<String>,
    /// The current or target TLS stage of the traffic between nodes.
    pub(crate) encryption: Encryption,
    /// The super users. `None` if authorization is off.
    pub(crate) super_users: Option<Vec<String>>,
    pub(crate) ca: ClusterCa,
    pub(crate) audit_log: Option<AuditLog>,
    /// Empty if brokers may restart at any time.
    pub(crate) maintenance_windows: Vec<Schedule>,
    /// The console settings, with the listener name filled in.
    pub(crate) console: Option<Console>,
    pub(crate) network_policy: NetworkAccess,
    pub(crate) has_disruption_budget: bool,
    /// The other namespaces that may have topics or users. `*` means all.
    pub(crate) allowed_namespaces: BTreeSet<String>,
    pub(crate) config: BTreeMap<String, String>,
    pub(crate) topic_names: Option<TopicNames>,
    pub(crate) resources: Option<ResourceRequirements>,
    pub(crate) template: PodTemplate,
    pub(crate) delete_claims: bool,
    /// Whether the brokers mount the credentials of mirrors. It is observed, and no part of the spec.
    pub(crate) has_mirror_files: bool,
}

impl Spec {
    /// Returns the roles that have pods in the spec.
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

    /// Returns true if the nodes of a role have certificates from the cluster CA.
    pub(crate) fn has_certificates(&self, role: Role) -> bool {
        let uses_tls =
            || self.listeners.iter().any(|listener| listener.tls || listener.trusted_certificate().is_some());
        self.encryption.has_certificates() || role == Role::Broker && uses_tls()
    }

    /// Returns the names of the Services for all brokers and listeners.
    pub(crate) fn bootstrap_services(&self) -> impl Iterator<Item = String> {
        std::iter::once(self.key.bootstrap_service()).chain(self.bootstrap_aliases.iter().cloned())
    }

    /// Returns the storage settings of a role.
    pub(crate) fn storage_of(&self, role: Role) -> &Storage {
        match (role, &self.controllers) {
            (Role::Controller, Some(controllers)) => &controllers.storage,
            _ => &self.storage,
        }
    }

    /// Returns the node ids of a role.
    pub(crate) fn ids(&self, role: Role) -> Range<i32> {
        role.first_id()..role.first_id() + self.replicas(role)
    }

    /// Returns true if the cluster has a single node, which needs no safety checks before a restart.
    pub(crate) fn is_single(&self) -> bool {
        self.brokers == 1 && self.controllers.is_none()
    }

    /// Returns the role whose nodes should form the metadata quorum.
    pub(crate) fn voting_role(&self) -> Role {
        if self.controllers.is_some() { Role::Controller } else { Role::Broker }
    }

    /// Returns the host name of a node's controller listener, which the metadata quorum stores. The name must keep its IP address
    /// when the pod is replaced, because cluster DNS caches names for 30 seconds. Otherwise voters that all restart together
    /// would not find each other.
    pub(crate) fn controller_host(&self, role: Role, id: impl fmt::Display) -> String {
        match self.layout.is_first {
            true => self.key.pod_host(role, id),
            false => self.key.service_host(&self.key.quorum_service(role, id)),
        }
    }

    /// Returns the ids of the desired voters. A cluster of two brokers gets a single voter, because a quorum of two tolerates no
    /// more failures than a quorum of one.
    pub(crate) fn voters(&self) -> Range<i32> {
        match self.controllers {
            Some(_) => self.ids(Role::Controller),
            None => 0..voting_brokers(self.brokers),
        }
    }

    /// Returns the nodes that are voters or may become voters.
    pub(crate) fn quorum_nodes(&self) -> impl Iterator<Item = (Role, i32)> + use<> {
        let brokers = if self.controller_nodes.combined { voting_brokers(self.brokers) } else { 0 };
        let dedicated = self.ids(Role::Controller).map(|id| (Role::Controller, id));
        (0..brokers).map(|id| (Role::Broker, id)).chain(dedicated)
    }
}

/// Returns the number of brokers that form the metadata quorum if there are no dedicated controllers.
fn voting_brokers(brokers: i32) -> i32 {
    if brokers < COMBINED_CONTROLLERS { 1 } else { COMBINED_CONTROLLERS }
}

/// The reason why a spec is rejected. The variant's name is the reason in conditions, Events and metrics.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum ValidationError {
    #[error("brokers: {brokers} is not between 1 and {BROKERS_MAX}")]
    InvalidBrokers { brokers: i32 },
    #[error("controllers: {0} is not an odd number between 1 and {CONTROLLERS_MAX}")]
    InvalidControllers(i32),
    #[error(
        "an earlier cluster with this name left the volumes of {has} {}s, but the spec has {wants}: use {has} or, if the \
         data is not needed, delete all PVCs with the label {CLUSTER_LABEL}={cluster}",
        role.as_str()
    )]
    EarlierVolumes { cluster: String, role: Role, has: i32, wants: i32 },
    #[error("an earlier cluster with this name left {has} volumes per {}, but the spec has {wants}", role.as_str())]
    EarlierVolumeCount { role: Role, has: i32, wants: i32 },
    #[error("config: {key}: {wants} replicas need that many brokers, but the cluster has {brokers}")]
    NotEnoughBrokers { key: String, wants: i32, brokers: i32 },
    #[error("config: {} {} set by the operator", .keys.join(", "), if .keys.len() == 1 { "is" } else { "are" })]
    OperatorOwnedKey { keys: Vec<String> },
    #[error("config: {0}")]
    InvalidConfig(String),
    #[error("listeners: {0}")]
    InvalidListener(String),
    #[error("authorization: {0}")]
    InvalidAuthorization(String),
    #[error("console: {0}")]
    InvalidConsole(String),
    #[error("objectStorage: {0}")]
    InvalidObjectStorage(String),
    #[error(
        "networkPolicy: the peers of port {port} have no effect with create: false, enabled: false or that port in ports"
    )]
    InvalidNetworkPolicy { port: i32 },
    #[error("metadataVersion: {0}")]
    InvalidMetadataVersion(String),
    #[error(
        "the default image of this operator cannot run {feature}={level}: upgrade the operator, or set spec.image"
    )]
    ImageTooOld { feature: String, level: i32 },
    #[error("stopped: the nodes have ephemeral storage, so a stop would delete their data")]
    StopsEphemeralStorage,
    #[error("controllers: they can be removed only while the cluster runs")]
    RemovesStoppedControllers,
    #[error("topicNames: {0}")]
    InvalidTopicNames(String),
    #[error("podTemplate: env: {0} is reserved for the operator; use spec.config to set Kafka keys")]
    OperatorOwnedVariable(String),
    #[error(
        "maintenanceTimeWindows: {0:?} is not a cron expression with * as its seconds, such as \"* * 0-1 ? * SUN\""
    )]
    InvalidMaintenanceWindow(String),
    #[error("moveRate: {0:?} is not a positive quantity")]
    InvalidMoveRate(String),
    #[error("storage: volumes: {0} is not between 1 and {VOLUMES_MAX}")]
    InvalidVolumes(i32),
    #[error("storage: size {0:?} is not a positive quantity of at most 1E")]
    InvalidStorage(String),
    #[error("storage: maxSize applies only to the persistent volumes of brokers")]
    CannotGrow,
    #[error("storage: maxSize is below size")]
    LowMaxSize,
}

impl ValidationError {
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::InvalidBrokers { .. } => "InvalidBrokers",
            Self::InvalidControllers(_) | Self::RemovesStoppedControllers => "InvalidControllers",
            Self::EarlierVolumes { .. } | Self::EarlierVolumeCount { .. } => "EarlierVolumes",
            Self::NotEnoughBrokers { .. } => "NotEnoughBrokers",
            Self::OperatorOwnedKey { .. } => "OperatorOwnedKey",
            Self::InvalidConfig(_) => "InvalidConfig",
            Self::InvalidListener(_) => "InvalidListener",
            Self::InvalidAuthorization(_) => "InvalidAuthorization",
            Self::InvalidConsole(_) => "InvalidConsole",
            Self::InvalidObjectStorage(_) => "InvalidObjectStorage",
            Self::InvalidTopicNames(_) => "InvalidTopicNames",
            Self::OperatorOwnedVariable(_) => "OperatorOwnedVariable",
            Self::InvalidMaintenanceWindow(_) => "InvalidMaintenanceWindow",
            Self::InvalidMoveRate(_) => "InvalidMoveRate",
            Self::InvalidNetworkPolicy { .. } => "InvalidNetworkPolicy",
            Self::InvalidMetadataVersion(_) => "InvalidMetadataVersion",
            Self::ImageTooOld { .. } => "ImageTooOld",
            Self::InvalidVolumes(_) | Self::StopsEphemeralStorage => "InvalidStorage",
            Self::InvalidStorage(_) | Self::CannotGrow | Self::LowMaxSize => "InvalidStorage",
        }
    }
}

/// Validates `cluster`. `default_image` is used if the spec has no image.
pub(crate) fn validate(
    cluster: &KafkaCluster,
    uid: &str,
    default_image: &str,
    layout: Layout,
) -> Result<DesiredSpec, ValidationError> {
    let spec = &cluster.spec;
    check_nodes(spec)?;
    let key = cluster.key();
    for listener in spec.listeners.iter().filter(|listener| listener.is_external()) {
        listeners::check_services(&key, spec.brokers(), listener)?;
    }
    let listeners = listeners::listeners(&spec.listeners, layout)?;
    listeners.iter().try_for_each(|it| listeners::check_advertised(spec.brokers(), it))?;
    let console = console::console(spec.console.as_ref(), &listeners, layout)?;
    let metadata_version = spec.metadata_version.as_deref().map(releases::supported_level).transpose();
    Ok(DesiredSpec(Spec {
        is_stopped: spec.stopped == Some(true),
        has_mirror_files: false,
        metadata_version: metadata_version
            .map_err(|error| ValidationError::InvalidMetadataVersion(error.0))?,
        bootstrap_aliases: listeners::aliases(&key, &spec.bootstrap_aliases)?,
        key,
        uid: uid.to_owned(),
        layout,
        brokers: spec.brokers(),
        sized_for: spec.brokers(),
        controllers: spec.controllers.clone(),
        controller_nodes: ControllerNodes {
            combined: spec.controllers.is_none(),
            dedicated: spec.controllers.as_ref().map_or(0, |controllers| controllers.replicas),
        },
        rebalance: spec.rebalance,
        move_rate: spec.move_rate.as_deref().map(move_rate).transpose()?,
        recovery: spec.recovery.unwrap_or_default(),
        restart_pause_seconds: restart_pause_seconds(spec),
        ip_family_policy: spec.ip_family_policy,
        image: spec.image.clone().unwrap_or_else(|| default_image.to_owned()),
        image_pull_secrets: spec.image_pull_secrets.clone(),
        storage: spec.storage.clone(),
        object_storage: spec.object_storage.clone(),
        network_policy: security::network_policy(spec, console.as_ref())?,
        has_disruption_budget: spec.has_disruption_budget(),
        allowed_namespaces: spec
            .allowed_namespaces
            .iter()
            .chain(&spec.allowed_user_namespaces)
            .cloned()
            .collect(),
        console,
        listeners,
        encryption: security::encryption(spec, layout)?,
        super_users: security::super_users(spec)?,
        ca: spec.cluster_ca.clone(),
        audit_log: spec.audit_log.clone(),
        maintenance_windows: spec
            .maintenance_time_windows
            .iter()
            .map(|it| window(it))
            .collect::<Result<_, _>>()?,
        config: config::config(cluster)?,
        topic_names: topic_names(spec.topic_names.as_ref())?,
        resources: spec.resources.clone(),
        template: template(&spec.pod_template)?,
        delete_claims: spec.delete_claims,
    }))
}

fn check_nodes(spec: &KafkaClusterSpec) -> Result<(), ValidationError> {
    if !(1..=BROKERS_MAX).contains(&spec.brokers()) {
        return Err(ValidationError::InvalidBrokers { brokers: spec.brokers() });
    }
    check_storage(&spec.storage)?;
    if let Some(controllers) = &spec.controllers {
        if !(1..=CONTROLLERS_MAX).contains(&controllers.replicas) || controllers.replicas % 2 == 0 {
            return Err(ValidationError::InvalidControllers(controllers.replicas));
        }
        check_storage(&controllers.storage)?;
    }
    let controllers = spec.controllers.iter().map(|it| &it.storage);
    if controllers.chain(spec.storage.ephemeral.then_some(&spec.storage)).any(|it| it.max_size.is_some()) {
        return Err(ValidationError::CannotGrow);
    }
    let is_ephemeral =
        spec.storage.ephemeral || spec.controllers.as_ref().is_some_and(|it| it.storage.ephemeral);
    if spec.stopped == Some(true) && is_ephemeral {
        return Err(ValidationError::StopsEphemeralStorage);
    }
    Ok(())
}

/// Checks that the cluster can adopt the PVCs of an earlier cluster with the same name. Every PVC needs a node that adopts it,
/// because the inherited metadata still refers to the data on all PVCs. `left(role)` is the number of earlier nodes of that role
/// whose PVCs still exist.
pub(crate) fn check_adoption(cluster: &Spec, left: impl Fn(Role) -> i32) -> Result<(), ValidationError> {
    // If the earlier cluster left only broker PVCs, its metadata is on those volumes. New dedicated controllers would start
    // without that metadata, but with the same cluster id.
    let is_without_quorum = left(cluster.voting_role()) == 0 && left(Role::Broker) > 0;
    for role in Role::ALL {
        let (has, wants) = (left(role), cluster.replicas(role));
        if has > wants || (role == cluster.voting_role() && is_without_quorum) {
            return Err(ValidationError::EarlierVolumes {
                cluster: cluster.key.name.clone(),
                role,
                has,
                wants,
            });
        }
    }
    Ok(())
}

fn restart_pause_seconds(spec: &KafkaClusterSpec) -> i32 {
    let has_load_balancer = spec.listeners.iter().any(|it| it.kind == ListenerType::LoadBalancer);
    spec.restart_pause_seconds.unwrap_or(if has_load_balancer { HEALTH_CHECK_SECONDS } else { 0 })
}

fn window(text: &str) -> Result<Schedule, ValidationError> {
    // The operator would miss a window of a few seconds.
    let schedule = text.parse::<Schedule>().ok().filter(|it| it.seconds().is_all());
    schedule.ok_or_else(|| ValidationError::InvalidMaintenanceWindow(text.to_owned()))
}

fn move_rate(text: &str) -> Result<i64, ValidationError> {
    let bytes = quantity::bytes(text).filter(|bytes| (1.0..=BYTES_MAX).contains(bytes));
    // Fractions of a byte are rounded down.
    bytes.map(|bytes| bytes as i64).ok_or_else(|| ValidationError::InvalidMoveRate(text.to_owned()))
}

fn check_storage(storage: &Storage) -> Result<(), ValidationError> {
    if !(1..=VOLUMES_MAX).contains(&storage.volumes) {
        return Err(ValidationError::InvalidVolumes(storage.volumes));
    }
    let is_valid =
        |size: &&String| quantity::bytes(size).is_some_and(|bytes| (1.0..=BYTES_MAX).contains(&bytes));
    let invalid = [&storage.size].into_iter().chain(&storage.max_size).find(|size| !is_valid(size));
    invalid.map_or(Ok(()), |size| Err(ValidationError::InvalidStorage(size.clone())))?;
    let is_low = storage
        .max_size
        .as_ref()
        .is_some_and(|limit| quantity::bytes(limit) < quantity::bytes(&storage.size));
    if is_low { Err(ValidationError::LowMaxSize) } else { Ok(()) }
}

/// Validates the topic name pattern. Brokers must be able to parse it, and it must fit on one line of their config file.
fn topic_names(naming: Option<&TopicNames>) -> Result<Option<TopicNames>, ValidationError> {
    let Some(naming) = naming else { return Ok(None) };
    let lines = [Some(&naming.pattern), naming.description.as_ref()];
    if lines.into_iter().flatten().any(|text| text.contains(['\n', '\r']) || text.trim() != text) {
        return Err(ValidationError::InvalidTopicNames(
            "each value must be one line, without surrounding whitespace".to_owned(),
        ));
    }
    milena_core::controller::TopicNames::new(&naming.pattern, naming.description.as_deref())
        .map_err(|error| ValidationError::InvalidTopicNames(error.to_string()))?;
    Ok(Some(naming.clone()))
}

pub(crate) fn is_owned_variable(name: &str) -> bool {
    OWNED_VARIABLES.iter().any(|prefix| name.to_ascii_uppercase().starts_with(prefix))
}

/// Rejects reserved environment variables, because they would override the config file that the operator writes.
fn template(template: &PodTemplate) -> Result<PodTemplate, ValidationError> {
    match template.env.iter().find(|variable| is_owned_variable(&variable.name)) {
        Some(variable) => Err(ValidationError::OperatorOwnedVariable(variable.name.clone())),
        None => Ok(template.clone()),
    }
}

#[cfg(test)]
mod tests;
