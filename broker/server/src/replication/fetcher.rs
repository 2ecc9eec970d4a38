//! Assigns each followed partition to one fetcher of its leader. Each leader has `num.replica.fetchers` fetchers.
//!
//! [`Followers::apply`] is called once per new image, after the partitions have applied it. A log that could not be opened at
//! that time is followed once it opens. A fetcher is a task with one connection to the leader's inter-broker listener, and it
//! stops when it has no partitions left. Before a fetcher changes a log, the partition takes its lock and checks that the
//! fetcher's leader epoch is still current.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use milena_core::config::Properties;
use milena_core::config::broker::server;
use milena_core::fetcher::{FetcherSettings, Key};
use milena_core::metadata::{MetadataDelta, MetadataImage, PartitionImage, TopicImage};
use milena_protocol::{LeaderEpoch, NodeId};
use milena_sync::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use crate::config::Config;
use crate::membership::lifecycle::Lifecycle;
use crate::memory::Budget;
use crate::object_storage::RemoteStorage;
use crate::quorum::QuorumHandle;
use crate::replica::partition::Partition;
use crate::replica::registry::Partitions;
use crate::replica::throttle::Throttle;
use crate::replication::leader_liveness::LeaderLiveness;
use crate::runtime::task;

mod fetching;
mod link;

use fetching::{FetcherTask, follows_in};
use link::Links;

/// The broker components that the fetchers use.
pub(crate) struct FetcherContext {
    pub(crate) quorum: QuorumHandle,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) partitions: Partitions,
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) leader_liveness: Arc<LeaderLiveness>,
    pub(crate) remote: Option<Arc<RemoteStorage>>,
    pub(crate) stop: CancellationToken,
}

/// All fetchers of this broker. Clones share them.
#[derive(Clone)]
pub(crate) struct Followers(Arc<Shared>);

struct Shared {
    settings: FetcherSettings,
    per_leader: u64,
    links: Links,
    partitions: Partitions,
    throttle: Arc<Throttle>,
    remote: Option<Arc<RemoteStorage>>,
    stop: CancellationToken,
    /// The latest image. The lock is held while the image is applied.
    image: Mutex<Arc<MetadataImage>>,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    fetchers: BTreeMap<FetcherId, Arc<FetcherTask>>,
    assigned: HashMap<Key, FetcherId>,
}

/// Identifies one of the fetchers for a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct FetcherId {
    leader: NodeId,
    number: u64,
}

impl Followers {
    /// Creates an empty set of fetchers.
    pub(crate) fn new(config: &Config, properties: &Properties, context: FetcherContext) -> Self {
        let FetcherContext {
            quorum,
            lifecycle,
            partitions,
            throttle,
            leader_liveness: liveness,
            remote,
            stop,
        } = context;
        let settings = FetcherSettings {
            node_id: config.node_id,
            wait_ms_max: properties.int(&server::REPLICA_FETCH_WAIT_MAX_MS),
            bytes_min: properties.int(&server::REPLICA_FETCH_MIN_BYTES),
            response_bytes_max: i32::try_from(Budget::replica_fetch(properties)).unwrap_or(i32::MAX),
            partition_bytes_max: properties.int(&server::REPLICA_FETCH_MAX_BYTES),
            backoff_ms: properties.int(&server::REPLICA_FETCH_BACKOFF_MS).into(),
        };
        Self(Arc::new(Shared {
            settings,
            per_leader: u64::try_from(properties.int(&server::NUM_REPLICA_FETCHERS)).unwrap_or(1).max(1),
            links: Links::new(config, quorum, lifecycle, liveness),
            partitions,
            throttle,
            remote,
            stop,
            image: Mutex::default(),
            table: Mutex::default(),
        }))
    }

    /// Updates the followed partitions to match the new image. `delta` is its difference from the previous image. Makes no
    /// disk call.
    pub(crate) fn apply(&self, delta: &MetadataDelta, image: &Arc<MetadataImage>) {
        let mut newest = self.0.image.lock();
        newest.clone_from(image);
        for topic in &delta.deleted_topics {
            self.release_topic(topic);
        }
        for (topic, index, assigned) in delta.changed_partitions() {
            self.update(Key { topic_id: topic.id, partition: index }, assigned);
        }
    }

