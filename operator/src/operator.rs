//! What every pass shares: the client, the caches, the options.

use std::sync::Arc;

use futures::{Stream, StreamExt, stream};
use kube::runtime::events::Reporter;
use kube::{Client, Resource, ResourceExt};
use milena_client::Admin;

use crate::cache::{Caches, Queues};
use crate::cli::RunOptions;
use crate::cluster::apply::Normalised;
use crate::cluster::is_ready;
use crate::cluster::plan::tls_migration::Encryption;
use crate::crd::PAUSED;
use crate::kafka::Sessions;
use crate::metrics::Metrics;
use crate::names::{ClusterKey, REPLICATION_PORT, Role};

/// Requests to the API server at a time, for each cluster.
const WRITES_AT_ONCE: usize = 16;

pub(crate) struct Operator {
    pub(crate) client: Client,
    pub(crate) options: RunOptions,
    pub(crate) caches: Caches,
    pub(crate) queues: Arc<Queues>,
    /// Whether pods get the zone of their node from here.
    pub(crate) copies_zones: bool,
    pub(crate) sessions: Sessions,
    pub(crate) normalised: Normalised,
    /// Who Events are from.
    pub(crate) reporter: Reporter,
    pub(crate) metrics: Metrics,
}

impl Operator {
    /// The client of a cluster of `brokers` brokers. It dials the addresses of pods that are ready: names lead to former pods for as
    /// long as the cluster's DNS caches them.
    pub(crate) fn admin(&self, key: &ClusterKey, brokers: i32) -> Arc<Admin> {
        let pod = |id: i32| self.caches.pods.get(&key.namespace, &key.pod(Role::Broker, id));
        let speaks_tls = (0..brokers).filter_map(pod).any(|pod| Encryption::of_pod(&pod).is_spoken());
        let authority = || self.caches.certificates.get(&key.namespace, &key.authority_secret());
        let address = |id: i32| {
            let pod = pod(id).filter(|pod| is_ready(pod))?;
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
        self.sessions.admin(key, addresses, speaks_tls.then(authority).flatten().as_deref())
    }

    /// Closes the connection to a cluster that neither topics nor users name.
    pub(crate) fn close_unused(&self, key: &ClusterKey) {
        let has_topics = !self.caches.topics.filter(|topic| topic.cluster() == *key).is_empty();
        if !has_topics && self.caches.users.filter(|user| user.cluster() == *key).is_empty() {
            self.sessions.close(key);
        }
    }
}

/// Whether somebody asked to leave this resource alone.
pub(crate) fn is_paused(resource: &impl Resource) -> bool {
    resource.annotations().get(PAUSED).is_some_and(|value| value == "true")
}

/// Drives all of them to their end, some at a time.
pub(crate) fn side_by_side<F: Future>(writes: Vec<F>) -> impl Stream<Item = F::Output> {
    stream::iter(writes).buffer_unordered(WRITES_AT_ONCE)
}

/// The same, and yields the first error, so that one resource cannot hold up the others.
pub(crate) async fn all<E, F: Future<Output = Result<(), E>>>(writes: Vec<F>) -> Result<(), E> {
    side_by_side(writes).fold(Ok(()), |first: Result<(), E>, next| async { first.and(next) }).await
}
