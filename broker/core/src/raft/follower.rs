//! The follower role: fetching records, fetching a snapshot if the leader's log starts after the fetch position, and detecting a
//! lost leader.

use milena_protocol::{ErrorCode, NodeId, Offset, Timestamp};

use super::election::STAGGER_MS;
use super::voters::Address;
use super::{
    FetchContent, FetchRequest, LogEnd, Output, PeerRequest, Raft, ReplicaKey, RequestFailure,
    ResponseStatus, Role, Settings, SnapshotChunk, StepContext, voters,
};
use crate::clamp;

/// The interval, in fetch timeouts, between checks that the leader has this voter's current endpoints.
const UPDATE_VOTER_FETCH_TIMEOUTS: i64 = 3;
/// The maximum time that the leader may delay an empty Fetch response. Apache Kafka's replicas use the same value.
const FETCH_WAIT_MS_MAX: i64 = 500;

/// The state of the follower role.
#[derive(Debug, Clone)]
pub(super) struct FollowerState {
    /// A voter starts an election if no fetch succeeds before this time.
    fetch_deadline: Timestamp,
    /// The time at which to start an election without waiting for `fetch_deadline`. It is set when the connection to the leader
    /// breaks or the leader ends its epoch.
    campaign_at: Option<Timestamp>,
    /// Set after a lost pre-vote, which shows that other voters still reach the leader. Until this time, a broken connection does
    /// not start an election.
    backoff_until: Option<Timestamp>,
    /// True if a fetch from the leader has succeeded in this epoch.
    has_fetched: bool,
    /// True while the caller changes the log. The next Fetch waits for the new log end.
    pub(super) is_appending: bool,
    /// The high watermark that the leader reported.
    leader_committed: Option<Offset>,
    /// The snapshot that is being fetched, and the number of bytes received.
    snapshot: Option<(LogEnd, u64)>,
    update_voter_at: Timestamp,
    has_updated_leader: bool,
}

impl FollowerState {
    pub(super) fn new(now: Timestamp, settings: &Settings) -> Self {
        Self {
            fetch_deadline: now.plus_ms(settings.fetch_timeout_ms),
            campaign_at: None,
            backoff_until: None,
            has_fetched: false,
            is_appending: false,
            leader_committed: None,
            snapshot: None,
            update_voter_at: now.plus_ms(UPDATE_VOTER_FETCH_TIMEOUTS * settings.fetch_timeout_ms),
            has_updated_leader: false,
        }
    }

    /// Returns true if a fetch from the leader succeeded within the fetch timeout.
    pub(super) fn has_live_leader(&self, now: Timestamp) -> bool {
        self.has_fetched && now < self.fetch_deadline
    }

    fn on_fetch_success(&mut self, now: Timestamp, fetch_timeout_ms: i64) {
        self.fetch_deadline = now.plus_ms(fetch_timeout_ms);
        self.campaign_at = None;
        self.backoff_until = None;
        self.has_fetched = true;
    }
}

impl Raft {
    /// Reports that this node could not fetch until `now`, for example because of a slow disk. Restarts the fetch timeout.
    pub fn on_pause(&mut self, now: Timestamp) {
        if let Role::Follower(follower) = &mut self.role {
            follower.fetch_deadline = now.plus_ms(self.settings.fetch_timeout_ms);
        }
    }

    pub(super) fn poll_follower(&mut self, context: &mut StepContext<'_>) -> Option<Timestamp> {
        let may_campaign = self.may_campaign() && !self.is_stopping;
        let Role::Follower(follower) = &self.role else { return None };
        // All voters get the last response of a leader at the same time. If they split the vote, they wait a whole election
        // timeout for the vote of that leader.
        let timeout_at = follower.fetch_deadline.plus_ms(STAGGER_MS * self.rank());
        let campaign_at = follower.campaign_at.unwrap_or(timeout_at).min(timeout_at);
        if may_campaign && campaign_at <= context.now {
            self.become_prospective(context);
            return Some(context.now);
        }
        if follower.is_appending {
            return may_campaign.then_some(campaign_at);
        }
        let update_at = follower.update_voter_at;
        let leader = self.leader_address();
        if leader.as_ref().is_none_or(|address| self.peers.is_backing_off(address)) {
            self.fetch_from_random_peer(context);
        } else if let Some(leader) = leader {
            self.send_to_leader(context, leader);
        }
        let update_at =
            Some(update_at).filter(|update_at| *update_at > context.now && self.settings.can_vote);
        [may_campaign.then_some(campaign_at), update_at].into_iter().flatten().min()
    }

