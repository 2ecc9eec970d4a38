//! Copies the mirrored partitions that this broker leads from their source clusters.
//!
//! [`Mirrors::apply`] is called once per new image, after the partitions have applied it. It assigns each partition that is
//! following or promoting to the fetcher of its mirror, and aborts the open transactions of stopped partitions. Neither waits for
//! the source. The replica rejects the appends of an old leader epoch or state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use milena_core::config::ConfigError;
use milena_core::fetcher::Key;
use milena_core::metadata::{ConfigResource, MetadataDelta, MetadataImage, ResourceType, TopicImage};
use milena_core::mirror::fetch::Assignment;
use milena_core::mirror::{MirrorSettings, MirroredTopic, TopicState, keys, mirrors};
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, TopicId};
use milena_sync::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::replica::partition::Partition;
use crate::replica::registry::Partitions;
use crate::runtime::task;

mod client_config;
mod error;
mod fetcher;
mod links;
mod local;
pub(crate) mod log;
pub(crate) mod source;
pub(crate) mod sync;
pub(crate) mod sync_status;

pub(crate) use error::MirrorError;
use fetcher::FetcherTask;
use local::Leader;
use log::MirroredLog;

/// The interval between attempts to abort the open transactions of a stopped partition.
const STOP_BACKOFF: Duration = Duration::from_millis(200);

/// All mirrors on this broker.
pub(crate) struct Mirrors {
    pub(crate) sync: sync_status::SyncStatus,
    /// Lets one request at a time compare the clusters.
    pub(crate) comparisons: Semaphore,
    partitions: Partitions,
    /// `mirror.config.dir`.
    config_dir: PathBuf,
    table: Mutex<Table>,
}

/// The progress of a mirrored partition on its leader.
pub(crate) struct PartitionStatus {
    pub(crate) mirror: ByteString,
    pub(crate) partition: Arc<Partition>,
    /// The last known high watermark of the source. It can be outdated while `error` is set.
    pub(crate) source_end: Option<Offset>,
    /// A problem after which the leader retries.
    pub(crate) error: Option<String>,
    /// The cause of a divergence.
    pub(crate) failure: Option<String>,
    /// The offsets that the source has deleted before this leader copied them.
    pub(crate) missed_count: i64,
}

#[derive(Default)]
struct Table {
    image: Arc<MetadataImage>,
    /// The topics that have the key `mirror.name`.
    topics: BTreeSet<TopicId>,
    fetchers: BTreeMap<ByteString, Result<FetcherTask, ConfigError>>,
    led: BTreeMap<Key, LedPartition>,
}

struct LedPartition {
    leader: Leader,
    topic: Arc<MirroredTopic>,
    /// For a stopped partition, the divergence that its fetcher had found, until it is stored.
    unstored_failure: Option<String>,
    /// For a stopped partition, the error of the task that aborts its transactions. Dropping the receiver ends that task.
    stop_error: Option<watch::Receiver<Option<ErrorCode>>>,
}

impl Mirrors {
    pub(crate) fn new(partitions: Partitions, config_dir: PathBuf) -> Arc<Self> {
        Arc::new(Self {
            sync: sync_status::SyncStatus::default(),
            comparisons: Semaphore::new(1),
            partitions,
            config_dir,
            table: Mutex::default(),
        })
    }

    /// Updates the fetchers to match the new image. All tasks end with `stop`. Makes no disk call.
    pub(crate) fn apply(&self, delta: &MetadataDelta, image: &Arc<MetadataImage>, stop: &CancellationToken) {
        let mut table = self.table.lock();
        table.image.clone_from(image);
        for topic in &delta.deleted_topics {
            if table.topics.remove(&topic.id) {
                topic
                    .partitions()
                    .for_each(|(partition, _)| table.release(Key { topic_id: topic.id, partition }));
            }
        }
        let has_new_fetchers =
            delta.broker_configs_changed() && table.update_fetchers(&self.config_dir, stop);
        let configured = delta.changed_topic_configs().filter_map(|name| image.topic(name));
        for topic in configured.chain(&delta.created_topics) {
            let values = image.config(&ConfigResource::new(ResourceType::Topic, topic.name.clone()));
            if values.is_some_and(|values| values.contains_key(keys::NAME)) {
                table.topics.insert(topic.id);
            }
            if table.topics.contains(&topic.id) {
                self.update_topic(&mut table, topic, stop);
            }
        }
        if has_new_fetchers {
            self.update_all(&mut table, stop);
        } else if !table.topics.is_empty() {
            for (topic, partition, assigned) in delta.changed_partitions() {
                if table.topics.contains(&topic.id) {
                    self.update(
                        &mut table,
                        Key { topic_id: topic.id, partition },
                        assigned.leader_epoch,
                        stop,
                    );
                }
            }
        }
    }

    /// Finds the replicas that were reopened, or got their roles, outside of an image update.
    pub(crate) fn on_reopened(&self, stop: &CancellationToken) {
        self.update_all(&mut self.table.lock(), stop);
    }

    /// Returns the progress of the mirrored partitions that this broker leads and that are not promoted.
    pub(crate) fn partitions(&self) -> Vec<PartitionStatus> {
        let table = self.table.lock();
        table.led.iter().map(|(key, led)| table.status(*key, led)).collect()
    }

    fn update_all(&self, table: &mut Table, stop: &CancellationToken) {
        let image = table.image.clone();
        for topic in table.topics.clone().into_iter().filter_map(|id| image.topic_by_id(id)) {
            self.update_topic(table, topic, stop);
        }
    }

