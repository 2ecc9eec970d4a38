//! The status of a KafkaCluster.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::object_storage::ObjectStorageStatus;
use super::schema::bare;
use super::security::CertificateStatus;

/// The observed state of the cluster.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterStatus {
    /// The generation of the spec that this status describes.
    pub(crate) observed_generation: Option<i64>,
    /// Ready, Progressing and Degraded; also Stalled while the spec is rejected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        schema_with = "bare::<Vec<Condition>>",
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"])
    )]
    pub(crate) conditions: Vec<Condition>,
    /// The Kafka cluster id, which is stored on the volumes.
    pub(crate) cluster_id: Option<String>,
    /// The versions of Milena that the nodes run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) versions: Vec<String>,
    /// The name of the cluster's metadata.version, such as 4.4-IV2.
    pub(crate) metadata_version: Option<String>,
    /// The finalized feature levels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) features: BTreeMap<String, i32>,
    /// Addresses by listener.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) listeners: Vec<ListenerStatus>,
    /// The CA certificate and the node certificates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "bare::<Vec<CertificateStatus>>")]
    pub(crate) certificates: Vec<CertificateStatus>,
    /// The timeline in the bucket, and the times that can be restored.
    pub(crate) object_storage: Option<ObjectStorageStatus>,
    /// Label selector of the broker pods, for autoscalers.
    pub(crate) label_selector: Option<String>,
    /// The operator's pending changes.
    pub(crate) plan: Option<Plan>,
    /// The next 100 topics to be deleted. Their KafkaTopics are gone; a new one cancels the deletion.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) topic_deletions: Vec<TopicDeletion>,
    /// The running and planned moves of partitions. Absent if there are none.
    pub(crate) moves: Option<Moves>,
    /// Progress of a scale-down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "bare::<Option<Leaving>>")]
    pub(crate) leaving: Option<Leaving>,
    /// Number of volumes that are missing, unbound or smaller than the size in the spec. Absent if there are none.
    pub(crate) undersized_volumes: Option<i32>,
    /// The size to which the brokers' volumes have grown by themselves.
    pub(crate) grown_size: Option<String>,
    /// Number of existing brokers.
    #[serde(default)]
    pub(crate) brokers: i32,
    /// Number of ready brokers.
    #[serde(default)]
    pub(crate) ready_brokers: i32,
}

/// The operator's pending changes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Plan {
    /// The id to put in the approval annotation.
    pub(crate) id: String,
    /// The steps, in order.
    pub(crate) steps: Vec<String>,
}

/// A scheduled deletion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct TopicDeletion {
    /// Name of the topic in Kafka.
    pub(crate) topic: String,
    /// When the topic and its records will be deleted.
    pub(crate) time: Time,
}

/// Progress of the active controller's moves.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Moves {
    /// Number of partitions that have yet to move.
    pub(crate) partitions: i64,
    /// Bytes that have yet to be copied.
    pub(crate) bytes_left: i64,
    /// The most bytes that were left since the moves began.
    pub(crate) bytes_total: i64,
    /// Estimated time for the copies.
    pub(crate) seconds_left: i64,
}

/// Progress of a scale-down.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Leaving {
    /// Lowest id of the brokers being removed.
    pub(crate) from: i32,
    /// Number of partitions that still have replicas on those brokers.
    pub(crate) partitions: i64,
    /// Bytes that have yet to be copied.
    pub(crate) bytes: i64,
    /// Estimated time until all replicas have moved, based on the rate so far.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seconds_left: Option<i64>,
    /// When the scale-down started.
    pub(crate) since: Time,
    /// Bytes to move when the scale-down started.
    pub(crate) bytes_at_first: i64,
}

/// The addresses of a listener.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ListenerStatus {
    /// Name of the listener.
    pub(crate) name: String,
    /// Value for a client's `bootstrap.servers`.
    pub(crate) bootstrap_servers: String,
    /// External address of each broker, ordered by broker id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) addresses: Vec<String>,
}
