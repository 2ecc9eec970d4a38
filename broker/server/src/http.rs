//! HTTP endpoints for metrics and health checks: `/metrics`, `/metrics/kafka-exporter`, `/metrics/certificates`, `/livez`,
//! `/readyz`, `/health`, `/backup`, `/node`, `/fenced`.
//!
//! `/livez` succeeds if the event loop runs and no essential task has panicked. It never depends on the quorum: a failed liveness
//! probe restarts this broker, and that would not repair the other nodes. `/readyz` succeeds if the logs are recovered and this
//! broker is registered and unfenced. A controller-only process is ready when it has found a quorum leader.
//!
//! Connections have the same timeouts as console connections.

pub(crate) mod console;
pub(crate) mod prometheus;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::extract::{RawQuery, State};
use axum::http::header::{CONTENT_TYPE, USER_AGENT};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use milena_core::lifecycle;
use milena_core::metadata::MetadataImage;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::prometheus::{Dialect, EndOffsetCache};
use crate::api::handlers::describe_health;
use crate::broker::Broker;
use crate::metrics::Metrics;
use crate::runtime::task;

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The default port of the HTTP endpoints.
const PORT: u16 = 9644;
/// Maximum number of open connections. At this limit, a new connection closes the oldest one. If new connections had to wait
/// instead, idle peers could make a liveness probe fail.
const CONNECTIONS_MAX: usize = 32;
/// Pause after a failed accept, for example when the process has no free file descriptor.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a kubelet's readiness probe waits for a starting or fenced broker. A kubelet probes at most once per second, so it would
/// otherwise notice the end of the start up to a second late. The wait is shorter than the shortest timeout of a probe.
const PROBE_WAIT_MAX: Duration = Duration::from_millis(900);
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long `/fenced` waits for a change.
const FENCED_WAIT_MAX: Duration = Duration::from_secs(15);

/// The listen address of the metrics and health endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HttpListen {
    /// Port 9644 on this host, or an ephemeral port if that port is in use. A bind failure never stops the startup.
    OnHost(String),
    /// Exactly this `host:port`. As in Java, the host `0.0.0.0` means all addresses, including IPv6.
    At(String),
}

/// The data behind the HTTP endpoints. `broker` is set once the broker's quorum is running.
#[derive(Clone)]
pub(crate) struct HttpState {
    pub(crate) metrics: Metrics,
    pub(crate) ends: Arc<EndOffsetCache>,
    pub(crate) broker: Arc<std::sync::OnceLock<Arc<Broker>>>,
    /// The reason why there is no broker yet.
    pub(crate) absence: &'static str,
}

const WILDCARD_HOST: &str = "0.0.0.0";

/// Listens on `host:port`. The wildcard host includes IPv6, because Kubernetes probes a pod on its IP address, which can be IPv4
/// or IPv6.
async fn listen(address: &str) -> io::Result<TcpListener> {
    let port = address.strip_prefix(WILDCARD_HOST).and_then(|rest| rest.strip_prefix(':')?.parse().ok());
    if let Some(port) = port {
        match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
            // The machine has no IPv6, so fall back to IPv4 below.
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {}
            bound => return bound,
        }
    }
    TcpListener::bind(address).await
}

/// Binds the HTTP socket and logs its address. Returns `None` if no address was configured and no port can be bound.
pub(crate) async fn bind(http_listen: &HttpListen) -> anyhow::Result<Option<TcpListener>> {
    let address = match http_listen {
        HttpListen::At(address) => address.clone(),
        HttpListen::OnHost(host) => milena_client::address(host, PORT),
    };
    let (socket, bind_error) = match (listen(&address).await, http_listen) {
        (Ok(socket), _) => (socket, None),
        (Err(error), HttpListen::At(_)) => {
            return Err(error).with_context(|| format!("bind {address} for metrics and health"));
        }
        (Err(error), HttpListen::OnHost(host)) => match listen(&milena_client::address(host, 0)).await {
            Ok(socket) => (socket, Some(error)),
            Err(_) => {
                tracing::warn!(%error, "cannot bind port {PORT}; metrics and health endpoints are disabled");
                return Ok(None);
            }
        },
    };
    let address = socket.local_addr()?;
    match bind_error {
        None => tracing::info!(%address, "serving metrics and health"),
        Some(error) => {
            tracing::warn!(%error, %address, "port {PORT} is in use; serving metrics and health on another port")
        }
    }
    Ok(Some(socket))
}

