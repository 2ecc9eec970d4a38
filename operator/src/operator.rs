//! State shared by all reconcilers: the Kubernetes client, the caches and the options.

use std::sync::Arc;

use futures::{Stream, StreamExt, stream};
use kube::api::{ApiResource, DynamicObject};
use kube::runtime::events::Reporter;
use kube::{Api, Client, Resource, ResourceExt};
use milena_client::Admin;

use crate::cache::{Caches, Queues};
use crate::cli::RunOptions;
use crate::cluster::apply::server_side::ApplyTracker;
use crate::cluster::objects::pod::is_ready;
use crate::cluster::validate::encryption::Encryption;
use crate::crd::{KafkaCluster, PAUSED};
use crate::kafka::Sessions;
use crate::metrics::Metrics;
use crate::names::{ClusterKey, REPLICATION_PORT, Role};

/// Maximum number of concurrent API server writes per cluster.
const CONCURRENT_WRITES_MAX: usize = 16;

pub(crate) struct Operator {
    pub(crate) client: Client,
    pub(crate) options: RunOptions,
    pub(crate) caches: Caches,
    pub(crate) queues: Arc<Queues>,
    pub(crate) fence_watches: crate::pods::FenceWatches,
    pub(crate) sessions: Sessions,
    /// Mirrors have their own connections, because the check of a source delays all later requests on a connection.
    pub(crate) mirror_sessions: Sessions,
    pub(crate) apply_tracker: ApplyTracker,
    pub(crate) groups: crate::topic::GroupObservations,
    /// The reporter named in published Events.
    pub(crate) reporter: Reporter,
    pub(crate) metrics: Metrics,
}

impl Operator {
    /// Returns the admin client of a cluster with `brokers` brokers. It connects to the IPs of ready pods, because cached DNS
    /// names can still resolve to deleted pods.
    pub(crate) fn admin(&self, key: &ClusterKey, brokers: i32) -> Arc<Admin> {
        self.admin_from(&self.sessions, key, brokers)
    }

    /// Like [`Self::admin`], with a client from `sessions`.
    pub(crate) fn admin_from(&self, sessions: &Sessions, key: &ClusterKey, brokers: i32) -> Arc<Admin> {
        let pod = |id: i32| self.caches.pods.get(&key.namespace, &key.pod(Role::Broker, id));
        let uses_tls = (0..brokers).filter_map(pod).any(|pod| Encryption::from_pod(&pod).connects_with_tls());
        let ca = || self.caches.certificates.get(&key.namespace, &key.ca_secret());
        let address = |id: i32| {
            let pod = pod(id).filter(|pod| is_ready(pod) && pod.metadata.deletion_timestamp.is_none())?;
            let ip = pod.status.as_ref()?.pod_ip.clone()?;
            Some(if ip.contains(':') {
                format!("[{ip}]:{REPLICATION_PORT}")
            } else {
                format!("{ip}:{REPLICATION_PORT}")
            })
        };
        let mut addresses: Vec<_> = (0..brokers).filter_map(address).collect();
        if addresses.is_empty() {
            let name = |id| format!("{}:{REPLICATION_PORT}", key.pod_host(Role::Broker, id));
            addresses.extend((0..brokers).map(name));
        }
        sessions.admin(key, addresses, uses_tls.then(ca).flatten().as_deref())
    }

    /// Returns a suffix for the version of applied credentials. It changes with each restore, which can bring back older
    /// credentials. It is empty for a cluster without a timeline.
    pub(crate) fn timeline_suffix(&self, key: &ClusterKey) -> String {
        let cluster = self.caches.clusters.get(&key.namespace, &key.name);
        let timeline = cluster.and_then(|it| it.status.as_ref()?.object_storage.as_ref()?.timeline.clone());
        timeline.map(|timeline| format!("/{timeline}")).unwrap_or_default()
    }

    /// Returns true if the cluster has a broker to connect to.
    pub(crate) fn can_reach(&self, cluster: &KafkaCluster) -> bool {
        cluster.status.as_ref().is_some_and(|status| status.ready_brokers > 0)
            || self.sessions.is_overridden()
    }

    /// Closes the connection to a cluster that no topic or user refers to.
    pub(crate) fn close_unused(&self, key: &ClusterKey) {
        let has_topics = !self.caches.topics.filter(|topic| topic.cluster() == *key).is_empty();
        if !has_topics && self.caches.users.filter(|user| user.cluster() == *key).is_empty() {
            self.sessions.close(key);
        }
    }
}

/// Returns true if the resource has the paused annotation.
pub(crate) fn is_paused(resource: &impl Resource) -> bool {
    resource.annotations().get(PAUSED).is_some_and(|value| value == "true")
}

/// Runs the futures with limited concurrency and yields their results.
pub(crate) fn run_concurrently<F: Future>(writes: Vec<F>) -> impl Stream<Item = F::Output> {
    stream::iter(writes).buffer_unordered(CONCURRENT_WRITES_MAX)
}

/// Runs all futures to completion, so that one failing resource does not block the others. Then returns the first error.
pub(crate) async fn run_all<E, F: Future<Output = Result<(), E>>>(writes: Vec<F>) -> Result<(), E> {
    run_concurrently(writes).fold(Ok(()), |first: Result<(), E>, next| async { first.and(next) }).await
}

/// Asks the API server whether a resource exists and is not being deleted. During `--cascade=orphan`, a cache can show an orphaned
/// object before the deletion of its owner. Adopting that object again would delete it.
pub(crate) async fn is_alive<K>(client: &Client, key: &ClusterKey, uid: &str) -> Result<bool, kube::Error>
where
    K: Resource<DynamicType = ()>,
{
    let api: Api<DynamicObject> =
        Api::namespaced_with(client.clone(), &key.namespace, &ApiResource::erase::<K>(&()));
    let metadata = api.get_opt(&key.name).await?.map(|resource| resource.metadata).unwrap_or_default();
    Ok(metadata.uid.as_deref() == Some(uid) && metadata.deletion_timestamp.is_none())
}

/// Returns true if the API server rejected a new object because its namespace is being deleted.
pub(crate) fn is_namespace_terminating(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else { return false };
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    causes.any(|cause| cause.reason == "NamespaceTerminating")
}
