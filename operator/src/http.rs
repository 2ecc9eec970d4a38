//! The operator's HTTP endpoints: `/metrics`, `/livez` and `/readyz`.
//!
//! The leader is ready once its caches are filled. A standby is ready if it can reach the API server. If readiness required the
//! Lease, a Deployment update would never finish, because the old pod holds the Lease until the new pod is ready.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::metrics::Metrics;

/// The readiness flag that `/readyz` reports.
#[derive(Debug, Clone, Default)]
pub(crate) struct Readiness(Arc<AtomicBool>);

impl Readiness {
    pub(crate) fn set(&self, ready: bool) {
        self.0.store(ready, Ordering::Relaxed);
    }

    fn response(&self) -> (StatusCode, &'static str) {
        if self.0.load(Ordering::Relaxed) {
            (StatusCode::OK, "ready\n")
        } else {
            (StatusCode::SERVICE_UNAVAILABLE, "not ready\n")
        }
    }
}

/// Serves the endpoints until `stop` is cancelled.
pub(crate) async fn serve(
    socket: TcpListener,
    metrics: Metrics,
    readiness: Readiness,
    stop: CancellationToken,
) {
    let pages = Router::new()
        .route("/livez", get(|| async { "alive\n" }))
        .route("/readyz", get(move || async move { readiness.response() }))
        .route(
            "/metrics",
            get(move || async move { metrics.text().map_err(|_| StatusCode::INTERNAL_SERVER_ERROR) }),
        );
    let served =
        axum::serve(socket, pages).with_graceful_shutdown(async move { stop.cancelled().await }).await;
    if let Err(error) = served {
        tracing::error!(%error, "HTTP server failed");
    }
}
