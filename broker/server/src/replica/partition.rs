//! One partition on this broker: its log, its replica state, and the requests that wait for it.
//!
//! An append has three steps: plan it, write it to the log, and apply it to the replica state. Reads take no lock. After each
//! change, the high watermark and the leadership are published in a watch channel. Called by `api/`, the coordinators and
//! the registry. For `flush.messages` and for the only in-sync replica, `flush` syncs records before they are committed.
//!
//! | lock, in order | held during disk calls | taken by |
//! |---|---|---|
//! | `writes` | yes | appends, truncations, snapshots and changes of the role. Async code uses [`Partition::enqueue`]. |
//! | `state` | never | any task |
//!
//! Mirrors and object storage use three mechanisms: [`Partition::watch_next_change`], [`Partition::retention_limit`] and
//! [`Partition::append_at_offsets`]. Only the steps that need these locks are here, in `mirror` and `tier`.
//!
//! Invariant: the replica state matches the contents of the log. Only the log applies batches to the state (see `producers`), and
//! every log error is handled by `failure`.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, Guard};
use bytestring::ByteString;
use milena_core::config::effective::TopicConfig;
use milena_core::fetcher::Key;
use milena_core::partition::{ProducerSnapshotEntry, Replica, ReplicaSettings, check_leader};
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, Timestamp, TopicId};
use milena_storage::{Log, LogConfig, PartitionKey};
use milena_sync::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::metrics::{Traffic, UnreportedBytes};
use crate::replica::log_dir::{Failure, LogDir};
use crate::runtime::clock::now;

mod activity;
mod append;
mod append_at;
mod compact;
mod damage;
mod failure;
mod flush;
mod follow;
mod following;
#[cfg(feature = "simulation")]
mod injected_bug;
mod listed_ends;
mod mirror;
mod moving;
mod open;
pub(crate) mod producer_memory;
mod producers;
mod queue;
mod read;
mod replicas;
mod retention;
mod retention_limit;
mod staged;
mod tier;
mod trim;
mod watchers;

pub(crate) use append::{Appended, PendingAppend, ProduceOptions};
pub(crate) use append_at::padding::is_padding;
pub(crate) use compact::{CleanerGuard, CleaningLimits, CompactionStats};
pub(crate) use damage::{Copied, LogRewrite};
pub(crate) use follow::TruncationTarget;
pub(crate) use following::{Following, Mixed};
#[cfg(feature = "simulation")]
pub use injected_bug::skip_truncation;
pub(crate) use listed_ends::{ClientKey, ListedEnds};
pub(crate) use mirror::{Promotion, abort_markers, mirror_end, mirror_state};
pub(crate) use moving::{LogCopy, Step, future_dir_name, log_of_future};
pub(crate) use open::PartitionParams;
use producers::{DeferredProducers, ReplicaProducers};
pub(crate) use read::{Isolation, ListedOffset, Read, ReadRequest};
pub(crate) use replicas::{FollowerId, FollowerPosition, InSync};
pub(crate) use staged::StagedLog;
pub(crate) use tier::{RemotePart, TierState};
pub(crate) use trim::Trim;
pub(crate) use watchers::{ChangedPartitions, FetchScope, Permissions, Watcher};

/// The published offsets and leadership state of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) high_watermark: Offset,
    /// Consumers with `read_committed` isolation read up to this offset.
    pub(crate) last_stable_offset: Offset,
    /// The log end offset. Followers read up to this offset.
    pub(crate) log_end: Offset,
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) is_leader: bool,
    /// Leader only: the epoch since which this replica has been the leader without interruption.
    pub(crate) led_since: Option<LeaderEpoch>,
    /// True if another replica is the leader.
    pub(crate) is_follower: bool,
    /// Leader only: the start offset of its epoch.
    pub(crate) epoch_start: Option<Offset>,
    /// Leader with followers only: the lowest log start offset of the live followers.
    pub(crate) followers_start: Option<Offset>,
    /// Offset of the first record that must be synced before it is acknowledged.
    pub(crate) unsynced_from: Option<Offset>,
    /// True if the replica is closed or its directory has failed. No further records are then synced or committed.
    pub(crate) has_failed: bool,
}

