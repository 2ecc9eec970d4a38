//! Opening a partition, its checkpoints, and its clean shutdown.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;
use bytestring::ByteString;
use milena_core::config::effective::TopicConfig;
use milena_core::partition::Replica;
use milena_protocol::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use milena_storage::{Disk, Log, Opening, PartitionKey, StorageError, dir};
use tokio::sync::watch;

use super::compact::Compaction;
use super::{Failure, Partition, Progress, ReplicaProducers, log_config, now, producers, replica_rules};
use crate::metrics::Traffic;
use crate::replica::registry::LogDir;

/// What opening a partition needs to know.
pub(crate) struct Opened<'a> {
    pub(crate) disk: &'a Arc<dyn Disk>,
    pub(crate) folder: &'a Path,
    pub(crate) node_id: NodeId,
    pub(crate) topic: ByteString,
    pub(crate) topic_id: TopicId,
    pub(crate) index: PartitionIndex,
    /// Where the topic counts.
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) config: Arc<TopicConfig>,
    pub(crate) opening: Opening,
    /// What the last run knew to be committed.
    pub(crate) high_watermark: Option<Offset>,
    /// The log directory.
    pub(crate) dir: Arc<LogDir>,
    /// `replica.lag.time.max.ms`.
    pub(crate) lag_ms_max: i64,
    /// The folder names the topic's id already.
    pub(crate) has_topic_id: bool,
}

/// Bytes of a log's active segment from which on a checkpoint syncs it, so that a crash makes the next start read less. A
/// log that grew by as much since the last checkpoint is left alone: producers would wait for the disk meanwhile.
const CHECKPOINT_BYTES: u32 = 16 << 20;

impl Partition {
    /// See [`Log::has_lost_batches`].
    pub(crate) fn has_lost_batches(&self) -> bool {
        self.log().has_lost_batches()
    }

    /// See [`Log::forget_lost_batches`].
    pub(crate) fn forget_lost_batches(&self) -> Result<(), StorageError> {
        self.log().forget_lost_batches().inspect_err(|error| _ = self.dir().health.report(error))
    }

    /// Opens or makes the log in the folder and rebuilds the producers from the newest snapshot and what follows it.
    pub(crate) fn open(opened: Opened<'_>) -> Result<Self, StorageError> {
        let now = now();
        let opening = Opening { now, ..opened.opening };
        let log = Log::open(opened.disk.clone(), opened.folder, log_config(&opened.config), opening)?;
        if !opened.has_topic_id {
            dir::write_topic_id(&**opened.disk, opened.folder, opened.topic_id)?;
        }
        if let Some(repair) = log.repair() {
            let (topic, partition) = (&opened.topic, opened.index.0);
            let (segment, position, bytes, reason) =
                (repair.path.display(), repair.position, repair.bytes, &repair.reason);
            let side_files = &repair.side_files;
            tracing::warn!(%topic, partition, %segment, position, bytes, reason, ?side_files, "recovery truncated the log");
        }
        let mut replica =
            Replica::new(opened.node_id, log.end_offset(), replica_rules(&opened.config, opened.lag_ms_max));
        replica.restore_high_watermark(opened.high_watermark.unwrap_or_default().max(log.start_offset()));
        producers::restore(&log, &mut replica, now)?;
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
            held_from: None,
            has_failed: false,
        };
        Ok(Self {
            key: PartitionKey { topic: opened.topic.to_string(), index: opened.index },
            topic: opened.topic,
            topic_id: opened.topic_id,
            index: opened.index,
            traffic: opened.traffic,
            log: ArcSwap::from_pointee(log),
            dir: ArcSwap::new(opened.dir),
            future: Mutex::new(None),
            is_flushing: AtomicBool::new(false),
            state: Mutex::new(replica),
            config: ArcSwap::new(opened.config),
            node_id: opened.node_id,
            lag_ms_max: opened.lag_ms_max,
            progress: watch::Sender::new(progress),
            producer_count: AtomicUsize::new(0),
            flushed_at: AtomicI64::new(now.0),
            unchecked_bytes: AtomicU32::new(0),
            is_retired: Mutex::new(false),
            compaction: Compaction::default(),
            failures: Default::default(),
        })
    }

    /// Stops leading for good and writes what the next start needs to read nothing, once the disk is synced.
    pub(crate) fn close(&self) -> Result<(), Failure> {
        let mut state = self.lock();
        // A connection that did not drain may still bring records: behind the end that is noted now, nobody would see them.
        let epoch = state.leader_epoch();
        state.resign(epoch);
        self.publish(&state);
        self.change_log(|log| {
            // An empty snapshot too saves the next start from looking for producers in the whole log.
            if log.was_written() && log.end_offset() > Offset::ZERO {
                log.write_snapshot(&ReplicaProducers::new(&mut state, now()))?;
            }
            log.finish()
        })
    }

    /// Takes in that the disk was synced after [`Partition::close`].
    pub(crate) fn closed(&self) {
        self.log().mark_durable();
    }

    /// Moves the recovery point to the end where it fell far behind and the log has come to rest.
    pub(crate) fn checkpoint_if_far(&self) -> Result<(), Failure> {
        let unchecked = self.log().unchecked_bytes();
        let before = self.unchecked_bytes.swap(unchecked, Ordering::Relaxed);
        // There is less where a new segment was begun.
        let grown = unchecked.checked_sub(before).unwrap_or(unchecked);
        if unchecked < CHECKPOINT_BYTES || grown >= CHECKPOINT_BYTES {
            return Ok(());
        }
        let checkpoint = |log: &Log| {
            // A restart then finds the producers without reading what the recovery point covers.
            log.write_snapshot(&ReplicaProducers::new(&mut self.lock(), now()))?;
            log.checkpoint()
        };
        self.in_folder(|| self.change_log(checkpoint)).map(drop)
    }

    /// Bytes that were read and checked when the log was opened.
    pub(crate) fn scanned_bytes(&self) -> u64 {
        self.log().scanned_bytes()
    }

    /// Stops leading for good and gives the folder up to `take`. No file is made or removed by its name afterwards.
    pub(crate) fn retire<T>(&self, take: impl FnOnce(&Path) -> T) -> T {
        let mut is_retired = self.is_retired.lock().unwrap_or_else(PoisonError::into_inner);
        *is_retired = true;
        self.resign(self.progress().leader_epoch);
        self.log().retire();
        take(self.log().folder())
    }

    /// Forgets producers that were silent for this long.
    pub(crate) fn expire_producers(&self, silence_ms_max: i64) {
        let mut state = self.lock();
        state.expire_producers(now(), silence_ms_max);
        self.publish(&state);
    }

    /// Where the start after a crash begins to read.
    pub(crate) fn recovery_point(&self) -> Offset {
        self.log().recovery_point()
    }
}
