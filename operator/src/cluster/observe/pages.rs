//! Reads a page from the metrics port of several pods.

use std::collections::BTreeMap;
use std::string::FromUtf8Error;
use std::sync::Arc;
use std::time::Duration;

use axum::http::uri::InvalidUri;
use axum::http::{StatusCode, Uri};
use futures::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use milena_protocol::Bytes;
use serde::de::DeserializeOwned;

use super::Node;
use crate::names::HTTP_PORT;

/// Limits on the number of concurrent requests, the request time and the response size.
const CONCURRENT_REQUESTS_MAX: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Returns the page at `path` by pod name, or `None` for a pod that did not serve it.
pub(crate) async fn fetch(pods: Vec<&Pod>, path: &'static str) -> BTreeMap<String, Option<String>> {
    let mut requests = Vec::new();
    for pod in pods {
        requests.push(async move { (pod.name_any(), fetch_from(pod, path).await) });
    }
    stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS_MAX).collect().await
}

/// Returns the decoded page at `path` of each node that served it.
pub(super) async fn fetch_json<T: DeserializeOwned>(
    pods: Vec<(&Node, &Arc<Pod>)>,
    path: &'static str,
) -> BTreeMap<Node, T> {
    let mut pages = fetch(pods.iter().map(|(_, pod)| pod.as_ref()).collect(), path).await;
    let mut decode = |pod: &Pod| serde_json::from_str(&pages.remove(&pod.name_any())??).ok();
    pods.into_iter().filter_map(|(node, pod)| Some((*node, decode(pod)?))).collect()
}

async fn fetch_from(pod: &Pod, path: &str) -> Option<String> {
    let address = pod.status.as_ref()?.pod_ip.as_deref()?;
    let page = tokio::time::timeout(TIMEOUT, fetch_page(address, path)).await.ok()?;
    page.inspect_err(|error| tracing::debug!(name = pod.name_any(), path, %error, "cannot read page")).ok()
}

/// Why a page of a pod could not be read.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("{address}: {error}")]
    Address { address: String, error: InvalidUri },
    #[error(transparent)]
    Request(#[from] hyper_util::client::legacy::Error),
    #[error("{0}")]
    Status(StatusCode),
    #[error("{0}")]
    Body(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Encoding(#[from] FromUtf8Error),
}

async fn fetch_page(address: &str, path: &str) -> Result<String, FetchError> {
    let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
    let address = format!("http://{host}:{HTTP_PORT}{path}");
    let uri = address.parse::<Uri>().map_err(|error| FetchError::Address { address, error })?;
    let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
    let response = client.get(uri).await?;
    if !response.status().is_success() {
        return Err(FetchError::Status(response.status()));
    }
    let body =
        Limited::new(response.into_body(), PAGE_BYTES_MAX).collect().await.map_err(FetchError::Body)?;
    Ok(String::from_utf8(body.to_bytes().to_vec())?)
}
