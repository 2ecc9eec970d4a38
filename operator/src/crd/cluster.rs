//! `KafkaCluster`: brokers, their storage and the addresses that clients connect to.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Affinity, EnvVar, LocalObjectReference, PodSecurityContext, ResourceRequirements, Toleration,
    TopologySpreadConstraint, VolumeMount,
};
use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use kube::core::Rule;
use kube::{CustomResource, KubeSchema};
use milena_core::balance::wish::RESTORE_SECONDS_DEFAULT;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::cluster_status::ClusterStatus;
use super::console::Console;
use super::listener::Listener;
use super::object_storage::ObjectStorage;
use super::schema::{ConfigValue, bare, objects};
use super::security::{Authorization, ClusterCa};

/// A Kafka cluster of Milena brokers.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "kafka.milena.dev",
    version = "v1alpha1",
    kind = "KafkaCluster",
    namespaced,
    status = "ClusterStatus",
    derive = "PartialEq",
    doc = "A Kafka cluster of Milena brokers.",
    shortname = "kc",
    shortname = "kafka",
    category = "milena",
    scale(spec_replicas_path = ".spec.brokers", status_replicas_path = ".status.brokers", label_selector_path = ".status.labelSelector"),
    printcolumn(name = "Brokers", type_ = "integer", json_path = ".spec.brokers", description = "Desired number of brokers"),
    printcolumn(name = "Ready Brokers", type_ = "integer", json_path = ".status.readyBrokers", description = "Brokers that are ready"),
    printcolumn(name = "Bootstrap", type_ = "string", json_path = ".status.listeners[0].bootstrapServers", description = "Bootstrap servers of the first listener"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].reason"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("self.metadata.name.size() <= 40 && self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')")
        .message("the name of a KafkaCluster becomes part of Service names: at most 40 lower-case letters, digits and '-', beginning with a letter, ending with a letter or a digit"),
    validation = no_shrinking("true", "spec.storage"),
    validation = no_shrinking("has(self.spec.controllers) && has(oldSelf.spec.controllers)", "spec.controllers.storage")
)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KafkaClusterSpec {
    /// Number of brokers. It can be raised or lowered. Replicas are moved off a broker before it is removed. If unset, as for
    /// an autoscaler, the operator fills in the current number, or 3 for a new cluster.
    #[schemars(range(min = 1, max = 1000))]
    pub(crate) brokers: Option<i32>,
    /// Whether all nodes are stopped. Their PVCs and Services stay. Not allowed with ephemeral storage.
    pub(crate) stopped: Option<bool>,
    /// Dedicated controller pods. If unset, the first broker forms the metadata quorum, or the first three if there are at least
    /// three. Can be changed while the cluster runs.
    pub(crate) controllers: Option<Controllers>,
    /// Whether replicas and leaders move, so that racks, disks, counts and traffic stay even. This copies records over the network.
    #[serde(default = "yes")]
    pub(crate) rebalance: bool,
    /// Bytes per second that each broker copies for moves, in addition to new records. Defaults to 50Mi.
    #[schemars(length(min = 1, max = 32))]
    #[x_kube(validation = Rule::new("isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))")
        .message("moveRate must be a positive quantity such as 50Mi"))]
    pub(crate) move_rate: Option<String>,
    /// The recovery from a broker that stays down.
    pub(crate) recovery: Option<Recovery>,
    /// Storage of each broker. It can be expanded.
    pub(crate) storage: Storage,
    /// A bucket for tiered storage and a continuous backup. A cluster whose volumes are all empty restores that backup.
    pub(crate) object_storage: Option<ObjectStorage>,
    /// Broker image. Defaults to the operator's broker image.
    #[schemars(length(min = 1))]
    pub(crate) image: Option<String>,
    /// The Kafka release whose feature levels the cluster has, such as "4.3" or "4.4-IV2". Levels can be raised, but not lowered.
    /// If unset, a new cluster gets the newest levels, and an existing one keeps its own.
    #[schemars(length(min = 1, max = 16))]
    pub(crate) metadata_version: Option<String>,
    /// Secrets for pulling the image.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "bare::<Vec<LocalObjectReference>>")]
    pub(crate) image_pull_secrets: Vec<LocalObjectReference>,
    /// Client listeners. The default is one listener named `plain` on port 9092.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    #[x_kube(
        merge_strategy = ListMerge::Map(vec!["name".into()]),
        validation = Rule::new("self.all(a, self.exists_one(b, a.port == b.port))").message("two listeners cannot share a port")
    )]
    pub(crate) listeners: Vec<Listener>,
    /// Names of additional bootstrap Services, such as the one of a previous cluster. The brokers' certificate includes them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(max = 63), pattern("^[a-z]([-a-z0-9]*[a-z0-9])?$")))]
    pub(crate) bootstrap_aliases: Vec<String>,
    /// The ipFamilyPolicy of all Services. If unset, Kubernetes chooses.
    pub(crate) ip_family_policy: Option<IpFamilyPolicy>,
    /// Enables ACLs. If unset, all operations are allowed. Requires TLS between the nodes.
    pub(crate) authorization: Option<Authorization>,
    /// Enables the audit log, which each node writes to its standard output.
    pub(crate) audit_log: Option<AuditLog>,
    /// Whether the nodes use TLS with each other. Defaults to true, except in clusters created by version 0.1.0 that have no
    /// authorization. Changing it restarts the brokers three times.
    pub(crate) node_tls: Option<bool>,
    /// The CA that signs the certificates of nodes and users.
    #[serde(default, skip_serializing_if = "ClusterCa::is_default")]
    pub(crate) cluster_ca: ClusterCa,
    /// The web console, at the Service NAME-console. Enabled by default, unless version 0.1.0 created the cluster or every
    /// listener requires client certificates or OAuth.
    pub(crate) console: Option<Console>,
    /// Settings of the pods' NetworkPolicy.
    #[serde(default, skip_serializing_if = "NetworkAccess::is_default")]
    pub(crate) network_policy: NetworkAccess,
    /// Whether the operator writes PodDisruptionBudgets. Defaults to true. Without them, node drains do not wait for replicas.
    pub(crate) pod_disruption_budget: Option<bool>,
    /// Kafka broker configuration. Keys such as node.id, listeners and log.dirs are reserved for the operator.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 256))]
    pub(crate) config: BTreeMap<String, ConfigValue>,
    /// Pattern that all new topic names must match, however the topic is created. Internal topics are exempt.
    pub(crate) topic_names: Option<TopicNames>,
    /// CPU and memory of each broker. The default requests are 100m and 512Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "bare::<ResourceRequirements>")]
    pub(crate) resources: Option<ResourceRequirements>,
    /// Additions to the broker pods.
    #[serde(default, skip_serializing_if = "PodTemplate::is_empty")]
    pub(crate) pod_template: PodTemplate,
    /// With Manual, the operator waits for approval before it changes pods or listeners, or moves replicas. To approve
    /// status.plan, set the annotation kafka.milena.dev/approved-plan to its id.
    #[serde(default)]
    pub(crate) approval: Approval,
    /// Times at which the operator may restart brokers although the spec has not changed, such as after its own upgrade. Each is
    /// a cron expression with seconds, in UTC, such as "* * 0-1 ? * SUN". Empty means any time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 20), inner(length(max = 200)))]
    pub(crate) maintenance_time_windows: Vec<String>,
    /// Time for which a restarted broker must be ready before the next one stops, so that load balancers find it healthy. Defaults to
    /// 30 with a LoadBalancer listener, and otherwise to 0.
    #[schemars(range(min = 0, max = 86400))]
    pub(crate) restart_pause_seconds: Option<i32>,
    /// Whether the PVCs, and the records on them, are deleted with this resource.
    #[serde(default)]
    pub(crate) delete_claims: bool,
    /// Other namespaces whose KafkaTopics may refer to this cluster. "*" means all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1000))]
    pub(crate) allowed_namespaces: Vec<String>,
    /// Other namespaces whose KafkaTopics may adopt a topic that already exists in Kafka. "*" means all. Such a KafkaTopic can
    /// change and delete any topic that no other KafkaTopic manages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1000))]
    pub(crate) allowed_adoption_namespaces: Vec<String>,
    /// Other namespaces whose KafkaUsers may refer to this cluster. "*" means all. Such a KafkaUser can grant itself any
    /// permission.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1000))]
    pub(crate) allowed_user_namespaces: Vec<String>,
}

