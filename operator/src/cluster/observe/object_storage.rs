//! Reads the Secret with the bucket's credentials, and the state of the backup that each node serves at `/backup`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client};
use serde::Deserialize;
use serde_json::json;
use uuid::Uuid;

use super::{ObservedCluster, pages};
use crate::cluster::validate::{Spec, is_owned_variable};
use crate::report::error_message;

/// The response of one node.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct BackupReport {
    pub(crate) timeline: Option<String>,
    /// Without a quorum leader, a node with a metadata log can lack the timeline, but it knows the voters.
    pub(crate) knows_voters: bool,
    /// Whether the node has found its timeline in the bucket.
    pub(crate) timeline_open: bool,
    pub(crate) needs_bucket: bool,
    pub(crate) ignores_restore: bool,
    pub(crate) lag_seconds: Option<f64>,
    pub(crate) error: Option<BucketFailure>,
    /// Only the active controller reports the range.
    pub(crate) from: Option<String>,
    pub(crate) until: Option<String>,
    pub(crate) restore: Option<RestoreReport>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct BucketFailure {
    pub(crate) reason: String,
    pub(crate) message: String,
}

#[derive(Debug, Deserialize)]
pub(crate) struct RestoreReport {
    pub(crate) state: RestoreState,
    pub(crate) message: String,
}

/// The stages of a restore, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) enum RestoreState {
    Waiting,
    Importing,
    Done,
}

impl ObservedCluster {
    /// Asks all pods, because none is ready while a restore waits.
    pub(crate) async fn read_backups(&mut self) {
        self.backups = pages::fetch_json(self.pods.iter().collect(), "/backup").await;
    }
}

/// Why a pod must not start with the Secret in `credentialsSecret`.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum CredentialsError {
    #[error("{}", error_message(.0))]
    Unreadable(#[from] Arc<kube::Error>),
    #[error("the key {key} of the Secret {name} is reserved for the operator")]
    ReservedKey { name: String, key: String },
}

/// Returns a hash of the data in `credentialsSecret`.
pub(crate) async fn credentials_hash(
    client: &Client,
    cluster: &Spec,
) -> Result<Option<String>, CredentialsError> {
    let Some(name) = cluster.object_storage.as_ref().and_then(|it| it.credentials_secret.as_ref()) else {
        return Ok(None);
    };
    let api: Api<Secret> = Api::namespaced(client.clone(), &cluster.key.namespace);
    let data = api.get(name).await.map_err(Arc::new)?.data.unwrap_or_default();
    if let Some(key) = data.keys().find(|key| is_owned_variable(key)) {
        return Err(CredentialsError::ReservedKey { name: name.clone(), key: key.clone() });
    }
    // Pods show the hash in an annotation, so the function must be hard to invert.
    let text = json!([cluster.key.to_string(), data]).to_string();
    Ok(Some(Uuid::new_v5(&Uuid::NAMESPACE_OID, text.as_bytes()).to_string()))
}
