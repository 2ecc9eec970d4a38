//! The leader role: tracking replica progress, advancing the high watermark, serving fetches, and resigning.

mod describe;

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, Timestamp};

use super::membership::Change;
use super::voters::VoterSet;
use super::{
    ElectionState, FetchContent, FetchRequest, LogEnd, LogView, Output, PeerRequest, PeerResponse, Raft,
    ReplicaKey, Role, SnapshotChunk, StepContext,
};
use crate::machine::CallId;

/// The maximum number of tracked observers. At the limit, a new observer replaces the observer whose last fetch is the oldest.
const OBSERVERS_MAX: usize = 1000;
/// How long an observer is tracked after its last fetch.
const OBSERVER_SESSION_MS: i64 = 5 * 60 * 1000;
/// The maximum number of fetches that wait for records. Further fetches get an immediate response.
const PENDING_FETCHES_MAX: usize = 2000;

/// A replica's replication progress, as tracked by the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The replica.
    pub key: ReplicaKey,
    /// The replica's log end offset, or -1 if it is unknown.
    pub end: Offset,
    /// The time of the last fetch, or -1 if there was none.
    pub last_fetch: Timestamp,
    /// The last time that the replica was caught up, or -1 if it never was.
    pub last_caught_up: Timestamp,
    /// The leader's log end offset at the last fetch.
    leader_end: Offset,
}

impl Progress {
    fn new(key: ReplicaKey) -> Self {
        let never = Timestamp::NONE;
        Self { key, end: Offset::NONE, last_fetch: never, last_caught_up: never, leader_end: Offset::NONE }
    }

    fn fetched(&mut self, now: Timestamp, end: Offset, leader_end: Offset) {
        if end >= leader_end {
            self.last_caught_up = now;
        } else if self.leader_end.0 > 0 && end >= self.leader_end {
            self.last_caught_up = self.last_caught_up.max(self.last_fetch);
        }
        (self.end, self.last_fetch, self.leader_end) = (end, now, leader_end);
    }
}

/// The quorum state that DescribeQuorum reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumView {
    /// The leader, which is this node.
    pub leader: NodeId,
    /// The leader epoch.
    pub epoch: LeaderEpoch,
    /// The high watermark, or -1 if it is not known yet.
    pub high_watermark: Offset,
    /// The progress of the voters.
    pub voters: Vec<Progress>,
    /// The progress of the observers.
    pub observers: Vec<Progress>,
}

#[derive(Debug, Clone, Copy)]
struct PendingFetch {
    call_id: CallId,
    replica: ReplicaKey,
    offset: Offset,
    high_watermark: Offset,
    deadline: Timestamp,
}

/// The state of the leader role.
#[derive(Debug, Clone)]
pub(super) struct Leadership {
    pub(super) epoch_start: Offset,
    pub(super) high_watermark: Option<Offset>,
    replicas: BTreeMap<ReplicaKey, Progress>,
    acknowledged: BTreeSet<NodeId>,
    /// The voters that have fetched since `check_quorum_deadline` was last set.
    fetched_voters: BTreeSet<NodeId>,
    check_quorum_deadline: Timestamp,
    resend_begin_epoch_at: Timestamp,
    pending_fetches: Vec<PendingFetch>,
    pub(super) change: Option<Change>,
    /// The static voters with the details that they sent in UpdateRaftVoter. This set is written to the log when `kraft.version`
    /// is upgraded.
    pub(super) reported_voters: VoterSet,
}

impl Leadership {
    /// Returns the progress of a voter. A static voter's key has no directory id. After a disk replacement, the key therefore
    /// matches both the old and the new replica. The replica that fetched last is used.
    fn progress(&self, key: &ReplicaKey) -> Option<&Progress> {
        let named = self.replicas.get(key).filter(|_| !key.directory_id.is_nil());
        let matching = || self.replicas.values().filter(|progress| progress.key.matches(key));
        named.or_else(|| matching().max_by_key(|progress| progress.last_fetch))
    }

    fn progress_mut(&mut self, key: ReplicaKey) -> &mut Progress {
        if self.replicas.len() >= OBSERVERS_MAX && !self.replicas.contains_key(&key) {
            let oldest = self.replicas.values().min_by_key(|progress| progress.last_fetch).map(|it| it.key);
            oldest.and_then(|oldest| self.replicas.remove(&oldest));
        }
        self.replicas.entry(key).or_insert_with(|| Progress::new(key))
    }
}