    /// Starts following logs that are reopened, or get their roles, outside of an image update. Runs until the future is dropped.
    /// Also calls `notify` each time, because the registry wakes only one task.
    pub(crate) async fn follow_reopened(self, notify: impl Fn() + Clone + Send + 'static) {
        loop {
            self.0.partitions.reopened().await;
            let (followers, notify) = (self.clone(), notify.clone());
            let update = move || {
                notify();
                let newest = followers.0.image.lock();
                newest.topics().for_each(|topic| followers.update_topic(topic));
            };
            task::spawn_blocking(task::report_panic("reopened replicas", update)).await.ok();
        }
    }

    fn release_topic(&self, topic: &TopicImage) {
        for (partition, _) in topic.partitions() {
            self.release(Key { topic_id: topic.id, partition });
        }
    }

    fn update_topic(&self, topic: &TopicImage) {
        for (partition, assigned) in topic.partitions() {
            self.update(Key { topic_id: topic.id, partition }, assigned);
        }
    }

    fn update(&self, key: Key, assigned: &PartitionImage) {
        debug_assert!(self.0.image.is_locked(), "images are applied one at a time");
        let node_id = self.0.settings.node_id;
        let is_followed = assigned.leader != NodeId::NONE
            && assigned.leader != node_id
            && assigned.replicas.contains(&node_id);
        match self.0.partitions.by_id(key.topic_id, key.partition) {
            // A replica in a stalled directory gets its role late. Until then, a write of the previous epoch can change its log.
            Ok(partition) if is_followed && follows_in(&partition, assigned.leader_epoch) => {
                self.follow(key, &partition, assigned.leader, assigned.leader_epoch);
            }
            _ => self.release(key),
        }
    }

    fn follow(&self, key: Key, partition: &Arc<Partition>, leader: NodeId, epoch: LeaderEpoch) {
        let id = FetcherId { leader, number: fetcher_number(key, self.0.per_leader) };
        let (is_elsewhere, is_followed) = {
            let table = self.0.table.lock();
            let follows =
                |fetching: &Arc<FetcherTask>| !fetching.is_over() && fetching.follows(key, partition, epoch);
            let assigned = table.assigned.get(&key);
            (
                assigned.is_some_and(|it| *it != id),
                assigned == Some(&id) && table.fetchers.get(&id).is_some_and(follows),
            )
        };
        if is_followed {
            return;
        }
        if is_elsewhere {
            self.release(key);
        }
        let may_skip = self.0.remote.as_ref().is_some_and(|remote| remote.starts_at_last_tiered());
        let mut table = self.0.table.lock();
        let before = table.assigned.insert(key, id);
        debug_assert!(before.is_none_or(|it| it == id), "a partition has one fetcher");
        if let Some(fetching) = table.fetchers.get(&id).filter(|fetching| !fetching.is_over()) {
            fetching.follow(key, partition.clone(), epoch, may_skip);
            return;
        }
        let fetching = Arc::new(FetcherTask::new(leader, self.0.settings, self.0.throttle.clone()));
        fetching.follow(key, partition.clone(), epoch, may_skip);
        table.fetchers.insert(id, fetching.clone());
        let (shared, run) = (self.0.clone(), fetching);
        let span = tracing::info_span!(parent: None, "fetcher", leader = leader.0, number = id.number);
        task::spawn_essential("fetcher", async move {
            run.run(&shared.links, &shared.partitions, shared.remote.clone(), &shared.stop)
                .instrument(span)
                .await
        });
    }

    fn release(&self, key: Key) {
        let mut table = self.0.table.lock();
        if let Some(id) = table.assigned.remove(&key)
            && let Some(fetching) = table.fetchers.get(&id)
            && fetching.remove(key)
        {
            table.fetchers.remove(&id);
        }
    }
}

fn fetcher_number(key: Key, per_leader: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish() % per_leader
}
