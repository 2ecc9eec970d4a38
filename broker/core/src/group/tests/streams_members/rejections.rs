//! Tests of the streams group heartbeats that the coordinator rejects.

use super::*;
use crate::group::settings::{
    MEMBER_METADATA_BYTES_MAX, NAME_BYTES_MAX, SUBTOPOLOGY_ID_BYTES_MAX, TASKS_MAX,
};

/// Changes a valid request with this epoch, and expects INVALID_REQUEST with a message that contains `expected`.
fn check(epoch: i32, change: impl FnOnce(&mut HeartbeatRequest), expected: &str) {
    let mut fixture = with_topics(&[]);
    accepted(&mut fixture, joining("a"));
    fixture.pass_ms(1);
    let mut request = Client { epoch, ..Client::new("a") }.request();
    change(&mut request);
    let rejection = rejected(&mut fixture, request);
    assert_eq!(rejection.code, ErrorCode::InvalidRequest, "{expected}");
    let message = rejection.text();
    assert!(message.contains(expected), "{message}");
}

fn text(length: usize) -> ByteString {
    "x".repeat(length).into()
}

fn without_partitions(subtopology_id: ByteString, count: usize) -> Vec<RequestTaskIds> {
    vec![RequestTaskIds { subtopology_id, partitions: Vec::new() }; count]
}

#[test]
fn unsupported_features_are_rejected() {
    let mut with_regex = topology(0, SOURCE);
    with_regex.subtopologies[0].source_topic_regex.push("truck.*".into());
    check(0, |it| it.topology = Some(with_regex), "Regular expressions");
    check(0, |it| it.topology = Some(topology(0, "other")), "Topology updates");
    check(0, |it| it.topology = Some(topology(1, SOURCE)), "Topology updates");
}

#[test]
fn invalid_fields_are_rejected() {
    check(0, |it| it.member_id = " ".into(), "MemberId can't");
    check(0, |it| it.group_id = "".into(), "GroupId can't");
    check(0, |it| it.instance_id = Some("".into()), "InstanceId can't be empty");
    check(2, |it| it.task_end_offsets = Some(vec![Default::default(); 2]), "duplicate entry");
    check(2, |it| it.warmup_tasks = Some(task_list(&[2])), "Task 2 for subtopology 0");
    check(0, |it| it.rack_id = Some("".into()), "RackId can't");
    check(0, |it| it.rebalance_timeout_ms = -1, "RebalanceTimeoutMs");
    check(0, |it| it.active_tasks = Some(task_list(&[0])), "ActiveTasks must");
    check(0, |it| it.standby_tasks = None, "StandbyTasks must");
    check(0, |it| it.warmup_tasks = None, "WarmupTasks must");
    check(0, |it| it.topology = None, "Topology must");
    check(2, |it| it.member_epoch = -2, "InstanceId can't be null");
    check(2, |it| it.member_epoch = -3, "MemberEpoch is -3");
    check(2, |it| it.standby_tasks = None, "all must be non-null");
    check(2, |it| it.topology = Some(topology(0, SOURCE)), "Topology can only");
    check(2, |it| it.active_tasks = Some(task_list(&[1, 2])), "Task 2 for subtopology 0");
    check(2, |it| it.standby_tasks = Some(task_list(&[-1])), "Task -1 for subtopology 0");
    check(2, |it| it.active_tasks = Some(without_partitions("1".into(), 1)), "Subtopology 1 does not");
}

#[test]
fn requests_above_the_limits_are_rejected() {
    let (long_id, partitions) = (text(SUBTOPOLOGY_ID_BYTES_MAX + 1), vec![0; TASKS_MAX + 1]);
    check(0, |it| it.group_id = text(NAME_BYTES_MAX + 1), "bytes in GroupId");
    check(2, |it| it.rack_id = Some(text(MEMBER_METADATA_BYTES_MAX)), "bytes in MemberId");
    check(0, |it| it.instance_id = Some(text(MEMBER_METADATA_BYTES_MAX)), "bytes in MemberId");
    check(0, |it| it.client_tags = Some(vec![KeyValue::default(); 200]), "bytes in MemberId");
    check(2, |it| it.active_tasks = Some(task_list(&partitions)), "tasks of one type");
    check(
        2,
        |it| it.standby_tasks = Some(without_partitions("0".into(), TASKS_MAX + 1)),
        "tasks of one type",
    );
    check(2, |it| it.active_tasks = Some(without_partitions(long_id, 1)), "bytes in a SubtopologyId");
    // The process id has one byte.
    assert_eq!(
        accepted(&mut with_topics(&[]), joining(&text(MEMBER_METADATA_BYTES_MAX - 1))).member_epoch,
        2
    );
}

#[test]
fn invalid_topology_creates_no_group() {
    let (mut fixture, mut invalid) = (Fixture::new(), topology(0, SOURCE));
    invalid.subtopologies[0].state_changelog_topics[0].partitions = 1;
    let request = HeartbeatRequest { topology: Some(invalid), ..joining("a") };
    assert_eq!(rejected(&mut fixture, request).code, ErrorCode::StreamsInvalidTopology);
    for epoch in [-1, 1] {
        let request = Client { epoch, ..Client::new("a") }.request();
        assert_eq!(rejected(&mut fixture, request).code, ErrorCode::GroupIdNotFound);
    }
}

#[test]
fn older_topology_gets_a_status_instead_of_an_error() {
    let mut fixture = with_topics(&[]);
    accepted(&mut fixture, HeartbeatRequest { topology: Some(topology(1, SOURCE)), ..joining("a") });
    let request = HeartbeatRequest { topology: Some(topology(0, "other")), ..joining("b") };
    assert_eq!(status_codes(&accepted(&mut fixture, request)), [0]);
}

#[test]
fn only_known_members_join_a_full_group() {
    let mut fixture = with_topics(&[("max.size", "1")]);
    let joined = accepted(&mut fixture, joining("a"));
    assert_eq!(rejected(&mut fixture, joining("b")).code, ErrorCode::GroupMaxSizeReached);
    assert_eq!(accepted(&mut fixture, joining("a")), joined);
}

#[test]
fn previous_epoch_is_accepted_only_with_assigned_tasks() {
    let mut fixture = with_topics(&[]);
    let [member, _] = settled(&mut fixture, ["a", "b"].map(Client::new));
    let previous = Client { epoch: 2, has_reported: false, ..member };
    for (client, code) in [
        (Client { epoch: 1, ..previous.clone() }, ErrorCode::FencedMemberEpoch),
        (Client { epoch: 4, ..previous.clone() }, ErrorCode::FencedMemberEpoch),
        (Client { has_reported: true, ..previous.clone() }, ErrorCode::FencedMemberEpoch),
        (Client { active: vec![0, 1], ..previous.clone() }, ErrorCode::FencedMemberEpoch),
        (Client { standby: vec![1], ..previous.clone() }, ErrorCode::FencedMemberEpoch),
        (Client { epoch: 3, ..Client::new("c") }, ErrorCode::UnknownMemberId),
        (Client { epoch: -1, ..Client::new("c") }, ErrorCode::UnknownMemberId),
    ] {
        assert_eq!(rejected(&mut fixture, client.request()).code, code, "{client:?}");
    }
    let response = accepted(&mut fixture, previous.request());
    assert_eq!((response.member_epoch, response.active_tasks.is_some()), (3, true));
}
