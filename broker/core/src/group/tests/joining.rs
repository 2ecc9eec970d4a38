//! JoinGroup, Heartbeat, LeaveGroup.

use super::*;

fn join_error(fixture: &mut Fixture, request: JoinGroup) -> ErrorCode {
    match fixture.call(Request::Join(request)) {
        Reply::Join(Err(rejection)) => rejection.error,
        other => panic!("not rejected: {other:?}"),
    }
}

#[test]
fn new_member_is_given_an_id_and_the_group_is_written() {
    let mut coordinator = Coordinator::new(GroupSettings::default());
    let now = Timestamp(1_000);
    let outcome = coordinator.handle(now, CallId(1), Request::Join(join("dashboard")));
    let created = ClassicGroup::new(GROUP.into()).empty_record(0, now);
    let member = ByteString::from(format!("dashboard-{}", Uuid::nil()));
    let reply = Reply::Join(Err(JoinRejection { error: ErrorCode::MemberIdRequired, member }));
    assert_eq!(
        outcome,
        Outcome { records: vec![created], replies: vec![(CallId(1), reply)], ..Outcome::default() }
    );
}

#[test]
fn first_generation_waits_for_the_initial_delay() {
    let mut fixture = Fixture::new();
    let (member, call_id) = fixture.join_new("a");
    fixture.pass_ms(DELAY_MS - 1);
    assert_eq!(fixture.poll(call_id), None);
    fixture.pass_ms(1);
    let joined = fixture.joined(call_id);
    assert_eq!((joined.generation, &joined.leader, &joined.member), (1, &member, &member));
    assert_eq!(joined.protocol, Some("range".into()));
    assert_eq!(joined.members.len(), 1);
    assert_eq!(fixture.state(), "CompletingRebalance");
}

#[test]
fn members_that_arrive_during_the_initial_delay_extend_it() {
    let mut fixture = Fixture::new();
    let (_, first) = fixture.join_new("a");
    fixture.pass_ms(DELAY_MS - 1);
    let (_, second) = fixture.join_new("b");
    fixture.pass_ms(2);
    assert_eq!(fixture.poll(first), None);
    fixture.pass_ms(DELAY_MS);
    let (first, second) = (fixture.joined(first), fixture.joined(second));
    assert_eq!((first.generation, second.generation), (1, 1));
    assert_eq!(first.members.len() + second.members.len(), 2, "only the leader receives the member list");
}

#[test]
fn members_that_start_together_form_one_generation_even_without_a_delay() {
    let mut fixture =
        Fixture::with(GroupSettings { group_initial_rebalance_delay_ms: 0, ..GroupSettings::default() });
    let (_, first) = fixture.join_new("a");
    fixture.pass_ms(2);
    let (_, second) = fixture.join_new("b");
    fixture.pass_ms(10);
    assert_eq!((fixture.joined(first).generation, fixture.joined(second).generation), (1, 1));
}

#[test]
fn members_below_version_4_are_admitted_at_once() {
    let mut fixture = Fixture::new();
    let old = |name| JoinGroup { requires_known_member: false, may_skip_assignment: false, ..join(name) };
    let call_id = fixture.send(Request::Join(old("a")));
    assert_eq!(fixture.state(), "PreparingRebalance");
    fixture.pass_ms(DELAY_MS);
    assert_eq!(fixture.joined(call_id).generation, 1);
}

#[test]
fn second_member_makes_the_first_join_again() {
    let mut fixture = Fixture::new();
    let a = fixture.stable(&["a"]).remove(0);
    assert_eq!(fixture.heartbeat(&a, 1), Ok(()));
    let (b, joining) = fixture.join_new("b");
    assert_eq!(fixture.heartbeat(&a, 1), Err(ErrorCode::RebalanceInProgress));
    assert_eq!(fixture.poll(joining), None);
    let rejoining = fixture.rejoin("a", &a);
    let (a_joined, b_joined) = (fixture.joined(rejoining), fixture.joined(joining));
    assert_eq!((a_joined.generation, b_joined.generation), (2, 2));
    assert_eq!(a_joined.leader, a);
    fixture.settle(&[a.clone(), b.clone()], &a);
    assert_eq!(fixture.heartbeat(&a, 1), Err(ErrorCode::IllegalGeneration));
    assert_eq!(fixture.heartbeat(&b, 2), Ok(()));
}

