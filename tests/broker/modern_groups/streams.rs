//! Streams groups: internal topics, topic names and the settings that enable the protocol. `tests/differential` compares the
//! other responses with those of Apache Kafka.

use milena_protocol::ErrorCode;
use milena_protocol::messages::streams_group_describe::DescribedGroup;
use milena_protocol::messages::streams_group_heartbeat::{KeyValue, Subtopology, TopicInfo, Topology};

use super::*;

mod descriptions;

const GROUP: &str = "app";
const CHANGELOG: &str = "app-counts-changelog";
const MISSING_INTERNAL_TOPICS: i8 = 3;

fn beat(member_epoch: i32) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: "a".into(),
        member_epoch,
        ..Default::default()
    }
}

/// Returns the first heartbeat of a member of the group `app`, with one subtopology.
pub(crate) fn join(source: &str, state_changelog_topics: Vec<TopicInfo>) -> StreamsGroupHeartbeatRequest {
    let subtopology = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec![source.into()],
        state_changelog_topics,
        ..Default::default()
    };
    StreamsGroupHeartbeatRequest {
        process_id: Some("process".into()),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { epoch: 0, subtopologies: vec![subtopology] }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..beat(0)
    }
}

pub(crate) fn changelog(name: &str) -> TopicInfo {
    let topic_configs = vec![KeyValue { key: "cleanup.policy".into(), value: "compact".into() }];
    TopicInfo { name: name.into(), partitions: 0, replication_factor: 1, topic_configs }
}

/// Returns the detail of the status MISSING_INTERNAL_TOPICS in a successful response.
pub(crate) fn missing_topics(response: &StreamsGroupHeartbeatResponse) -> Option<String> {
    assert_eq!(response.error_code, 0, "{response:?}");
    let status = response.status.iter().flatten().find(|it| it.status_code == MISSING_INTERNAL_TOPICS)?;
    Some(status.status_detail.to_string())
}

fn describe(fixture: &Fixture, group: &str) -> DescribedGroup {
    let request = StreamsGroupDescribeRequest {
        group_ids: vec![group.into()],
        include_authorized_operations: true,
        ..Default::default()
    };
    fixture.call(&request).groups.remove(0)
}

fn next_heartbeat(fixture: &Fixture) -> StreamsGroupHeartbeatResponse {
    fixture.call(&beat(describe(fixture, GROUP).members[0].member_epoch))
}

/// Sends heartbeats until the member gets active tasks, and returns their partitions.
fn await_tasks(fixture: &Fixture) -> Vec<i32> {
    eventually("active tasks", TIMEOUT, || Some(next_heartbeat(fixture).active_tasks?.pop()?.partitions))
}

/// A member joins in the first phase, and keeps its epoch and its tasks in the others.
pub(super) fn run_phase(fixture: &Fixture, phase: usize) {
    if phase == 0 {
        fixture.call(&join("two", vec![changelog(CHANGELOG)]));
        await_tasks(fixture);
    }
    let response = next_heartbeat(fixture);
    fixture.record((missing_topics(&response), response.member_epoch, response.active_tasks));
    // Kafka describes the partition counts that a heartbeat has derived only after the coordinator's next write.
    fixture.commit(9, (GROUP, &response.member_id, response.member_epoch), 0);
    fixture.record(describe(fixture, GROUP));
}

fn restart_with(fixture: &mut Fixture, key: &str, value: &str) {
    fixture.broker.stop();
    fixture.broker.restart_with(&[(key, value)]).unwrap();
    fixture.reconnect();
    fixture.await_coordinator();
}

#[test]
fn internal_topic_is_created_without_auto_creation_and_again_after_its_deletion() {
    let mut fixture = Fixture::start(Flavor::Milena);
    restart_with(&mut fixture, "auto.create.topics.enable", "false");
    let joined = fixture.call(&join("four", vec![changelog(CHANGELOG)]));
    assert!(missing_topics(&joined).unwrap().contains(CHANGELOG));
    assert_eq!(await_tasks(&fixture), [0, 1, 2, 3]);
    assert_eq!(describe(&fixture, GROUP).group_state, "Stable");
    let tasks =
        streams_group_heartbeat::RequestTaskIds { subtopology_id: "0".into(), partitions: vec![0, 1, 2, 3] };
    let report = StreamsGroupHeartbeatRequest {
        active_tasks: Some(vec![tasks]),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..beat(describe(&fixture, GROUP).members[0].member_epoch)
    };
    assert_eq!(fixture.call(&report).error_code, 0);

    let described = fixture.call(&request::describe_config(2, CHANGELOG, Some("cleanup.policy")));
    assert_eq!(described.results[0].configs[0].value.as_deref(), Some("compact"));

    let deleted = fixture.call(&request::delete_topic(CHANGELOG, 30_000));
    assert_eq!(deleted.responses[0].error_code, 0);
    for is_missing in [true, false] {
        eventually("a new status", TIMEOUT, || {
            (missing_topics(&next_heartbeat(&fixture)).is_some() == is_missing).then_some(())
        });
    }
}