    fn send_to_leader(&mut self, context: &mut StepContext<'_>, leader: Address) {
        if self.peers.has_any_in_flight() {
            return;
        }
        let request = match self.membership_request(context.now) {
            Some(request) => request,
            None => self.fetch_request(),
        };
        self.peers.send(context, leader, request);
    }

    /// Fetches from a random node to discover the leader. Every response contains the leader that its sender knows.
    pub(super) fn fetch_from_random_peer(&mut self, context: &mut StepContext<'_>) {
        if self.peers.has_any_in_flight() {
            return;
        }
        let mut addresses: Vec<Address> = self.others().into_iter().map(|(_, to)| to).collect();
        addresses.extend(self.settings.bootstrap.iter().cloned());
        let own = voters::address(&self.settings.endpoints, &self.settings.listener);
        addresses.retain(|address| own.as_ref() != Some(address) && self.peers.is_ready(address));
        if addresses.is_empty() {
            return;
        }
        let count = i64::try_from(addresses.len()).unwrap_or(i64::MAX);
        let chosen = clamp::count(self.random_below(count));
        let request = self.fetch_request();
        self.peers.send(context, addresses.swap_remove(chosen), request);
    }

    fn fetch_request(&self) -> PeerRequest {
        let replica = self.settings.local;
        if let Role::Follower(FollowerState { snapshot: Some((id, position)), .. }) = &self.role {
            let (id, position) = (*id, *position);
            return PeerRequest::FetchSnapshot { replica, epoch: self.election.epoch, id, position };
        }
        PeerRequest::Fetch(FetchRequest {
            replica,
            epoch: self.election.epoch,
            log_end: self.log_end,
            high_watermark: if self.committed == Offset(0) { Offset::NONE } else { self.committed },
            wait_ms_max: FETCH_WAIT_MS_MAX,
        })
    }

    /// Returns the request, if any, that must be sent before the next fetch to change this node's entry in the voter set. A voter
    /// updates its endpoints. With `controller.quorum.auto.join.enable`, an observer asks to become a voter (KIP-853, KIP-1186).
    fn membership_request(&mut self, now: Timestamp) -> Option<PeerRequest> {
        let period_ms = UPDATE_VOTER_FETCH_TIMEOUTS * self.settings.fetch_timeout_ms;
        let (me, is_voter, can_vote) = (self.local_voter(), self.is_voter(), self.settings.can_vote);
        let current = self.voters.current();
        let Role::Follower(follower) = &mut self.role else { return None };
        if !can_vote || follower.update_voter_at > now {
            return None;
        }
        follower.update_voter_at = now.plus_ms(period_ms);
        let is_dynamic = current.kraft_version > 0;
        let recorded = current.by_id(me.key.id);
        if is_voter {
            let is_changed = if is_dynamic { recorded != Some(&me) } else { !follower.has_updated_leader };
            return is_changed.then_some(PeerRequest::UpdateVoter { voter: me, epoch: self.election.epoch });
        }
        if !is_dynamic || !self.settings.auto_join {
            return None;
        }
        Some(match recorded {
            // This node is still listed as a voter with an old directory, which no longer exists. Remove that entry first.
            Some(former) => PeerRequest::RemoveVoter(former.key),
            None => PeerRequest::AddVoter {
                voter: me,
                ack_when_committed: false,
                timeout_ms: self.settings.request_timeout_ms,
            },
        })
    }

