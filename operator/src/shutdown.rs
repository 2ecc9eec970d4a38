//! Removes the finalizers of topics and users when the operator stops and no other operator will take over. Otherwise, deleting a
//! namespace later would hang forever.

use std::time::Duration;

use futures::{StreamExt, stream};
use k8s_openapi::api::apps::v1::Deployment;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use crate::cli::RunOptions;
use crate::crd::{KafkaTopic, KafkaUser};
use crate::finalizer::{self, Finalized};
use crate::report::error_message;

/// Time limit for removing the finalizers. Must be shorter than the termination grace period in the Helm chart.
const TIMEOUT: Duration = Duration::from_secs(100);
const CONCURRENT_WRITES_MAX: usize = 16;
const NOT_FOUND: u16 = 404;

/// Removes the finalizers if the operator's Deployment is deleted or scaled to zero.
pub(crate) async fn release_finalizers(client: &Client, options: &RunOptions) {
    let Some(deployment) = &options.deployment else { return };
    let api: Api<Deployment> = Api::namespaced(client.clone(), &options.namespace);
    if !is_deleted_or_scaled_to_zero(api.get(deployment).await) {
        return;
    }
    let mut namespaces = options.scope.namespaces();
    if namespaces.is_empty() {
        namespaces.push(String::new());
    }
    let all = async {
        for namespace in &namespaces {
            remove_finalizers::<KafkaTopic>(client, namespace).await;
            remove_finalizers::<KafkaUser>(client, namespace).await;
        }
    };
    if tokio::time::timeout(TIMEOUT, all).await.is_err() {
        tracing::warn!(
            "timed out removing finalizers; deleting the remaining resources needs a running operator"
        );
    }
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

/// Removes the finalizer from all resources of kind `K` in `namespace`. An empty string means all namespaces.
async fn remove_finalizers<K: Finalized>(client: &Client, namespace: &str) {
    let all: Api<K> = match namespace {
        "" => Api::all(client.clone()),
        namespace => Api::namespaced(client.clone(), namespace),
    };
    let kind = K::kind(&());
    let resources = match all.list(&ListParams::default()).await {
        Ok(resources) => resources.items,
        Err(error) => {
            return tracing::warn!(%kind, error = error_message(&error), "cannot list resources to remove their finalizers");
        }
    };
    let release = |resource: K| async move {
        let others: Vec<_> = resource.finalizers().iter().filter(|name| *name != K::FINALIZER).collect();
        let version = resource.resource_version();
        let patch =
            json!({"metadata": {"uid": resource.uid(), "resourceVersion": version, "finalizers": others}});
        let api: Api<K> = Api::namespaced(client.clone(), &resource.namespace().unwrap_or_default());
        api.patch(&resource.name_any(), &PatchParams::default(), &Patch::Merge(&patch)).await.is_ok()
    };
    let with_finalizer = resources.into_iter().filter(finalizer::is_set);
    let released: Vec<bool> =
        stream::iter(with_finalizer).map(release).buffer_unordered(CONCURRENT_WRITES_MAX).collect().await;
    let count = released.iter().filter(|is_released| **is_released).count();
    tracing::info!(%kind, count, "removed finalizers because no operator will take over");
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
