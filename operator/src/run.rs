//! The operator's main loop: acquires the Lease, starts the watches and workers, and shuts down cleanly.
//!
//! On shutdown, the workers first finish their current reconcile, for at most [`STOP_TIMEOUT`]. Then the Lease is released, so
//! that the next operator can take over immediately.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::future::BoxFuture;
use kube::runtime::events::Reporter;
use kube::{Client, Config};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument as _;

use crate::cache::{Queues, Watches, unreadable};
use crate::cli::RunOptions;
use crate::cluster::apply::server_side::ApplyTracker;
use crate::error::ReconcileError;
use crate::http::{self, Readiness};
use crate::kafka::Sessions;
use crate::lease::Candidate;
use crate::metrics::Metrics;
use crate::names::{ClusterKey, MANAGER};
use crate::operator::Operator;
use crate::queue::{Queue, Requeue};
use crate::report::OperatorEvents;
use crate::shutdown;
use crate::{cluster, mirror, names, pods, topic, user};

/// Number of workers for each of the queues.
const WORKERS: usize = 8;
/// How long a shutdown waits for the workers. Must be shorter than the Lease duration, so that running work ends before another
/// operator can take over.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// Read timeout for API server responses. It is the only way to detect a dead connection in the pool.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Read timeout for watches. It must be longer than the lifetime of an idle watch: the API server ends such a watch after 290
/// seconds, and the client's watcher ends it after 295 seconds.
const WATCH_TIMEOUT: Duration = Duration::from_secs(300);

type Reconcile = for<'a> fn(&'a Operator, &'a ClusterKey) -> BoxFuture<'a, Result<Requeue, ReconcileError>>;

/// State shared by all tasks of the process.
#[derive(Clone)]
struct Process {
    options: RunOptions,
    client: Client,
    watch_client: Client,
    metrics: Metrics,
    readiness: Readiness,
    stop: CancellationToken,
    tasks: TaskTracker,
}

/// Runs until SIGTERM or SIGINT.
pub(crate) async fn run(options: RunOptions) -> anyhow::Result<()> {
    let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
    stop_on_signals(&stop)?;
    names::set_domain(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default());
    let (metrics, readiness) = (Metrics::default(), Readiness::default());
    let socket =
        listen(options.http_listen).await.with_context(|| format!("bind {}", options.http_listen))?;
    tracing::info!(address = %socket.local_addr()?, "serving metrics and health");
    tasks.spawn(http::serve(socket, metrics.clone(), readiness.clone(), stop.clone()));
    let config = Config::infer().await.context("cannot find the API server")?;
    let client = connect(&config, RESPONSE_TIMEOUT)?;
    let watch_client = connect(&config, WATCH_TIMEOUT)?;
    let candidate = Candidate::new(
        client.clone(),
        &options.namespace,
        &options.lease,
        &options.identity,
        options.lease_duration,
    );
    let acquired = stop.run_until_cancelled(candidate.acquire(|reached| readiness.set(reached))).await;
    let Some(lease) = acquired else { return Ok(()) };
    let process = Process { options, client, watch_client, metrics, readiness, stop, tasks };
    let outcome = tokio::select! {
        outcome = process.lead() => outcome,
        () = candidate.hold(lease) => start_again(),
    };
    let (client, options) = (process.client.clone(), process.options.clone());
    process.end().await;
    shutdown::release_finalizers(&client, &options).await;
    candidate.release().await;
    outcome
}

/// Ends all work at once, and competes for the Lease again. An exit would add the kubelet's back-off to an outage of the API server.
fn start_again() -> ! {
    let mut arguments = std::env::args_os();
    let error =
        Command::new("/proc/self/exe").arg0(arguments.next().unwrap_or_default()).args(arguments).exec();
    tracing::error!(%error, "cannot start again");
    std::process::exit(1)
}

/// Binds to `address`. On a machine without IPv6, `::` falls back to `0.0.0.0`.
async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    match TcpListener::bind(address).await {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse && address.ip().is_unspecified() => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        bound => bound,
    }
}

/// Creates an API client that closes a connection after it receives nothing for `read_timeout`.
fn connect(config: &Config, read_timeout: Duration) -> anyhow::Result<Client> {
    let mut config = config.clone();
    config.read_timeout = Some(read_timeout);
    // Time that a connection spent idle in the pool does not count towards the timeout.
    config.reset_reader_on_write = true;
    // The client's own retries would repeat a stale request for minutes. A failed reconcile is retried with fresh state instead.
    config.default_retry = false;
    Client::try_from(config).context("cannot create the Kubernetes client")
}

