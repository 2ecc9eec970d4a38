//! Caches of Kubernetes objects, kept up to date by watches. Reconcilers read from these caches instead of the API server.

pub(crate) mod unreadable;
mod watch;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::core::{DeserializeGuard, PartialObjectMeta};
use kube::runtime::reflector::{ObjectRef, Store, store};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, Resource, ResourceExt};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::watch::{Decoded, WatchStatus, WatchTask, Watched};
use crate::crd::{KafkaCluster, KafkaMirror, KafkaTopic, KafkaUser};
use crate::names::{CLUSTER_LABEL, ClusterKey, MANAGED_BY_LABEL, MANAGER};
use crate::queue::Queue;
use crate::report::OperatorEvents;

/// The annotation in which `kubectl apply` stores a copy of the manifest.
const LAST_APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// How long the operator retries failing watches before it starts to reconcile without them.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const START_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// All objects of one kind in the watched namespaces. Clones share the objects.
#[derive(Debug, Clone)]
pub(crate) struct Cache<K: Resource<DynamicType = ()> + Clone + 'static> {
    /// One store per watched namespace, or a single store for all namespaces.
    stores: Vec<Store<K>>,
    watches: Vec<Arc<WatchStatus>>,
}

impl<K: Resource<DynamicType = ()> + Clone + 'static> Cache<K> {
    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        let reference = ObjectRef::new(name).within(namespace);
        self.stores.iter().find_map(|store| store.get(&reference))
    }

    pub(crate) fn filter(&self, predicate: impl Fn(&K) -> bool) -> Vec<Arc<K>> {
        self.stores.iter().flat_map(|store| store.state_filter(&predicate)).collect()
    }

    /// Returns the UIDs of the objects whose deletion this process has observed in the last minutes.
    pub(crate) fn deleted_uids(&self) -> BTreeSet<String> {
        self.watches.iter().flat_map(|watch| watch.deleted_uids()).collect()
    }

    /// Returns false if an object cannot be decoded, or a namespace cannot be listed.
    pub(crate) fn is_complete(&self) -> bool {
        self.watches.iter().all(|watch| watch.is_current() && watch.unreadable_count() == 0)
    }

    /// Returns the reason why an existing object cannot be decoded.
    fn decoding_error(&self, key: &ClusterKey) -> Option<String> {
        self.watches.iter().find_map(|watch| watch.decoding_error(key))
    }
}

/// The caches of all kinds that the operator reads.
#[derive(Debug)]
pub(crate) struct Caches {
    pub(crate) clusters: Cache<KafkaCluster>,
    pub(crate) topics: Cache<KafkaTopic>,
    pub(crate) users: Cache<KafkaUser>,
    pub(crate) mirrors: Cache<KafkaMirror>,
    /// Metadata of all Secrets, without their data.
    pub(crate) secrets: Cache<PartialObjectMeta<Secret>>,
    pub(crate) stateful_sets: Cache<StatefulSet>,
    pub(crate) services: Cache<Service>,
    pub(crate) config_maps: Cache<ConfigMap>,
    /// The Secrets that hold cluster certificates.
    pub(crate) certificates: Cache<Secret>,
    pub(crate) service_accounts: Cache<ServiceAccount>,
    pub(crate) network_policies: Cache<NetworkPolicy>,
    pub(crate) disruption_budgets: Cache<PodDisruptionBudget>,
    pub(crate) pods: Cache<Pod>,
    pub(crate) pvcs: Cache<PersistentVolumeClaim>,
}

/// The work queues that watch events are added to.
#[derive(Debug, Default)]
pub(crate) struct Queues {
    pub(crate) clusters: Queue,
    /// Each entry names a cluster. All topics of that cluster are reconciled together.
    pub(crate) topics: Queue,
    /// Each entry names a cluster. All users of that cluster are reconciled together.
    pub(crate) users: Queue,
    /// Each entry names a cluster. All mirrors of that cluster are reconciled together.
    pub(crate) mirrors: Queue,
    /// Each entry names a cluster whose pods have changed.
    pub(crate) pods: Queue,
    /// Each entry names a resource that cannot be decoded.
    pub(crate) unreadable: Queue,
}

/// Starts the watches.
pub(crate) struct Watches<'a> {
    pub(crate) client: Client,
    /// An empty list means all namespaces.
    pub(crate) namespaces: Vec<String>,
    pub(crate) queues: Arc<Queues>,
    pub(crate) events: OperatorEvents,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: &'a TaskTracker,
}

