//! Tiered storage (KIP-405), backup and restore: all work of a node with the bucket. `docs/development/style.md` has the terms.
//!
//! | module | job |
//! |---|---|
//! | `timeline` | creates the cluster's timeline, and checks that the bucket has it |
//! | `witness` | detects that the metadata is older than the timeline |
//! | `predecessors` | copies the chunks that a new timeline needs from the one that it replaces |
//! | `catalogs` | lists and caches the chunks of each partition |
//! | `schedule`, `job` | run the periodic job of each replica, which uploads chunks and applies retention |
//! | `chunk` | builds a chunk from the local log |
//! | `stored` | reads whole chunks, to repair a log or to find damaged ones |
//! | `tiering` | serves fetches and offset lookups from the remote part of a log |
//! | `backup` | writes the journals of the backup, and reports its lag |
//! | `restore` | creates the logs of a restored cluster, and imports its records |
//! | `deletion` | deletes the chunks, journals and other objects that no replica and no restore needs |
//!
//! Appends and local reads never call the bucket, so its errors cannot fail a producer or a log directory. Shutdown does not wait
//! for requests to the bucket, except briefly for the last journal.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::bail;
use arc_swap::{ArcSwap, ArcSwapOption};
use bytestring::ByteString;
use milena_backup::Backup;
use milena_bucket::{Bucket, BucketError};
use milena_core::clamp;
use milena_core::config::broker::tier::{
    BACKUP_ENABLE, REMOTE_LOG_MANAGER_TASK_INTERVAL_MS, REMOTE_LOG_MANAGER_TASK_RETRY_BACKOFF_MAX_MS,
    REMOTE_LOG_MANAGER_TASK_RETRY_BACKOFF_MS,
};
use milena_core::metadata::MetadataImage;
use milena_core::remote::Timeline;
use milena_protocol::{ErrorCode, TopicId};
use milena_sync::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::config::LiveProperties;
use crate::memory::Budget;
use crate::metrics::ObjectStorageMetrics;
use crate::metrics::bucket::metered;
use crate::quorum::QuorumHandle;
use crate::replica::partition::{Partition, TierState};
use crate::replica::registry::Partitions;
use crate::rpc::broker_channel::BrokerChannel;
use crate::runtime::backoff::Backoff;
use crate::runtime::clock::now;
use crate::runtime::task;

pub(crate) mod backup;
mod catalogs;
pub(crate) mod chunk;
mod deletion;
mod job;
mod predecessors;
pub(crate) mod restore;
mod schedule;
pub(crate) mod stored;
pub(crate) mod tiering;
mod timeline;
mod witness;

use backup::status;
use restore::import;
use tiering::read;

/// The bucket, and what this process knows about its contents. Exists only on a node with tiered storage or backups.
pub(crate) struct RemoteStorage {
    pub(crate) bucket: Arc<dyn Bucket>,
    pub(crate) metrics: Arc<ObjectStorageMetrics>,
    pub(crate) on_replaced: OnceLock<OnReplaced>,
    live: LiveProperties,
    reader: read::Reader,
    import: OnceLock<Arc<import::Import>>,
    cluster_id: ByteString,
    /// `remote.log.manager.task.interval.ms`.
    interval: Duration,
    /// `backup.enable`.
    pub(crate) backs_up: bool,
    status: status::Status,
    protected: ArcSwap<deletion::Protected>,
    clock: Mutex<deletion::SteadyClock>,
    topics_with_compacted_copies: ArcSwap<BTreeSet<TopicId>>,
    /// Set once this process has read the timeline's `start` object.
    timeline: OnceLock<Timeline>,
    start_trailer: OnceLock<timeline::Trailer>,
    /// Set by [`Self::start`].
    quorum: OnceLock<QuorumHandle>,
    /// Set by [`Self::maintain`].
    brokers: OnceLock<Arc<BrokerChannel>>,
    /// The image of the last witness that this process has stored.
    witnessed: ArcSwapOption<MetadataImage>,
    /// Has one permit, so that concurrent uploads share a witness.
    witness_uploads: Semaphore,
    /// Set if another metadata history has written to the open timeline. This process then stops using it.
    conflict: OnceLock<String>,
    catalogs: catalogs::Catalogs,
    requests: schedule::Requests,
    /// The partitions whose new leader has no baseline yet. Journals cannot include their records until it has one.
    baseline_requests: schedule::Requests,
    /// The topics that had chunks in the last listing of the bucket. Some of them may no longer be tiered.
    stored_topics: ArcSwap<BTreeSet<TopicId>>,
}

