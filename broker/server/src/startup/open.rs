//! Creates the parts of a broker. Only the quorum runs afterwards.

use std::path::PathBuf;
use std::sync::{Arc, Weak};

use anyhow::anyhow;
use milena_core::clamp;
use milena_core::config::broker::server;
use milena_core::config::budget::ENTRY_BYTES;
use milena_core::fetch_session::Sessions;
use milena_storage::{Disk, LogDirLock};
use milena_sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::broker::{Broker, ConnectionTables};
use crate::config::{Config, LiveProperties};
use crate::coordinator::{self, Coordinators};
use crate::disk_io::{DiskIo, limit_open_files};
use crate::membership::failure_detector::FailureDetector;
use crate::membership::lifecycle::Lifecycle;
use crate::memory::{Account, Budget};
use crate::metrics::Metrics;
use crate::mirror::Mirrors;
use crate::object_storage::RemoteStorage;
use crate::repair::Repairs;
use crate::replica::registry::Partitions;
use crate::replica::throttle::Throttles;
use crate::replication::alter_partition::IsrChanges;
use crate::request::LocalChannel;
use crate::request::quotas::Quotas;
use crate::rpc::broker_channel::BrokerChannel;
use crate::rpc::controller_channel::ControllerChannel;
use crate::rpc::topic_creations::TopicCreations;
use crate::runtime::task;
use crate::share::Shares;
use crate::{growth, quorum, transactions};

impl Broker {
    /// Locks the log directories and starts the quorum. Afterwards the controller listeners can accept requests.
    pub(super) async fn open(
        config: Arc<Config>,
        disk: Arc<dyn Disk>,
        metrics: Metrics,
    ) -> anyhow::Result<Arc<Self>> {
        let bucket = config.open_bucket()?;
        let (memory, disk_io) = (Account::for_node(Budget::from(&config.properties)), disk_io(&config));
        let disk = limit_open_files(disk_io.monitor(disk, config.stall_timeout, metrics.sync_time.clone()));
        let log_dirs = lock_directories(&config, &*disk)?;
        let quorum = quorum::start(config.clone(), disk.clone(), disk_io.dir(&config.metadata_dir)).await?;
        let live = LiveProperties::new(&config, &quorum.committed());
        let quorum::Identity { cluster_id, directories: dirs, examined, .. } = quorum.identity().clone();
        let storage = metrics.storage.clone();
        let partitions = Partitions::open(&config, &dirs, &examined, disk, &disk_io, live.clone(), storage)?;
        let new_remote = |it| RemoteStorage::new(it, &live, cluster_id.clone(), quorum.bucket_metrics());
        let remote = bucket.map(new_remote).inspect(|remote| remote.enable_import(&config, &quorum));
        Ok(Arc::new_cyclic(|broker: &Weak<Self>| {
            let local_controller = || LocalChannel::controller(broker.clone(), &config);
            let local_broker = || LocalChannel::broker(broker.clone(), &config);
            let channel = || BrokerChannel::new(local_broker(), quorum.clone(), &config);
            let controller =
                ControllerChannel::new(local_controller(), quorum.leader(), quorum.history(), &config);
            let context = coordinator_context(&config, &quorum, &partitions, &memory);
            let (prober, markers) =
                (growth::prober(broker.clone()), transactions::effect_executor(broker.clone()));
            Self {
                forwarding: controller.with_separate_connection(),
                controller,
                node_id: config.node_id,
                cluster_id,
                coordinators: Coordinators::for_groups(context.clone(), &config.properties, prober),
                share_states: Coordinators::for_shares(context.clone(), &config.properties),
                shares: Shares::new(
                    local_broker(),
                    local_controller(),
                    quorum.clone(),
                    partitions.clone(),
                    config.clone(),
                    remote.clone(),
                ),
                transactions: Arc::new(Coordinators::for_transactions(context, &config.properties, markers)),
                channel: Arc::new(channel()),
                marker_channel: channel(),
                probe_channel: channel(),
                lifecycle: Arc::new(Lifecycle::new(&config)),
                failure_detector: FailureDetector::new(),
                balance: Default::default(),
                early_connections: Default::default(),
                leader_liveness: Arc::default(),
                throttles: Throttles::new(&live),
                quotas: Quotas::new(&config.properties),
                repairs: Repairs::new(quorum.clone(), partitions.clone(), remote.clone(), channel()),
                mirrors: Mirrors::new(partitions.clone(), config.mirror_config_dir.clone()),
                live,
                disk_io,
                partitions,
                remote,
                isr_changes: IsrChanges::default(),
                topic_creations: TopicCreations::default(),
                quorum,
                metrics,
                connections: task::block_in_place(|| ConnectionTables::new(&config)),
                fetch_sessions: Mutex::new(fetch_sessions(&config)),
                grown_topics: Default::default(),
                silence: Default::default(),
                rebootstraps: Default::default(),
                producer_connections: Default::default(),
                memory,
                config,
                follower_panicked: CancellationToken::new(),
                _log_dirs: log_dirs,
            }
        }))
    }
}

fn coordinator_context(
    config: &Config,
    quorum: &quorum::QuorumHandle,
    partitions: &Partitions,
    memory: &Account,
) -> coordinator::CoordinatorContext {
    let images = quorum.clone();
    coordinator::CoordinatorContext {
        node_id: config.node_id,
        image: Arc::new(move || images.image()),
        applied: quorum.applied_ends(),
        partitions: partitions.clone(),
        memory: memory.clone(),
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

fn disk_io(config: &Config) -> DiskIo {
    let disk_io = DiskIo::new(config.log_dirs.iter().chain([&config.metadata_dir]));
    for dir in disk_io.all() {
        dir.backlog.budget.get_or_init(|| Budget::from(&config.properties));
    }
    disk_io
}

fn fetch_sessions<W>(config: &Config) -> Sessions<W> {
    let slots = config.properties.int(&server::MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS);
    Sessions::new(clamp::count(slots), Budget::from(&config.properties).fetch_sessions() / ENTRY_BYTES)
}
