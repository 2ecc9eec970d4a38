//! Caches of Kubernetes objects, kept up to date by watches. Reconcilers read from these caches instead of the API server.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::core::PartialObjectMeta;
use kube::runtime::reflector::{ObjectRef, Store, store};
use kube::runtime::watcher::{self, Event};
use kube::runtime::{WatchStreamExt, watcher as watch};
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::crd::{KafkaCluster, KafkaTopic, KafkaUser};
use crate::names::{CLUSTER_LABEL, ClusterKey, MANAGED_BY_LABEL, MANAGER};
use crate::queue::Queue;

/// The annotation in which `kubectl apply` stores a copy of the manifest.
const LAST_APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// How long the operator waits for the caches of KafkaUsers and Secrets. These caches may never fill, because an installation of
/// version 0.1.0 lacks the CRD or the RBAC permissions that the watches need.
const NEWER_KINDS_TIMEOUT: Duration = Duration::from_secs(10);

/// All objects of one kind in the watched namespaces. Clones share the objects.
#[derive(Debug, Clone)]
pub(crate) struct Cache<K: Resource<DynamicType = ()> + Clone + 'static> {
    /// One store per watched namespace, or a single store for all namespaces.
    stores: Vec<Store<K>>,
}

impl<K: Resource<DynamicType = ()> + Clone + 'static> Cache<K> {
    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        let reference = ObjectRef::new(name).within(namespace);
        self.stores.iter().find_map(|store| store.get(&reference))
    }

    pub(crate) fn filter(&self, predicate: impl Fn(&K) -> bool) -> Vec<Arc<K>> {
        self.stores.iter().flat_map(|store| store.state_filter(&predicate)).collect()
    }
}

/// The caches of all kinds that the operator reads.
#[derive(Debug)]
pub(crate) struct Caches {
    pub(crate) clusters: Cache<KafkaCluster>,
    pub(crate) topics: Cache<KafkaTopic>,
    pub(crate) users: Cache<KafkaUser>,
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
}

/// Starts the watches.
pub(crate) struct Watches<'a> {
    pub(crate) client: Client,
    /// An empty list means all namespaces.
    pub(crate) namespaces: Vec<String>,
    pub(crate) queues: Arc<Queues>,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: &'a TaskTracker,
}

impl Watches<'_> {
    /// Starts all watches and waits until each has completed its initial list.
    pub(crate) async fn start(&self) -> anyhow::Result<Caches> {
        let users = self.watch(false, |user: &KafkaUser, queues| queues.users.push(user.cluster()));
        let caches = Caches {
            secrets: self.watch_secrets(users.clone()),
            users,
            clusters: self.watch(false, |cluster: &KafkaCluster, queues| {
                let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
                queues.clusters.push(key.clone());
                queues.topics.push(key.clone());
                queues.users.push(key);
            }),
            topics: self.watch(false, |topic: &KafkaTopic, queues| queues.topics.push(topic.cluster())),
            stateful_sets: self.watch_owned::<StatefulSet>(),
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
            pods: self.watch_owned::<Pod>(),
            pvcs: self.watch_owned::<PersistentVolumeClaim>(),
        };
        caches.wait().await?;
        Ok(caches)
    }

    /// Watches the objects that belong to clusters. A label on each object names its cluster.
    fn watch_owned<K>(&self) -> Cache<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
            + Clone
            + Debug
            + DeserializeOwned
            + Send
            + Sync
            + 'static,
    {
        self.watch(true, |object: &K, queues| {
            if let Some(key) = owning_cluster(object) {
                queues.clusters.push(key);
            }
        })
    }

    /// Watches all Secrets, and queues a KafkaUser for reconciliation when one of its Secrets is created, changed or deleted.
    fn watch_secrets(&self, users: Cache<KafkaUser>) -> Cache<PartialObjectMeta<Secret>> {
        self.watch(false, move |secret: &PartialObjectMeta<Secret>, queues| {
            let (namespace, name) = (secret.namespace(), secret.name_any());
            let following = users.filter(|user| user.namespace() == namespace && user.uses_secret(&name));
            following.iter().for_each(|user| queues.users.push(user.cluster()));
        })
    }

    fn watch<K>(&self, only_ours: bool, on_change: impl Fn(&K, &Queues) + Clone + Send + 'static) -> Cache<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
            + Clone
            + Debug
            + DeserializeOwned
            + Send
            + Sync
            + 'static,
    {
        let mut apis: Vec<_> = self
            .namespaces
            .iter()
            .map(|namespace| Api::<K>::namespaced(self.client.clone(), namespace))
            .collect();
        if apis.is_empty() {
            apis.push(Api::all(self.client.clone()));
        }
        let stores = apis.into_iter().map(|api| self.watch_one(api, only_ours, on_change.clone())).collect();
        Cache { stores }
    }

    fn watch_one<K>(
        &self,
        api: Api<K>,
        only_ours: bool,
        on_change: impl Fn(&K, &Queues) + Send + 'static,
    ) -> Store<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
            + Clone
            + Debug
            + DeserializeOwned
            + Send
            + Sync
            + 'static,
    {
        let (reader, writer) = store();
        let mut config = watcher::Config::default();
        if only_ours {
            config = config.labels(&format!("{MANAGED_BY_LABEL}={MANAGER}"));
        }
        let events = watch(api, config).default_backoff().modify(strip_unused_metadata).reflect(writer);
        let (queues, cached) = (self.queues.clone(), reader.clone());
        let follow = async move {
            tokio::pin!(events);
            // Remember the objects from before a relist, to detect those that were deleted while the watch was down.
            let mut before = Vec::new();
            while let Some(event) = events.next().await {
                match event {
                    Ok(Event::Apply(object) | Event::Delete(object)) => on_change(&object, &queues),
                    Ok(Event::Init) => before = cached.state(),
                    Ok(Event::InitDone) => {
                        before.drain(..).chain(cached.state()).for_each(|object| on_change(&object, &queues));
                    }
                    Ok(Event::InitApply(_)) => {}
                    Err(error) => {
                        tracing::warn!(kind = %K::kind(&()), %error, "watch failed; retrying")
                    }
                }
            }
        };
        let stop = self.stop.clone();
        self.tasks.spawn(async move { stop.run_until_cancelled_owned(follow).await });
        reader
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
        metadata.labels = None;
    }
    if let Some(annotations) = &mut metadata.annotations {
        annotations.remove(LAST_APPLIED_ANNOTATION);
    }
}

impl Caches {
    async fn wait(&self) -> anyhow::Result<()> {
        futures::try_join!(
            ready(&self.clusters),
            ready(&self.topics),
            ready(&self.stateful_sets),
            ready(&self.services),
            ready(&self.config_maps),
            ready(&self.service_accounts),
            ready(&self.network_policies),
            ready(&self.disruption_budgets),
            ready(&self.pods),
            ready(&self.pvcs),
        )?;
        let newer =
            async { futures::try_join!(ready(&self.users), ready(&self.secrets), ready(&self.certificates)) };
        match tokio::time::timeout(NEWER_KINDS_TIMEOUT, newer).await {
            Ok(result) => drop(result?),
            Err(_) => {
                tracing::warn!("cannot watch KafkaUsers or Secrets; continuing without them")
            }
        }
        Ok(())
    }
}

async fn ready<K: Resource<DynamicType = ()> + Clone + 'static>(cache: &Cache<K>) -> anyhow::Result<()> {
    for store in &cache.stores {
        store.wait_until_ready().await?;
    }
    Ok(())
}