impl Progress {
    /// Returns true if this replica leads, and the records of all earlier epochs are committed.
    pub(crate) fn is_caught_up_leader(&self) -> bool {
        self.epoch_start.is_some_and(|start| self.high_watermark >= start)
    }
}

/// A replica that this broker hosts.
pub(crate) struct Partition {
    topic: ByteString,
    topic_id: TopicId,
    index: PartitionIndex,
    name: PartitionKey,
    /// Traffic metrics, shared by all partitions of the topic.
    traffic: Arc<Traffic>,
    unreported: UnreportedBytes,
    following: Following,
    log: ArcSwap<Log>,
    dir: ArcSwap<LogDir>,
    /// This lock is never held during a disk call.
    future: Mutex<Option<Arc<LogCopy>>>,
    /// True while a background flush is syncing records that requests are waiting for. Changed only under the `state` lock.
    is_flushing: AtomicBool,
    queue: queue::WriteQueue,
    /// False from a change until the log directory has examined it, and before the partition is hosted.
    is_unchanged: AtomicBool,
    writes: Mutex<()>,
    state: Mutex<Replica>,
    config: ArcSwap<TopicConfig>,
    node_id: NodeId,
    /// `replica.lag.time.max.ms`.
    lag_ms_max: i64,
    progress: watch::Sender<Progress>,
    /// Number of idempotent producers after the last change.
    producer_count: AtomicUsize,
    /// A log start offset that a restart does not undo.
    stored_start: AtomicI64,
    /// Time of the last complete flush, in milliseconds.
    flushed_at: AtomicI64,
    /// Bytes that log recovery would have to read after a crash, as of the last check.
    unchecked_bytes: AtomicU32,
    /// True once this partition has given up its directory, whose name another log may then reuse. Every operation except an
    /// append holds this lock while it creates, renames or deletes files.
    is_retired: Mutex<bool>,
    compaction: compact::Compaction,
    trim: trim::State,
    retention_limit: OnceLock<Box<Mutex<retention_limit::State>>>,
    failures: failure::Failures,
    producer_charges: producer_memory::ProducerCharges,
    next_change: watchers::NextChange,
    subscriptions: Mutex<watchers::Subscriptions>,
    listed_ends: ListedEnds,
}

impl UnreportedBytes {
    pub(crate) fn of(partition: &Partition) -> &Self {
        &partition.unreported
    }
}

impl Partition {
    pub(crate) fn topic(&self) -> &ByteString {
        &self.topic
    }

    pub(crate) fn topic_id(&self) -> TopicId {
        self.topic_id
    }

    pub(crate) fn index(&self) -> PartitionIndex {
        self.index
    }

    pub(crate) fn id(&self) -> (TopicId, PartitionIndex) {
        (self.topic_id, self.index)
    }

    /// Like [`Partition::id`], for fetchers and the bucket.
    pub(crate) fn key(&self) -> Key {
        Key { topic_id: self.topic_id, partition: self.index }
    }

    /// Returns the topic and the index, as used in directory names and checkpoint files.
    pub(crate) fn name(&self) -> &PartitionKey {
        &self.name
    }

    pub(crate) fn traffic(&self) -> &Arc<Traffic> {
        &self.traffic
    }

    /// Returns the currently published state.
    pub(crate) fn progress(&self) -> Progress {
        *self.progress.borrow()
    }

