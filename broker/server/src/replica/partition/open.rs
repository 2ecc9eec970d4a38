//! Opening a partition, its checkpoints, and its clean shutdown.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use bytestring::ByteString;
use milena_core::config::effective::TopicConfig;
use milena_core::partition::Replica;
use milena_protocol::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use milena_storage::{Disk, Log, LogOpenOptions, PartitionKey, StorageError};
use milena_sync::Mutex;
use tokio::sync::watch;

use super::compact::Compaction;
use super::{DeferredProducers, Failure, Partition, Progress, log_config, producers, replica_rules};
use crate::metrics::Traffic;
use crate::replica::log_dir::LogDir;
use crate::runtime::clock::now;

/// The parameters for opening a partition.
pub(crate) struct PartitionParams<'a> {
    pub(crate) disk: &'a Arc<dyn Disk>,
    pub(crate) path: &'a Path,
    pub(crate) node_id: NodeId,
    pub(crate) topic: ByteString,
    pub(crate) topic_id: TopicId,
    pub(crate) index: PartitionIndex,
    /// The topic's traffic metrics.
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) config: Arc<TopicConfig>,
    pub(crate) opening: LogOpenOptions,
    /// The high watermark stored by the previous run.
    pub(crate) high_watermark: Option<Offset>,
    /// The log directory.
    pub(crate) dir: Arc<LogDir>,
    /// `replica.lag.time.max.ms`.
    pub(crate) lag_ms_max: i64,
    /// True if the partition directory already stores the topic id.
    pub(crate) has_topic_id: bool,
}

/// Threshold for the bytes of the active segment that recovery would have to read after a crash. At this threshold, a checkpoint
/// syncs the segment to shorten the recovery. A log that grew by this much since the previous check is skipped, because the sync
/// would stall its producers.
pub(super) const CHECKPOINT_BYTES: u32 = 16 << 20;

impl Partition {
    /// See [`Log::clear_lost_batches`].
    pub(crate) fn forget_lost_batches(&self) -> Result<(), StorageError> {
        self.log().clear_lost_batches().inspect_err(|error| _ = self.dir().health.report(error))
    }

    /// See [`Log::mark_topic_id_durable`]. After a move this is true too, because a move syncs the topic id of its copy. Blocks.
    pub(crate) fn mark_topic_id_durable(&self) {
        self.log().mark_topic_id_durable();
    }

    /// Opens or creates the log, and rebuilds the producer state from the latest snapshot and the records after it.
    pub(crate) fn open(params: PartitionParams<'_>) -> Result<Self, StorageError> {
        let now = now();
        let opening = LogOpenOptions { now, ..params.opening };
        let log = Log::open(params.disk.clone(), params.path, log_config(&params.config), opening)?;
        if !params.has_topic_id {
            log.write_topic_id(params.topic_id)?;
        }
        report_losses(&log, &params)?;
        let rules = || replica_rules(&params.config, params.index, params.lag_ms_max);
        let new_replica = || Replica::new(params.node_id, log.end_offset(), rules());
        producers::repair_snapshots(&log, new_replica, now)?;
        let mut replica = new_replica();
        replica
            .restore_high_watermark(params.high_watermark.unwrap_or_default().max(log.local_start_offset()));
        producers::restore(&log, &mut replica, params.config.mirror.is_some(), now)?;
        let progress = Progress {
            high_watermark: replica.high_watermark(),
            last_stable_offset: replica.last_stable_offset().max(log.start_offset()),
            log_end: replica.log_end(),
            leader_epoch: LeaderEpoch::NONE,
            is_leader: false,
            led_since: None,
            is_follower: false,
            epoch_start: None,
            followers_start: None,
            unsynced_from: None,
            has_failed: false,
        };
        // A trim stores the log start before its copy, which a crash can interrupt.
        let is_trim_due = params.config.retention_bytes >= 0
            && log.segments().first().is_some_and(|it| it.base_offset < log.start_offset());
        Ok(Self {
            name: PartitionKey { topic: params.topic.to_string(), index: params.index },
            topic: params.topic,
            topic_id: params.topic_id,
            index: params.index,
            traffic: params.traffic,
            unreported: Default::default(),
            following: Default::default(),
            stored_start: AtomicI64::new(log.start_offset().0),
            log: ArcSwap::from_pointee(log),
            dir: ArcSwap::new(params.dir),
            future: Mutex::new(None),
            is_flushing: AtomicBool::new(false),
            queue: Default::default(),
            is_unchanged: AtomicBool::new(false),
            writes: Mutex::new(()),
            state: Mutex::new(replica),
            config: ArcSwap::new(params.config),
            node_id: params.node_id,
            lag_ms_max: params.lag_ms_max,
            progress: watch::Sender::new(progress),
            producer_count: AtomicUsize::new(0),
            flushed_at: AtomicI64::new(now.0),
            unchecked_bytes: AtomicU32::new(0),
            is_retired: Mutex::new(false),
            compaction: Compaction::default(),
            trim: super::trim::State::new(is_trim_due),
            retention_limit: Default::default(),
            failures: Default::default(),
            producer_charges: Default::default(),
            next_change: Default::default(),
            subscriptions: Mutex::default(),
            listed_ends: Default::default(),
        })
    }

