//! Handles requests from other replicas, and the responses to this replica's requests.

use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Timestamp};

use super::{
    Answer, EPOCH_NEVER, EPOCHS_AHEAD_MAX, Lost, Output, PeerAnswer, PeerRequest, Raft, ReplicaKey,
    RequestId, Role, Turn, VoteRequest,
};
use crate::machine::Ticket;

impl Raft {
    pub(super) fn on_request(&mut self, context: &mut Turn<'_>, call_id: Ticket, request: PeerRequest) {
        let response = match request {
            PeerRequest::Vote(request) => self.vote(context, &request),
            PeerRequest::BeginEpoch { leader, epoch, voter, endpoints } => {
                PeerAnswer::Plain(self.begin_epoch(context, (leader, epoch), voter, &endpoints))
            }
            PeerRequest::EndEpoch { leader, epoch, successors, endpoints } => {
                let response = match self.check_voter_request(leader, epoch) {
                    Ok(()) => {
                        self.learn(context, epoch, Some(leader), &endpoints);
                        self.leader_ends(context, leader, &successors);
                        self.answer(ErrorCode::None)
                    }
                    Err(error) => self.answer(error),
                };
                PeerAnswer::Plain(response)
            }
            PeerRequest::Fetch(request) => return self.on_fetch(context, call_id, request),
            PeerRequest::FetchSnapshot { replica, epoch, id, position } => {
                self.on_fetch_snapshot(context, (replica, epoch), id, position)
            }
            PeerRequest::ApiVersions => PeerAnswer::KraftVersions(Some(self.settings.kraft_versions.clone())),
            PeerRequest::AddVoter { .. } | PeerRequest::RemoveVoter(_) | PeerRequest::UpdateVoter { .. } => {
                return self.on_membership(context, call_id, request);
            }
        };
        context.outputs.push(Output::Answer { ticket: call_id, answer: response });
    }

    fn vote(&mut self, context: &mut Turn<'_>, request: &VoteRequest) -> PeerAnswer {
        let (log_end, epoch) = (request.log_end, request.epoch);
        let is_illegal = if request.pre_vote { log_end.epoch > epoch } else { log_end.epoch >= epoch };
        if log_end.offset.0 < 0 || log_end.epoch.0 < 0 || is_illegal {
            return PeerAnswer::Vote(self.answer(ErrorCode::InvalidRequest), false);
        }
        self.shown(request.candidate.id, log_end);
        if let Err(error) = self.check_voter_request(request.candidate.id, epoch) {
            return PeerAnswer::Vote(self.answer(error), false);
        }
        if epoch > self.election.epoch {
            self.become_unattached(context, epoch, None);
        }
        if !self.is_meant(request.voter) {
            return PeerAnswer::Vote(self.answer(ErrorCode::InvalidVoterKey), false);
        }
        let granted = self.may_grant(context.now, request);
        if granted && !request.pre_vote && self.election.voted.is_none() {
            self.election.voted = Some(request.candidate);
            self.votes(request);
            self.persist(context);
            // Restart the election timer, so that the candidate has time to win before this node competes.
            let later = self.election_deadline(context.now);
            match &mut self.role {
                Role::Unattached { deadline } => *deadline = deadline.map(|_| later),
                Role::Prospective { deadline, .. } => *deadline = later,
                _ => {}
            }
        }
        PeerAnswer::Vote(self.answer(ErrorCode::None), granted)
    }

    fn may_grant(&self, now: Timestamp, request: &VoteRequest) -> bool {
        let is_up_to_date = request.log_end.is_up_to_date_with(self.log_end);
        match &self.role {
            Role::Leader(_) => false,
            Role::Follower(follower) => request.pre_vote && !follower.hears(now) && is_up_to_date,
            _ if request.pre_vote => is_up_to_date,
            Role::Candidate { .. } | Role::Resigned { .. } => false,
            Role::Unattached { .. } | Role::Prospective { .. } => match self.election.voted {
                Some(voted) => voted.matches(&request.candidate),
                None => self.election.leader.is_none() && is_up_to_date && self.may_judge(request),
            },
        }
    }

    fn begin_epoch(
        &mut self,
        context: &mut Turn<'_>,
        (leader, epoch): (NodeId, LeaderEpoch),
        voter: Option<ReplicaKey>,
        endpoints: &[super::Endpoint],
    ) -> Answer {
        if let Err(error) = self.check_voter_request(leader, epoch) {
            return self.answer(error);
        }
        self.learn(context, epoch, Some(leader), endpoints);
        self.answer(if self.is_meant(voter) { ErrorCode::None } else { ErrorCode::InvalidVoterKey })
    }

    fn check_voter_request(&self, from: NodeId, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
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
    fn is_meant(&self, key: Option<ReplicaKey>) -> bool {
        key.is_none_or(|key| key.matches(&self.settings.local))
    }

    pub(super) fn on_answer(&mut self, context: &mut Turn<'_>, id: RequestId, response: Result<PeerAnswer, Lost>) {
        // Ignore the response to a request from a previous role. Any leader information in it will arrive again.
        let Some(sent) = self.peers.answered(id) else { return };
        match response {
            Ok(response) => {
                self.peers.heard(&sent.to);
                self.on_answered(context, &sent, response);
            }
            Err(failure) => {
                self.peers.lost(&sent.to, context.now, self.settings.retry_backoff_ms);
                match &sent.request {
                    PeerRequest::Vote(request) => self.on_vote_lost(context, request, failure),
                    PeerRequest::Fetch(_) | PeerRequest::FetchSnapshot { .. } => {
                        self.on_fetch_lost(context, &sent.to, failure);
                    }
                    PeerRequest::ApiVersions => self.on_kraft_versions(context, &sent.to, None),
                    _ => {}
                }
            }
        }
    }

    fn on_answered(&mut self, context: &mut Turn<'_>, sent: &super::peers::Sent, response: PeerAnswer) {
        match (&sent.request, response) {
            (PeerRequest::Vote(request), PeerAnswer::Vote(response, granted)) => {
                let request = request.clone();
                if response.error == ErrorCode::None || response.epoch > self.election.epoch {
                    self.on_vote(context, &request, &response, granted);
                } else {
                    self.back_off_after_error(context, sent);
                }
            }
            (PeerRequest::Fetch(_), PeerAnswer::Fetch { answer: response, high_watermark, content }) => {
                self.on_fetched(context, &sent.to, &response, (high_watermark, content));
            }
            (PeerRequest::FetchSnapshot { id, position, .. }, PeerAnswer::Snapshot(response, chunk)) => {
                self.on_snapshot_piece(context, (*id, *position), &response, chunk);
            }
            (PeerRequest::ApiVersions, PeerAnswer::KraftVersions(versions)) => {
                self.on_kraft_versions(context, &sent.to, Some(versions));
            }
            (_, PeerAnswer::Plain(response)) => {
                let is_error = response.error != ErrorCode::None;
                self.learn(context, response.epoch, response.leader, &response.endpoints);
                if is_error {
                    self.back_off_after_error(context, sent);
                } else {
                    self.acknowledged(sent);
                }
            }
            (_, PeerAnswer::Membership { .. }) => {}
            _ => self.back_off_after_error(context, sent),
        }
    }

    fn back_off_after_error(&mut self, context: &Turn<'_>, sent: &super::peers::Sent) {
        self.peers.back_off(&sent.to, context.now, self.settings.retry_backoff_ms);
    }
}
