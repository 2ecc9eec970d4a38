//! Tests of the reconciliation steps and of the stored assignment.

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::group::modern::MemberState::{Stable, Unreleased, Unrevoked};
use crate::group::streams::record::Change;
use crate::group::streams::tasks::tests::tasks;

/// Builds a group from process ids and assigned tasks. The members `0`, `1` and so on have epoch 5. The target epoch is 9.
pub(in crate::group::streams) fn group_of(members: &[(&str, &str)]) -> StreamsGroup {
    let mut group = StreamsGroup::new(&"app".into());
    group.target_epoch = 9;
    for (index, &(process, assigned)) in members.iter().enumerate() {
        let mut metadata = Member::default().metadata;
        Arc::make_mut(&mut metadata).process_id = process.into();
        group.apply(&Change::Member(id(index), Some(metadata)));
        set_tasks(&mut group, index, tasks(assigned));
    }
    group
}

pub(in crate::group::streams) fn set_tasks(group: &mut StreamsGroup, index: usize, assigned: Tasks) {
    let current = CurrentAssignment::default().advance(5, Stable, assigned, Tasks::default());
    group.apply(&Change::Current(id(index), Some(Arc::new(current))));
}

fn id(index: usize) -> ByteString {
    index.to_string().into()
}

fn step(
    group: &mut StreamsGroup,
    index: usize,
    target: &Tasks,
    owned: Option<&Tasks>,
) -> Option<CurrentAssignment> {
    let next = group.next_assignment(group.member(&id(index)).unwrap(), target, owned)?;
    group.apply(&Change::Current(id(index), Some(Arc::new(next.clone()))));
    Some(next)
}

#[test]
fn the_first_step_depends_on_the_holders_of_the_target_tasks() {
    // The tasks of a member in process p, another member, the target, and the next state, assigned and revoking tasks.
    let cases = [
        ("a0", ("q", ""), "a0 a1 / a2 / a3", Stable, "a0 a1 / a2 / a3", ""),
        ("a0 a1 / a2 / a3", ("q", ""), "a0 b0 / b1 / b2", Unrevoked, "a0", "a1 / a2 / a3"),
        ("", ("q", "a0"), "a0 a1", Unreleased, "a1", ""),
        ("", ("q", "a0 / a1 a2"), "a1 / a0 / a2", Stable, "a1 / a0 / a2", ""),
        ("", ("p", "a0 / a1 / a2"), "a0 a1 a2", Unreleased, "", ""),
        ("", ("p", "a0 / a1 / a2"), "/ a0 a1 a2", Unreleased, "", ""),
        ("", ("p", "a0 / a1 / a2"), "/ / a0 a1 a2", Unreleased, "", ""),
        ("/ a0 / a1", ("q", ""), "a0 a1", Stable, "a0 a1", ""),
        ("/ a0 / a1", ("q", "a0 a1"), "a0 a1", Unreleased, "/ a0 / a1", ""),
        ("a1 / a0", ("q", ""), "a0", Unrevoked, "/ a0", "a1"),
        ("a0", ("q", ""), "/ a0", Unrevoked, "/ a0", "a0"),
        ("a0", ("q", ""), "/ / a0", Unrevoked, "", "a0"),
        ("/ a0 / a1", ("q", ""), "/ a1 / a0", Stable, "/ a1 / a0", ""),
    ];
    for (held, other, target, state, assigned, revoking) in cases {
        let next = step(&mut group_of(&[("p", held), other]), 0, &tasks(target), None).unwrap();
        let expected = (if state == Unrevoked { 5 } else { 9 }, state, tasks(assigned), tasks(revoking));
        assert_eq!((next.epoch, next.state, next.assigned, next.revoking), expected, "{held} to {target}");
    }
}

#[test]
fn a_promotion_waits_until_the_owner_confirms_its_demotion() {
    let mut group = group_of(&[("p", "a0"), ("q", "a1 / a0")]);
    let (demoted, promoted) = (tasks("/ a0"), tasks("a0 a1"));
    assert_eq!(step(&mut group, 0, &demoted, None).unwrap().state, Unrevoked);
    assert_eq!(step(&mut group, 0, &demoted, None), None);
    assert_eq!(step(&mut group, 0, &demoted, Some(&tasks("a0"))), None);
    assert_eq!(step(&mut group, 1, &promoted, None).unwrap().state, Unreleased);
    assert_eq!(step(&mut group, 1, &promoted, None).unwrap().previous_epoch, 9);
    assert_eq!(step(&mut group, 1, &promoted, None), None);

    assert!(step(&mut group, 0, &demoted, Some(&demoted)).unwrap().has_reached(9));
    assert_eq!(step(&mut group, 0, &demoted, None), None);
    let next = step(&mut group, 1, &promoted, None).unwrap();
    assert_eq!((next.state, next.assigned), (Stable, promoted));
    assert_eq!(next.active_since.into_values().collect::<Vec<_>>(), [9, 5]);
}