    fn update_topic(&self, table: &mut Table, topic: &TopicImage, stop: &CancellationToken) {
        for (partition, assigned) in topic.partitions() {
            self.update(table, Key { topic_id: topic.id, partition }, assigned.leader_epoch, stop);
        }
    }

    fn update(&self, table: &mut Table, key: Key, epoch: LeaderEpoch, stop: &CancellationToken) {
        let partition = self
            .partitions
            .by_id(key.topic_id, key.partition)
            .ok()
            .filter(|it| it.check_leader(epoch).is_ok());
        let topic = partition.as_ref().and_then(|it| it.config().mirror.clone());
        let topic = topic.filter(|it| it.state != TopicState::Promoted);
        let Some((partition, topic)) = partition.zip(topic) else {
            table.release(key);
            return;
        };
        let leader = Leader { partition, epoch };
        let is_stopped = topic.state == TopicState::Stopped;
        let needs_failure = is_stopped && !topic.failures.contains_key(&key.partition);
        let unstored_failure = if needs_failure { table.unstored_failure(key) } else { None };
        match table.fetchers.get(&topic.mirror) {
            Some(Ok(fetcher)) if is_stopped || topic.failures.contains_key(&key.partition) => {
                fetcher.remove(key)
            }
            Some(Ok(fetcher)) => {
                let dir = self
                    .partitions
                    .dirs()
                    .iter()
                    .position(|dir| leader.partition.is_in(dir))
                    .unwrap_or_default();
                fetcher.add(
                    Assignment {
                        key,
                        topic: leader.partition.topic().clone(),
                        source_id: topic.source_id,
                        dir,
                    },
                    &leader,
                );
            }
            Some(Err(_)) | None => {}
        }
        let running =
            table.led.remove(&key).filter(|old| old.leader == leader).and_then(|old| old.stop_error);
        let stop_error =
            is_stopped.then(|| running.unwrap_or_else(|| spawn_stop(leader.clone(), stop.clone())));
        table.led.insert(key, LedPartition { leader, topic, unstored_failure, stop_error });
    }
}

impl Table {
    /// Replaces each fetcher whose settings have changed. Returns true if a fetcher was started.
    fn update_fetchers(&mut self, config_dir: &Path, stop: &CancellationToken) -> bool {
        let (mut old, mut has_started) = (std::mem::take(&mut self.fetchers), false);
        let values = self.image.config(&ConfigResource::new(ResourceType::Broker, ""));
        for (name, settings) in values.map(mirrors).unwrap_or_default() {
            let keep_or_start = |settings: MirrorSettings| match old.remove(&name) {
                Some(Ok(fetcher)) if fetcher.runs_with(&settings) => fetcher,
                _ => {
                    has_started = true;
                    FetcherTask::start(settings, config_dir.to_owned(), stop)
                }
            };
            let fetcher = settings.map(keep_or_start);
            self.fetchers.insert(name, fetcher);
        }
        has_started
    }

    fn unstored_failure(&self, key: Key) -> Option<String> {
        let led = self.led.get(&key)?;
        let fetcher = self.fetchers.get(&led.topic.mirror).and_then(|it| it.as_ref().ok());
        led.unstored_failure.clone().or_else(|| Some(fetcher?.status(key).failure?.to_string()))
    }

    fn release(&mut self, key: Key) {
        if let Some(led) = self.led.remove(&key)
            && let Some(Ok(fetcher)) = self.fetchers.get(&led.topic.mirror)
        {
            fetcher.remove(key);
        }
    }

    fn status(&self, key: Key, led: &LedPartition) -> PartitionStatus {
        let mut status = PartitionStatus {
            mirror: led.topic.mirror.clone(),
            partition: led.leader.partition.clone(),
            source_end: None,
            error: None,
            missed_count: 0,
            failure: led.topic.failures.get(&key.partition).map(ToString::to_string),
        };
        match (&led.stop_error, self.fetchers.get(&status.mirror)) {
            (Some(error), _) => {
                status.failure = status.failure.or_else(|| led.unstored_failure.clone());
                let error =
                    error.borrow().map(|code| format!("cannot abort open transactions: {}", code.name()));
                status.error = error.or_else(|| MirroredLog(&led.leader.partition).end_obstacle());
            }
            _ if status.failure.is_some() => {}
            (None, Some(Ok(fetcher))) => {
                status.missed_count = fetcher.missed_count(key);
                let copy = fetcher.status(key);
                (status.source_end, status.error) = (copy.source_end, copy.error);
                status.failure = copy.failure.map(|cause| cause.to_string());
            }
            (None, Some(Err(error))) => status.error = Some(error.to_string()),
            (None, None) => status.error = Some(format!("mirror {} does not exist", status.mirror)),
        }
        status
    }
}

/// Aborts the open transactions of a stopped partition. Retries while the returned receiver of the last error exists.
fn spawn_stop(leader: Leader, stop: CancellationToken) -> watch::Receiver<Option<ErrorCode>> {
    let (report, receiver) = watch::channel(None);
    let attempts = async move {
        loop {
            let error = MirroredLog(&leader.partition).stop(leader.epoch).await.err();
            if report.send(error).is_err() || error.is_none() {
                break;
            }
            tokio::time::sleep(STOP_BACKOFF).await;
        }
    };
    task::spawn_essential("stopped mirror partition", async move {
        stop.run_until_cancelled(attempts).await;
    });
    receiver
}
