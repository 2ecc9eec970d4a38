//! One replica of the metadata quorum: elections, replication and commits of KRaft, as a pure state machine.
//!
//! `step(now, log, input)` returns [`Output`]s that the caller executes in order before the next step. An [`Output::Persist`]
//! must be on disk before any later output is executed. The state machine does not read records: the caller reads and writes the
//! log, and reports the flushed offset ([`Input::Flushed`]) and voter records ([`Input::Voters`]).
//!
//! | from | trigger | to |
//! |---|---|---|
//! | start | another node is the known leader and has an address | follower |
//! | start | otherwise | prospective for a voter, unattached for others |
//! | unattached | election timeout, for voters (also while their removal is uncommitted) | prospective: requests pre-votes (KIP-996) |
//! | prospective | a majority grants pre-votes | candidate: epoch + 1, votes for itself |
//! | prospective | timeout, or a majority rejects | follower of the known leader, else unattached; retries after a random backoff |
//! | candidate | a majority grants votes | leader: writes a LeaderChangeMessage |
//! | candidate | timeout, or a random backoff after a majority rejects | prospective |
//! | leader | no majority fetched for 1.5 fetch timeouts; shutdown; removal from the voters | resigned: notifies the voters |
//! | resigned | election timeout | unattached, epoch + 1 |
//! | follower | fetch timeout; lost connection; EndQuorumEpoch and its backoff | prospective; an observer searches for the leader |
//! | any | a message names a leader of this or a higher epoch | follower |
//! | any | a higher epoch without a leader | unattached in that epoch |
//!
//! A pre-vote does not change the epoch. A node that is not a voter is an observer: it fetches, but never starts an election.
//!
//! There are three deliberate differences from Apache Kafka. Each starts with a pre-vote, so it cannot remove a working leader.
//!
//! - An unattached voter requests pre-votes immediately at startup.
//! - A broken connection to the leader, or BROKER_NOT_AVAILABLE from the leader, starts a pre-vote before the fetch timeout.
//! - Voters that have lost the leader start their pre-votes one after another, in the order of their ids.
//! - A candidate that lost retries after a short random backoff.
//!
//! The high watermark is the largest offset that a majority of voters has flushed. It advances only after a majority has flushed
//! a record of the leader's own epoch. Source: KIP-595, KIP-630, KIP-853, KIP-996, KIP-1166; `KafkaRaftClient`, `QuorumState` and
//! `LeaderState` of Apache Kafka.

use std::ops::RangeInclusive;

use bytestring::ByteString;
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

mod ballot;
mod election;
mod events;
mod follower;
mod inbound;
mod leader;
mod membership;
mod message;
mod peers;
mod recovering;
#[cfg(test)]
mod tests;
mod voters;

pub use events::{Input, Output, RequestFailure, RequestId};
pub use leader::{Progress, QuorumView};
pub use message::{
    FetchContent, FetchRequest, PeerRequest, PeerResponse, ResponseStatus, SnapshotChunk, VoteRequest,
};
pub use recovering::Survey;
pub use voters::{Address, Endpoint, Voter, VoterHistory, VoterSet};

use ballot::Ballot;
use follower::FollowerState;
use leader::Leadership;
use peers::Peers;
use recovering::RecoveringVoter;

/// The highest possible epoch. Messages with this epoch are rejected, because no later election would be possible. A real quorum
/// never reaches this epoch.
const EPOCH_NEVER: LeaderEpoch = LeaderEpoch(i32::MAX);
/// The maximum number of epochs by which another voter may be ahead of this node. No real quorum holds that many elections while
/// a voter is down. Without the limit, a single request could exhaust all epochs.
const EPOCHS_AHEAD_MAX: i32 = 1 << 20;

/// A replica of the metadata log: a node and the directory that holds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaKey {
    /// The node.
    pub id: NodeId,
    /// The id of the node's metadata log directory. It is nil if unknown, as with static voters.
    pub directory_id: Uuid,
}

impl ReplicaKey {
    /// Returns true if both keys can identify the same replica. A nil directory id matches any directory.
    pub fn matches(&self, other: &Self) -> bool {
        let either_is_nil = self.directory_id.is_nil() || other.directory_id.is_nil();
        self.id == other.id && (either_is_nil || self.directory_id == other.directory_id)
    }
}

/// The election state that must survive a restart, stored in Kafka's `quorum-state` file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ElectionState {
    /// The highest epoch that was seen.
    pub epoch: LeaderEpoch,
    /// The leader of that epoch, if known.
    pub leader: Option<NodeId>,
    /// The candidate that this node voted for in that epoch.
    pub voted: Option<ReplicaKey>,
}

