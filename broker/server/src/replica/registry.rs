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
//!
//! | lock, in order | held during disk calls | held while |
//! |---|---|---|
//! | `LogDir::changes` | yes | a replica of the directory changes its role, or is created, deleted, moved or taken offline |
//! | `LogDir::truncations` | yes | a log is truncated or moved, or its offsets are copied to the checkpoint lines |
//! | `Inner::changes`, the registry's lock | only at shutdown | the image or the set of hosted and offline replicas changes |

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use bytestring::ByteString;
use milena_core::config::Properties;
use milena_core::config::effective::TopicConfig;
use milena_core::config::topic::MIN_INSYNC_REPLICAS;
use milena_core::metadata::directory::LOST;
use milena_core::metadata::{ConfigResource, MetadataImage, PartitionImage, ResourceType, TopicImage};
use milena_core::partition::{Leadership, LiveBroker};
use milena_protocol::{ErrorCode, NodeId, PartitionIndex, TopicId, Uuid};
use milena_storage::disk::Space;
use milena_storage::{BrokerRun, Disk, PartitionKey};
use milena_sync::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::config::{Config, LiveProperties};
use crate::disk_io::DiskIo;
use crate::metrics::{StorageMetrics, TrafficByTopic};
use crate::quorum::{Directory, Examined};
use crate::replica::log_dir::{LogDir, LogDirs};
use crate::replica::partition::Following;
use crate::replica::partition::Partition;
use crate::replica::throttle::Throttle;
use crate::rpc::update_queue::Key;
use crate::runtime::turn::with_yields;

mod apply;
mod assignments;
mod checkpoints;
mod compact;
mod damage;
mod deletion;
mod dir_failure;
mod dir_job;
mod doubt;
pub(crate) mod history;
mod hosting;
mod lost;
mod maintain;
mod moves;
mod offline;
mod producer_ids;
mod recover;
mod reopen;
mod seed;
mod shutdown;
mod stalls;
mod topic_ids;
mod truncation;
mod unavailable;

pub(crate) use assignments::Assignments;
pub(crate) use deletion::NewStart;
use deletion::PendingDeletes;
use dir_job::DirJob;
use lost::LostLogs;
use moves::Moves;
use offline::OfflineReplica;
use producer_ids::ProducerIds;
pub(crate) use seed::{Seed, SeededLog};
pub(crate) use stalls::wake_fetches_on_stalls;
pub(crate) use truncation::Truncation;

/// The partitions on this broker. Clones share them.
#[derive(Clone)]
pub(crate) struct Partitions(Arc<Inner>);

struct Inner {
    node_id: NodeId,
    disk: Arc<dyn Disk>,
    dirs: LogDirs,
    /// One for each of `dirs`.
    jobs: Vec<DirJob>,
    properties: Properties,
    live: LiveProperties,
    /// True once startup has opened the logs. Only then does a shutdown close the logs and store their state for the next run.
    is_recovered: AtomicBool,
    /// The first error from a sync of a whole file system. The kernel does not report it to a later one.
    disk_sync_error: OnceLock<String>,
    hosted: ArcSwap<HostedPartitions>,
    metrics: StorageMetrics,
    traffic: TrafficByTopic,
    assignments: Assignments,
    lost: LostLogs,
    /// See [`Examined::led_alone`].
    led_alone: BTreeMap<Key, i32>,
    moves: Moves,
    changes: Mutex<()>,
    /// True once [`Partitions::watch_stalls`] was called.
    watches_stalls: AtomicBool,
    producer_ids: ProducerIds,
    pending_deletes: PendingDeletes,
    offline: Mutex<BTreeMap<Key, OfflineReplica>>,
    /// `log.txnindex.rebuild`.
    rebuilds_aborted_indexes: bool,
    backs_up: bool,
    /// Notified when logs that previously failed to open have been opened, or a directory has caught up after a stall.
    reopened: Notify,
}

/// The local partitions and the image that they correspond to.
#[derive(Clone, Default)]
struct HostedPartitions {
    image: MetadataImage,
    by_id: imbl::HashMap<TopicId, HostedTopic>,
    by_name: imbl::HashMap<ByteString, HostedTopic>,
    /// The image before `image`, while [`Partitions::apply`] runs.
    previous: Option<MetadataImage>,
}

/// The local partitions of one topic.
type HostedTopic = imbl::OrdMap<PartitionIndex, Arc<Partition>>;