    /// Subscribes to changes of the published state.
    pub(crate) fn watch(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Returns the offset after the last committed record.
    pub(crate) fn high_watermark(&self) -> Offset {
        self.progress().high_watermark
    }

    /// Returns the first offset that can be read.
    pub(crate) fn log_start_offset(&self) -> Offset {
        self.log().start_offset()
    }

    /// Returns the first offset that can be read from the disk.
    pub(crate) fn local_start_offset(&self) -> Offset {
        self.log().local_start_offset()
    }

    /// Returns the offset of the next record to be appended.
    pub(crate) fn log_end_offset(&self) -> Offset {
        self.log().end_offset()
    }

    /// Returns the size of the log, excluding indexes.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.log().size_bytes()
    }

    /// Returns the state of all tracked idempotent producers.
    pub(crate) fn producers(&self) -> Vec<ProducerSnapshotEntry> {
        self.lock().producers().iter().collect()
    }

    /// Returns the number of tracked idempotent producers.
    pub(crate) fn producer_count(&self) -> usize {
        self.producer_count.load(Ordering::Relaxed)
    }

    /// Returns true if this replica is the leader and its oldest open transaction has been idle for longer than `silence_ms_max`.
    pub(crate) fn has_late_transaction(&self, silence_ms_max: i64) -> bool {
        // A mirror that catches up copies old timestamps, and only the source can end those transactions.
        if self.is_read_only() {
            return false;
        }
        let state = self.lock();
        let is_late = |last: Timestamp| last.0 > 0 && now().ms_since(last) > silence_ms_max;
        state.is_leader() && state.producers().oldest_open_timestamp().is_some_and(is_late)
    }

    /// `min.insync.replicas`.
    pub(crate) fn min_insync_replicas(&self) -> usize {
        self.settings().min_insync_replicas
    }

    /// Checks that this replica is the leader in the epoch that the caller expects. An epoch of -1 skips the epoch comparison.
    pub(crate) fn check_leader(&self, expected_epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        let progress = self.progress();
        check_leader(expected_epoch, progress.leader_epoch, progress.is_leader)
    }

    /// Stops leading or following, and notifies the waiting requests. Blocks.
    pub(crate) fn resign(&self, epoch: LeaderEpoch) {
        let _writes = self.lock_writes();
        let mut state = self.lock();
        state.resign(epoch);
        self.publish(&state);
    }

    /// Applies a changed topic configuration. Blocks.
    pub(crate) fn configure(self: &Arc<Self>, config: Arc<TopicConfig>) {
        let _writes = self.lock_writes();
        self.log().set_config(log_config(&config));
        let mut state = self.lock();
        state.set_settings(replica_rules(&config, self.index, self.lag_ms_max), now());
        Trim(self).note_retention(&config);
        self.config.store(config);
        drop(state);
        Promotion(self).complete_log();
        let state = self.lock();
        self.publish(&state);
        self.flush_if_awaited(&state);
    }

    fn settings(&self) -> ReplicaSettings {
        replica_rules(&self.config.load(), self.index, self.lag_ms_max)
    }

    fn publish(&self, state: &Replica) {
        debug_assert!(self.state.is_locked(), "only the current state is published");
        self.next_change.report(self.key());
        self.producer_count.store(state.producers().len(), Ordering::Relaxed);
        let mut progress = Progress {
            high_watermark: state.high_watermark(),
            last_stable_offset: self.last_stable_offset(state),
            log_end: state.log_end(),
            leader_epoch: state.leader_epoch(),
            is_leader: state.is_leader(),
            led_since: state.led_since(),
            is_follower: state.is_follower(),
            epoch_start: state.epoch_start(),
            followers_start: state.followers_start(),
            unsynced_from: state.awaits_sync().then(|| state.synced_end()),
            has_failed: false,
        };
        debug_assert!(progress.high_watermark <= progress.log_end, "committed records are in the log");
        debug_assert!(progress.last_stable_offset <= progress.high_watermark, "stable records are committed");
        debug_assert!(progress.unsynced_from <= Some(progress.log_end), "unsynced records are in the log");
        debug_assert!(progress.epoch_start <= Some(progress.log_end), "the epoch starts within the log");
        debug_assert!(!(progress.is_leader && progress.is_follower), "a replica has one role");
        // Notify only if there are subscribers. A later subscriber misses nothing, because it reads the current value before it
        // waits.
        let is_watched = || self.progress.receiver_count() > 0;
        let mut before = progress;
        self.progress.send_if_modified(|published| {
            progress.has_failed = published.has_failed;
            before = std::mem::replace(published, progress);
            before != progress && is_watched()
        });
        let log_start = self.log_start_offset();
        self.subscriptions.lock().report_change(state, log_start, &before, &progress);
        self.mark_changed();
    }