    pub(super) fn mark_leader_updated(&mut self) {
        if let Role::Follower(follower) = &mut self.role {
            follower.has_updated_leader = true;
        }
    }

    pub(super) fn on_fetched(
        &mut self,
        context: &mut StepContext<'_>,
        from: &Address,
        response: &ResponseStatus,
        high_watermark: Offset,
        content: FetchContent,
    ) {
        let epoch = self.election.epoch;
        self.observe_leader(context, response.epoch, response.leader, &response.endpoints);
        let is_current = response.epoch == epoch && self.election.epoch == epoch;
        // Only the leader responds without an error. It can have moved since this node's log recorded its address.
        if is_current
            && (response.error, response.leader) == (ErrorCode::None, self.election.leader)
            && self.leader_address().is_some_and(|known| known != *from)
            && voters::address(&response.endpoints, &self.settings.listener).is_some()
        {
            self.leader_endpoints.clone_from(&response.endpoints);
        }
        let is_from_leader = self.leader_address().as_ref() == Some(from);
        let is_leader = is_from_leader && response.leader == self.election.leader;
        let has_resigned = response.error == ErrorCode::NotLeaderOrFollower && is_current && is_leader;
        // A node that is stopping or has a stalled directory responds without an epoch or a leader.
        let is_unavailable = response.error == ErrorCode::BrokerNotAvailable && is_from_leader;
        if has_resigned || is_unavailable {
            self.on_leader_lost(context.now);
        }
        let Role::Follower(follower) = &mut self.role else {
            return self.peers.back_off(from, context.now, self.settings.retry_backoff_ms);
        };
        if response.error != ErrorCode::None || !is_current || !is_leader {
            return self.peers.back_off(from, context.now, self.settings.retry_backoff_ms);
        }
        let kept_end = match &content {
            FetchContent::Diverging(end) => Some(end.offset.min(context.log.end_of_epoch(end.epoch).offset)),
            FetchContent::Snapshot(id) => Some(id.offset),
            FetchContent::Records(_) | FetchContent::ReadFrom(_) => None,
        };
        if let Some(end) = kept_end.filter(|end| *end < self.committed.max(self.settings.committed)) {
            context.outputs.push(Output::Diverged(end));
            return self.peers.back_off(from, context.now, FETCH_WAIT_MS_MAX);
        }
        follower.on_fetch_success(context.now, self.settings.fetch_timeout_ms);
        self.failed_elections = 0;
        self.discovery_until = None;
        match content {
            FetchContent::Records(records) => {
                follower.leader_committed = Some(high_watermark).filter(|offset| offset.0 >= 0);
                if records.is_empty() {
                    self.end_recovery_if_caught_up(context, high_watermark);
                    self.apply_leader_commit(context);
                } else {
                    follower.is_appending = true;
                    context.outputs.push(Output::Append(records));
                }
            }
            FetchContent::Diverging(end) => {
                follower.is_appending = true;
                context.outputs.push(Output::Truncate(end));
            }
            FetchContent::Snapshot(id) if id.epoch.0 >= 0 => {
                follower.snapshot = Some((id, 0));
            }
            FetchContent::Snapshot(_) | FetchContent::ReadFrom(_) => {
                self.peers.back_off(from, context.now, self.settings.retry_backoff_ms);
            }
        }
    }

    /// Handles a completed append. Commits up to the leader's high watermark, capped at the local log end.
    pub(super) fn appended(&mut self, context: &mut StepContext<'_>) {
        if let Role::Follower(follower) = &mut self.role {
            follower.is_appending = false;
        }
        self.apply_leader_commit(context);
    }

    fn apply_leader_commit(&mut self, context: &mut StepContext<'_>) {
        let Role::Follower(FollowerState { leader_committed: Some(offset), .. }) = &self.role else { return };
        let offset = (*offset).min(self.log_end.offset);
        self.commit(context, offset);
    }

    pub(super) fn truncated(&mut self) {
        if let Role::Follower(follower) = &mut self.role {
            follower.is_appending = false;
        }
    }

