//! Tests of session timeouts, rebalance timeouts and offset retention.

use super::*;

const DAY_MS: i64 = 24 * 60 * 60 * 1000;

#[test]
fn silent_member_is_removed_when_its_session_ends() {
    let mut fixture = Fixture::new();
    let members = fixture.stable(&["a", "b"]);
    fixture.pass_ms(i64::from(SESSION_MS) - 1);
    assert_eq!(fixture.heartbeat(&members[0], 1), Ok(()));
    fixture.pass_ms(1);
    assert_eq!(fixture.state(), "PreparingRebalance");
    assert_eq!(fixture.heartbeat(&members[0], 1), Err(ErrorCode::RebalanceInProgress));
    assert_eq!(fixture.heartbeat(&members[1], 1), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn wall_clock_change_neither_ends_nor_extends_a_session() {
    for ahead_ms in [500_000, -500_000] {
        let mut fixture = Fixture::new();
        let member = fixture.stable(&["a"]).remove(0);
        fixture.pass_ms(i64::from(SESSION_MS) - 1);
        fixture.now = fixture.now.plus_ms(ahead_ms);
        fixture.coordinator.set_clock_ahead(ahead_ms);
        fixture.pass_ms(0);
        assert_eq!(fixture.heartbeat(&member, 1), Ok(()));
        fixture.pass_ms(i64::from(SESSION_MS));
        assert_eq!(fixture.heartbeat(&member, 1), Err(ErrorCode::UnknownMemberId));
    }
}

#[test]
fn group_of_silent_members_ends_up_empty() {
    let mut fixture = Fixture::new();
    fixture.stable(&["a", "b"]);
    fixture.pass_ms(i64::from(SESSION_MS));
    assert_eq!((fixture.state(), fixture.group().members.len()), ("Empty", 0));
    assert_eq!(fixture.coordinator.deadlines.at(&Timer::Join(GROUP.into())), None);
}

#[test]
fn member_with_a_pending_join_needs_no_heartbeat() {
    let mut fixture = Fixture::new();
    let a = fixture.stable(&["a"]).remove(0);
    let (_, b) = fixture.join_new("b");
    for _ in 0..4 {
        fixture.pass_ms(i64::from(SESSION_MS) - 1);
        assert_eq!(fixture.heartbeat(&a, 1), Err(ErrorCode::RebalanceInProgress));
    }
    assert_eq!(fixture.poll(b), None);
    let rejoined = fixture.rejoin("a", &a);
    assert_eq!(fixture.joined(b).generation, 2);
    assert_eq!(fixture.joined(rejoined).generation, 2);
}

#[test]
fn unused_member_id_expires_and_unblocks_the_rebalance() {
    let mut fixture = Fixture::new();
    let a = fixture.stable(&["a"]).remove(0);
    fixture.call(Request::Join(join("ghost")));
    let rejoining = fixture.rejoin("a", &a);
    assert_eq!(fixture.poll(rejoining), None, "the rebalance waits for the pending member");
    fixture.pass_ms(i64::from(SESSION_MS));
    assert_eq!(fixture.joined(rejoining).members.len(), 1);
}

#[test]
fn members_that_do_not_sync_in_time_are_removed() {
    let mut fixture = Fixture::new();
    let joins = [fixture.join_new("a"), fixture.join_new("b")];
    fixture.pass_ms(DELAY_MS * 2);
    let [a, b] = joins.map(|(_, call_id)| fixture.joined(call_id));
    let (leader, follower) = if a.members.is_empty() { (b.member, a.member) } else { (a.member, b.member) };
    let pending = fixture.sync(&follower, 1, Vec::new());
    for _ in 0..12 {
        fixture.pass_ms(i64::from(REBALANCE_MS) / 12);
        if fixture.state() == "CompletingRebalance" {
            assert_eq!(fixture.heartbeat(&leader, 1), Ok(()));
        }
    }
    assert_eq!(fixture.poll(pending), Some(Reply::Sync(Err(ErrorCode::RebalanceInProgress))));
    assert!(!fixture.group().members.contains_key(&leader));
}

#[test]
fn offsets_of_an_empty_group_expire_after_the_retention_and_so_does_the_group() {
    let mut fixture = Fixture::new();
    let a = fixture.stable(&["a"]).remove(0);
    fixture.call(commit(caller(&a, 1), 5));
    fixture.leave(&a);
    fixture.pass_ms(7 * DAY_MS - 1);
    assert_eq!(fetch(&mut fixture).len(), 1);
    fixture.pass_ms(DAY_MS);
    assert_eq!((fixture.state(), fetch(&mut fixture)), ("Dead", Vec::new()));
    fixture.fail_over();
    assert_eq!(fixture.state(), "Dead");
}

#[test]
fn offsets_of_a_topic_that_is_subscribed_do_not_expire() {
    let mut fixture = Fixture::new();
    let a = fixture.stable(&["a"]).remove(0);
    fixture.call(commit(caller(&a, 1), 5));
    for _ in 0..9 * DAY_MS / i64::from(SESSION_MS) {
        fixture.pass_ms(i64::from(SESSION_MS) - 1);
        assert_eq!(fixture.heartbeat(&a, 1), Ok(()));
    }
    assert_eq!(fetch(&mut fixture).len(), 1);
}

#[test]
fn offsets_without_members_expire_after_their_last_commit() {
    let mut fixture = Fixture::new();
    let standalone = caller(&ByteString::new(), -1);
    fixture.call(commit(standalone.clone(), 5));
    fixture.pass_ms(6 * DAY_MS);
    fixture.call(commit(standalone, 6));
    fixture.pass_ms(6 * DAY_MS);
    assert_eq!(fetch(&mut fixture).len(), 1);
    fixture.pass_ms(2 * DAY_MS);
    assert_eq!((fixture.state(), fetch(&mut fixture)), ("Dead", Vec::new()));
}

#[test]
fn custom_retention_time_is_applied() {
    let mut fixture = Fixture::new();
    let Request::Commit(mut request) = commit(caller(&ByteString::new(), -1), 5) else { unreachable!() };
    request.retention_time_ms = DAY_MS;
    fixture.call(Request::Commit(request));
    fixture.fail_over();
    fixture.pass_ms(DAY_MS - 1);
    assert_eq!(fetch(&mut fixture).len(), 1);
    fixture.pass_ms(DAY_MS / 24);
    assert_eq!(fetch(&mut fixture), Vec::new());
}

#[test]
fn loaded_members_have_one_session_to_show_up() {
    let mut fixture = Fixture::new();
    let members = fixture.stable(&["a", "b"]);
    fixture.pass_ms(i64::from(SESSION_MS) - 1);
    fixture.fail_over();
    fixture.pass_ms(i64::from(SESSION_MS) - 1);
    assert_eq!(fixture.heartbeat(&members[0], 1), Ok(()));
    fixture.pass_ms(1);
    assert!(!fixture.group().members.contains_key(&members[1]));
}

#[test]
fn offset_does_not_expire_while_a_transaction_holds_a_newer_one() {
    for (is_commit, expected) in [(true, Some(Offset(9))), (false, None)] {
        let mut fixture = Fixture::new();
        let standalone = caller(&ByteString::new(), -1);
        fixture.call(commit(standalone.clone(), 5));
        fixture.pass_ms(6 * DAY_MS);
        let (producer, epoch) = (ProducerId(1), ProducerEpoch(0));
        let Request::Commit(mut pending) = commit(standalone, 9) else { unreachable!() };
        pending.transaction = Some(TransactionPart { producer, epoch, guard: 1 });
        assert!(matches!(fixture.call(Request::Commit(pending)), Reply::Commit(Ok(_))));
        fixture.pass_ms(2 * DAY_MS);
        let end =
            EndTransaction { producer, epoch, is_commit, coordinator_epoch: 0, version: 2, decided: None };
        fixture.call(Request::EndTransaction(end));
        fixture.pass_ms(DAY_MS);
        fixture.fail_over();
        assert_eq!(fetch(&mut fixture).first().map(|topic| topic.partitions[0].offset), expected);
    }
}

#[test]
fn offset_expires_while_a_transaction_holds_another_partition() {
    let mut fixture = Fixture::new();
    let standalone = caller(&ByteString::new(), -1);
    fixture.call(commit(standalone.clone(), 5));
    let (producer, epoch) = (ProducerId(1), ProducerEpoch(0));
    let Request::Commit(mut pending) = commit(standalone, 9) else { unreachable!() };
    pending.topics[0].partitions[0].index = PartitionIndex(1);
    pending.transaction = Some(TransactionPart { producer, epoch, guard: 1 });
    assert!(matches!(fixture.call(Request::Commit(pending)), Reply::Commit(Ok(_))));
    fixture.pass_ms(8 * DAY_MS);
    assert_eq!(fetch(&mut fixture), Vec::new());
    let end =
        EndTransaction { producer, epoch, is_commit: true, coordinator_epoch: 0, version: 2, decided: None };
    fixture.call(Request::EndTransaction(end));
    let offsets =
        fetch(&mut fixture).remove(0).partitions.into_iter().map(|found| (found.index, found.offset));
    assert_eq!(offsets.collect::<Vec<_>>(), [(PartitionIndex(1), Offset(9))]);
}

#[test]
fn commit_to_an_empty_group_is_kept_for_the_whole_retention() {
    let mut fixture = Fixture::new();
    let a = fixture.stable(&["a"]).remove(0);
    fixture.call(commit(caller(&a, 1), 5));
    fixture.leave(&a);
    fixture.pass_ms(6 * DAY_MS);
    fixture.call(commit(caller(&ByteString::new(), -1), 6));
    fixture.pass_ms(6 * DAY_MS);
    assert_eq!(fetch(&mut fixture).len(), 1);
    fixture.pass_ms(2 * DAY_MS);
    assert_eq!(fetch(&mut fixture), []);
}
