//! The claims of the volumes, which may outlive the cluster.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{DeleteParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use milena_protocol::NodeId;
use serde_json::json;

use super::ApplyError;
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::observe::{ObservedCluster, size_of};
use crate::cluster::resources::Kind;
use crate::cluster::validate::ValidatedCluster;
use crate::crd::KafkaCluster;
use crate::names::{ClusterKey, INSTANCE_LABEL, Role};
use crate::quantity;
use crate::report::told;

/// Keeps the volumes of a cluster whose spec is refused where the spec says so: the cluster may be deleted before the rest of
/// it is corrected. Never the other way round: nothing of a refused spec lets volumes go. The next spec that is applied takes
/// the field back.
pub(crate) async fn keep(
    client: &Client,
    cluster: &KafkaCluster,
    observed: &ObservedCluster,
) -> Result<(), ApplyError> {
    if cluster.spec.delete_claims {
        return Ok(());
    }
    let api: Api<StatefulSet> = Api::namespaced(client.clone(), &cluster.namespace().unwrap_or_default());
    let patch = json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain"}}});
    for set in observed.stateful_sets.values().filter(|set| lets_go(cluster, set)) {
        let name = set.name_any();
        let patched = api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await;
        patched.map_err(|source| ApplyError::ApplyFailed {
            kind: Kind::StatefulSet,
            name: name.clone(),
            source: Box::new(source),
        })?;
        tracing::info!(cluster = cluster.name_any(), name, "keeps its volumes");
    }
    Ok(())
}

/// Has the claims be what the spec and other tools need. Says why a volume does not grow.
pub(crate) async fn tend(
    client: &Client,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
) -> Option<String> {
    untrack(client, &cluster.key, observed).await;
    annotate(client, cluster, observed).await;
    grow(client, cluster, observed).await
}

/// Takes the label of Argo CD's applications from claims that have it: Argo CD deletes such a claim once no cluster owns it.
/// What fails is tried again with the next pass.
async fn untrack(client: &Client, key: &ClusterKey, observed: &ObservedCluster) {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &key.namespace);
    let patch = json!({"metadata": {"labels": {INSTANCE_LABEL: null}}});
    for claim in observed.claims.values().filter(|claim| claim.labels().contains_key(INSTANCE_LABEL)) {
        let name = claim.name_any();
        match api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await {
            Ok(_) => tracing::info!(cluster = %key, name, "is no part of an application of Argo CD any more"),
            Err(error) => tracing::warn!(cluster = %key, name, %error, "the claim keeps its label"),
        }
    }
}

/// Gives the claims the annotations of the spec: a template of claims cannot change. What fails is tried again with the next pass.
async fn annotate(client: &Client, cluster: &ValidatedCluster, observed: &ObservedCluster) {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &cluster.key.namespace);
    for (((role, _), _), claim) in &observed.claims {
        let wanted = &cluster.storage_of(*role).annotations;
        if wanted.iter().all(|(name, value)| claim.annotations().get(name) == Some(value)) {
            continue;
        }
        let name = claim.name_any();
        let patch = json!({"metadata": {"annotations": wanted}});
        if let Err(error) = api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await {
            tracing::warn!(cluster = %cluster.key, name, error = told(&error), "the claim keeps its annotations");
        }
    }
}

/// Lets the volumes grow to what the spec asks for; those that somebody made larger stay so. Says why one cannot.
async fn grow(client: &Client, cluster: &ValidatedCluster, observed: &ObservedCluster) -> Option<String> {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &cluster.key.namespace);
    let mut obstacle = None;
    for (((role, _), _), claim) in &observed.claims {
        let wanted = &cluster.storage_of(*role).size;
        if !is_smaller(claim, wanted) {
            continue;
        }
        let name = claim.name_any();
        let patch = json!({"spec": {"resources": {"requests": {"storage": wanted}}}});
        match api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await {
            Ok(_) => tracing::info!(cluster = %cluster.key, name, size = wanted, "the volume grows"),
            Err(error) => drop(obstacle.get_or_insert(told(&error))),
        }
    }
    obstacle
}

/// Whether the volume is there and has less than `wanted`. Kubernetes changes no claim that has none yet.
fn is_smaller(claim: &PersistentVolumeClaim, wanted: &str) -> bool {
    let is_bound = claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
    let has = size_of(claim).and_then(quantity::bytes);
    is_bound && has.zip(quantity::bytes(wanted)).is_some_and(|(has, wants)| has < wants)
}

/// Deletes the claims of nodes that have left: those of brokers where the spec lets volumes go; those of controllers always, which
/// hold no records, and whose old metadata log must never vote again.
pub(crate) async fn discard(
    client: &Client,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    view: &ClusterView,
) {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &cluster.key.namespace);
    for (((role, id), _), claim) in &observed.claims {
        let may_go = *role == Role::Controller || cluster.delete_claims;
        let is_left = may_go && claim.metadata.deletion_timestamp.is_none();
        if !is_left || !has_left((*role, *id), cluster, observed, view) {
            continue;
        }
        let name = claim.name_any();
        match api.delete(&name, &DeleteParams::default()).await {
            Ok(_) => tracing::info!(cluster = %cluster.key, name, "deleted with its node"),
            Err(error) => tracing::warn!(cluster = %cluster.key, name, %error, "the claim stays"),
        }
    }
}

/// Whether a node is gone for good, and the cluster has nothing on it.
fn has_left(
    (role, id): (Role, i32),
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    view: &ClusterView,
) -> bool {
    let node = NodeId(id);
    let is_beyond =
        id >= role.first_id() + cluster.replicas(role) && !observed.pods.contains_key(&(role, id));
    let has_replicas = || view.partitions.iter().any(|partition| partition.replicas.contains(&node));
    observed.replicas(role) == cluster.replicas(role) && is_beyond && !view.knows(node) && !has_replicas()
}

/// Whether the volumes of `set`, which is the cluster's own, would go with it.
fn lets_go(cluster: &KafkaCluster, set: &StatefulSet) -> bool {
    let is_own = set.owner_references().iter().any(|owner| Some(&owner.uid) == cluster.metadata.uid.as_ref());
    let spec = set.spec.as_ref();
    let policy = spec.and_then(|spec| spec.persistent_volume_claim_retention_policy.as_ref());
    is_own && policy.and_then(|policy| policy.when_deleted.as_deref()) == Some("Delete")
}
