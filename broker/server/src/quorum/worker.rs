//! The quorum thread. It passes requests, peer messages and timer events to the [`Node`] and executes the resulting actions.
//!
//! Commands that queue up while the node is busy are handled together, so that their records share one flush.
//!
//! The thread does nothing while its directory is stalled. Votes and heartbeats do not reach it then, so it must neither start an
//! election nor fence a broker.

use std::collections::HashMap;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use milena_core::clamp;
use milena_core::controller::{ControllerReply, ControllerRequest};
use milena_core::machine::CallId;
use milena_core::raft::{Input, PeerResponse};
use milena_protocol::{Offset, Timestamp};
use milena_storage::StorageError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::Command;
use super::history::LocalHistory;
use super::node::{Action, Node};
use super::peer_reader::ReplicaState;
use super::peers::Peers;
use super::publisher::Publisher;
use super::snapshotting::Snapshotting;
use super::survey::Surveyor;
use crate::disk_io::DirStatus;
use crate::runtime::task;

/// Maximum number of commands that share one flush of the log.
const COMMANDS_PER_FLUSH_MAX: usize = 256;
/// Interval of the snapshot retention check. The check also runs after each new snapshot.
const CLEAN_INTERVAL: Duration = Duration::from_secs(60);
/// How long a stopping leader waits for a successor.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Work that lasts this long counts as a pause of the node, which must not expire the timeouts for other nodes.
const PAUSE_MS_MIN: i64 = 100;

/// The channels on which the worker sends.
pub(super) struct Channels {
    pub(super) publisher: Publisher,
    pub(super) state: watch::Sender<ReplicaState>,
    /// The thread's own command queue, used to deliver responses from peers.
    pub(super) mailbox: mpsc::WeakSender<Command>,
}

/// The state of the quorum's thread.
pub(super) struct Worker {
    node: Node,
    peers: Peers,
    channels: Channels,
    callers: HashMap<CallId, oneshot::Sender<(ControllerReply, Offset)>>,
    peer_requests: HashMap<CallId, oneshot::Sender<PeerResponse>>,
    last_call_id: u64,
    /// When the thread last stopped waiting for an event.
    busy_since: Timestamp,
    /// Set during shutdown: the channel that signals completion, and the deadline for the leader handover.
    stopping: Option<(oneshot::Sender<()>, Instant)>,
}

impl Worker {
    pub(super) fn new(node: Node, channels: Channels) -> Self {
        channels.state.send_replace(node.state());
        let (history, blocked) =
            (LocalHistory(channels.state.subscribe()), channels.publisher.blocked.clone());
        let peers = Peers::new(&node.config, node.dir.meta.cluster_id.as_str().into(), history, blocked);
        Self {
            node,
            peers,
            channels,
            callers: HashMap::new(),
            peer_requests: HashMap::new(),
            last_call_id: 0,
            busy_since: now(),
            stopping: None,
        }
    }

    /// Starts the task that sends [`Command::Survey`].
    pub(super) fn start_survey(&self) -> anyhow::Result<()> {
        let (config, peers) = (self.node.config.clone(), self.peers.clone());
        let (replica, mailbox) = (self.channels.state.subscribe(), self.channels.mailbox.clone());
        let surveyor = Surveyor { bucket: config.open_bucket()?, config, peers, replica, mailbox };
        task::spawn_essential("survey", surveyor.run());
        Ok(())
    }

    /// Runs until a stop command arrives or the log fails. `dir` is the status of the metadata directory.
    pub(super) async fn run(
        mut self,
        mut inbox: mpsc::Receiver<Command>,
        mut dir: watch::Receiver<DirStatus>,
    ) -> anyhow::Result<()> {
        let mut cleaning = tokio::time::interval(CLEAN_INTERVAL);
        let mut snapshot = Snapshotting::default();
        self.execute_actions();
        loop {
            if self.may_end() {
                return self.end();
            }
            dir.wait_for(|status| !status.is_stalled).await.ok();
            self.continue_work();
            let due = self.node.log.snapshots.next_due().filter(|_| !snapshot.is_running());
            tokio::select! {
                command = inbox.recv() => match command {
                    Some(command) => self.serve(command, &mut inbox)?,
                    None => return self.node.log.close(),
                },
                () = until(self.node.next_deadline()) => self.start_work().on_deadline(now())?,
                () = until(due) => {
                    let contents = unless_full(self.start_work().begin_snapshot(now()))?.flatten();
                    if let Some(contents) = contents {
                        snapshot.begin(self.node.disk.clone(), self.node.metadata_dir(), contents);
                    }
                }
                Some(written) = snapshot.end() => {
                    self.node.log.snapshots.on_written(written);
                    unless_full(self.start_work().log.clean(now()))?;
                }
                _ = cleaning.tick() => drop(unless_full(self.start_work().log.clean(now()))?),
                Ok(()) = dir.changed() => {
                    let (node, status) = (self.start_work(), *dir.borrow());
                    if status.is_slow {
                        node.on_slow_disk(now())?;
                    }
                }
                () = at(self.stopping.as_ref().map(|(_, until)| *until)) => return self.end(),
            }
            self.execute_actions();
        }
    }