    /// Resigns permanently and writes the files that let the next startup skip log recovery. The caller must sync the disk
    /// afterwards.
    pub(crate) fn close(&self) -> Result<(), Failure> {
        let _writes = self.lock_writes();
        let mut state = self.lock();
        // Resign first, because a connection that is still open could append more records. They would be beyond the end offset
        // that is stored here, and therefore invisible.
        let epoch = state.leader_epoch();
        state.resign(epoch);
        self.publish(&state);
        drop(state);
        self.change_log(|log| {
            // Even an empty snapshot saves the next startup from scanning the whole log for producers.
            if log.was_written() && log.end_offset() > Offset::ZERO {
                log.write_snapshot(&DeferredProducers::new(self))?;
            }
            log.finish()
        })
    }

    /// Records that the disk was synced after [`Partition::close`].
    pub(crate) fn closed(&self) {
        debug_assert!(!self.progress().is_leader, "a closed replica does not lead again");
        self.log().mark_durable();
    }

    /// Advances the recovery point to the log end if the two are far apart and the log is no longer growing fast.
    pub(crate) fn checkpoint_if_far(&self) -> Result<(), Failure> {
        let unchecked = self.log().unchecked_bytes();
        let before = self.unchecked_bytes.swap(unchecked, Ordering::Relaxed);
        // `unchecked` is less than `before` after a new segment starts.
        let grown = unchecked.checked_sub(before).unwrap_or(unchecked);
        if unchecked < CHECKPOINT_BYTES || grown >= CHECKPOINT_BYTES {
            return Ok(());
        }
        self.checkpoint()
    }

    /// Writes a producer snapshot, syncs the log, and advances the recovery point to the log end.
    pub(super) fn checkpoint(&self) -> Result<(), Failure> {
        let checkpoint = |log: &Log| {
            // With this snapshot, a restart restores the producers without reading below the recovery point.
            let writes = self.lock_writes();
            log.write_snapshot(&DeferredProducers::new(self))?;
            drop(writes);
            log.checkpoint()
        };
        self.with_dir_lock(|| self.change_log(checkpoint)).map(drop)
    }

    /// Resigns permanently and passes the partition directory to `consume`. Afterwards the partition creates and deletes no files
    /// under that path.
    pub(crate) fn retire<T>(&self, consume: impl FnOnce(&Path) -> T) -> T {
        let mut is_retired = self.is_retired.lock();
        *is_retired = true;
        self.resign(self.progress().leader_epoch);
        self.log().retire();
        consume(self.log().dir())
    }

    /// Removes the producers that have been idle for `silence_ms_max`.
    pub(crate) fn expire_producers(&self, silence_ms_max: i64) {
        let mut state = self.lock();
        state.expire_producers(now(), silence_ms_max);
        self.publish(&state);
    }

    /// Returns the offset at which log recovery starts after a crash.
    pub(crate) fn recovery_point(&self) -> Offset {
        self.log().recovery_point()
    }
}

/// Logs the records that a log has lost since it was last open.
fn report_losses(log: &Log, params: &PartitionParams<'_>) -> Result<(), StorageError> {
    let (topic, partition) = (&params.topic, params.index.0);
    if let Some(repair) = log.repair() {
        let (segment, position, bytes, reason) =
            (repair.path.display(), repair.position, repair.bytes, &repair.reason);
        let side_files = &repair.side_files;
        tracing::warn!(%topic, partition, %segment, position, bytes, reason, ?side_files, "recovery truncated the log");
    }
    if params.opening.start_offset.is_some_and(|it| it < log.start_offset())
        && let Some(offsets) = log.removed_start()?
    {
        tracing::warn!(%topic, partition, ?offsets, "the first segments were removed while the broker was stopped");
    }
    Ok(())
}