#[test]
fn a_second_revocation_raises_the_epoch_by_one() {
    let mut group = group_of(&[("p", "a0 a1")]);
    step(&mut group, 0, &tasks("a0"), None).unwrap();
    let next = step(&mut group, 0, &tasks(""), Some(&tasks("a0"))).unwrap();
    assert_eq!((next.previous_epoch, next.epoch, next.revoking), (5, 6, tasks("a0")));
    assert_eq!(next.active_since.into_values().collect::<Vec<_>>(), [5]);
}

#[test]
fn a_task_that_the_member_does_not_own_needs_no_revocation() {
    let next = step(&mut group_of(&[("p", "a0")]), 0, &tasks("a1"), Some(&tasks(""))).unwrap();
    assert_eq!((next.state, next.assigned, next.revoking), (Stable, tasks("a1"), tasks("")));
}

#[test]
fn a_task_with_two_holders_in_a_compacted_log_is_held_until_both_release_it() {
    let mut group = group_of(&[("p", "a0"), ("p", "a0"), ("q", "")]);
    set_tasks(&mut group, 0, tasks(""));
    assert_eq!(step(&mut group, 2, &tasks("a0"), None).unwrap().state, Unreleased);
    set_tasks(&mut group, 1, tasks(""));
    assert_eq!(group.holders, Holders::default());
}

#[test]
fn records_have_kafkas_state_codes_and_optional_assignment_epochs() {
    let first = CurrentAssignment::default().advance(3, Stable, tasks("a1 b0"), tasks(""));
    for (state, code) in [(Stable, 1), (Unrevoked, 2), (Unreleased, 3)] {
        let current = first.advance(7, state, tasks("a0 a1 / a2 / a3"), tasks("b0 / b1 / b2"));
        let mut record = current.to_record();
        assert_eq!(record.state, code);
        assert_eq!(record.active_tasks[0].assignment_epochs, Some(vec![7, 3]));
        assert_eq!(CurrentAssignment::from_record(&record), current);
        for epochs in [None, Some(vec![]), Some(vec![1])] {
            record.active_tasks[0].assignment_epochs = epochs;
            let since = CurrentAssignment::from_record(&record).active_since;
            assert_eq!(since.into_values().collect::<Vec<_>>(), [7, 7, 3]);
        }
    }
}

#[test]
fn an_unknown_stored_state_is_never_stable() {
    for (revoking, expected) in [("", Unreleased), ("/ a0", Unrevoked)] {
        let mut record =
            CurrentAssignment::default().advance(1, Stable, tasks(""), tasks(revoking)).to_record();
        record.state = 127;
        assert_eq!(CurrentAssignment::from_record(&record).state, expected);
    }
}

/// Member `n` belongs to process `n % 3`.
const MEMBERS: [(&str, &str); 6] = [("p", ""), ("q", ""), ("r", ""), ("p", ""), ("q", ""), ("r", "")];

/// Generates targets in which each task has its three roles in three processes.
fn any_targets() -> impl Strategy<Value = Vec<Tasks>> {
    prop::collection::vec((0..6_usize, 1..3_usize), 0..5).prop_map(|placements| {
        let mut targets = vec![Tasks::default(); 6];
        for (partition, (owner, distance)) in (0..).zip(placements) {
            let task = TaskId { subtopology: "a".into(), partition };
            targets[owner].active.insert(task.clone());
            targets[(owner + distance) % 6].standby.insert(task.clone());
            targets[(owner + 2 * distance) % 6].warmup.insert(task);
        }
        targets
    })
}

/// Sends a heartbeat and checks the tasks that the clients run. A slow client has not applied its last response and reports nothing.
fn heartbeat(group: &mut StreamsGroup, running: &mut [Tasks], index: usize, target: &Tasks, is_slow: bool) {
    if !is_slow {
        running[index].clone_from(&group.member(&id(index)).unwrap().current.assigned);
    }
    step(group, index, target, (!is_slow).then_some(&running[index]));
    let (mut active, mut in_process) = (BTreeSet::new(), BTreeSet::new());
    for (member, owned) in running.iter().enumerate() {
        assert!(owned.active.iter().all(|task| active.insert(task)), "{running:?}");
        assert!(
            owned.roles().into_iter().flatten().all(|task| in_process.insert((member % 3, task))),
            "{running:?}"
        );
    }
}

proptest! {
    #[test]
    fn members_reach_the_last_target_and_never_share_a_task(
        rounds in prop::collection::vec((any_targets(), prop::collection::vec((0..6_usize, any::<bool>()), 0..20)), 1..6),
    ) {
        let (mut group, mut running) = (group_of(&MEMBERS), vec![Tasks::default(); 6]);
        for (targets, heartbeats) in &rounds {
            group.target_epoch += 1;
            for &(index, is_slow) in heartbeats {
                heartbeat(&mut group, &mut running, index, &targets[index], is_slow);
            }
        }
        // Each member needs one heartbeat to start a revocation, to confirm it, to get its tasks and to run them.
        let (targets, _) = rounds.last().unwrap();
        for (index, target) in targets.iter().enumerate().cycle().take(4 * MEMBERS.len()) {
            heartbeat(&mut group, &mut running, index, target, false);
        }
        prop_assert_eq!(&running, targets);
        prop_assert!(group.members.values().all(|member| member.current.has_reached(group.target_epoch)));
    }
}