    /// Must be called after each wait for an event, so that idle time does not count as a pause.
    fn start_work(&mut self) -> &mut Node {
        self.busy_since = now();
        &mut self.node
    }

    /// Reports a pause to the node if the work so far took long. Must be called before the node checks its timers again.
    fn continue_work(&mut self) {
        let busy_ms = now().ms_since(self.busy_since);
        if busy_ms >= PAUSE_MS_MIN {
            self.node.on_pause(now(), busy_ms);
        }
    }

    /// Handles a command and the commands queued behind it, with one flush for all.
    fn serve(&mut self, command: Command, inbox: &mut mpsc::Receiver<Command>) -> anyhow::Result<()> {
        self.start_work();
        let mut next = Some(command);
        let mut count = 0;
        while let Some(command) = next {
            self.handle(command)?;
            self.continue_work();
            count += 1;
            next = if count < COMMANDS_PER_FLUSH_MAX { inbox.try_recv().ok() } else { None };
        }
        self.node.flush(now())?;
        self.continue_work();
        // Check the deadline here, because a queue that is never empty would starve the timer.
        if self.node.next_deadline().is_some_and(|due| due <= now()) {
            // The responses must not wait for another flush.
            self.execute_actions();
            self.node.on_deadline(now())?;
        }
        Ok(())
    }

    fn handle(&mut self, command: Command) -> anyhow::Result<()> {
        let call_id = self.next_call_id();
        match command {
            Command::Submit { request, reply } => self.submit(call_id, request, reply)?,
            Command::PeerRequest { request, response } => {
                self.peer_requests.retain(|_, response| !response.is_closed());
                self.peer_requests.insert(call_id, response);
                self.node.step(now(), Input::Request { call_id, request })?;
            }
            Command::PeerResponse { id, response } => {
                self.node.step(now(), Input::Response { id, response })?
            }
            Command::Bootstrap { epoch, restored } => self.node.bootstrap(now(), epoch, restored)?,
            Command::Survey { survey, blocked } => {
                if blocked.is_some() && self.node.raft.is_recovering() {
                    self.channels.publisher.publish_blocked(blocked);
                }
                self.node.raft.set_survey(survey);
                self.node.step(now(), Input::Deadline)?;
            }
            Command::View { view } => drop(view.send(self.node.view(now()))),
            Command::Files { files } => drop(files.send(self.node.log.files(self.node.disk.clone()))),
            Command::Repair { is_damaged, done } => {
                done.send(self.node.repair(is_damaged)).unwrap_or_default()
            }
            Command::Stop { stopped } => {
                self.stopping = Some((stopped, Instant::now() + HANDOVER_TIMEOUT));
                self.node.step(now(), Input::Resign)?;
            }
        }
        Ok(())
    }

    fn submit(
        &mut self,
        call_id: CallId,
        request: ControllerRequest,
        reply: oneshot::Sender<(ControllerReply, Offset)>,
    ) -> anyhow::Result<()> {
        debug_assert!(call_id != CallId::default(), "the default id is reserved for the node's own request");
        self.callers.insert(call_id, reply);
        self.node.submit(now(), call_id, request)
    }

    fn next_call_id(&mut self) -> CallId {
        self.last_call_id += 1;
        CallId(self.last_call_id)
    }

    /// Executes the node's pending actions.
    pub(super) fn execute_actions(&mut self) {
        for action in self.node.take_actions() {
            match action {
                Action::Send { id, to, request } => {
                    let (peers, mailbox) = (self.peers.clone(), self.channels.mailbox.clone());
                    task::spawn(async move {
                        let response = peers.request(&to, request).await;
                        if let Some(mailbox) = mailbox.upgrade() {
                            mailbox.send(Command::PeerResponse { id, response }).await.ok();
                        }
                    });
                }
                Action::Respond { call_id, response } => {
                    // The requester may have disconnected.
                    self.peer_requests.remove(&call_id).and_then(|sender| sender.send(response).ok());
                }
                Action::Reply { call_id, reply, offset } => {
                    self.callers.remove(&call_id).and_then(|caller| caller.send((reply, offset)).ok());
                }
                Action::Publish(image) => {
                    self.channels.publisher.publish_image(image);
                    self.channels.state.send_replace(self.node.state());
                }
                Action::Loaded => _ = self.channels.publisher.loaded.send_replace(true),
                Action::Restore(epoch) => {
                    self.channels.publisher.restore_epoch.send_replace(epoch);
                }
                Action::Clock(offset) => {
                    self.channels.publisher.clock.send_replace(Some(offset));
                }
                Action::Blocked(reason) => self.channels.publisher.publish_blocked(Some(reason)),
                Action::LeaderChanged => self.channels.publisher.publish_leader(self.node.leader()),
            }
        }
        self.channels.state.send_if_modified(|state| {
            (state.log_end, state.is_recovering) = (self.node.log.end(), self.node.raft.is_recovering());
            false
        });
        if self.node.raft.is_leader() {
            self.channels.publisher.publish_blocked(None);
        }
        let level = self.node.raft.voters().kraft_version;
        if level != self.channels.publisher.leader.borrow().kraft_version {
            self.channels.publisher.publish_leader(self.node.leader());
        }
    }

