//! Validates offset commits and fetches for consumer groups. Share groups have no committed offsets.

use std::cmp::Ordering;

use milena_protocol::ErrorCode;

use super::{Member, ModernGroup, ModernType};
use crate::group::request::{Caller, CommitOffsets};

impl ModernGroup {
    /// Validates an offset commit. An older member epoch is accepted for partitions that the member has held since that epoch
    /// (KIP-1251).
    pub(in crate::group) fn check_commit(
        &self,
        request: &CommitOffsets,
        is_anonymous: bool,
    ) -> Result<(), ErrorCode> {
        let (epoch, is_transactional) = (request.caller.generation, request.transaction.is_some());
        match self.kind {
            ModernType::Share => return Err(ErrorCode::GroupIdNotFound),
            ModernType::Consumer if is_anonymous || epoch < 0 && self.is_empty() => return Ok(()),
            ModernType::Consumer => {}
        }
        let member = self.members.get(&request.caller.member).ok_or(ErrorCode::UnknownMemberId)?;
        if member.classic().is_none() && !is_transactional && !request.knows_member_epochs {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let current = &member.current;
        let had =
            |it| current.assigned.get(&it).or(current.revoking.get(&it)).is_some_and(|since| *since <= epoch);
        let mut partitions =
            request.topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| (topic.id, it.index)));
        match epoch.cmp(&current.epoch) {
            Ordering::Equal => Ok(()),
            Ordering::Less if partitions.all(had) => Ok(()),
            _ if !request.knows_member_epochs => Err(ErrorCode::IllegalGeneration),
            _ => Err(wrong_epoch(member)),
        }
    }

    pub(in crate::group) fn check_fetch(&self, caller: &Caller) -> Result<(), ErrorCode> {
        let member = self.members.get(&caller.member).ok_or(ErrorCode::UnknownMemberId)?;
        if caller.generation == member.current.epoch { Ok(()) } else { Err(wrong_epoch(member)) }
    }
}

fn wrong_epoch(member: &Member) -> ErrorCode {
    if member.classic().is_some() { ErrorCode::IllegalGeneration } else { ErrorCode::StaleMemberEpoch }
}
