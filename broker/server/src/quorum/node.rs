//! The local replica of the metadata log: elections, the log, the metadata image, and the controller while this node leads.
//!
//! The code is synchronous and uses no clock or socket. The worker passes in the messages of peers and callers and executes the
//! resulting [`Action`]s. A simulation can do the same.
//!
//! | event | result |
//! |---|---|
//! | a replica's request or response, or a deadline | [`Raft::step`] runs and its outputs are executed in order |
//! | the high watermark advances | the log is replayed up to it, the image is published, committed responses are sent |
//! | the first batch of this node's epoch is committed | the controller becomes active, starting from the committed image |
//! | the same, in a new cluster that may have a backup | the controller becomes active after the search for that backup |
//! | leadership is lost | the controller is dropped and its callers get NOT_CONTROLLER |
//! | a controller request | the records are appended and replayed by the controller; the response waits for their commit |
//!
//! Requests that arrive during a flush share the next flush.

mod bootstrap;
mod fetched;
mod history;
mod levels;
mod open;
mod stalls;
mod voting;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use milena_core::controller::{Controller, ControllerReply, ControllerRequest, Rejection};
use milena_core::machine::{CallId, Machine, Outcome};
use milena_core::metadata::{MetadataImage, MetadataLoader};
use milena_core::raft::{
    Address, ElectionState, Input, Output, PeerRequest, PeerResponse, QuorumView, Raft, RequestId, VoterSet,
};
use milena_core::remote::ClockOffset;
use milena_protocol::messages::metadata_records::{AbortTransactionRecord, MetadataRecord};
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp};
use milena_storage::Disk;

use super::clock::LeaderClock;
use super::committed::CommittedFile;
use super::download::Download;
use super::election_file::ElectionFile;
use super::format::LogDir;
use super::log::MetadataLog;
use super::snapshot::Contents;
use super::snapshots::WrittenSnapshot;
use super::{QuorumLeader, new_log, registration, serve};
use crate::config::Config;

/// An action that the caller of the node must execute.
#[derive(Debug)]
pub(super) enum Action {
    /// Send a request to another replica. The response is passed back as [`Input::PeerResponse`].
    Send { id: RequestId, to: Address, request: PeerRequest },
    /// Respond to another replica.
    Respond { call_id: CallId, response: PeerResponse },
    /// Respond to a controller request. The result is visible in images from `offset` on.
    Reply { call_id: CallId, reply: ControllerReply, offset: Offset },
    /// Publish a new image to the broker.
    Publish(Arc<MetadataImage>),
    /// The published image has all records that the quorum leader has committed.
    Loaded,
    /// The leader changed, or another field of [`QuorumLeader`] did.
    LeaderChanged,
    /// Search for a backup, and pass the result to [`Node::bootstrap`] with this epoch. `None` ends the search.
    Restore(Option<LeaderEpoch>),
    /// Publish a new estimate of the leader's time minus this node's.
    Clock(ClockOffset),
    /// Publish the reason why this node does not follow the leader.
    Blocked(String),
}

/// A response that waits until all records below `end` are committed.
struct PendingReply {
    end: Offset,
    call_id: CallId,
    reply: ControllerReply,
}

/// The local replica of the metadata log.
pub(super) struct Node {
    pub(super) config: Arc<Config>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: LogDir,
    pub(super) log: MetadataLog,
    pub(super) raft: Raft,
    /// Builds the metadata image from committed records only.
    loader: MetadataLoader,
    /// The controller, while this node is the active controller.
    pub(super) controller: Option<Controller>,
    /// End offset of the first batch that this node wrote as the leader of the current epoch. The controller becomes active once
    /// that batch is committed.
    activate_at: Option<Offset>,
    /// The epoch in which this node leads and waits for [`Node::bootstrap`].
    restore_epoch: Option<LeaderEpoch>,
    /// The epoch in which this run has fetched offset 0.
    first_fetch_epoch: Option<LeaderEpoch>,
    /// `None` without backups, and until this node has caught up once: the batches before that can have any age.
    leader_clock: Option<LeaderClock>,
    election_file: ElectionFile,
    /// The contents of that file.
    election: ElectionState,
    committed_file: CommittedFile,
    pending_replies: VecDeque<PendingReply>,
    download: Option<Download>,
    actions: Vec<Action>,
    seed: u128,
    /// The `metadata.version` that `bootstrap.checkpoint` was last compared with.
    compared_level: Option<i16>,
}

