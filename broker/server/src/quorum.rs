//! The metadata quorum in this process: a replica of the metadata log, the controller while this node leads, and the metadata
//! images for the broker.
//!
//! The quorum runs on a dedicated thread, so that broker work cannot delay an election. A controller request completes once its
//! records are on the disks of a majority and this broker has applied the image that contains them. A log failure stops the
//! quorum, and [`QuorumHandle::failed`] returns the cause.
//!
//! A disk that hangs blocks the thread. The broker then gets images and leaders from `peer_reader`, and calls to the thread end
//! with a retriable error once the directory is stalled.
//!
//! Startup order: format the directory if it is empty, load the latest snapshot, follow the leader or win the election, replay
//! the committed records. In a single-node quorum, the node is already the leader when startup completes. Before that, the node
//! writes the bootstrap records of a new cluster and registers its controller. If the new cluster may have a backup, both
//! happen later (see `restore`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use arc_swap::ArcSwap;
use bytestring::ByteString;
use format::LogDir;
use milena_bucket::BucketError;
use milena_core::controller::{Controller, ControllerReply, ControllerRequest, Rejection};
use milena_core::machine::TypedRequest;
use milena_core::metadata::{MetadataDelta, MetadataImage};
use milena_core::raft::{PeerRequest, PeerResponse, QuorumView, RequestFailure, RequestId, Survey, VoterSet};
use milena_core::remote::ClockOffset;
use milena_protocol::messages::metadata_records::UserScramCredentialRecord;
use milena_protocol::{ErrorCode, LeaderEpoch, MetadataRecord, NodeId, Offset};
use milena_storage::Disk;
use tokio::sync::{mpsc, oneshot, watch};

pub(crate) use self::examine::Examined;
use crate::config::Config;
use crate::disk_io::DirIo;
use crate::metrics::ObjectStorageMetrics;
use crate::runtime::{mailbox, task};
pub(crate) use format::{Directory, may_use_reserve, random_id as random_directory_id};
use history::LocalHistory;
use open::open;
use peer_reader::{PeerReader, ReplicaState};
use peers::Peers;
use publisher::Publisher;
use restore::{RestoreError, Restorer};
pub(crate) use voters::is_alone;

mod clock;
mod committed;
mod damage;
mod download;
mod election_file;
mod examine;
mod explain;
mod format;
pub(crate) mod history;
mod log;
mod new_log;
mod node;
mod open;
mod peer_reader;
mod peers;
mod publisher;
pub(crate) mod recover;
mod registration;
mod restore;
mod serve;
mod snapshot;
mod snapshots;
mod snapshotting;
mod survey;
#[cfg(test)]
mod tests;
mod unsynced;
mod voters;
pub(crate) mod wire;
mod worker;

/// Capacity of the quorum's command queue. Senders wait when it is full.
const REQUESTS_MAX: usize = 1024;

/// A command for the quorum thread.
enum Command {
    Submit { request: ControllerRequest, reply: oneshot::Sender<(ControllerReply, Offset)> },
    PeerRequest { request: PeerRequest, response: oneshot::Sender<PeerResponse> },
    PeerResponse { id: RequestId, response: Result<PeerResponse, RequestFailure> },
    Bootstrap { epoch: LeaderEpoch, restored: Option<Vec<MetadataRecord>> },
    Survey { survey: Survey, blocked: Option<String> },
    View { view: oneshot::Sender<Option<(QuorumView, VoterSet)>> },
    Files { files: oneshot::Sender<damage::Files> },
    Repair { is_damaged: bool, done: oneshot::Sender<anyhow::Result<()>> },
    Stop { stopped: oneshot::Sender<()> },
}

/// Handle to the quorum thread. Clones refer to the same quorum.
#[derive(Clone)]
pub(crate) struct QuorumHandle(Arc<Shared>);