impl Raft {
    pub(super) fn become_leader(&mut self, context: &mut StepContext<'_>) {
        assert!(!self.is_leader(), "a leader must not win a second election in its epoch");
        let epoch = self.election.epoch;
        let granting: Vec<_> = match &self.role {
            Role::Candidate { ballot, .. } => {
                self.voters.current().keys().filter(|key| ballot.has_granted(key.id)).collect()
            }
            _ => Vec::new(),
        };
        assert!(granting.len() >= self.voters.current().majority(), "a leader has a majority of the votes");
        self.election = ElectionState { epoch, leader: Some(self.settings.local.id), voted: None };
        self.persist(context);
        self.end_recovery(context);
        self.leader_endpoints = self.settings.endpoints.clone();
        self.failed_elections = 0;
        self.peers.reset();
        self.role = Role::Leader(Box::new(Leadership {
            epoch_start: self.log_end.offset,
            high_watermark: None,
            replicas: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            fetched_voters: BTreeSet::new(),
            check_quorum_deadline: context.now.plus_ms(self.check_quorum_timeout_ms()),
            resend_begin_epoch_at: context.now.plus_ms(self.settings.fetch_timeout_ms / 2),
            pending_fetches: Vec::new(),
            change: None,
            reported_voters: self.initial_reported_voters(),
        }));
        context.outputs.push(Output::Lead {
            epoch,
            voters: self.voters.current().keys().collect(),
            granting,
        });
    }

    /// Returns the time after which a leader resigns if no majority has fetched: 1.5 fetch timeouts.
    fn check_quorum_timeout_ms(&self) -> i64 {
        self.settings.fetch_timeout_ms.saturating_mul(3) / 2
    }

    pub(super) fn poll_leader(&mut self, context: &mut StepContext<'_>) -> Option<Timestamp> {
        let others = self.others();
        let Role::Leader(leadership) = &mut self.role else { return None };
        if !others.is_empty() && leadership.check_quorum_deadline <= context.now {
            self.resign(context);
            return Some(context.now);
        }
        if leadership.resend_begin_epoch_at <= context.now {
            let period_ms = self.settings.fetch_timeout_ms / 2;
            leadership.resend_begin_epoch_at = context.now.plus_ms(period_ms.max(1));
            let silent = |key: &ReplicaKey| {
                let fetched =
                    leadership.progress(key).map_or(Timestamp::NONE, |progress| progress.last_fetch);
                context.now.ms_since(fetched) >= period_ms
            };
            let silent: Vec<_> =
                others.iter().filter(|(key, _)| silent(key)).map(|(key, _)| key.id).collect();
            leadership.acknowledged.retain(|id| !silent.contains(id));
        }
        let unaware: Vec<_> =
            others.iter().filter(|(key, _)| !leadership.acknowledged.contains(&key.id)).cloned().collect();
        debug_assert!(leadership.replicas.len() <= OBSERVERS_MAX, "the tracked replicas are bounded");
        debug_assert!(leadership.pending_fetches.len() <= PENDING_FETCHES_MAX, "waiting fetches are bounded");
        let mut due = vec![leadership.resend_begin_epoch_at];
        due.extend((!others.is_empty()).then_some(leadership.check_quorum_deadline));
        for (key, to) in unaware {
            let request = PeerRequest::BeginEpoch {
                leader: self.settings.local.id,
                epoch: self.election.epoch,
                voter: Some(key),
                endpoints: self.settings.endpoints.clone(),
            };
            self.peers.send(context, to, request);
        }
        due.extend(self.poll_change(context));
        due.extend(self.poll_pending_fetches(context));
        if others.is_empty() && due.len() == 1 {
            return None;
        }
        due.into_iter().min()
    }

