//! Chooses the spec that a reconcile works towards. This module does no I/O.
//!
//! An annotation of the brokers' ConfigMap records the spec that was applied last. While a newer spec waits for approval, the
//! operator keeps maintaining the recorded one, so that no Service changes and a replaced pod returns unchanged. The record also
//! shows whether the user asked for a pending restart. Other restarts wait for a maintenance window.

use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::approval;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::status::pod_failure;
use crate::cluster::validate::{ValidatedCluster, validate};
use crate::conditions;
use crate::crd::{KafkaCluster, KafkaClusterSpec, Listener, Storage};
use crate::names::ClusterKey;

/// ConfigMap annotation with the [`AppliedSpec`].
pub(crate) const SPEC_ANNOTATION: &str = "kafka.milena.dev/applied-spec";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct AppliedSpec {
    spec: KafkaClusterSpec,
    default_image: String,
    /// True from a change of the spec that affects the pods until the cluster is ready again.
    restart_requested: bool,
}

impl AppliedSpec {
    fn validate(&self, desired: &ValidatedCluster, default_image: &str) -> Option<ValidatedCluster> {
        let mut resource = KafkaCluster::new(&desired.key.name, self.spec.clone());
        resource.metadata.namespace = Some(desired.key.namespace.clone());
        validate(&resource, &desired.uid, default_image, desired.layout).ok()
    }
}

/// Returns the listeners of the spec that was applied last.
pub(crate) fn applied_listeners(key: &ClusterKey, observed: &ObservedCluster) -> Vec<Listener> {
    observed.record::<AppliedSpec>(key, SPEC_ANNOTATION).map(|it| it.spec.listeners).unwrap_or_default()
}

/// The spec that a reconcile works towards.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) cluster: ValidatedCluster,
    /// The user's spec, if it must be approved before it replaces `cluster`.
    pub(crate) proposed: Option<ValidatedCluster>,
    /// The message about a plan that is waiting for approval. Repairs do not need that approval.
    pub(crate) pending_approval: Option<String>,
    /// True if this reconcile is the first one to apply `cluster`.
    pub(crate) is_new: bool,
    applied: AppliedSpec,
}

impl Target {
    pub(crate) fn choose(
        resource: &KafkaCluster,
        desired: ValidatedCluster,
        default_image: &str,
        observed: &ObservedCluster,
    ) -> Self {
        let pending_approval = approval::pending_approval(&desired, resource);
        let before: Option<AppliedSpec> = observed.record(&desired.key, SPEC_ANNOTATION);
        let unapproved = before.as_ref().filter(|_| pending_approval.is_some());
        let held = unapproved.and_then(|it| it.validate(&desired, &it.default_image));
        match (held.filter(|held| must_wait(held, &desired, observed)), before) {
            (Some(held), Some(applied)) => {
                let cluster = with_immediate_changes(held, &desired);
                Self { cluster, proposed: Some(desired), pending_approval, is_new: false, applied }
            }
            (_, before) => {
                // The lists of namespaces can be long, and do not affect the cluster's objects.
                let spec = KafkaClusterSpec {
                    allowed_namespaces: Vec::new(),
                    allowed_user_namespaces: Vec::new(),
                    allowed_adoption_namespaces: Vec::new(),
                    ..resource.spec.clone()
                };
                let is_new = before.as_ref().is_none_or(|before| before.spec != spec);
                let restart_requested = before.is_some_and(|before| {
                    let changes_pods = || {
                        before.validate(&desired, default_image).is_none_or(|it| {
                            approval::pod_templates(&it) != approval::pod_templates(&desired)
                        })
                    };
                    before.restart_requested && !is_ready(resource) || is_new && changes_pods()
                });
                let applied =
                    AppliedSpec { spec, default_image: default_image.to_owned(), restart_requested };
                Self { cluster: desired, proposed: None, pending_approval, is_new, applied }
            }
        }
    }

    /// Returns the user's spec, whether or not it is approved.
    pub(crate) fn desired(&self) -> &ValidatedCluster {
        self.proposed.as_ref().unwrap_or(&self.cluster)
    }

    /// Returns the value of [`SPEC_ANNOTATION`].
    pub(crate) fn record(&self) -> String {
        json!(self.applied).to_string()
    }

    /// Returns true if pods with an old revision must keep running until the next maintenance window.
    pub(crate) fn defers_restarts(&self, now: Timestamp) -> bool {
        let windows = &self.desired().maintenance_windows;
        let is_open = windows.is_empty() || windows.iter().any(|it| it.includes(now.to_zoned(TimeZone::UTC)));
        !is_open && !self.applied.restart_requested
    }
}

/// Returns true if `desired` must be approved before it replaces `held`. While a pod is failing, a change to only the pods counts
/// as a repair. The pods that are ready still restart only after the approval.
fn must_wait(held: &ValidatedCluster, desired: &ValidatedCluster, observed: &ObservedCluster) -> bool {
    let is_failing = observed.pods.values().any(|pod| pod_failure(pod).is_some());
    !approval::changes(held, desired).is_empty()
        || !is_failing && approval::pod_templates(held) != approval::pod_templates(desired)
}

/// Adds the settings of `desired` that need no approval. A full disk, for example, cannot wait for one.
fn with_immediate_changes(mut held: ValidatedCluster, desired: &ValidatedCluster) -> ValidatedCluster {
    let update = |held: &mut Storage, desired: &Storage| {
        if !held.ephemeral {
            (held.size, held.annotations) = (desired.size.clone(), desired.annotations.clone());
        }
    };
    update(&mut held.storage, &desired.storage);
    if let Some((held, desired)) = held.controllers.as_mut().zip(desired.controllers.as_ref()) {
        update(&mut held.storage, &desired.storage);
    }
    ValidatedCluster {
        ca: desired.ca.clone(),
        delete_claims: desired.delete_claims,
        move_rate: desired.move_rate,
        ..held
    }
}

fn is_ready(resource: &KafkaCluster) -> bool {
    let ready = resource.status.as_ref().and_then(|status| conditions::find(&status.conditions, "Ready"));
    ready.is_some_and(|it| it.status == "True" && it.observed_generation == resource.metadata.generation)
}
