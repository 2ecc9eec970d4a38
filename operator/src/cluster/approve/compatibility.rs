//! Rejects a valid spec that does not fit the data that the cluster already has. This module does no I/O.

use kube::ResourceExt;
use milena_core::metadata::features;

use crate::cluster::objects::pod::is_ready;
use crate::cluster::objects::{Node, STOPPED_ANNOTATION};
use crate::cluster::observe::ObservedCluster;
use crate::cluster::observe::records::{OpenedTimeline, applied_spec};
use crate::cluster::validate::{DesiredSpec, Spec, ValidationError, check_adoption};
use crate::crd::{ClusterStatus, KafkaCluster};
use crate::names::Role;

pub(crate) fn check(
    resource: &KafkaCluster,
    cluster: &DesiredSpec,
    observed: &ObservedCluster,
) -> Result<(), ValidationError> {
    let status = resource.status.clone().unwrap_or_default();
    if observed.nodes() == 0 {
        check_earlier_volumes(cluster, observed)?;
    }
    let controllers = observed.stateful_sets.get(&Role::Controller);
    if cluster.controllers.is_none()
        && controllers.is_some_and(|it| it.annotations().contains_key(STOPPED_ANNOTATION))
    {
        return Err(ValidationError::RemovesStoppedControllers);
    }
    if resource.spec.image.is_none() {
        check_default_image(&status)?;
    }
    bucket_problem(cluster, observed).map_or(Ok(()), |it| Err(ValidationError::InvalidObjectStorage(it)))
}

/// Rejects a new cluster that does not match the PVCs of an earlier cluster with the same name.
fn check_earlier_volumes(cluster: &Spec, observed: &ObservedCluster) -> Result<(), ValidationError> {
    check_adoption(cluster, |role| observed.volumes(role))?;
    let is_omitted = |((role, _), volume): &&(Node, i32)| *volume >= cluster.storage_of(*role).volumes;
    if let Some(((role, _), volume)) = observed.pvcs.keys().rfind(is_omitted) {
        let wants = cluster.storage_of(*role).volumes;
        return Err(ValidationError::EarlierVolumeCount { role: *role, has: volume + 1, wants });
    }
    Ok(())
}

/// The default image has the operator's version. After a rollback of the chart, that can be too old for the cluster.
fn check_default_image(status: &ClusterStatus) -> Result<(), ValidationError> {
    let can_run = |name, level| {
        i16::try_from(level)
            .is_ok_and(|it| features::is_supported(name, it) || features::is_acceptable(name, it))
    };
    match status.features.iter().find(|(name, level)| !can_run(name, **level)) {
        Some((name, level)) => Err(ValidationError::ImageTooOld { feature: name.clone(), level: *level }),
        None => Ok(()),
    }
}

/// Describes how the spec would separate the cluster from its timeline.
fn bucket_problem(cluster: &Spec, observed: &ObservedCluster) -> Option<String> {
    let OpenedTimeline { url, timeline } = OpenedTimeline::find(&cluster.key, observed)?;
    // The annotations can lag behind an accepted removal.
    if applied_spec(&cluster.key, observed).is_some_and(|it| it.object_storage.is_none()) {
        return None;
    }
    let Some(new) = &cluster.object_storage else {
        return (0..observed.replicas(Role::Broker).max(1)).find_map(|id| {
            // A starting broker has not loaded its topics and logs yet.
            let has_started = observed.pods.get(&(Role::Broker, id)).is_some_and(|pod| is_ready(pod));
            let report =
                observed.backups.get(&(Role::Broker, id)).filter(|it| has_started && it.timeline.is_some());
            let cause = match report.map(|it| it.needs_bucket) {
                Some(false) => return None,
                Some(true) => "has tiered topics, or restored records that are only in the bucket",
                None => "is not ready, and may need the bucket",
            };
            Some(format!("the url {url} must stay, because broker {id} {cause}"))
        });
    };
    let is_current = |other: &String| other.trim_end_matches('/') == url.trim_end_matches('/');
    // A node with the old URL keeps writing, so the copy would be incomplete.
    let is_left =
        observed.pods.is_empty() || observed.applied_storage.as_ref().is_none_or(|it| !is_current(&it.url));
    let is_copied = new.copied_from.as_ref().is_some_and(is_current) && is_left;
    (!is_current(&new.url) && !is_copied && new.abandon_timeline.as_ref() != Some(&timeline)).then(|| {
        format!(
            "url: the cluster's objects are at {url}. To move them, stop the cluster with that url, copy them, and then also set \
             copiedFrom: {url}. To restore a backup from the new url, create a cluster without these PVCs. To continue in an \
             empty bucket, without the records that are only in the old one, set abandonTimeline: {timeline}"
        )
    })
}