    /// Handles a peer's acknowledgement of BeginQuorumEpoch, EndQuorumEpoch or UpdateRaftVoter.
    pub(super) fn acknowledged(&mut self, sent: &super::peers::InFlightRequest) {
        let id = self.others().into_iter().find(|(_, to)| *to == sent.to).map(|(key, _)| key.id);
        match (&mut self.role, &sent.request) {
            (Role::Leader(leadership), PeerRequest::BeginEpoch { .. }) => leadership.acknowledged.extend(id),
            (Role::Resigned { unacknowledged, .. }, PeerRequest::EndEpoch { .. }) => {
                unacknowledged.retain(|key| Some(key.id) != id);
            }
            (_, PeerRequest::UpdateVoter { .. }) => self.mark_leader_updated(),
            _ => {}
        }
    }

    /// Resigns as leader. `poll_resigned` then sends the list of preferred successors to the other voters.
    pub(super) fn resign(&mut self, context: &mut StepContext<'_>) {
        let Role::Leader(leadership) = &self.role else { return };
        let end = |key: &ReplicaKey| leadership.progress(key).map_or(Offset::NONE, |progress| progress.end);
        let mut successors: Vec<_> = self.others().into_iter().map(|(key, _)| key).collect();
        successors.sort_by_key(|key| (std::cmp::Reverse(end(key)), *key));
        self.reject_pending(context);
        let deadline = self.election_deadline(context.now);
        self.peers.reset();
        self.role = Role::Resigned { unacknowledged: successors.clone(), successors, deadline };
        context.outputs.push(Output::Resigned);
    }

    pub(super) fn poll_resigned(&mut self, context: &mut StepContext<'_>) -> Option<Timestamp> {
        let Role::Resigned { unacknowledged, successors, deadline } = &self.role else { return None };
        let (unacknowledged, successors, deadline) = (unacknowledged.clone(), successors.clone(), *deadline);
        if deadline <= context.now && !self.is_stopping {
            // Move to a higher epoch, so that other nodes stop treating this node as the leader of the old epoch.
            let epoch = self.next_epoch(context)?;
            self.become_unattached(context, epoch, None);
            return Some(context.now);
        }
        for (key, to) in self.others() {
            if unacknowledged.contains(&key) {
                let request = PeerRequest::EndEpoch {
                    leader: self.settings.local.id,
                    epoch: self.election.epoch,
                    successors: successors.clone(),
                    endpoints: self.settings.endpoints.clone(),
                };
                self.peers.send(context, to, request);
            }
        }
        (!self.is_stopping).then_some(deadline)
    }

    /// Returns true if the process may exit after [`Input::Resign`](super::Input::Resign). That is the case if this node was not
    /// the leader, if another node has taken over, or if no other voter is reachable.
    pub fn may_stop(&self) -> bool {
        match &self.role {
            Role::Leader(_) => false,
            Role::Resigned { .. } => self.others().iter().all(|(_, to)| self.peers.is_backing_off(to)),
            _ => true,
        }
    }

    pub(super) fn on_fetch(&mut self, context: &mut StepContext<'_>, call_id: CallId, request: FetchRequest) {
        let at = request.log_end;
        let is_illegal = request.wait_ms_max < 0
            || at.offset.0 < 0
            || at.epoch.0 < 0
            || at.epoch > request.epoch
            || request.replica.id == self.settings.local.id;
        let checked = if is_illegal {
            Err(ErrorCode::InvalidRequest)
        } else {
            self.check_leader_request(request.epoch)
        };
        if let Err(error) = checked {
            self.record_log_end(request.replica.id, at);
            self.respond_to_fetch(context, call_id, error, empty());
            // An empty node can have learned its epoch from a node of another history. It would never follow a lower one.
            let is_ahead =
                error == ErrorCode::UnknownLeaderEpoch && at.offset == Offset::ZERO && self.is_leader();
            if is_ahead && self.check_voter_request(request.replica.id, request.epoch).is_ok() {
                self.observe_leader(context, request.epoch, None, &[]);
            }
            return;
        }
        if let Some(redirect) = validate_position(context.log, at) {
            return self.respond_to_fetch(context, call_id, ErrorCode::None, redirect);
        }
        self.update_check_quorum(context.now, request.replica);
        self.update_progress(context, request.replica, at.offset);
        // Advancing the high watermark may have committed this node's removal, which makes it resign.
        let Role::Leader(leadership) = &mut self.role else {
            return self.respond_to_fetch(context, call_id, ErrorCode::NotLeaderOrFollower, empty());
        };
        let has_update = at.offset < self.log_end.offset
            || leadership.high_watermark.unwrap_or(Offset::NONE) > request.high_watermark;
        let former = leadership
            .pending_fetches
            .iter()
            .position(|pending| pending.replica == request.replica && request.replica.id.0 >= 0);
        let former = former.map(|at| leadership.pending_fetches.swap_remove(at));
        let responds_now =
            has_update || request.wait_ms_max == 0 || leadership.pending_fetches.len() >= PENDING_FETCHES_MAX;
        if !responds_now {
            leadership.pending_fetches.push(PendingFetch {
                call_id,
                replica: request.replica,
                offset: at.offset,
                high_watermark: request.high_watermark,
                deadline: context.now.plus_ms(request.wait_ms_max),
            });
        }
        if let Some(former) = former {
            self.respond_to_fetch(
                context,
                former.call_id,
                ErrorCode::None,
                FetchContent::ReadFrom(former.offset),
            );
        }
        if responds_now {
            self.respond_to_fetch(context, call_id, ErrorCode::None, FetchContent::ReadFrom(at.offset));
        }
    }

