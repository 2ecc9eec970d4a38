//! Finds out why a StatefulSet has too few pods, for example because a quota or an admission controller rejects them. Kubernetes
//! reports this only in Events.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::events::v1::Event;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};

use super::ObservedCluster;
use crate::names::ClusterKey;
use crate::report::error_message;

/// Returns the StatefulSets that have fewer pods than desired.
fn incomplete_sets(observed: &ObservedCluster) -> impl Iterator<Item = &StatefulSet> {
    let lacks = |set: &&StatefulSet| {
        let has = set.status.as_ref().map_or(0, |status| status.replicas);
        set.spec.as_ref().and_then(|spec| spec.replicas).is_some_and(|wants| has < wants)
    };
    observed.stateful_sets.values().map(|set| &**set).filter(lacks)
}

/// Returns true if pods are missing, possibly because Kubernetes rejects their creation.
pub(crate) fn has_missing_pods(observed: &ObservedCluster) -> bool {
    incomplete_sets(observed).next().is_some()
}

/// Returns the message of the newest `FailedCreate` Event.
pub(crate) async fn reason(client: &Client, key: &ClusterKey, observed: &ObservedCluster) -> Option<String> {
    let api: Api<Event> = Api::namespaced(client.clone(), &key.namespace);
    for set in incomplete_sets(observed) {
        let name = set.name_any();
        let fields = format!("reason=FailedCreate,regarding.kind=StatefulSet,regarding.name={name}");
        let events = match api.list(&ListParams::default().fields(&fields)).await {
            Ok(events) => events.items,
            Err(error) => {
                tracing::warn!(cluster = %key, name, error = error_message(&error), "cannot list the Events of StatefulSet");
                return None;
            }
        };
        let own = events.into_iter().filter(|event| {
            event.regarding.as_ref().is_some_and(|regarding| regarding.uid == set.metadata.uid)
        });
        let newest = own.max_by_key(|event| event.deprecated_last_timestamp.as_ref().map(|time| time.0));
        if let Some(note) = newest.and_then(|event| event.note) {
            return Some(note);
        }
    }
    None
}