#[test]
fn member_that_does_not_rejoin_in_time_is_left_behind() {
    let mut fixture = Fixture::new();
    let a = fixture.stable(&["a"]).remove(0);
    let (b, joining) = fixture.join_new("b");
    for _ in 0..REBALANCE_MS / 5_000 {
        fixture.pass_ms(5_000);
        if fixture.state() == "PreparingRebalance" {
            assert_eq!(fixture.heartbeat(&a, 1), Err(ErrorCode::RebalanceInProgress));
        }
    }
    let joined = fixture.joined(joining);
    assert_eq!((&joined.leader, joined.members.len()), (&b, 1));
    assert_eq!(fixture.heartbeat(&a, 2), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn repeated_join_while_completing_gets_the_same_response() {
    let mut fixture = Fixture::new();
    let (member, call_id) = fixture.join_new("a");
    fixture.pass_ms(DELAY_MS);
    let first = fixture.joined(call_id);
    let again = fixture.rejoin("a", &member);
    assert_eq!(fixture.joined(again), first);
}

#[test]
fn repeated_join_fails_the_pending_one() {
    let mut fixture = Fixture::new();
    let (member, first) = fixture.join_new("a");
    let second = fixture.rejoin("a", &member);
    let Some(Reply::Join(Err(superseded))) = fixture.poll(first) else { panic!("the first call ends") };
    assert_eq!(superseded.error, ErrorCode::RebalanceInProgress);
    fixture.pass_ms(DELAY_MS);
    assert_eq!(fixture.joined(second).generation, 1);
}

#[test]
fn follower_of_a_stable_group_rejoins_without_a_rebalance_and_the_leader_does_not() {
    let mut fixture = Fixture::new();
    let members = fixture.stable(&["a", "b"]);
    let leader = fixture.group().leader.clone().unwrap();
    let follower = members.iter().find(|member| **member != leader).unwrap().clone();
    let again = fixture.rejoin("x", &follower);
    assert_eq!(fixture.joined(again).generation, 1);
    assert_eq!(fixture.state(), "Stable");
    let pending = fixture.rejoin("x", &leader);
    assert_eq!(fixture.poll(pending), None);
    assert_eq!(fixture.state(), "PreparingRebalance");
}

#[test]
fn follower_that_changes_its_subscription_sets_off_a_rebalance() {
    let mut fixture = Fixture::new();
    let members = fixture.stable(&["a", "b"]);
    let leader = fixture.group().leader.clone().unwrap();
    let follower = members.iter().find(|member| **member != leader).unwrap().clone();
    let protocols = vec![Protocol { name: "range".into(), metadata: subscription("other") }];
    fixture.send(Request::Join(JoinGroup { member: follower, protocols, ..join("x") }));
    assert_eq!(fixture.state(), "PreparingRebalance");
}

#[test]
fn protocol_with_most_votes_wins_among_those_that_all_support() {
    let mut fixture = Fixture::new();
    let voting = |name, protocols: [&'static str; 2]| JoinGroup {
        requires_known_member: false,
        protocols: protocols.into_iter().map(protocol).collect(),
        random: Uuid::from_u128(u128::from(name == "a")),
        ..join(name)
    };
    let a = fixture.send(Request::Join(voting("a", ["range", "sticky"])));
    fixture.send(Request::Join(voting("b", ["sticky", "range"])));
    fixture.send(Request::Join(voting("c", ["sticky", "range"])));
    fixture.pass_ms(DELAY_MS * 2);
    assert_eq!(fixture.joined(a).protocol, Some("sticky".into()));
}

#[test]
fn invalid_joins_are_rejected() {
    let mut fixture = Fixture::new();
    fixture.stable(&["a"]);
    let other_type = JoinGroup { protocol_type: "connect".into(), ..join("b") };
    assert_eq!(join_error(&mut fixture, other_type), ErrorCode::InconsistentGroupProtocol);
    let other_protocol = JoinGroup { protocols: vec![protocol("sticky")], ..join("b") };
    assert_eq!(join_error(&mut fixture, other_protocol), ErrorCode::InconsistentGroupProtocol);
    let too_short = JoinGroup { session_timeout_ms: 5_999, ..join("b") };
    assert_eq!(join_error(&mut fixture, too_short), ErrorCode::InvalidSessionTimeout);
    let too_long = JoinGroup { session_timeout_ms: 1_800_001, ..join("b") };
    assert_eq!(join_error(&mut fixture, too_long), ErrorCode::InvalidSessionTimeout);
    let nameless = JoinGroup { group: ByteString::new(), ..join("b") };
    assert_eq!(join_error(&mut fixture, nameless), ErrorCode::InvalidGroupId);
    let unknown = JoinGroup { member: "absent".into(), ..join("b") };
    assert_eq!(join_error(&mut fixture, unknown), ErrorCode::UnknownMemberId);
    let elsewhere = JoinGroup { member: "absent".into(), group: "elsewhere".into(), ..join("b") };
    assert_eq!(join_error(&mut fixture, elsewhere), ErrorCode::UnknownMemberId);
}

#[test]
fn full_group_rejects_a_new_member() {
    let mut fixture = Fixture::with(GroupSettings { group_max_size: 1, ..GroupSettings::default() });
    fixture.stable(&["a"]);
    assert_eq!(join_error(&mut fixture, join("b")), ErrorCode::GroupMaxSizeReached);
    assert_eq!(fixture.state(), "Stable");
}

#[test]
fn last_member_leaves_an_empty_generation_in_the_log() {
    let mut fixture = Fixture::new();
    let a = fixture.stable(&["a"]).remove(0);
    let call_id = CallId(99);
    let leave = Request::Leave(LeaveGroup { group: GROUP.into(), members: vec![(a.clone(), None)] });
    let outcome = fixture.coordinator.handle(fixture.now, call_id, leave);
    let left = LeaveResult { member: a.clone(), instance: None, error: ErrorCode::None };
    assert_eq!(outcome.replies, [(call_id, Reply::Leave(vec![left]))]);
    assert_eq!(outcome.records, [fixture.group().empty_record(2, fixture.now)]);
    fixture.apply(outcome);
    assert_eq!(fixture.state(), "Empty");
    assert_eq!(fixture.group().generation, 2);
    assert_eq!(fixture.heartbeat(&a, 2), Err(ErrorCode::UnknownMemberId));
    assert_eq!(fixture.leave(&a), ErrorCode::UnknownMemberId);
}

#[test]
fn empty_generation_that_the_log_rejected_is_retried() {
    let mut fixture = Fixture::new();
    let a = fixture.stable(&["a"]).remove(0);
    fixture.rejects_appends = true;
    fixture.send(Request::Leave(LeaveGroup { group: GROUP.into(), members: vec![(a, None)] }));
    assert_eq!((fixture.state(), fixture.group().generation), ("PreparingRebalance", 1));
    fixture.rejects_appends = false;
    fixture.pass_ms(2_000);
    assert_eq!((fixture.state(), fixture.group().generation), ("Empty", 2));
}

#[test]
fn pending_member_can_leave() {
    let mut fixture = Fixture::new();
    fixture.stable(&["a"]);
    let Reply::Join(Err(pending)) = fixture.call(Request::Join(join("b"))) else {
        panic!("an id is required")
    };
    assert_eq!(fixture.leave(&pending.member), ErrorCode::None);
    assert_eq!(
        join_error(&mut fixture, JoinGroup { member: pending.member, ..join("b") }),
        ErrorCode::UnknownMemberId
    );
}

#[test]
fn member_with_too_many_protocols_is_rejected() {
    let mut fixture = Fixture::new();
    let protocols = vec![protocol("range"); settings::PROTOCOLS_MAX + 1];
    let Reply::Join(Err(rejection)) = fixture.call(Request::Join(JoinGroup { protocols, ..join("a") }))
    else {
        panic!("admitted")
    };
    assert_eq!((rejection.error, fixture.state()), (ErrorCode::InconsistentGroupProtocol, "Dead"));
}

#[test]
fn names_that_a_record_cannot_hold_are_rejected() {
    let long = || ByteString::from("x".repeat(i16::MAX as usize + 1));
    let mut fixture = Fixture::new();
    assert_eq!(join_error(&mut fixture, JoinGroup { group: long(), ..join("a") }), ErrorCode::InvalidGroupId);
    let named = JoinGroup { instance: Some(long()), ..join("a") };
    assert_eq!(join_error(&mut fixture, named), ErrorCode::InvalidRequest);
    let long_type = JoinGroup { protocol_type: long(), ..join("a") };
    assert_eq!(join_error(&mut fixture, long_type), ErrorCode::InconsistentGroupProtocol);
    let protocols = vec![Protocol { name: long(), metadata: Bytes::new() }];
    let unnamed = JoinGroup { protocols, ..join("a") };
    assert_eq!(join_error(&mut fixture, unnamed), ErrorCode::InconsistentGroupProtocol);
    let longest = JoinGroup { client_id: "x".repeat(i16::MAX as usize).into(), ..join("a") };
    let Reply::Join(Err(rejection)) = fixture.call(Request::Join(longest)) else {
        panic!("an id is required")
    };
    assert_eq!((rejection.error, rejection.member.len()), (ErrorCode::MemberIdRequired, i16::MAX as usize));
}

#[test]
fn any_rebalance_timeout_is_taken() {
    for rebalance_timeout_ms in [i32::MIN, -1, 0, i32::MAX] {
        let mut fixture = Fixture::new();
        let request = JoinGroup { rebalance_timeout_ms, requires_known_member: false, ..join("a") };
        let call_id = fixture.send(Request::Join(request));
        fixture.pass_ms(DELAY_MS * 2);
        assert_eq!(fixture.joined(call_id).generation, 1);
    }
}

#[test]
fn group_keeps_no_part_of_a_request() {
    let frame = Bytes::from(b"group client instance range metadata consumer".to_vec());
    let part = |range: std::ops::Range<usize>| frame.slice(range);
    let text = |range| ByteString::try_from(part(range)).unwrap();
    let mut fixture = Fixture::new();
    let request = JoinGroup {
        group: text(0..5),
        client_id: text(6..12),
        instance: Some(text(13..21)),
        protocols: vec![Protocol { name: text(22..27), metadata: part(28..36) }],
        protocol_type: text(37..45),
        ..join("a")
    };
    fixture.call(Request::Commit(CommitOffsets {
        caller: Caller { group: text(0..5), generation: -1, ..Caller::default() },
        retention_time_ms: -1,
        knows_member_epochs: true,
        topics: vec![TopicCommit {
            name: text(6..12),
            id: topic_id(),
            partitions: vec![PartitionCommit {
                index: PartitionIndex(0),
                offset: Offset(1),
                leader_epoch: LeaderEpoch(0),
                metadata: Some(text(28..36)),
            }],
        }],
        transaction: None,
    }));
    let call_id = fixture.send(Request::Join(request));
    fixture.pass_ms(DELAY_MS * 2);
    let joined = fixture.joined(call_id);
    fixture.call(Request::Sync(SyncGroup {
        caller: Caller {
            group: text(0..5),
            member: joined.member.clone(),
            instance: Some(text(13..21)),
            generation: joined.generation,
        },
        protocol_type: None,
        protocol: None,
        assignments: vec![(joined.member, part(28..36))],
    }));
    fixture.inbox.clear();
    fixture.log.clear();
    assert_eq!(fixture.coordinator.groups.classic("group").unwrap().members.len(), 1);
    assert!(frame.is_unique());
}