    fn respond_to_fetch(
        &self,
        context: &mut StepContext<'_>,
        call_id: CallId,
        error: ErrorCode,
        content: FetchContent,
    ) {
        let high_watermark = match &self.role {
            Role::Leader(leadership) if error == ErrorCode::None => leadership.high_watermark,
            _ => None,
        };
        let response = PeerResponse::Fetch {
            status: self.status(error),
            high_watermark: high_watermark.unwrap_or(Offset::NONE),
            content,
        };
        context.outputs.push(Output::Respond { call_id, response });
    }

    pub(super) fn on_fetch_snapshot(
        &mut self,
        context: &mut StepContext<'_>,
        replica: ReplicaKey,
        epoch: LeaderEpoch,
        id: LogEnd,
        position: u64,
    ) -> PeerResponse {
        if let Err(error) = self.check_leader_request(epoch) {
            return PeerResponse::Snapshot(self.status(error), None);
        }
        self.update_check_quorum(context.now, replica);
        let chunk = SnapshotChunk { id, position, size: 0, bytes: bytes::Bytes::new() };
        PeerResponse::Snapshot(self.status(ErrorCode::None), Some(chunk))
    }

    /// Records that a voter has fetched. Once a majority has fetched, extends the deadline at which the leader would resign.
    fn update_check_quorum(&mut self, now: Timestamp, key: ReplicaKey) {
        let voters = self.voters.current();
        let needed = voters.majority() - usize::from(voters.contains(&self.settings.local));
        let is_voter = voters.contains(&key);
        let timeout_ms = self.check_quorum_timeout_ms();
        let Role::Leader(leadership) = &mut self.role else { return };
        if is_voter {
            leadership.fetched_voters.insert(key.id);
            leadership.acknowledged.insert(key.id);
        }
        if leadership.fetched_voters.len() >= needed {
            leadership.fetched_voters.clear();
            leadership.check_quorum_deadline = now.plus_ms(timeout_ms);
        }
    }

    /// Records that a replica has flushed all records below `offset`.
    fn update_progress(&mut self, context: &mut StepContext<'_>, key: ReplicaKey, offset: Offset) {
        let (leader_end, now) = (self.log_end.offset, context.now);
        let Role::Leader(leadership) = &mut self.role else { return };
        if key.id.0 < 0 {
            return;
        }
        let is_gone = |progress: &Progress| now.ms_since(progress.last_fetch) >= OBSERVER_SESSION_MS;
        leadership.replicas.retain(|_, progress| !is_gone(progress));
        leadership.progress_mut(key).fetched(now, offset, leader_end);
        self.advance_high_watermark(context);
    }

