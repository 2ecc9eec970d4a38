//! Table tests: the spec, the recorded state and the states of the topics determine the plan.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use milena_protocol::Offset;
use milena_protocol::messages::describe_mirrors::{DescribedPartition, DescribedTopic};
use serde_json::json;

use super::*;
use crate::mirror::validate::validate;

fn desired(mirror: &KafkaMirror) -> Result<ValidatedMirror, Rejection> {
    validate(mirror, |_| Some("1".to_owned()))
}

/// Returns a resource whose settings are applied.
pub(in crate::mirror) fn resource(target: &str, state: &str) -> KafkaMirror {
    let source = json!({"bootstrapServers": "a:1, b:1", "secretName": "login"});
    let mut mirror: KafkaMirror = serde_json::from_value(json!({
        "apiVersion": "kafka.milena.dev/v1alpha1", "kind": "KafkaMirror",
        "metadata": {"name": "old", "finalizers": ["kafka.milena.dev/mirror"]},
        "spec": {"clusterRef": {"name": "demo"}, "source": source, "state": target},
        "status": {"state": state},
    }))
    .unwrap();
    let version = desired(&mirror).unwrap().version;
    mirror.status.as_mut().unwrap().settings_version = Some(version);
    mirror
}

/// Returns a mirror with one topic per word in `states`. Each topic is named after its state.
pub(in crate::mirror) fn observed(states: &str) -> ObservedMirror {
    let topic =
        |state: &str| DescribedTopic { name: state.into(), state: state.into(), ..Default::default() };
    ObservedMirror {
        bootstrap_servers: "b:1,a:1".into(),
        topics_pattern: ".*".into(),
        groups_pattern: ".*".into(),
        last_sync_ms: 1,
        topics: states.split_whitespace().map(topic).collect(),
        ..Default::default()
    }
}

pub(in crate::mirror) fn closed(states: &str) -> ObservedMirror {
    ObservedMirror { topics_pattern: CLOSED_PATTERN.into(), ..observed(states) }
}

pub(in crate::mirror) fn planned(mirror: &KafkaMirror, observed: Option<&ObservedMirror>) -> Plan {
    plan(mirror, desired(mirror), observed)
}

fn summary(plan: Plan) -> String {
    match (plan.problem, plan.action) {
        (Some(Health::Rejected { reason, .. } | Health::Failing { reason, .. }), None) => reason,
        (_, Some(Action::Configure(_))) => format!("{:?} Configure", plan.state),
        (_, Some(action)) => format!("{:?} {action:?}", plan.state).replace(['"', '[', ']'], ""),
        (_, None) => format!("{:?}", plan.state),
    }
}

#[test]
fn each_state_has_one_next_step() {
    let all = Some("following promoting stopped promoted");
    for (target, state, topics, expected) in [
        ("Following", "Starting", None, "Starting Configure"),
        ("Following", "Following", None, "Starting Configure"),
        ("Following", "Starting", Some("following"), "Following"),
        ("Following", "Following", all, "Following"),
        ("Following", "Following", Some("promoted"), "Following"),
        ("Following", "Promoting", all, "Following CancelPromotion(following, promoting)"),
        ("Following", "Promoted", None, "AlreadyPromoted"),
        ("Promoted", "Starting", None, "MirrorNotFound"),
        ("Promoted", "Following", all, "Promoting"),
        ("Promoted", "Promoting", all, "Promoting Promote(following)"),
        ("Promoted", "Promoting", Some("stopped promoted"), "Promoting"),
        ("Promoted", "Promoting", Some(""), "Promoting"),
        ("Promoted", "Promoting", Some("promoted"), "Promoting Close"),
        ("Promoted", "Promoted", Some("following promoted"), "Promoted"),
        ("Promoted", "Promoted", None, "Promoted"),
        ("FailedOver", "Promoting", all, "FailingOver FailOver(following, promoting)"),
        ("FailedOver", "FailingOver", Some("stopped"), "FailingOver"),
        ("FailedOver", "FailingOver", Some("promoted"), "FailedOver"),
        ("FailedOver", "FailedOver", Some("promoted"), "FailedOver Delete"),
    ] {
        let plan = planned(&resource(target, state), topics.map(observed).as_ref());
        assert_eq!(summary(plan), expected, "{target} {state} {topics:?}");
    }
}

#[test]
fn closed_mirror_stays_until_its_resource_is_deleted() {
    for (target, topics, expected) in [
        ("Promoted", "promoted", "Promoted"),
        ("Promoted", "", "Promoted"),
        ("Promoted", "following promoted", "Promoting"),
        ("Following", "promoted", "AlreadyPromoted"),
    ] {
        assert_eq!(summary(planned(&resource(target, "Promoted"), Some(&closed(topics)))), expected);
    }
    // An operator that is scaled to zero removes its finalizers.
    let mut mirror = resource("Promoted", "Promoted");
    mirror.metadata.finalizers = None;
    assert!(planned(&mirror, Some(&closed("promoted"))).needs_finalizer);
    mirror.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
    assert_eq!(summary(planned(&mirror, Some(&closed("promoted")))), "Promoted Delete");
}

