//! The tasks of a streams group. A task processes one partition number of all input topics of a subtopology.

use std::collections::BTreeSet;

use bytestring::ByteString;
use milena_protocol::messages::group_records::StreamsGroupTargetAssignmentMemberValue;
use milena_protocol::messages::group_records::streams_group_target_assignment_member::TaskIds;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TaskId {
    pub(super) subtopology: ByteString,
    pub(super) partition: i32,
}

pub(super) type TaskSet = BTreeSet<TaskId>;

/// The tasks of a member, by role. Active tasks process records. Standby and warm-up tasks only replicate state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Tasks {
    pub(super) active: TaskSet,
    pub(super) standby: TaskSet,
    pub(super) warmup: TaskSet,
}

impl Tasks {
    pub(super) fn roles(&self) -> [&TaskSet; 3] {
        [&self.active, &self.standby, &self.warmup]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.roles().into_iter().all(TaskSet::is_empty)
    }

    pub(super) fn union(&self, other: &Self) -> Self {
        Self {
            active: &self.active | &other.active,
            standby: &self.standby | &other.standby,
            warmup: &self.warmup | &other.warmup,
        }
    }

    /// Returns true if `other` has these active tasks as active tasks, and the remaining tasks in any role.
    pub(super) fn are_kept_in(&self, other: &Self) -> bool {
        let is_kept = |task: &TaskId| other.roles().iter().any(|role| role.contains(task));
        self.active.is_subset(&other.active) && self.standby.iter().chain(&self.warmup).all(is_kept)
    }

    /// Returns true if `other` has none of these tasks in the same role.
    pub(super) fn is_disjoint(&self, other: &Self) -> bool {
        self.roles().into_iter().zip(other.roles()).all(|(left, right)| left.is_disjoint(right))
    }

    pub(super) fn from_record(value: &StreamsGroupTargetAssignmentMemberValue) -> Self {
        let read = |list: &[TaskIds]| -> TaskSet {
            list.iter().flat_map(|ids| task_ids(&ids.subtopology_id, &ids.partitions)).collect()
        };
        Self {
            active: read(&value.active_tasks),
            standby: read(&value.standby_tasks),
            warmup: read(&value.warmup_tasks),
        }
    }

    pub(super) fn to_record(&self) -> StreamsGroupTargetAssignmentMemberValue {
        let write = |tasks: &TaskSet| -> Vec<TaskIds> {
            let lists = by_subtopology(tasks).into_iter();
            lists.map(|(subtopology_id, partitions)| TaskIds { subtopology_id, partitions }).collect()
        };
        let [active_tasks, standby_tasks, warmup_tasks] = self.roles().map(write);
        StreamsGroupTargetAssignmentMemberValue { active_tasks, standby_tasks, warmup_tasks }
    }
}

pub(super) fn task_ids<'a>(
    subtopology: &'a ByteString,
    partitions: &'a [i32],
) -> impl Iterator<Item = TaskId> + 'a {
    partitions.iter().map(move |&partition| TaskId { subtopology: subtopology.clone(), partition })
}

/// Returns the partitions of each subtopology. Both are in ascending order.
pub(super) fn by_subtopology(tasks: &TaskSet) -> Vec<(ByteString, Vec<i32>)> {
    let mut lists: Vec<(ByteString, Vec<i32>)> = Vec::new();
    for task in tasks {
        match lists.last_mut() {
            Some((id, partitions)) if *id == task.subtopology => partitions.push(task.partition),
            _ => lists.push((task.subtopology.clone(), vec![task.partition])),
        }
    }
    lists
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Parses `active / standby / warm-up`. The task `a1` is partition 1 of the subtopology `a`.
    pub(in crate::group::streams) fn tasks(text: &str) -> Tasks {
        let task =
            |name: &str| TaskId { subtopology: name[..1].into(), partition: name[1..].parse().unwrap() };
        let role = |index: usize| -> TaskSet {
            text.split('/').nth(index).unwrap_or_default().split_whitespace().map(task).collect()
        };
        Tasks { active: role(0), standby: role(1), warmup: role(2) }
    }

    #[test]
    fn a_record_has_sorted_lists_for_each_role() {
        let ids = |id: &str, partitions: &[i32]| TaskIds {
            subtopology_id: id.into(),
            partitions: partitions.to_vec(),
        };
        let record = StreamsGroupTargetAssignmentMemberValue {
            active_tasks: vec![ids("a", &[2, 10]), ids("b", &[0])],
            standby_tasks: vec![ids("a", &[1])],
            warmup_tasks: vec![ids("b", &[3])],
        };
        let target = tasks("b0 a10 a2 / a1 / b3");
        assert_eq!(target.to_record(), record);
        assert_eq!(Tasks::from_record(&record), target);
    }

    #[test]
    fn tasks_are_compared_with_their_roles() {
        let all = tasks("a0 / a1 / a2");
        for (text, expected) in [
            ("a0 / / a2", (true, false)),
            ("a1 / a2 / a0", (false, true)),
            ("/ a1 / a3", (false, false)),
            ("/ a0 / a1", (true, true)),
        ] {
            assert_eq!((tasks(text).are_kept_in(&all), tasks(text).is_disjoint(&all)), expected, "{text}");
        }
    }
}