/// The end offset and last epoch of a log or snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogEnd {
    /// The offset after the last record.
    pub offset: Offset,
    /// The epoch of the last record.
    pub epoch: LeaderEpoch,
}

impl LogEnd {
    /// Returns true if a log that ends here is at least as up to date as one that ends at `other`.
    pub fn is_up_to_date_with(&self, other: Self) -> bool {
        (self.epoch, self.offset) >= (other.epoch, other.offset)
    }
}

/// Read access to the log, which the leader needs to validate a follower's position.
pub trait LogView {
    /// Returns the log start offset.
    fn start_offset(&self) -> Offset;
    /// Returns the largest epoch that has records and is at most `epoch`, with its end offset. If there is no such epoch, the
    /// returned epoch and offset are 0.
    fn end_of_epoch(&self, epoch: LeaderEpoch) -> LogEnd;
    /// Returns the end of the oldest snapshot.
    fn earliest_snapshot(&self) -> Option<LogEnd>;
    /// Returns the end of the newest snapshot.
    fn latest_snapshot(&self) -> Option<LogEnd>;
}

/// The identity and timeouts of this replica. Times are in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// This node.
    pub local: ReplicaKey,
    /// True if the node has the controller role and so may become a voter.
    pub can_vote: bool,
    /// The name of the listener that replicas use to connect to each other.
    pub listener: ByteString,
    /// The addresses of this node's controller listeners.
    pub endpoints: Vec<Endpoint>,
    /// The supported levels of `kraft.version`.
    pub kraft_versions: RangeInclusive<i16>,
    /// The addresses used to discover the leader: `controller.quorum.bootstrap.servers`.
    pub bootstrap: Vec<Address>,
    /// `controller.quorum.election.timeout.ms`.
    pub election_timeout_ms: i64,
    /// `controller.quorum.election.backoff.max.ms`.
    pub election_backoff_max_ms: i64,
    /// `controller.quorum.fetch.timeout.ms`.
    pub fetch_timeout_ms: i64,
    /// `controller.quorum.request.timeout.ms`.
    pub request_timeout_ms: i64,
    /// `controller.quorum.retry.backoff.ms`.
    pub retry_backoff_ms: i64,
    /// `controller.quorum.auto.join.enable`.
    pub auto_join: bool,
    /// True if the log was newly created in this directory and has never caught up with a leader. See [`Output::CaughtUp`].
    pub has_new_log: bool,
    /// The end of the records that were committed in earlier runs. They are never truncated.
    pub committed: Offset,
}

#[derive(Debug, Clone)]
enum Role {
    Unattached { deadline: Option<Timestamp> },
    Prospective { ballot: Ballot, deadline: Timestamp },
    Candidate { ballot: Ballot, deadline: Timestamp },
    Leader(Box<Leadership>),
    Resigned { unacknowledged: Vec<ReplicaKey>, successors: Vec<ReplicaKey>, deadline: Timestamp },
    Follower(FollowerState),
}

/// One replica of the quorum.
#[derive(Debug, Clone)]
pub struct Raft {
    settings: Settings,
    election: ElectionState,
    /// The leader's endpoints.
    leader_endpoints: Vec<Endpoint>,
    voters: VoterHistory,
    /// The end of the flushed log.
    log_end: LogEnd,
    committed: Offset,
    role: Role,
    peers: Peers,
    random: u64,
    /// The number of consecutive elections that ended without a leader.
    failed_elections: u32,
    /// Set while the log is new and has not caught up.
    recovering: Option<RecoveringVoter>,
    /// Until this time, a node that has not reached a leader since its start does not become a candidate without pre-votes.
    discovery_until: Option<Timestamp>,
    is_stopping: bool,
    deadline: Option<Timestamp>,
}

impl Raft {
    /// Creates a replica from its persisted state. `log_end` is the end of the recovered log, and `seed` seeds the random
    /// backoffs.
    pub fn new(
        settings: Settings,
        election: ElectionState,
        log_end: LogEnd,
        voters: VoterHistory,
        seed: u64,
    ) -> Self {
        let is_known = election.epoch >= log_end.epoch;
        let unknown = ElectionState { epoch: log_end.epoch, leader: None, voted: None };
        Self {
            election: if is_known { election } else { unknown },
            leader_endpoints: Vec::new(),
            voters,
            log_end,
            committed: Offset(0),
            role: Role::Unattached { deadline: None },
            peers: Peers::default(),
            random: seed,
            failed_elections: 0,
            recovering: settings.has_new_log.then(RecoveringVoter::default),
            discovery_until: None,
            is_stopping: false,
            deadline: None,
            settings,
        }
    }

