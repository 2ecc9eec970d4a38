//! Deletes objects that the spec no longer needs: the Services of a removed external listener or a removed broker, cert-manager
//! Certificates, and Gateway routes. Otherwise an unused load balancer would keep accepting clients. The objects of dedicated
//! controllers are deleted too, once brokers have replaced those controllers as voters.

use std::collections::HashSet;

use k8s_openapi::api::core::v1::Service;
use kube::api::{DeleteParams, DynamicObject, Preconditions};
use kube::{Api, ResourceExt};

use crate::cluster::observe::ObservedCluster;
use crate::cluster::resources::{Kind, Manifest};
use crate::cluster::validate::ValidatedCluster;
use crate::names::Role;
use crate::operator::Operator;
use crate::report::error_message;

/// The kind, name and UID of an object to delete.
type Leftover = (Kind, String, Option<String>);

/// Deletes the objects that the cluster owns and that are not in `plan`. Failures are retried in the next reconcile.
pub(crate) async fn remove(
    operator: &Operator,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    plan: &[Manifest],
) {
    let desired: HashSet<_> = plan.iter().map(|it| (it.kind, it.name.as_str())).collect();
    let is_unused = |service: &Service| {
        let owners = service.owner_references().iter();
        let is_own = owners.into_iter().any(|it| it.controller == Some(true) && it.uid == cluster.uid);
        is_own
            && service.metadata.deletion_timestamp.is_none()
            && !desired.contains(&(Kind::Service, service.name_any().as_str()))
    };
    let services = operator.caches.services.filter(is_unused).into_iter();
    let services = services.map(|service| (Kind::Service, service.name_any(), service.uid()));
    let uncached = [Kind::Certificate, Kind::TLSRoute, Kind::HTTPRoute];
    let uncached = observed
        .objects
        .keys()
        .filter(|(kind, name)| uncached.contains(kind) && !desired.contains(&(*kind, name)));
    let uncached = uncached.filter_map(|(kind, name)| deletable(cluster, observed, (*kind, name.clone())));
    for (kind, name, uid) in services.chain(controller_leftovers(cluster, observed)).chain(uncached) {
        let resource = kind.resource();
        let api: Api<DynamicObject> =
            Api::namespaced_with(operator.client.clone(), &cluster.key.namespace, &resource);
        let preconditions = Preconditions { uid, ..Preconditions::default() };
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
        match api.delete(&name, &params).await {
            Ok(_) => {
                tracing::info!(cluster = %cluster.key, ?kind, name, "deleted unused object")
            }
            Err(error) => {
                tracing::warn!(cluster = %cluster.key, ?kind, name, error = error_message(&error), "cannot delete unused object; will retry");
            }
        }
    }
}

/// If the cluster no longer has dedicated controllers, returns the objects that they left behind.
fn controller_leftovers(cluster: &ValidatedCluster, observed: &ObservedCluster) -> Vec<Leftover> {
    if cluster.replicas(Role::Controller) > 0 {
        return Vec::new();
    }
    let name = cluster.key.pods(Role::Controller);
    let kinds = [Kind::StatefulSet, Kind::PodDisruptionBudget, Kind::NetworkPolicy, Kind::ConfigMap];
    kinds.into_iter().filter_map(|kind| deletable(cluster, observed, (kind, name.clone()))).collect()
}

/// Returns an observed object if the cluster owns it and it is not already being deleted.
fn deletable(
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    object: (Kind, String),
) -> Option<Leftover> {
    let metadata = &observed.objects.get(&object)?["metadata"];
    let is_own = metadata["ownerReferences"].as_array()?.iter().any(|it| it["uid"] == cluster.uid.as_str());
    let is_deletable = is_own && metadata["deletionTimestamp"].is_null();
    is_deletable.then(|| (object.0, object.1, metadata["uid"].as_str().map(str::to_owned)))
}