#[test]
fn deletion_waits_until_all_topics_are_writable() {
    for (target, topics, expected, waits) in [
        ("Following", Some("following promoted"), "TopicsFollow", true),
        ("FailedOver", Some("following"), "FailingOver FailOver(following)", true),
        ("Following", Some("promoted"), "Following Delete", false),
        ("Following", None, "Following", false),
    ] {
        let mut mirror = resource(target, "Following");
        mirror.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
        let plan = planned(&mirror, topics.map(observed).as_ref());
        assert_eq!(plan.needs_finalizer, waits);
        assert_eq!(summary(plan), expected);
    }
}

#[test]
fn failover_and_cancellation_do_not_depend_on_the_secret() {
    for (target, version, expected) in [
        ("Promoted", Some("2"), "Promoting Configure"),
        ("Promoted", None, "SecretMissing"),
        ("Following", None, "Following CancelPromotion(promoting)"),
        ("FailedOver", Some("2"), "FailingOver FailOver(promoting)"),
        ("FailedOver", None, "FailingOver FailOver(promoting)"),
    ] {
        let mirror = resource(target, "Promoting");
        let desired = validate(&mirror, |_| version.map(str::to_owned));
        assert_eq!(summary(plan(&mirror, desired, Some(&observed("promoting")))), expected);
    }
}

#[test]
fn only_a_mirror_with_the_same_source_is_adopted() {
    let other = ObservedMirror { bootstrap_servers: "c:1".into(), ..observed("following") };
    let mut mirror = resource("Following", "Following");
    assert_eq!(summary(planned(&mirror, Some(&other))), "Following Configure");
    (mirror.status, mirror.metadata.finalizers) = (None, None);
    assert_eq!(summary(planned(&mirror, Some(&other))), "MirrorExists");
    assert_eq!(summary(planned(&mirror, Some(&observed("following")))), "Starting Configure");

    let mut finished = resource("FailedOver", "FailedOver");
    finished.metadata.finalizers = None;
    assert_eq!(summary(planned(&finished, Some(&observed("following")))), "FailedOver");
}

#[test]
fn state_does_not_advance_before_the_first_sync() {
    let unsynced = ObservedMirror { last_sync_ms: -1, ..observed("following") };
    for (target, state) in [("Following", "Starting"), ("Promoted", "Promoting")] {
        assert_eq!(summary(planned(&resource(target, state), Some(&unsynced))), state);
    }
}

#[test]
fn complete_promotion_needs_neither_the_source_nor_the_secret() {
    let unsynced = ObservedMirror { last_sync_ms: -1, ..observed("promoted") };
    for state in ["Following", "Promoting"] {
        for version in [Some("1"), Some("2"), None] {
            let mirror = resource("Promoted", state);
            let desired = validate(&mirror, |_| version.map(str::to_owned));
            assert_eq!(summary(plan(&mirror, desired.clone(), Some(&unsynced))), "Promoting Close");
            let unsynced = ObservedMirror { last_sync_ms: -1, ..closed("promoted") };
            assert_eq!(summary(plan(&mirror, desired, Some(&unsynced))), "Promoted", "{state} {version:?}");
        }
    }
}

#[test]
fn rate_and_patterns_are_validated() {
    let mut mirror = resource("Following", "Starting");
    mirror.spec.rate = Some("2Ki".to_owned());
    assert_eq!(desired(&mirror).unwrap().settings["rate.bytes"], "2048");
    mirror.spec.topics = "(".to_owned();
    assert_eq!(summary(planned(&mirror, None)), "InvalidMirror");
}

#[test]
fn skipped_topic_stops_a_promotion_unless_it_is_accepted() {
    for (accepts, states, expected) in [
        (None, "following", "TopicsSkipped"),
        (None, "promoting", "Promoting CancelPromotion(promoting)"),
        (Some(true), "following", "Promoting Promote(following)"),
    ] {
        let mut mirror = resource("Promoted", "Promoting");
        mirror.spec.accept_differences = accepts;
        let observed = ObservedMirror { skipped_topics: vec!["a".into()], ..observed(states) };
        assert_eq!(summary(planned(&mirror, Some(&observed))), expected);
    }
}

#[test]
fn deletion_waits_while_only_the_source_has_records() {
    let mut late = closed("promoted");
    late.topics[0].partitions =
        vec![DescribedPartition { source_end: Offset(2), end: Offset(1), ..Default::default() }];
    for (accepts, expected) in [(None, "RecordsNotCopied"), (Some(true), "Promoted Delete")] {
        let mut mirror = resource("Promoted", "Promoted");
        mirror.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
        mirror.spec.accept_differences = accepts;
        assert_eq!(summary(planned(&mirror, Some(&late))), expected);
        mirror.status.as_mut().unwrap().records_not_copied = Some("promoted-0".to_owned());
        assert_eq!(summary(planned(&mirror, Some(&closed("promoted")))), expected);
    }
}

#[test]
fn failover_waits_for_the_lag_of_a_source_that_responds() {
    let started = "FailingOver FailOver(following)";
    for (state, error, accepts, expected) in [
        ("Following", None, None, "Following"),
        ("Following", Some("connection refused"), None, started),
        ("Following", None, Some(true), started),
        ("FailingOver", None, None, started),
    ] {
        let (mut mirror, mut behind) = (resource("FailedOver", state), observed("following"));
        mirror.spec.accept_differences = accepts;
        behind.topics[0].partitions = vec![DescribedPartition {
            source_end: Offset(2),
            end: Offset(1),
            error: error.map(Into::into),
            ..Default::default()
        }];
        assert_eq!(summary(planned(&mirror, Some(&behind))), expected, "{state} {error:?} {accepts:?}");
    }
}
