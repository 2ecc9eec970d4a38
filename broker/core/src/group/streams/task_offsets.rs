//! The sums of changelog offsets that members report for the tasks whose state they have on disk. They are kept only in memory.
//!
//! The assignor uses them to return tasks to their state. The group also works without them, so offsets above the limits are
//! dropped and the heartbeat succeeds.

use std::sync::Arc;

use bytestring::ByteString;
use imbl::OrdMap;
use milena_protocol::ErrorCode;
use milena_protocol::messages::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest as Request, TaskOffset,
};

use super::tasks::TaskId;
use super::{StreamsGroup, TransientState};
use crate::controller::Rejection;
use crate::group::member::owned;
use crate::group::memory::TASK_OFFSET_BYTES;
use crate::group::settings::{SUBTOPOLOGY_ID_BYTES_MAX, TASK_OFFSETS_MAX, TASKS_MAX};

/// Sorted by task, without duplicates.
type OffsetList = Arc<[(TaskId, i64)]>;

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct MemberOffsets {
    pub(super) offsets: OffsetList,
    pub(super) end_offsets: OffsetList,
}

impl MemberOffsets {
    fn count(&self) -> usize {
        self.offsets.len() + self.end_offsets.len()
    }
}

/// The last reported offsets of all members of a group.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct TaskOffsets {
    by_member: OrdMap<ByteString, MemberOffsets>,
    /// The total length of all lists.
    count: usize,
}

impl TransientState {
    /// Estimates the memory of the task offsets of one member, or of all.
    pub(in crate::group) fn memory_bytes(&self, member: Option<&ByteString>) -> usize {
        member.map_or(self.task_offsets.count, |member| self.task_offsets.of(member).count())
            * TASK_OFFSET_BYTES
    }
}

impl TaskOffsets {
    pub(super) fn of(&self, member: &ByteString) -> MemberOffsets {
        self.by_member.get(member).cloned().unwrap_or_default()
    }

    /// Replaces each list that is not null in the request. Fails if a list has a task twice.
    pub(super) fn update(&mut self, group: &StreamsGroup, request: &Request) -> Result<(), Rejection> {
        if request.task_offsets.is_none() && request.task_end_offsets.is_none() {
            return Ok(());
        }
        let before = self.of(&request.member_id);
        let updated = MemberOffsets {
            offsets: request.task_offsets.as_deref().map_or(Ok(before.offsets), offset_list)?,
            end_offsets: request.task_end_offsets.as_deref().map_or(Ok(before.end_offsets), offset_list)?,
        };
        self.remove(&request.member_id);
        // A join whose records could not be appended leaves an entry without a member.
        if self.by_member.len() >= group.len() {
            for id in self.by_member.clone().keys().filter(|&id| !group.members.contains_key(id)) {
                self.remove(id);
            }
        }
        if (1..=TASK_OFFSETS_MAX - self.count).contains(&updated.count()) {
            self.count += updated.count();
            self.by_member.insert(owned(&request.member_id), updated);
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, member: &ByteString) {
        if let Some(removed) = self.by_member.remove(member) {
            self.count -= removed.count();
        }
    }
}

fn offset_list(reported: &[TaskOffset]) -> Result<OffsetList, Rejection> {
    let mut sorted: Vec<_> = reported
        .iter()
        .take(TASKS_MAX)
        .filter(|it| it.subtopology_id.len() <= SUBTOPOLOGY_ID_BYTES_MAX)
        .collect();
    sorted.sort_unstable_by_key(|&it| (&it.subtopology_id, it.partition));
    let mut list: Vec<(TaskId, i64)> = Vec::with_capacity(sorted.len());
    for TaskOffset { subtopology_id: id, partition, offset } in sorted {
        let subtopology = match list.last().filter(|(last, _)| last.subtopology == *id) {
            Some((last, _)) if last.partition == *partition => {
                let message = format!(
                    "Task offsets contain a duplicate entry for subtopology {id} and partition {partition}."
                );
                return Err(Rejection::new(ErrorCode::InvalidRequest, message));
            }
            Some((last, _)) => last.subtopology.clone(),
            None => owned(id),
        };
        list.push((TaskId { subtopology, partition: *partition }, *offset));
    }
    Ok(list.into())
}
