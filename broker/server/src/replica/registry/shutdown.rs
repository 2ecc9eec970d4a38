//! Clean shutdown: closes all logs in parallel, syncs each disk once, and writes the clean shutdown markers.
//!
//! | directory | marker | next start |
//! |---|---|---|
//! | all logs are closed and all checkpoints are written | Kafka's file and the run marker | reads no batches |
//! | unclosed log or unwritten checkpoint | only the run marker | recovers from the recovery points; registers as after a clean shutdown |
//! | failed | none, and the run marker is revoked | registers as after a power loss |

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::Context as _;
use milena_storage::{BrokerRun, CleanShutdown, RunState, StorageError, dir};

use super::{Inner, LogDir, Partitions};
use crate::replica::log_dir::File;
use crate::replica::partition::Partition;
use crate::runtime::task::{self, in_parallel};

impl Partitions {
    /// Flushes every log to disk and writes the clean shutdown markers. `broker_epoch` is the epoch of this run, or -1.
    pub(crate) async fn close(&self, broker_epoch: i64) -> anyhow::Result<()> {
        let partitions = self.clone();
        task::spawn_blocking(move || partitions.close_blocking(broker_epoch)).await.context("close logs")?
    }

    /// Closes every directory that can be closed, and returns the first error.
    pub(super) fn close_blocking(&self, broker_epoch: i64) -> anyhow::Result<()> {
        let inner = &*self.0;
        let is_recovered = inner.is_recovered.load(Ordering::Acquire);
        for dir in self.dirs().iter().filter(|dir| dir.io.is_stalled()) {
            tracing::warn!(path = %dir.path.display(), "shutdown waits for a stalled log directory");
        }
        let _changes = is_recovered.then(|| inner.lock_for_shutdown());
        let logs =
            in_parallel(if is_recovered { self.all() } else { Vec::new() }, inner.threads(), |partition| {
                if partition.future().is_some_and(|it| it.close().is_err()) {
                    inner.cancel_move(&partition);
                }
                (partition.close().is_ok(), partition)
            });
        for dir in self.dirs().iter().filter(|dir| !dir.is_online()) {
            tracing::warn!(path = %dir.path.display(), "not closing the logs of a failed directory");
        }
        let close = |dir: &Arc<LogDir>| {
            // Log recovery starts after the broker registers, and it cannot be stopped, so it may still be changing the logs. The
            // logs are known to be unchanged since the last shutdown only if the broker has not registered.
            let is_unchanged = dir.evidence.has_closed_all_logs() && broker_epoch < 0;
            if is_recovered { inner.store_state(dir, &logs) } else { Ok(is_unchanged) }
        };
        let closed: Vec<_> = inner
            .sync_dirs()
            .into_iter()
            .map(|(dir, synced)| (dir, synced.and_then(|()| close(dir))))
            .collect();
        // Remove the run markers of failed directories first. If a removal fails, the other directories must store broker epoch
        // -1, so that the next startup assumes a power loss.
        inner.dirs.unmark_failed(&*inner.disk);
        let mark = |(dir, closed): (&Arc<LogDir>, Result<bool, StorageError>)| {
            let marked =
                closed.and_then(|closed_all_logs| inner.mark_shutdown(dir, broker_epoch, closed_all_logs));
            marked.inspect_err(|error| _ = dir.health.report(error))
        };
        let marked: Vec<_> = closed.into_iter().map(mark).collect();
        marked.into_iter().collect::<Result<(), _>>()?;
        if let Some(dir) = inner.dirs.metadata_only() {
            inner.mark_shutdown(dir, broker_epoch, false)?;
        }
        inner.disk_sync_error.get().map_or(Ok(()), |error| Err(anyhow::Error::msg(error.clone())))
    }
}

impl Inner {
    /// Syncs the whole file system of each online directory, instead of several files per log. If any such sync has failed, marks all
    /// directories as failed and returns only the failed syncs. The reason is that directories may share a file system, and the
    /// kernel reports a failed write only once.
    fn sync_dirs(&self) -> Vec<(&Arc<LogDir>, Result<(), StorageError>)> {
        let mut synced: Vec<_> = self.dirs.online().map(|dir| (dir, self.sync_disk_of(dir))).collect();
        if let Some(error) = self.disk_sync_error.get() {
            self.dirs.online().for_each(|dir| dir.health.fail(error));
            synced.retain(|(_, result)| result.is_err());
        }
        synced
    }

    /// Syncs the whole file system of `dir`. After an error, the shutdown is not clean.
    pub(super) fn sync_disk_of(&self, dir: &LogDir) -> Result<(), StorageError> {
        let (action, path) = ("sync the disk of", dir.path.clone());
        let _running = dir.disk_sync.lock();
        let synced =
            self.disk.sync_all(&dir.path).map_err(|source| StorageError::Io { action, path, source });
        if let Some(error) = synced.as_ref().err().filter(|error| !error.is_out_of_files()) {
            self.disk_sync_error.get_or_init(|| format!("a sync failed during this run: {error}"));
        }
        synced
    }

    /// Removes the WAL of a synced directory, and writes the checkpoints and the log sizes. `logs` has each partition, and
    /// whether its log was closed. Returns true if the next start can skip the recovery.
    fn store_state(&self, dir: &Arc<LogDir>, logs: &[(bool, Arc<Partition>)]) -> Result<bool, StorageError> {
        let here = || logs.iter().filter(|(_, partition)| partition.is_in(dir));
        let closed = || here().filter(|(is_closed, _)| *is_closed).map(|(_, partition)| partition);
        closed().for_each(|partition| partition.closed());
        let sizes = closed().map(|it| (it.name().clone(), it.size_bytes()));
        let written = dir
            .flusher
            .wal
            .remove()
            .and_then(|()| self.write_checkpoints_in(dir, &self.hosted.load(), &File::ALL))
            .and_then(|()| self.store_history(dir, &self.hosted.load().image))
            .and_then(|()| dir::write_log_sizes(&*self.disk, &dir.path, sizes));
        match written {
            Err(error) if error.is_full() || error.is_out_of_files() => Ok(false),
            Err(error) => {
                dir.health.report(&error);
                Err(error)
            }
            Ok(()) => Ok(!dir.has_stale_copy.load(Ordering::Relaxed)
                && here().all(|(is_closed, _)| *is_closed)
                && !self.offline.lock().values().any(|replica| Arc::ptr_eq(&replica.dir, dir))),
        }
    }

    /// Records in a synced directory that no write of this run was lost.
    fn mark_shutdown(
        &self,
        dir: &LogDir,
        broker_epoch: i64,
        closed_all_logs: bool,
    ) -> Result<(), StorageError> {
        let (disk, run) = (&*self.disk, self.dirs.ending_run(dir, broker_epoch));
        let state = match closed_all_logs
            .then(|| CleanShutdown { broker_epoch: run.broker_epoch }.write(disk, &dir.path))
        {
            Some(Ok(())) => RunState::Closed,
            Some(Err(error)) if !error.is_transient() => return Err(error),
            _ => RunState::Stopped,
        };
        match dir.mark(disk, run, state) {
            // Kafka's file has the same effect, and a run without an epoch has nothing to keep.
            Err(error) if error.is_transient() && (state == RunState::Closed || run == BrokerRun::NONE) => {
                Ok(())
            }
            marked => marked,
        }
    }
}
