//! Creates, patches and deletes single objects in a cluster's namespace, and checks their owners.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams, PostParams, Preconditions};
use kube::{Api, Client};
use serde_json::Value;
use thiserror::Error;

use super::objects::{CLUSTER_KIND, Kind, Manifest};
use super::observe::object_storage::CredentialsError;
use crate::ca::CaError;
use crate::names::ClusterKey;
use crate::operator::is_namespace_terminating;
use crate::report::error_message;

const FORBIDDEN: u16 = 403;
const NOT_FOUND: u16 = 404;
const CONFLICT: u16 = 409;

/// Why an object could not be applied. Its [`reason`](Self::reason) appears in conditions, Events and metrics.
#[derive(Debug, Error)]
pub(crate) enum ApplyError {
    #[error("{kind:?} {name} already exists and is not owned by this cluster: it belongs to {owner}")]
    ObjectConflict { kind: Kind, name: String, owner: String },
    #[error("{kind:?} {name} belongs to an earlier cluster with the same name and is about to be deleted")]
    EarlierCluster { kind: Kind, name: String },
    #[error("the Secret {name} cannot be used: {source}. If you delete it, the operator creates a new CA")]
    AuthorityUnusable { name: String, source: CaError },
    #[error("objectStorage: credentialsSecret: {0}")]
    CredentialsUnusable(CredentialsError),
    #[error("cannot apply {kind:?} {name}: {}", error_message(source))]
    ApplyFailed { kind: Kind, name: String, source: Box<kube::Error> },
    #[error("cannot delete {kind:?} {name}: {}", error_message(source))]
    DeleteFailed { kind: Kind, name: String, source: Box<kube::Error> },
    #[error("{kind:?} {name} remains until its finalizers are removed")]
    DeletePending { kind: Kind, name: String },
}

impl ApplyError {
    pub(crate) fn failed(kind: Kind, name: &str, source: kube::Error) -> Self {
        Self::ApplyFailed { kind, name: name.to_owned(), source: Box::new(source) }
    }

    /// Returns true if the apply failed because the namespace, and with it the cluster, is being deleted.
    pub(crate) fn is_namespace_terminating(&self) -> bool {
        matches!(self, Self::ApplyFailed { source, .. } if is_namespace_terminating(source))
    }

    pub(crate) fn is_forbidden(&self) -> bool {
        matches!(self, Self::ApplyFailed { source, .. } if matches!(&**source, kube::Error::Api(it) if it.code == FORBIDDEN))
    }

    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::ObjectConflict { .. } => "ObjectConflict",
            Self::EarlierCluster { .. } => "EarlierCluster",
            Self::AuthorityUnusable { .. } => "AuthorityUnusable",
            Self::CredentialsUnusable(_) => "CredentialsUnusable",
            Self::ApplyFailed { .. } => "ApplyFailed",
            Self::DeleteFailed { .. } | Self::DeletePending { .. } => "DeleteFailed",
        }
    }
}

/// The objects of one namespace.
#[derive(Clone, Copy)]
pub(crate) struct Objects<'a> {
    pub(crate) client: &'a Client,
    pub(crate) namespace: &'a str,
}

impl Objects<'_> {
    fn api(self, kind: Kind) -> Api<DynamicObject> {
        Api::namespaced_with(self.client.clone(), self.namespace, &kind.resource())
    }

    /// Asks the API server whether an object exists.
    pub(crate) async fn exists(self, kind: Kind, name: &str) -> Result<bool, ApplyError> {
        let found = self.api(kind).get_metadata_opt(name).await;
        found.map(|it| it.is_some()).map_err(|source| ApplyError::failed(kind, name, source))
    }

    /// Creates an object unless it exists.
    pub(crate) async fn create(self, manifest: &Manifest) -> Result<(), ApplyError> {
        let Manifest { kind, name, body } = manifest;
        let object = serde_json::from_value(body.clone()).expect("a manifest has valid metadata");
        match self.api(*kind).create(&PostParams::default(), &object).await {
            Ok(_) => tracing::info!(?kind, name, "created"),
            Err(kube::Error::Api(status)) if status.code == CONFLICT => {}
            Err(source) => return Err(ApplyError::failed(*kind, name, source)),
        }
        Ok(())
    }

    /// Applies a merge patch, unless the object is gone.
    pub(crate) async fn merge(self, kind: Kind, name: &str, patch: &Value) -> Result<(), ApplyError> {
        match self.api(kind).patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Ok(_) => tracing::info!(?kind, name, %patch, "patched"),
            Err(kube::Error::Api(status)) if status.code == NOT_FOUND => {}
            Err(source) => return Err(ApplyError::failed(kind, name, source)),
        }
        Ok(())
    }

    /// Deletes the observed object, but not a newer one with the same name.
    pub(crate) async fn delete(self, kind: Kind, object: &ObjectMeta) -> Result<(), ApplyError> {
        let (Some(name), None) = (&object.name, &object.deletion_timestamp) else { return Ok(()) };
        let same = Preconditions { uid: object.uid.clone(), resource_version: None };
        self.delete_with(kind, name, &DeleteParams::default().preconditions(same)).await.map(drop)
    }

    /// Returns false if the object is gone or does not meet the preconditions.
    pub(crate) async fn delete_with(
        self,
        kind: Kind,
        name: &str,
        params: &DeleteParams,
    ) -> Result<bool, ApplyError> {
        match self.api(kind).delete(name, params).await {
            Ok(_) => tracing::info!(?kind, name, "deleted"),
            Err(kube::Error::Api(status)) if [NOT_FOUND, CONFLICT].contains(&status.code) => {
                return Ok(false);
            }
            Err(source) => {
                return Err(ApplyError::DeleteFailed {
                    kind,
                    name: name.to_owned(),
                    source: Box::new(source),
                });
            }
        }
        Ok(true)
    }
}

/// Checks that a Secret is owned by this cluster.
pub(crate) fn check_secret(
    key: &ClusterKey,
    uid: &str,
    name: &str,
    owners: &[OwnerReference],
) -> Result<(), ApplyError> {
    check_owners(Kind::Secret, name, &key.name, uid, owners, false)
}

/// Checks that the object's controlling owner reference names this cluster. If `may_adopt` is true, an object without an owner is
/// accepted too.
pub(crate) fn check_owners(
    kind: Kind,
    name: &str,
    cluster: &str,
    uid: &str,
    owners: &[OwnerReference],
    may_adopt: bool,
) -> Result<(), ApplyError> {
    let name = name.to_owned();
    match owners.iter().find(|owner| owner.controller == Some(true)) {
        Some(owner) if owner.uid == uid => Ok(()),
        Some(owner) if owner.kind == CLUSTER_KIND && owner.name == cluster => {
            Err(ApplyError::EarlierCluster { kind, name })
        }
        Some(owner) => {
            Err(ApplyError::ObjectConflict { kind, name, owner: format!("{} {}", owner.kind, owner.name) })
        }
        None if may_adopt => Ok(()),
        None => Err(ApplyError::ObjectConflict { kind, name, owner: "another owner".to_owned() }),
    }
}
