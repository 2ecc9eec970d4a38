//! Applies all objects of a cluster. A rejected object holds back only the objects that depend on it.
//!
//! | object | waits for |
//! |---|---|
//! | a route | its Service and the NetworkPolicies |
//! | an external Service that admits other clients than before | the NetworkPolicies |
//! | the ConfigMaps | the certificates, credentials, NetworkPolicies and existing routes; and the existing Services, if the listeners change |
//! | the StatefulSets | the ConfigMaps and the ServiceAccount |

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use super::server_side;
use crate::cluster::objects::{APPLIED_ANNOTATION, Kind, Manifest};
use crate::cluster::observe::ObservedCluster;
use crate::cluster::observe::records::SPEC_ANNOTATION;
use crate::cluster::plan::nodes::RunningSpec;
use crate::cluster::plan::prune;
use crate::cluster::plan::routing::{ACCESS_ANNOTATION, CLOSED_LABEL};
use crate::cluster::writes::{ApplyError, Objects};
use crate::operator::Operator;

/// The conditions under which the pods may change.
#[derive(Clone, Copy)]
pub(crate) struct PodChange {
    /// False if new pods would fail to start because a certificate or a Secret is missing.
    pub(crate) can_start: bool,
    /// True if a Service that is out of date could lead to another listener afterwards.
    pub(crate) changes_listeners: bool,
}

#[derive(Debug, Default)]
pub(crate) struct AppliedObjects {
    /// True if a StatefulSet has just changed, or could not be updated. The planned restarts and scaling steps must then wait.
    pub(crate) are_pods_pending: bool,
    /// Routes have no watch, so the reconcile that follows a change must be requested.
    pub(crate) has_changed_route: bool,
    pub(crate) failures: Vec<ApplyError>,
    /// Describes a Service that must be gone before the pods change.
    pub(crate) waits_for: Option<String>,
}

/// Applies every object that differs from its manifest, and deletes the unused ones.
pub(crate) async fn apply_all(
    operator: &Operator,
    cluster: &RunningSpec,
    observed: &ObservedCluster,
    manifests: &[Manifest],
    change: PodChange,
) -> AppliedObjects {
    let cached = |manifest: &Manifest| observed.objects.get(&(manifest.kind, manifest.name.clone()));
    let apply = |manifest| server_side::apply(operator, &cluster.key, observed, manifest);
    let objects = Objects { client: &operator.client, namespace: &cluster.key.namespace };
    let mut result = AppliedObjects::default();
    let (mut is_blocked, mut lacks_policy) = (false, false);
    let mut failed_services = Vec::new();
    let mut ordered = Vec::from_iter(manifests);
    ordered.sort_by_key(|it| it.kind != Kind::NetworkPolicy);
    for manifest in ordered {
        let is_route = is_route(manifest.kind);
        if matches!(manifest.kind, Kind::ConfigMap | Kind::StatefulSet)
            || is_route && failed_services.contains(&&manifest.name)
            || lacks_policy && (is_route || changes_access(&manifest.body, cached(manifest)))
        {
            continue;
        }
        let applied = apply(manifest).await;
        result.has_changed_route |= is_route && cached(manifest).is_some() && matches!(applied, Ok(true));
        let Err(error) = applied else { continue };
        is_blocked |= holds_back_pods(manifest, &error, observed, change);
        lacks_policy |= manifest.kind == Kind::NetworkPolicy;
        failed_services.extend((manifest.kind == Kind::Service).then_some(&manifest.name));
        let is_final = error.is_namespace_terminating();
        let is_own = matches!(error, ApplyError::ApplyFailed { .. });
        result.failures.push(error);
        if is_own && is_closed(&manifest.body) && cached(manifest).is_some_and(|it| !is_closed(it)) {
            result.failures.extend(close(objects, manifest).await.err());
        }
        if is_final {
            return AppliedObjects { are_pods_pending: true, ..result };
        }
    }
    for (kind, metadata) in prune::unused(cluster, observed, manifests) {
        let failure = delete(objects, kind, &metadata).await.err();
        is_blocked |= failure.is_some() && is_route(kind);
        result.failures.extend(failure);
        // A load balancer can keep forwarding until its Service is gone.
        let name = metadata.name.unwrap_or_default();
        let ports = observed.objects[&(kind, name.clone())]["spec"]["ports"].as_array();
        let is_declared = |port: &Value| cluster.listeners.iter().any(|it| port["targetPort"] == it.port);
        if change.changes_listeners && ports.is_some_and(|ports| ports.iter().any(is_declared)) {
            result.waits_for = Some(format!("the listeners change once the Service {name} is deleted"));
            is_blocked = true;
        }
    }
    if is_blocked || !change.can_start {
        result.failures.extend(record_spec(objects, observed, manifests).await.err());
    }
    let of_kind = |kind| manifests.iter().filter(move |manifest| manifest.kind == kind && change.can_start);
    for manifest in Vec::from_iter(of_kind(Kind::ConfigMap).chain(of_kind(Kind::StatefulSet))) {
        if is_blocked {
            break;
        }
        match apply(manifest).await {
            Ok(is_written) => result.are_pods_pending |= is_written && manifest.kind == Kind::StatefulSet,
            Err(error) => {
                result.failures.push(error);
                is_blocked = true;
            }
        }
    }
    result.are_pods_pending |= is_blocked;
    result
}

