//! The registry of this broker's partitions. It looks them up by name or topic id, and opens, updates and deletes them to match
//! the metadata image.
//!
//! Lookups read an immutable map and never block. [`Partitions::apply`] is called once per new image, in order, before the image
//! is published, so every visible topic is usable. A deleted partition's directory is renamed immediately and removed in the
//! background.
//!
//! The log directories are already locked, and formatted by the quorum, when the registry opens them. `__cluster_metadata-0`
//! belongs to the quorum and is ignored. If a log is not in the directory that the metadata assigns, the actual directory is
//! reported to the controller ([`Assignments`]).

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use bytestring::ByteString;
use milena_core::config::Properties;
use milena_core::config::effective::TopicConfig;
use milena_core::metadata::directory::LOST;
use milena_core::metadata::{MetadataDelta, MetadataImage, PartitionImage, TopicImage};
use milena_core::partition::{Leadership, LiveBroker};
use milena_protocol::{ErrorCode, NodeId, PartitionIndex, TopicId, Uuid};
use milena_storage::{BrokerRun, Disk, PartitionKey};
use tokio::sync::Notify;

use crate::config::{Config, LiveProperties};
use crate::disk_io::DiskIo;
use crate::metrics::{StorageMetrics, TrafficByTopic};
use crate::quorum::Directory;
use crate::replica::partition::Partition;
use crate::replica::throttle::Throttle;
use crate::rpc::update_queue::Key;

mod assignments;
mod checkpoints;
mod compact;
mod created_logs;
mod deletion;
mod dir_failure;
mod health;
mod hosting;
mod log_dir;
mod lost;
mod maintain;
mod moves;
mod offline;
mod producer_ids;
mod recover;
mod reopen;
mod shutdown;
mod truncation;
mod unavailable;

pub(crate) use assignments::Assignments;
pub(crate) use deletion::NewStart;
use deletion::PendingDeletes;
use hosting::LogToOpen;
use log_dir::LogDirs;
pub(crate) use log_dir::{LogDir, absolute, volume_bytes};
use lost::LostLogs;
use moves::Moves;
use offline::OfflineReplica;
use producer_ids::ProducerIds;
pub(crate) use truncation::Truncation;

/// The partitions on this broker. Clones share them.
#[derive(Clone)]
pub(crate) struct Partitions(Arc<Inner>);

struct Inner {
    node_id: NodeId,
    disk: Arc<dyn Disk>,
    dirs: LogDirs,
    properties: Properties,
    live: LiveProperties,
    /// True once startup has opened the logs. Only then does a shutdown close the logs and store their state for the next run.
    is_recovered: AtomicBool,
    hosted: ArcSwap<HostedPartitions>,
    metrics: StorageMetrics,
    traffic: TrafficByTopic,
    assignments: Assignments,
    lost: LostLogs,
    moves: Moves,
    /// Held while the set of local partitions or their checkpoints change, so that only one change runs at a time.
    changes: Mutex<()>,
    producer_ids: ProducerIds,
    pending_deletes: PendingDeletes,
    offline: Mutex<BTreeMap<Key, OfflineReplica>>,
    /// `log.txnindex.rebuild`.
    rebuilds_aborted_indexes: bool,
    /// Notified when logs that previously failed to open have been opened.
    reopened: Notify,
}

/// The local partitions and the image that they correspond to.
#[derive(Clone, Default)]
struct HostedPartitions {
    image: MetadataImage,
    by_id: imbl::HashMap<TopicId, Arc<HostedTopic>>,
    by_name: imbl::HashMap<ByteString, Arc<HostedTopic>>,
    /// True if an offline replica was reopened during the current `change_hosted` call.
    has_reopened: bool,
}

/// The local partitions of one topic.
type HostedTopic = BTreeMap<PartitionIndex, Arc<Partition>>;

impl Partitions {
    /// Creates the registry for log directories that are already locked and formatted. Opens no log yet.
    pub(crate) fn open(
        config: &Config,
        directories: &[Directory],
        disk: Arc<dyn Disk>,
        disk_io: &DiskIo,
        live: LiveProperties,
        metrics: StorageMetrics,
    ) -> anyhow::Result<Self> {
        let dirs = LogDirs::open(config, directories, &*disk, disk_io, live.clone(), &metrics)?;
        let moves = Moves::new(Throttle::for_moves(&live));
        Ok(Self(Arc::new(Inner {
            node_id: config.node_id,
            disk,
            dirs,
            properties: config.properties.clone(),
            live,
            is_recovered: AtomicBool::new(false),
            hosted: ArcSwap::default(),
            metrics,
            traffic: TrafficByTopic::default(),
            assignments: Assignments::default(),
            lost: LostLogs::default(),
            moves,
            changes: Mutex::new(()),
            producer_ids: ProducerIds::default(),
            pending_deletes: PendingDeletes::default(),
            offline: Mutex::default(),
            rebuilds_aborted_indexes: config.rebuilds_aborted_indexes,
            reopened: Notify::new(),
        })))
    }

