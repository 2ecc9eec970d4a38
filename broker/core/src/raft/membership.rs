//! Voter set changes, which are applied one at a time (KIP-853).
//!
//! | request | checks | result |
//! |---|---|---|
//! | AddRaftVoter | not a voter yet; supports the current `kraft.version` (ApiVersions); is caught up | the voter is added |
//! | RemoveRaftVoter | a voter, and not the only one | the voter is removed; a removed leader resigns |
//! | UpdateRaftVoter | a voter with the same directory | its endpoints and supported levels are updated |
//! | a higher `kraft.version` | all static voters have sent UpdateRaftVoter | the same voters are written to the log |
//!
//! A change can start only after the leader has committed a record in its own epoch, and after the previous voter set is
//! committed. The new set takes effect as soon as it is appended. The response is sent when the new set is committed.

use milena_protocol::{ErrorCode, Offset, Timestamp};

use super::voters::{Address, Voter, VoterSet};
use super::{Output, PeerRequest, PeerResponse, Raft, ReplicaKey, Role, StepContext, voters};
use crate::machine::CallId;

/// A voter change in progress.
#[derive(Debug, Clone)]
pub(super) struct Change {
    call_id: Option<CallId>,
    /// True for UpdateRaftVoter, which has a different response type.
    is_update: bool,
    state: ChangeState,
    deadline: Timestamp,
}

#[derive(Debug, Clone)]
enum ChangeState {
    /// Waiting for the new voter's ApiVersions response.
    CheckingVersions { voter: Voter, at: Address, ack_when_committed: bool },
    /// The caller is appending the new voter set.
    Appending,
    /// The voters record is in the log at this offset.
    Appended(Offset),
}

type Rejection = (ErrorCode, Option<String>);

impl Raft {
    pub(super) fn on_membership(
        &mut self,
        context: &mut StepContext<'_>,
        call_id: CallId,
        request: PeerRequest,
    ) {
        let is_update = matches!(request, PeerRequest::UpdateVoter { .. });
        let begun = match request {
            PeerRequest::AddVoter { voter, ack_when_committed, timeout_ms } => {
                self.add_voter(context, voter, ack_when_committed).map(|state| (state, timeout_ms))
            }
            PeerRequest::RemoveVoter(key) => {
                self.remove_voter(context, key).map(|state| (state, self.settings.request_timeout_ms))
            }
            PeerRequest::UpdateVoter { voter, epoch } => {
                let state = self.check_leader_request(epoch).map_err(|error| (error, None));
                match state.and_then(|()| self.update_voter(context, voter)) {
                    Ok(Some(state)) => Ok((state, self.settings.request_timeout_ms)),
                    // No record is needed, for example with static voters, so respond with success immediately.
                    Ok(None) => Err((ErrorCode::None, None)),
                    Err(failure) => Err(failure),
                }
            }
            _ => return,
        };
        match begun {
            Ok((state, timeout_ms)) => {
                let deadline =
                    context.now.plus_ms(timeout_ms.clamp(1, self.settings.fetch_timeout_ms.max(1) * 30));
                if let Role::Leader(leadership) = &mut self.role {
                    assert!(leadership.change.is_none(), "voters change one at a time");
                    leadership.change = Some(Change { call_id: Some(call_id), is_update, state, deadline });
                }
            }
            Err((error, message)) => {
                let rejected = Change {
                    call_id: Some(call_id),
                    is_update,
                    state: ChangeState::Appending,
                    deadline: context.now,
                };
                self.end_change(context, rejected, error, message);
            }
        }
    }

    fn add_voter(
        &mut self,
        context: &mut StepContext<'_>,
        voter: Voter,
        ack_when_committed: bool,
    ) -> Result<ChangeState, Rejection> {
        self.check_change(voter.key)?;
        let at = voters::address(&voter.endpoints, &self.settings.listener).ok_or_else(|| {
            let listener = &self.settings.listener;
            rejection(
                ErrorCode::InvalidRequest,
                format!("Add voter request has no endpoint for the listener {listener}"),
            )
        })?;
        if self.voters.current().by_id(voter.key.id).is_some() {
            let id = voter.key.id;
            return Err(rejection(
                ErrorCode::DuplicateVoter,
                format!("The node {id} is one of the voters already."),
            ));
        }
        if !self.peers.send(context, at.clone(), PeerRequest::ApiVersions) {
            let message = format!("New voter {} is not ready to receive requests", voter.key.id);
            return Err(rejection(ErrorCode::RequestTimedOut, message));
        }
        Ok(ChangeState::CheckingVersions { voter, at, ack_when_committed })
    }

