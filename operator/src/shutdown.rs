//! Removes the finalizers of all resources when the operator stops and no other operator will take over. Otherwise, deleting a
//! namespace later would hang forever.

use std::time::Duration;

use k8s_openapi::api::apps::v1::Deployment;
use kube::api::{ApiResource, DynamicObject, ListParams, Patch, PatchParams};
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::json;

use crate::cli::{RunOptions, Scope};
use crate::crd::{KafkaMirror, KafkaTopic, KafkaUser};
use crate::finalizer::Finalized;
use crate::operator::run_all;
use crate::report::error_message;

/// Time limit for removing the finalizers. Must be shorter than the termination grace period in the Helm chart.
const TIMEOUT: Duration = Duration::from_secs(100);
/// A resource that changes between the list and the patch needs another attempt.
const ATTEMPTS_MAX: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(500);
const PAGE_ITEMS_MAX: u32 = 200;
pub(crate) const FORBIDDEN: u16 = 403;
pub(crate) const NOT_FOUND: u16 = 404;

/// Lists the resources of one kind in the watched namespaces. They are untyped, so that one invalid resource cannot fail a list.
pub(crate) struct Pages {
    remaining: Vec<(Api<DynamicObject>, ListParams)>,
    /// True if a list was skipped for lack of permission.
    pub(crate) was_forbidden: bool,
}

impl Pages {
    pub(crate) fn new<K: Resource<DynamicType = ()>>(client: &Client, scope: &Scope) -> Self {
        let resource = ApiResource::erase::<K>(&());
        let mut apis: Vec<Api<DynamicObject>> =
            scope.namespaces().iter().map(|it| Api::namespaced_with(client.clone(), it, &resource)).collect();
        if apis.is_empty() {
            apis.push(Api::all_with(client.clone(), &resource));
        }
        let params = ListParams::default().limit(PAGE_ITEMS_MAX);
        Self { remaining: apis.into_iter().map(|api| (api, params.clone())).collect(), was_forbidden: false }
    }

    /// Returns the next page. It is empty for a forbidden namespace or a missing CRD. After an error, the next namespace follows.
    pub(crate) async fn next_page(&mut self) -> Option<kube::Result<Vec<DynamicObject>>> {
        let (api, mut params) = self.remaining.pop()?;
        let listed = api.list(&params).await;
        Some(match listed {
            Ok(page) => {
                params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
                if params.continue_token.is_some() {
                    self.remaining.push((api, params));
                }
                Ok(page.items)
            }
            Err(kube::Error::Api(status)) if [FORBIDDEN, NOT_FOUND].contains(&status.code) => {
                self.was_forbidden |= status.code == FORBIDDEN;
                tracing::warn!(error = status.message, "skipping resources that cannot be listed");
                Ok(Vec::new())
            }
            Err(error) => Err(error),
        })
    }
}

/// Removes the finalizers if the operator's Deployment is deleted or scaled to zero.
pub(crate) async fn release_finalizers(client: &Client, options: &RunOptions) {
    let Some(deployment) = &options.deployment else { return };
    let api: Api<Deployment> = Api::namespaced(client.clone(), &options.namespace);
    if !is_deleted_or_scaled_to_zero(api.get(deployment).await) {
        return;
    }
    if tokio::time::timeout(TIMEOUT, remove_all_finalizers(client, &options.scope)).await != Ok(true) {
        tracing::warn!("some finalizers remain; deleting those resources needs a running operator");
    }
}

/// Removes the finalizers of all topics, users and mirrors. Returns false if some remain.
pub(crate) async fn remove_all_finalizers(client: &Client, scope: &Scope) -> bool {
    for _ in 0..ATTEMPTS_MAX {
        let users = remove_finalizers::<KafkaUser>(client, scope).await;
        let topics = remove_finalizers::<KafkaTopic>(client, scope).await;
        let mirrors = remove_finalizers::<KafkaMirror>(client, scope).await;
        if users && topics && mirrors {
            tracing::info!("removed finalizers because no operator will take over");
            return true;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    false
}

fn is_deleted_or_scaled_to_zero(deployment: Result<Deployment, kube::Error>) -> bool {
    match deployment {
        Ok(deployment) => {
            let replicas = deployment.spec.as_ref().and_then(|spec| spec.replicas);
            deployment.metadata.deletion_timestamp.is_some() || replicas == Some(0)
        }
        Err(kube::Error::Api(status)) => status.code == NOT_FOUND,
        Err(_) => false,
    }
}

/// Removes the finalizer from all resources of kind `K`. Returns false if a request failed.
async fn remove_finalizers<K: Finalized>(client: &Client, scope: &Scope) -> bool {
    let mut pages = Pages::new::<K>(client, scope);
    let mut is_complete = true;
    while let Some(page) = pages.next_page().await {
        let result = match page {
            Ok(page) => run_all(page.into_iter().map(|it| remove_finalizer::<K>(client, it)).collect()).await,
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            tracing::warn!(kind = %K::kind(&()), error = error_message(&error), "cannot remove finalizers");
            is_complete = false;
        }
    }
    is_complete
}

pub(crate) async fn remove_finalizer<K: Finalized>(
    client: &Client,
    resource: DynamicObject,
) -> kube::Result<()> {
    let others: Vec<_> = resource.finalizers().iter().filter(|name| *name != K::FINALIZER).collect();
    if others.len() == resource.finalizers().len() {
        return Ok(());
    }
    let version = resource.resource_version();
    let patch =
        json!({"metadata": {"uid": resource.uid(), "resourceVersion": version, "finalizers": others}});
    let api: Api<K> = Api::namespaced(client.clone(), &resource.namespace().unwrap_or_default());
    api.patch_metadata(&resource.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarting_operator_keeps_the_finalizers() {
        let deployment = |replicas: i32| {
            let template = json!({"spec": {"containers": []}});
            let spec = json!({"replicas": replicas, "selector": {}, "template": template});
            Ok(serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap())
        };
        assert!(!is_deleted_or_scaled_to_zero(deployment(1)));
        assert!(is_deleted_or_scaled_to_zero(deployment(0)));
    }
}
