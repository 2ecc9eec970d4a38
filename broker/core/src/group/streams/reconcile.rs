//! Moves a member from its current assignment to its target assignment, as Kafka 4.4's `CurrentAssignmentBuilder` does.
//!
//! | condition at a heartbeat | next state | member epoch |
//! |---|---|---|
//! | The member has not confirmed a revocation | unchanged | unchanged |
//! | It may own tasks that it must revoke | Unrevoked | unchanged, or one higher after a confirmed revocation |
//! | Some of its target tasks are still held | Unreleased | the target epoch |
//! | Otherwise | Stable | the target epoch |
//!
//! A task is active on at most one member. It is on at most one member of each process, because these members share a state
//! directory. A task that stays on its member changes its role in one step, so that the client keeps its state stores open.

use std::collections::BTreeMap;

use bytestring::ByteString;
use imbl::OrdMap;
use milena_protocol::messages::group_records::StreamsGroupCurrentMemberAssignmentValue;
use milena_protocol::messages::group_records::streams_group_current_member_assignment::TaskIds;

use super::tasks::{TaskId, TaskSet, Tasks, by_subtopology, task_ids};
use super::{Member, StreamsGroup};
use crate::group::modern::MemberState;

// The stored codes of the member states. Consumer groups use other codes.
const STABLE: i8 = 1;
const UNREVOKED: i8 = 2;
const UNRELEASED: i8 = 3;

/// The current assignment of a member.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct CurrentAssignment {
    pub(super) epoch: i32,
    pub(super) previous_epoch: i32,
    pub(super) state: MemberState,
    pub(super) assigned: Tasks,
    pub(super) revoking: Tasks,
    /// The assignment epoch of each active task in `assigned` and `revoking`.
    pub(super) active_since: BTreeMap<TaskId, i32>,
}

impl CurrentAssignment {
    pub(super) fn has_reached(&self, epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == epoch
    }

    /// Reads a stored assignment. Missing assignment epochs default to the member epoch.
    pub(super) fn from_record(value: &StreamsGroupCurrentMemberAssignmentValue) -> Self {
        let read = |list: &[TaskIds]| -> TaskSet {
            list.iter().flat_map(|ids| task_ids(&ids.subtopology_id, &ids.partitions)).collect()
        };
        let assigned = Tasks {
            active: read(&value.active_tasks),
            standby: read(&value.standby_tasks),
            warmup: read(&value.warmup_tasks),
        };
        let revoking = Tasks {
            active: read(&value.active_tasks_pending_revocation),
            standby: read(&value.standby_tasks_pending_revocation),
            warmup: read(&value.warmup_tasks_pending_revocation),
        };
        let state = match value.state {
            STABLE => MemberState::Stable,
            UNREVOKED => MemberState::Unrevoked,
            UNRELEASED => MemberState::Unreleased,
            _ if revoking.is_empty() => MemberState::Unreleased,
            _ => MemberState::Unrevoked,
        };
        let epoch = value.member_epoch;
        let mut active_since = BTreeMap::new();
        for ids in value.active_tasks_pending_revocation.iter().chain(&value.active_tasks) {
            let stored = ids.assignment_epochs.as_ref().filter(|epochs| epochs.len() == ids.partitions.len());
            let epochs = stored.into_iter().flatten().copied().chain(std::iter::repeat(epoch));
            active_since.extend(task_ids(&ids.subtopology_id, &ids.partitions).zip(epochs));
        }
        Self { epoch, previous_epoch: value.previous_member_epoch, state, assigned, revoking, active_since }
    }

    pub(super) fn to_record(&self) -> StreamsGroupCurrentMemberAssignmentValue {
        StreamsGroupCurrentMemberAssignmentValue {
            member_epoch: self.epoch,
            previous_member_epoch: self.previous_epoch,
            state: match self.state {
                MemberState::Stable => STABLE,
                MemberState::Unrevoked => UNREVOKED,
                MemberState::Unreleased => UNRELEASED,
            },
            active_tasks: self.with_epochs(&self.assigned.active),
            standby_tasks: without_epochs(&self.assigned.standby),
            warmup_tasks: without_epochs(&self.assigned.warmup),
            active_tasks_pending_revocation: self.with_epochs(&self.revoking.active),
            standby_tasks_pending_revocation: without_epochs(&self.revoking.standby),
            warmup_tasks_pending_revocation: without_epochs(&self.revoking.warmup),
        }
    }

    fn with_epochs(&self, tasks: &TaskSet) -> Vec<TaskIds> {
        let since = |task: TaskId| self.active_since.get(&task).copied().unwrap_or(self.epoch);
        let mut list = without_epochs(tasks);
        for ids in &mut list {
            ids.assignment_epochs = Some(task_ids(&ids.subtopology_id, &ids.partitions).map(since).collect());
        }
        list
    }

    /// Returns the assignment that follows this one. New active tasks get `epoch` as their assignment epoch.
    fn advance(&self, epoch: i32, state: MemberState, assigned: Tasks, revoking: Tasks) -> Self {
        let since = |task: &TaskId| (task.clone(), self.active_since.get(task).copied().unwrap_or(epoch));
        let active_since = assigned.active.union(&revoking.active).map(since).collect();
        Self { epoch, previous_epoch: self.epoch, state, assigned, revoking, active_since }
    }
}

fn without_epochs(tasks: &TaskSet) -> Vec<TaskIds> {
    let lists = by_subtopology(tasks).into_iter();
    lists
        .map(|(subtopology_id, partitions)| TaskIds { subtopology_id, partitions, ..TaskIds::default() })
        .collect()
}

