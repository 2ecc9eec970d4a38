//! The leader's side of ISR changes: expanding, shrinking, and handling the controller's response.
//!
//! | state | trigger | next |
//! |---|---|---|
//! | settled | a follower has reached the high watermark and the start of the epoch | expanding; it already counts as in sync |
//! | settled | followers lag for too long | shrinking; they count as in sync until the controller accepts the change |
//! | expanding | the controller accepts the change | settled, with the new ISR and partition epoch |
//! | shrinking | the controller accepts the change | unchanged until a newer image arrives |
//! | expanding, shrinking | INELIGIBLE_REPLICA, OPERATION_NOT_ATTEMPTED: not applied | settled, with the old ISR |
//! | expanding, shrinking | an error that means that this leader's metadata is stale | unchanged until a newer image arrives |
//! | expanding, shrinking | another error | unchanged; the request is retried |
//! | any | an image with a newer partition epoch or another leader | settled, with the ISR of the image |
//!
//! While a change is pending, the *maximal* ISR is used: the high watermark waits for every replica that may be in the ISR,
//! whether or not the controller has accepted the change. Unlike in Kafka, a smaller ISR is taken only from an image. That image
//! also has the `min.insync.replicas` by which the controller has decided whether the removed replicas stay eligible.
//!
//! Source: `Partition` of Apache Kafka, KIP-497, KIP-903.

use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, Timestamp};

use super::followers::{Follower, FollowerFetch};
use super::{Leadership, Replica};

/// An ISR change to propose to the controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IsrProposal {
    /// The epoch of this leader.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the proposal is based on.
    pub partition_epoch: i32,
    /// Each replica with the broker epoch of its last fetch. The epoch is -1 if it is unknown, and for the leader itself.
    pub isr: Vec<(NodeId, i64)>,
}

/// The partition state that the controller returns for an accepted proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IsrResponse {
    /// The epoch of the leader.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch after the change.
    pub partition_epoch: i32,
    /// The in-sync replicas.
    pub isr: Vec<NodeId>,
}

/// An ISR change that awaits the controller's response.
#[derive(Debug, Clone)]
pub(super) struct PendingIsrChange {
    pub(super) proposal: IsrProposal,
    /// The replica that the change adds, if any.
    pub(super) added: Option<NodeId>,
}

impl Leadership {
    /// Returns the number of replicas that count for `min.insync.replicas`.
    pub(super) fn factor(&self) -> usize {
        self.replicas.len().saturating_sub(self.copying.len())
    }
}