/// Returns the rule that a storage size can be lowered only while some volume has not reached it. The rule applies if the CEL
/// expression `guard` is true.
fn no_shrinking(guard: &str, storage: &str) -> Rule {
    let (new, old) = (format!("self.{storage}.size"), format!("oldSelf.{storage}.size"));
    let is_lower =
        format!("isQuantity({new}) && isQuantity({old}) && quantity({new}).isLessThan(quantity({old}))");
    let is_unmet = "has(oldSelf.status) && has(oldSelf.status.undersizedVolumes)";
    Rule::new(format!("!({guard} && {is_lower}) || {is_unmet}")).message("a volume can grow, but not shrink")
}

/// The recovery from a broker that stays down.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Recovery {
    /// Time after which other brokers get its replicas. 0 means never.
    #[schemars(range(min = 0))]
    pub(crate) delay_seconds: i32,
    /// Whether a node gets empty volumes once the Kubernetes node of its local volumes has not existed for delaySeconds.
    pub(crate) replace_volumes: bool,
}

impl Default for Recovery {
    fn default() -> Self {
        Self { delay_seconds: RESTORE_SECONDS_DEFAULT, replace_volumes: false }
    }
}

/// The address families of a Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[allow(clippy::enum_variant_names, reason = "Kubernetes defines the names")]
pub(crate) enum IpFamilyPolicy {
    SingleStack,
    PreferDualStack,
    RequireDualStack,
}

