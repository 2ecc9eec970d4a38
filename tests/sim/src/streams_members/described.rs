//! The invariants of the assignments in one StreamsGroupDescribe response.

use std::collections::BTreeSet;

use milena_protocol::messages::streams_group_describe::{DescribedGroup, TaskIds};

use super::{STATEFUL, STATELESS, Task};

pub(super) const STABLE: &str = "Stable";

pub(super) fn tasks(lists: &[TaskIds]) -> BTreeSet<Task> {
    lists
        .iter()
        .flat_map(|ids| ids.partitions.iter().map(move |at| (ids.subtopology_id.clone(), *at)))
        .collect()
}

/// Checks a group that has one standby replica, and `partitions` tasks in each subtopology.
pub(super) fn check(group: &DescribedGroup, partitions: i32) -> Result<(), &'static str> {
    let (mut active, mut standby, mut hosted) = (BTreeSet::new(), Vec::new(), BTreeSet::new());
    for member in &group.members {
        let own_active = tasks(&member.assignment.active_tasks);
        let own_standby = tasks(&member.assignment.standby_tasks);
        if !own_active.is_disjoint(&active) {
            return Err("a task has two active owners");
        }
        if !own_active
            .iter()
            .chain(&own_standby)
            .all(|task| hosted.insert((&*member.process_id, task.clone())))
        {
            return Err("a process has a task twice");
        }
        active.extend(own_active);
        standby.extend(own_standby);
    }
    if &*group.group_state != STABLE {
        return Ok(());
    }
    let all = |id: &str| -> Vec<Task> { (0..partitions).map(|at| (id.into(), at)).collect() };
    if !active.into_iter().eq([all(STATELESS), all(STATEFUL)].concat()) {
        return Err("a stable group has the wrong active tasks");
    }
    let has_one_process = group.members.iter().all(|it| it.process_id == group.members[0].process_id);
    let expected = if has_one_process { Vec::new() } else { all(STATEFUL) };
    standby.sort();
    if standby == expected { Ok(()) } else { Err("a stable group has the wrong standby tasks") }
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::streams_group_describe::{Assignment, Member};

    use super::*;

    /// Each member is a process id, and the subtopologies of its active and of its standby tasks, with one digit for each.
    fn violation(state: &str, members: [(&str, &str, &str); 2]) -> Option<&'static str> {
        let lists = |ids: &str| -> Vec<TaskIds> {
            ids.chars()
                .map(|id| TaskIds { subtopology_id: id.to_string().into(), partitions: vec![0] })
                .collect()
        };
        let members = members.map(|(process, active, standby)| Member {
            process_id: process.into(),
            assignment: Assignment {
                active_tasks: lists(active),
                standby_tasks: lists(standby),
                warmup_tasks: Vec::new(),
            },
            ..Member::default()
        });
        check(&DescribedGroup { group_state: state.into(), members: members.into(), ..Default::default() }, 1)
            .err()
    }

    #[test]
    fn only_wrong_assignments_are_violations() {
        for (state, members, expected) in [
            (STABLE, [("a", "0", "1"), ("b", "1", "")], None),
            (STABLE, [("a", "0", ""), ("a", "1", "")], None),
            ("Reconciling", [("a", "0", ""), ("b", "", "")], None),
            ("Reconciling", [("a", "01", ""), ("b", "1", "")], Some("a task has two active owners")),
            ("Reconciling", [("a", "0", "1"), ("a", "1", "")], Some("a process has a task twice")),
            (STABLE, [("a", "", "1"), ("b", "1", "")], Some("a stable group has the wrong active tasks")),
            (STABLE, [("a", "0", ""), ("b", "1", "")], Some("a stable group has the wrong standby tasks")),
        ] {
            assert_eq!(violation(state, members), expected, "{members:?}");
        }
    }
}