struct Shared {
    identity: Identity,
    dir: Arc<DirIo>,
    commands: mpsc::Sender<Command>,
    committed: watch::Receiver<Arc<MetadataImage>>,
    applied: watch::Sender<Offset>,
    image: ArcSwap<MetadataImage>,
    leader: watch::Receiver<QuorumLeader>,
    replica: watch::Receiver<ReplicaState>,
    failure: watch::Receiver<Option<String>>,
    loaded: watch::Sender<bool>,
    blocked: watch::Receiver<Option<String>>,
    restore_error: watch::Receiver<Option<RestoreError>>,
    bucket_metrics: Arc<ObjectStorageMetrics>,
    clock: watch::Receiver<Option<ClockOffset>>,
    /// True once [`QuorumHandle::follow`] has been called to apply new images to the broker.
    is_followed: AtomicBool,
    /// True after a stop was requested. The exit of the thread is then not a failure.
    stopping: AtomicBool,
}

/// The identity of this node, as recorded in its log directories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) cluster_id: ByteString,
    pub(crate) node_id: NodeId,
    /// The log directories for partitions.
    pub(crate) directories: Vec<Directory>,
    pub(crate) examined: Examined,
    /// The damage for which this start has replaced the metadata log.
    pub(crate) replaced_for: Option<String>,
}

/// This node's view of the metadata quorum leader.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct QuorumLeader {
    /// `None` while no leader is known.
    pub(crate) id: Option<NodeId>,
    pub(crate) epoch: LeaderEpoch,
    /// Host and port of the leader's controller listener.
    pub(crate) endpoint: Option<(ByteString, u16)>,
    /// True if this node is the leader and its controller is active.
    pub(crate) is_local: bool,
    /// The level of `kraft.version`.
    pub(crate) kraft_version: i16,
}

/// Starts the quorum's thread. The caller has locked the metadata directory, `dir`.
pub(crate) async fn start(
    config: Arc<Config>,
    disk: Arc<dyn Disk>,
    dir: Arc<DirIo>,
) -> anyhow::Result<QuorumHandle> {
    let (commands, inbox) = mpsc::channel(REQUESTS_MAX);
    let publisher = Publisher::default();
    let (committed, leader) = (publisher.images.subscribe(), publisher.leader.subscribe());
    let (state, replica) = watch::channel(ReplicaState::default());
    let (fail, failure) = watch::channel(None);
    let (ready, started) = oneshot::channel();
    let channels = worker::Channels { publisher: publisher.clone(), state, mailbox: commands.downgrade() };
    let (node_config, dir_status) = (config.clone(), dir.watch());
    let run = async move {
        let worker = match open(node_config, disk, channels).await {
            Ok((worker, identity)) => {
                ready.send(Ok(identity)).ok();
                worker
            }
            Err(error) => return drop(ready.send(Err(error))),
        };
        if let Err(error) = worker.run(inbox, dir_status).await {
            tracing::error!(error = format!("{error:#}"), "metadata quorum failed");
            fail.send_replace(Some(format!("{error:#}")));
        }
    };
    task::run_on_dedicated_thread("quorum", run).context("start the quorum's thread")?;
    let identity = started.await.context("the quorum thread exited during startup")??;
    let (error, restore_error) = watch::channel(None);
    let bucket_metrics = Arc::new(ObjectStorageMetrics::default());
    if config.roles.is_controller && config.restores() {
        let (cluster_id, mailbox) = (identity.cluster_id.clone(), commands.downgrade());
        let (committed, metrics) = (committed.clone(), bucket_metrics.clone());
        let restorer = Restorer { config: config.clone(), cluster_id, mailbox, committed, metrics, error };
        task::spawn_essential("restore", restorer.run(publisher.restore_epoch.subscribe()));
    }
    let (clock, blocked) = (publisher.clock.subscribe(), publisher.blocked.subscribe());
    task::spawn_essential("quorum report", history::report(blocked.clone()));
    let (cluster_id, history) = (identity.cluster_id.clone(), LocalHistory(replica.clone()));
    let transport = Peers::new(&config, cluster_id, history, publisher.blocked.clone()).into_transport();
    let loaded = publisher.loaded.clone();
    let reader = PeerReader { config, dir: dir.clone(), replica: replica.clone(), publisher, transport };
    task::spawn_essential("peer metadata reader", reader.run());
    let (applied, _) = watch::channel(Offset(0));
    let image = ArcSwap::default();
    let (is_followed, stopping) = (AtomicBool::new(false), AtomicBool::new(false));
    let shared = Shared {
        identity,
        dir,
        commands,
        committed,
        applied,
        image,
        leader,
        replica,
        failure,
        loaded,
        blocked,
        restore_error,
        bucket_metrics,
        clock,
        is_followed,
        stopping,
    };
    Ok(QuorumHandle(Arc::new(shared)))
}