/// The processes that hold each task, with one entry for each member and role. A member holds its assigned and revoking tasks.
///
/// During the replay of a compacted log, a task can have several active holders. The lists are sorted, so that the order of the
/// records does not matter.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Holders(OrdMap<TaskId, Vec<Holder>>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    process: ByteString,
    is_active: bool,
}

impl Holders {
    pub(super) fn add(&mut self, member: &Member) {
        for (task, holder) in held_tasks(member) {
            let holders = self.0.entry(task.clone()).or_insert_with(|| Vec::with_capacity(1));
            let index = holders.partition_point(|other| *other < holder);
            holders.insert(index, holder);
        }
    }

    pub(super) fn remove(&mut self, member: &Member) {
        for (task, holder) in held_tasks(member) {
            let Some(holders) = self.0.get_mut(task) else { continue };
            debug_assert!(holders.contains(&holder), "each held task is listed with its process");
            if let Ok(index) = holders.binary_search(&holder) {
                holders.remove(index);
            }
            if holders.is_empty() {
                self.0.remove(task);
            }
        }
    }

    fn of(&self, task: &TaskId) -> &[Holder] {
        self.0.get(task).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the target tasks that the member already has, or can get now.
    fn available(&self, member: &Member, target: &Tasks) -> Tasks {
        let assigned = &member.current.assigned;
        let is_active = |task: &TaskId| self.of(task).iter().any(|holder| holder.is_active);
        let is_free_in_process = |task: &TaskId| {
            let own = assigned.roles().into_iter().filter(|role| role.contains(task)).count();
            self.of(task).iter().filter(|holder| holder.process == member.metadata.process_id).count() <= own
        };
        let mut tasks = target.clone();
        tasks
            .active
            .retain(|task| assigned.active.contains(task) || (is_free_in_process(task) && !is_active(task)));
        tasks.standby.retain(|task| assigned.standby.contains(task) || is_free_in_process(task));
        tasks.warmup.retain(|task| {
            assigned.warmup.contains(task) || (is_free_in_process(task) && !assigned.active.contains(task))
        });
        tasks
    }
}

fn held_tasks(member: &Member) -> impl Iterator<Item = (&TaskId, Holder)> {
    let (assigned, revoking) = (&member.current.assigned, &member.current.revoking);
    let holder = move |is_active: bool| Holder { process: member.metadata.process_id.clone(), is_active };
    let active = assigned.active.iter().chain(&revoking.active).map(move |task| (task, holder(true)));
    let replicas = [&assigned.standby, &assigned.warmup, &revoking.standby, &revoking.warmup];
    active.chain(replicas.into_iter().flatten().map(move |task| (task, holder(false))))
}

impl StreamsGroup {
    /// Returns the member's next step towards `target`, or `None` if nothing changes. `owned` has the tasks that the heartbeat
    /// reports. Without a report, the member may own all of its tasks.
    pub(super) fn next_assignment(
        &self,
        member: &Member,
        target: &Tasks,
        owned: Option<&Tasks>,
    ) -> Option<CurrentAssignment> {
        let current = &*member.current;
        let may_own =
            |tasks: &Tasks| !tasks.is_empty() && owned.is_none_or(|owned| !owned.is_disjoint(tasks));
        if current.has_reached(self.target_epoch) || may_own(&current.revoking) {
            return None;
        }
        let held = &current.assigned;
        let mut assigned = self.holders.available(member, target);
        let revoking = tasks_to_revoke(held, &assigned, target);
        let (epoch, state, revoking) = if may_own(&revoking) {
            // Until the member confirms the revocation, it gets no new task and no promotion.
            let is_held = |task: &TaskId| held.roles().iter().any(|role| role.contains(task));
            assigned.active.retain(|task| held.active.contains(task));
            assigned.standby.retain(is_held);
            assigned.warmup.retain(is_held);
            let epoch = current.epoch.saturating_add(i32::from(current.state == MemberState::Unrevoked));
            (epoch, MemberState::Unrevoked, revoking)
        } else if assigned == *target {
            (self.target_epoch, MemberState::Stable, Tasks::default())
        } else {
            (self.target_epoch, MemberState::Unreleased, Tasks::default())
        };
        // A standby or warm-up task keeps running until its promotion.
        let waiting = &target.active - &assigned.active;
        assigned.standby.extend(held.standby.intersection(&waiting).cloned());
        assigned.warmup.extend(held.warmup.intersection(&waiting).cloned());
        let is_free = |task: &TaskId| !self.holders.of(task).iter().any(|holder| holder.is_active);
        debug_assert!(
            assigned.active.difference(&held.active).all(is_free),
            "a task is active on one member"
        );
        let is_released = |task: &TaskId| owned.is_some_and(|owned| !owned.active.contains(task));
        debug_assert!(
            held.active
                .difference(&assigned.active)
                .all(|it| revoking.active.contains(it) || is_released(it)),
            "an active task is held until it is released"
        );
        let next = current.advance(epoch, state, assigned, revoking);
        (next != *current).then_some(next)
    }
}

/// Returns the tasks whose release the member must confirm. A demoted active task is among them, because its next owner waits for
/// the confirmation. Other changes of a role need none.
fn tasks_to_revoke(held: &Tasks, available: &Tasks, target: &Tasks) -> Tasks {
    let kept = [&target.active, &available.standby, &available.warmup];
    let removed = |tasks: &TaskSet| -> TaskSet {
        tasks.iter().filter(|&task| !kept.iter().any(|role| role.contains(task))).cloned().collect()
    };
    Tasks {
        active: &held.active - &target.active,
        standby: removed(&held.standby),
        warmup: removed(&held.warmup),
    }
}

#[cfg(test)]
pub(super) mod tests;
