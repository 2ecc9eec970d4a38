//! The broker's startup and shutdown.
//!
//! Startup order: listeners are bound (early clients wait in the backlog), the quorum replays the metadata log, controller
//! listeners accept connections, the broker registers and catches up, partitions recover, the broker is unfenced, and client
//! listeners accept connections.
//!
//! Shutdown order: leaderships move to other brokers, connecting clients learn that this broker is shutting down, listeners stop
//! accepting, in-flight requests complete, the coordinators and the quorum stop, controller connections close, and partitions are
//! flushed and marked clean. With backups, the broker first waits for one more journal.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::anyhow;
use milena_core::clamp;
use milena_core::config::broker::quorum::SERVER_MAX_STARTUP_TIME_MS;
use milena_storage::Disk;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::api::dispatch;
use crate::broker::Broker;
use crate::config::Config;
use crate::http::{HttpListen, console};
use crate::membership::cluster_id;
use crate::metrics::Metrics;
use crate::network::listener;
use crate::network::listener::BoundListener;
use crate::object_storage::backup::journal::{JournalSources, Journals};
use crate::runtime::task;
use crate::{http, initial_topics, logging, mirror};

mod join;
mod listeners;
mod log_ends;
mod open;
pub(crate) mod stopped;
mod waiting;

/// How long a clean shutdown waits for in-flight requests.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a broker until `stop` resolves or the broker fails. `http_listen` is the address of the HTTP endpoints; `None` disables
/// them. After `stop` resolves, the broker keeps serving for `linger`, or until `stop` resolves again.
pub async fn run(
    mut config: Config,
    disk: Arc<dyn Disk>,
    http_listen: Option<&HttpListen>,
    linger: Duration,
    mut stop: impl AsyncFnMut(),
) -> anyhow::Result<()> {
    let started_at = Instant::now();
    config.warn_of_other_roles();
    config.load_security()?;
    let bound = listener::bind(&mut config).await?;
    let metrics = Metrics::new(dispatch::advertised().iter().map(|api| (api.key, api.name)));
    let pages = http::HttpState {
        metrics,
        ends: Arc::default(),
        broker: Arc::new(OnceLock::new()),
        absence: "recovering",
    };
    let pages_stop = CancellationToken::new();
    if let Some(listen) = http_listen
        && let Some(socket) = http::bind(listen).await?
    {
        task::spawn_essential("pages", http::serve(socket, pages.clone(), pages_stop.clone()));
    }
    if cluster_id::is_missing(&config, &*disk) {
        let learned = tokio::select! {
            () = stop() => return Ok(()),
            failure = startup_timeout(&config, started_at) => return Err(failure),
            learned = cluster_id::learn(&config) => learned,
        };
        config.cluster_id = Some(learned);
    }
    let broker = Broker::open(Arc::new(config), disk, pages.metrics.clone()).await?;
    #[cfg(feature = "simulation")]
    crate::inspect::register(&broker);
    // Set before any request is served, so that the HTTP endpoints reflect every served request.
    pages.broker.set(broker.clone()).ok();
    let (controller_listeners, client_listeners): (Vec<_>, Vec<_>) =
        bound.into_iter().partition(BoundListener::is_controller);
    let (controllers, clients) = (ListenerTasks::default(), ListenerTasks::default());
    broker.secure_controller_listeners(&controllers.stop).await?;
    listener::accept(&broker, controller_listeners, &controllers.tasks, &controllers.stop);
    let sources = JournalSources {
        node_id: broker.node_id,
        quorum: broker.quorum.clone(),
        partitions: broker.partitions.clone(),
        transactions: broker.transactions.clone(),
    };
    let journals = Journals::new(&broker.config, broker.remote.clone(), sources);
    let failure = tokio::select! {
        () = stop() => None,
        failure = serve(&broker, client_listeners, &clients, &journals, started_at) => Some(failure),
    };
    tracing::info!("broker stopping");
    let linger_deadline = Instant::now() + linger;
    if failure.is_none() {
        journals.close().await;
    }
    broker.leave().await;
    if failure.is_none() {
        tokio::select! {
            () = tokio::time::sleep_until(linger_deadline) => {}
            () = stop() => {}
        }
    }
    clients.shut_down().await;
    broker.stop_quorum().await;
    controllers.shut_down().await;
    broker.close().await?;
    pages_stop.cancel();
    tracing::info!("broker stopped");
    failure.map_or(Ok(()), Err)
}

/// Serves clients until the broker fails, and returns the cause.
async fn serve(
    broker: &Arc<Broker>,
    bound: Vec<BoundListener>,
    clients: &ListenerTasks,
    journals: &Journals,
    started_at: Instant,
) -> anyhow::Error {
    let joined = tokio::select! {
        joined = broker.join(&clients.tasks, &clients.stop) => joined,
        failure = broker.failed() => Err(failure),
        failure = startup_timeout(&broker.config, started_at) => Err(failure),
    };
    if let Err(failure) = joined {
        return failure;
    }
    tracing::info!(node_id = broker.node_id.0, cluster_id = %broker.cluster_id, "broker started");
    listener::accept(broker, bound, &clients.tasks, &clients.stop);
    journals.start(&clients.stop);
    mirror::sync::start(broker.mirror_context(), &clients.stop);
    console::start(broker, &clients.stop);
    logging::announce();
    if !broker.config.create_topics.is_empty() {
        let broker = broker.clone();
        task::spawn(async move { initial_topics::create(&broker.config).await });
    }
    broker.failed().await
}

/// Returns an error once startup has taken longer than `server.max.startup.time.ms`.
async fn startup_timeout(config: &Config, started_at: Instant) -> anyhow::Error {
    let limit_ms = config.properties.long(&SERVER_MAX_STARTUP_TIME_MS);
    if limit_ms == i64::MAX {
        std::future::pending::<()>().await;
    }
    let limit = clamp::millis(limit_ms);
    tokio::time::sleep(limit.saturating_sub(started_at.elapsed())).await;
    anyhow!("startup took longer than server.max.startup.time.ms={limit_ms}")
}

/// The tasks that serve one kind of listener, and the token that stops them.
#[derive(Default)]
struct ListenerTasks {
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl ListenerTasks {
    /// Completes in-flight requests and closes every connection.
    async fn shut_down(&self) {
        self.stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(DRAIN_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!(connections = self.tasks.len(), "shutdown timed out; closing busy connections");
        }
    }
}
