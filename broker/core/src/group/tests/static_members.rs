//! Static members (KIP-345).

use super::*;

fn static_join(instance: &'static str) -> JoinGroup {
    JoinGroup { instance: Some(instance.into()), ..join("truck") }
}

fn named(random: u128, instance: &'static str) -> JoinGroup {
    JoinGroup { random: Uuid::from_u128(random), ..static_join(instance) }
}

/// Creates a stable group of static members with these instance ids. Returns their member ids.
fn stable(fixture: &mut Fixture, instances: &[&'static str]) -> Vec<ByteString> {
    let call_ids: Vec<_> =
        instances.iter().map(|instance| fixture.send(Request::Join(static_join(instance)))).collect();
    fixture.pass_ms(DELAY_MS * 2);
    let joined: Vec<_> = call_ids.into_iter().map(|call_id| fixture.joined(call_id)).collect();
    let members: Vec<_> = joined.iter().map(|joined| joined.member.clone()).collect();
    fixture.settle(&members, &joined[0].leader);
    members
}

fn with_instance(member: &ByteString, instance: &'static str, generation: i32) -> Caller {
    Caller { instance: Some(instance.into()), ..caller(member, generation) }
}

#[test]
fn static_member_needs_no_round_trip_for_its_id() {
    let mut fixture = Fixture::new();
    let member = stable(&mut fixture, &["i1"]).remove(0);
    assert_eq!(member, format!("i1-{}", Uuid::nil()));
}

#[test]
fn returning_static_member_keeps_its_assignment_without_a_rebalance() {
    let mut fixture = Fixture::new();
    let members = stable(&mut fixture, &["i1", "i2"]);
    let call_id = fixture.send(Request::Join(named(9, "i1")));
    let joined = fixture.joined(call_id);
    assert_eq!((joined.generation, fixture.state()), (1, "Stable"));
    assert_ne!(joined.member, members[0]);
    let again = fixture.sync(&joined.member, 1, Vec::new());
    assert_eq!(fixture.synced(again), assignment_for(&members[0]));

    let old = fixture.call(Request::Heartbeat(with_instance(&members[0], "i1", 1)));
    assert_eq!(old, Reply::Heartbeat(Err(ErrorCode::FencedInstanceId)));
    let new = fixture.call(Request::Heartbeat(with_instance(&joined.member, "i1", 1)));
    assert_eq!(new, Reply::Heartbeat(Ok(())));
}

#[test]
fn return_of_a_static_member_is_known_to_the_next_coordinator() {
    let mut fixture = Fixture::new();
    stable(&mut fixture, &["i1", "i2"]);
    let call_id = fixture.send(Request::Join(named(9, "i1")));
    let member = fixture.joined(call_id).member;
    fixture.fail_over();
    let alive = fixture.call(Request::Heartbeat(with_instance(&member, "i1", 1)));
    assert_eq!(alive, Reply::Heartbeat(Ok(())));
}

#[test]
fn replacement_that_the_log_rejected_leaves_the_old_member_in_place() {
    let mut fixture = Fixture::new();
    let members = stable(&mut fixture, &["i1"]);
    fixture.rejects_appends = true;
    fixture.send(Request::Join(named(9, "i1")));
    fixture.rejects_appends = false;
    let alive = fixture.call(Request::Heartbeat(with_instance(&members[0], "i1", 1)));
    assert_eq!(alive, Reply::Heartbeat(Ok(())));
}

#[test]
fn returning_static_leader_is_told_to_skip_the_assignment() {
    let mut fixture = Fixture::new();
    let members = stable(&mut fixture, &["i1"]);
    let call_id = fixture.send(Request::Join(named(9, "i1")));
    let joined = fixture.joined(call_id);
    assert_eq!((joined.skip_assignment, &joined.leader, joined.members.len()), (true, &joined.member, 1));

    let older = JoinGroup { may_skip_assignment: false, ..named(10, "i1") };
    let call_id = fixture.send(Request::Join(older));
    let again = fixture.joined(call_id);
    assert!(!again.skip_assignment && again.members.is_empty());
    assert_eq!(again.leader, joined.member, "an older client must not see itself as the leader");
    assert_ne!(again.leader, members[0]);
}

#[test]
fn returning_static_member_with_another_preference_sets_off_a_rebalance() {
    let mut fixture = Fixture::new();
    stable(&mut fixture, &["i1"]);
    let protocols = vec![protocol("roundrobin")];
    fixture.send(Request::Join(JoinGroup { protocols, ..named(9, "i1") }));
    assert_eq!(fixture.group().protocol, Some("roundrobin".into()));
    assert_eq!((fixture.state(), fixture.group().generation), ("CompletingRebalance", 2));
}

#[test]
fn pending_static_member_is_fenced_by_a_duplicate_instance() {
    let mut fixture = Fixture::new();
    let first = fixture.send(Request::Join(static_join("i1")));
    let second = fixture.send(Request::Join(named(9, "i1")));
    let Some(Reply::Join(Err(rejection))) = fixture.poll(first) else { panic!("the first is fenced") };
    assert_eq!(rejection.error, ErrorCode::FencedInstanceId);
    fixture.pass_ms(DELAY_MS * 2);
    assert_eq!(fixture.joined(second).members.len(), 1);
}

#[test]
fn unknown_instance_and_wrong_instance_are_told_apart() {
    let mut fixture = Fixture::new();
    let members = stable(&mut fixture, &["i1", "i2"]);
    let unknown = fixture.call(Request::Heartbeat(with_instance(&members[0], "i9", 1)));
    assert_eq!(unknown, Reply::Heartbeat(Err(ErrorCode::UnknownMemberId)));
    let wrong = fixture.call(Request::Heartbeat(with_instance(&members[0], "i2", 1)));
    assert_eq!(wrong, Reply::Heartbeat(Err(ErrorCode::FencedInstanceId)));
    let Reply::Commit(Err(error)) = fixture.call(commit(with_instance(&members[0], "i2", 1), 5)) else {
        panic!("expected an error");
    };
    assert_eq!(error, ErrorCode::FencedInstanceId);
}

#[test]
fn administrator_removes_a_static_member_by_its_instance() {
    let mut fixture = Fixture::new();
    stable(&mut fixture, &["i1", "i2"]);
    let members = vec![(ByteString::new(), Some("i1".into())), (ByteString::new(), Some("i9".into()))];
    let Reply::Leave(left) = fixture.call(Request::Leave(LeaveGroup { group: GROUP.into(), members })) else {
        panic!("expected a result per member");
    };
    let errors: Vec<_> = left.iter().map(|left| left.error).collect();
    assert_eq!(errors, [ErrorCode::None, ErrorCode::UnknownMemberId]);
    assert_eq!((fixture.state(), fixture.group().members.len()), ("PreparingRebalance", 1));
}

#[test]
fn silent_static_member_outlives_a_rebalance_but_not_its_session() {
    let mut fixture = Fixture::new();
    let members = stable(&mut fixture, &["i1", "i2"]);
    let leader = fixture.group().leader.clone().unwrap();
    let (other, instance) = if members[0] == leader { (&members[1], "i2") } else { (&members[0], "i1") };
    let short = JoinGroup {
        member: leader.clone(),
        rebalance_timeout_ms: 2_000,
        ..static_join(if instance == "i1" { "i2" } else { "i1" })
    };
    fixture.send(Request::Join(short));
    fixture.pass_ms(i64::from(SESSION_MS) - 1);
    assert!(fixture.group().members.contains_key(other));
    fixture.pass_ms(i64::from(REBALANCE_MS));
    assert!(!fixture.group().members.contains_key(other));
}
