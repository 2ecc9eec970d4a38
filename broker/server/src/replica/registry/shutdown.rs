//! Clean shutdown: closes all logs in parallel, syncs each disk once, and writes the clean shutdown markers.
//!
//! | directory | marker | next start |
//! |---|---|---|
//! | all logs are closed and all checkpoints are written | Kafka's | reads no batches |
//! | a log or a checkpoint is not | Milena's | recovers the logs from their recovery points, and registers as after a clean shutdown |
//! | no space for a marker file | `stopped` in the run marker | the same |
//! | failed | none, and the run marker is revoked | registers as after a power loss |

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::Context as _;
use milena_storage::{CleanShutdown, StorageError, dir};

use super::checkpoints::File;
use super::{Inner, LogDir, Partitions};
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
        let _changes = is_recovered.then(|| inner.lock_changes());
        let logs =
            in_parallel(if is_recovered { self.all() } else { Vec::new() }, inner.threads(), |partition| {
                if partition.close_future().is_err() {
                    inner.cancel_move(&partition);
                }
                (partition.close().is_ok(), partition)
            });
        for dir in self.dirs().iter().filter(|dir| !dir.is_online()) {
            tracing::warn!(path = %dir.path.display(), "not closing the logs of a failed directory");
        }
        let close = |dir: &Arc<LogDir>| {
            // Recovery begins after the registration, and it cannot be stopped.
            let is_unchanged = dir.closed_all_logs && broker_epoch < 0;
            if is_recovered { inner.store_state(dir, &logs) } else { Ok(is_unchanged) }
        };
        let closed: Vec<_> = inner
            .sync_dirs()
            .into_iter()
            .map(|(dir, synced)| (dir, synced.and_then(|()| close(dir))))
            .collect();
        // This comes first, because it decides which epoch the other directories store.
        inner.dirs.unmark_failed(&*inner.disk);
        let mark = |(dir, closed): (&Arc<LogDir>, Result<bool, StorageError>)| {
            let marked = closed.and_then(|closed_all_logs| {
                inner.mark_shutdown(dir, broker_epoch, is_recovered, closed_all_logs)
            });
            marked.inspect_err(|error| _ = dir.health.report(error))
        };
        let marked: Vec<_> = closed.into_iter().map(mark).collect();
        Ok(marked.into_iter().collect::<Result<(), _>>()?)
    }
}

impl Inner {
    /// Syncs the online directories. Omits those that failed because of the sync of another directory.
    fn sync_dirs(&self) -> Vec<(&Arc<LogDir>, Result<(), StorageError>)> {
        let mut synced: Vec<_> = self.dirs.online().map(|dir| (dir, self.sync(dir))).collect();
        synced.retain(|(dir, result)| dir.is_online() || result.is_err());
        synced
    }

    /// Syncs the whole file system of `dir`, which replaces several syncs per log. The kernel reports a failed write only once,
    /// so an error fails every directory that may be on that file system.
    fn sync(&self, dir: &LogDir) -> Result<(), StorageError> {
        self.disk.sync_all(&dir.path).map_err(|source| {
            let error = StorageError::Io { action: "sync the disk of", path: dir.path.clone(), source };
            if !error.is_out_of_files() {
                let mount = self.disk.mount_id(&dir.path);
                let may_share_mount =
                    |other: &&Arc<LogDir>| self.disk.mount_id(&other.path).is_none_or(|id| Some(id) == mount);
                dir.health.fail(&error.to_string());
                self.dirs
                    .online()
                    .filter(may_share_mount)
                    .for_each(|other| other.health.fail(&error.to_string()));
            }
            error
        })
    }

    /// Writes the checkpoints and the log sizes of a synced directory. `logs` has each partition, and whether its log was closed.
    /// Returns true if the next start can skip the recovery.
    fn store_state(&self, dir: &Arc<LogDir>, logs: &[(bool, Arc<Partition>)]) -> Result<bool, StorageError> {
        let here = || logs.iter().filter(|(_, partition)| partition.is_in(dir));
        let closed = || here().filter(|(is_closed, _)| *is_closed).map(|(_, partition)| partition);
        closed().for_each(|partition| partition.closed());
        let sizes = closed().map(|it| (it.key.clone(), it.size_bytes()));
        let written = self
            .write_checkpoints_in(dir, &self.hosted.load(), &File::ALL)
            .and_then(|()| dir::write_log_sizes(&*self.disk, &dir.path, sizes));
        match written {
            Err(error) if error.is_full() || error.is_out_of_files() => Ok(false),
            Err(error) => {
                dir.health.report(&error);
                Err(error)
            }
            Ok(()) => Ok(!dir.has_stale_copy.load(Ordering::Relaxed)
                && here().all(|(is_closed, _)| *is_closed)
                && !self.offline().values().any(|replica| Arc::ptr_eq(&replica.dir, dir))),
        }
    }

    /// Records in a synced directory that no write of this run was lost.
    fn mark_shutdown(
        &self,
        dir: &LogDir,
        broker_epoch: i64,
        is_recovered: bool,
        closed_all_logs: bool,
    ) -> Result<(), StorageError> {
        let Some(run) = self.dirs.ending_run(dir, broker_epoch) else { return Ok(()) };
        let mark_stopped = || self.dirs.mark_stopped(&*self.disk, dir, run);
        if dir.clean_shutdown.is_none() && !is_recovered {
            // A clean shutdown marker would hide that the logs still need recovery from a power loss.
            return mark_stopped();
        }
        let marker = CleanShutdown { broker_epoch: run.broker_epoch };
        match marker.write_as(&*self.disk, &dir.path, closed_all_logs) {
            Err(error) if error.is_full() || error.is_out_of_files() => mark_stopped(),
            written => written,
        }
    }
}
