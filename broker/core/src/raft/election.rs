//! Elections and epoch changes.

use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Timestamp};

use super::voters::{Address, Endpoint};
use super::{
    Ballot, EPOCH_NEVER, ElectionState, FollowerState, Output, PeerRequest, Raft, ReplicaKey, RequestFailure,
    ResponseStatus, Role, StepContext, VoteRequest,
};

/// The initial backoff after a lost election. It doubles with each consecutive election that has no winner.
const FIRST_PAUSE_MS: i64 = 50;
/// The delay between the elections of different voters after the connection to the leader breaks. It keeps the voters from all
/// starting an election at once.
pub(super) const STAGGER_MS: i64 = 40;

impl Raft {
    /// Becomes prospective and requests pre-votes in the current epoch.
    pub(super) fn become_prospective(&mut self, context: &mut StepContext<'_>) {
        let deadline = self.election_deadline(context.now);
        self.peers.reset();
        self.role = Role::Prospective { ballot: Ballot::new(self.settings.local.id), deadline };
        self.count(context);
    }

    /// Returns the next epoch. If the epoch cannot increase, emits `Output::Fail` and returns `None`. Only a damaged file or a
    /// faulty peer raises the epoch that far.
    pub(super) fn next_epoch(&self, context: &mut StepContext<'_>) -> Option<LeaderEpoch> {
        let next = LeaderEpoch(self.election.epoch.0.saturating_add(1));
        if next == EPOCH_NEVER {
            let reason = format!("the quorum epoch is {} and cannot increase", self.election.epoch.0);
            context.outputs.push(Output::Fail(reason));
            return None;
        }
        Some(next)
    }

    fn become_candidate(&mut self, context: &mut StepContext<'_>) {
        let Some(epoch) = self.next_epoch(context) else { return };
        self.election = ElectionState { epoch, leader: None, voted: Some(self.settings.local) };
        self.leader_endpoints.clear();
        self.persist(context);
        let deadline = self.election_deadline(context.now);
        self.peers.reset();
        self.role = Role::Candidate { ballot: Ballot::new(self.settings.local.id), deadline };
        self.count(context);
    }

    /// Changes to the unattached role, in which the node follows no leader. `epoch` is the current epoch or a higher epoch. A
    /// running election timer is kept.
    pub(super) fn become_unattached(
        &mut self,
        context: &mut StepContext<'_>,
        epoch: LeaderEpoch,
        leader: Option<NodeId>,
    ) {
        assert!(epoch >= self.election.epoch, "the quorum epoch must not decrease");
        self.leave_leadership(context);
        let voted = self.election.voted.filter(|_| epoch == self.election.epoch);
        let election = ElectionState { epoch, leader, voted };
        self.leader_endpoints.clear();
        if election != self.election {
            self.election = election;
            self.persist(context);
        }
        let running = match &self.role {
            Role::Unattached { deadline } => *deadline,
            Role::Prospective { deadline, .. }
            | Role::Candidate { deadline, .. }
            | Role::Resigned { deadline, .. } => Some(*deadline),
            _ => None,
        };
        let deadline =
            self.may_campaign().then(|| match running.filter(|deadline| *deadline > context.now) {
                Some(deadline) => deadline,
                None => self.election_deadline(context.now),
            });
        self.peers.reset();
        self.role = Role::Unattached { deadline };
    }

    /// Becomes a follower of `leader` in `epoch`. `endpoints` are the leader's endpoints.
    pub(super) fn become_follower(
        &mut self,
        context: &mut StepContext<'_>,
        epoch: LeaderEpoch,
        leader: NodeId,
        endpoints: Vec<Endpoint>,
    ) {
        assert!(epoch >= self.election.epoch, "the quorum epoch must not decrease");
        self.leave_leadership(context);
        let voted = self.election.voted.filter(|_| epoch == self.election.epoch);
        if voted.is_some_and(|voted| voted.id == leader) {
            self.on_voted_leader(context, epoch);
        }
        let election = ElectionState { epoch, leader: Some(leader), voted };
        if election != self.election {
            self.election = election;
            self.persist(context);
        }
        self.failed_elections = 0;
        self.follow_known(context, endpoints);
    }

