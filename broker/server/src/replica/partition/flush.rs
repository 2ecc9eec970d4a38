//! Flushing a partition, and waiting until appended records are synced or replicated.
//!
//! If `flush.messages` requires a sync, or the leader is the only in-sync replica, the high watermark stays below the new records
//! and a background flush starts. One flush covers all earlier appends; appends that arrive during a flush are covered by the next
//! one. Unsynced records are neither acknowledged nor visible to consumers, so a client can read its own writes at once.
//! Followers can fetch them at once, so all replicas sync at the same time. A failed sync fails the whole log directory.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_core::partition::Replica;
use milena_protocol::{ErrorCode, Timestamp};
use milena_storage::Log;

use super::{Appended, Failure, Partition, Progress};
use crate::replica::log_dir::{SyncTarget, Waiter};
use crate::runtime::clock::now;

impl Partition {
    /// Waits until every in-sync replica has the records of an append.
    pub(crate) async fn committed(&self, appended: &Appended) -> Result<(), ErrorCode> {
        // If this replica was a follower in between, these offsets may now hold records that another leader committed.
        let is_lost =
            |progress: &Progress| progress.led_since.is_none_or(|since| since > appended.leader_epoch);
        let is_committed =
            |progress: &Progress| !is_lost(progress) && progress.high_watermark > appended.last_offset;
        let settled =
            |progress: &Progress| is_committed(progress) || is_lost(progress) || progress.has_failed;
        match self.wait_for_progress(settled).await? {
            progress if is_committed(&progress) => {}
            progress if progress.has_failed => return Err(ErrorCode::KafkaStorageError),
            _ => return Err(ErrorCode::NotLeaderOrFollower),
        }
        let state = self.lock();
        // The replica may have resigned since, for example because the topic was deleted.
        if !state.is_leader() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        if state.has_enough_in_sync() { Ok(()) } else { Err(ErrorCode::NotEnoughReplicasAfterAppend) }
    }

    /// Waits until the records of an append are synced to disk, if a commit requires that.
    pub(crate) async fn durable(&self, appended: &Appended) -> Result<(), ErrorCode> {
        let is_durable =
            |progress: &Progress| progress.unsynced_from.is_none_or(|from| from > appended.last_offset);
        let progress = self.wait_for_progress(|progress| is_durable(progress) || progress.has_failed).await?;
        if is_durable(&progress) { Ok(()) } else { Err(ErrorCode::KafkaStorageError) }
    }

    /// Waits until the published state satisfies `is_settled`. Fails with KAFKA_STORAGE_ERROR if the directory stalls first.
    async fn wait_for_progress(&self, is_settled: impl Fn(&Progress) -> bool) -> Result<Progress, ErrorCode> {
        let current = self.progress();
        if is_settled(&current) {
            return Ok(current);
        }
        let (dir, mut watch) = (self.dir(), self.watch());
        let settled = async move { watch.wait_for(is_settled).await.map(|progress| *progress) };
        dir.io.unless_stalled(settled).await?.map_err(|_| ErrorCode::KafkaStorageError)
    }

    /// Flushes the log if it has unsynced finished segments, if `flush.ms` has expired, or if an append still waits for a sync.
    pub(crate) fn flush_if_old(&self) -> Result<(), Failure> {
        let flushed_at = Timestamp(self.flushed_at.load(Ordering::Relaxed));
        let is_finished = self.log().recovery_point() < self.log().active_base_offset();
        // Flush even if a checkpoint has already synced the records, because it does not wake the appends that wait for them.
        let awaits_sync = self.lock().awaits_sync() && !self.is_flushing.load(Ordering::Relaxed);
        let is_old = || now().ms_since(flushed_at) >= self.config.load().flush_ms;
        if is_finished || awaits_sync || self.log().durable_end() < self.log().end_offset() && is_old() {
            self.flush()?;
        }
        Ok(())
    }

    /// Starts a background flush if records wait for a sync and none is running. A running flush repeats until none wait. The
    /// caller must hold the state lock.
    pub(super) fn flush_if_awaited(self: &Arc<Self>, state: &Replica) {
        debug_assert!(self.state.is_locked(), "`is_flushing` changes under the `state` lock");
        if state.awaits_sync() && !self.is_flushing.swap(true, Ordering::Relaxed) {
            self.dir().request_sync(self.clone(), Waiter::Appends);
        }
    }

    /// Returns whether the log has at least `flush.messages` unsynced records. The successor of a single replica syncs
    /// every record, because the old copy is deleted as soon as this one is in sync.
    pub(super) fn is_sync_due(&self) -> bool {
        let (log, config) = (self.log(), self.config.load());
        let limit = if self.following.is_successor() && config.syncs_single_replica {
            1
        } else {
            config.flush_messages
        };
        log.end_offset() - log.durable_end() >= limit
    }

    /// Syncs the log if `flush.messages` requires it. Blocks.
    pub(crate) fn flush_if_due(&self) -> Result<(), Failure> {
        if self.is_sync_due() { self.flush() } else { Ok(()) }
    }

    /// Syncs the log's own files. Blocks.
    pub(crate) fn flush(&self) -> Result<(), Failure> {
        let synced = self.change_log(Log::flush);
        self.release_synced(synced);
        synced
    }

    /// Lets the high watermark advance over the unsynced records that are now durable. On a full disk, a sync can fail after it
    /// has made them durable.
    fn release_synced(&self, synced: Result<(), Failure>) {
        let mut state = self.lock();
        if state.awaits_sync() && synced != Err(Failure::Closed) {
            state.on_synced(self.log().durable_end(), now());
            self.publish(&state);
        }
        if synced.is_ok() {
            self.flushed_at.store(now().0, Ordering::Relaxed);
        }
    }
}

impl SyncTarget for Partition {
    fn current_log(&self) -> Arc<Log> {
        self.log.load_full()
    }

    fn sync_directly(&self) -> Result<(), Failure> {
        self.change_log(Log::flush_and_join_wal)
    }

    /// Starts the next background flush if appends still wait. [`Partition::flush_if_old`] retries a failed one.
    fn end_sync(self: Arc<Self>, waiter: Waiter, synced: Result<(), Failure>) {
        self.release_synced(synced);
        match waiter {
            Waiter::Appends => {
                let state = self.lock();
                debug_assert!(self.is_flushing.load(Ordering::Relaxed), "each flush ends once");
                self.is_flushing.store(false, Ordering::Relaxed);
                if synced.is_ok() {
                    self.flush_if_awaited(&state);
                }
            }
            // The fetcher stops waiting when the directory stalls.
            Waiter::Fetcher(sender) => _ = sender.send(synced),
        }
    }
}
