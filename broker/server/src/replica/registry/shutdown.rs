//! Clean shutdown: closes all logs in parallel, syncs each disk once, and writes the clean shutdown markers.
//!
//! If a log is offline or cannot be closed, the directory gets a Milena-specific marker instead. The broker then still registers
//! as after a clean shutdown, but any version of Milena or Kafka recovers the logs from their recovery points.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::Context as _;
use milena_storage::{CleanShutdown, dir};

use super::Partitions;
use super::checkpoints::File;
use crate::runtime::task::{self, in_parallel};

impl Partitions {
    /// Flushes every log to disk and writes the clean shutdown markers. `broker_epoch` is the epoch of this run.
    pub(crate) async fn close(&self, broker_epoch: i64) -> anyhow::Result<()> {
        let partitions = self.clone();
        task::spawn_blocking(move || partitions.close_blocking(broker_epoch)).await.context("close logs")?
    }

    pub(super) fn close_blocking(&self, broker_epoch: i64) -> anyhow::Result<()> {
        let disk = &*self.0.disk;
        if !self.0.is_recovered.load(Ordering::Acquire) {
            return self.close_unrecovered(broker_epoch);
        }
        let _changes = self.0.lock_changes();
        let results = in_parallel(self.all(), self.0.threads(), |partition| {
            if partition.close_future().is_err() {
                self.0.cancel_move(&partition);
            }
            (partition.close().is_ok(), partition)
        });
        for dir in self.dirs().iter().filter(|dir| !dir.is_online()) {
            tracing::warn!(path = %dir.path.display(), "not closing the logs of a failed directory");
        }
        for dir in self.0.dirs.online() {
            // One sync of the whole disk replaces several syncs per log.
            disk.sync_all(&dir.path).with_context(|| format!("sync the disk of {}", dir.path.display()))?;
        }
        let (closed, failed): (Vec<_>, Vec<_>) = results.iter().partition(|(is_closed, _)| *is_closed);
        closed.iter().for_each(|(_, partition)| partition.closed());
        self.0.write_checkpoints(&self.0.hosted.load(), &File::ALL)?;
        for dir in self.0.dirs.online() {
            let here = closed.iter().filter(|(_, partition)| partition.is_in(dir));
            dir::write_log_sizes(disk, &dir.path, here.map(|(_, it)| (it.key.clone(), it.size_bytes())))?;
            let has_unclosed_log = dir.has_stale_copy.load(Ordering::Relaxed)
                || failed.iter().any(|(_, partition)| partition.is_in(dir))
                || self.0.offline().values().any(|replica| Arc::ptr_eq(&replica.dir, dir));
            let broker_epoch = self.0.dirs.shutdown_epoch(broker_epoch);
            CleanShutdown { broker_epoch }.write_as(disk, &dir.path, !has_unclosed_log)?;
        }
        Ok(())
    }

    /// Restores the clean shutdown markers of the previous run, because nothing was appended since.
    ///
    /// After a registration, the controller accepts only the new epoch as proof of a clean shutdown. Recovery may also have
    /// begun, and it cannot be stopped, so the logs do not count as closed.
    fn close_unrecovered(&self, broker_epoch: i64) -> anyhow::Result<()> {
        let is_registered = broker_epoch >= 0;
        for (dir, previous) in self.0.dirs.online().filter_map(|dir| Some((dir, dir.clean_shutdown?))) {
            let broker_epoch = if is_registered { broker_epoch } else { previous.broker_epoch };
            let marker = CleanShutdown { broker_epoch: self.0.dirs.shutdown_epoch(broker_epoch) };
            marker.write_as(&*self.0.disk, &dir.path, dir.closed_all_logs && !is_registered)?;
        }
        Ok(())
    }
}
