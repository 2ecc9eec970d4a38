//! Streams groups (KIP-1071) that Apache Kafka wrote to the log. Milena does not implement them.
//!
//! Their records are left unchanged, so that a broker that supports streams groups can use the records later. The coordinator
//! tracks only the record keys of each group. It responds to requests as Kafka does:
//!
//! | request | no members | members |
//! |---|---|---|
//! | JoinGroup | a classic group replaces it | INCONSISTENT_GROUP_PROTOCOL |
//! | OffsetCommit without a generation | stored | UNKNOWN_MEMBER_ID |
//! | DeleteGroups, OffsetDelete | executed | NON_EMPTY_GROUP |
//! | DescribeGroups | GROUP_ID_NOT_FOUND, because it is not a classic group | the same |
//!
//! The members cannot send heartbeats to Milena. After loading the log, the coordinator waits for the maximum session timeout. It
//! then treats the members as expired, as Kafka would.

use std::collections::BTreeSet;

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::{ErrorCode, Timestamp};

use super::record::GroupRecord;
use super::table::Groups;

/// A streams group, represented by the keys of its records.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct StreamsGroup {
    /// The raw keys of the group's records.
    pub(super) keys: BTreeSet<Bytes>,
}

impl StreamsGroup {
    /// Returns tombstones for all records of the group. Member records come before group records, as Kafka's replay expects.
    pub(super) fn tombstones(&self, group: &ByteString) -> Vec<GroupRecord> {
        let tombstone =
            |key: &Bytes| GroupRecord::Streams { group: group.clone(), key: key.clone(), value: None };
        self.keys.iter().rev().map(tombstone).collect()
    }
}

impl Groups {
    pub(super) fn has_members(&self, group: &StreamsGroup, now: Timestamp) -> bool {
        now < self.members_until && group.keys.iter().any(is_member)
    }

    /// Checks an offset commit to a streams group. Only a non-member may commit, and only if the group has no members.
    pub(super) fn check_commit(
        &self,
        group: &ByteString,
        generation: i32,
        now: Timestamp,
    ) -> Result<(), ErrorCode> {
        match self.streams(group) {
            Some(found) if generation >= 0 || self.has_members(found, now) => Err(ErrorCode::UnknownMemberId),
            _ => Ok(()),
        }
    }

    /// Checks an offset deletion in a streams group. It fails if the group has members, because their subscriptions are unknown.
    pub(super) fn check_offset_delete(&self, group: &ByteString, now: Timestamp) -> Result<(), ErrorCode> {
        match self.streams(group) {
            Some(found) if self.has_members(found, now) => Err(ErrorCode::NonEmptyGroup),
            _ => Ok(()),
        }
    }
}

/// Returns true if the key belongs to a member's metadata or current assignment.
fn is_member(key: &Bytes) -> bool {
    let kind = key.first_chunk().map(|kind| i16::from_be_bytes(*kind));
    matches!(kind, Some(19 | 22))
}