/// Serves the HTTP endpoints on `socket` until `stop` is cancelled.
pub(crate) async fn serve(socket: TcpListener, state: HttpState, stop: CancellationToken) {
    let router = Router::new()
        .route("/livez", get(live))
        .route("/readyz", get(ready))
        .route("/health", get(health))
        .route("/node", get(node))
        .route("/fenced", get(fenced))
        .route("/backup", get(backup))
        .route("/metrics", get(async |state| metrics(state, Dialect::Milena).await))
        .route("/metrics/kafka-exporter", get(async |state| metrics(state, Dialect::KafkaExporter).await))
        .route("/metrics/certificates", get(async |state| metrics(state, Dialect::Certificates).await))
        .with_state(state);
    let mut connections: VecDeque<JoinHandle<()>> = VecDeque::new();
    while let Some(accepted) = stop.run_until_cancelled(socket.accept()).await {
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "accept failed on the metrics port");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        connections.retain(|connection| !connection.is_finished());
        if connections.len() >= CONNECTIONS_MAX
            && let Some(oldest) = connections.pop_front()
        {
            oldest.abort();
        }
        connections.push_back(task::spawn(milena_console::serve_connection(stream, peer, router.clone())));
    }
    connections.iter().for_each(JoinHandle::abort);
}

async fn live() -> Response {
    let panicked = task::panicked();
    if panicked.is_empty() {
        return "ok\n".into_response();
    }
    (StatusCode::SERVICE_UNAVAILABLE, panicked.join("\n") + "\n").into_response()
}

async fn ready(State(state): State<HttpState>, headers: HeaderMap) -> Response {
    let is_kubelet =
        headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"kube-probe/"));
    let is_starting =
        |broker: &Arc<Broker>| broker.state() <= lifecycle::State::Running && broker.readiness().is_err();
    let deadline = Instant::now() + PROBE_WAIT_MAX;
    while is_kubelet && state.broker.get().is_none_or(is_starting) && Instant::now() < deadline {
        tokio::time::sleep(PROBE_POLL_INTERVAL).await;
    }
    if let Some(reason) = state.broker.get().and_then(|broker| broker.quorum.blocked_reason()) {
        return (StatusCode::SERVICE_UNAVAILABLE, reason + "\n").into_response();
    }
    match state.broker.get().map_or(Err(state.absence), |broker| broker.readiness()) {
        Ok(()) => "ok\n".into_response(),
        Err(summary) => {
            let reason = state.broker.get().and_then(|it| it.quorum.missing_leader()).map(|it| it + "\n");
            (StatusCode::SERVICE_UNAVAILABLE, format!("{summary}\n{}", reason.unwrap_or_default()))
                .into_response()
        }
    }
}

async fn health(State(state): State<HttpState>) -> Response {
    let Some(broker) = state.broker.get() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "recovering\n").into_response();
    };
    if !broker.config.roles.is_broker {
        return (StatusCode::NOT_FOUND, "only brokers serve this page\n").into_response();
    }
    let Some(problems) = describe_health::problems(broker).await else {
        return (StatusCode::SERVICE_UNAVAILABLE, "stopping\n").into_response();
    };
    let problems = problems.iter().map(|it| {
        json!({"reason": &*it.reason, "stopsClients": it.stops_clients, "nodes": it.nodes, "what": &*it.what, "advice": &*it.advice})
    });
    Json(json!({"problems": Vec::from_iter(problems)})).into_response()
}

/// The operator reads this page, because a node that cannot join its quorum serves no Kafka requests.
async fn node(State(state): State<HttpState>) -> Response {
    let Some(broker) = state.broker.get() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "recovering\n").into_response();
    };
    let image = broker.quorum.committed();
    let features = BTreeMap::from_iter(image.features().iter().map(|(name, level)| (&**name, level)));
    let version = env!("CARGO_PKG_VERSION");
    let disks = Vec::from_iter(broker.partitions.dirs().iter().map(|dir| dir.usage.lock().clone()));
    Json(json!({"clusterId": &*broker.cluster_id, "version": version, "features": features, "disks": disks}))
        .into_response()
}

