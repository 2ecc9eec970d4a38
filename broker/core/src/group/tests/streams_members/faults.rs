//! Tests of streams groups with timeouts, lost responses, rejected appends and coordinator changes.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::group::settings::EMPTY_GENERATION_RETRY_MS;

/// Returns a member that has missed the response that revokes one of its two tasks.
fn unrevoked_member(fixture: &mut Fixture) -> Client {
    let mut member = Client::new("a");
    member.beat(fixture);
    accepted(fixture, joining("b"));
    accepted(fixture, member.request());
    member
}

#[test]
fn tasks_are_sent_again_after_a_lost_response() {
    let mut fixture = with_topics(&[]);
    let mut member = unrevoked_member(&mut fixture);
    assert_eq!((member.beat(&mut fixture).member_epoch, member.active.len()), (2, 1));
}

#[test]
fn member_that_missed_a_promotion_is_not_fenced() {
    let mut fixture = with_topics(&[("num.standby.replicas", "1")]);
    let [mut member, _] = settled(&mut fixture, ["a", "b"].map(Client::new));
    accepted(&mut fixture, leaving("b"));
    assert!(accepted(&mut fixture, member.request()).member_epoch > member.epoch);
    assert_eq!(member.standby, [1]);
    member.has_reported = false;
    member.beat(&mut fixture);
    assert_eq!(member.active, [0, 1]);
}

#[test]
fn member_that_missed_a_second_revocation_is_not_fenced_and_still_holds_the_task() {
    let (mut fixture, [mut second, mut third]) = (with_topics(&[]), ["b", "c"].map(Client::new));
    add_partitions(&mut fixture, &[SOURCE, CHANGELOG], 4);
    let [mut first] = settled(&mut fixture, [Client::new("a")]);
    second.beat(&mut fixture);
    first.beat(&mut fixture);
    third.beat(&mut fixture);
    assert!(accepted(&mut fixture, first.request()).member_epoch > first.epoch);
    fixture.fail_over();
    let mut clients = [first, second, third];
    // The retry still reports the revoked task, so it moves only in the second round.
    for task_count in [5, 6] {
        for client in &mut clients {
            client.beat(&mut fixture);
        }
        assert_eq!((clients[0].active.len(), active_tasks(&mut fixture, &clients).len()), (2, task_count));
    }
}

#[test]
fn late_report_without_the_remaining_tasks_does_not_end_a_revocation() {
    let mut fixture = with_topics(&[]);
    let member = unrevoked_member(&mut fixture);
    accepted(&mut fixture, Client { active: Vec::new(), ..member.clone() }.request());
    assert_eq!(accepted(&mut fixture, joining("b")).active_tasks, Some(vec![]));
    let clients = settled(&mut fixture, [member, Client::new("b")]);
    assert_eq!(clients.map(|client| client.active), [[0], [1]]);
}

#[test]
fn member_that_does_not_revoke_is_removed_despite_its_heartbeats() {
    for fails_over in [false, true] {
        let mut fixture = with_topics(&[]);
        let member = unrevoked_member(&mut fixture);
        if fails_over {
            fixture.fail_over();
        }
        fixture.pass_ms(i64::from(REVOKE_MS) - 1);
        accepted(&mut fixture, member.request());
        fixture.pass_ms(1);
        assert_eq!(rejected(&mut fixture, member.request()).code, ErrorCode::UnknownMemberId);
    }
}

#[test]
fn next_owner_heartbeats_right_after_a_session_expires() {
    let mut fixture = with_topics(&[]);
    let [_, mut next_owner] = settled(&mut fixture, ["a", "b"].map(Client::new));
    fixture.pass_ms(TIMEOUT_MS - 1_000);
    let interval_ms = next_owner.beat(&mut fixture).heartbeat_interval_ms;
    assert_eq!((interval_ms, next_owner.active.len()), (1_000 + WAITING_INTERVAL_MS, 1));
    fixture.pass_ms(interval_ms.into());
    let interval_ms = next_owner.beat(&mut fixture).heartbeat_interval_ms;
    assert_eq!((interval_ms, next_owner.active.len()), (INTERVAL_MS, 2));
}

#[test]
fn removal_of_a_loaded_member_is_retried_after_a_rejected_append() {
    let mut fixture = with_topics(&[]);
    accepted(&mut fixture, joining("a"));
    fixture.fail_over();
    fixture.rejects_appends = true;
    fixture.pass_ms(TIMEOUT_MS);
    assert_eq!(member_count(&mut fixture), 1);
    fixture.rejects_appends = false;
    fixture.pass_ms(EMPTY_GENERATION_RETRY_MS);
    assert_eq!((member_count(&mut fixture), fixture.coordinator.groups.streams_transient.len()), (0, 0));
}