/// Called with the key of a damaged object, once its records are in the bucket again.
type OnReplaced = Box<dyn Fn(&Partition, &str) + Send + Sync>;

/// The cause of a failure of background work.
#[derive(Debug, thiserror::Error)]
enum TaskError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// An error from the replica or the controller.
    #[error(transparent)]
    Rejected(#[from] ErrorCode),
}

impl RemoteStorage {
    /// Creates the service without sending a request to the bucket.
    pub(crate) fn new(
        bucket: Arc<dyn Bucket>,
        live: &LiveProperties,
        cluster_id: ByteString,
        metrics: Arc<ObjectStorageMetrics>,
    ) -> Arc<Self> {
        Arc::new(Self {
            bucket: metered(bucket, metrics.clone()),
            reader: read::Reader::new(live, metrics.clone()),
            metrics,
            import: OnceLock::new(),
            on_replaced: OnceLock::new(),
            live: live.clone(),
            cluster_id,
            interval: clamp::millis(live.current().long(&REMOTE_LOG_MANAGER_TASK_INTERVAL_MS)),
            backs_up: live.current().boolean(&BACKUP_ENABLE),
            status: status::Status::new(),
            protected: ArcSwap::default(),
            clock: Mutex::new(deletion::SteadyClock::new(now(), Instant::now())),
            topics_with_compacted_copies: ArcSwap::default(),
            timeline: OnceLock::new(),
            start_trailer: OnceLock::new(),
            quorum: OnceLock::new(),
            brokers: OnceLock::new(),
            witnessed: ArcSwapOption::empty(),
            witness_uploads: Semaphore::new(1),
            conflict: OnceLock::new(),
            catalogs: catalogs::Catalogs::new(),
            requests: schedule::Requests::default(),
            baseline_requests: schedule::Requests::default(),
            stored_topics: ArcSwap::default(),
        })
    }

    /// Starts the task that opens the timeline, and then runs the import and garbage collection.
    pub(crate) fn start(self: &Arc<Self>, quorum: QuorumHandle, stop: CancellationToken) {
        self.quorum.get_or_init(|| quorum.clone());
        let remote = self.clone();
        task::spawn_essential("object storage", async move {
            let run = async {
                remote.open_timeline(&quorum).await;
                remote.start_import(stop.clone());
                futures::future::join(remote.watch_bucket(&quorum), remote.renew_witnesses(&quorum)).await;
            };
            stop.run_until_cancelled(run).await;
        });
    }

    /// Starts the periodic jobs of this broker's replicas.
    pub(crate) fn maintain(
        self: &Arc<Self>,
        partitions: Partitions,
        brokers: Arc<BrokerChannel>,
        stop: CancellationToken,
    ) {
        self.brokers.get_or_init(|| brokers);
        let run = schedule::run(self.clone(), partitions);
        task::spawn_essential("tiered storage", async move {
            stop.run_until_cancelled(run).await;
        });
    }

    fn budget(&self) -> Budget {
        Budget::from(&*self.live.current())
    }

    fn intervals(&self, count: u32) -> Duration {
        self.interval.saturating_mul(count)
    }

    fn retry_backoff(&self) -> Backoff {
        let properties = self.live.current();
        Backoff::new(
            clamp::millis(properties.long(&REMOTE_LOG_MANAGER_TASK_RETRY_BACKOFF_MS)),
            clamp::millis(properties.long(&REMOTE_LOG_MANAGER_TASK_RETRY_BACKOFF_MAX_MS)),
        )
    }

    /// Counts a *failed check* in the error metric, and returns its error. A check fails if an object is missing or wrong.
    fn failed_check(&self, reason: String) -> BucketError {
        self.metrics.check_failed();
        BucketError::Damaged(reason)
    }

    /// Like [`Self::failed_check`], if no object is damaged.
    fn rejected(&self, reason: String) -> BucketError {
        self.metrics.check_failed();
        BucketError::Rejected(reason)
    }

    fn backup(&self, timeline: &Timeline) -> Backup {
        Backup { bucket: self.bucket.clone(), timeline: timeline.clone() }
    }
}

/// Fails if a log needs records that are only in the bucket. A broker without a bucket calls this after recovery.
pub(crate) fn check_logs_are_local(partitions: &Partitions) -> anyhow::Result<()> {
    for partition in partitions.all() {
        let state = TierState::of(&partition);
        if state.keeps_remote && !state.remote.is_empty() {
            bail!(
                "the records of {}-{} below offset {} are in object storage; set object.storage.url and \
                 remote.log.storage.system.enable=true",
                partition.topic(),
                partition.index(),
                state.remote.end
            );
        }
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests;
