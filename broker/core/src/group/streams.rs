//! Streams groups (KIP-1071), which are not built, as Apache Kafka left them in the log.
//!
//! Their records stay as they are, for whoever serves them next; known of each group is which keys it has. Requests are
//! answered as Kafka answers them:
//!
//! | request | no members | members |
//! |---|---|---|
//! | JoinGroup | a classic group takes its place | INCONSISTENT_GROUP_PROTOCOL |
//! | OffsetCommit without a generation | stored | UNKNOWN_MEMBER_ID |
//! | DeleteGroups, OffsetDelete | done | NON_EMPTY_GROUP |
//! | DescribeGroups | GROUP_ID_NOT_FOUND, as it is no classic group | the same |
//!
//! Members cannot send heartbeats here. A while after the load, the longest session that a group can have,
//! those of the log count as gone, as they would in Kafka.

use std::collections::BTreeSet;

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::{ErrorCode, Timestamp};

use super::record::GroupRecord;
use super::table::Groups;

/// One such group.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct ForeignGroup {
    /// Of its records, as they stand in the log.
    pub(super) keys: BTreeSet<Bytes>,
}

impl ForeignGroup {
    /// Removes all of its records: members before what they belong to, which is how Kafka replays it.
    pub(super) fn tombstones(&self, group: &ByteString) -> Vec<GroupRecord> {
        let tombstone =
            |key: &Bytes| GroupRecord::Foreign { group: group.clone(), key: key.clone(), value: None };
        self.keys.iter().rev().map(tombstone).collect()
    }
}

impl Groups {
    pub(super) fn has_members(&self, group: &ForeignGroup, now: Timestamp) -> bool {
        now < self.members_until && group.keys.iter().any(is_member)
    }

    /// Whether somebody who is no member may commit; a member may not.
    pub(super) fn check_commit(
        &self,
        group: &ByteString,
        generation: i32,
        now: Timestamp,
    ) -> Result<(), ErrorCode> {
        match self.foreign(group) {
            Some(found) if generation >= 0 || self.has_members(found, now) => Err(ErrorCode::UnknownMemberId),
            _ => Ok(()),
        }
    }

    /// Whether offsets may be deleted. What its members subscribe to is not known here.
    pub(super) fn check_offset_delete(&self, group: &ByteString, now: Timestamp) -> Result<(), ErrorCode> {
        match self.foreign(group) {
            Some(found) if self.has_members(found, now) => Err(ErrorCode::NonEmptyGroup),
            _ => Ok(()),
        }
    }
}

/// Whether the key is that of a member: of what it told, or of what it was given.
fn is_member(key: &Bytes) -> bool {
    let kind = key.first_chunk().map(|kind| i16::from_be_bytes(*kind));
    matches!(kind, Some(19 | 22))
}
