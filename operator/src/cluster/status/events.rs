//! Chooses the Events for a change of a cluster's status: the changes that users want to find later. This module does no I/O.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::runtime::events::EventType;
use milena_core::quantity::is_same;

use super::BALANCED;
use super::spread::SPREAD;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::plan::balance::{EVEN, WAITING};
use crate::conditions::{self, Health};
use crate::crd::{ClusterStatus, KafkaCluster};
use crate::names::Role;

/// Returns the type, the reason and the message of each Event. `report` publishes those of warnings and rejections.
pub(crate) fn new(
    cluster: &KafkaCluster,
    observed: &ObservedCluster,
    health: &Health,
    after: &ClusterStatus,
) -> Vec<(EventType, String, String)> {
    let before = cluster.status.as_ref();
    let old = |kind| conditions::find(&before?.conditions, kind);
    let changed = |kind| {
        conditions::find(&after.conditions, kind)
            .filter(|new| old(kind).is_none_or(|old| old.reason != new.reason))
    };
    let event = |kind, it: &Condition| (kind, it.reason.clone(), it.message.clone());
    let failure = changed("Degraded").filter(|_| matches!(health, Health::Failing { .. }));
    let risk = changed(SPREAD).filter(|it| it.reason != SPREAD);
    let mut events = Vec::from_iter(failure.into_iter().chain(risk).map(|it| event(EventType::Warning, it)));
    events.extend(changed(BALANCED).and_then(|new| {
        match new.reason.as_str() {
            WAITING => None,
            EVEN => old(BALANCED)
                .map(|_| (EventType::Normal, new.reason.clone(), "the brokers are balanced".to_owned())),
            _ => Some(event(EventType::Normal, new)),
        }
    }));
    if let Some(size) =
        after.grown_size.as_ref().filter(|size| before.is_some_and(|it| it.grown_size.as_ref() != Some(size)))
    {
        let is_last = cluster.spec.storage.max_size.as_ref().is_some_and(|limit| is_same(size, limit));
        let (kind, remark) = if is_last {
            (EventType::Warning, ", which is storage.maxSize")
        } else {
            (EventType::Normal, "")
        };
        events.push((
            kind,
            "VolumesGrowing".to_owned(),
            format!("the brokers' volumes grow to {size}{remark}"),
        ));
    }
    let (from, to) = (observed.replicas(Role::Broker), cluster.spec.brokers());
    let is_new_spec = before.is_some_and(|it| it.observed_generation != after.observed_generation);
    if is_new_spec && from > 0 && from != to && !matches!(health, Health::Rejected { .. }) {
        events.push((
            EventType::Normal,
            "Scaling".to_owned(),
            format!("the spec changes the brokers from {from} to {to}"),
        ));
    }
    events
}