    /// Returns the current epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        self.election.epoch
    }

    /// Returns the leader, if it is known.
    pub fn leader(&self) -> Option<NodeId> {
        self.election.leader
    }

    /// Returns the leader's address, if it is known.
    pub fn leader_address(&self) -> Option<Address> {
        voters::address(&self.leader_endpoints, &self.settings.listener)
    }

    /// Returns true if this node is the leader.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Returns the offset below which all records are committed.
    pub fn committed(&self) -> Offset {
        self.committed
    }

    /// Returns true if this node is a voter.
    pub fn is_voter(&self) -> bool {
        self.settings.can_vote && self.voters.current().contains(&self.settings.local)
    }

    /// Returns true if this node may start an election. A removed voter may still do so until it knows that its removal is
    /// committed, because it may be the only node whose log has the new voter set.
    fn may_campaign(&self) -> bool {
        self.settings.can_vote && self.voters.any_contains(&self.settings.local)
    }

    /// Returns the latest voter set in the log.
    pub fn voters(&self) -> &VoterSet {
        self.voters.current()
    }

    /// Returns the voter set that was in effect when the log ended at `offset`.
    pub fn voters_at(&self, offset: Offset) -> &VoterSet {
        self.voters.at(offset)
    }

    /// Returns the name of the role as used in Kafka's `current-state` metric.
    pub fn role_name(&self) -> &'static str {
        match (&self.role, self.is_voter()) {
            (Role::Unattached { .. }, _) if self.election.voted.is_some() => "unattached-voted",
            (Role::Unattached { .. }, _) => "unattached",
            (Role::Prospective { .. }, _) => "prospective",
            (Role::Candidate { .. }, _) => "candidate",
            (Role::Leader(_), _) => "leader",
            (Role::Resigned { .. }, _) => "resigned",
            (Role::Follower(_), true) => "follower",
            (Role::Follower(_), false) => "observer",
        }
    }

    /// Returns the time at which [`Input::Deadline`] is due.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        self.deadline
    }

    /// Handles one input and returns the actions to execute.
    pub fn step(&mut self, now: Timestamp, log: &dyn LogView, input: Input) -> Vec<Output> {
        let mut context = StepContext { now, log, outputs: Vec::new() };
        let before = (self.election.leader, self.election.epoch, self.leader_address());
        let (election, committed) = (self.election, self.committed);
        match input {
            Input::Start => self.start(&mut context),
            Input::Deadline => {}
            Input::Request { call_id, request } => self.on_request(&mut context, call_id, request),
            Input::Response { id, response } => self.on_response(&mut context, id, response),
            Input::Flushed(end) => self.on_flushed(&mut context, end),
            Input::Rejected => self.on_rejected(&context),
            Input::Voters { offset, voters } => self.on_voters(&mut context, offset, voters),
            Input::Truncated { end } => {
                self.voters.truncate(end.offset);
                self.log_end = end;
                self.truncated();
            }
            Input::Resign => self.on_stop(&mut context),
        }
        self.poll(&mut context);
        if before != (self.election.leader, self.election.epoch, self.leader_address()) {
            context.outputs.push(Output::LeaderChanged);
        }
        self.check_step(election, committed, &context);
        self.check_invariants();
        context.outputs
    }

    /// Compares the state after a step with the election state and the commit offset before it.
    fn check_step(&self, before: ElectionState, committed: Offset, context: &StepContext<'_>) {
        let ElectionState { epoch, leader, voted } = self.election;
        if epoch == before.epoch {
            // A candidate clears its vote when it wins. The known leader then prevents another vote.
            let keeps_vote = voted == before.voted || voted.is_none() && leader.is_some();
            assert!(before.voted.is_none() || keeps_vote, "a node votes once per epoch");
            debug_assert!(before.leader.is_none() || leader.is_some(), "the leader of an epoch stays known");
        }
        let reports = |output: Output| context.outputs.contains(&output);
        assert!(self.election == before || reports(Output::Persist(self.election)), "votes are persisted");
        assert!(self.committed >= committed, "the commit offset does not decrease");
        debug_assert!(
            self.committed == committed || reports(Output::Commit(self.committed)),
            "commits are reported"
        );
        debug_assert!(self.deadline.is_none_or(|at| at > context.now), "a step leaves no timer due");
    }

    fn check_invariants(&self) {
        let (local, ElectionState { leader, voted, .. }) = (self.settings.local, self.election);
        match &self.role {
            Role::Leader(leadership) => {
                debug_assert_eq!(leader, Some(local.id), "a leader is the leader of its epoch");
                debug_assert!(self.recovering.is_none(), "a leader has ended its recovery");
                let (reached, start) = (leadership.high_watermark, leadership.epoch_start);
                debug_assert!(reached.is_none_or(|it| it > start), "a leader first commits in its own epoch");
                debug_assert!(reached <= Some(self.committed), "the high watermark is committed");
            }
            Role::Resigned { .. } => debug_assert_eq!(leader, Some(local.id), "only a leader resigns"),
            Role::Candidate { .. } => {
                debug_assert_eq!(voted, Some(local), "a candidate has voted for itself");
                debug_assert_eq!(leader, None, "a candidate knows no leader of its epoch");
            }
            Role::Follower(_) => debug_assert!(leader.is_some_and(|id| id != local.id), "another node leads"),
            Role::Unattached { .. } | Role::Prospective { .. } => {}
        }
    }

    fn start(&mut self, context: &mut StepContext<'_>) {
        self.discovery_until = Some(context.now.plus_ms(self.settings.fetch_timeout_ms));
        let known = self.election.leader.filter(|leader| *leader != self.settings.local.id);
        let endpoints = known.and_then(|id| self.voters.current().by_id(id)).map(|voter| &voter.endpoints);
        match (known, endpoints.cloned()) {
            (Some(_), Some(endpoints)) => self.follow_known(context, endpoints),
            _ if self.may_campaign() => self.become_prospective(context),
            _ => self.role = Role::Unattached { deadline: None },
        }
    }

    /// Handles expired timers, sends pending requests and computes the next deadline.
    fn poll(&mut self, context: &mut StepContext<'_>) {
        self.deadline = None;
        self.peers.expire(context.now);
        let due = match &self.role {
            _ if matches!(context.outputs.last(), Some(Output::Fail(_))) => None,
            Role::Unattached { .. } => self.poll_unattached(context),
            Role::Prospective { .. } | Role::Candidate { .. } => self.poll_election(context),
            Role::Leader(_) => self.poll_leader(context),
            Role::Resigned { .. } => self.poll_resigned(context),
            Role::Follower(_) => self.poll_follower(context),
        };
        if matches!(context.outputs.last(), Some(Output::Fail(_))) {
            return;
        }
        // The role may have changed, so poll again for the new role's deadlines.
        if due.is_some_and(|due| due <= context.now) {
            return self.poll(context);
        }
        self.deadline = [due, self.peers.next_deadline(context.now)].into_iter().flatten().min();
    }

    fn on_rejected(&mut self, context: &StepContext<'_>) {
        if let Role::Follower(follower) = &mut self.role {
            follower.is_appending = false;
        }
        if let Some(address) = self.leader_address() {
            self.peers.back_off(&address, context.now, self.settings.retry_backoff_ms);
        }
    }

    fn on_voters(&mut self, context: &mut StepContext<'_>, offset: Offset, voters: VoterSet) {
        self.voters.record(offset, voters);
        self.voters_changed(context, offset);
    }

    fn on_flushed(&mut self, context: &mut StepContext<'_>, end: LogEnd) {
        self.log_end = end;
        if matches!(self.role, Role::Leader(_)) {
            self.advance_high_watermark(context);
            self.serve_pending_fetches(context);
        } else {
            self.appended(context);
        }
    }

    fn commit(&mut self, context: &mut StepContext<'_>, offset: Offset) {
        if offset > self.committed {
            self.committed = offset;
            self.voters.prune_before(offset);
            context.outputs.push(Output::Commit(offset));
        }
    }

    fn on_stop(&mut self, context: &mut StepContext<'_>) {
        self.is_stopping = true;
        if matches!(self.role, Role::Leader(_)) {
            self.resign(context);
        }
    }

    /// Returns the common part of a response: the error code and the current leader.
    fn status(&self, error: ErrorCode) -> ResponseStatus {
        ResponseStatus {
            error,
            leader: self.election.leader,
            epoch: self.election.epoch,
            endpoints: if self.election.leader.is_some() {
                self.leader_endpoints.clone()
            } else {
                Vec::new()
            },
        }
    }

    fn persist(&self, context: &mut StepContext<'_>) {
        context.outputs.push(Output::Persist(self.election));
    }

    /// Returns a random number in `0..range`.
    fn random_below(&mut self, range: i64) -> i64 {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let range = range.max(1).unsigned_abs();
        i64::try_from((self.random >> 33) % range).expect("the value has at most 31 bits")
    }

    /// Returns a random time between one and two election timeouts from now.
    fn election_deadline(&mut self, now: Timestamp) -> Timestamp {
        let timeout_ms = self.settings.election_timeout_ms.max(1);
        now.plus_ms(timeout_ms + self.random_below(timeout_ms))
    }
}

/// The context of one step: the current time, the log, and the outputs so far.
struct StepContext<'a> {
    now: Timestamp,
    log: &'a dyn LogView,
    outputs: Vec<Output>,
}
