//! The timeline, and the keys of tiered topics.

use super::*;
use crate::controller::{RecordTimeline, ReplaceTimeline};
use crate::metadata::ResourceType::{Broker, Topic};
use crate::remote::{TIMELINE_KEY, Timeline};

const ENABLE: &str = "remote.storage.enable";

fn tiered_topic(name: &str) -> CreatableTopic {
    with_config(mk_topic(name, 1, 1), ENABLE, Some("true"))
}

/// Returns a cluster with the tiered topic `t` and a default retention of 100 bytes.
fn tiered_cluster() -> Quorum {
    let mut quorum = Quorum::new();
    quorum.0.settings.properties.set("remote.log.storage.system.enable", "true").unwrap();
    quorum.0.settings.properties.set("object.storage.url", "file:///objects").unwrap();
    quorum.alter(Broker, "", &[("log.retention.bytes", SET, Some("100"))]).unwrap();
    quorum.create(tiered_topic("t")).unwrap();
    quorum
}

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T, (ErrorCode, String)>, expected: &str) {
    let (code, message) = result.unwrap_err();
    assert!(code == ErrorCode::InvalidConfig && message.contains(expected), "{code:?}: {message}");
}

#[test]
fn first_timeline_stays_and_no_request_changes_it() {
    let mut quorum = tiered_cluster();
    assert_eq!(Timeline::of(quorum.image()), None);
    for random in [1, 2] {
        let proposed = Timeline::new(Timestamp(5), random);
        let (records, reply) = quorum.send(ControllerRequest::RecordTimeline(RecordTimeline { proposed }));
        assert_eq!((records.len(), reply), (1, ControllerReply::TimelineRecorded(())));
    }
    for result in [
        quorum.alter(Broker, "", &[(TIMELINE_KEY, SET, Some("x"))]),
        quorum.alter(Broker, "", &[(TIMELINE_KEY, DELETE, None)]),
        quorum.replace(Broker as i8, "", &[(TIMELINE_KEY, Some("x"))]),
    ] {
        assert_eq!(result.unwrap_err().0, ErrorCode::InvalidRequest);
    }
    assert_eq!(quorum.replace(Broker as i8, "", &[]), Ok(1));
    assert_eq!(Timeline::of(quorum.image()), Some(Timeline::new(Timestamp(5), 1)));
    let stored = quorum.image().config(&ConfigResource::new(Broker, ""));
    assert!(Properties::default().with_dynamic_values(stored, None).ignored.is_empty());
}

#[test]
fn tiering_needs_the_broker_key_and_a_topic_that_is_not_internal() {
    assert_invalid(Quorum::new().create(tiered_topic("t")), "disabled in the broker");
    assert_invalid(tiered_cluster().create(tiered_topic("__consumer_offsets")), "internal topic");
}

#[test]
fn rules_use_effective_values_and_apply_only_to_tiered_topics() {
    let mut quorum = tiered_cluster();
    quorum.create(mk_topic("local", 1, 1)).unwrap();
    quorum.alter(Topic, "t", &[("remote.log.copy.disable", SET, Some("true"))]).unwrap();
    for (key, value, expected) in [
        ("cleanup.policy", "delete,compact", "only supports topics with cleanup.policy=delete"),
        ("local.retention.bytes", "101", "must not be more than retention.bytes property value: 100"),
        ("remote.copy.lag.bytes", "101", "must not exceed local.retention.bytes (effective value: 100)"),
        ("remote.copy.lag.ms", "604800001", "must not exceed local.retention.ms"),
        ("local.retention.ms", "-1", "must not be -1 as retention.ms value is set as 604800000."),
        ("local.retention.ms", "5", "`local.retention.ms` and `retention.ms` must be set to the identical"),
    ] {
        assert_invalid(quorum.alter(Topic, "t", &[(key, SET, Some(value))]), expected);
        assert_eq!(quorum.alter(Topic, "local", &[(key, SET, Some(value))]), Ok(1));
    }
    quorum.replace(Topic as i8, "t", &[(ENABLE, Some("true")), ("local.retention.ms", Some("5"))]).unwrap();
    let config = quorum.image().topic_config(NodeId(1), "t", &Properties::default());
    assert!(config.remote_storage_enable && !config.remote_log_copy_disable);
    assert_eq!((config.local_retention_ms, config.local_retention_bytes), (5, 100));
    assert_eq!((config.remote_copy_lag_ms, config.remote_copy_lag_bytes), (0, 100));
}

#[test]
fn conflict_with_a_new_broker_default_does_not_block_other_keys() {
    let mut quorum = tiered_cluster();
    quorum.alter(Broker, "", &[("log.cleanup.policy", SET, Some("compact"))]).unwrap();
    assert_eq!(quorum.alter(Topic, "t", &[("segment.ms", SET, Some("5"))]), Ok(1));
    assert_invalid(quorum.alter(Topic, "t", &[("retention.ms", SET, Some("5"))]), "cleanup.policy");
}

#[test]
fn every_way_to_turn_the_tier_off_needs_delete_on_disable() {
    let mut quorum = tiered_cluster();
    for result in [
        quorum.alter(Topic, "t", &[(ENABLE, SET, Some("false"))]),
        quorum.alter(Topic, "t", &[(ENABLE, DELETE, None)]),
        quorum.replace(Topic as i8, "t", &[]),
    ] {
        assert_invalid(result, "without deleting remote data");
    }
    assert_eq!(quorum.replace(Topic as i8, "t", &[("remote.log.delete.on.disable", Some("true"))]), Ok(2));
}

#[test]
fn oldest_and_newest_predecessors_stay_when_their_list_is_full() {
    let (mut quorum, timeline) = (tiered_cluster(), |index| Timeline::new(Timestamp(index), 1));
    quorum.send(ControllerRequest::RecordTimeline(RecordTimeline { proposed: timeline(1) }));
    // The last request names a parent that was already replaced.
    for parent in (1..=66).chain([1]) {
        let request = ReplaceTimeline { parent: timeline(parent), proposed: timeline(parent + 1) };
        quorum.send(ControllerRequest::ReplaceTimeline(request));
    }
    assert_eq!(Timeline::of(quorum.image()), Some(timeline(67)));
    assert_eq!(
        Timeline::predecessors(quorum.image()),
        Vec::from_iter((4..=66).rev().chain([1]).map(timeline))
    );
}
