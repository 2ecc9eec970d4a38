//! A proxy between an operator and the API server. It forwards reads, and hands each write to the test.

use std::path::PathBuf;

use anyhow::{Context, Result};
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::{Method, StatusCode};
use kube::Client;
use milena_tests::Process;
use serde_json::json;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::api::TIMEOUT;
use crate::fixture::Fixture;

const BODY_BYTES_MAX: usize = 4 << 20;

pub(crate) struct Proxy {
    pub(crate) writes: mpsc::Receiver<Write>,
    client: Client,
    dir: TempDir,
}

/// A write that the operator is waiting for.
pub(crate) struct Write {
    pub(crate) request: http::Request<Bytes>,
    pub(crate) response: oneshot::Sender<Response>,
}

impl Proxy {
    /// Starts a proxy on loopback that forwards requests with `client`.
    pub(crate) async fn start(client: Client) -> Result<Self> {
        let socket = TcpListener::bind("127.0.0.1:0").await?;
        let (sender, writes) = mpsc::channel(1);
        let proxy = Self { writes, client: client.clone(), dir: TempDir::new()? };
        let config = json!({
            "current-context": "proxy",
            "contexts": [{"name": "proxy", "context": {"cluster": "proxy"}}],
            "clusters": [{"name": "proxy", "cluster": {"server": format!("http://{}", socket.local_addr()?)}}],
        });
        std::fs::write(proxy.kubeconfig(), config.to_string())?;
        let handler = move |request| async move {
            handle(&client, &sender, request).await.unwrap_or_else(|_| rejection())
        };
        tokio::spawn(axum::serve(socket, axum::Router::new().fallback(handler)).into_future());
        Ok(proxy)
    }

    /// Starts a proxy, and an operator that uses it.
    pub(crate) async fn with_operator(fixture: &Fixture) -> Result<(Self, Process)> {
        let proxy = Self::start(fixture.operator_client().await?).await?;
        let mut command = fixture.operator_command("operator-0", None)?;
        command.env("KUBECONFIG", proxy.kubeconfig());
        Ok((proxy, Process::start(command)?))
    }

    pub(crate) fn kubeconfig(&self) -> PathBuf {
        self.dir.path().join("kubeconfig")
    }

    pub(crate) async fn forward(&self, request: http::Request<Bytes>) -> Result<Response> {
        forward(&self.client, request).await
    }

    /// Forwards a write, and returns the response to the operator.
    pub(crate) async fn complete(&self, Write { request, response }: Write) -> Result<()> {
        drop(response.send(self.forward(request).await?));
        Ok(())
    }

    /// Completes all writes before the first one whose path contains `part`, and returns that one.
    pub(crate) async fn await_write(&mut self, part: &str) -> Result<Write> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let write = timeout_at(deadline, self.writes.recv()).await.ok().flatten();
            let write = write.with_context(|| format!("no write to {part} within {TIMEOUT:?}"))?;
            if write.request.uri().path().contains(part) {
                return Ok(write);
            }
            self.complete(write).await?;
        }
    }
}

async fn handle(client: &Client, writes: &mpsc::Sender<Write>, request: Request) -> Result<Response> {
    let (parts, body) = request.into_parts();
    let request = http::Request::from_parts(parts, to_bytes(body, BODY_BYTES_MAX).await?);
    if request.method() == Method::GET || request.uri().path().contains("/leases") {
        return forward(client, request).await;
    }
    let (response, receiver) = oneshot::channel();
    anyhow::ensure!(writes.send(Write { request, response }).await.is_ok(), "the test has ended");
    Ok(receiver.await?)
}

async fn forward(client: &Client, request: http::Request<Bytes>) -> Result<Response> {
    Ok(client.send(request.map(Into::into)).await?.map(Body::new))
}

/// Returns the response of an admission controller that denies a request.
pub(crate) fn rejection() -> Response {
    let status = json!({"kind": "Status", "status": "Failure", "reason": "Forbidden", "code": 403, "message": "denied by the test"});
    (StatusCode::FORBIDDEN, axum::Json(status)).into_response()
}
