//! Tests of the task offsets that members of streams groups report.

use milena_protocol::messages::streams_group_heartbeat::TaskOffset;

use super::*;
use crate::group::settings::{TASK_OFFSETS_MAX, TASKS_MAX};

fn offsets(partitions: impl IntoIterator<Item = i32>, offset: i64) -> Option<Vec<TaskOffset>> {
    let entry = |partition| TaskOffset { subtopology_id: ByteString::from_static("0"), partition, offset };
    Some(partitions.into_iter().map(entry).collect())
}

#[test]
fn tasks_return_to_the_members_with_the_newest_state() {
    let mut fixture = with_topics(&[("initial.rebalance.delay.ms", "3000")]);
    for (id, task_offsets) in [("a", offsets([0], 5)), ("b", offsets([1, 9], 1)), ("c", offsets([0], 6))] {
        accepted(&mut fixture, HeartbeatRequest { task_offsets, ..joining(id) });
    }
    fixture.pass_ms(3_000);
    let clients = settled(&mut fixture, ["a", "b", "c"].map(Client::new));
    assert_eq!(clients.map(|client| client.active), [vec![], vec![1], vec![0]]);
}

#[test]
fn null_list_keeps_its_offsets() {
    let mut fixture = with_topics(&[]);
    let [member] = settled(&mut fixture, [Client::new("a")]);
    for (task_offsets, task_end_offsets) in [(offsets([1, 0], 5), offsets([0], 6)), (None, offsets([1], 7))] {
        let request = HeartbeatRequest { task_offsets, task_end_offsets, ..member.request() };
        assert!(written(&mut fixture, request).is_empty());
    }
    let member = described(&mut fixture).members.remove(0);
    let lists = [member.task_offsets, member.task_end_offsets]
        .map(|list| Vec::from_iter(list.iter().map(|it| (it.partition, it.offset))));
    assert_eq!(lists, [vec![(0, 5), (1, 5)], vec![(1, 7)]]);
}

#[test]
fn offsets_above_the_limits_are_dropped() {
    let (mut fixture, list) = (with_topics(&[]), offsets((0..).take(TASKS_MAX + 1), 1));
    let join = |id: &str| HeartbeatRequest {
        task_offsets: list.clone(),
        task_end_offsets: list.clone(),
        ..joining(id)
    };
    let kept = |fixture: &mut Fixture| described(fixture).members.pop().unwrap().task_offsets.len();
    for number in 0..TASK_OFFSETS_MAX / (2 * TASKS_MAX) {
        accepted(&mut fixture, join(&number.to_string()));
    }
    accepted(&mut fixture, join("last"));
    assert_eq!(kept(&mut fixture), 0);
    accepted(&mut fixture, leaving("0"));
    fixture.rejects_appends = true;
    assert_eq!(send(&mut fixture, join("failed")), None);
    fixture.rejects_appends = false;
    accepted(&mut fixture, join("last"));
    assert_eq!(kept(&mut fixture), TASKS_MAX);
}