    fn may_end(&self) -> bool {
        self.stopping.is_some() && self.node.raft.may_stop()
    }

    fn end(mut self) -> anyhow::Result<()> {
        self.node.flush(now())?;
        self.execute_actions();
        self.node.log.close()?;
        if let Some((stopped, _)) = self.stopping {
            stopped.send(()).ok();
        }
        Ok(())
    }
}

/// Maps a disk-full error to `Ok(None)`. The log is still intact, and the snapshot or cleanup is retried later.
pub(super) fn unless_full<T>(done: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match done {
        Ok(done) => Ok(Some(done)),
        Err(error) if error.downcast_ref::<StorageError>().is_some_and(StorageError::is_full) => {
            tracing::warn!(
                error = format!("{error:#}"),
                "disk is full; postponing metadata snapshots and log cleanup"
            );
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Sleeps until `deadline`. Never completes if it is `None`.
async fn until(deadline: Option<Timestamp>) {
    at(deadline.map(|deadline| Instant::now() + clamp::millis(deadline.ms_since(now())))).await;
}

async fn at(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Returns the quorum's time: the wall-clock time of the first call plus the monotonic time elapsed since then.
pub(super) fn now() -> Timestamp {
    static STARTED: OnceLock<(Instant, Duration)> = OnceLock::new();
    #[cfg(feature = "simulation")]
    if let Some(time_ms) = milena_sim_runtime::process_time_ms() {
        return Timestamp(time_ms);
    }
    let (started, since_epoch) = STARTED.get_or_init(|| (Instant::now(), since_unix_epoch()));
    Timestamp(i64::try_from((*since_epoch + started.elapsed()).as_millis()).unwrap_or(i64::MAX))
}

/// Returns the time of the system's clock, which can differ from [`now`].
pub(super) fn wall_clock() -> Timestamp {
    Timestamp(i64::try_from(since_unix_epoch().as_millis()).unwrap_or(i64::MAX))
}

fn since_unix_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use milena_core::controller::{BrokerRegistration, DeleteTopics};
    use milena_core::metadata::features::SUPPORTED;
    use milena_protocol::messages::broker_heartbeat::BrokerHeartbeatRequest;
    use milena_protocol::messages::broker_registration::{BrokerRegistrationRequest, Feature};
    use milena_protocol::{NodeId, Uuid};
    use milena_storage::MemDisk;

    use super::*;

    #[tokio::test]
    async fn silent_broker_is_fenced_even_if_the_command_queue_is_never_empty() {
        let publisher = Publisher::default();
        let committed = publisher.images.subscribe();
        let (mailbox, mut inbox) = mpsc::channel(1);
        let config = crate::quorum::tests::config(&["broker.session.timeout.ms=300"]);
        let channels = Channels { publisher, state: watch::Sender::default(), mailbox: mailbox.downgrade() };
        let (mut worker, identity) =
            crate::quorum::open(config, Arc::new(MemDisk::new()), channels).await.unwrap();
        let mut submit = |request| {
            let (reply, mut response) = oneshot::channel();
            worker.serve(Command::Submit { request, reply }, &mut inbox).unwrap();
            worker.execute_actions();
            response.try_recv().unwrap().0
        };
        let feature = |name: &'static str, levels: &std::ops::RangeInclusive<i16>| Feature {
            name: name.into(),
            min_supported_version: *levels.start(),
            max_supported_version: *levels.end(),
        };
        let request = BrokerRegistrationRequest {
            broker_id: 2,
            cluster_id: identity.cluster_id,
            incarnation_id: Uuid::from_u128(2 << 70),
            features: SUPPORTED.iter().map(|known| feature(known.name, &known.levels)).collect(),
            log_dirs: vec![Uuid::from_u128(2 << 71)],
            ..BrokerRegistrationRequest::default()
        };
        let request =
            ControllerRequest::BrokerRegistration(BrokerRegistration { request, tells_previous_epoch: true });
        let ControllerReply::Registration(Ok(broker_epoch)) = submit(request) else {
            panic!("registration rejected")
        };
        let heartbeat = BrokerHeartbeatRequest {
            broker_id: 2,
            broker_epoch,
            current_metadata_offset: broker_epoch,
            ..BrokerHeartbeatRequest::default()
        };
        submit(ControllerRequest::BrokerHeartbeat(heartbeat));
        let is_fenced = || committed.borrow().broker(NodeId(2)).unwrap().fenced;
        assert!(!is_fenced());
        let started = Instant::now();
        while !is_fenced() {
            assert!(
                started.elapsed() < Duration::from_secs(30),
                "the broker was not fenced after it stopped sending heartbeats"
            );
            submit(ControllerRequest::DeleteTopics(DeleteTopics { topics: Vec::new() }));
        }
    }
}
