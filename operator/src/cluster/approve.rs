//! Chooses the [`ApprovedSpec`], which a reconcile works towards.
//!
//! An annotation of the brokers' ConfigMap records the spec that was applied last. While a newer spec waits for approval, the
//! operator keeps maintaining the recorded one, so that no Service changes and a replaced pod returns unchanged. The record also
//! shows whether the user asked for a pending restart. Other restarts wait for a maintenance window.

pub(crate) mod compatibility;
pub(crate) mod plan_id;

use derive_more::Deref;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::tz::TimeZone;
use serde_json::json;

use super::objects::pod::FAILURE_REASONS;
use super::objects::{Kind, hash_of};
use super::observe::ObservedCluster;
use super::observe::records::{AppliedSpec, SPEC_ANNOTATION};
use super::validate::{DesiredSpec, Spec, validate};
use crate::cleanup::Cleanup;
use crate::conditions;
use crate::crd::{APPROVED_PLAN, KafkaCluster, KafkaClusterSpec, Plan, Storage};

impl AppliedSpec {
    fn validate(&self, desired: &DesiredSpec, default_image: &str) -> Option<DesiredSpec> {
        let mut resource = KafkaCluster::new(&desired.key.name, self.spec.clone());
        resource.metadata.namespace = Some(desired.key.namespace.clone());
        let cluster = validate(&resource, &desired.uid, default_image, desired.layout).ok()?;
        Some(cluster.with_mirror_files(desired.has_mirror_files))
    }
}

/// The desired spec, or the previous one while the desired spec waits for approval.
#[derive(Debug, Clone, PartialEq, Deref)]
pub(crate) struct ApprovedSpec(Spec);

/// The approved spec, and the changes that wait for approval.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) cluster: ApprovedSpec,
    /// The user's spec, if it must be approved before it replaces `cluster`.
    pub(crate) proposed: Option<DesiredSpec>,
    /// The message about a plan that is waiting for approval. Repairs do not need that approval.
    pub(crate) pending_approval: Option<String>,
    /// The unapproved step of `proposed` that deletes records.
    pub(crate) destructive: Option<Plan>,
    /// True if this reconcile is the first one to apply `cluster`.
    pub(crate) is_new: bool,
    /// The size that replaces the brokers' `storage.size` in `cluster`.
    pub(crate) grown_size: Option<String>,
    applied: AppliedSpec,
}

impl Target {
    pub(crate) fn choose(
        resource: &KafkaCluster,
        desired: DesiredSpec,
        default_image: &str,
        observed: &ObservedCluster,
    ) -> Self {
        let before: Option<AppliedSpec> = observed
            .record(&desired.key, SPEC_ANNOTATION)
            .filter(|_| !has_earlier_objects(&desired, observed));
        let destructive = before.as_ref().and_then(|it| {
            let new = Cleanup::of_cluster(&resource.spec.config);
            let step = Cleanup::of_cluster(&it.spec.config).destructive_default(&new)?;
            let id = plan_id::unapproved_destructive_id(&desired, resource)?;
            Some(Plan { id, steps: vec![format!("{step}, which can delete records of all topics")] })
        });
        let pending_approval = match &destructive {
            Some(plan) => Some(format!("waiting for the annotation {APPROVED_PLAN}: {}", plan.id)),
            None => plan_id::pending_approval(&desired, resource),
        };
        let unapproved = before.as_ref().filter(|_| pending_approval.is_some());
        let held = unapproved.and_then(|it| it.validate(&desired, &it.default_image));
        match (held.filter(|held| destructive.is_some() || must_wait(held, &desired, resource)), before) {
            (Some(held), Some(applied)) => {
                let cluster = ApprovedSpec(with_immediate_changes(Spec::clone(&held), &desired));
                Self {
                    cluster,
                    proposed: Some(desired),
                    pending_approval,
                    destructive,
                    is_new: false,
                    grown_size: None,
                    applied,
                }
            }
            (_, before) => {
                // The lists of namespaces can be long, and their changes never wait for approval.
                let spec = KafkaClusterSpec {
                    allowed_namespaces: Vec::new(),
                    allowed_user_namespaces: Vec::new(),
                    allowed_adoption_namespaces: Vec::new(),
                    ..resource.spec.clone()
                };
                let is_new = before.as_ref().is_none_or(|before| before.spec != spec);
                let pods = pods_hash(&desired);
                let is_requested = before.is_some_and(|before| {
                    before.requested_pods.as_ref() == Some(&pods)
                        || is_new
                            && before
                                .validate(&desired, default_image)
                                .is_none_or(|it| pods_hash(&it) != pods)
                });
                let applied = AppliedSpec {
                    spec,
                    default_image: default_image.to_owned(),
                    requested_pods: is_requested.then_some(pods),
                };
                let cluster = ApprovedSpec(Spec::clone(&desired));
                Self {
                    cluster,
                    proposed: None,
                    pending_approval,
                    destructive,
                    is_new,
                    grown_size: None,
                    applied,
                }
            }
        }
    }

