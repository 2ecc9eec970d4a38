//! Tests of SyncGroup, including groups with as many, fewer and more members than partitions.

use std::collections::BTreeMap;

use super::*;

/// Computes the leader's assignment by distributing partitions over the members in id order.
fn range(members: &[JoinedMember], partitions: u32) -> Vec<(ByteString, Bytes)> {
    let mut ids: Vec<_> = members.iter().map(|member| member.member.clone()).collect();
    ids.sort();
    let owner = |partition: u32| partition as usize % ids.len();
    let mut shares = vec![Vec::new(); ids.len()];
    (0..partitions).for_each(|partition| shares[owner(partition)].push(partition as u8));
    ids.into_iter().zip(shares.into_iter().map(Bytes::from)).collect()
}

/// Forms a group of `names` on one topic and returns each member's assignment.
fn shares(fixture: &mut Fixture, names: &[&str], partitions: u32) -> BTreeMap<ByteString, Bytes> {
    let joins: Vec<_> = names.iter().map(|name| fixture.join_new(name)).collect();
    fixture.pass_ms(DELAY_MS * 2);
    let joined: Vec<_> = joins.into_iter().map(|(_, call_id)| fixture.joined(call_id)).collect();
    collect_shares(fixture, joined, partitions)
}

fn collect_shares(
    fixture: &mut Fixture,
    joined: Vec<JoinResult>,
    partitions: u32,
) -> BTreeMap<ByteString, Bytes> {
    let mut waiting = Vec::new();
    for joined in joined {
        let assignments =
            if joined.members.is_empty() { Vec::new() } else { range(&joined.members, partitions) };
        let call_id = fixture.sync(&joined.member, joined.generation, assignments);
        waiting.push((joined.member, call_id));
    }
    waiting.into_iter().map(|(member, call_id)| (member, fixture.synced(call_id))).collect()
}

fn sizes(shares: &BTreeMap<ByteString, Bytes>) -> Vec<usize> {
    let mut sizes: Vec<_> = shares.values().map(Bytes::len).collect();
    sizes.sort_unstable();
    sizes
}

#[test]
fn with_as_many_partitions_as_members_each_has_one() {
    assert_eq!(sizes(&shares(&mut Fixture::new(), &["a", "b", "c"], 3)), [1, 1, 1]);
}

#[test]
fn with_more_partitions_than_members_every_partition_is_owned() {
    assert_eq!(sizes(&shares(&mut Fixture::new(), &["a", "b", "c"], 10)), [3, 3, 4]);
}

#[test]
fn with_fewer_partitions_than_members_the_idle_one_takes_over() {
    let mut fixture = Fixture::new();
    let owned = shares(&mut fixture, &["a", "b", "c"], 2);
    assert_eq!(sizes(&owned), [0, 1, 1]);
    let (gone, _) = owned.iter().find(|(_, share)| !share.is_empty()).unwrap();
    assert_eq!(fixture.leave(gone), ErrorCode::None);
    let remaining: Vec<_> = owned.keys().filter(|member| *member != gone).cloned().collect();
    let call_ids: Vec<_> = remaining.iter().map(|member| fixture.rejoin("x", member)).collect();
    let joined: Vec<_> = call_ids.into_iter().map(|call_id| fixture.joined(call_id)).collect();
    assert_eq!(sizes(&collect_shares(&mut fixture, joined, 2)), [1, 1]);
}

#[test]
fn leaders_sync_writes_the_generation_and_completes_all_pending_syncs() {
    let mut fixture = Fixture::new();
    let joins = [fixture.join_new("a"), fixture.join_new("b")];
    fixture.pass_ms(DELAY_MS * 2);
    let [a, b] = joins.map(|(_, call_id)| fixture.joined(call_id));
    let (leader, follower) = if a.members.is_empty() { (b, a) } else { (a, b) };
    let pending = fixture.sync(&follower.member, 1, Vec::new());
    assert_eq!(fixture.poll(pending), None);

    let share = Bytes::from_static(b"all of it");
    let sync = SyncGroup {
        caller: caller(&leader.member, 1),
        protocol_type: None,
        protocol: None,
        assignments: vec![(follower.member.clone(), share.clone())],
    };
    let outcome = fixture.coordinator.handle(fixture.now, CallId(77), Request::Sync(sync));
    let synced = |assignment: Bytes| {
        Reply::Sync(Ok(SyncResult {
            protocol_type: Some("consumer".into()),
            protocol: Some("range".into()),
            assignment,
        }))
    };
    let mut replies = vec![(CallId(77), synced(Bytes::new())), (pending, synced(share))];
    replies.sort_by_key(|(call_id, _)| *call_id);
    let mut actual = outcome.replies.clone();
    actual.sort_by_key(|(call_id, _)| *call_id);
    assert_eq!(actual, replies);
    let [GroupRecord::Group { value: Some(written), .. }] = &outcome.records[..] else {
        panic!("one record")
    };
    assert_eq!((written.generation, written.members.len()), (1, 2));
    assert_eq!(fixture.state(), "CompletingRebalance", "the record has not been replayed");
    fixture.apply(outcome);
    assert_eq!(fixture.state(), "Stable");
}

