//! Tests of streams group members with an instance id.

use super::*;

fn instance(id: &str, epoch: i32) -> Client {
    Client { instance: Some("instance".into()), epoch, ..Client::new(id) }
}

#[test]
fn restarted_instance_gets_its_tasks_without_a_rebalance() {
    let mut fixture = with_topics(&[("max.size", "2"), ("num.standby.replicas", "1")]);
    let [before, other] = settled(&mut fixture, [instance("a1", 0), Client::new("b")]);
    assert_eq!(written(&mut fixture, instance("a1", -2).request()), [22]);
    fixture.fail_over();
    let mut after = Client { has_endpoint: true, ..instance("a2", 0) };
    assert_eq!(written(&mut fixture, after.request()), [22, 21, 19, 19, 21, 22, 19, 22]);
    // The response was lost, so the member joins again.
    after.beat(&mut fixture);
    assert_eq!((after.epoch, after.active, after.standby), (before.epoch, before.active, before.standby));
    assert!(written(&mut fixture, other.request()).is_empty());
    assert_eq!(described(&mut fixture).group_state, "Stable");
}

#[test]
fn instance_in_another_process_causes_a_rebalance() {
    let mut fixture = with_topics(&[]);
    let steps = [("a", 0), ("a", -2), ("a", 0), ("a", -2), ("b", 0)];
    assert_eq!(
        steps.map(|(id, epoch)| instance(id, epoch).beat(&mut fixture).member_epoch),
        [2, -2, 2, -2, 3]
    );
}

#[test]
fn instance_id_has_one_owner() {
    let mut fixture = with_topics(&[]);
    settled(&mut fixture, [instance("a", 0), Client::new("b")]);
    let code =
        |fixture: &mut Fixture, id: &str, epoch: i32| rejected(fixture, instance(id, epoch).request()).code;
    assert_eq!(code(&mut fixture, "c", 0), ErrorCode::UnreleasedInstanceId);
    assert_eq!([3, -1, -2].map(|epoch| code(&mut fixture, "b", epoch)), [ErrorCode::FencedInstanceId; 3]);
    instance("a", -2).beat(&mut fixture);
    assert_eq!(code(&mut fixture, "a", 3), ErrorCode::FencedMemberEpoch);
    assert_eq!(code(&mut fixture, "b", 0), ErrorCode::UnreleasedInstanceId);
    instance("a", -1).beat(&mut fixture);
    assert_eq!(code(&mut fixture, "b", 3), ErrorCode::UnknownMemberId);
}

#[test]
fn instance_that_leaves_during_a_revocation_keeps_its_other_task_for_one_session() {
    let (mut fixture, mut other) = (with_topics(&[]), Client::new("b"));
    let [mut member] = settled(&mut fixture, [instance("a", 0)]);
    other.beat(&mut fixture);
    member.beat(&mut fixture);
    instance("a", -2).beat(&mut fixture);
    for (elapsed_ms, task_count) in [(0, 1), (TIMEOUT_MS - 1, 1), (1, 2)] {
        fixture.pass_ms(elapsed_ms);
        other.beat(&mut fixture);
        assert_eq!(other.active.len(), task_count);
    }
}

#[test]
fn instance_expires_if_its_replacement_is_not_appended() {
    let mut fixture = with_topics(&[]);
    instance("a1", 0).beat(&mut fixture);
    instance("a1", -2).beat(&mut fixture);
    fixture.rejects_appends = true;
    assert_eq!(send(&mut fixture, instance("a2", 0).request()), None);
    fixture.rejects_appends = false;
    fixture.pass_ms(TIMEOUT_MS);
    assert_eq!(member_count(&mut fixture), 0);
}
