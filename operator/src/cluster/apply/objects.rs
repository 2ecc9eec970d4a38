//! Creates, patches and deletes single objects in a cluster's namespace.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams, PostParams, Preconditions};
use kube::{Api, Client};
use serde_json::Value;

use super::ApplyError;
use crate::cluster::resources::{Kind, Manifest};

const NOT_FOUND: u16 = 404;
const CONFLICT: u16 = 409;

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