/// The audit log.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AuditLog {
    /// Users whose requests are not logged. Write CN=alice for a certificate user, or alice for other users.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100), inner(length(min = 1, max = 500), pattern("^[^;]+$")))]
    pub(crate) excluded_users: Vec<String>,
}

/// Storage of a node.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.volumes == oldSelf.volumes").message("volumes is immutable"),
    validation = Rule::new("self.ephemeral == oldSelf.ephemeral").message("ephemeral is immutable")
)]
pub(crate) struct Storage {
    /// Size of each volume, such as 100Gi. It can be raised while the brokers run if the storage class allows expansion. It
    /// can be lowered only while status.undersizedVolumes is set.
    #[schemars(length(min = 1, max = 32))]
    #[x_kube(validation = Rule::new("isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))")
        .message("storage.size must be a positive quantity such as 100Gi"))]
    pub(crate) size: String,
    /// Lets the brokers' volumes grow by themselves up to this size, before they fill up. The storage class must allow expansion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32))]
    pub(crate) max_size: Option<String>,
    /// The provider's pause between two expansions of a volume. Each automatic expansion is sized to last that long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 604_800))]
    pub(crate) expansion_pause_seconds: Option<i32>,
    /// Number of volumes per node. Partitions are spread across them. Immutable.
    #[serde(default = "one")]
    #[schemars(range(min = 1, max = 16))]
    pub(crate) volumes: i32,
    /// Whether the volumes and their records are deleted with the pod. Meant for tests. Immutable.
    #[serde(default)]
    pub(crate) ephemeral: bool,
    /// Storage class. Defaults to the Kubernetes default. After a change, the nodes get new volumes one at a time and replicate
    /// their data from each other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub(crate) storage_class_name: Option<String>,
    /// Annotations for the PVCs, such as for backup tools. Removing one here does not remove it from the PVCs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) annotations: BTreeMap<String, String>,
}

/// Dedicated controller pods.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Controllers {
    /// Number of controllers. Must be odd. The quorum survives the failure of a minority.
    #[serde(default = "three")]
    #[schemars(range(min = 1, max = 9))]
    #[x_kube(validation = Rule::new("self % 2 == 1").message("controllers.replicas must be odd: an even number survives no more failures"))]
    pub(crate) replicas: i32,
    /// Storage of each controller.
    #[schemars(schema_with = "storage_without_growth")]
    pub(crate) storage: Storage,
    /// CPU and memory of each controller. The default requests are 50m and 128Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "bare::<ResourceRequirements>")]
    pub(crate) resources: Option<ResourceRequirements>,
}