    fn remove_voter(
        &mut self,
        context: &mut StepContext<'_>,
        key: ReplicaKey,
    ) -> Result<ChangeState, Rejection> {
        self.check_change(key)?;
        let current = self.voters.current();
        if current.voters.iter().all(|voter| voter.key != key) {
            let message = format!("Cannot remove voter {}: it is not one of the voters.", key.id);
            return Err(rejection(ErrorCode::VoterNotFound, message));
        }
        let rest = current.without(key.id);
        if rest.voters.is_empty() {
            let message = format!("Cannot remove voter {}: it is the only voter.", key.id);
            return Err(rejection(ErrorCode::InvalidRequest, message));
        }
        context.outputs.push(Output::AppendVoters(rest));
        Ok(ChangeState::Appending)
    }

    fn update_voter(
        &mut self,
        context: &mut StepContext<'_>,
        voter: Voter,
    ) -> Result<Option<ChangeState>, Rejection> {
        let current = self.voters.current();
        let has_address = voters::address(&voter.endpoints, &self.settings.listener).is_some();
        let versions = &voter.kraft_versions;
        if !has_address || *versions.start() < 0 || !versions.contains(&current.kraft_version) {
            return Err((ErrorCode::InvalidRequest, None));
        }
        if current.kraft_version == 0 {
            return self.record_static_voter(voter).map(|()| None);
        }
        let known = current.by_id(voter.key.id).filter(|known| known.key == voter.key).cloned();
        self.check_change(voter.key)?;
        let known = known.ok_or((ErrorCode::VoterNotFound, None))?;
        if known == voter {
            return Ok(None);
        }
        context.outputs.push(Output::AppendVoters(self.voters.current().with(voter)));
        Ok(Some(ChangeState::Appending))
    }

    /// Returns the static voters as a new leader knows them. The leader's own entry is complete. For the other voters, only the
    /// configured addresses are known.
    pub(super) fn initial_reported_voters(&self) -> VoterSet {
        let unknown = |voter: &Voter| Voter { kraft_versions: 0..=0, ..voter.clone() };
        let current = self.voters.current();
        let voters = VoterSet { voters: current.voters.iter().map(unknown).collect(), ..*current };
        voters.with(self.local_voter())
    }

    /// Returns the voter set that a new leader of a dynamic quorum must write in its first batch. That is necessary if the log is
    /// empty, or if the leader's own entry is outdated: only followers send UpdateRaftVoter.
    pub fn voters_to_record(&self) -> Option<VoterSet> {
        let current = self.voters.current();
        let updated = if self.is_voter() { current.with(self.local_voter()) } else { current.clone() };
        let is_needed = self.log_end.offset == Offset::ZERO || updated != *current;
        (current.kraft_version > 0 && is_needed).then_some(updated)
    }

    /// Returns this replica's voter entry.
    pub(super) fn local_voter(&self) -> Voter {
        Voter {
            key: self.settings.local,
            endpoints: self.settings.endpoints.clone(),
            kraft_versions: self.settings.kraft_versions.clone(),
        }
    }

    /// Records the directory id, endpoints and supported levels that a static voter reported.
    fn record_static_voter(&mut self, voter: Voter) -> Result<(), Rejection> {
        let Role::Leader(leadership) = &mut self.role else {
            return Err((ErrorCode::NotLeaderOrFollower, None));
        };
        if leadership.reported_voters.by_id(voter.key.id).is_none() {
            return Err((ErrorCode::VoterNotFound, None));
        }
        leadership.reported_voters = leadership.reported_voters.with(voter);
        Ok(())
    }

    /// Returns the highest level that `kraft.version` can be raised to, and the voter set that this upgrade must write to the
    /// log. Returns `None` if this replica is not the leader or the log already has a voter set.
    pub fn next_kraft_version(&self) -> Option<(i16, &VoterSet)> {
        let Role::Leader(leadership) = &self.role else { return None };
        let is_static = self.voters.current().kraft_version == 0;
        is_static.then(|| (leadership.reported_voters.kraft_version_max(), &leadership.reported_voters))
    }

    /// Checks the preconditions of every voter change.
    fn check_change(&self, key: ReplicaKey) -> Result<(), Rejection> {
        let Role::Leader(leadership) = &self.role else {
            return Err((ErrorCode::NotLeaderOrFollower, None));
        };
        if key.id.0 < 0 || key.directory_id.is_nil() {
            return Err(rejection(ErrorCode::InvalidRequest, "The voter id or the directory id is missing"));
        }
        let timed_out = |what: &str| {
            rejection(ErrorCode::RequestTimedOut, format!("Request timed out waiting for {what}"))
        };
        if leadership.change.is_some() {
            return Err(timed_out("leader to handle previous voter change request"));
        }
        let Some(high_watermark) = leadership.high_watermark else {
            return Err(timed_out("leader to establish HWM and fence previous voter changes"));
        };
        if self.voters.current().kraft_version == 0 {
            let message = "Cluster doesn't support changing voters because the kraft.version feature is 0";
            return Err(rejection(ErrorCode::UnsupportedVersion, message));
        }
        if self.voters.uncommitted(high_watermark).is_some() {
            return Err(timed_out("voters to commit the latest voter change"));
        }
        Ok(())
    }