/// Formats the directories of a node that is not running. `levels` overrides the default feature levels of a new cluster, and
/// `credentials` holds the passwords of its initial users.
pub(crate) fn format(
    config: &Config,
    disk: &Arc<dyn Disk>,
    levels: &[(String, i16)],
    credentials: Vec<UserScramCredentialRecord>,
) -> anyhow::Result<()> {
    let now = worker::now();
    let dir = LogDir::open(config, disk, now)?;
    if levels.is_empty() && credentials.is_empty() {
        return Ok(());
    }
    format::write_bootstrap(&**disk, &dir, levels, credentials, now)
}

/// Returns the end offset and the file metadata of the latest metadata snapshot on disk.
pub(crate) fn newest_snapshot(config: &Config) -> Option<(Offset, std::fs::Metadata)> {
    let (id, file) = snapshot::newest_in(&config.metadata_dir.join(format::METADATA_PARTITION_DIR))?;
    Some((id.offset, file))
}

impl QuorumHandle {
    /// Returns the identity of this node.
    pub(crate) fn identity(&self) -> &Identity {
        &self.0.identity
    }

    /// Subscribes to the current quorum leader.
    pub(crate) fn leader(&self) -> watch::Receiver<QuorumLeader> {
        self.0.leader.clone()
    }

    /// Returns the time of the latest known quorum leader minus this node's wall-clock time.
    pub(crate) fn clock_offset(&self) -> Option<ClockOffset> {
        let mut offset = (*self.0.clock.borrow())?;
        let ahead_ms = worker::now().ms_since(worker::wall_clock());
        offset.clock_offset_ms = offset.clock_offset_ms.saturating_add(ahead_ms);
        Some(offset)
    }

    /// Returns false for an empty node that waits for an existing quorum.
    pub(crate) fn knows_voters(&self) -> bool {
        !self.0.replica.borrow().voters.voters.is_empty()
    }

    pub(crate) fn history(&self) -> LocalHistory {
        LocalHistory(self.0.replica.clone())
    }

    /// Returns the reason why this node neither joins nor forms a quorum, with the remedies.
    pub(crate) fn blocked_reason(&self) -> Option<String> {
        self.0.blocked.borrow().clone()
    }

    /// Returns the reason why a new cluster waits for its backup. After an election, only the leader knows it.
    pub(crate) fn restore_error(&self) -> Option<String> {
        let error = self.0.restore_error.borrow().as_ref().map(|error| error.message.clone());
        error.or_else(|| {
            self.blocked_reason().filter(|_| self.0.replica.borrow().log_end.offset == Offset::ZERO)
        })
    }

    /// Returns the bucket's error if that is the reason in [`Self::restore_error`].
    pub(crate) fn restore_bucket_error(&self) -> Option<BucketError> {
        self.0.restore_error.borrow().as_ref().and_then(|error| error.cause.clone())
    }

    /// Returns the object storage metrics of this process. The search for a backup sends the first requests.
    pub(crate) fn bucket_metrics(&self) -> Arc<ObjectStorageMetrics> {
        self.0.bucket_metrics.clone()
    }

