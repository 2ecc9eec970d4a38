//! Share sessions: the partitions that a member fetches from this broker, and the epoch of its next request.
//!
//! Epoch 0 opens a session and replaces the member's previous one. Epoch -1 or closing the connection ends the session.

use std::collections::BTreeMap;

use bytestring::ByteString;
use milena_protocol::ErrorCode;

use crate::group::{Partitions, TopicPartition};

/// The epoch of a request that opens a session.
pub const OPENING_EPOCH: i32 = 0;
/// The epoch of a request that closes a session.
pub const CLOSING_EPOCH: i32 = -1;
/// The maximum number of partitions in one session.
const PARTITIONS_MAX: usize = 20_000;
/// The maximum length of a member id. Clients use a UUID, whose text has this length.
const MEMBER_BYTES_MAX: usize = 36;

/// Identifies the session of one share group member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionKey {
    /// The group.
    pub group: ByteString,
    /// The member.
    pub member: ByteString,
}

impl SessionKey {
    /// Creates a key from copies of the ids in a request.
    ///
    /// # Errors
    /// INVALID_REQUEST if an id is missing or too long.
    pub fn new(group: Option<&str>, member: Option<&str>) -> Result<Self, ErrorCode> {
        let member = member.filter(|member| (1..=MEMBER_BYTES_MAX).contains(&member.len()));
        let (group, member) = group.zip(member).ok_or(ErrorCode::InvalidRequest)?;
        Ok(Self { group: group.into(), member: member.into() })
    }
}

#[derive(Debug)]
struct Session<C> {
    next_epoch: i32,
    partitions: Partitions,
    connection: C,
    fetches: usize,
}

/// The share sessions of a broker. `C` identifies a connection.
#[derive(Debug)]
pub struct Sessions<C> {
    max: usize,
    open: BTreeMap<SessionKey, Session<C>>,
}

impl<C: PartialEq> Sessions<C> {
    /// Creates a table for at most `max` sessions.
    pub fn new(max: usize) -> Self {
        Self { max, open: BTreeMap::new() }
    }

    /// Validates a request's epoch and advances or opens the session. [`CLOSING_EPOCH`] does not remove the session: the caller
    /// must also call [`Self::close`].
    ///
    /// # Errors
    /// Fails if the session does not exist, the session limit is reached, or the epoch is wrong.
    pub fn advance(&mut self, key: &SessionKey, epoch: i32, connection: C) -> Result<(), ErrorCode> {
        if epoch == OPENING_EPOCH {
            if self.open.len() >= self.max && !self.contains(key) {
                return Err(ErrorCode::ShareSessionLimitReached);
            }
            self.open.insert(
                key.clone(),
                Session { next_epoch: 1, partitions: Partitions::new(), connection, fetches: 0 },
            );
            return Ok(());
        }
        let session = self.open.get_mut(key).ok_or(ErrorCode::ShareSessionNotFound)?;
        if epoch != CLOSING_EPOCH && epoch != session.next_epoch {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        session.next_epoch = session.next_epoch.checked_add(1).unwrap_or(1);
        Ok(())
    }

    /// Updates the partitions of a session and returns them. Each call rotates the order, so that each partition is read first in
    /// turn.
    ///
    /// # Errors
    /// Fails if the session does not exist or would exceed its partition limit.
    pub fn partitions(
        &mut self,
        key: &SessionKey,
        added: &Partitions,
        forgotten: &Partitions,
    ) -> Result<Vec<TopicPartition>, ErrorCode> {
        let session = self.open.get_mut(key).ok_or(ErrorCode::ShareSessionNotFound)?;
        let mut all =
            Vec::from_iter(session.partitions.union(added).filter(|it| !forgotten.contains(it)).copied());
        if all.len() > PARTITIONS_MAX {
            return Err(ErrorCode::InvalidRequest);
        }
        session.partitions = all.iter().copied().collect();
        all.rotate_left(session.fetches.checked_rem(session.partitions.len()).unwrap_or_default());
        session.fetches = session.fetches.wrapping_add(1);
        Ok(all)
    }

    /// Whether the member has a session.
    pub fn contains(&self, key: &SessionKey) -> bool {
        self.open.contains_key(key)
    }

    /// Whether any member of the group has a session.
    pub fn has_group(&self, group: &ByteString) -> bool {
        let first = SessionKey { group: group.clone(), member: ByteString::new() };
        self.open.range(first..).next().is_some_and(|(key, _)| key.group == *group)
    }

    /// Returns the sessions that were opened on a connection.
    pub fn for_connection(&self, connection: &C) -> Vec<SessionKey> {
        self.open.iter().filter(|(_, it)| it.connection == *connection).map(|(key, _)| key.clone()).collect()
    }

    /// Ends a session.
    pub fn close(&mut self, key: &SessionKey) {
        self.open.remove(key);
    }
}