    /// Returns the last stable offset, but at least the log start offset. An open transaction can begin below the log start
    /// offset.
    fn last_stable_offset(&self, state: &Replica) -> Offset {
        let committed = state.high_watermark();
        if state.last_stable_offset() == committed {
            return committed;
        }
        let start = self.log().start_offset();
        state.producers().first_unstable_offset(start).map_or(committed, |it| it.max(start).min(committed))
    }

    fn lock_writes(&self) -> MutexGuard<'_, ()> {
        self.writes.lock()
    }

    fn lock(&self) -> MutexGuard<'_, Replica> {
        self.state.lock()
    }

    /// Returns the log directory that holds the log.
    pub(crate) fn dir(&self) -> Arc<LogDir> {
        self.dir.load_full()
    }

    /// Returns the current log, which a move to another log directory replaces. Other modules must only read it.
    pub(crate) fn log(&self) -> Guard<Arc<Log>> {
        self.log.load()
    }

    pub(crate) fn config(&self) -> Guard<Arc<TopicConfig>> {
        self.config.load()
    }

    /// Runs `read` under the `state` lock.
    pub(crate) fn with_state<T>(&self, read: impl FnOnce(&Replica) -> T) -> T {
        read(&self.lock())
    }

    /// Whether the log is in this directory.
    pub(crate) fn is_in(&self, dir: &LogDir) -> bool {
        std::ptr::eq(&**self.dir.load(), dir)
    }

    /// Runs `work`, which accesses files in the log's directory by name. Skips `work` and returns `None` if this partition has
    /// given up the directory, because another log may now use the same path.
    fn with_dir_lock<T, E>(&self, work: impl FnOnce() -> Result<T, E>) -> Result<Option<T>, E> {
        let is_retired = self.is_retired.lock();
        if *is_retired { Ok(None) } else { work().map(Some) }
    }
}

fn replica_rules(config: &TopicConfig, index: PartitionIndex, lag_ms_max: i64) -> ReplicaSettings {
    ReplicaSettings {
        min_insync_replicas: usize::try_from(config.min_insync_replicas).unwrap_or(1),
        syncs_single_replica: config.syncs_single_replica,
        lag_ms_max,
        mirror_end: mirror_end(config, index),
    }
}

fn log_config(config: &TopicConfig) -> LogConfig {
    let at_least_zero = |value: i32| value.max(0).unsigned_abs();
    LogConfig {
        segment_bytes: at_least_zero(config.segment_bytes),
        segment_age_ms_max: segment_age_ms_max(config),
        index_interval_bytes: at_least_zero(config.index_interval_bytes),
        index_bytes_max: at_least_zero(config.segment_index_bytes),
        segment_jitter_ms: config.segment_jitter_ms,
        file_delete_delay_ms: config.file_delete_delay_ms,
        is_tiered: config.keeps_remote(),
    }
}

/// The active segment is never compacted, so it must roll before its records exceed `max.compaction.lag.ms` (KIP-354).
fn segment_age_ms_max(config: &TopicConfig) -> i64 {
    if config.cleanup_compact {
        config.segment_ms.min(config.max_compaction_lag_ms)
    } else {
        config.segment_ms
    }
}

#[cfg(test)]
pub(crate) mod tests;
