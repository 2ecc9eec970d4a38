//! State shared by all request handlers: configuration, metadata image, partitions, coordinators, quorum, metrics.
//!
//! One `Broker` exists for the lifetime of the process. Handlers take it by reference and have no access to sockets.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::anyhow;
use bytestring::ByteString;
use milena_core::clamp;
use milena_core::config::broker::server;
use milena_core::fetch_session::Sessions;
use milena_core::group::Coordinator;
use milena_core::lifecycle::State;
use milena_core::metadata::{ClientQuotas, MetadataImage};
use milena_core::share::ShareStates;
use milena_core::transaction::{Effect, Transactions};
use milena_protocol::NodeId;
use milena_storage::{Disk, LogDirLock};
use milena_sync::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::{Config, Listener, LiveProperties};
use crate::coordinator::{self, Coordinators};
use crate::disk_io::{DiskIo, limit_open_files};
use crate::membership::controller_registration;
use crate::membership::failure_detector::FailureDetector;
use crate::membership::lifecycle::Lifecycle;
use crate::metrics::Metrics;
use crate::mirror::Mirrors;
use crate::mirror::sync::SyncContext;
use crate::object_storage::restore::seed;
use crate::object_storage::{RemoteStorage, check_logs_are_local};
use crate::quorum::{self, QuorumHandle};
use crate::replica::partition::{Watcher, wake_fetches_on_stalls};
use crate::replica::registry::Partitions;
use crate::replica::throttle::Throttles;
use crate::replication::alter_partition::IsrChanges;
use crate::replication::fetcher::{FetcherContext, Followers};
use crate::replication::leader_liveness::LeaderLiveness;
use crate::request::LocalChannel;
use crate::request::connection_limits::Connections;
use crate::request::memory::{RequestMemory, ResponseMemory};
use crate::request::quotas::Quotas;
use crate::rpc::broker_channel::BrokerChannel;
use crate::rpc::controller_channel::ControllerChannel;
use crate::rpc::topic_creations::TopicCreations;
use crate::runtime::task;
use crate::share::Shares;

/// Total memory limit for large in-flight requests.
const REQUEST_MEMORY_BYTES: usize = 32 * 1024 * 1024;

/// Total memory limit for unsent responses. Above it, the broker starts no further request.
const RESPONSE_MEMORY_BYTES: usize = 64 * 1024 * 1024;

/// The components of a running broker.
pub(crate) struct Broker {
    pub(crate) config: Arc<Config>,
    /// The properties in effect, dynamic values included.
    pub(crate) live: LiveProperties,
    pub(crate) node_id: NodeId,
    pub(crate) cluster_id: ByteString,
    pub(crate) disk_io: DiskIo,
    pub(crate) partitions: Partitions,
    /// `None` unless tiered storage is enabled.
    pub(crate) remote: Option<Arc<RemoteStorage>>,
    pub(crate) isr_changes: IsrChanges,
    pub(crate) mirrors: Arc<Mirrors>,
    pub(crate) throttles: Throttles,
    pub(crate) quotas: Quotas,
    pub(crate) coordinators: Coordinators<Coordinator>,
    pub(crate) transactions: Arc<Coordinators<Transactions>>,
    pub(crate) share_states: Coordinators<ShareStates>,
    pub(crate) shares: Arc<Shares>,
    pub(crate) topic_creations: TopicCreations,
    pub(crate) quorum: QuorumHandle,
    /// Channel to the active controller for this broker's own requests.
    pub(crate) controller: ControllerChannel,
    /// Channel to the active controller for forwarded client requests.
    pub(crate) forwarding: ControllerChannel,
    /// Channel to other brokers.
    pub(crate) channel: Arc<BrokerChannel>,
    /// Separate connections for transaction markers. A WriteTxnMarkers response waits for replication. On a shared connection, it
    /// would delay all later responses.
    pub(crate) marker_channel: BrokerChannel,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) failure_detector: FailureDetector,
    pub(crate) leader_liveness: Arc<LeaderLiveness>,
    pub(crate) metrics: Metrics,
    pub(crate) request_memory: RequestMemory,
    pub(crate) response_memory: Arc<ResponseMemory>,
    connections: ConnectionTables,
    /// Cancelled when the task that applies new metadata images panics.
    follower_panicked: CancellationToken,
    pub(crate) fetch_sessions: Mutex<Sessions<Watcher>>,
    _log_dirs: Vec<LogDirLock>,
}