    pub(super) fn on_snapshot_chunk(
        &mut self,
        context: &mut StepContext<'_>,
        id: LogEnd,
        position: u64,
        response: &ResponseStatus,
        chunk: Option<SnapshotChunk>,
    ) {
        self.observe_leader(context, response.epoch, response.leader, &response.endpoints);
        let leader = self.leader_address();
        let Role::Follower(follower) = &mut self.role else { return };
        if follower.snapshot != Some((id, position)) {
            return;
        }
        let chunk = chunk.filter(|chunk| {
            let is_next = chunk.id == id && chunk.position == position;
            is_next && response.error == ErrorCode::None && (!chunk.bytes.is_empty() || chunk.is_last())
        });
        let Some(chunk) = chunk else {
            // The leader no longer has this snapshot or sent a different one. The next Fetch returns the snapshot to use.
            follower.snapshot = None;
            if let Some(leader) = leader {
                self.peers.back_off(&leader, context.now, self.settings.retry_backoff_ms);
            }
            return;
        };
        follower.on_fetch_success(context.now, self.settings.fetch_timeout_ms);
        follower.snapshot = Some((id, position + chunk.bytes.len() as u64));
        if chunk.is_last() {
            follower.snapshot = None;
            follower.is_appending = true;
            follower.leader_committed = Some(id.offset);
        }
        context.outputs.push(Output::StoreSnapshot(chunk));
    }

    /// Handles a Fetch that got no response.
    pub(super) fn on_fetch_failed(
        &mut self,
        context: &StepContext<'_>,
        to: &Address,
        failure: RequestFailure,
    ) {
        if failure == RequestFailure::Closed && self.leader_address().as_ref() == Some(to) {
            self.on_leader_lost(context.now);
        }
    }

    /// Schedules an election after the connection to the leader broke or the leader reported that it cannot lead. Each voter
    /// uses a different delay, so that the voters do not all start at once.
    fn on_leader_lost(&mut self, now: Timestamp) {
        let rank = self.rank();
        let Role::Follower(follower) = &mut self.role else { return };
        let staggered_at = now.plus_ms(STAGGER_MS * rank);
        follower.campaign_at.get_or_insert(staggered_at.max(follower.backoff_until.unwrap_or(staggered_at)));
    }

    /// Prevents a broken connection to the leader from starting an election before `until`.
    pub(super) fn back_off_until(&mut self, until: Timestamp) {
        if let Role::Follower(follower) = &mut self.role {
            follower.backoff_until = Some(until);
        }
    }

    /// Returns the number of voters that start an election before this node does.
    fn rank(&self) -> i64 {
        let (local, leader) = (self.settings.local.id, self.election.leader);
        let before = |key: &ReplicaKey| key.id < local && Some(key.id) != leader;
        i64::try_from(self.voters.current().keys().filter(before).count()).unwrap_or(i64::MAX)
    }

    /// Handles EndQuorumEpoch. The most up-to-date voter starts an election immediately, and the others after increasing delays.
    pub(super) fn on_end_epoch(
        &mut self,
        context: &StepContext<'_>,
        leader: NodeId,
        successors: &[ReplicaKey],
    ) {
        let is_leader = self.election.leader == Some(leader);
        let position = successors.iter().position(|key| key.matches(&self.settings.local));
        let pause_ms = match position {
            Some(0) => 0,
            Some(position) => {
                let base_ms = self.settings.election_backoff_max_ms >> (successors.len() - 1).min(62);
                (base_ms << (position - 1).min(62)).clamp(0, self.settings.election_backoff_max_ms)
            }
            None => self.settings.election_backoff_max_ms,
        };
        let Role::Follower(follower) = &mut self.role else { return };
        if is_leader {
            follower.campaign_at = Some(context.now.plus_ms(pause_ms));
            // Grant pre-votes to other voters from now on, because this leader has resigned.
            follower.has_fetched = false;
        }
    }
}
