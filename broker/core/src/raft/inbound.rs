//! Handles requests from other replicas, and the responses to this replica's requests.

use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Timestamp};

use super::{
    EPOCH_NEVER, EPOCHS_AHEAD_MAX, Output, PeerRequest, PeerResponse, Raft, ReplicaKey, RequestFailure,
    RequestId, ResponseStatus, Role, StepContext, VoteRequest,
};
use crate::machine::CallId;

impl Raft {
    pub(super) fn on_request(
        &mut self,
        context: &mut StepContext<'_>,
        call_id: CallId,
        request: PeerRequest,
    ) {
        let response = match request {
            PeerRequest::Vote(request) => self.vote(context, &request),
            PeerRequest::BeginEpoch { leader, epoch, voter, endpoints } => {
                PeerResponse::Plain(self.begin_epoch(context, leader, epoch, voter, &endpoints))
            }
            PeerRequest::EndEpoch { leader, epoch, successors, endpoints } => {
                let response = match self.check_voter_request(leader, epoch) {
                    Ok(()) => {
                        self.observe_leader(context, epoch, Some(leader), &endpoints);
                        self.on_end_epoch(context, leader, &successors);
                        self.status(ErrorCode::None)
                    }
                    Err(error) => self.status(error),
                };
                PeerResponse::Plain(response)
            }
            PeerRequest::Fetch(request) => return self.on_fetch(context, call_id, request),
            PeerRequest::FetchSnapshot { replica, epoch, id, position } => {
                self.on_fetch_snapshot(context, replica, epoch, id, position)
            }
            PeerRequest::ApiVersions => {
                PeerResponse::KraftVersions(Some(self.settings.kraft_versions.clone()))
            }
            PeerRequest::AddVoter { .. } | PeerRequest::RemoveVoter(_) | PeerRequest::UpdateVoter { .. } => {
                return self.on_membership(context, call_id, request);
            }
        };
        context.outputs.push(Output::Respond { call_id, response });
    }

    fn vote(&mut self, context: &mut StepContext<'_>, request: &VoteRequest) -> PeerResponse {
        let (log_end, epoch) = (request.log_end, request.epoch);
        let is_illegal = if request.pre_vote { log_end.epoch > epoch } else { log_end.epoch >= epoch };
        if log_end.offset.0 < 0 || log_end.epoch.0 < 0 || is_illegal {
            return PeerResponse::Vote(self.status(ErrorCode::InvalidRequest), false);
        }
        self.record_log_end(request.candidate.id, log_end);
        if let Err(error) = self.check_voter_request(request.candidate.id, epoch) {
            return PeerResponse::Vote(self.status(error), false);
        }
        if epoch > self.election.epoch {
            self.become_unattached(context, epoch, None);
        }
        if !self.is_addressee(request.voter) {
            return PeerResponse::Vote(self.status(ErrorCode::InvalidVoterKey), false);
        }
        let granted = self.may_grant(context.now, request);
        if granted && !request.pre_vote && self.election.voted.is_none() {
            assert!(log_end.is_up_to_date_with(self.log_end), "a vote goes to a log that is up to date");
            debug_assert_eq!(epoch, self.election.epoch, "a vote is stored in the epoch of its request");
            self.election.voted = Some(request.candidate);
            self.record_own_vote(request);
            self.persist(context);
            // Restart the election timer, so that the candidate has time to win before this node competes.
            let later = self.election_deadline(context.now);
            match &mut self.role {
                Role::Unattached { deadline } => *deadline = deadline.map(|_| later),
                Role::Prospective { deadline, .. } => *deadline = later,
                _ => {}
            }
        }
        let is_stored = self.election.voted.is_some_and(|voted| voted.matches(&request.candidate));
        assert!(!granted || request.pre_vote || is_stored, "only the stored vote is granted");
        PeerResponse::Vote(self.status(ErrorCode::None), granted)
    }

    fn may_grant(&self, now: Timestamp, request: &VoteRequest) -> bool {
        let is_up_to_date = request.log_end.is_up_to_date_with(self.log_end);
        match &self.role {
            Role::Leader(_) => false,
            Role::Follower(follower) => request.pre_vote && !follower.has_live_leader(now) && is_up_to_date,
            _ if request.pre_vote => is_up_to_date,
            Role::Candidate { .. } | Role::Resigned { .. } => false,
            Role::Unattached { .. } | Role::Prospective { .. } => match self.election.voted {
                Some(voted) => voted.matches(&request.candidate),
                None => self.election.leader.is_none() && is_up_to_date && self.may_vote_for(request),
            },
        }
    }