    /// Writes the run marker to the log directories. The marker holds this process's broker epoch or its pending registration.
    /// The write continues in the background if the future is dropped.
    pub(crate) fn mark_run(&self, run: BrokerRun) -> impl Future<Output = ()> + use<> {
        let partitions = self.clone();
        let marked = crate::runtime::task::spawn_blocking(move || {
            partitions.0.dirs.mark_run(&*partitions.0.disk, run)
        });
        async move { marked.await.unwrap_or_default() }
    }

    /// Returns the run marker of the previous broker process, if all writes of that process were preserved. Returns `None` after
    /// a machine crash.
    pub(crate) fn last_run(&self) -> Option<BrokerRun> {
        self.0.dirs.last_run()
    }

    /// Returns the log directories.
    pub(crate) fn dirs(&self) -> &[Arc<LogDir>] {
        self.0.dirs.all()
    }

    /// Returns the ids of the log directories that accept no new replicas.
    pub(crate) fn cordoned(&self) -> Vec<Uuid> {
        self.0.dirs.cordoned()
    }

    /// Returns the queue of directory assignments to report to the controller.
    pub(crate) fn assignments(&self) -> &Assignments {
        &self.0.assignments
    }

    /// Looks up a partition by topic name.
    pub(crate) fn by_name(&self, topic: &str, index: PartitionIndex) -> Result<Arc<Partition>, ErrorCode> {
        let hosted = self.0.hosted.load();
        match hosted.by_name.get(topic).and_then(|partitions| partitions.get(&index)) {
            Some(partition) => Ok(partition.clone()),
            None => Err(match hosted.image.partition(topic, index) {
                Some(image) => self.0.missing_partition_error(image),
                None => ErrorCode::UnknownTopicOrPartition,
            }),
        }
    }

    /// Looks up a partition by topic id.
    pub(crate) fn by_id(&self, topic: TopicId, index: PartitionIndex) -> Result<Arc<Partition>, ErrorCode> {
        let hosted = self.0.hosted.load();
        match hosted.by_id.get(&topic).and_then(|partitions| partitions.get(&index)) {
            Some(partition) => Ok(partition.clone()),
            None => Err(match hosted.image.topic_by_id(topic).map(|topic| topic.partition(index)) {
                Some(Some(image)) => self.0.missing_partition_error(image),
                Some(None) => ErrorCode::UnknownTopicOrPartition,
                None => ErrorCode::UnknownTopicId,
            }),
        }
    }

    /// Returns all partitions on this broker.
    pub(crate) fn all(&self) -> Vec<Arc<Partition>> {
        self.0.hosted.load().partitions().cloned().collect()
    }

    /// Waits until logs that previously failed to open are opened outside of [`Partitions::apply`].
    pub(crate) async fn reopened(&self) {
        self.0.reopened.notified().await;
    }

    /// Updates the local partitions to match `image`. Computes its own delta, because only the registry knows the image for which
    /// the logs were last opened or updated.
    pub(crate) fn apply(&self, image: &MetadataImage) {
        self.0.change_hosted(|hosted| self.apply_to(hosted, image));
    }

    fn apply_to(&self, hosted: &mut HostedPartitions, image: &MetadataImage) {
        let delta = &MetadataDelta::between(&hosted.image, image);
        hosted.image = image.clone();
        // A new topic may reuse the name of a deleted one, so the old directories are renamed first.
        let deleted: Vec<_> = delta.deleted_topics.iter().flat_map(|topic| hosted.remove(topic)).collect();
        self.0.delete(&deleted);
        delta.deleted_topics.iter().for_each(|topic| self.0.traffic.remove(topic.id));
        self.0.delete_unassigned(image);
        self.0.rename_deleted(image);
        self.0.clear_lost_logs(image);
        let mut removed = Vec::new();
        for topic in &delta.created_topics {
            self.host(hosted, topic, &mut removed);
        }
        for (_, topic) in &delta.changed_topics {
            self.host(hosted, topic, &mut removed);
        }
        if !delta.changed_brokers.is_empty() {
            for partition in hosted.partitions() {
                let topic = image.topic_by_id(partition.topic_id);
                let assigned = topic.and_then(|topic| topic.partition(partition.index));
                partition.update_live_brokers(&|node| live_replica(image, assigned?, node));
            }
        }
        self.configure(hosted, delta);
        self.0.delete(&removed);
    }