impl Broker {
    /// Locks the log directories and starts the quorum. Afterwards the controller listeners can accept requests.
    /// `effect_executor` creates the function that executes the actions that transaction coordinators request, such as writing
    /// markers.
    pub(crate) async fn open<E: Fn(Effect, CancellationToken) + Send + Sync + 'static>(
        config: Arc<Config>,
        disk: Arc<dyn Disk>,
        metrics: Metrics,
        effect_executor: impl FnOnce(Weak<Self>) -> E,
    ) -> anyhow::Result<Arc<Self>> {
        let bucket = config.open_bucket()?;
        let disk_io = DiskIo::new(config.log_dirs.iter().chain([&config.metadata_dir]));
        let disk = limit_open_files(disk_io.monitor(disk, config.stall_timeout, metrics.sync_time.clone()));
        let log_dirs = lock_directories(&config, &*disk)?;
        let quorum = quorum::start(config.clone(), disk.clone(), disk_io.dir(&config.metadata_dir)).await?;
        let live = LiveProperties::new(&config, &quorum.committed());
        let directories = &quorum.identity().directories;
        let partitions =
            Partitions::open(&config, directories, disk, &disk_io, live.clone(), metrics.storage.clone())?;
        let cluster_id = quorum.identity().cluster_id.clone();
        let remote =
            bucket.map(|it| RemoteStorage::new(it, &live, cluster_id.clone(), quorum.bucket_metrics()));
        let remote = remote.inspect(|remote| remote.enable_import(&config, &quorum));
        Ok(Arc::new_cyclic(|broker: &Weak<Self>| {
            let local_controller = || LocalChannel::controller(broker.clone(), &config);
            let local_broker = || LocalChannel::broker(broker.clone(), &config);
            let controller = ControllerChannel::new(local_controller(), quorum.leader(), &config);
            let images = quorum.clone();
            let context = coordinator::CoordinatorContext {
                node_id: config.node_id,
                image: Arc::new(move || images.image()),
                applied: quorum.applied_ends(),
                partitions: partitions.clone(),
            };
            Self {
                forwarding: controller.with_separate_connection(),
                controller,
                node_id: config.node_id,
                cluster_id,
                coordinators: Coordinators::for_groups(context.clone(), &config.properties),
                share_states: Coordinators::for_shares(context.clone(), &config.properties),
                shares: Shares::new(
                    local_broker(),
                    local_controller(),
                    quorum.clone(),
                    partitions.clone(),
                    config.clone(),
                    remote.clone(),
                ),
                transactions: Arc::new(Coordinators::for_transactions(
                    context,
                    &config.properties,
                    effect_executor(broker.clone()),
                )),
                channel: Arc::new(BrokerChannel::new(local_broker(), quorum.clone(), &config)),
                marker_channel: BrokerChannel::new(local_broker(), quorum.clone(), &config),
                lifecycle: Arc::new(Lifecycle::new(config.node_id)),
                failure_detector: FailureDetector::new(),
                leader_liveness: Arc::default(),
                throttles: Throttles::new(&live),
                quotas: Quotas::new(&config.properties),
                mirrors: Mirrors::new(partitions.clone()),
                live,
                disk_io,
                partitions,
                remote,
                isr_changes: IsrChanges::default(),
                topic_creations: TopicCreations::default(),
                quorum,
                metrics,
                request_memory: RequestMemory::new(REQUEST_MEMORY_BYTES),
                response_memory: ResponseMemory::new(RESPONSE_MEMORY_BYTES),
                connections: task::block_in_place(|| ConnectionTables::new(&config)),
                fetch_sessions: Mutex::new(Sessions::new(session_slots(&config))),
                config,
                follower_panicked: CancellationToken::new(),
                _log_dirs: log_dirs,
            }
        }))
    }

    /// Joins the cluster: registers the broker, recovers the partitions and waits until the broker is unfenced. Afterwards the
    /// broker can serve clients.
    pub(crate) async fn join(
        self: &Arc<Self>,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> anyhow::Result<()> {
        task::spawn_essential("connection limits", follow_limits(self.clone(), stop.clone()));
        let (broker, stopped) = (self.clone(), stop.clone());
        task::spawn_essential("fetch sessions", async move {
            stopped.run_until_cancelled(expire_sessions(&broker.fetch_sessions)).await;
        });
        for dir in self.partitions.dirs() {
            let (wake, stopped) =
                (wake_fetches_on_stalls(self.partitions.clone(), dir.clone()), stop.clone());
            task::spawn_essential("stalled fetches", async move {
                stopped.run_until_cancelled(wake).await;
            });
        }
        if self.config.access.is_none() && self.image().acl_records().next().is_some() {
            tracing::warn!(
                "the cluster has ACLs, but they are not enforced because authorizer.class.name is not set"
            );
        }
        let (security, live, stopped) = (self.config.security.clone(), self.live.subscribe(), stop.clone());
        task::spawn_essential("certificates", async move {
            stopped.run_until_cancelled(security.watch_for_changes(live)).await;
        });
        if self.config.roles.is_controller {
            let probing = self.failure_detector.run(self.quorum.clone(), self.config.clone(), stop.clone());
            task::spawn_essential("prober", probing);
            let registered = controller_registration::keep_registered(
                self.config.clone(),
                self.quorum.clone(),
                self.controller.clone(),
            );
            let stop = stop.clone();
            task::spawn_essential("controller registration", async move {
                stop.run_until_cancelled(registered).await;
            });
        }
        if self.config.roles.is_broker {
            let (quorum, controller) = (&self.quorum, &self.controller);
            let image = self.lifecycle.join(&self.config, quorum, controller, &self.partitions).await?;
            let image = seed::seed(&self.partitions, self.remote.as_deref(), quorum, image).await?;
            self.partitions.recover(&image).await?;
            if self.remote.is_none() {
                check_logs_are_local(&self.partitions)?;
            }
            let images = quorum.clone();
            self.partitions.watch_stalls(move || images.committed(), stop);
        }
        self.start_metadata_listener(stop);
        if let Some(remote) = &self.remote {
            remote.start(self.quorum.clone(), stop.clone());
        }
        if self.config.roles.is_broker {
            self.start_controller_updates(tasks, stop);
            self.partitions.await_loss_reports(&self.quorum).await;
            self.lifecycle.ready(&self.quorum).await?;
            self.partitions.maintain(tasks, stop);
            if let Some(remote) = &self.remote {
                remote.maintain(self.partitions.clone(), stop.clone());
            }
            self.maintain_coordinators(stop);
        }
        Ok(())
    }

    fn maintain_coordinators(self: &Arc<Self>, stop: &CancellationToken) {
        let (broker, stopped) = (self.clone(), stop.clone());
        task::spawn_essential("logs of share coordinators", async move {
            stopped.run_until_cancelled(broker.share_states.keep_pruning(&broker.config.properties)).await;
        });
        let (broker, stopped) = (self.clone(), stop.clone());
        task::spawn_essential("missing coordinators", async move {
            let both =
                futures::future::join(broker.transactions.keep_running(), broker.coordinators.keep_running());
            stopped.run_until_cancelled(both).await;
        });
    }

    /// Starts the task that applies each new metadata image.
    fn start_metadata_listener(self: &Arc<Self>, stop: &CancellationToken) {
        let follower = self.clone();
        let followers = Followers::new(
            &self.config,
            FetcherContext {
                quorum: self.quorum.clone(),
                lifecycle: self.lifecycle.clone(),
                partitions: self.partitions.clone(),
                remote: self.remote.clone(),
                throttle: self.throttles.follower.clone(),
                leader_liveness: self.leader_liveness.clone(),
                stop: stop.clone(),
            },
        );
        let (mirrors, stopped) = (self.mirrors.clone(), stop.clone());
        let reopened = followers.clone().follow_reopened(move || mirrors.on_reopened(&stopped));
        let (stop, stopped) = (stop.clone(), stop.clone());
        task::spawn_essential("reopened replicas", async move {
            stopped.run_until_cancelled(reopened).await;
        });
        let follow = self.quorum.clone().follow(move |delta, image| {
            follower.live.apply(delta, image);
            follower.quotas.apply(delta, image);
            if follower.config.roles.is_broker {
                follower.metrics.changes.apply(follower.node_id, delta);
                follower.partitions.apply(image);
                followers.apply(delta, image);
                follower.mirrors.apply(delta, image, &stop);
                follower.coordinators.apply(delta, image);
                follower.transactions.apply(delta, image);
                follower.share_states.apply(delta, image);
            }
        });
        let panicked = self.follower_panicked.clone().drop_guard();
        task::spawn(async move {
            follow.await;
            // The task ended because the quorum stopped, not because of a panic. The quorum reports its own failure.
            panicked.disarm();
        });
    }

    /// Starts the tasks that send updates to the controller: ISR changes of the partitions that this broker leads, and the log
    /// directory of each replica.
    fn start_controller_updates(self: &Arc<Self>, tasks: &TaskTracker, stop: &CancellationToken) {
        let lag_ms = self.config.properties.long(&server::REPLICA_LAG_TIME_MAX_MS);
        let lag = clamp::millis(lag_ms);
        let shrink = self.isr_changes.clone().shrink(self.partitions.clone(), lag, stop.clone());
        task::spawn_essential("replicas that lag", tasks.track_future(shrink));
        let (node_id, lifecycle) = (self.node_id, self.lifecycle.clone());
        let this = move || (node_id, lifecycle.epoch());
        let changes = self.isr_changes.clone();
        let changes = changes.run(self.controller.sender(), this.clone(), stop.clone());
        task::spawn_essential("in-sync replicas", tasks.track_future(changes));
        let assignments = self.partitions.assignments().clone();
        let assignments = assignments.run(self.controller.sender(), this, stop.clone());
        task::spawn_essential("log directories", tasks.track_future(assignments));
    }

    /// Runs the controlled shutdown: moves leaderships to other brokers while still serving clients. Has a time limit.
    pub(crate) async fn leave(&self) {
        self.lifecycle.leave(&self.config, &self.quorum.committed()).await;
    }

    /// Stops the coordinators and the quorum.
    pub(crate) async fn stop_quorum(&self) {
        self.shares.stop();
        self.share_states.stop().await;
        self.transactions.stop().await;
        self.coordinators.stop().await;
        self.quorum.stop().await;
    }

    /// Flushes every log to disk and writes the clean shutdown marker.
    pub(crate) async fn close(&self) -> anyhow::Result<()> {
        self.partitions.close(self.lifecycle.epoch()).await
    }

    /// Waits for a fatal failure of this broker and returns its cause. Never completes while the broker is healthy.
    pub(crate) async fn failed(&self) -> anyhow::Error {
        tokio::select! {
            failure = self.quorum.failed() => failure,
            failure = self.lifecycle.failed() => failure,
            failure = self.partitions.watch_dirs(|id| self.lifecycle.dir_failed(id), &self.quorum) => failure,
            () = self.follower_panicked.cancelled() => anyhow!("the task that applies metadata changes panicked"),
        }
    }

    /// Returns the parts that the sync of mirrors uses.
    pub(crate) fn mirror_context(self: &Arc<Self>) -> SyncContext {
        SyncContext {
            config: self.config.clone(),
            quorum: self.quorum.clone(),
            mirrors: self.mirrors.clone(),
            controller: self.controller.clone(),
            channel: self.channel.clone(),
            local: LocalChannel::broker(Arc::downgrade(self), &self.config),
        }
    }

    /// Returns the connection table whose limits apply to `listener`.
    pub(crate) fn connections_for(&self, listener: &Listener) -> &Arc<Connections> {
        if listener.is_controller { &self.connections.controller } else { &self.connections.clients }
    }

    /// Returns true if the cluster id of a request is absent or matches this cluster.
    pub(crate) fn is_this_cluster(&self, cluster_id: Option<&str>) -> bool {
        cluster_id.is_none_or(|cluster_id| *cluster_id == *self.cluster_id)
    }

    /// Returns the error message for a request with the wrong cluster id.
    pub(crate) fn cluster_id_mismatch_message(&self, cluster_id: Option<&str>) -> String {
        let cluster_id = cluster_id.unwrap_or_default();
        format!("The given id \"{cluster_id}\" doesn't match the cluster id \"{}\"", self.cluster_id)
    }

    /// Returns `Ok` if this node is ready, or else the reason why it is not.
    pub(crate) fn readiness(&self) -> Result<(), &'static str> {
        if !self.config.roles.is_broker {
            if self.disk_io.dir(&self.config.metadata_dir).is_stalled() {
                return Err("the metadata directory is stalled");
            }
            let has_leader = self.quorum.leader().borrow().id.is_some();
            return if has_leader { Ok(()) } else { Err("the quorum has no leader") };
        }
        match self.state() {
            State::NotRunning | State::Starting | State::Recovery => Err("recovering"),
            State::PendingControlledShutdown | State::ShuttingDown => Err("shutting down"),
            State::Running if self.image().broker(self.node_id).is_some_and(|broker| !broker.fenced) => {
                Ok(())
            }
            State::Running => Err("fenced"),
        }
    }

    /// Returns the lifecycle state of the broker.
    pub(crate) fn state(&self) -> State {
        self.lifecycle.state()
    }

    /// Returns the metadata for responses on `listener`: the committed image on a controller listener, otherwise the image that
    /// the broker has applied.
    pub(crate) fn image_at(&self, listener: &Listener) -> Arc<MetadataImage> {
        if listener.is_controller { self.quorum.committed() } else { self.image() }
    }

    /// Returns the latest committed metadata that this broker has.
    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.quorum.image()
    }
}

