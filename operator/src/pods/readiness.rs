//! Removes the pod of a fenced broker from its Services at once, by setting its condition Ready to false.
//!
//! On a dead node, Kubernetes does that only after 50 seconds. Until then, new connections to the pod hang, and the other brokers
//! cannot make Java producers leave it. The operator waits at `/fenced` of some brokers for a change.
//!
//! A pod is marked only at the moment of its fencing. It is ready again when its broker is unfenced, or its kubelet says so.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use milena_sync::Mutex;
use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use crate::cache::Cache;
use crate::cluster::objects::pod::{FENCED_REASON, condition, is_ready};
use crate::cluster::observe::{node_of_pod, pages};
use crate::names::{ClusterKey, Role};
use crate::operator::Operator;

/// The number of brokers that are asked. One failure may silence several.
const WATCHED_MAX: usize = 3;
/// Longer than a broker waits for a change.
const TIMEOUT: Duration = Duration::from_secs(18);
const CONFLICT_PAUSE: Duration = Duration::from_millis(20);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The tasks that wait for fenced brokers, by cluster and by the UID of the pod that they ask.
#[derive(Default)]
pub(crate) struct FenceWatches(Mutex<HashMap<ClusterKey, Tasks>>);

type Tasks = HashMap<Option<String>, AbortOnDropHandle<()>>;

impl FenceWatches {
    /// Watches the first ready brokers among `pods`.
    pub(super) fn update(&self, operator: &Operator, key: &ClusterKey, pods: &[Arc<Pod>]) {
        let is_broker = |pod: &&Arc<Pod>| node_of_pod(key, pod).is_some_and(|(role, _)| role == Role::Broker);
        let brokers = Vec::from_iter(pods.iter().filter(is_broker));
        let mut all = self.0.lock();
        let mut running = all.remove(key).unwrap_or_default();
        let task = |pod: &&Arc<Pod>| {
            let start = || {
                let (api, cache) =
                    (Api::namespaced(operator.client.clone(), &key.namespace), operator.caches.pods.clone());
                let watch = Watch { api, cache, key: key.clone(), source: Arc::clone(pod) };
                AbortOnDropHandle::new(tokio::spawn(watch.run()))
            };
            (pod.uid(), running.remove(&pod.uid()).unwrap_or_else(start))
        };
        if brokers.len() > 1 {
            all.insert(
                key.clone(),
                brokers.iter().filter(|pod| is_ready(pod)).take(WATCHED_MAX).map(task).collect(),
            );
        }
    }
}

struct Watch {
    api: Api<Pod>,
    cache: Cache<Pod>,
    key: ClusterKey,
    source: Arc<Pod>,
}

impl Watch {
    async fn run(self) {
        let mut known: Option<String> = None;
        loop {
            let path = known.as_ref().map_or("/fenced".to_owned(), |ids| format!("/fenced?{ids}"));
            let Some(page) = pages::fetch_from(&self.source, &path, TIMEOUT).await else {
                // After a gap, a fenced broker may already have a new pod.
                known = None;
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            };
            let ids = |text: &str| BTreeSet::from_iter(text.split(',').filter_map(|id| id.parse().ok()));
            match self.apply(&ids(known.as_ref().unwrap_or(&page)), &ids(&page)).await {
                Ok(()) => known = Some(page),
                // The watch of another source was first. A second write could delay the EndpointSlices by a second.
                Err(kube::Error::Api(status)) if status.is_conflict() => {
                    tokio::time::sleep(CONFLICT_PAUSE).await
                }
                Err(error) => {
                    tracing::warn!(cluster = %self.key, %error, "cannot set the readiness of a pod; will retry");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    async fn apply(&self, before: &BTreeSet<i32>, fenced: &BTreeSet<i32>) -> Result<(), kube::Error> {
        let find = |id: &i32| {
            self.cache
                .get(&self.key.namespace, &self.key.broker(id))
                .filter(|it| it.metadata.deletion_timestamp.is_none())
        };
        for pod in fenced.difference(before).filter_map(find).filter(|pod| is_ready(pod)) {
            self.set_ready(&pod, false).await?;
        }
        let is_marked = |pod: &Arc<Pod>| {
            condition(pod, "Ready").is_some_and(|it| it.reason.as_deref() == Some(FENCED_REASON))
                && condition(pod, "ContainersReady").is_none_or(|it| it.status == "True")
        };
        for pod in before.difference(fenced).filter_map(find).filter(is_marked) {
            self.set_ready(&pod, true).await?;
        }
        Ok(())
    }

    async fn set_ready(&self, pod: &Pod, is_ready: bool) -> Result<(), kube::Error> {
        let (status, reason) = if is_ready { ("True", None) } else { ("False", Some(FENCED_REASON)) };
        let ready = json!({"type": "Ready", "status": status, "reason": reason, "lastTransitionTime": Time(Timestamp::now())});
        let patch = json!({"metadata": {"resourceVersion": pod.resource_version()}, "status": {"conditions": [ready]}});
        self.api.patch_status(&pod.name_any(), &PatchParams::default(), &Patch::Strategic(patch)).await?;
        tracing::info!(cluster = %self.key, pod = pod.name_any(), is_ready, "set the readiness of a pod after a change of its fencing");
        Ok(())
    }
}
