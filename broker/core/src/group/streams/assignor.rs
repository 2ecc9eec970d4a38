//! The sticky task assignor. It is based on the rules of Kafka 4.4's `StickyTaskAssignor`.
//!
//! Active tasks are assigned first, then the standby tasks of stateful subtopologies. Each goes to the first of these members:
//!
//! 1. The member that has it as an active task, if that member is below its quota.
//! 2. The least loaded member below its quota that has it as a standby task. The higher offset decides a tie.
//! 3. Likewise, a member that only reports an offset for it. Each thread reports the whole state directory of its process, including
//!    outdated state and the tasks of other threads.
//! 4. The least loaded member of the least loaded process.
//!
//! A process gets a task at most once, so a group with few processes has fewer standby tasks than configured. Among equally
//! loaded processes, a standby task goes to the one with the fewest standby tasks of the same active process. If that process fails,
//! its tasks can then move to their standbys within the quotas. Other ties go to the smallest process id and member id.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;

use super::StreamsGroup;
use super::configure::ConfiguredTopology;
use super::task_offsets::TaskOffsets;
use super::tasks::{TaskId, Tasks};

pub(super) const ASSIGNOR_NAME: &str = "sticky";
/// Maximum number of equally loaded processes that are compared for one task.
const TIES_MAX: usize = 32;

/// Returns the target assignment of each member. No task is assigned unless the topology is ready.
pub(super) fn assign(
    group: &StreamsGroup,
    configured: &ConfiguredTopology,
    standby_replicas: usize,
    offsets: &TaskOffsets,
) -> BTreeMap<ByteString, Tasks> {
    if group.members.is_empty() || !configured.is_ready() {
        return group.members.keys().map(|id| (id.clone(), Tasks::default())).collect();
    }
    let mut tasks = all_tasks(configured, standby_replicas);
    let mut assignor = Assignor::new(group, offsets, &mut tasks);
    assignor.assign_active(&mut tasks);
    assignor.assign_standby(&mut tasks);
    assignor.members.into_iter().map(|member| (member.id, member.tasks)).collect()
}

/// A task to assign. Members and processes are indexes into the lists of the [`Assignor`].
struct Task {
    id: TaskId,
    /// The wanted number of active and standby copies.
    copies: usize,
    previous_active: Option<Candidate>,
    previous_standbys: Vec<Candidate>,
    /// The processes that have got a copy. The first has the active task.
    processes: Vec<usize>,
}

/// A member that has the state of a task. The better candidate sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    is_standby: Reverse<bool>,
    offset: Reverse<i64>,
    member: usize,
}

/// Returns the tasks in the order of their ids.
fn all_tasks(configured: &ConfiguredTopology, standby_replicas: usize) -> Vec<Task> {
    let mut tasks = Vec::new();
    for (id, subtopology) in &configured.subtopologies {
        tasks.extend((0..subtopology.task_count).map(|partition| Task {
            id: TaskId { subtopology: id.clone(), partition },
            copies: if subtopology.is_stateful { standby_replicas.saturating_add(1) } else { 1 },
            previous_active: None,
            previous_standbys: Vec::new(),
            processes: Vec::new(),
        }));
    }
    tasks
}

/// Orders tasks by partition first, so that a member above its quota keeps tasks of all its subtopologies.
fn by_partition(tasks: &mut [Task]) -> Vec<&mut Task> {
    let mut sorted: Vec<_> = tasks.iter_mut().collect();
    sorted.sort_by_key(|task| task.id.partition);
    sorted
}

struct MemberTarget {
    id: ByteString,
    process: usize,
    tasks: Tasks,
}

impl MemberTarget {
    fn task_count(&self) -> usize {
        self.tasks.active.len() + self.tasks.standby.len()
    }
}

struct Process {
    task_count: u64,
    /// The task count and index of each member. It is never empty.
    members: BTreeSet<(usize, usize)>,
}

impl Process {
    /// Returns the tasks per member as a fixed-point number.
    fn load(&self) -> u64 {
        (self.task_count << 32) / self.members.len() as u64
    }
}

/// An even share of the tasks. Each member may have `base` tasks, and `extra` members may still get one more.
#[derive(Clone, Copy)]
struct Quota {
    base: usize,
    extra: usize,
}

impl Quota {
    fn new(tasks: usize, members: usize) -> Self {
        Self { base: tasks / members, extra: tasks % members }
    }

    fn has_room(self, task_count: usize) -> bool {
        task_count < self.base + usize::from(self.extra > 0)
    }