impl Process {
    async fn lead(&self) -> anyhow::Result<()> {
        tracing::info!(identity = self.options.identity, "acquired the Lease; this operator is now leading");
        self.readiness.set(false);
        self.metrics.set_leader(true);
        let started = self.stop.run_until_cancelled(self.operator()).await;
        // A shutdown also ends the watches. Ignore a startup error in that case.
        let Some(operator) = started.filter(|_| !self.stop.is_cancelled()).transpose()? else {
            return Ok(());
        };
        let operator = Arc::new(operator);
        self.metrics.export_resources(&operator);
        self.tasks.spawn(work_on_unreadable(operator.clone(), self.stop.clone()));
        self.start_workers(
            &operator,
            "cluster",
            |it| &it.clusters,
            |it, key| Box::pin(cluster::reconcile(it, key)),
        );
        self.start_workers(
            &operator,
            "topic",
            |it| &it.topics,
            |it, key| Box::pin(topic::reconcile(it, key)),
        );
        self.start_workers(
            &operator,
            "mirror",
            |it| &it.mirrors,
            |it, key| Box::pin(mirror::reconcile(it, key)),
        );
        self.start_workers(&operator, "user", |it| &it.users, |it, key| Box::pin(user::reconcile(it, key)));
        self.start_workers(&operator, "pods", |it| &it.pods, |it, key| Box::pin(pods::reconcile(it, key)));
        self.readiness.set(true);
        self.stop.cancelled().await;
        Ok(())
    }

    /// Starts the watches, waits until the caches are filled, and returns the shared operator state.
    async fn operator(&self) -> anyhow::Result<Operator> {
        let queues = Arc::new(Queues::default());
        let reporter =
            Reporter { controller: MANAGER.to_owned(), instance: Some(self.options.identity.clone()) };
        let watches = Watches {
            events: OperatorEvents {
                client: self.client.clone(),
                reporter: reporter.clone(),
                namespace: self.options.namespace.clone(),
            },
            client: self.watch_client.clone(),
            namespaces: self.options.scope.namespaces(),
            queues: queues.clone(),
            stop: self.stop.clone(),
            tasks: &self.tasks,
        };
        Ok(Operator {
            fence_watches: Default::default(),
            caches: watches.start().await,
            queues,
            reporter,
            sessions: Sessions::new(self.options.broker_address_override.clone()),
            mirror_sessions: Sessions::new(self.options.broker_address_override.clone()),
            apply_tracker: ApplyTracker::default(),
            groups: Default::default(),
            client: self.client.clone(),
            options: self.options.clone(),
            metrics: self.metrics.clone(),
        })
    }

    /// Starts the workers of one queue.
    fn start_workers(
        &self,
        operator: &Arc<Operator>,
        kind: &'static str,
        queue: fn(&Queues) -> &Queue,
        reconcile: Reconcile,
    ) {
        for _ in 0..WORKERS {
            let (operator, stop) = (operator.clone(), self.stop.clone());
            self.tasks.spawn(async move {
                let queue = queue(&operator.queues);
                while let Some(key) = stop.run_until_cancelled(queue.next()).await {
                    let (started_at, span) =
                        (Instant::now(), tracing::info_span!("reconcile", kind, cluster = %key));
                    let result = reconcile(&operator, &key).instrument(span).await;
                    operator.metrics.record_reconcile(kind, started_at.elapsed());
                    let retry = |error: ReconcileError| failed(&operator, kind, &key, error.reason(), &error);
                    queue.done(&key, result.unwrap_or_else(retry));
                }
            });
        }
    }

    async fn end(&self) {
        self.stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(STOP_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!("timed out waiting for workers to stop");
        }
    }
}

async fn work_on_unreadable(operator: Arc<Operator>, stop: CancellationToken) {
    let queue = &operator.queues.unreadable;
    while let Some(key) = stop.run_until_cancelled(queue.next()).await {
        let result = unreadable::report(&operator, &key).await;
        let requeue =
            result.unwrap_or_else(|error| failed(&operator, "unreadable", &key, "ReportFailed", &error));
        queue.done(&key, requeue);
    }
}

fn failed(
    operator: &Operator,
    kind: &'static str,
    key: &ClusterKey,
    reason: &'static str,
    error: &dyn std::error::Error,
) -> Requeue {
    tracing::warn!(kind, cluster = %key, reason, %error, "reconcile failed; will retry");
    operator.metrics.record_failure(kind, reason);
    Requeue::Backoff
}

fn stop_on_signals(stop: &CancellationToken) -> anyhow::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let stop = stop.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        tracing::info!("stopping");
        stop.cancel();
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn request_to_an_unresponsive_api_server_times_out() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", silent.local_addr().unwrap());
        let config = Config::new(address.parse().unwrap());
        let client = connect(&config, Duration::from_millis(20)).unwrap();
        let response = tokio::time::timeout(STOP_TIMEOUT, client.apiserver_version()).await;
        assert!(response.expect("the client applies its own timeout").is_err());
    }
}