impl Node {
    /// Returns the actions produced since the last call.
    pub(super) fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Returns the time at which [`Node::on_deadline`] must be called next.
    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        let controller = self.controller.as_ref().and_then(Machine::next_deadline);
        [self.raft.next_deadline(), controller].into_iter().flatten().min()
    }

    /// Handles the expired timers of the controller and of Raft.
    pub(super) fn on_deadline(&mut self, now: Timestamp) -> anyhow::Result<()> {
        if let Some(controller) = &mut self.controller {
            controller.set_alone(!self.raft.has_followers());
            let outcome = controller.on_deadline(now);
            for record in &outcome.records {
                if let MetadataRecord::BrokerRegistrationChangeRecord(change) = record {
                    tracing::warn!(broker = change.broker_id, "fencing a broker whose session has expired");
                }
            }
            self.take_outcome(outcome, now)?;
            self.flush(now)?;
        }
        self.step(now, Input::Deadline)
    }

    /// Returns this node's view of the quorum leader.
    pub(super) fn leader(&self) -> QuorumLeader {
        QuorumLeader {
            id: self.raft.leader(),
            epoch: self.raft.epoch(),
            endpoint: self.raft.leader_address().map(|address| (address.host, address.port)),
            is_local: self.controller.is_some(),
            kraft_version: self.raft.voters().kraft_version,
        }
    }

    /// Returns the data for a DescribeQuorum response, or `None` if this node is not the leader.
    pub(super) fn view(&self, now: Timestamp) -> Option<(QuorumView, VoterSet)> {
        self.raft.view(now).map(|view| (view, self.raft.voters().clone()))
    }

    /// Returns the latest image that contains only committed records.
    pub(super) fn image(&self) -> &MetadataImage {
        self.loader.published()
    }

    /// Submits a request to the controller. The response is returned as [`Action::Reply`]. The resulting records are durable
    /// after [`Node::flush`].
    pub(super) fn submit(
        &mut self,
        now: Timestamp,
        call_id: CallId,
        request: ControllerRequest,
    ) -> anyhow::Result<()> {
        let Some(controller) = &mut self.controller else {
            self.reject(call_id);
            return Ok(());
        };
        controller.set_alone(!self.raft.has_followers());
        if let Some((level, _)) = self.raft.next_kraft_version() {
            controller.set_kraft_version_max(level);
        }
        if matches!(request, ControllerRequest::UpdateFeatures(_)) {
            let observers = self.raft.view(now).into_iter().flat_map(|view| view.observers);
            controller.set_observers(observers.map(|observer| observer.key.id).collect());
        }
        let outcome = controller.handle(now, call_id, request);
        self.take_outcome(outcome, now)
    }

    fn take_outcome(
        &mut self,
        outcome: Outcome<MetadataRecord, ControllerReply>,
        now: Timestamp,
    ) -> anyhow::Result<()> {
        match voting::level(&outcome.records) {
            Some(level) => self.raise_kraft_version(level, &outcome.records, now)?,
            None => self.append(&outcome.records, now)?,
        }
        let end = self.log.end().offset;
        debug_assert!(self.pending_replies.back().is_none_or(|last| last.end <= end), "replies are in order");
        let pending =
            outcome.replies.into_iter().map(|(call_id, reply)| PendingReply { end, call_id, reply });
        self.pending_replies.extend(pending);
        Ok(())
    }

    fn append(&mut self, records: &[MetadataRecord], now: Timestamp) -> anyhow::Result<()> {
        let Some(controller) = self.controller.as_mut().filter(|_| !records.is_empty()) else {
            return Ok(());
        };
        self.log.append_records(records, controller.image().metadata_version(), self.raft.epoch(), now)?;
        records.iter().for_each(|record| controller.replay(record));
        Ok(())
    }

    /// Flushes the appended records. If the flush commits records, publishes the new image and sends the responses that waited
    /// for the commit.
    pub(super) fn flush(&mut self, now: Timestamp) -> anyhow::Result<()> {
        if self.log.is_dirty() {
            self.log.flush(now)?;
            self.step(now, Input::Flushed(self.log.end()))?;
        }
        self.release();
        Ok(())
    }

    /// Handles a message from a peer or a timer event.
    pub(super) fn step(&mut self, now: Timestamp, input: Input) -> anyhow::Result<()> {
        let mut inputs = VecDeque::new();
        // Flush first, because the input may end this node's leadership. The records that the node appended as the leader must
        // then count as part of its log, like the records of any follower.
        if self.log.is_dirty() {
            self.log.flush(now)?;
            inputs.push_back(Input::Flushed(self.log.end()));
        }
        let leader_committed = levels::leader_committed(&input);
        inputs.push_back(input);
        self.step_through(now, inputs)?;
        if leader_committed.is_some_and(|offset| offset <= self.loader.current().next_offset()) {
            self.on_current_image()?;
            if self.leader_clock.is_none() && self.config.backs_up() {
                self.leader_clock = Some(LeaderClock::default());
            }
        }
        Ok(())
    }

    fn step_through(&mut self, now: Timestamp, mut inputs: VecDeque<Input>) -> anyhow::Result<()> {
        while let Some(input) = inputs.pop_front() {
            debug_assert!(!self.log.is_dirty(), "Raft sees only flushed records");
            for output in self.raft.step(now, &self.log, input) {
                self.execute(now, output, &mut inputs)?;
            }
        }
        Ok(())
    }

    fn execute(
        &mut self,
        now: Timestamp,
        output: Output,
        inputs: &mut VecDeque<Input>,
    ) -> anyhow::Result<()> {
        match output {
            Output::Persist(state) => self.persist(state)?,
            Output::Send { id, to, request } => self.actions.push(Action::Send { id, to, request }),
            Output::Respond { call_id, response } => {
                let response = serve::fill(response, self)?;
                self.actions.push(Action::Respond { call_id, response });
            }
            Output::Lead { epoch, voters, granting } => {
                debug_assert!(self.pending_replies.is_empty(), "no response waits from an earlier epoch");
                let recorded = self.raft.voters_to_record();
                self.log.append_epoch_start(
                    self.config.node_id,
                    epoch,
                    &voters,
                    &granting,
                    recorded.as_ref(),
                    now,
                )?;
                self.log.flush(now)?;
                let end = self.log.end().offset;
                self.activate_at = Some(end);
                inputs.extend(recorded.map(|voters| Input::Voters { offset: end + -1, voters }));
                inputs.push_back(Input::Flushed(self.log.end()));
                self.actions.push(Action::Clock(ClockOffset { controller_epoch: epoch, clock_offset_ms: 0 }));
                tracing::info!(epoch = epoch.0, "this node leads the metadata quorum");
            }
            Output::Resigned => self.step_down(),
            Output::AppendVoters(voters) => self.append_voters(voters, now, inputs)?,
            Output::Append(bytes) => self.append_fetched(bytes, now, inputs)?,
            Output::Truncate(end) => {
                debug_assert!(self.controller.is_none(), "an active controller does not truncate");
                let end = self.log.truncate(end)?;
                tracing::info!(offset = end.offset.0, "truncated the metadata log to the divergence offset");
                inputs.push_back(Input::Truncated { end });
            }
            Output::StoreSnapshot(chunk) => {
                let image = self.loader.published();
                if let Some(written) =
                    Download::write_chunk(&mut self.download, &*self.disk, &self.log, image, &chunk)?
                {
                    self.install(written, inputs)?;
                }
            }
            Output::Commit(offset) => self.commit(offset, now, inputs)?,
            Output::LeaderChanged => self.actions.push(Action::LeaderChanged),
            Output::CaughtUp => new_log::unmark(&*self.disk, &self.dir.metadata)?,
            Output::Diverged(offset) => self.on_diverged(offset)?,
            Output::Fail(reason) => anyhow::bail!(reason),
        }
        Ok(())
    }

    /// Writes `quorum-state` again, which has no checksum. If the log `is_damaged`, a snapshot replaces it.
    pub(super) fn repair(&mut self, is_damaged: bool) -> anyhow::Result<()> {
        if is_damaged && self.has_metadata() {
            self.log.snapshots.replace_all();
            self.disk.create_dir_all(&self.dir.metadata)?;
        }
        self.persist(self.election)
    }

    fn persist(&mut self, state: ElectionState) -> anyhow::Result<()> {
        self.election = state;
        self.election_file.write(&state, self.raft.voters())
    }

    fn install(&mut self, written: WrittenSnapshot, inputs: &mut VecDeque<Input>) -> anyhow::Result<()> {
        let (loader, voters) = self.log.install(written)?;
        self.loader = loader;
        self.publish()?;
        let offset = Offset(written.id.offset.0 - 1);
        // The snapshot replaces the whole log, regardless of where the log ended.
        inputs.push_back(Input::Truncated { end: self.log.end() });
        inputs.extend(voters.map(|voters| Input::Voters { offset, voters }));
        inputs.push_back(Input::Flushed(self.log.end()));
        Ok(())
    }

    fn commit(&mut self, offset: Offset, now: Timestamp, inputs: &mut VecDeque<Input>) -> anyhow::Result<()> {
        self.log.replay(&mut self.loader, offset)?;
        self.publish()?;
        if self.activate_at.is_some_and(|at| offset >= at) {
            self.activate_at = None;
            self.on_epoch_committed(now)?;
            self.log.flush(now)?;
            inputs.push_back(Input::Flushed(self.log.end()));
        }
        self.release();
        Ok(())
    }

    fn publish(&mut self) -> anyhow::Result<()> {
        registration::check(self.loader.published())?;
        self.store_committed()?;
        self.actions.push(Action::Publish(Arc::new(self.loader.published().clone())));
        Ok(())
    }

    /// Activates this node's controller. All records of earlier epochs are committed at this point.
    fn activate_controller(
        &mut self,
        now: Timestamp,
        restored: Option<Vec<MetadataRecord>>,
    ) -> anyhow::Result<()> {
        debug_assert!(self.controller.is_none(), "the controller is activated once in an epoch");
        registration::warn_of_unserved(self.loader.published());
        let settings = registration::settings(&self.config, &self.dir.meta.cluster_id, self.raft.voters());
        let mut controller = Controller::new(settings, self.loader.published().clone(), now, self.seed);
        self.seed = self.seed.rotate_left(1) ^ u128::from(self.raft.epoch().0.unsigned_abs());
        controller.skip_to(self.log.end().offset);
        self.controller = Some(controller);
        if self.loader.is_in_transaction() {
            let reason = Some("the controller stopped before its end".into());
            self.append(&[AbortTransactionRecord { reason }.into()], now)?;
        }
        if self.image().features().is_empty() {
            self.append_first_records(now, restored)?;
        }
        self.append_activation(now)?;
        let own = registration::controller(&self.config);
        let is_known = self.loader.published().controllers().any(|known| {
            known.controller_id == own.controller_id
                && (&known.end_points, &known.features) == (&own.end_points, &own.features)
        });
        if !is_known {
            self.submit(now, CallId::default(), ControllerRequest::RegisterController(own))?;
        }
        self.actions.push(Action::LeaderChanged);
        Ok(())
    }

    fn step_down(&mut self) {
        self.set_restore_epoch(None);
        self.activate_at = None;
        if self.controller.take().is_some() {
            tracing::info!(epoch = self.raft.epoch().0, "this node's controller is no longer the active one");
            self.actions.push(Action::LeaderChanged);
        }
        for pending in std::mem::take(&mut self.pending_replies) {
            self.reject(pending.call_id);
        }
    }

    fn reject(&mut self, call_id: CallId) {
        let reply = ControllerReply::Rejected(Rejection::from(ErrorCode::NotController));
        self.actions.push(Action::Reply { call_id, reply, offset: Offset(0) });
    }

    /// Sends the pending responses whose records are committed.
    fn release(&mut self) {
        let committed = self.raft.committed();
        while let Some(PendingReply { end, call_id, reply }) =
            self.pending_replies.pop_front_if(|pending| pending.end <= committed)
        {
            self.actions.push(Action::Reply { call_id, reply, offset: end });
        }
    }

    /// Starts a snapshot of the committed state. Returns `None` while a metadata transaction is open.
    pub(super) fn begin_snapshot(&mut self, now: Timestamp) -> anyhow::Result<Option<Contents>> {
        if self.loader.is_in_transaction() {
            return Ok(None);
        }
        let voters = self.raft.voters_at(self.loader.current().next_offset()).clone();
        self.log.begin_snapshot(&self.loader, &voters, now).map(Some)
    }

    /// Returns the directory of the log and its snapshots.
    pub(super) fn metadata_dir(&self) -> PathBuf {
        self.dir.metadata.clone()
    }
}
