//! The leader side of a partition: follower fetch progress, ISR changes, and candidates for the preferred read replica.

use std::sync::Arc;

use milena_core::partition::{FollowerFetch, IsrProposal, IsrResponse, Leadership, LiveBroker};
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset};

use super::{Mixed, Partition, Promotion, Read};
use crate::runtime::clock::now;

/// Identifies a fetching follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FollowerId {
    pub(crate) node: NodeId,
    /// -1 if the request does not include it.
    pub(crate) broker_epoch: i64,
}

/// The bounds of a follower's log, from its fetch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FollowerPosition {
    pub(crate) follower: FollowerId,
    pub(crate) log_start: Offset,
    pub(crate) offset: Offset,
    /// The epoch of this replica before it read the records for the fetch.
    pub(crate) leader_epoch: LeaderEpoch,
}

/// A follower that has the offset that a consumer requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) node: NodeId,
    pub(crate) log_end: Offset,
}

/// The ISR status of a partition. All fields are false if this replica is not the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InSync {
    /// At least one replica is not in the ISR.
    pub(crate) is_under_replicated: bool,
    /// The ISR is smaller than `min.insync.replicas`.
    pub(crate) is_under_min: bool,
    /// The ISR size equals `min.insync.replicas`, so losing one more replica stops writes.
    pub(crate) is_at_min: bool,
}

impl Partition {
    /// Becomes the leader or applies an ISR change. `brokers` looks up the live brokers in the metadata image. Blocks.
    pub(crate) fn lead(
        self: &Arc<Self>,
        leadership: Leadership,
        brokers: &dyn Fn(NodeId) -> Option<LiveBroker>,
    ) {
        let _writes = self.lock_writes();
        // The last fetched records may still wait for their sync, and a leader's high watermark would pass them. On a full
        // disk, a flush can fail after it has synced the records.
        if !self.progress().is_leader && self.flush_if_due().is_err() && self.is_sync_due() {
            self.close_for("cannot sync the fetched records before leading");
            return;
        }
        let mut state = self.lock();
        state.on_synced(self.log().durable_end(), now());
        state.lead(leadership, brokers, now());
        drop(state);
        Promotion(self).complete_log();
        let state = self.lock();
        self.publish(&state);
        self.flush_if_awaited(&state);
    }

    /// Updates the set of live brokers.
    pub(crate) fn update_live_brokers(&self, brokers: &dyn Fn(NodeId) -> Option<LiveBroker>) {
        let mut state = self.lock();
        if state.has_followers() {
            state.update_live_brokers(brokers, now());
            self.publish(&state);
        }
    }

    /// Whether the leader's throttle applies to a fetch of `follower` from `offset`.
    pub(crate) fn throttles(&self, follower: NodeId, offset: Offset) -> bool {
        self.config.load().leader_replication_throttled_replicas.includes(self.index, self.node_id)
            && self.lock().may_throttle(follower, offset, now())
    }

    /// Records the position from which a follower has read, and updates the offsets in `read`. If the follower can now join the
    /// ISR, also returns the proposal to send to the controller.
    pub(crate) fn on_follower_read(
        &self,
        position: FollowerPosition,
        read: Read,
    ) -> Result<(Read, Option<IsrProposal>), ErrorCode> {
        if read.diverged.is_some() {
            return Ok((read, None));
        }
        let FollowerPosition { follower, log_start, offset, leader_epoch } = position;
        let (FollowerId { node, broker_epoch }, leader_end) = (follower, read.log_end);
        if !Mixed(self).admits(&position) {
            // The follower then keeps its old segments.
            let is_damaged = self.damage().is_known_or_suspected();
            return Err(if is_damaged {
                ErrorCode::KafkaStorageError
            } else {
                ErrorCode::NotLeaderOrFollower
            });
        }
        let fetch = FollowerFetch { node, broker_epoch, offset, log_start, leader_end, leader_epoch };
        let mut state = self.lock();
        let proposal = state.on_follower_fetch(&fetch, now())?;
        self.publish(&state);
        let high_watermark = state.high_watermark();
        Ok((Read { high_watermark, last_stable_offset: self.last_stable_offset(&state), ..read }, proposal))
    }

    /// Returns an ISR proposal for the controller if followers have lagged for too long.
    pub(crate) fn shrink_isr(&self) -> Option<IsrProposal> {
        let mut state = self.lock();
        // No follower can fetch from a stalled directory. They must stay in the ISR, so that one of them can take over.
        if !state.has_followers() || self.dir.load().health.is_stalled() {
            return None;
        }
        self.subscriptions.lock().apply_idle_fetches(&mut state);
        state.shrink(now())
    }

    /// Commits no more records with fewer in-sync replicas, until the next [`Self::configure`].
    pub(crate) fn require_min_isr(&self, count: i64) {
        self.lock().require_min_isr(milena_core::clamp::count(count));
    }

    /// Applies the controller's response to an ISR proposal. Returns true if the proposal must be sent again.
    pub(crate) fn on_isr_response(
        self: &Arc<Self>,
        proposal: &IsrProposal,
        response: Result<IsrResponse, ErrorCode>,
    ) -> bool {
        let mut state = self.lock();
        let should_retry = state.on_isr_response(proposal, response, now());
        self.publish(&state);
        self.flush_if_awaited(&state);
        should_retry
    }

    /// Returns the in-sync followers that have the record at `offset`.
    pub(crate) fn candidates(&self, offset: Offset) -> Vec<Candidate> {
        let state = self.lock();
        let logs =
            state.follower_logs().filter(|(node, log)| log.contains(&offset) && state.isr().contains(node));
        logs.map(|(node, log)| Candidate { node, log_end: *log.end() }).collect()
    }

    /// Returns the ISR status of a partition that this replica leads.
    pub(crate) fn in_sync(&self) -> InSync {
        let state = self.lock();
        InSync {
            is_under_replicated: state.is_under_replicated(),
            is_under_min: state.is_under_min_isr(),
            is_at_min: state.is_at_min_isr(),
        }
    }

    /// Waits until all replicas have deleted their records below `offset`. Returns the lowest log start offset.
    pub(crate) async fn deleted_below(&self, offset: Offset) -> Result<Offset, ErrorCode> {
        let mut progress = self.progress.subscribe();
        let low = |followers: Option<Offset>| {
            let own = self.log().start_offset();
            followers.map_or(own, |start| start.min(own))
        };
        let settled = progress.wait_for(|now| !now.is_leader || low(now.followers_start) >= offset).await;
        match settled {
            Ok(now) if now.is_leader => Ok(low(now.followers_start)),
            _ => Err(ErrorCode::NotLeaderOrFollower),
        }
    }

    /// Returns the lowest log start offset of all assigned replicas, if this replica leads and all followers have reported one.
    pub(crate) fn lowest_start_offset(&self) -> Option<Offset> {
        let (state, log) = (self.lock(), self.log());
        let floor =
            state.follower_logs().map(|(_, offsets)| *offsets.start()).fold(log.start_offset(), Ord::min);
        (state.is_leader() && log.is_start_confirmed() && floor >= Offset::ZERO).then_some(floor)
    }
}