/// Returns true if the pods must not change while `manifest` is rejected.
fn holds_back_pods(
    manifest: &Manifest,
    error: &ApplyError,
    observed: &ObservedCluster,
    change: PodChange,
) -> bool {
    let exists = observed.objects.contains_key(&(manifest.kind, manifest.name.clone()));
    match manifest.kind {
        Kind::ServiceAccount => !exists,
        Kind::NetworkPolicy => true,
        Kind::Service => change.changes_listeners && exists,
        // The previous route would lead its clients to pods with the new security. Without permission, it is not observed.
        kind => is_route(kind) && (exists || error.is_forbidden() && !observed.pods.is_empty()),
    }
}

/// Deletes an object. Routes have no watch, so one that remains is an error, which causes a retry.
async fn delete(objects: Objects<'_>, kind: Kind, metadata: &ObjectMeta) -> Result<(), ApplyError> {
    objects.delete(kind, metadata).await?;
    if is_route(kind) && metadata.finalizers.is_some() {
        return Err(ApplyError::DeletePending { kind, name: metadata.name.clone().unwrap_or_default() });
    }
    Ok(())
}

/// Records the applied spec while the rest of the ConfigMap must wait. The Services already follow that spec, and must not return
/// to the previous one while a correction waits for approval.
async fn record_spec(
    objects: Objects<'_>,
    observed: &ObservedCluster,
    manifests: &[Manifest],
) -> Result<(), ApplyError> {
    let spec = |object: &Value| object["metadata"]["annotations"][SPEC_ANNOTATION].clone();
    for Manifest { kind, name, body } in manifests {
        let stored = observed.objects.get(&(*kind, name.clone())).filter(|_| *kind == Kind::ConfigMap);
        if stored.is_some_and(|stored| spec(stored) != spec(body)) {
            objects
                .merge(*kind, name, &json!({"metadata": {"annotations": {SPEC_ANNOTATION: spec(body)}}}))
                .await?;
        }
    }
    Ok(())
}

/// Returns true if `manifest` is an external Service that may admit clients which the existing one does not.
fn changes_access(manifest: &Value, existing: Option<&Value>) -> bool {
    let access =
        |it: &Value| it["metadata"]["annotations"].get(ACCESS_ANNOTATION).filter(|_| !is_closed(it)).cloned();
    access(manifest).is_some_and(|new| existing.and_then(access) != Some(new))
}

fn is_route(kind: Kind) -> bool {
    matches!(kind, Kind::TLSRoute | Kind::HTTPRoute)
}

fn is_closed(service: &Value) -> bool {
    service["spec"]["selector"][CLOSED_LABEL].is_string()
}

/// Applies only the selector of a Service whose other changes were rejected. Without its hash, the Service differs from every
/// manifest, so the next apply resets the selector.
async fn close(objects: Objects<'_>, service: &Manifest) -> Result<(), ApplyError> {
    let patch = json!({
        "metadata": {"annotations": {APPLIED_ANNOTATION: null}},
        "spec": {"selector": service.body["spec"]["selector"]},
    });
    objects.merge(Kind::Service, &service.name, &patch).await
}
