//! `KafkaTopic`: a topic of a cluster.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::cluster_status::Plan;
use super::schema::{ConfigValue, bare};
use crate::names::ClusterKey;

/// The upper bound of 64-bit fields. The API server stores bounds as floating-point numbers, which are exact up to this value.
pub(crate) const INTEGER_MAX: i64 = (1 << 53) - 1;

/// A topic of a Kafka cluster.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "kafka.milena.dev",
    version = "v1alpha1",
    kind = "KafkaTopic",
    namespaced,
    status = "TopicStatus",
    derive = "PartialEq",
    doc = "A topic of a Kafka cluster.",
    shortname = "kt",
    shortname = "topic",
    category = "milena",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.clusterRef.name"),
    printcolumn(name = "Topic", type_ = "string", json_path = ".status.topicName", description = "Name of the topic in Kafka"),
    printcolumn(name = "Partitions", type_ = "integer", json_path = ".spec.partitions", description = "Desired number of partitions"),
    printcolumn(name = "Actual", type_ = "integer", json_path = ".status.partitions", description = "Partitions that the topic has"),
    printcolumn(name = "Replication", type_ = "integer", json_path = ".status.replicationFactor", description = "Replicas that each partition has"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].reason", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("(has(self.spec.topicName) ? self.spec.topicName : self.metadata.name).matches('^[a-zA-Z0-9._-]{1,249}$') && !((has(self.spec.topicName) ? self.spec.topicName : self.metadata.name) in ['.', '..'])")
        .message("a topic's name (spec.topicName, else the resource's name) has 1 to 249 letters, digits, '.', '_' and '-', and is neither '.' nor '..'"),
    validation = Rule::new("!((has(self.spec.topicName) ? self.spec.topicName : self.metadata.name) in ['__consumer_offsets', '__transaction_state', '__cluster_metadata', '__share_group_state'])")
        .message("__consumer_offsets, __transaction_state, __cluster_metadata and __share_group_state are Kafka's internal topics"),
    validation = Rule::new("(has(self.spec.topicName) ? self.spec.topicName : self.metadata.name) == (has(oldSelf.spec.topicName) ? oldSelf.spec.topicName : oldSelf.metadata.name)")
        .message("topicName is immutable"),
    // A count that Kafka has rejected, or that waits, can be reverted.
    validation = Rule::new("self.spec.partitions >= oldSelf.spec.partitions || oldSelf.?status.?conditions[?0].?reason.orValue('') in ['RefusedByKafka', 'WaitingForGroups', 'ApprovalPending'] && self.spec.partitions >= oldSelf.status.?partitions.orValue(0)")
        .message(::kube::core::Message::Expression(
            "'partitions can grow but never shrink: the topic has %d, the change asks for %d'.format([oldSelf.spec.partitions, self.spec.partitions])".into()
        ))
        .field_path(".spec")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.clusterRef == oldSelf.clusterRef").message("clusterRef is immutable")
)]
pub(crate) struct KafkaTopicSpec {
    /// The cluster that the topic belongs to. Immutable.
    pub(crate) cluster_ref: ClusterRef,
    /// Name of the topic in Kafka. Defaults to the resource's name. Immutable.
    #[schemars(length(min = 1, max = 249))]
    pub(crate) topic_name: Option<String>,
    /// Number of partitions. It can be raised but not lowered. With a multiple of the current number, consumer groups read each key
    /// in order. Any other number waits until they have caught up.
    #[schemars(range(min = 1, max = 100_000))]
    pub(crate) partitions: i32,
    /// Number of replicas per partition. If unset, the topic gains replicas with the cluster, up to 3, and never loses any.
    /// Changing it reassigns replicas.
    #[schemars(range(min = 1, max = 1000))]
    pub(crate) replication_factor: Option<i32>,
    /// Kafka topic configuration. Keys that are not listed keep their current value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 256))]
    pub(crate) config: BTreeMap<String, ConfigValue>,
    /// Whether the topic and its records are deleted or retained when this resource is deleted.
    #[serde(default)]
    pub(crate) deletion_policy: DeletionPolicy,
    /// Seconds for which a topic with records keeps working after this resource is deleted. A KafkaTopic that names it in this
    /// time cancels the deletion. Defaults to 86400, one day. 0 deletes the topic at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<i32>", range(min = 0, max = 2_147_483_647))]
    pub(crate) deletion_delay_seconds: Option<u32>,
}

/// A cluster in the same namespace, or in another namespace if that cluster allows it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterRef {
    /// Name of the KafkaCluster.
    #[schemars(length(min = 1, max = 253))]
    pub(crate) name: String,
    /// Namespace of the KafkaCluster. Defaults to this resource's namespace. A cluster in another namespace must list this one as
    /// allowed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub(crate) namespace: Option<String>,
}

impl ClusterRef {
    /// Returns the key of the referenced cluster for a resource in `namespace`.
    pub(super) fn key(&self, namespace: Option<String>) -> ClusterKey {
        ClusterKey::new(self.namespace.clone().or(namespace).unwrap_or_default(), self.name.clone())
    }
}

/// Whether a topic is deleted or retained when its resource is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) enum DeletionPolicy {
    #[default]
    Delete,
    Retain,
}

/// The observed state of the topic.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicStatus {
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
    /// Name of the topic in Kafka.
    pub(crate) topic_name: Option<String>,
    /// The Kafka id of the topic that last matched this resource. With deletionPolicy Delete, that topic is deleted with the
    /// resource.
    pub(crate) topic_id: Option<String>,
    /// Partitions that the topic has.
    #[schemars(range(min = 0, max = 2_147_483_647))]
    pub(crate) partitions: Option<i32>,
    /// Replicas that each partition has.
    #[schemars(range(min = 0, max = 2_147_483_647))]
    pub(crate) replication_factor: Option<i32>,
    /// Partitions whose replicas are moving.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[schemars(range(min = 0, max = 2_147_483_647))]
    pub(crate) partitions_moving: i32,
    /// The config keys that this resource has set. They are reset when they are removed from the spec.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) config_keys: Vec<String>,
    /// The groups that read the topic: the 20 with the most members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) groups: Vec<TopicGroup>,
    /// Changes that delete records or replicas, or change the order of keys. The spec waits until the annotation kafka.milena.dev/approved-plan has this id.
    pub(crate) plan: Option<Plan>,
}

/// A group that reads a topic.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicGroup {
    /// The group id.
    pub(crate) name: String,
    /// The last known assignor of the group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) assignor: Option<String>,
    /// Members of the group.
    #[schemars(range(min = 0, max = 2_147_483_647))]
    pub(crate) members: i32,
    /// Members that have no partition.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[schemars(range(min = 0, max = 2_147_483_647))]
    pub(crate) idle_members: i32,
    /// New partitions that the group gets when it has read the older records of their keys.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[schemars(range(min = 0, max = 2_147_483_647))]
    pub(crate) withheld_partitions: i32,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero(number: &i32) -> bool {
    *number == 0
}