    /// Becomes a follower of the leader in `self.election`.
    pub(super) fn follow_known(&mut self, context: &mut StepContext<'_>, endpoints: Vec<Endpoint>) {
        self.leader_endpoints = endpoints;
        self.peers.reset();
        self.role = Role::Follower(FollowerState::new(context.now, &self.settings));
    }

    /// Applies the leader and epoch that another node reported. A leader is followed only once its address is known.
    pub(super) fn observe_leader(
        &mut self,
        context: &mut StepContext<'_>,
        epoch: LeaderEpoch,
        leader: Option<NodeId>,
        endpoints: &[Endpoint],
    ) {
        if epoch == EPOCH_NEVER {
            return;
        }
        let known = |id| self.voters.current().by_id(id).map(|voter| voter.endpoints.clone());
        let endpoints = if endpoints.is_empty() {
            leader.and_then(known).unwrap_or_default()
        } else {
            endpoints.to_vec()
        };
        let leader = leader.filter(|leader| *leader != self.settings.local.id);
        let has_address = super::voters::address(&endpoints, &self.settings.listener).is_some();
        match leader.filter(|_| has_address) {
            Some(leader) if epoch > self.election.epoch => {
                self.become_follower(context, epoch, leader, endpoints);
            }
            Some(leader) if epoch == self.election.epoch && self.may_follow(leader) => {
                self.become_follower(context, epoch, leader, endpoints);
            }
            _ if epoch > self.election.epoch => self.become_unattached(context, epoch, None),
            _ => {}
        }
    }

    /// Returns true if this node should follow a reported leader of the current epoch. A prospective voter ignores reports of the
    /// leader that it lost contact with. The voter follows that leader again only after losing the pre-vote.
    fn may_follow(&self, leader: NodeId) -> bool {
        match &self.role {
            Role::Unattached { .. } => true,
            Role::Prospective { .. } | Role::Candidate { .. } => self.election.leader != Some(leader),
            Role::Leader(_) | Role::Resigned { .. } | Role::Follower(_) => false,
        }
    }

    /// Starts an election when a voter's timeout expires. Until then, fetches from other nodes to discover the leader.
    pub(super) fn poll_unattached(&mut self, context: &mut StepContext<'_>) -> Option<Timestamp> {
        let Role::Unattached { deadline } = self.role else { return None };
        if self.may_campaign() && !self.is_stopping {
            let deadline = deadline.unwrap_or(context.now);
            if deadline <= context.now {
                self.become_prospective(context);
                return Some(context.now);
            }
        }
        self.fetch_from_random_peer(context);
        deadline.filter(|_| self.may_campaign() && !self.is_stopping)
    }

    /// Sends vote requests to the voters that have not responded, and handles the election timeout.
    pub(super) fn poll_election(&mut self, context: &mut StepContext<'_>) -> Option<Timestamp> {
        let (ballot, deadline, pre_vote) = match &self.role {
            Role::Prospective { ballot, deadline } => (ballot.clone(), *deadline, true),
            Role::Candidate { ballot, deadline } => (ballot.clone(), *deadline, false),
            _ => return None,
        };
        if pre_vote && ballot.is_won(self.voters.current()) && self.may_be_candidate(deadline <= context.now)
        {
            self.become_candidate(context);
            return Some(context.now);
        }
        if deadline <= context.now {
            self.end_election(context, pre_vote);
            return Some(context.now);
        }
        if !ballot.is_lost(self.voters.current()) {
            for (key, to) in self.others() {
                if ballot.is_open(key.id) {
                    let request = PeerRequest::Vote(self.vote_request(key, pre_vote));
                    self.peers.send(context, to, request);
                }
            }
        }
        Some(deadline)
    }

    fn vote_request(&self, voter: ReplicaKey, pre_vote: bool) -> VoteRequest {
        VoteRequest {
            candidate: self.settings.local,
            epoch: self.election.epoch,
            voter: Some(voter),
            log_end: self.log_end,
            pre_vote,
        }
    }

    /// Returns all other voters with their addresses.
    pub(super) fn others(&self) -> Vec<(ReplicaKey, Address)> {
        let voters = self.voters.current().voters.iter();
        let others = voters.filter(|voter| !voter.key.matches(&self.settings.local));
        others
            .filter_map(|voter| {
                let to = super::voters::address(&voter.endpoints, &self.settings.listener)?;
                Some((voter.key, to))
            })
            .collect()
    }

