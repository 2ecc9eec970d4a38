//! Validates offset commits, fetches and deletions for streams groups.

use std::cmp::Ordering;

use milena_protocol::{ErrorCode, PartitionIndex};

use super::tasks::TaskId;
use super::{Member, StreamsGroup};
use crate::group::request::{Caller, CommitOffsets};

impl StreamsGroup {
    /// Validates an offset commit. An older member epoch is accepted for the input partitions of active tasks that the member has
    /// held since that epoch.
    pub(in crate::group) fn check_commit(
        &self,
        request: &CommitOffsets,
        is_anonymous: bool,
    ) -> Result<(), ErrorCode> {
        let (epoch, is_transactional) = (request.caller.generation, request.transaction.is_some());
        if is_anonymous || epoch < 0 && self.is_empty() {
            return Ok(());
        }
        let member = self.members.get(&request.caller.member).ok_or(ErrorCode::UnknownMemberId)?;
        if !is_transactional && !request.knows_member_epochs {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let mut assignment_epochs = request.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |it| self.assignment_epoch(member, &topic.name, it.index))
        });
        match epoch.cmp(&member.current.epoch) {
            Ordering::Equal => Ok(()),
            Ordering::Less if assignment_epochs.all(|it| it.is_some_and(|since| since <= epoch)) => Ok(()),
            _ if !request.knows_member_epochs => Err(ErrorCode::IllegalGeneration),
            _ => Err(ErrorCode::StaleMemberEpoch),
        }
    }

    pub(in crate::group) fn check_fetch(&self, caller: &Caller) -> Result<(), ErrorCode> {
        let member = self.members.get(&caller.member).ok_or(ErrorCode::UnknownMemberId)?;
        if caller.generation == member.current.epoch { Ok(()) } else { Err(ErrorCode::StaleMemberEpoch) }
    }

    /// Returns true if members read `topic`. Its offsets then do not expire and cannot be deleted.
    pub(in crate::group) fn is_subscribed(&self, topic: &str) -> bool {
        !self.is_empty() && self.topology.as_ref().is_some_and(|it| it.subtopology_of(topic).is_some())
    }

    /// Returns the epoch since which the member holds the active task that reads this partition.
    fn assignment_epoch(&self, member: &Member, topic: &str, index: PartitionIndex) -> Option<i32> {
        let subtopology = self.topology.as_ref()?.subtopology_of(topic)?.clone();
        member.current.active_since.get(&TaskId { subtopology, partition: index.0 }).copied()
    }
}