impl Watches<'_> {
    /// Starts all watches and waits until each has completed its initial list or keeps failing.
    pub(crate) async fn start(&self) -> Caches {
        let users = self.watch_custom(|user: &KafkaUser, queues| queues.users.push(user.cluster()));
        let mirrors = self.watch_custom(|mirror: &KafkaMirror, queues| queues.mirrors.push(mirror.cluster()));
        let clusters = self.watch_custom(|cluster: &KafkaCluster, queues| {
            let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
            queues.clusters.push(key.clone());
            queues.topics.push(key.clone());
            queues.mirrors.push(key.clone());
            queues.pods.push(key.clone());
            queues.users.push(key);
        });
        let caches = Caches {
            secrets: self.watch_secrets(clusters.clone(), users.clone(), mirrors.clone()),
            users,
            mirrors,
            clusters,
            topics: self.watch_custom(|topic: &KafkaTopic, queues| queues.topics.push(topic.cluster())),
            stateful_sets: self.watch(true, |set: &StatefulSet, queues| {
                if let Some(key) = owning_cluster(set) {
                    queues.clusters.push(key.clone());
                    // The ownership ConfigMaps follow the PVC retention policy.
                    queues.topics.push(key.clone());
                    queues.users.push(key);
                }
            }),
            services: self.watch_owned::<Service>(),
            config_maps: self.watch_owned::<ConfigMap>(),
            certificates: self.watch(true, |secret: &Secret, queues| {
                if let Some(key) = owning_cluster(secret) {
                    queues.clusters.push(key.clone());
                    queues.users.push(key);
                }
            }),
            service_accounts: self.watch_owned::<ServiceAccount>(),
            network_policies: self.watch_owned::<NetworkPolicy>(),
            disruption_budgets: self.watch_owned::<PodDisruptionBudget>(),
            pods: self.watch(true, |pod: &Pod, queues| {
                if let Some(key) = owning_cluster(pod) {
                    queues.pods.push(key.clone());
                    queues.clusters.push(key);
                }
            }),
            pvcs: self.watch_owned::<PersistentVolumeClaim>(),
        };
        caches.wait().await;
        caches
    }

    /// Watches the objects that belong to clusters. A label on each object names its cluster.
    fn watch_owned<K: Watched>(&self) -> Cache<K> {
        self.watch(true, |object: &K, queues| {
            if let Some(key) = owning_cluster(object) {
                queues.clusters.push(key);
            }
        })
    }

    /// Watches all Secrets, and queues a resource when one of its Secrets is created, changed or deleted.
    fn watch_secrets(
        &self,
        clusters: Cache<KafkaCluster>,
        users: Cache<KafkaUser>,
        mirrors: Cache<KafkaMirror>,
    ) -> Cache<PartialObjectMeta<Secret>> {
        self.watch(false, move |secret: &PartialObjectMeta<Secret>, queues| {
            let (namespace, name) = (secret.namespace(), secret.name_any());
            let has_credentials = |cluster: &KafkaCluster| {
                let used = cluster.spec.object_storage.as_ref().and_then(|it| it.credentials_secret.as_ref());
                used == Some(&name) && cluster.namespace() == namespace
            };
            for cluster in clusters.filter(has_credentials) {
                queues
                    .clusters
                    .push(ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any()));
            }
            let following = users.filter(|user| user.namespace() == namespace && user.uses_secret(&name));
            following.iter().for_each(|user| queues.users.push(user.cluster()));
            let uses_secret = |mirror: &KafkaMirror| {
                mirror.namespace() == namespace && mirror.spec.source.secret_names().any(|used| *used == name)
            };
            mirrors.filter(uses_secret).iter().for_each(|mirror| queues.mirrors.push(mirror.cluster()));
        })
    }

    fn watch<K: Watched>(
        &self,
        only_ours: bool,
        on_change: impl Fn(&K, &Queues) + Clone + Send + 'static,
    ) -> Cache<K> {
        let label_selector = only_ours.then(|| format!("{MANAGED_BY_LABEL}={MANAGER}"));
        self.spawn(&watcher::Config { label_selector, ..watcher::Config::default() }, Ok, on_change)
    }

    /// Watches custom resources. A resource that was stored under another version of its CRD may be impossible to decode.
    fn watch_custom<K: Watched>(&self, on_change: impl Fn(&K, &Queues) + Clone + Send + 'static) -> Cache<K> {
        self.spawn(
            &watcher::Config::default(),
            |guard: DeserializeGuard<K>| guard.0.map_err(Box::new),
            on_change,
        )
    }

    fn spawn<W: Watched, K: Watched>(
        &self,
        config: &watcher::Config,
        decode: fn(W) -> Decoded<K>,
        on_change: impl Fn(&K, &Queues) + Clone + Send + 'static,
    ) -> Cache<K> {
        let mut cache = Cache { stores: Vec::new(), watches: Vec::new() };
        for namespace in self.namespaces.iter().map(Some).chain(self.namespaces.is_empty().then_some(None)) {
            let api = match namespace {
                Some(namespace) => Api::namespaced(self.client.clone(), namespace),
                None => Api::all(self.client.clone()),
            };
            let (reader, writer) = store();
            let status = Arc::new(WatchStatus::new(K::kind(&()).into_owned(), namespace.cloned()));
            cache.stores.push(reader);
            cache.watches.push(status.clone());
            let task = WatchTask {
                writer,
                status,
                queues: self.queues.clone(),
                events: self.events.clone(),
                on_change: on_change.clone(),
            };
            let events = watcher(api, config.clone()).default_backoff().modify(strip_unused_metadata);
            self.tasks.spawn(self.stop.clone().run_until_cancelled_owned(task.run(events, decode)));
        }
        cache
    }
}