/// Controller listeners and broker listeners have separate connection limits. This matches Kafka, which runs the controller as a
/// separate server.
struct ConnectionTables {
    clients: Arc<Connections>,
    controller: Arc<Connections>,
}

impl ConnectionTables {
    /// Creates the tables with the static limits of `config`. [`follow_limits`] applies the dynamic limits later.
    fn new(config: &Config) -> Self {
        let table = |is_controller| {
            let limits =
                config.connection_limits(&config.properties, &ClientQuotas::default(), is_controller);
            Connections::new(limits, config.connection_windows())
        };
        Self { clients: table(false), controller: table(true) }
    }
}

/// Removes idle fetch sessions periodically. The lock is released after each session, so that a Fetch request never waits for the
/// whole cleanup.
async fn expire_sessions(sessions: &Mutex<Sessions<Watcher>>) {
    const INTERVAL: Duration = Duration::from_secs(60);
    let expire_one = || sessions.lock().expire_one(crate::runtime::clock::now());
    loop {
        tokio::time::sleep(INTERVAL).await;
        while expire_one() {
            tokio::task::yield_now().await;
        }
    }
}

/// Creates the log directories and locks them against other processes. An I/O error is fatal only for the metadata log directory.
/// For other directories, the code that reads them next handles the failure.
fn lock_directories(config: &Config, disk: &dyn Disk) -> anyhow::Result<Vec<LogDirLock>> {
    let metadata_dir = &config.metadata_dir;
    let lock = |dir: &PathBuf| {
        let created = disk.create_dir_all(dir).map_err(anyhow::Error::from);
        // A simulated disk is never shared between processes.
        if cfg!(feature = "simulation") {
            return created.map(|()| None);
        }
        match created.and_then(|()| Ok(LogDirLock::acquire(dir)?)) {
            Ok(Some(lock)) => Ok(Some(lock)),
            Ok(None) => Err(anyhow!("log directory {} is in use by another process", dir.display())),
            Err(error) if dir != metadata_dir => {
                let error = format!("{error:#}");
                tracing::error!(dir = %dir.display(), error, "cannot lock log directory");
                Ok(None)
            }
            Err(error) => Err(error.context(format!("create log directory {}", dir.display()))),
        }
    };
    let others = config.log_dirs.iter().filter(|dir| *dir != metadata_dir);
    let locks: anyhow::Result<Vec<_>> = std::iter::once(metadata_dir).chain(others).map(lock).collect();
    Ok(locks?.into_iter().flatten().collect())
}

/// Applies dynamic changes of the connection limits.
async fn follow_limits(broker: Arc<Broker>, stop: CancellationToken) {
    let (mut live, mut quotas) = (broker.live.subscribe(), broker.quotas.subscribe());
    live.mark_changed();
    loop {
        let changed = tokio::select! {
            changed = live.changed() => changed,
            changed = quotas.changed() => changed,
            () = stop.cancelled() => return,
        };
        if changed.is_err() {
            return;
        }
        let (properties, config) = (live.borrow_and_update().clone(), broker.config.clone());
        let quotas = quotas.borrow_and_update().clone();
        // Runs on a blocking thread because it resolves host names.
        let limits = task::spawn_blocking(move || {
            [false, true]
                .map(|controller_limits| config.connection_limits(&properties, &quotas, controller_limits))
        });
        let Ok([client_limits, controller_limits]) = limits.await else { continue };
        broker.connections.clients.limit(client_limits);
        broker.connections.controller.limit(controller_limits);
    }
}

fn session_slots(config: &Config) -> usize {
    let slots = config.properties.int(&server::MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS);
    clamp::count(slots)
}
