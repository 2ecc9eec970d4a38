//! Selects the topics that a KafkaTopic must not create, because a mirror cannot copy a topic that already exists.

use std::collections::BTreeMap;
use std::sync::Arc;

use kube::api::ListParams;
use kube::{Api, ResourceExt};
use milena_client::Admin;
use milena_core::java_regex::Pattern;

use super::is_in_namespace_of;
use super::observe::{ObservedMirror, observe};
use super::plan::has_ended;
use crate::crd::{KafkaMirror, MirrorState, MirrorTarget};
use crate::names::ClusterKey;
use crate::operator::Operator;

/// Maps each of the `missing` topics that a mirror may still create to the name of that mirror.
pub(crate) async fn reserved_topics(
    operator: &Operator,
    admin: &Admin,
    key: &ClusterKey,
    missing: &[String],
) -> BTreeMap<String, String> {
    if missing.is_empty() {
        return BTreeMap::new();
    }
    let mut reserved = BTreeMap::new();
    for mirror in current_mirrors(operator, key).await {
        let (name, mut topics) = (mirror.name_any(), selected(&mirror, missing));
        // Without a description, all selected topics wait. The mirror's reconciler reports the error.
        if !topics.is_empty()
            && let Ok(Some(observed)) = observe(admin, &name).await
        {
            topics.retain(|topic| may_create(&mirror, &observed, topic));
        }
        reserved.extend(topics.into_iter().map(|topic| (topic, name.clone())));
    }
    reserved
}

/// Reads from the API server, because the watch of KafkaTopics can be ahead of the watch of KafkaMirrors.
async fn current_mirrors(operator: &Operator, key: &ClusterKey) -> Vec<Arc<KafkaMirror>> {
    let is_in_cluster = |it: &KafkaMirror| it.cluster() == *key && is_in_namespace_of(it, key);
    let api: Api<KafkaMirror> = Api::namespaced(operator.client.clone(), &key.namespace);
    match api.list(&ListParams::default()).await {
        Ok(listed) => listed.items.into_iter().filter(is_in_cluster).map(Arc::new).collect(),
        // A missing CRD or a mirror that cannot be decoded must not block all KafkaTopics.
        Err(_) => operator.caches.mirrors.filter(is_in_cluster),
    }
}

/// Returns the topics that the spec asks to copy.
fn selected(mirror: &KafkaMirror, topics: &[String]) -> Vec<String> {
    let is_active = match mirror.spec.state {
        _ if mirror.is_terminating() || mirror.state().is_final() => false,
        MirrorTarget::Following => true,
        MirrorTarget::Promoted => mirror.state() != MirrorState::Starting,
        MirrorTarget::FailedOver => false,
    };
    match Pattern::new(mirror.spec.topics.trim()) {
        Ok(pattern) if is_active => {
            topics.iter().filter(|topic| pattern.matches(topic).unwrap_or(true)).cloned().collect()
        }
        _ => Vec::new(),
    }
}

/// A failing sync does not delay other topics once the mirror has some, so that KafkaTopics work while the source is down.
fn may_create(mirror: &KafkaMirror, observed: &ObservedMirror, topic: &str) -> bool {
    let is_starting = observed.topics.is_empty()
        || observed.topics_pattern.trim() != mirror.spec.topics.trim()
        || (observed.last_sync_ms < 0 && observed.error.is_none());
    let is_skipped = observed.skipped_topics.iter().any(|name| name == topic);
    !has_ended(observed) && (is_starting || is_skipped)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use k8s_openapi::jiff::Timestamp;

    use super::*;
    use crate::mirror::plan::tests::{observed, resource};

    #[test]
    fn topics_wait_only_for_a_mirror_that_may_still_create_them() {
        let unsynced = |states| ObservedMirror { last_sync_ms: -1, ..observed(states) };
        let failing = |states| ObservedMirror { error: Some("refused".into()), ..unsynced(states) };
        let skipping = |states| ObservedMirror { skipped_topics: vec!["a".into()], ..observed(states) };
        for (described, expected) in [
            (observed("following"), false),
            (observed(""), true),
            (unsynced("following"), true),
            (failing(""), true),
            (failing("following"), false),
            (skipping("promoting"), true),
            (skipping("promoted"), false),
            (ObservedMirror { topics_pattern: "b".into(), ..observed("following") }, true),
        ] {
            let mirror = resource("Following", "Following");
            assert_eq!(may_create(&mirror, &described, "a"), expected, "{described:?}");
        }
    }

    #[test]
    fn only_an_active_mirror_selects_topics() {
        let topics = ["a".to_owned(), "b".to_owned()];
        for (target, state, expected) in [
            ("Following", "Starting", 1),
            ("Promoted", "Promoting", 1),
            ("Promoted", "Starting", 0),
            ("Promoted", "Promoted", 0),
            ("FailedOver", "Following", 0),
        ] {
            let mut mirror = resource(target, state);
            mirror.spec.topics = "a".to_owned();
            assert_eq!(selected(&mirror, &topics).len(), expected, "{target} {state}");
            mirror.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
            assert!(selected(&mirror, &topics).is_empty());
        }
    }
}
