//! The role of a replica (leader, follower or neither), and the state that a follower takes from its leader.
//!
//! | state | call | next |
//! |---|---|---|
//! | any | [`Replica::lead`] with a newer epoch | leader; the epoch starts at the log end offset, followers must fetch again |
//! | leader | [`Replica::lead`] in the same epoch | leader with the replicas and the ISR of the image |
//! | leader | [`Replica::lead`] after a gap in the epochs | as for a new leader, because another may have led in between |
//! | any | [`Replica::follow`] | follower of the epoch's leader |
//! | any | [`Replica::resign`] | neither |
//!
//! A metadata image is ignored if its partition epoch is lower than the partition epoch in the last AlterPartition response.
//! Source: `Partition.makeLeader` and `makeFollower` of Apache Kafka.

use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, Timestamp};

use super::followers::Follower;
use super::{Leadership, LiveBroker, Producers, Replica, ReplicaSettings};

impl Replica {
    pub(super) fn check_invariants(&self) {
        // A restore takes the log end from an object, so it may be negative.
        let end = self.log_end.max(Offset::ZERO);
        debug_assert!(self.high_watermark <= end, "the high watermark is within the log");
        debug_assert!(self.epoch_start <= end, "the leader epoch starts within the log");
        debug_assert!(self.unsynced_from <= Some(end), "the unsynced records start within the log");
        let Some(leadership) = &self.leadership else {
            debug_assert!(self.followers.is_empty(), "only a leader tracks followers");
            debug_assert!(self.pending.is_none(), "only a leader changes the ISR");
            return;
        };
        debug_assert!(!self.is_follower, "a leader is not also a follower");
        debug_assert_eq!(leadership.epoch, self.leader_epoch, "a leader appends in its current epoch");
        let is_other = |it: &Follower| it.node != self.node_id && leadership.replicas.contains(&it.node);
        debug_assert!(self.followers.iter().all(is_other), "the followers are the other replicas");
        let base = self.pending.as_ref().map(|it| (it.proposal.leader_epoch, it.proposal.partition_epoch));
        let epochs = (self.leader_epoch, self.partition_epoch);
        debug_assert!(base.is_none_or(|base| base == epochs), "a pending ISR change has the current epochs");
    }

    /// Applies changed settings.
    pub fn set_settings(&mut self, settings: ReplicaSettings, now: Timestamp) {
        self.settings = settings;
        self.producers.set_mirror_end(settings.mirror_end);
        self.move_high_watermark(now);
    }

    /// Changes the mirror end, and keeps the other settings.
    pub fn set_mirror_end(&mut self, mirror_end: Offset, now: Timestamp) {
        self.set_settings(ReplicaSettings { mirror_end, ..self.settings }, now);
    }

    /// Raises `min.insync.replicas` ahead of the other settings.
    pub fn require_min_isr(&mut self, count: usize) {
        self.settings.min_insync_replicas = self.settings.min_insync_replicas.max(count);
    }

    /// Makes this replica the leader, or updates the replicas and ISR within the same epoch. `brokers` looks up the live brokers
    /// in the image. Does nothing if `leadership` is older than the last AlterPartition response.
    pub fn lead(
        &mut self,
        leadership: Leadership,
        brokers: &dyn Fn(NodeId) -> Option<LiveBroker>,
        now: Timestamp,
    ) {
        if leadership.partition_epoch < self.partition_epoch {
            return;
        }
        let is_new_epoch = leadership.epoch > self.leader_epoch;
        if is_new_epoch {
            self.epoch_start = self.log_end;
        }
        // One image may contain several changes. If another replica led in between, the epoch has advanced by at least two, and
        // the followers may have truncated records that they had reported to this leader.
        let is_uninterrupted =
            self.is_leader() && leadership.epoch.0 <= self.leader_epoch.0.saturating_add(1);
        if !is_uninterrupted {
            self.led_since = leadership.epoch;
            self.followers.clear();
        }
        let before = std::mem::take(&mut self.followers);
        for node in leadership.replicas.iter().copied().filter(|node| *node != self.node_id) {
            let is_in_sync = leadership.isr.contains(&node);
            let known = before.iter().find(|follower| follower.node == node).copied();
            let mut follower = known.unwrap_or_else(|| Follower::new(node, is_in_sync && is_new_epoch, now));
            if is_new_epoch && known.is_some() {
                follower.begin_epoch(is_in_sync, self.epoch_start, now);
            }
            follower.set_live(brokers(node), self.log_end);
            self.followers.push(follower);
        }
        self.followers.shrink_to_fit();
        self.pending = self.pending.take().filter(|pending| {
            pending.proposal.leader_epoch == leadership.epoch
                && pending.proposal.partition_epoch == leadership.partition_epoch
        });
        (self.leader_epoch, self.partition_epoch) = (leadership.epoch, leadership.partition_epoch);
        self.is_follower = false;
        self.leadership = Some(leadership);
        self.move_high_watermark(now);
    }

    /// Makes this replica a follower in `epoch`. Returns true if the role or the leader epoch changed.
    pub fn follow(&mut self, epoch: LeaderEpoch, partition_epoch: i32) -> bool {
        if partition_epoch < self.partition_epoch {
            return false;
        }
        let is_changed = epoch > self.leader_epoch || !self.is_follower;
        self.resign(epoch);
        (self.partition_epoch, self.is_follower) = (partition_epoch, true);
        is_changed
    }

    /// Stops leading and following.
    pub fn resign(&mut self, epoch: LeaderEpoch) {
        self.leader_epoch = self.leader_epoch.max(epoch);
        self.leadership = None;
        self.is_follower = false;
        self.followers.clear();
        self.pending = None;
        self.check_invariants();
    }

    /// Updates which followers are alive.
    pub fn update_live_brokers(&mut self, brokers: &dyn Fn(NodeId) -> Option<LiveBroker>, now: Timestamp) {
        self.followers
            .iter_mut()
            .for_each(|follower| follower.set_live(brokers(follower.node), self.log_end));
        self.move_high_watermark(now);
    }

    /// Handles a truncation of the log to `log_end`. This clears the producer state, which the caller must rebuild.
    pub fn truncated(&mut self, log_end: Offset) {
        self.log_end = log_end;
        self.high_watermark = self.high_watermark.min(log_end);
        self.epoch_start = self.epoch_start.min(log_end);
        self.unsynced_from = self.unsynced_from.filter(|from| *from < log_end);
        self.durable_end = self.durable_end.min(log_end);
        self.producers = Producers::new(self.settings.mirror_end);
        self.check_invariants();
    }

    /// Updates a follower's high watermark from the leader's, capped at the follower's log end offset.
    pub fn update_high_watermark(&mut self, offset: Offset) {
        self.high_watermark = self.high_watermark.max(offset.min(self.log_end));
        self.producers.on_high_watermark(self.high_watermark);
        self.check_invariants();
    }

    /// Checks that this replica is a follower in `epoch`.
    ///
    /// # Errors
    /// `NOT_LEADER_OR_FOLLOWER`.
    pub fn check_follower(&self, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        let follows = self.is_follower && self.leader_epoch == epoch;
        if follows { Ok(()) } else { Err(ErrorCode::NotLeaderOrFollower) }
    }
}