#[test]
fn member_with_a_pending_id_of_the_replaced_classic_group_expires() {
    let mut fixture = with_topics(&[]);
    let Reply::Join(Err(issued)) = fixture.call(Request::Join(join("a"))) else {
        panic!("an id is required")
    };
    accepted(&mut fixture, joining(&issued.member));
    fixture.pass_ms(TIMEOUT_MS);
    assert_eq!(member_count(&mut fixture), 0);
}

#[test]
fn timers_of_a_join_that_was_not_appended_write_nothing() {
    let mut fixture = Fixture::new();
    fixture.rejects_appends = true;
    assert!(send(&mut fixture, joining("a")).is_none());
    fixture.rejects_appends = false;
    fixture.pass_ms(TIMEOUT_MS);
    assert_eq!(fixture.log, []);
}

#[test]
fn new_partitions_are_assigned_after_a_rejected_append() {
    let mut fixture = with_topics(&[]);
    let [mut member] = settled(&mut fixture, [Client::new("a")]);
    add_partitions(&mut fixture, &[SOURCE, CHANGELOG], 1);
    fixture.rejects_appends = true;
    assert!(send(&mut fixture, member.request()).is_none());
    fixture.rejects_appends = false;
    member.beat(&mut fixture);
    assert_eq!(member.active, [0, 1, 2]);
}

/// Sends a heartbeat, and handles its outcome like Kafka's client.
fn try_beat(fixture: &mut Fixture, client: &mut Client, loses_response: bool) {
    match send(fixture, client.request()).filter(|_| !loses_response) {
        Some(Ok(membership)) => client.receive(&membership.response),
        Some(Err(Rejection { code: ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId, .. })) => {
            *client = Client::new(&client.id);
        }
        Some(Err(Rejection { code: ErrorCode::CoordinatorLoadInProgress, .. })) | None => {
            client.has_reported = false
        }
        Some(Err(rejection)) => panic!("a fatal error: {rejection:?}"),
    }
}

/// Returns the active tasks of the clients that are still members, and checks that each has one owner.
fn active_tasks(fixture: &mut Fixture, clients: &[Client]) -> BTreeSet<i32> {
    let (members, mut tasks) = (described(fixture).members, BTreeSet::new());
    for client in clients.iter().filter(|client| members.iter().any(|it| it.member_id == client.id)) {
        assert!(client.active.iter().all(|task| tasks.insert(*task)), "{clients:?}");
    }
    tasks
}

proptest! {
    #[test]
    fn task_has_one_active_owner_and_the_group_converges(steps in prop::collection::vec((0..4usize, 0..20u8), 1..80)) {
        let keys = [("num.standby.replicas", "1"), ("initial.rebalance.delay.ms", "500"), ("assignment.interval.ms", "500")];
        // The retention check would delete the group while it is empty.
        let settings = GroupSettings { offsets_retention_check_interval_ms: 86_400_000, ..streams_settings(&keys) };
        let (mut fixture, mut task_count) = (Fixture::with(settings), 2);
        add_partitions(&mut fixture, &[SOURCE, CHANGELOG], 2);
        let mut clients = ["a1", "a2", "b", "c"].map(Client::new);
        clients[0].beat(&mut fixture);
        for (index, step) in steps {
            let client = &mut clients[index];
            fixture.rejects_appends = matches!(step, 1 | 2);
            fixture.pass_ms(if step == 0 { 30_000 } else { 400 });
            match step {
                2 | 3 => {
                    send(&mut fixture, leaving(&client.id));
                    *client = Client::new(&client.id);
                }
                4 => {
                    task_count += 2;
                    add_partitions(&mut fixture, &[SOURCE, CHANGELOG], 2);
                }
                5 => {
                    let before = fixture.coordinator.groups.streams(GROUP).cloned();
                    fixture.fail_over();
                    prop_assert_eq!(fixture.coordinator.groups.streams(GROUP).cloned(), before);
                }
                _ => try_beat(&mut fixture, client, matches!(step, 6 | 7)),
            }
            active_tasks(&mut fixture, &clients);
        }
        fixture.rejects_appends = false;
        for turn in 0..10 * clients.len() {
            fixture.pass_ms(400);
            try_beat(&mut fixture, &mut clients[turn % 4], false);
            active_tasks(&mut fixture, &clients);
        }
        prop_assert_eq!(described(&mut fixture).group_state, "Stable");
        prop_assert_eq!(active_tasks(&mut fixture, &clients).len(), task_count);
        prop_assert_eq!(clients.iter().map(|client| client.standby.len()).sum::<usize>(), task_count);
    }
}