    /// Opens or updates each partition of `topic` that is assigned to this broker. Moves partitions that are no longer assigned
    /// to `removed`.
    fn host(&self, hosted: &mut HostedPartitions, topic: &TopicImage, removed: &mut Vec<Arc<Partition>>) {
        let mut partitions =
            hosted.by_id.get(&topic.id).map(|topic| HostedTopic::clone(topic)).unwrap_or_default();
        let config = OnceCell::new();
        let config = || config.get_or_init(|| self.0.topic_config(&hosted.image, &topic.name)).clone();
        for (index, image) in topic.partitions() {
            if !image.replicas.contains(&self.0.node_id) {
                removed.extend(partitions.remove(&index));
                continue;
            }
            let create = || {
                let dir = self.0.place(topic, index, image)?;
                let log = LogToOpen { topic, index, config: config(), dir, recovery: None };
                if self.0.is_opening(&log.key()) {
                    return self.0.serve_or_take_offline(
                        &log,
                        Err(anyhow::anyhow!("cannot create the log: a deleted log still uses its name")),
                    );
                }
                self.0.serve_or_take_offline(&log, self.0.open_partition(&log))
            };
            if let Some(partition) = partitions.get(&index).cloned().or_else(create) {
                self.0.take_role(&hosted.image, &partition, image);
                self.0.report_directory(&hosted.image, &partition);
                partitions.insert(index, partition);
            }
        }
        hosted.put(topic.id, &topic.name, partitions);
    }

    fn configure(&self, hosted: &HostedPartitions, delta: &MetadataDelta) {
        let all = delta.broker_configs_changed();
        let changed = delta.changed_topic_configs().filter_map(|name| hosted.by_name.get(name));
        let topics: Vec<&Arc<HostedTopic>> =
            if all { hosted.by_name.values().collect() } else { changed.collect() };
        for topic in topics {
            let Some((_, first)) = topic.first_key_value() else { continue };
            let config = self.0.topic_config(&hosted.image, &first.topic);
            topic.values().for_each(|partition| partition.configure(config.clone()));
        }
    }
}

impl HostedPartitions {
    fn partitions(&self) -> impl Iterator<Item = &Arc<Partition>> {
        self.by_id.values().flat_map(|topic| topic.values())
    }

    fn put(&mut self, id: TopicId, name: &ByteString, partitions: HostedTopic) {
        let partitions = Arc::new(partitions);
        self.by_id.insert(id, partitions.clone());
        self.by_name.insert(name.clone(), partitions);
    }

    fn insert_partition(&mut self, partition: Arc<Partition>) {
        self.change_topic(&partition.clone(), |topic| drop(topic.insert(partition.index, partition)));
    }

    fn remove_partition(&mut self, partition: &Partition) {
        self.change_topic(partition, |topic| drop(topic.remove(&partition.index)));
    }

    /// Applies `change` to the topic of `partition`. Copies the topic first if a published [`HostedPartitions`] shares it.
    fn change_topic(&mut self, partition: &Partition, change: impl FnOnce(&mut HostedTopic)) {
        self.by_name.remove(&partition.topic);
        let mut topic = self.by_id.remove(&partition.topic_id).map(Arc::unwrap_or_clone).unwrap_or_default();
        change(&mut topic);
        self.put(partition.topic_id, &partition.topic, topic);
    }

    fn remove(&mut self, topic: &TopicImage) -> Vec<Arc<Partition>> {
        self.by_name.remove(&topic.name);
        let partitions = self.by_id.remove(&topic.id);
        partitions.map(|topic| topic.values().cloned().collect()).unwrap_or_default()
    }
}

impl Inner {
    /// Returns the error code for a partition that exists in the image but is not open on this broker.
    fn missing_partition_error(&self, image: &PartitionImage) -> ErrorCode {
        let belongs_here = image.replicas.contains(&self.node_id);
        if belongs_here { ErrorCode::KafkaStorageError } else { ErrorCode::NotLeaderOrFollower }
    }

    fn topic_config(&self, image: &MetadataImage, topic: &str) -> Arc<TopicConfig> {
        Arc::new(image.topic_config(self.node_id, topic, &self.properties))
    }

    fn lock_changes(&self) -> MutexGuard<'_, ()> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the replica a leader, a follower or neither, according to `assigned`, the partition's entry in `image`.
    fn take_role(&self, image: &MetadataImage, partition: &Partition, assigned: &PartitionImage) {
        let (epoch, partition_epoch) = (assigned.leader_epoch, assigned.partition_epoch);
        if assigned.leader == self.node_id {
            let (replicas, isr) = (assigned.replicas.clone(), assigned.isr.clone());
            let leadership = Leadership { epoch, partition_epoch, replicas, isr };
            partition.lead(leadership, &|node| live_replica(image, assigned, node));
        } else if assigned.leader == NodeId::NONE {
            partition.resign(epoch);
        } else {
            partition.follow(epoch, partition_epoch);
        }
    }
}

/// Returns the broker state of `node` if its replica is usable. Unlike Apache Kafka, the leader does not wait for a replica in a
/// failed directory.
fn live_replica(image: &MetadataImage, assigned: &PartitionImage, node: NodeId) -> Option<LiveBroker> {
    let broker = image.broker(node).filter(|broker| !broker.fenced)?;
    // A replica whose log was lost counts as live, because it is being replicated again.
    assigned.directory(node).filter(|directory| *directory == LOST || broker.has_online(*directory))?;
    Some(LiveBroker { epoch: broker.epoch, is_stopping: broker.in_controlled_shutdown })
}

fn key(topic: &TopicImage, index: PartitionIndex) -> PartitionKey {
    PartitionKey { topic: topic.name.to_string(), index }
}

#[cfg(test)]
pub(crate) mod tests;