fn storage_without_growth(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
    let mut schema = generator.subschema_for::<Storage>();
    if let Some(fields) = schema.get_mut("properties").and_then(|it| it.as_object_mut()) {
        fields.retain(|name, _| !["maxSize", "expansionPauseSeconds"].contains(&name.as_str()));
    }
    schema
}

fn one() -> i32 {
    1
}

fn three() -> i32 {
    3
}

/// Pattern for the names of new topics.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicNames {
    /// A regular expression that the whole name must match, such as [a-z]+[.](event|state)[.]v[0-9]+.
    #[schemars(length(min = 1, max = 1000))]
    pub(crate) pattern: String,
    /// Description for error messages, such as <domain>.<event or state>.v<version>.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 500))]
    pub(crate) description: Option<String>,
}

/// Settings of the pods' NetworkPolicy.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NetworkAccess {
    /// Defaults to true. If false, the operator writes no NetworkPolicy, so that only your own policies apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) create: Option<bool>,
    /// Whether only the cluster's pods and the operator may reach the internal listeners. If false, all traffic is allowed.
    #[serde(default = "yes")]
    pub(crate) enabled: bool,
    /// Ports to open in addition to the listeners. A service mesh needs its port: 15008 for Istio's ambient mode, 4143 for
    /// Linkerd.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(range(min = 1, max = 65535)))]
    pub(crate) ports: Vec<i32>,
    /// The sources that may read the metrics, in the format of a NetworkPolicy. Empty means all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "bare::<Vec<NetworkPolicyPeer>>")]
    pub(crate) metrics_peers: Vec<NetworkPolicyPeer>,
}

impl Default for NetworkAccess {
    fn default() -> Self {
        Self { create: None, enabled: true, ports: Vec::new(), metrics_peers: Vec::new() }
    }
}

impl NetworkAccess {
    pub(crate) fn is_created(&self) -> bool {
        self.create != Some(false)
    }

    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

fn yes() -> bool {
    true
}

impl KafkaClusterSpec {
    pub(crate) fn has_disruption_budget(&self) -> bool {
        self.pod_disruption_budget != Some(false)
    }

    /// Returns 0 until the operator has filled in a missing number.
    pub(crate) fn brokers(&self) -> i32 {
        self.brokers.unwrap_or(0)
    }
}

/// Additions to the broker pods.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PodTemplate {
    /// Additional pod labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) labels: BTreeMap<String, String>,
    /// Additional pod annotations.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) annotations: BTreeMap<String, String>,
    /// Node affinity, pod affinity and pod anti-affinity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "bare::<Affinity>")]
    pub(crate) affinity: Option<Affinity>,
    /// Labels of the nodes that may run the pods.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) node_selector: BTreeMap<String, String>,
    /// Taints that the pods tolerate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "bare::<Vec<Toleration>>")]
    pub(crate) tolerations: Vec<Toleration>,
    /// How the pods spread over nodes and zones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "bare::<Vec<TopologySpreadConstraint>>")]
    pub(crate) topology_spread_constraints: Vec<TopologySpreadConstraint>,
    /// Name of the pods' PriorityClass.
    #[schemars(length(min = 1, max = 253))]
    pub(crate) priority_class_name: Option<String>,
    /// Time allowed for a broker's clean shutdown. Defaults to 60 seconds.
    #[schemars(range(min = 5, max = 86400))]
    pub(crate) termination_grace_period_seconds: Option<i64>,
    /// Additional environment variables of the brokers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "bare::<Vec<EnvVar>>")]
    pub(crate) env: Vec<EnvVar>,
    /// Additional volumes, in the format of a pod spec.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "objects")]
    pub(crate) volumes: Vec<serde_json::Value>,
    /// Additional volume mounts of the brokers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "bare::<Vec<VolumeMount>>")]
    pub(crate) volume_mounts: Vec<VolumeMount>,
    /// Security context of the pods. Replaces the default (user and group 10001, RuntimeDefault).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "bare::<PodSecurityContext>")]
    pub(crate) security_context: Option<PodSecurityContext>,
}

impl PodTemplate {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Whether a plan starts automatically or needs approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) enum Approval {
    #[default]
    Automatic,
    Manual,
}