    /// Counts a new task of a member that had `task_count` tasks.
    fn count_task(&mut self, task_count: usize) {
        if task_count == self.base {
            self.extra = self.extra.saturating_sub(1);
        }
    }
}

struct Assignor {
    /// Sorted by process id and member id.
    members: Vec<MemberTarget>,
    processes: Vec<Process>,
    /// The load and index of each process.
    by_load: BTreeSet<(u64, usize)>,
    /// The number of standby tasks, by the process of the active task and the process of the standby task.
    standby_counts: BTreeMap<(usize, usize), usize>,
    active_quota: Quota,
    total_quota: Quota,
}

impl Assignor {
    /// Indexes a group with members, and sets the previous members of `tasks` from the current assignments and the offsets.
    fn new(group: &StreamsGroup, offsets: &TaskOffsets, tasks: &mut [Task]) -> Self {
        let mut by_process: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (id, member) in &group.members {
            by_process.entry(&member.metadata.process_id).or_default().push((id, &member.current.assigned));
        }
        let (mut members, mut processes) = (Vec::new(), Vec::new());
        for threads in by_process.into_values() {
            let mut process = Process { task_count: 0, members: BTreeSet::new() };
            for (id, assigned) in threads {
                add_previous_member(tasks, members.len(), assigned, &offsets.of(id).offsets);
                process.members.insert((0, members.len()));
                members.push(MemberTarget {
                    id: id.clone(),
                    process: processes.len(),
                    tasks: Tasks::default(),
                });
            }
            processes.push(process);
        }
        let copies = tasks.iter().map(|task| task.copies).fold(0, usize::saturating_add);
        Self {
            by_load: (0..processes.len()).map(|process| (0, process)).collect(),
            standby_counts: BTreeMap::new(),
            active_quota: Quota::new(tasks.len(), members.len()),
            total_quota: Quota::new(copies, members.len()),
            members,
            processes,
        }
    }

    fn assign_active(&mut self, tasks: &mut [Task]) {
        for rule in [Self::previous_active, Self::previous_standby] {
            for task in by_partition(tasks) {
                if task.processes.is_empty()
                    && let Some(member) = rule(self, task)
                {
                    self.place(task, member);
                }
            }
        }
        for task in tasks {
            if task.processes.is_empty()
                && let Some(member) = self.least_loaded(task)
            {
                self.place(task, member);
            }
        }
    }

    fn assign_standby(&mut self, tasks: &mut [Task]) {
        for task in by_partition(tasks).into_iter().rev() {
            while task.processes.len() < task.copies
                && let Some(member) = self.previous_active(task).or_else(|| self.previous_standby(task))
            {
                self.place(task, member);
            }
        }
        for task in tasks.iter_mut().rev() {
            while task.processes.len() < task.copies
                && let Some(member) = self.least_loaded(task)
            {
                self.place(task, member);
            }
        }
    }

    fn previous_active(&self, task: &Task) -> Option<usize> {
        self.choose(task, task.previous_active.as_slice())
    }

    fn previous_standby(&self, task: &Task) -> Option<usize> {
        self.choose(task, &task.previous_standbys)
    }

    /// Returns the best candidate that is below its quota, and whose process does not have the task.
    fn choose(&self, task: &Task, candidates: &[Candidate]) -> Option<usize> {
        let quota = if task.processes.is_empty() { self.active_quota } else { self.total_quota };
        let (best, _) = candidates
            .iter()
            .map(|it| (it, &self.members[it.member]))
            .filter(|(_, member)| {
                quota.has_room(member.task_count()) && !task.processes.contains(&member.process)
            })
            .min_by_key(|&(it, member)| {
                (it.is_standby, self.processes[member.process].load(), member.task_count(), it)
            })?;
        Some(best.member)
    }

    fn least_loaded(&self, task: &Task) -> Option<usize> {
        let mut candidates =
            self.by_load.iter().filter(|(_, process)| !task.processes.contains(process)).peekable();
        let least = candidates.peek()?.0;
        let ties = candidates.take_while(|(load, _)| *load == least).take(TIES_MAX);
        let standby_count =
            |process: usize| self.standby_counts.get(&(*task.processes.first()?, process)).copied();
        let &(_, process) = ties.min_by_key(|(_, process)| standby_count(*process))?;
        self.processes[process].members.first().map(|&(_, member)| member)
    }