#[test]
fn sync_of_a_stable_group_returns_the_current_assignment() {
    let mut fixture = Fixture::new();
    let a = fixture.stable(&["a"]).remove(0);
    let again = fixture.sync(&a, 1, Vec::new());
    assert_eq!(fixture.synced(again), assignment_for(&a));
}

#[test]
fn sync_is_checked() {
    let mut fixture = Fixture::new();
    let unknown = ByteString::from_static("absent");
    let sync_error = |fixture: &mut Fixture, request| {
        let Reply::Sync(Err(error)) = fixture.call(Request::Sync(request)) else {
            panic!("expected an error")
        };
        error
    };
    let sync =
        |caller: Caller| SyncGroup { caller, protocol_type: None, protocol: None, assignments: Vec::new() };
    assert_eq!(sync_error(&mut fixture, sync(caller(&unknown, 1))), ErrorCode::UnknownMemberId);
    let a = fixture.stable(&["a"]).remove(0);
    assert_eq!(sync_error(&mut fixture, sync(caller(&unknown, 1))), ErrorCode::UnknownMemberId);
    assert_eq!(sync_error(&mut fixture, sync(caller(&a, 2))), ErrorCode::IllegalGeneration);
    let other = SyncGroup { protocol: Some("sticky".into()), ..sync(caller(&a, 1)) };
    assert_eq!(sync_error(&mut fixture, other), ErrorCode::InconsistentGroupProtocol);
    let other = SyncGroup { protocol_type: Some("connect".into()), ..sync(caller(&a, 1)) };
    assert_eq!(sync_error(&mut fixture, other), ErrorCode::InconsistentGroupProtocol);
    fixture.join_new("b");
    assert_eq!(sync_error(&mut fixture, sync(caller(&a, 1))), ErrorCode::RebalanceInProgress);
}

#[test]
fn new_member_while_completing_sends_those_that_wait_for_the_leader_back_to_join() {
    let mut fixture = Fixture::new();
    let joins = [fixture.join_new("a"), fixture.join_new("b")];
    fixture.pass_ms(DELAY_MS * 2);
    let [a, b] = joins.map(|(_, call_id)| fixture.joined(call_id));
    let follower = if a.members.is_empty() { a } else { b };
    let pending = fixture.sync(&follower.member, 1, Vec::new());
    fixture.join_new("c");
    assert_eq!(fixture.poll(pending), Some(Reply::Sync(Err(ErrorCode::RebalanceInProgress))));
    assert_eq!(fixture.state(), "PreparingRebalance");
}

#[test]
fn assignment_that_the_log_rejected_can_be_sent_again() {
    let mut fixture = Fixture::new();
    let (a, call_id) = fixture.join_new("a");
    fixture.pass_ms(DELAY_MS);
    fixture.joined(call_id);
    fixture.rejects_appends = true;
    fixture.sync(&a, 1, vec![(a.clone(), assignment_for(&a))]);
    assert_eq!(fixture.state(), "CompletingRebalance");
    fixture.rejects_appends = false;
    let again = fixture.rejoin("a", &a);
    assert_eq!(fixture.joined(again).generation, 1);
    fixture.settle(std::slice::from_ref(&a), &a);
}

#[test]
fn stable_group_survives_a_change_of_coordinator() {
    let mut fixture = Fixture::new();
    let members = fixture.stable(&["a", "b"]);
    let before = fixture.group().clone();
    fixture.fail_over();
    let after = fixture.group();
    assert_eq!((after.state, after.generation, &after.leader), (before.state, 1, &before.leader));
    for member in &members {
        assert_eq!(fixture.heartbeat(member, 1), Ok(()));
        let again = fixture.sync(member, 1, Vec::new());
        assert_eq!(fixture.synced(again), assignment_for(member));
    }
}

#[test]
fn later_generation_in_the_log_replaces_earlier_member_metadata() {
    let mut fixture = Fixture::new();
    let a = fixture.stable(&["a"]).remove(0);
    let protocols = vec![Protocol { name: "roundrobin".into(), metadata: subscription("other") }];
    let call_id = fixture.send(Request::Join(JoinGroup { member: a.clone(), protocols, ..join("a") }));
    let generation = fixture.joined(call_id).generation;
    let sync = SyncGroup {
        caller: caller(&a, generation),
        protocol_type: None,
        protocol: None,
        assignments: Vec::new(),
    };
    fixture.call(Request::Sync(sync));
    let before = fixture.group().members.clone();
    fixture.fail_over();
    assert_eq!(fixture.group().members, before);
}