/// Returns the ids of the fenced brokers, separated by commas. If the query has the same text, waits for a change.
async fn fenced(State(state): State<HttpState>, RawQuery(known): RawQuery) -> Response {
    let Some(broker) = state.broker.get().filter(|it| it.readiness().is_ok()) else {
        return (StatusCode::SERVICE_UNAVAILABLE, "not ready\n").into_response();
    };
    let list = |image: &MetadataImage| {
        Vec::from_iter(image.brokers().filter(|it| it.fenced).map(|it| it.id.to_string())).join(",")
    };
    let changed = broker.quorum.committed_where(|image| Some(list(image)) != known);
    tokio::time::timeout(FENCED_WAIT_MAX, changed).await.ok();
    list(&broker.quorum.committed()).into_response()
}

async fn backup(State(state): State<HttpState>) -> Response {
    let Some(broker) = state.broker.get() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "recovering\n").into_response();
    };
    match &broker.remote {
        Some(remote) => {
            Json(remote.backup_status(&broker.quorum, &broker.partitions, broker.config.roles.is_broker))
                .into_response()
        }
        None => (StatusCode::NOT_FOUND, "object.storage.url is not set\n").into_response(),
    }
}

async fn metrics(State(state): State<HttpState>, dialect: Dialect) -> Response {
    let broker = state.broker.get().cloned();
    match prometheus::render(state.metrics, &state.ends, broker, dialect).await {
        Ok(text) => ([(CONTENT_TYPE, OPENMETRICS)], text).into_response(),
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "cannot write metrics");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wildcard_address_includes_ipv6() {
        let socket = listen("0.0.0.0:0").await.expect("a port");
        let port = socket.local_addr().expect("bound").port();
        for host in ["127.0.0.1", "::1"] {
            // A machine without IPv6 has no ::1 to listen on.
            if std::net::TcpListener::bind((host, 0)).is_err() {
                continue;
            }
            let reached = tokio::net::TcpStream::connect((host, port)).await;
            assert!(reached.is_ok(), "{host}: {reached:?}");
        }
        let second_bind = listen(&format!("0.0.0.0:{port}")).await;
        assert_eq!(second_bind.expect_err("the port is in use").kind(), io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    async fn idle_connections_are_closed_and_do_not_block_probes() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        use tokio::net::TcpStream;

        let socket = listen("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let state = HttpState {
            absence: "recovering",
            metrics: Metrics::new(std::iter::empty()),
            ends: Arc::default(),
            broker: Arc::default(),
        };
        tokio::spawn(serve(socket, state, CancellationToken::new()));
        let mut idle = Vec::new();
        for _ in 0..100 {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        let checks = async {
            let mut probe = TcpStream::connect(address).await.unwrap();
            probe
                .write_all(b"GET /readyz HTTP/1.1\r\nHost: broker\r\nConnection: close\r\n\r\n")
                .await
                .unwrap();
            let mut response = String::new();
            probe.read_to_string(&mut response).await.unwrap();
            assert!(response.ends_with("recovering\n"), "{response}");
            assert_eq!(idle[0].read(&mut [0; 1]).await.unwrap(), 0);
        };
        let deadline = Duration::from_secs(20);
        tokio::time::timeout(deadline, checks).await.expect("the oldest connection is closed");
    }

    #[tokio::test]
    async fn only_a_kubelet_waits_for_the_start() {
        let state = HttpState {
            absence: "recovering",
            metrics: Metrics::new(std::iter::empty()),
            ends: Arc::default(),
            broker: Arc::default(),
        };
        for (agent, waits) in [("curl/8", false), ("kube-probe/1.35", true)] {
            let headers = HeaderMap::from_iter([(USER_AGENT, agent.parse().unwrap())]);
            let probe = || ready(State(state.clone()), headers.clone());
            assert_eq!(futures::FutureExt::now_or_never(probe()).is_none(), waits, "{agent}");
            assert_eq!(probe().await.status(), StatusCode::SERVICE_UNAVAILABLE);
        }
    }

    #[tokio::test]
    async fn livez_names_background_work_that_panicked() {
        let swept = task::spawn_essential("sweeper", async { panic!("too much dust") });
        assert!(swept.await.expect_err("it panicked").is_panic());
        let response = live().await;
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        let body = axum::body::to_bytes(response.into_body(), 10_000).await.expect("a short body");
        let text = String::from_utf8(body.to_vec()).expect("text");
        assert!(text.lines().any(|line| line == "sweeper panicked: too much dust"), "{text}");
    }
}
