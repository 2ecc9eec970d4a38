//! State shared by all request handlers: configuration, metadata image, partitions, coordinators, quorum, metrics.
//!
//! One `Broker` exists for the lifetime of the process. Handlers take it by reference and have no access to sockets.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use bytestring::ByteString;
use milena_core::fetch_session::Sessions;
use milena_core::group::Coordinator;
use milena_core::lifecycle::State;
use milena_core::metadata::{ClientQuotas, MetadataImage};
use milena_core::share::ShareStates;
use milena_core::transaction::Transactions;
use milena_protocol::NodeId;
use milena_storage::LogDirLock;
use milena_sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::balance::Balance;
use crate::config::{Config, Listener, LiveProperties};
use crate::coordinator::Coordinators;
use crate::disk_io::DiskIo;
use crate::membership::failure_detector::FailureDetector;
use crate::membership::lifecycle::Lifecycle;
use crate::memory::Account;
use crate::metrics::Metrics;
use crate::mirror::Mirrors;
use crate::mirror::sync::SyncContext;
use crate::object_storage::RemoteStorage;
use crate::quorum::QuorumHandle;
use crate::repair::Repairs;
use crate::replica::partition::Watcher;
use crate::replica::registry::Partitions;
use crate::replica::throttle::Throttles;
use crate::replication::alter_partition::IsrChanges;
use crate::replication::leader_liveness::LeaderLiveness;
use crate::request::connection_limits::Connections;
use crate::request::quotas::Quotas;
use crate::request::{LocalChannel, ProducerConnections, Rebootstraps, RequestContext, Silence, TopicChange};
use crate::rpc::broker_channel::BrokerChannel;
use crate::rpc::controller_channel::ControllerChannel;
use crate::rpc::topic_creations::TopicCreations;
use crate::share::Shares;

/// The components of a running broker.
pub(crate) struct Broker {
    pub(crate) config: Arc<Config>,
    /// The properties in effect, dynamic values included.
    pub(crate) live: LiveProperties,
    pub(crate) node_id: NodeId,
    pub(crate) cluster_id: ByteString,
    pub(crate) disk_io: DiskIo,
    pub(crate) partitions: Partitions,
    /// `None` unless the node uses a bucket, for tiered storage or backups.
    pub(crate) remote: Option<Arc<RemoteStorage>>,
    pub(crate) repairs: Arc<Repairs>,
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
    /// Separate connections for FindUnread and the health report, whose responses wait for a disk.
    pub(crate) probe_channel: BrokerChannel,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) failure_detector: FailureDetector,
    pub(crate) balance: Balance,
    /// Closes the connections that controller listeners have accepted before the metadata was loaded. `None` afterwards.
    pub(crate) early_connections: Mutex<Option<tokio_util::sync::CancellationToken>>,
    pub(crate) leader_liveness: Arc<LeaderLiveness>,
    pub(crate) metrics: Metrics,
    /// The node's own account.
    pub(crate) memory: Account,
    pub(crate) connections: ConnectionTables,
    /// Cancelled when the task that applies new metadata images panics.
    pub(crate) follower_panicked: CancellationToken,
    pub(crate) fetch_sessions: Mutex<Sessions<Watcher>>,
    pub(crate) grown_topics: ArcSwap<HashMap<ByteString, Arc<TopicChange>>>,
    pub(crate) silence: ArcSwapOption<Silence>,
    pub(crate) rebootstraps: Rebootstraps,
    pub(crate) producer_connections: ProducerConnections,
    pub(crate) _log_dirs: Vec<LogDirLock>,
}

impl Broker {
    /// Returns the parts that the sync of mirrors uses.
    pub(crate) fn mirror_context(self: &Arc<Self>) -> SyncContext {
        SyncContext {
            config: self.config.clone(),
            quorum: self.quorum.clone(),
            mirrors: self.mirrors.clone(),
            controller: self.controller.clone(),
            channel: self.channel.clone(),
            local: LocalChannel::broker(Arc::<Self>::downgrade(self), &self.config),
        }
    }

    /// Returns the account that is charged for the memory of a request.
    pub(crate) fn account(&self, context: &RequestContext) -> Account {
        context.session.account(&self.memory, context.peer.ip())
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
        if self.quorum.blocked_reason().is_some() {
            return Err("no quorum has this node's metadata history");
        }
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

    /// Returns the metadata for authentication and authorization. A controller without a quorum uses that on its disk.
    pub(crate) fn security_image(&self, listener: &Listener) -> Arc<MetadataImage> {
        if listener.is_controller && !self.quorum.is_loaded() {
            self.quorum.stored()
        } else {
            self.image_at(listener)
        }
    }

    /// Returns the latest committed metadata that this broker has.
    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.quorum.image()
    }
}

/// Controller listeners and broker listeners have separate connection limits. This matches Kafka, which runs the controller as a
/// separate server.
pub(crate) struct ConnectionTables {
    pub(crate) clients: Arc<Connections>,
    pub(crate) controller: Arc<Connections>,
}

impl ConnectionTables {
    /// Creates the tables with the static limits of `config`. A task of `startup` applies the dynamic limits later.
    pub(crate) fn new(config: &Config) -> Self {
        let table = |is_controller| {
            let limits =
                config.connection_limits(&config.properties, &ClientQuotas::default(), is_controller);
            Connections::new(limits, config.connection_windows())
        };
        Self { clients: table(false), controller: table(true) }
    }
}