    fn begin_epoch(
        &mut self,
        context: &mut StepContext<'_>,
        leader: NodeId,
        epoch: LeaderEpoch,
        voter: Option<ReplicaKey>,
        endpoints: &[super::Endpoint],
    ) -> ResponseStatus {
        if let Err(error) = self.check_voter_request(leader, epoch) {
            return self.status(error);
        }
        self.observe_leader(context, epoch, Some(leader), endpoints);
        self.status(if self.is_addressee(voter) { ErrorCode::None } else { ErrorCode::InvalidVoterKey })
    }

    pub(super) fn check_voter_request(&self, from: NodeId, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        if epoch < self.election.epoch {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        let is_out_of_range = epoch == EPOCH_NEVER || epoch.0 - self.election.epoch.0 > EPOCHS_AHEAD_MAX;
        let is_illegal = from.0 < 0 || from == self.settings.local.id || is_out_of_range;
        if is_illegal { Err(ErrorCode::InvalidRequest) } else { Ok(()) }
    }

    pub(super) fn check_leader_request(&self, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        if epoch < self.election.epoch {
            Err(ErrorCode::FencedLeaderEpoch)
        } else if epoch > self.election.epoch {
            Err(ErrorCode::UnknownLeaderEpoch)
        } else if self.is_leader() {
            Ok(())
        } else {
            Err(ErrorCode::NotLeaderOrFollower)
        }
    }

    /// Returns true if the request is addressed to this replica or does not name a receiver.
    fn is_addressee(&self, key: Option<ReplicaKey>) -> bool {
        key.is_none_or(|key| key.matches(&self.settings.local))
    }

    pub(super) fn on_response(
        &mut self,
        context: &mut StepContext<'_>,
        id: RequestId,
        response: Result<PeerResponse, RequestFailure>,
    ) {
        // Ignore the response if this node has changed its role since it sent the request. If the response names a leader, a
        // later message will name that leader again.
        let Some(sent) = self.peers.complete(id) else { return };
        match response {
            Ok(response) => {
                self.peers.on_response(&sent.to);
                self.dispatch_response(context, &sent, response);
            }
            Err(failure) => {
                self.peers.on_failure(&sent.to, context.now, self.settings.retry_backoff_ms);
                match &sent.request {
                    PeerRequest::Vote(request) => self.on_vote_failed(context, request, failure),
                    PeerRequest::Fetch(_) | PeerRequest::FetchSnapshot { .. } => {
                        self.on_fetch_failed(context, &sent.to, failure);
                    }
                    PeerRequest::ApiVersions => self.on_kraft_versions(context, &sent.to, None),
                    _ => {}
                }
            }
        }
    }

    fn dispatch_response(
        &mut self,
        context: &mut StepContext<'_>,
        sent: &super::peers::InFlightRequest,
        response: PeerResponse,
    ) {
        match (&sent.request, response) {
            (PeerRequest::Vote(request), PeerResponse::Vote(response, granted)) => {
                let request = request.clone();
                if response.error == ErrorCode::None || response.epoch > self.election.epoch {
                    self.on_vote(context, &request, &response, granted);
                } else {
                    self.back_off_after_error(context, sent);
                }
            }
            (PeerRequest::Fetch(_), PeerResponse::Fetch { status: response, high_watermark, content }) => {
                self.on_fetched(context, &sent.to, &response, high_watermark, content);
            }
            (PeerRequest::FetchSnapshot { id, position, .. }, PeerResponse::Snapshot(response, chunk)) => {
                self.on_snapshot_chunk(context, *id, *position, &response, chunk);
            }
            (PeerRequest::ApiVersions, PeerResponse::KraftVersions(versions)) => {
                self.on_kraft_versions(context, &sent.to, Some(versions));
            }
            (_, PeerResponse::Plain(response)) => {
                let is_error = response.error != ErrorCode::None;
                self.observe_leader(context, response.epoch, response.leader, &response.endpoints);
                if is_error {
                    self.back_off_after_error(context, sent);
                } else {
                    self.acknowledged(sent);
                }
            }
            (_, PeerResponse::Membership { .. }) => {}
            _ => self.back_off_after_error(context, sent),
        }
    }

    fn back_off_after_error(&mut self, context: &StepContext<'_>, sent: &super::peers::InFlightRequest) {
        self.peers.back_off(&sent.to, context.now, self.settings.retry_backoff_ms);
    }
}