#[test]
fn failed_creation_is_reported_with_the_heartbeat_interval_of_the_group() {
    let fixture = Fixture::start(Flavor::Milena);
    fixture.call(&request::set_config(32, GROUP, "streams.heartbeat.interval.ms", "6000"));
    let joined =
        fixture.call(&join("two", vec![TopicInfo { replication_factor: 3, ..changelog(CHANGELOG) }]));
    assert!(missing_topics(&joined).is_some() && joined.heartbeat_interval_ms < 5_000, "{joined:?}");
    let expected = format!("; Creation failed: {CHANGELOG} (Unable to replicate");
    let failed = eventually("the controller's error", TIMEOUT, || {
        let response = next_heartbeat(&fixture);
        missing_topics(&response)?.contains(&expected).then_some(response)
    });
    assert_eq!(failed.heartbeat_interval_ms, 6_000);
    eventually("the state in the metrics", TIMEOUT, || {
        fixture.broker.metrics().unwrap().contains("milena_groups{state=\"NotReady\"} 1").then_some(())
    });
}

#[test]
fn corrected_topic_settings_are_accepted_after_the_group_is_deleted() {
    let fixture = Fixture::start(Flavor::Milena);
    let invalid = join("two", vec![TopicInfo { replication_factor: 3, ..changelog(CHANGELOG) }]);
    assert!(missing_topics(&fixture.call(&invalid)).is_some());
    assert_eq!(fixture.call(&beat(-1)).error_code, 0);
    let corrected = join("two", vec![changelog(CHANGELOG)]);
    assert_eq!(ErrorCode::from(fixture.call(&corrected).error_code), ErrorCode::InvalidRequest);
    fixture.delete(GROUP);
    assert_eq!(fixture.call(&corrected).error_code, 0);
    assert_eq!(await_tasks(&fixture), [0, 1]);
}

#[test]
fn topology_with_a_prohibited_or_invalid_topic_creates_no_group() {
    let fixture = Fixture::start(Flavor::Milena);
    let prohibited =
        "Use of Kafka internal topics __transaction_state in a Kafka Streams topology is prohibited.";
    for (source, store, message) in [
        ("a b", "__transaction_state", prohibited),
        ("__transaction_state", "__transaction_state", prohibited),
        ("a b", "..", "Topic names a b,.. are not valid topic names."),
        ("two", "", "Topic names  are not valid topic names."),
    ] {
        let response = fixture.call(&join(source, vec![changelog(store)]));
        assert_eq!(ErrorCode::from(response.error_code), ErrorCode::StreamsInvalidTopology);
        assert_eq!(response.error_message.as_deref(), Some(message));
    }
    let codes = [GROUP, ""].map(|group| ErrorCode::from(describe(&fixture, group).error_code));
    assert_eq!(codes, [ErrorCode::GroupIdNotFound, ErrorCode::InvalidGroupId]);
}

#[test]
fn protocol_needs_the_feature_and_the_broker_setting() {
    let set_level = |fixture: &Fixture, max_version_level: i16, upgrade_type: i8| {
        let update = update_features::FeatureUpdateKey {
            feature: "streams.version".into(),
            max_version_level,
            upgrade_type,
            ..Default::default()
        };
        let request =
            UpdateFeaturesRequest { timeout_ms: 30_000, feature_updates: vec![update], validate_only: false };
        assert_eq!(fixture.call(&request).error_code, 0);
    };
    let assert_disabled = |fixture: &Fixture, remedy: &str| {
        let (joined, described) = (fixture.call(&join("two", Vec::new())), describe(fixture, GROUP));
        assert_eq!([joined.error_code, described.error_code], [ErrorCode::UnsupportedVersion.code(); 2]);
        assert!(joined.error_message.as_deref().unwrap().contains(remedy), "{joined:?}");
    };
    let mut fixture = Fixture::start(Flavor::Milena);
    set_level(&fixture, 0, 2);
    fixture.restart_as(Flavor::Milena);
    assert_disabled(&fixture, "kafka-features upgrade --feature streams.version=1");
    set_level(&fixture, 1, 1);
    eventually("a member", TIMEOUT, || {
        (fixture.call(&join("two", Vec::new())).error_code == 0).then_some(())
    });
    restart_with(&mut fixture, "group.coordinator.rebalance.protocols", "classic,consumer");
    assert_disabled(&fixture, "group.coordinator.rebalance.protocols does not list streams");
}
