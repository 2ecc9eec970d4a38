//! The side door for machines: `/metrics`, `/metrics/kafka-exporter`, `/metrics/certificates`, `/livez`, `/readyz`.
//!
//! `/livez` says that the process turns its event loop and that no task it needs has panicked. It never depends on the
//! quorum: restarting a broker does not mend its peers. `/readyz` says that the logs are recovered and this broker is
//! registered and unfenced; of a process that is only a controller, that it knows a leader of the quorum.
//!
//! Connections have the same time-outs as those of the console.

pub(crate) mod console;
pub(crate) mod prometheus;

use std::collections::VecDeque;
use std::io;
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::prometheus::{Dialect, Ends};
use crate::broker::Broker;
use crate::metrics::Metrics;
use crate::runtime::task;

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The port of the pages where nobody asked for another one.
const PORT: u16 = 9644;
/// Open connections. A further one closes the oldest: if it had to wait, idle peers could make a liveness probe fail.
const CONNECTIONS_MAX: usize = 32;
/// Pause after a failed accept, for example when the process has no free file descriptor.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Where the pages are served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HttpListen {
    /// On port 9644 of every address, or on a port of the system's choice where that one is taken. Never a reason not to
    /// start.
    Anywhere,
    /// On this `host:port` and nowhere else. The host `0.0.0.0` stands for every address, of IPv6 too, as it does in Java.
    At(String),
}

/// What the pages show; the broker appears once its quorum runs.
#[derive(Clone)]
pub(crate) struct Pages {
    pub(crate) metrics: Metrics,
    pub(crate) ends: Arc<Ends>,
    pub(crate) broker: Arc<std::sync::OnceLock<Arc<Broker>>>,
}

const EVERYWHERE: &str = "0.0.0.0";

/// Listens at `host:port`. Kubernetes probes a pod at the address that it has, of whichever family.
async fn listen(address: &str) -> io::Result<TcpListener> {
    let port = address.strip_prefix(EVERYWHERE).and_then(|rest| rest.strip_prefix(':')?.parse().ok());
    if let Some(port) = port {
        match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
            // The machine has no IPv6.
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {}
            bound => return bound,
        }
    }
    TcpListener::bind(address).await
}

/// Binds the socket of the pages and says where it is; `None` where there is none to be had and nobody asked for one.
pub(crate) async fn bind(wanted: &HttpListen) -> anyhow::Result<Option<TcpListener>> {
    let address = match wanted {
        HttpListen::At(address) => address.clone(),
        HttpListen::Anywhere => format!("{EVERYWHERE}:{PORT}"),
    };
    let (socket, refused) = match (listen(&address).await, wanted) {
        (Ok(socket), _) => (socket, None),
        (Err(error), HttpListen::At(_)) => {
            return Err(error).with_context(|| format!("bind {address} for metrics and health"));
        }
        (Err(error), HttpListen::Anywhere) => match listen(&format!("{EVERYWHERE}:0")).await {
            Ok(socket) => (socket, Some(error)),
            Err(_) => {
                tracing::warn!(%error, "serving no metrics and no health, port {PORT} cannot be had");
                return Ok(None);
            }
        },
    };
    let address = socket.local_addr()?;
    match refused {
        None => tracing::info!(%address, "serving metrics and health"),
        Some(error) => {
            tracing::warn!(%error, %address, "port {PORT} is taken, serving metrics and health elsewhere")
        }
    }
    Ok(Some(socket))
}

/// Serves the pages on `socket` until `stop`.
pub(crate) async fn serve(socket: TcpListener, pages: Pages, stop: CancellationToken) {
    let router = Router::new()
        .route("/livez", get(live))
        .route("/readyz", get(ready))
        .route("/metrics", get(async |pages| metrics(pages, Dialect::Milena).await))
        .route("/metrics/kafka-exporter", get(async |pages| metrics(pages, Dialect::KafkaExporter).await))
        .route("/metrics/certificates", get(async |pages| metrics(pages, Dialect::Certificates).await))
        .with_state(pages);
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

async fn ready(State(pages): State<Pages>) -> Response {
    match pages.broker.get().map_or(Err("recovering"), |broker| broker.readiness()) {
        Ok(()) => "ok\n".into_response(),
        Err(instead) => (StatusCode::SERVICE_UNAVAILABLE, format!("{instead}\n")).into_response(),
    }
}

async fn metrics(State(pages): State<Pages>, dialect: Dialect) -> Response {
    let broker = pages.broker.get().cloned();
    match prometheus::render(pages.metrics, &pages.ends, broker, dialect).await {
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
    async fn every_address_includes_those_of_ipv6() {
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
        let taken = listen(&format!("0.0.0.0:{port}")).await;
        assert_eq!(taken.expect_err("it is taken").kind(), io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    async fn idle_connections_are_closed_and_do_not_block_probes() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        use tokio::net::TcpStream;

        let socket = listen("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let pages =
            Pages { metrics: Metrics::new(std::iter::empty()), ends: Arc::default(), broker: Arc::default() };
        tokio::spawn(serve(socket, pages, CancellationToken::new()));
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
    async fn livez_names_background_work_that_panicked() {
        let swept = task::keep("sweeper", async { panic!("too much dust") });
        assert!(swept.await.expect_err("it panicked").is_panic());
        let response = live().await;
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        let body = axum::body::to_bytes(response.into_body(), 10_000).await.expect("a short body");
        let text = String::from_utf8(body.to_vec()).expect("text");
        assert!(text.lines().any(|line| line == "sweeper panicked: too much dust"), "{text}");
    }
}
