//! Objects that the spec no longer asks for: Services of a listener that clients outside shall not reach any more or of a broker
//! that left, requests to cert-manager and Gateways, and all of the controllers once brokers vote in their place. A load balancer
//! would go on letting clients in.

use std::collections::HashSet;

use k8s_openapi::api::core::v1::Service;
use kube::api::{DeleteParams, DynamicObject, Preconditions};
use kube::{Api, ResourceExt};

use crate::cluster::observe::ObservedCluster;
use crate::cluster::resources::{Kind, Manifest};
use crate::cluster::validate::ValidatedCluster;
use crate::names::Role;
use crate::operator::Operator;
use crate::report::told;

/// An object by kind and name, and its UID.
type Leftover = (Kind, String, Option<String>);

/// Deletes the cluster's own objects that are not in `plan`. What fails is tried again with the next pass.
pub(crate) async fn remove(
    operator: &Operator,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    plan: &[Manifest],
) {
    let wanted: HashSet<_> = plan.iter().map(|it| (it.kind, it.name.as_str())).collect();
    let is_left = |service: &Service| {
        let owners = service.owner_references().iter();
        let is_own = owners.into_iter().any(|it| it.controller == Some(true) && it.uid == cluster.uid);
        is_own
            && service.metadata.deletion_timestamp.is_none()
            && !wanted.contains(&(Kind::Service, service.name_any().as_str()))
    };
    let services = operator.caches.services.filter(is_left).into_iter();
    let services = services.map(|service| (Kind::Service, service.name_any(), service.uid()));
    let asked = [Kind::Certificate, Kind::TLSRoute, Kind::HTTPRoute];
    let asked = observed
        .objects
        .keys()
        .filter(|(kind, name)| asked.contains(kind) && !wanted.contains(&(*kind, name)));
    let asked = asked.filter_map(|(kind, name)| own(cluster, observed, (*kind, name.clone())));
    for (kind, name, uid) in services.chain(controllers(cluster, observed)).chain(asked) {
        let resource = kind.resource();
        let api: Api<DynamicObject> =
            Api::namespaced_with(operator.client.clone(), &cluster.key.namespace, &resource);
        let preconditions = Preconditions { uid, ..Preconditions::default() };
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
        match api.delete(&name, &params).await {
            Ok(_) => {
                tracing::info!(cluster = %cluster.key, ?kind, name, "deleted, as nothing asks for it any more")
            }
            Err(error) => {
                tracing::warn!(cluster = %cluster.key, ?kind, name, error = told(&error), "was not deleted, and is tried again");
            }
        }
    }
}

/// What is left of dedicated controllers that vote no more.
fn controllers(cluster: &ValidatedCluster, observed: &ObservedCluster) -> Vec<Leftover> {
    if cluster.replicas(Role::Controller) > 0 {
        return Vec::new();
    }
    let name = cluster.key.pods(Role::Controller);
    let kinds = [Kind::StatefulSet, Kind::PodDisruptionBudget, Kind::NetworkPolicy, Kind::ConfigMap];
    kinds.into_iter().filter_map(|kind| own(cluster, observed, (kind, name.clone()))).collect()
}

/// An object that there is, if it is the cluster's own and not on its way out.
fn own(cluster: &ValidatedCluster, observed: &ObservedCluster, object: (Kind, String)) -> Option<Leftover> {
    let metadata = &observed.objects.get(&object)?["metadata"];
    let is_own = metadata["ownerReferences"].as_array()?.iter().any(|it| it["uid"] == cluster.uid.as_str());
    let is_left = is_own && metadata["deletionTimestamp"].is_null();
    is_left.then(|| (object.0, object.1, metadata["uid"].as_str().map(str::to_owned)))
}