    /// Gives the next copy of the task to a member.
    fn place(&mut self, task: &mut Task, index: usize) {
        let member = &mut self.members[index];
        let task_count = member.task_count();
        if task.processes.is_empty() {
            member.tasks.active.insert(task.id.clone());
            self.active_quota.count_task(task_count);
        } else {
            member.tasks.standby.insert(task.id.clone());
            *self.standby_counts.entry((task.processes[0], member.process)).or_default() += 1;
        }
        self.total_quota.count_task(task_count);
        task.processes.push(member.process);

        let process = &mut self.processes[member.process];
        self.by_load.remove(&(process.load(), member.process));
        process.task_count += 1;
        process.members.remove(&(task_count, index));
        process.members.insert((task_count + 1, index));
        self.by_load.insert((process.load(), member.process));
    }
}

fn add_previous_member(tasks: &mut [Task], member: usize, assigned: &Tasks, offsets: &[(TaskId, i64)]) {
    let mut states: BTreeMap<&TaskId, i64> =
        assigned.active.union(&assigned.standby).map(|id| (id, 0)).collect();
    states.extend(offsets.iter().map(|(id, offset)| (id, *offset)));
    for (id, offset) in states {
        let Ok(index) = tasks.binary_search_by(|task| task.id.cmp(id)) else { continue };
        let candidate =
            Candidate { is_standby: Reverse(assigned.standby.contains(id)), offset: Reverse(offset), member };
        if assigned.active.contains(id) {
            tasks[index].previous_active = Some(candidate);
        } else {
            tasks[index].previous_standbys.push(candidate);
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::streams_group_heartbeat::{StreamsGroupHeartbeatRequest, TaskOffset};
    use proptest::prelude::*;

    use super::*;
    use crate::clamp::count;
    use crate::group::streams::configure::ConfiguredSubtopology;
    use crate::group::streams::reconcile::tests::{group_of, set_tasks};
    use crate::group::streams::request::StreamsStatus;
    use crate::group::streams::tasks::tests::tasks;

    const PROCESSES: [&str; 6] = ["p", "q", "r", "s", "t", "u"];

    /// Returns a topology with these task counts in the subtopologies `a` and `b`.
    fn topology(stateful: i32, stateless: i32) -> ConfiguredTopology {
        let part = |task_count, is_stateful| ConfiguredSubtopology {
            task_count,
            is_stateful,
            input_topics: Vec::new(),
        };
        let subtopologies =
            BTreeMap::from([("a".into(), part(stateful, true)), ("b".into(), part(stateless, false))]);
        ConfiguredTopology { subtopologies, ..ConfiguredTopology::default() }
    }

    #[track_caller]
    fn check(configured: &ConfiguredTopology, replicas: usize, members: &[(&str, &str)], expected: &[&str]) {
        let targets: Vec<_> =
            assign(&group_of(members), configured, replicas, &TaskOffsets::default()).into_values().collect();
        assert_eq!(targets, expected.iter().copied().map(tasks).collect::<Vec<_>>());
    }

    #[test]
    fn new_tasks_are_spread_over_processes_by_their_member_counts() {
        check(&topology(2, 2), 0, &[("q", ""), ("p", "")], &["a1 b1", "a0 b0"]);
        check(&topology(2, 0), 0, &[("p", ""), ("p", ""), ("q", "")], &["a0", "", "a1"]);
        check(&topology(6, 0), 0, &[("p", ""), ("p", ""), ("q", "")], &["a0 a3", "a2 a5", "a1 a4"]);
    }

    #[test]
    fn members_keep_existing_tasks_up_to_their_quota() {
        check(&topology(2, 2), 0, &[("p", ""), ("q", "a0 a1 a2 b0 b1 c0")], &["a1 b1", "a0 b0"]);
        check(&topology(4, 0), 0, &[("p", "a0 a1"), ("q", "a2 a3"), ("r", "")], &["a0 a1", "a2", "a3"]);
    }

    #[test]
    fn a_task_without_an_owner_goes_to_its_least_loaded_standby() {
        check(&topology(3, 0), 0, &[("p", "a0"), ("q", "a1 / a2")], &["a0", "a1 a2"]);
        check(&topology(2, 0), 0, &[("p", "a0 / a1"), ("q", ""), ("r", "/ a1")], &["a0", "", "a1"]);
    }

    #[test]
    fn a_standby_below_its_quota_is_preferred_to_a_thread_that_reports_its_state() {
        let (group, mut offsets) =
            (group_of(&[("p", "a0 / a1"), ("p", ""), ("o", "")]), TaskOffsets::default());
        let report = StreamsGroupHeartbeatRequest {
            member_id: "1".into(),
            task_offsets: Some(vec![TaskOffset { subtopology_id: "a".into(), partition: 1, offset: 5 }]),
            ..Default::default()
        };
        offsets.update(&group, &report).unwrap();
        let owner = |task_count| {
            let targets = assign(&group, &topology(task_count, 0), 0, &offsets);
            targets.values().position(|target| tasks("a1").are_kept_in(target))
        };
        assert_eq!([6, 3].map(owner), [Some(0), Some(1)]);
    }

    #[test]
    fn standby_tasks_go_to_members_that_have_the_state() {
        check(&topology(1, 0), 1, &[("p", "a0"), ("q", ""), ("r", "/ a0")], &["a0", "", "/ a0"]);
        check(&topology(2, 0), 1, &[("p", ""), ("q", ""), ("r", "a0 a1")], &["a1", "/ a0", "a0 / a1"]);
    }

    #[test]
    fn standby_tasks_need_state_and_another_process() {
        check(&topology(1, 1), usize::MAX, &[("p", ""), ("q", "")], &["a0", "b0 / a0"]);
        check(&topology(1, 0), 1, &[("p", ""), ("p", "")], &["a0", ""]);
    }

    #[test]
    fn nothing_is_assigned_without_members_or_with_missing_topics() {
        check(&topology(1, 1), 1, &[], &[]);
        let status = Some(StreamsStatus::MissingInternalTopics.with_detail("missing"));
        check(&ConfiguredTopology { status, ..topology(1, 1) }, 1, &[("p", "a0")], &[""]);
    }

    /// Assigns tasks to members in these processes. The first members have the `previous` tasks.
    fn reassign(
        configured: &ConfiguredTopology,
        replicas: usize,
        processes: &[usize],
        previous: &[Tasks],
    ) -> Vec<Tasks> {
        let members: Vec<_> = processes.iter().map(|&process| (PROCESSES[process], "")).collect();
        let mut group = group_of(&members);
        for (index, assigned) in previous.iter().enumerate().take(members.len()) {
            set_tasks(&mut group, index, assigned.clone());
        }
        assign(&group, configured, replicas, &TaskOffsets::default()).into_values().collect()
    }

    #[test]
    fn tasks_of_a_failed_process_move_to_their_standbys() {
        let configured = topology(12, 0);
        for failed in 0..4 {
            let mut processes = vec![0, 1, 2, 3];
            let mut before = reassign(&configured, 1, &processes, &[]);
            processes.remove(failed);
            before.remove(failed);
            for (old, new) in before.iter().zip(reassign(&configured, 1, &processes, &before)) {
                assert!(new.active.is_subset(&(&old.active | &old.standby)), "{old:?} to {new:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn each_task_has_one_owner_and_its_standbys_in_other_processes(
            (stateful, stateless, replicas) in (0..12_i32, 0..12_i32, 0..3_usize),
            rounds in prop::collection::vec(prop::collection::vec(0..4_usize, 1..8), 1..4),
        ) {
            let (configured, mut targets) = (topology(stateful, stateless), Vec::new());
            let total = count(stateful + stateless);
            for processes in rounds {
                targets = reassign(&configured, replicas, &processes, &targets);
                let (mut active, mut copies) = (BTreeSet::new(), BTreeSet::new());
                for (process, target) in processes.iter().zip(&targets) {
                    prop_assert!(target.active.len() <= total.div_ceil(processes.len()));
                    prop_assert!(target.active.iter().all(|task| active.insert(task)));
                    prop_assert!(target.roles().into_iter().flatten().all(|task| copies.insert((process, task))));
                }
                let standbys = replicas.min(processes.iter().collect::<BTreeSet<_>>().len() - 1);
                prop_assert_eq!((active.len(), copies.len()), (total, total + count(stateful) * standbys));
            }
        }

        #[test]
        fn scaling_balances_active_tasks_and_no_member_both_gains_and_loses_some(
            (stateful, stateless, replicas) in (0..12_i32, 0..12_i32, 0..3_usize),
            sizes in prop::collection::vec(1..7_usize, 2..6),
        ) {
            let (configured, mut previous) = (topology(stateful, stateless), Vec::<Tasks>::new());
            let total = count(stateful + stateless);
            for size in sizes {
                let targets = reassign(&configured, replicas, &(0..size).collect::<Vec<_>>(), &previous);
                let share = total / size..=total.div_ceil(size);
                prop_assert!(targets.iter().all(|target| share.contains(&target.active.len())));
                for (old, new) in previous.iter().zip(&targets) {
                    let only_loses = size > previous.len() && new.active.is_subset(&old.active);
                    prop_assert!(only_loses || old.active.is_subset(&new.active));
                }
                previous = targets;
            }
        }
    }
}