impl Replica {
    /// Records a follower's fetch. Returns an ISR proposal if the follower can now join the ISR.
    ///
    /// # Errors
    /// `NOT_LEADER_OR_FOLLOWER` if this replica is not the leader, if the leader epoch changed after the log was read, or if the
    /// follower's broker epoch is stale (KIP-903). `UNKNOWN_LEADER_EPOCH` if the node is not a replica yet.
    pub fn on_follower_fetch(
        &mut self,
        fetch: &FollowerFetch,
        now: Timestamp,
    ) -> Result<Option<IsrProposal>, ErrorCode> {
        // Reject the fetch if the leader epoch changed after the log was read. The log may have been truncated in between, so the
        // check of the follower's position is no longer valid.
        if self.leadership.is_none() || fetch.leader_epoch != self.leader_epoch {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let follower = self.followers.iter_mut().find(|follower| follower.node == fetch.node);
        let follower = follower.ok_or(ErrorCode::UnknownLeaderEpoch)?;
        follower.fetched(fetch, self.high_watermark, now)?;
        let follower = *follower;
        let proposal = self.expand(&follower);
        self.move_high_watermark(now);
        Ok(proposal)
    }

    /// Returns true if the follower has all records, and a repetition of its last fetch would change only the time at which it
    /// was caught up. The caller may skip such fetches, and must report the last one to [`Replica::on_idle_fetch`].
    pub fn is_follower_idle(&self, node: NodeId, broker_epoch: i64) -> bool {
        self.follower(node).is_some_and(|follower| {
            let can_join = self.pending.is_none() && !self.isr().contains(&node) && follower.may_be_in_sync();
            follower.log_end == self.log_end
                && follower.broker_epoch == Some(broker_epoch)
                && !follower.is_stale(broker_epoch)
                && !can_join
                && !self.waits_for_joining_follower()
        })
    }

    /// Returns true if a follower outside the ISR may hold back the high watermark. That wait expires after
    /// `replica.lag.time.max.ms`, and the fetches of the other followers must then advance the high watermark.
    fn waits_for_joining_follower(&self) -> bool {
        let may_hold_back = |follower: &Follower| {
            follower.log_end < self.log_end
                && follower.may_be_in_sync()
                && !self.isr().contains(&follower.node)
        };
        self.high_watermark < self.log_end && self.followers.iter().any(may_hold_back)
    }

    /// Records that the follower fetched at `at`, while it was idle. Call this before [`Replica::shrink`].
    pub fn on_idle_fetch(&mut self, node: NodeId, at: Timestamp) {
        if let Some(follower) = self.followers.iter_mut().find(|follower| follower.node == node) {
            follower.fetched_while_idle(at);
        }
    }

    fn expand(&mut self, follower: &Follower) -> Option<IsrProposal> {
        let leadership = self.leadership.as_ref().filter(|_| self.pending.is_none())?;
        let has_reached = follower.log_end >= self.high_watermark && follower.log_end >= self.epoch_start;
        if leadership.isr.contains(&follower.node) || !has_reached || !follower.may_be_in_sync() {
            return None;
        }
        let isr = leadership.isr.iter().copied().chain([follower.node]).collect();
        Some(self.propose(isr, Some(follower.node)))
    }

    /// Returns an ISR proposal if followers have lagged for too long. Call this every `replica.lag.time.max.ms` / 2.
    pub fn shrink(&mut self, now: Timestamp) -> Option<IsrProposal> {
        let leadership = self.leadership.as_ref().filter(|_| self.pending.is_none())?;
        let stays = |node: &NodeId| {
            *node == self.node_id
                || self.follower(*node).is_some_and(|follower| {
                    follower.is_caught_up(self.log_end, now, self.settings.lag_ms_max)
                })
        };
        let isr: Vec<NodeId> = leadership.isr.iter().copied().filter(stays).collect();
        (isr.len() < leadership.isr.len()).then(|| self.propose(isr, None))
    }

    fn propose(&mut self, isr: Vec<NodeId>, added: Option<NodeId>) -> IsrProposal {
        debug_assert!(self.pending.is_none(), "only one ISR change is pending at a time");
        debug_assert_eq!(isr.contains(&self.node_id), self.isr().contains(&self.node_id), "the leader stays");
        let joining = added.and_then(|node| self.follower(node));
        debug_assert!(joining.is_none_or(|it| it.log_end >= self.high_watermark), "the ISR has all commits");
        let epoch_of = |node| self.follower(node).and_then(|follower| follower.broker_epoch).unwrap_or(-1);
        let proposal = IsrProposal {
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            isr: isr.into_iter().map(|node| (node, epoch_of(node))).collect(),
        };
        self.pending = Some(PendingIsrChange { proposal: proposal.clone(), added });
        proposal
    }

    /// Handles the controller's response to a proposal. Returns true if the proposal should be retried.
    pub fn on_isr_response(
        &mut self,
        proposal: &IsrProposal,
        response: Result<IsrResponse, ErrorCode>,
        now: Timestamp,
    ) -> bool {
        if self.pending.as_ref().is_none_or(|pending| pending.proposal != *proposal) {
            return false;
        }
        match response {
            Ok(response) => {
                let Some(leadership) = self.leadership.as_mut() else { return false };
                if response.leader_epoch == self.leader_epoch
                    && proposal.isr.len() >= leadership.isr.len()
                    && response.partition_epoch >= self.partition_epoch
                {
                    leadership.copying.retain(|node| !response.isr.contains(node));
                    leadership.isr = response.isr;
                    self.partition_epoch = response.partition_epoch;
                    self.pending = None;
                    self.move_high_watermark(now);
                }
                false
            }
            Err(ErrorCode::IneligibleReplica | ErrorCode::OperationNotAttempted) => {
                self.pending = None;
                self.move_high_watermark(now);
                false
            }
            Err(code) => !awaits_image(code),
        }
    }

    /// Returns true if this leader's whole log is committed, and no replica that can be elected has a longer log.
    ///
    /// A follower can have uncommitted records of an earlier leader until it has fetched from this one. The controller elects a
    /// replica outside the ISR only in an unclean election, or if the ISR was below `min.insync.replicas` (KIP-966).
    pub fn is_log_end_agreed(&self, allows_unclean_election: bool) -> bool {
        let Some(leadership) = &self.leadership else { return false };
        let agrees =
            |it: &Follower| !self.is_in_maximal_isr(leadership, it.node) || it.log_end == self.log_end;
        self.high_watermark == self.log_end
            && !self.is_under_min_isr()
            && self.followers.iter().all(agrees)
            && (!allows_unclean_election || self.unchecked_replica().is_none())
    }

    /// Returns true if the log of every replica that a clean election can choose is known to reach `offset`.
    pub fn have_followers_reached(&self, offset: Offset) -> bool {
        let Some(leadership) = &self.leadership else { return false };
        let has_reached =
            |it: &Follower| !self.is_in_maximal_isr(leadership, it.node) || it.log_end >= offset;
        !self.is_under_min_isr() && self.followers.iter().all(has_reached)
    }

    /// Returns a replica outside the ISR that can have records of an earlier leader, because it has not fetched from this one.
    pub fn unchecked_replica(&self) -> Option<NodeId> {
        let leadership = self.leadership.as_ref().filter(|_| self.led_since != LeaderEpoch::ZERO)?;
        let mut outside = self.followers.iter().filter(|it| !self.is_in_maximal_isr(leadership, it.node));
        outside.find(|it| it.log_end == Offset::NONE).map(|it| it.node)
    }

    /// Returns true if the high watermark waits for `follower`, because it is in sync or about to join the ISR.
    pub(super) fn awaits(&self, leadership: &Leadership, follower: &Follower, now: Timestamp) -> bool {
        self.is_in_maximal_isr(leadership, follower.node)
            || follower.is_caught_up(self.log_end, now, self.settings.lag_ms_max)
                && !follower.has_restarted
                && follower.may_be_in_sync()
    }

    /// Returns true if a fetch of `node` from `offset` may be throttled. Producers would wait for any other fetch.
    pub fn may_throttle(&self, node: NodeId, offset: Offset, now: Timestamp) -> bool {
        let Some((leadership, follower)) = self.leadership.as_ref().zip(self.follower(node)) else {
            return true;
        };
        !self.awaits(leadership, follower, now) && !follower.catches_up_at(offset)
    }

    pub(super) fn is_in_maximal_isr(&self, leadership: &Leadership, node: NodeId) -> bool {
        let is_added = |pending: &PendingIsrChange| pending.added == Some(node);
        leadership.isr.contains(&node) || self.pending.as_ref().is_some_and(is_added)
    }

    pub(super) fn maximal_isr_len(&self, leadership: &Leadership) -> usize {
        let is_growing = self.pending.as_ref().is_some_and(|pending| pending.added.is_some());
        leadership.isr.len() + usize::from(is_growing)
    }

    fn follower(&self, node: NodeId) -> Option<&Follower> {
        self.followers.iter().find(|follower| follower.node == node)
    }
}

/// Returns true for errors that mean that the controller has newer state, which the next metadata image will deliver.
fn awaits_image(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::InvalidUpdateVersion
            | ErrorCode::InvalidRequest
            | ErrorCode::NewLeaderElected
    )
}
