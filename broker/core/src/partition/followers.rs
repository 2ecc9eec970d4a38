//! The leader's view of one follower: its log offsets, the time at which it was last caught up, and its broker epoch.
//!
//! At each fetch, the leader compares the fetch offset with two of its own log end offsets:
//!
//! - If the fetch offset has reached the current log end offset, the follower is caught up now.
//! - If it has reached only the log end offset from the time of the previous fetch, the follower counts as caught up at that
//!   time. A follower that is always one small append behind therefore stays in sync.
//!
//! Source: `Replica` and `ReplicaState` of Apache Kafka, KIP-903.

use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, Timestamp};

/// A broker that is alive according to the metadata image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LiveBroker {
    /// The broker epoch.
    pub epoch: i64,
    /// Whether the broker is in controlled shutdown.
    pub is_stopping: bool,
}

/// The follower's state as reported by one Fetch request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowerFetch {
    /// The follower's node id.
    pub node: NodeId,
    /// The follower's broker epoch, or -1 if the request has none (before version 15).
    pub broker_epoch: i64,
    /// The follower's log end offset.
    pub offset: Offset,
    /// The follower's log start offset.
    pub log_start: Offset,
    /// The leader's log end offset before it read the records for this fetch.
    pub leader_end: Offset,
    /// The leader epoch in which the leader read the records.
    pub leader_epoch: LeaderEpoch,
}

/// One follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Follower {
    pub(super) node: NodeId,
    /// The follower's log end offset, or -1 before its first fetch.
    pub(super) log_end: Offset,
    /// The follower's log start offset, or -1 before its first fetch.
    pub(super) log_start: Offset,
    /// The broker epoch from the follower's last fetch.
    pub(super) broker_epoch: Option<i64>,
    /// The broker's state in the metadata image, if it is alive.
    pub(super) live: Option<LiveBroker>,
    /// True from a fencing, a restart or a loss of records until the follower catches up. Its earlier fetches then do not show that it is
    /// about to join the ISR.
    pub(super) has_restarted: bool,
    leader_end_at_fetch: Offset,
    fetched_at: Timestamp,
    caught_up_at: Timestamp,
}

impl Follower {
    /// Creates the state of a follower that has not fetched yet. An in-sync follower has `replica.lag.time.max.ms` from now to
    /// send its first fetch.
    pub(super) fn new(node: NodeId, is_in_sync: bool, now: Timestamp) -> Self {
        Self {
            node,
            log_end: Offset::NONE,
            log_start: Offset::NONE,
            broker_epoch: None,
            live: None,
            has_restarted: false,
            leader_end_at_fetch: Offset::NONE,
            fetched_at: Timestamp(0),
            caught_up_at: if is_in_sync { now } else { Timestamp(0) },
        }
    }

    /// Resets the timers when the same leader starts a new epoch at `log_end`.
    pub(super) fn begin_epoch(&mut self, is_in_sync: bool, log_end: Offset, now: Timestamp) {
        let at = if is_in_sync { now } else { Timestamp(0) };
        (self.leader_end_at_fetch, self.fetched_at, self.caught_up_at) = (log_end, at, at);
    }

    /// After its fencing, a follower must catch up again before the high watermark waits for it. Its connection may still be stuck.
    pub(super) fn set_live(&mut self, live: Option<LiveBroker>, leader_end: Offset) {
        if std::mem::replace(&mut self.live, live).is_some() && live.is_none() {
            // A fetch from before the fencing can still arrive, and must count as behind.
            (self.has_restarted, self.leader_end_at_fetch) = (true, leader_end + 1);
        }
    }

    pub(super) fn fetched(
        &mut self,
        fetch: &FollowerFetch,
        high_watermark: Offset,
        now: Timestamp,
    ) -> Result<(), ErrorCode> {
        if self.is_stale(fetch.broker_epoch) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let restarts = self.broker_epoch != Some(fetch.broker_epoch) || fetch.offset < self.log_end;
        let is_behind = self.has_restarted && fetch.offset < self.leader_end_at_fetch;
        self.has_restarted = (restarts || is_behind) && fetch.offset < high_watermark;
        if fetch.offset >= fetch.leader_end {
            self.caught_up_at = self.caught_up_at.max(now);
        } else if fetch.offset >= self.leader_end_at_fetch {
            self.caught_up_at = self.caught_up_at.max(self.fetched_at);
        }
        (self.log_end, self.log_start) = (fetch.offset, fetch.log_start);
        self.leader_end_at_fetch = self.leader_end_at_fetch.max(fetch.leader_end);
        self.fetched_at = now;
        self.broker_epoch = Some(fetch.broker_epoch);
        Ok(())
    }

    /// Returns true if a fetch from `offset` shows that the follower has all records from the time of its last fetch.
    pub(super) fn catches_up_at(&self, offset: Offset) -> bool {
        offset > self.log_end && self.log_end != Offset::NONE && offset >= self.leader_end_at_fetch
    }

    /// Returns true if the broker has registered again since `broker_epoch`.
    pub(super) fn is_stale(&self, broker_epoch: i64) -> bool {
        broker_epoch != -1 && self.live.is_some_and(|live| live.epoch > broker_epoch)
    }

    pub(super) fn fetched_while_idle(&mut self, at: Timestamp) {
        self.caught_up_at = self.caught_up_at.max(at);
    }

    /// Returns true if the follower has all records now, or had them at most `lag_ms_max` ago.
    pub(super) fn is_caught_up(&self, leader_end: Offset, now: Timestamp, lag_ms_max: i64) -> bool {
        self.log_end == leader_end || now.ms_since(self.caught_up_at) <= lag_ms_max
    }

    /// Returns true if the broker is alive, is not shutting down, and fetched with the broker epoch in the image (KIP-903).
    pub(super) fn may_be_in_sync(&self) -> bool {
        match (self.live, self.broker_epoch) {
            (Some(live), Some(epoch)) => !live.is_stopping && (epoch == -1 || epoch == live.epoch),
            _ => false,
        }
    }
}
