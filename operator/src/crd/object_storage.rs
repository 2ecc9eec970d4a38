//! The bucket of a `KafkaCluster`, for tiered storage, backup and restore.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// The bucket of a cluster.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ObjectStorage {
    /// Location of the objects, such as s3://bucket/prefix. Other schemes: gs, az and file. Each cluster needs its own URL.
    #[schemars(length(min = 1, max = 1000))]
    pub(crate) url: String,
    /// The previous url. It confirms that all objects have been copied from there, which allows a stopped cluster a new url.
    #[schemars(length(min = 1, max = 1000))]
    pub(crate) copied_from: Option<String>,
    /// HTTP or HTTPS address of the storage server. Defaults to the cloud provider's.
    #[schemars(length(min = 1, max = 1000))]
    pub(crate) endpoint: Option<String>,
    /// Region of the bucket.
    #[schemars(length(min = 1, max = 100))]
    pub(crate) region: Option<String>,
    /// Source of the credentials: environment (the default) for variables, or instance for the provider's metadata server.
    #[schemars(pattern("^(environment|instance)$"))]
    pub(crate) credentials: Option<String>,
    /// Name of a Secret with environment variables for all nodes, such as AWS_ACCESS_KEY_ID. New data restarts the nodes.
    #[schemars(length(min = 1, max = 253), pattern("^[a-z0-9][-.a-z0-9]*$"))]
    pub(crate) credentials_secret: Option<String>,
    /// Annotations of the ServiceAccount NAME-broker, for workload identity. A change restarts the nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) service_account_annotations: BTreeMap<String, String>,
    /// Settings of the continuous backup.
    pub(crate) backup: Option<Backup>,
    /// The backup that a cluster with empty volumes starts from. Defaults to the newest one at url, if there is one.
    pub(crate) restore: Option<Restore>,
    /// A timeline that the cluster must not continue, for example because its bucket is lost. The cluster begins a new one.
    #[schemars(pattern("^[0-9]{13}-[0-9a-f]{16}$"))]
    pub(crate) abandon_timeline: Option<String>,
}

impl ObjectStorage {
    pub(crate) fn backs_up(&self) -> bool {
        self.backup.as_ref().and_then(|backup| backup.enabled).unwrap_or(true)
    }

    /// Returns true if the cluster can get its data back after it has lost all volumes.
    pub(crate) fn restores(&self) -> bool {
        self.backs_up() && self.restore.as_ref().and_then(|restore| restore.enabled).unwrap_or(true)
    }
}

/// Settings of the continuous backup.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Backup {
    /// Defaults to true. If false, the bucket serves only tiered storage, and the cluster deletes its existing backup.
    pub(crate) enabled: Option<bool>,
    /// Time between two uploads of a broker. Defaults to 500ms. The units are ms, s, m and h.
    #[schemars(length(min = 1, max = 32))]
    pub(crate) interval: Option<String>,
    /// Age of the oldest state that can be restored. Defaults to 24h. The units are ms, s, m and h.
    #[schemars(length(min = 1, max = 32))]
    pub(crate) retention: Option<String>,
}

/// The backup that a cluster with empty volumes starts from.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Restore {
    /// Defaults to true. If false, a new cluster starts empty even if there is a backup.
    pub(crate) enabled: Option<bool>,
    /// The url of a cluster to clone. It is read with the same endpoint and credentials. Remove it after the restore.
    #[schemars(length(min = 1, max = 1000))]
    pub(crate) from: Option<String>,
    /// A timeline that `milena backup list` shows. Defaults to the newest one that can be restored.
    #[schemars(length(min = 1, max = 100))]
    pub(crate) timeline: Option<String>,
    /// The point in time in RFC 3339 format, such as 2026-03-14T08:00:00Z. Defaults to the latest. Remove it after the restore.
    #[schemars(length(min = 1, max = 64))]
    pub(crate) time: Option<String>,
    /// Whether to restore all records of an incomplete backup. Transactions may then be incomplete.
    pub(crate) partial: Option<bool>,
    /// Defaults to true. If false, an automatic restore begins without the stopped voters, and their data cannot join it later.
    pub(crate) require_all_voters: Option<bool>,
}

/// The state of a cluster's bucket.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ObjectStorageStatus {
    /// The timeline that the cluster writes to. Each restore starts a new one.
    pub(crate) timeline: Option<String>,
    /// The earliest time that could be restored at lastUpdateTime.
    pub(crate) restorable_from: Option<String>,
    /// The latest time that could be restored at lastUpdateTime.
    pub(crate) restorable_until: Option<String>,
    /// Time of the last update. While the backup is current, the operator updates these fields every five minutes.
    pub(crate) last_update_time: Option<Time>,
}