    pub(super) fn advance_high_watermark(&mut self, context: &mut StepContext<'_>) {
        let (local, own_end) = (self.settings.local, self.log_end.offset);
        let voters = self.voters.current();
        let Role::Leader(leadership) = &mut self.role else { return };
        let end = |key: ReplicaKey| match leadership.progress(&key) {
            _ if key.matches(&local) => own_end,
            Some(progress) => progress.end,
            None => Offset::NONE,
        };
        let mut ends: Vec<Offset> = voters.keys().map(end).collect();
        ends.sort_unstable_by(|one, other| other.cmp(one));
        // With the offsets in descending order, this is the highest one that a majority has reached.
        let Some(common) = ends.get(voters.majority() - 1).copied() else { return };
        let has_update = leadership.high_watermark.is_none_or(|known| common > known);
        if common > leadership.epoch_start && has_update {
            leadership.high_watermark = Some(common);
            self.commit(context, common);
            self.change_committed(context, common);
            self.serve_pending_fetches(context);
        }
    }

    /// Responds to the pending fetches for which there are new records or a higher high watermark.
    pub(super) fn serve_pending_fetches(&mut self, context: &mut StepContext<'_>) {
        let end = self.log_end.offset;
        self.complete_pending_fetches(context, |pending, high_watermark| {
            pending.offset < end || high_watermark > pending.high_watermark
        });
    }

    /// Responds to the pending fetches whose wait has expired. Returns the next expiry.
    fn poll_pending_fetches(&mut self, context: &mut StepContext<'_>) -> Option<Timestamp> {
        let now = context.now;
        self.complete_pending_fetches(context, |pending, _| pending.deadline <= now);
        let Role::Leader(leadership) = &self.role else { return None };
        leadership.pending_fetches.iter().map(|pending| pending.deadline).min()
    }

    fn complete_pending_fetches(
        &mut self,
        context: &mut StepContext<'_>,
        is_due: impl Fn(&PendingFetch, Offset) -> bool,
    ) {
        let Role::Leader(leadership) = &mut self.role else { return };
        let high_watermark = leadership.high_watermark.unwrap_or(Offset::NONE);
        let pending = std::mem::take(&mut leadership.pending_fetches);
        let (due, waiting) = pending.into_iter().partition(|pending| is_due(pending, high_watermark));
        leadership.pending_fetches = waiting;
        let due: Vec<PendingFetch> = due;
        for pending in due {
            let content = FetchContent::ReadFrom(pending.offset);
            self.respond_to_fetch(context, pending.call_id, ErrorCode::None, content);
        }
    }

    /// Fails all pending fetches and any pending voter change, because this node is losing its leadership.
    pub(super) fn reject_pending(&mut self, context: &mut StepContext<'_>) {
        let Role::Leader(leadership) = &mut self.role else { return };
        let pending = std::mem::take(&mut leadership.pending_fetches);
        let change = leadership.change.take();
        for pending in pending {
            self.respond_to_fetch(context, pending.call_id, ErrorCode::NotLeaderOrFollower, empty());
        }
        if let Some(change) = change {
            self.end_change(context, change, ErrorCode::NotLeaderOrFollower, None);
        }
    }

    /// Returns true if the replica was caught up within the last fetch timeout.
    pub(super) fn is_caught_up(&self, now: Timestamp, key: &ReplicaKey) -> bool {
        let Role::Leader(leadership) = &self.role else { return false };
        leadership.progress(key).is_some_and(|progress| {
            progress.last_caught_up.0 >= 0
                && now.ms_since(progress.last_caught_up) <= self.settings.fetch_timeout_ms
        })
    }
}

fn empty() -> FetchContent {
    FetchContent::Records(bytes::Bytes::new())
}

/// Validates a fetch position against the leader's log. Returns the snapshot to fetch or the diverging epoch, or `None` if the
/// position is valid.
fn validate_position(log: &dyn LogView, at: LogEnd) -> Option<FetchContent> {
    let start = log.start_offset();
    if let Some(earliest) = log.earliest_snapshot() {
        let is_before = at.offset < start || at.epoch < earliest.epoch;
        let is_at_start = at.offset == start && start > Offset(0);
        if is_before || is_at_start && at.epoch != earliest.epoch {
            return Some(FetchContent::Snapshot(log.latest_snapshot().unwrap_or(earliest)));
        }
        if is_at_start {
            return None;
        }
    }
    if at == LogEnd::default() {
        return None;
    }
    let end = log.end_of_epoch(at.epoch);
    (end.epoch != at.epoch || end.offset < at.offset).then_some(FetchContent::Diverging(end))
}