    /// Handles the new voter's ApiVersions response, or the failure of that request.
    pub(super) fn on_kraft_versions(
        &mut self,
        context: &mut StepContext<'_>,
        from: &Address,
        reported: Option<Option<std::ops::RangeInclusive<i16>>>,
    ) {
        let Role::Leader(leadership) = &mut self.role else { return };
        let is_expected = matches!(&leadership.change, Some(Change { state: ChangeState::CheckingVersions { at, .. }, .. }) if at == from);
        let Some(mut change) = leadership.change.take_if(|_| is_expected) else { return };
        let ChangeState::CheckingVersions { voter, ack_when_committed, .. } = &change.state else { return };
        let (voter, ack_when_committed) = (voter.clone(), *ack_when_committed);
        let level = self.voters.current().kraft_version;
        let key = voter.key;
        let (error, message) = match reported {
            None => (ErrorCode::RequestTimedOut, format!("New voter {} did not respond", key.id)),
            Some(versions) => match versions.filter(|versions| versions.contains(&level)) {
                None => {
                    let message = format!("New voter {} does not support kraft.version {level}", key.id);
                    (ErrorCode::InvalidRequest, message)
                }
                Some(_) if !self.is_caught_up(context.now, &key) => {
                    (ErrorCode::RequestTimedOut, format!("New voter {} is lagging behind", key.id))
                }
                Some(kraft_versions) => {
                    let set = self.voters.current().with(Voter { kraft_versions, ..voter });
                    context.outputs.push(Output::AppendVoters(set));
                    change.state = ChangeState::Appending;
                    if !ack_when_committed {
                        self.respond_to_change(context, &mut change, ErrorCode::None, None);
                    }
                    if let Role::Leader(leadership) = &mut self.role {
                        leadership.change = Some(change);
                    }
                    return;
                }
            },
        };
        self.end_change(context, change, error, Some(message));
    }

    /// Handles a voters record that was appended at `offset`.
    pub(super) fn voters_changed(&mut self, context: &mut StepContext<'_>, offset: Offset) {
        let Role::Leader(leadership) = &mut self.role else { return };
        if let Some(Change { state: state @ ChangeState::Appending, .. }) = &mut leadership.change {
            *state = ChangeState::Appended(offset);
        }
        self.advance_high_watermark(context);
    }

    pub(super) fn change_committed(&mut self, context: &mut StepContext<'_>, high_watermark: Offset) {
        // Use the voter set to find out whether this node was removed. `leadership.change` may not have the removal, because the
        // request may have timed out, or an earlier leader may have handled it.
        let is_removed = !self.voters.current().contains(&self.settings.local)
            && self.voters.uncommitted(high_watermark).is_none();
        let Role::Leader(leadership) = &mut self.role else { return };
        let is_done = |change: &mut Change| matches!(change.state, ChangeState::Appended(offset) if offset < high_watermark);
        if let Some(change) = leadership.change.take_if(is_done) {
            self.end_change(context, change, ErrorCode::None, None);
        }
        if is_removed {
            self.resign(context);
        }
    }

    /// Fails a voter change that has timed out. Otherwise returns its deadline.
    pub(super) fn poll_change(&mut self, context: &mut StepContext<'_>) -> Option<Timestamp> {
        let Role::Leader(leadership) = &mut self.role else { return None };
        let now = context.now;
        if let Some(change) = leadership.change.take_if(|change| change.deadline <= now) {
            self.end_change(context, change, ErrorCode::RequestTimedOut, None);
            return None;
        }
        leadership.change.as_ref().map(|change| change.deadline)
    }

    pub(super) fn end_change(
        &self,
        context: &mut StepContext<'_>,
        mut change: Change,
        error: ErrorCode,
        message: Option<String>,
    ) {
        self.respond_to_change(context, &mut change, error, message);
    }

    fn respond_to_change(
        &self,
        context: &mut StepContext<'_>,
        change: &mut Change,
        error: ErrorCode,
        message: Option<String>,
    ) {
        let Some(call_id) = change.call_id.take() else { return };
        let response = if change.is_update {
            PeerResponse::Plain(self.status(error))
        } else {
            PeerResponse::Membership { error, message }
        };
        context.outputs.push(Output::Respond { call_id, response });
    }
}

fn rejection(error: ErrorCode, message: impl Into<String>) -> Rejection {
    (error, Some(message.into()))
}