impl Partitions {
    /// Creates the registry for log directories that are already locked and formatted. Opens no log yet.
    pub(crate) fn open(
        config: &Config,
        directories: &[Directory],
        examined: &Examined,
        disk: Arc<dyn Disk>,
        disk_io: &DiskIo,
        live: LiveProperties,
        metrics: StorageMetrics,
    ) -> anyhow::Result<Self> {
        let dirs = LogDirs::open(config, directories, examined, &*disk, disk_io, live.clone(), &metrics)?;
        let moves = Moves::new(Throttle::for_moves(&live));
        Ok(Self(Arc::new(Inner {
            node_id: config.node_id,
            disk,
            jobs: dirs.all().iter().map(|_| DirJob::default()).collect(),
            dirs,
            properties: config.properties.clone(),
            live,
            is_recovered: AtomicBool::new(false),
            disk_sync_error: OnceLock::new(),
            hosted: ArcSwap::default(),
            metrics,
            traffic: TrafficByTopic::default(),
            assignments: Assignments::default(),
            lost: LostLogs::default(),
            led_alone: examined.led_alone.clone(),
            moves,
            changes: Mutex::new(()),
            watches_stalls: AtomicBool::new(false),
            producer_ids: ProducerIds::default(),
            pending_deletes: PendingDeletes::default(),
            offline: Mutex::default(),
            rebuilds_aborted_indexes: config.rebuilds_aborted_indexes,
            backs_up: config.backs_up(),
            reopened: Notify::new(),
        })))
    }

    /// Writes the run marker to the log directories. The marker holds this process's broker epoch or its pending registration.
    /// The write continues in the background if the future is dropped. Returns false if a registration must wait for a retry.
    pub(crate) fn mark_run(&self, run: BrokerRun) -> impl Future<Output = bool> + use<> {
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

    /// Returns the disk that holds the log directories.
    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.0.disk
    }

    /// Returns the sum of the volumes of the online directories, or `None` if one of them does not tell its size.
    pub(crate) async fn space(&self) -> Option<Space> {
        let mut sum = Space { total_bytes: 0, usable_bytes: 0 };
        for dir in self.dirs().iter().filter(|dir| dir.is_online()) {
            let (disk, path) = (self.0.disk.clone(), dir.path.clone());
            let space = dir.io.read(move || disk.space(&path)).await.ok()?.ok()?;
            sum.total_bytes = sum.total_bytes.saturating_add(space.total_bytes);
            sum.usable_bytes = sum.usable_bytes.saturating_add(space.usable_bytes);
        }
        Some(sum)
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
            None => Err(hosted.lookup_error(|image| match image.partition(topic, index) {
                Some(image) => self.0.missing_partition_error(image),
                None => ErrorCode::UnknownTopicOrPartition,
            })),
        }
    }

    /// Looks up a partition by topic id.
    pub(crate) fn by_id(&self, topic: TopicId, index: PartitionIndex) -> Result<Arc<Partition>, ErrorCode> {
        let hosted = self.0.hosted.load();
        match hosted.by_id.get(&topic).and_then(|partitions| partitions.get(&index)) {
            Some(partition) => Ok(partition.clone()),
            None => Err(hosted.lookup_error(|image| {
                match image.topic_by_id(topic).map(|topic| topic.partition(index)) {
                    Some(Some(image)) => self.0.missing_partition_error(image),
                    Some(None) => ErrorCode::UnknownTopicOrPartition,
                    None => ErrorCode::UnknownTopicId,
                }
            })),
        }
    }

    /// Returns all partitions on this broker.
    pub(crate) fn all(&self) -> Vec<Arc<Partition>> {
        self.0.hosted.load().partitions().cloned().collect()
    }

    /// Visits all partitions for periodic work. Blocks.
    pub(crate) fn scan(&self, visit: impl FnMut(&Arc<Partition>)) {
        with_yields(self.0.hosted.load_full().partitions()).for_each(visit);
    }

    /// Waits until offline logs are reopened, or a directory has applied the images that it missed during a stall.
    pub(crate) async fn reopened(&self) {
        self.0.reopened.notified().await;
    }
}

impl HostedPartitions {
    fn get(&self, (topic, index): &Key) -> Option<&Arc<Partition>> {
        self.by_id.get(topic)?.get(index)
    }

    fn get_in(&self, dir: &LogDir, id: &Key) -> Option<&Arc<Partition>> {
        self.get(id).filter(|partition| partition.is_in(dir))
    }

    /// Returns true if this instance of the partition is hosted, and its log is in `dir`.
    fn has_in(&self, dir: &LogDir, partition: &Partition) -> bool {
        self.get_in(dir, &partition.id()).is_some_and(|it| std::ptr::eq(&**it, partition))
    }