    /// Returns the latest image that this broker has applied.
    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.0.image.load_full()
    }

    /// Returns the latest committed image, which this broker may not have applied yet.
    pub(crate) fn committed(&self) -> Arc<MetadataImage> {
        self.0.committed.borrow().clone()
    }

    /// Returns true once the committed image has caught up with a quorum leader.
    pub(crate) fn is_loaded(&self) -> bool {
        *self.0.loaded.borrow() && !self.0.committed.borrow().features().is_empty()
    }

    /// Waits for [`Self::is_loaded`].
    pub(crate) async fn loaded(&self) {
        self.0.loaded.subscribe().wait_for(|is_loaded| *is_loaded).await.ok();
        self.committed_where(|image| !image.features().is_empty()).await;
    }

    /// Returns the committed metadata on this node's disk, which is not published before there is a leader.
    pub(crate) fn stored(&self) -> Arc<MetadataImage> {
        Arc::new(self.0.replica.borrow().replayed.loader.published().clone())
    }

    /// Waits until the latest committed image satisfies `test`, and returns it.
    pub(crate) async fn committed_where(&self, test: impl Fn(&MetadataImage) -> bool) -> Arc<MetadataImage> {
        let mut committed = self.0.committed.clone();
        let found = committed.wait_for(|image| test(image)).await.ok().map(|image| image.clone());
        match found {
            Some(image) => image,
            // The quorum has stopped. `failed` reports the cause.
            None => std::future::pending().await,
        }
    }

    /// Returns the offset below which this broker has applied all metadata records.
    pub(crate) fn applied_end(&self) -> Offset {
        *self.0.applied.borrow()
    }

    /// Subscribes to changes of `applied_end`.
    pub(crate) fn applied_ends(&self) -> watch::Receiver<Offset> {
        self.0.applied.subscribe()
    }

    /// Waits until this broker has applied all metadata records below `offset`.
    pub(crate) async fn applied(&self, offset: Offset) {
        // The wait cannot fail, because the channel's sender lives as long as `self`.
        self.0.applied.subscribe().wait_for(|applied| *applied >= offset).await.ok();
    }

    /// Calls `apply` for every committed image, then publishes the image to the request handlers. Runs until the quorum stops.
    /// Must be called exactly once. `apply` runs on a blocking thread. If it panics, the returned future panics too.
    pub(crate) fn follow(
        self,
        mut apply: impl FnMut(&MetadataDelta, &Arc<MetadataImage>) + Send + 'static,
    ) -> impl Future<Output = ()> + Send {
        self.0.is_followed.store(true, Ordering::Release);
        async move {
            let mut committed = self.0.committed.clone();
            committed.mark_changed();
            while committed.changed().await.is_ok() {
                let image = committed.borrow_and_update().clone();
                let (before, after) = (self.image(), image.clone());
                let applying = task::spawn_blocking(move || {
                    let delta = MetadataDelta::between(&before, &after);
                    if !delta.is_empty() {
                        apply(&delta, &after);
                    }
                    (apply, !delta.is_empty())
                });
                let has_changes;
                (apply, has_changes) = match applying.await {
                    Ok(result) => result,
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    // The runtime is shutting down.
                    Err(_) => return,
                };
                if has_changes {
                    task::simulate_delay().await;
                }
                self.0.image.store(image.clone());
                self.0.applied.send_replace(image.next_offset());
            }
        }
    }

    /// Submits a request to the controller and waits until the result is committed. If [`QuorumHandle::follow`] is already
    /// running, also waits until this broker has applied the image that contains the result.
    pub(crate) async fn submit<Q: TypedRequest<Controller>>(
        &self,
        request: Q,
    ) -> Result<Q::Response, Rejection> {
        let (reply, offset) = self.send_to_controller(request.into_request()).await;
        if self.0.is_followed.load(Ordering::Acquire) {
            tokio::select! {
                biased;
                () = self.applied(offset) => {}
                // Stop waiting if the quorum has stopped, because it may not have published the image with the result.
                () = self.0.commands.closed() => {}
            }
        }
        into_response::<Q>(reply)
    }

    /// Submits a request to the controller on behalf of another node. Completes when the result is committed.
    pub(crate) async fn submit_for_peer<Q: TypedRequest<Controller>>(
        &self,
        request: Q,
    ) -> Result<Q::Response, Rejection> {
        into_response::<Q>(self.send_to_controller(request.into_request()).await.0)
    }

    /// Submits a request to the controller, and returns a committed image that contains the result. Does not complete if the
    /// quorum stops before it publishes that image.
    pub(crate) async fn submit_for_image<Q: TypedRequest<Controller>>(
        &self,
        request: Q,
    ) -> Result<Arc<MetadataImage>, Rejection> {
        let (reply, offset) = self.send_to_controller(request.into_request()).await;
        into_response::<Q>(reply)?;
        Ok(self.committed_where(|image| image.next_offset() >= offset).await)
    }

    /// Returns the controller's response, and the metadata offset from which images contain the result.
    async fn send_to_controller(&self, request: ControllerRequest) -> (ControllerReply, Offset) {
        let mut leader = self.leader();
        let is_active = leader.borrow().is_local;
        // A blocked thread cannot reject its callers when another node becomes the leader.
        let is_replaced = async { leader.wait_for(|leader| !leader.is_local).await.is_ok() };
        let reply = tokio::select! {
            biased;
            reply = self.call(|reply| Command::Submit { request, reply }), if is_active => reply,
            true = is_replaced, if is_active => None,
            else => None,
        };
        reply.unwrap_or_else(|| (unavailable(), Offset::ZERO))
    }

    /// Returns `None` if the quorum stops or its directory is stalled. A command that is already queued runs after the stall.
    async fn call<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Option<T> {
        if self.0.dir.is_stalled() {
            return None;
        }
        self.0.dir.unless_stalled(mailbox::call(&self.0.commands, command)).await.ok()?
    }

    /// Lets the local replica handle another node's Raft request. Returns `None` during shutdown and during a stall.
    pub(crate) async fn handle_peer_request(&self, request: PeerRequest) -> Option<PeerResponse> {
        self.call(|response| Command::PeerRequest { request, response }).await
    }

    /// Returns the replication progress of all replicas, or `None` if this node is not the leader.
    pub(crate) async fn view(&self) -> Option<(QuorumView, VoterSet)> {
        self.call(|view| Command::View { view }).await.flatten()
    }

    /// Submits a client's request to the controller and waits at most `timeout_ms`. The request may still take effect after the
    /// timeout. If `timeout_ms` is 0 or less, the request is not submitted.
    pub(crate) async fn submit_within<Q: TypedRequest<Controller>>(
        &self,
        request: Q,
        timeout_ms: i32,
    ) -> Result<Q::Response, Rejection> {
        let timed_out = || Err(Rejection::from(ErrorCode::RequestTimedOut));
        let Some(timeout_ms) = u64::try_from(timeout_ms).ok().filter(|&ms| ms > 0) else {
            return timed_out();
        };
        let timeout = Duration::from_millis(timeout_ms);
        tokio::time::timeout(timeout, self.submit(request)).await.unwrap_or_else(|_| timed_out())
    }

    /// Waits until the quorum fails and returns the cause. Otherwise never completes.
    pub(crate) async fn failed(&self) -> anyhow::Error {
        let mut failure = self.0.failure.clone();
        match failure.wait_for(Option::is_some).await {
            Ok(reason) => anyhow!("metadata quorum: {}", reason.as_deref().unwrap_or_default()),
            Err(_) if self.0.stopping.load(Ordering::Relaxed) => std::future::pending().await,
            Err(_) => anyhow!("metadata quorum: its thread panicked"),
        }
    }

    /// Stops the quorum after the queued commands are handled, and closes its log. Does not wait for a stalled directory.
    pub(crate) async fn stop(&self) {
        self.0.stopping.store(true, Ordering::Relaxed);
        let stopped = mailbox::call(&self.0.commands, |stopped| Command::Stop { stopped });
        if self.0.dir.unless_stalled(stopped).await.is_err() {
            tracing::warn!(
                "cannot close the metadata log in a stalled directory; the next start recovers it"
            );
        }
    }
}

fn into_response<Q: TypedRequest<Controller>>(reply: ControllerReply) -> Result<Q::Response, Rejection> {
    match reply {
        ControllerReply::Rejected(rejection) => Err(rejection),
        reply => Q::from_reply(reply).ok_or(Rejection::from(ErrorCode::UnknownServerError)),
    }
}

/// Returns the response for requests that cannot reach the controller.
fn unavailable() -> ControllerReply {
    ControllerReply::Rejected(Rejection::from(ErrorCode::NotController))
}
