//! Finalizers for resources whose state in Kafka must be deleted with them.
//!
//! The finalizer is added before anything is written to Kafka, and removed after that state is deleted. The finalizer is also
//! removed if the resource's cluster is gone or is being deleted. Otherwise it could block the deletion of a namespace.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use kube::api::{Patch, PatchParams};
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;
use thiserror::Error;

use crate::crd::{KafkaMirror, KafkaTopic, KafkaUser};
use crate::operator::Operator;
use crate::report::error_message;

const NOT_FOUND: u16 = 404;
const CONFLICT: u16 = 409;

/// A resource that has state in Kafka and therefore needs a finalizer.
pub(crate) trait Finalized:
    Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned
{
    const FINALIZER: &'static str;
}

impl Finalized for KafkaTopic {
    const FINALIZER: &'static str = "kafka.milena.dev/topic";
}

impl Finalized for KafkaUser {
    const FINALIZER: &'static str = "kafka.milena.dev/user";
}

impl Finalized for KafkaMirror {
    const FINALIZER: &'static str = "kafka.milena.dev/mirror";
}

/// An error while updating the finalizers of a resource.
#[derive(Debug, Error)]
#[error("cannot change the finalizers of {name}: {}", error_message(source))]
pub(crate) struct FinalizerError {
    name: String,
    source: Box<kube::Error>,
}

pub(crate) fn is_set<K: Finalized>(resource: &K) -> bool {
    resource.finalizers().iter().any(|finalizer| finalizer == K::FINALIZER)
}

/// Adds the finalizer if `desired` is true, and removes it otherwise. Returns false if the cached resource is stale; the newer
/// version then triggers another reconcile.
pub(crate) async fn set<K: Finalized>(
    operator: &Operator,
    resource: &K,
    desired: bool,
) -> Result<bool, FinalizerError> {
    if is_set(resource) == desired {
        return Ok(true);
    }
    let mut finalizers: Vec<_> =
        resource.finalizers().iter().filter(|name| *name != K::FINALIZER).cloned().collect();
    if desired {
        finalizers.push(K::FINALIZER.to_owned());
    }
    let name = resource.name_any();
    // With the resource version, the API server rejects the patch if the finalizers were changed concurrently.
    let version = resource.resource_version();
    let patch =
        json!({"metadata": {"resourceVersion": version, "uid": resource.uid(), "finalizers": finalizers}});
    let api: Api<K> = Api::namespaced(operator.client.clone(), &resource.namespace().unwrap_or_default());
    match api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if [NOT_FOUND, CONFLICT].contains(&status.code) => Ok(false),
        Err(source) => Err(FinalizerError { name, source: Box::new(source) }),
    }
}