    pub(crate) fn set_grown_size(&mut self, size: Option<String>) {
        size.iter().for_each(|size| self.cluster.0.storage.size.clone_from(size));
        self.grown_size = size;
    }

    /// Returns the user's spec, whether or not it is approved.
    pub(crate) fn desired(&self) -> &Spec {
        self.proposed.as_deref().unwrap_or(&self.cluster)
    }

    /// Returns the value of [`SPEC_ANNOTATION`].
    pub(crate) fn record(&self) -> String {
        json!(self.applied).to_string()
    }

    /// Returns true if pods with an old revision must keep running until the next maintenance window.
    pub(crate) fn defers_restarts(&self, now: Timestamp) -> bool {
        let windows = &self.desired().maintenance_windows;
        let is_open = windows.is_empty() || windows.iter().any(|it| it.includes(now.to_zoned(TimeZone::UTC)));
        !is_open && self.applied.requested_pods.is_none()
    }
}

/// Returns true if the records belong to a deleted cluster with the same name.
fn has_earlier_objects(cluster: &Spec, observed: &ObservedCluster) -> bool {
    let object = [Kind::ConfigMap, Kind::StatefulSet]
        .into_iter()
        .find_map(|kind| observed.objects.get(&(kind, cluster.key.brokers())));
    object
        .and_then(|it| it["metadata"]["ownerReferences"][0]["uid"].as_str())
        .is_some_and(|uid| uid != cluster.uid)
}

fn pods_hash(cluster: &Spec) -> String {
    hash_of(&json!(Vec::from_iter(plan_id::pod_templates(cluster).values())).to_string())
}

/// Returns true if `desired` must be approved before it replaces `held`. A change to only the pods is a repair if the user makes
/// it while a container fails to start. The pods that are ready still restart only after the approval.
fn must_wait(held: &Spec, desired: &Spec, resource: &KafkaCluster) -> bool {
    let ready = resource.status.as_ref().and_then(|status| conditions::find(&status.conditions, "Ready"));
    let is_repair = ready.is_some_and(|it| {
        FAILURE_REASONS.contains(&it.reason.as_str())
            && it.observed_generation != resource.metadata.generation
    });
    !plan_id::changes(held, desired).is_empty() || !is_repair && pods_hash(held) != pods_hash(desired)
}

/// Adds the settings of `desired` that need no approval. A full disk, for example, cannot wait for one.
fn with_immediate_changes(mut held: Spec, desired: &Spec) -> Spec {
    let update = |held: &mut Storage, desired: &Storage| {
        if !held.ephemeral && held.storage_class_name == desired.storage_class_name {
            (held.size, held.annotations) = (desired.size.clone(), desired.annotations.clone());
            (held.max_size, held.expansion_pause_seconds) =
                (desired.max_size.clone(), desired.expansion_pause_seconds);
        }
    };
    update(&mut held.storage, &desired.storage);
    if let Some((held, desired)) = held.controllers.as_mut().zip(desired.controllers.as_ref()) {
        update(&mut held.storage, &desired.storage);
    }
    Spec {
        allowed_namespaces: desired.allowed_namespaces.clone(),
        ca: desired.ca.clone(),
        delete_claims: desired.delete_claims,
        move_rate: desired.move_rate,
        recovery: desired.recovery,
        restart_pause_seconds: desired.restart_pause_seconds,
        ..held
    }
}

#[cfg(test)]
impl From<DesiredSpec> for ApprovedSpec {
    fn from(desired: DesiredSpec) -> Self {
        Self(Spec::clone(&desired))
    }
}
