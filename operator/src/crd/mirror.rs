//! `KafkaMirror`: a copy of the topics of another Kafka cluster.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::schema::bare;
use super::topic::{ClusterRef, INTEGER_MAX};

/// Copies topics from another Kafka cluster and keeps their offsets.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "kafka.milena.dev",
    version = "v1alpha1",
    kind = "KafkaMirror",
    namespaced,
    status = "MirrorStatus",
    derive = "PartialEq",
    doc = "Copies topics from another Kafka cluster and keeps their offsets.",
    shortname = "km",
    category = "milena",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.clusterRef.name"),
    printcolumn(name = "Source", type_ = "string", json_path = ".spec.source.bootstrapServers", priority = 1),
    printcolumn(name = "State", type_ = "string", json_path = ".status.state"),
    printcolumn(name = "Topics", type_ = "integer", json_path = ".status.topics"),
    printcolumn(name = "Lag", type_ = "integer", json_path = ".status.lag", description = "Offsets that are not copied yet"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].reason", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("self.metadata.name.matches('^[a-z0-9-]{1,63}$')")
        .message("a mirror's name has at most 63 characters and no dots"),
    validation = Rule::new("self.spec.state == oldSelf.spec.state || oldSelf.spec.state == 'Following' || oldSelf.spec.state == 'Promoted' && oldSelf.?status.?state.orValue('') != 'Promoted'")
        .message("state cannot change after a failover or a complete promotion")
        .field_path(".spec")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.clusterRef == oldSelf.clusterRef").message("clusterRef is immutable")
)]
pub(crate) struct KafkaMirrorSpec {
    /// The cluster that receives the copy. It must be in the namespace of this resource. Immutable.
    pub(crate) cluster_ref: ClusterRef,
    /// The cluster to copy from.
    pub(crate) source: MirrorSource,
    /// A Java regular expression that matches the whole name of each topic to copy. Internal topics are never copied.
    #[serde(default = "all")]
    #[schemars(length(min = 1, max = 8000))]
    pub(crate) topics: String,
    /// A Java regular expression that matches the whole id of each group whose offsets are copied.
    #[serde(default = "all")]
    #[schemars(length(max = 8000))]
    pub(crate) groups: String,
    /// Whether the source's ACLs are copied. The source's administrators can then grant permissions in this cluster.
    #[serde(default)]
    pub(crate) acls: bool,
    /// Whether the copies keep the records that the source deletes. Retention keys are then copied only to new topics.
    /// Removing the field changes nothing. A change to false deletes those records.
    pub(crate) own_retention: Option<bool>,
    /// Bytes per second that each broker may fetch from the source, such as 50Mi. Unlimited if unset.
    #[schemars(length(min = 1, max = 32))]
    #[x_kube(validation = Rule::new("isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))")
        .message("rate must be a positive quantity such as 50Mi"))]
    pub(crate) rate: Option<String>,
    /// Following keeps the topics read-only. Promoted makes each topic writable once its source is idle and completely copied.
    /// FailedOver makes all topics writable without the records that cannot be copied. A writable topic never follows again.
    #[serde(default)]
    pub(crate) state: MirrorTarget,
    /// Whether a promotion, failover or deletion continues although the clusters differ, as with a skipped topic or a lag.
    pub(crate) accept_differences: Option<bool>,
}

/// The address and the credentials of a source cluster.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MirrorSource {
    /// Addresses as host:port, separated by commas.
    #[schemars(length(min = 1, max = 8000))]
    pub(crate) bootstrap_servers: String,
    /// A Secret with the credentials: sasl.jaas.config, username and password, user.crt and user.key, or client.properties. Its
    /// ca.crt verifies the source. With a Secret, the brokers use TLS unless its key security.protocol says otherwise.
    #[schemars(length(min = 1, max = 253))]
    pub(crate) secret_name: Option<String>,
    /// A Secret whose ca.crt verifies the source, in place of the one in secretName. Strimzi names it CLUSTER-cluster-ca-cert.
    #[schemars(length(min = 1, max = 253))]
    pub(crate) ca_secret_name: Option<String>,
}

impl MirrorSource {
    pub(crate) fn secret_names(&self) -> impl Iterator<Item = &String> {
        self.secret_name.iter().chain(&self.ca_secret_name)
    }
}

/// The desired state of a mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) enum MirrorTarget {
    #[default]
    Following,
    Promoted,
    FailedOver,
}

/// The state that a mirror has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) enum MirrorState {
    #[default]
    Starting,
    Following,
    Promoting,
    Promoted,
    FailingOver,
    FailedOver,
}

impl MirrorState {
    /// Returns true if all topics are writable.
    pub(crate) fn is_final(self) -> bool {
        matches!(self, Self::Promoted | Self::FailedOver)
    }
}

/// The observed state of the mirror.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MirrorStatus {
    /// The generation of the spec that this status describes.
    #[schemars(range(min = 0, max = INTEGER_MAX))]
    pub(crate) observed_generation: Option<i64>,
    /// Ready, Progressing, Degraded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        schema_with = "bare::<Vec<Condition>>",
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"])
    )]
    pub(crate) conditions: Vec<Condition>,
    /// The state that the mirror has reached.
    #[serde(default)]
    pub(crate) state: MirrorState,
    /// Number of topics that the mirror has created.
    #[serde(default)]
    pub(crate) topics: i32,
    /// Number of those topics that are writable.
    #[serde(default)]
    pub(crate) promoted_topics: i32,
    /// Offsets that are not copied yet, summed over all partitions. Absent if unknown, or if no topic follows.
    #[schemars(range(min = 0, max = INTEGER_MAX))]
    pub(crate) lag: Option<i64>,
    /// The first warnings about skipped topics, groups and keys. They are kept after a promotion or failover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
    /// The first partitions whose source has more records than the promoted copy. They are kept after the source is shut down.
    pub(crate) records_not_copied: Option<String>,
    /// Identifies the spec and the versions of the Secrets that were last applied.
    pub(crate) settings_version: Option<String>,
    /// When the progress in this status last changed.
    pub(crate) last_update_time: Option<Time>,
}

fn all() -> String {
    ".*".to_owned()
}