    /// Returns the error for a partition that is not hosted. A log that is being created keeps the error of the previous image.
    fn lookup_error(&self, error_in: impl Fn(&MetadataImage) -> ErrorCode) -> ErrorCode {
        match (error_in(&self.image), &self.previous) {
            (ErrorCode::KafkaStorageError, Some(previous)) => error_in(previous),
            (code, _) => code,
        }
    }

    fn partitions(&self) -> impl Iterator<Item = &Arc<Partition>> {
        self.by_id.values().flat_map(|topic| topic.values())
    }

    fn put(&mut self, id: TopicId, name: &ByteString, partitions: HostedTopic) {
        self.by_id.insert(id, partitions.clone());
        self.by_name.insert(name.clone(), partitions);
    }

    fn insert_partition(&mut self, partition: Arc<Partition>) {
        self.change_topic(&partition.clone(), |topic| drop(topic.insert(partition.index(), partition)));
    }

    fn remove_partition(&mut self, partition: &Partition) {
        self.change_topic(partition, |topic| drop(topic.remove(&partition.index())));
    }

    /// Applies `change` to the topic of `partition`.
    fn change_topic(&mut self, partition: &Partition, change: impl FnOnce(&mut HostedTopic)) {
        self.by_name.remove(partition.topic());
        let mut topic = self.by_id.remove(&partition.topic_id()).unwrap_or_default();
        change(&mut topic);
        self.put(partition.topic_id(), partition.topic(), topic);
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

    /// Applies `change` to the hosted partitions under the registry's lock, and publishes the result. `change` must not block.
    fn publish(&self, change: impl FnOnce(&mut HostedPartitions)) {
        let _changes = self.changes.lock();
        let mut hosted = HostedPartitions::clone(&self.hosted.load());
        change(&mut hosted);
        self.hosted.store(Arc::new(hosted));
    }

    /// Like [`Inner::publish`], and also updates the offline replicas to match the image.
    fn change_hosted(&self, change: impl FnOnce(&mut HostedPartitions)) {
        self.publish(|hosted| {
            change(hosted);
            self.delete_unassigned(&hosted.image);
            self.report_offline(&hosted.image);
        });
    }

    /// Finishes the queued deletions, drops the other queued updates, and prevents all further changes while the result is held.
    fn lock_for_shutdown(&self) -> Vec<MutexGuard<'_, ()>> {
        let dirs = self.dirs.all();
        let mut guards: Vec<_> =
            dirs.iter().flat_map(|dir| [dir.changes.lock(), dir.truncations.lock()]).collect();
        guards.push(self.changes.lock());
        for dir in dirs {
            self.delete(dir, self.job(dir).with_updates(|updates| std::mem::take(updates).deleted));
        }
        guards
    }

    /// Makes the replica a leader, a follower or neither, according to `assigned`, the partition's entry in `image`.
    fn take_role(&self, image: &MetadataImage, partition: &Arc<Partition>, assigned: &PartitionImage) {
        debug_assert!(assigned.replicas.contains(&self.node_id), "only an assigned replica gets a role");
        let (epoch, partition_epoch) = (assigned.leader_epoch, assigned.partition_epoch);
        if partition.is_read_only() && partition.progress().leader_epoch != epoch {
            // The new role must not act on an older mirror state, and the old role must not act on the newer one.
            partition.resign(partition.progress().leader_epoch);
            partition.configure(self.topic_config(image, partition.topic()));
        }
        let is_successor = assigned.leader != self.node_id
            && assigned.is_reassigning()
            && assigned.target().eq([self.node_id]);
        let is_in_sync = assigned.isr.contains(&self.node_id);
        Following::of(partition).store(is_in_sync, is_successor);
        if is_in_sync {
            self.confirm_or_hand_over(image, partition, assigned);
        }
        if assigned.leader == self.node_id {
            if !self.truncate_before_leading(partition) {
                return;
            }
            if assigned.isr.len() < assigned.replicas.len() {
                // With an older minimum, this ISR would commit records that the eligible leader replicas lack.
                let topic = ConfigResource::new(ResourceType::Topic, partition.topic().clone());
                let layers = image.layers(self.node_id, Some(&topic), &self.properties);
                partition.require_min_isr(layers.integer(&MIN_INSYNC_REPLICAS));
            }
            let (replicas, isr) = (assigned.replicas.clone(), assigned.isr.clone());
            let leadership =
                Leadership { epoch, partition_epoch, replicas, isr, copying: assigned.copying() };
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
