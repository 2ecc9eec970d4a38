//! Reads a page from the metrics port of several pods.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use milena_client::security::http::Place;
use serde::de::DeserializeOwned;

use crate::cluster::objects::Node;
use crate::names::HTTP_PORT;

/// Limits on the number of concurrent requests and the request time.
const CONCURRENT_REQUESTS_MAX: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the page at `path` by pod name, or `None` for a pod that did not serve it.
pub(crate) async fn fetch(pods: Vec<&Pod>, path: &'static str) -> BTreeMap<String, Option<String>> {
    let mut requests = Vec::new();
    for pod in pods {
        requests.push(async move { (pod.name_any(), fetch_from(pod, path, TIMEOUT).await) });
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

pub(crate) async fn fetch_from(pod: &Pod, path: &str, timeout: Duration) -> Option<String> {
    let address = pod.status.as_ref()?.pod_ip.as_deref()?;
    let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
    let place = Place::new(&format!("http://{host}:{HTTP_PORT}{path}"), &|_| None).ok()?;
    let page = tokio::time::timeout(timeout, place.read()).await.ok()?;
    let page =
        page.inspect_err(|error| tracing::debug!(name = pod.name_any(), path, %error, "cannot read page"));
    String::from_utf8(page.ok()?.into()).ok()
}