    pub(super) fn on_vote(
        &mut self,
        context: &mut StepContext<'_>,
        request: &VoteRequest,
        response: &ResponseStatus,
        granted: bool,
    ) {
        if response.epoch > self.election.epoch || response.leader.is_some() {
            self.observe_leader(context, response.epoch, response.leader, &response.endpoints);
        }
        let Some(voter) = request.voter else { return };
        if request.pre_vote && response.error == ErrorCode::None && response.leader.is_none() {
            self.record_pre_vote(voter.id, granted);
        }
        match &mut self.role {
            Role::Prospective { ballot, .. } if request.pre_vote => ballot.record(voter.id, granted),
            Role::Candidate { ballot, .. } if !request.pre_vote => ballot.record(voter.id, granted),
            _ => return,
        }
        if request.epoch == self.election.epoch {
            self.count(context);
        }
    }

    /// Handles a vote request that got no response. If the peer does not support pre-votes, this node becomes a candidate without
    /// them (KIP-996). That ends the epoch of a working leader, so a node that has just started first searches for one.
    pub(super) fn on_vote_failed(
        &mut self,
        context: &mut StepContext<'_>,
        request: &VoteRequest,
        failure: RequestFailure,
    ) {
        if let Some(voter) = request.voter.filter(|_| request.pre_vote && self.recovering.is_some()) {
            self.record_pre_vote_failure(voter.id);
            return self.count(context);
        }
        if failure == RequestFailure::Unsupported
            && request.pre_vote
            && matches!(self.role, Role::Prospective { .. })
        {
            if self.discovery_until.is_some_and(|until| context.now < until) {
                self.end_election(context, true);
            } else {
                self.become_candidate(context);
            }
        }
    }

    /// Changes the role once a majority has granted or rejected the vote.
    fn count(&mut self, context: &mut StepContext<'_>) {
        let voters = self.voters.current();
        match &self.role {
            Role::Prospective { ballot, .. } if ballot.is_won(voters) && self.may_be_candidate(false) => {
                self.become_candidate(context);
            }
            Role::Prospective { ballot, .. } if ballot.is_lost(voters) => self.end_election(context, true),
            Role::Candidate { ballot, .. } if ballot.is_won(voters) => self.become_leader(context),
            Role::Candidate { ballot, .. } if ballot.is_lost(voters) => {
                let pause = context.now.plus_ms(self.pause_ms());
                if let Role::Candidate { deadline, .. } = &mut self.role {
                    *deadline = pause.min(*deadline);
                }
            }
            _ => {}
        }
    }

    /// Ends an election without a winner. A candidate starts a new pre-vote. After a failed pre-vote, the node follows the known
    /// leader again, or retries after a backoff if it knows no leader.
    fn end_election(&mut self, context: &mut StepContext<'_>, was_prospective: bool) {
        if !was_prospective {
            return self.become_prospective(context);
        }
        if self.election.leader.is_some_and(|leader| leader != self.settings.local.id)
            && self.leader_address().is_some()
        {
            let endpoints = self.leader_endpoints.clone();
            let pause = context.now.plus_ms(self.pause_ms());
            self.follow_known(context, endpoints);
            return self.back_off_until(pause);
        }
        let pause = context.now.plus_ms(self.pause_ms());
        self.become_unattached(context, self.election.epoch, self.election.leader);
        self.role = Role::Unattached { deadline: Some(pause) };
    }

    /// Returns the backoff before the next election. It is random to avoid repeated split votes, and increases with each failure.
    fn pause_ms(&mut self) -> i64 {
        let max_ms = self.settings.election_backoff_max_ms.max(1);
        let base_ms = (FIRST_PAUSE_MS << self.failed_elections.min(10)).min(max_ms);
        self.failed_elections = self.failed_elections.saturating_add(1);
        base_ms / 2 + self.random_below(base_ms)
    }

    fn leave_leadership(&mut self, context: &mut StepContext<'_>) {
        if matches!(self.role, Role::Leader(_)) {
            self.reject_pending(context);
            context.outputs.push(super::Output::Resigned);
        }
    }
}