/// Returns the cluster that an object belongs to.
fn owning_cluster(object: &impl ResourceExt) -> Option<ClusterKey> {
    let name = object.labels().get(CLUSTER_LABEL)?;
    Some(ClusterKey::new(object.namespace().unwrap_or_default(), name))
}

/// Removes metadata that the operator never reads. In a small object, this metadata is larger than all other fields together.
fn strip_unused_metadata<K: Resource<DynamicType = ()>>(object: &mut K) {
    let metadata = object.meta_mut();
    metadata.managed_fields = None;
    if K::metadata_api() {
        metadata.annotations = None;
        // The labels identify the Secret of a user after a restore has removed its owner reference.
        let is_user = |component: &String| component == "user";
        metadata.labels.take_if(|labels| !labels.get(crate::names::COMPONENT_LABEL).is_some_and(is_user));
    }
    if let Some(annotations) = &mut metadata.annotations {
        annotations.remove(LAST_APPLIED_ANNOTATION);
    }
}

impl Caches {
    /// Returns the watches that every cluster needs.
    fn cluster_watches(&self) -> impl Iterator<Item = &Arc<WatchStatus>> {
        [
            &self.clusters.watches,
            &self.stateful_sets.watches,
            &self.services.watches,
            &self.config_maps.watches,
            &self.service_accounts.watches,
            &self.network_policies.watches,
            &self.disruption_budgets.watches,
            &self.pods.watches,
            &self.pvcs.watches,
            &self.secrets.watches,
            &self.certificates.watches,
        ]
        .into_iter()
        .flatten()
    }

    pub(crate) fn watches(&self) -> impl Iterator<Item = &Arc<WatchStatus>> {
        self.cluster_watches()
            .chain(&self.topics.watches)
            .chain(&self.mirrors.watches)
            .chain(&self.users.watches)
    }

    async fn wait(&self) {
        let deadline = tokio::time::Instant::now() + START_TIMEOUT;
        let is_skipped = |watch: &WatchStatus| watch.is_failing() && tokio::time::Instant::now() > deadline;
        while !self.watches().all(|watch| watch.is_listed() || is_skipped(watch)) {
            tokio::time::sleep(START_POLL_INTERVAL).await;
        }
    }

    /// Describes why the caches do not have the complete state of a cluster. While they do not, the cluster, its topics and its
    /// users must not be reconciled.
    pub(crate) fn cluster_problem(&self, key: &ClusterKey) -> Option<String> {
        let is_unlisted = |watch: &&Arc<WatchStatus>| watch.covers(&key.namespace) && !watch.is_current();
        let is_listed = !self.clusters.watches.iter().any(|watch| is_unlisted(&watch));
        let cluster = self.clusters.get(&key.namespace, &key.name);
        if let Some(error) = self.clusters.decoding_error(key) {
            return Some(format!("the operator cannot read KafkaCluster {key}: {error}"));
        }
        // Releasing the finalizers of a deleted cluster's topics and users needs no other objects.
        if is_listed && cluster.is_none_or(|cluster| cluster.metadata.deletion_timestamp.is_some()) {
            return None;
        }
        let watch = self.cluster_watches().find(is_unlisted)?;
        Some(format!("the operator cannot watch {} in the namespace {}", watch.kind, key.namespace))
    }
}
