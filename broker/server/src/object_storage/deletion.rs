//! Garbage collection. Each node reads from the bucket which objects a restore can still need, and deletes only others.
//!
//! | module | runs on | deletes |
//! |---|---|---|
//! | `leader` | the leader of a partition | expired and replaced chunks and compacted copies |
//! | `topics` | the active controller | the chunks and compacted copies of deleted topics |
//! | `horizon` | the active controller | old journals, metadata and horizons; it also advances the horizon |
//!
//! A node reads the horizon and then the pins. A restore writes its pin and then reads the horizon. If the node misses the pin,
//! the restore therefore uses no point before that node's horizon. An object whose key does not parse is never deleted.

use std::sync::Arc;

use futures::future::{join3, try_join_all};
use milena_backup::{Backup, BackupError, format_time};
use milena_bucket::BucketError;
use milena_core::clamp;
use milena_core::config::broker::quorum::METADATA_MAX_IDLE_INTERVAL_MS;
use milena_core::config::broker::tier::BACKUP_RETENTION_MS;
use milena_core::remote::{MARGIN_MS_MAX, Point, is_importing};
use milena_protocol::Timestamp;
use tokio::time::{Instant, sleep};

use super::RemoteStorage;
use crate::quorum::QuorumHandle;
use crate::runtime::clock::now;

mod chunks;
mod clock;
mod journals;
mod topics;

pub(super) use chunks::ChunkDeleter;
pub(super) use clock::SteadyClock;

/// Limit for the concurrent DELETE requests of one job or pass.
const DELETES_MAX: usize = 8;
/// Limit for the objects in one listing of garbage. A later listing finds the rest.
const OBJECTS_MAX: usize = 10_000;
/// The time between two passes, in task intervals.
const PASS_INTERVALS: u32 = 10;
/// A node counts as isolated once it has missed this number of the controller's no-op records.
const MISSED_NO_OPS_MAX: u32 = 10;

/// The objects that must stay for restores.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) enum Protected {
    /// The timeline is pinned, is being imported, has a disabled backup, or cannot be read; or the node is isolated.
    #[default]
    AllObjects,
    /// The backup has no horizon, so only replaced chunks are garbage.
    AllPoints,
    /// The point at the horizon, and all later ones.
    PointsFrom(Arc<Point>),
    /// The timeline has no backup.
    Nothing,
}

/// The deletions that one node runs for the whole timeline. [`ChunkDeleter`] runs those of a partition.
pub(super) struct GarbageCollector<'a> {
    pub(super) remote: &'a RemoteStorage,
}

impl RemoteStorage {
    /// Collects garbage and updates the status until the future is dropped. The timeline must be open.
    pub(super) async fn watch_bucket(&self, quorum: &QuorumHandle) {
        let Ok(timeline) = self.timeline() else { return };
        let backup = Backup { bucket: self.bucket.clone(), timeline };
        let collector = GarbageCollector { remote: self };
        join3(
            collector.watch_protection(&backup, quorum),
            collector.run_passes(&backup, quorum),
            self.watch_points(&backup, quorum),
        )
        .await;
    }

    fn protection(&self) -> Protected {
        Protected::clone(&self.protected.load_full())
    }

    async fn delete_objects(&self, keys: &[String]) -> Result<(), BucketError> {
        for group in keys.chunks(DELETES_MAX) {
            let deletes: Vec<_> = group.iter().map(|key| self.bucket.delete(key)).collect();
            try_join_all(deletes).await?;
        }
        Ok(())
    }

    /// Counts an error as a failed check, unless it is already counted as a failed request.
    pub(super) fn count_backup_error(&self, error: BackupError) -> BucketError {
        match error {
            BackupError::Rejected(reason) | BackupError::Bucket(BucketError::Damaged(reason)) => {
                self.failed_check(reason)
            }
            BackupError::Bucket(error) => error,
        }
    }
}

impl GarbageCollector<'_> {
    async fn watch_protection(&self, backup: &Backup, quorum: &QuorumHandle) {
        let idle_max =
            clamp::millis(self.remote.live.current().int(&METADATA_MAX_IDLE_INTERVAL_MS)) * MISSED_NO_OPS_MAX;
        let (mut offset, mut current_at) = (quorum.committed().next_offset(), Instant::now());
        loop {
            let previous = std::mem::replace(&mut offset, quorum.committed().next_offset());
            if offset > previous || quorum.leader().borrow().is_local {
                current_at = Instant::now();
            }
            // An isolated node would miss that a topic has become tiered, and needs the chunks below its compacted copy.
            let is_current = idle_max.is_zero() || current_at.elapsed() < idle_max;
            let may_delete = is_current && !is_importing(&quorum.committed());
            let result = self.update_protection(backup, may_delete).await;
            if let Err(error) = &result {
                tracing::warn!(%error, "cannot read the horizon or the pins in object storage; retrying");
            }
            self.remote.report_access(result.as_ref().err());
            sleep(self.remote.interval).await;
        }
    }

    /// A failure protects all objects until the next call.
    async fn update_protection(&self, backup: &Backup, may_delete: bool) -> Result<(), BucketError> {
        let read = self.read_protection(backup).await.map_err(|error| self.remote.count_backup_error(error));
        // A directory that has been unmounted has no pins and no journals.
        let verified = self.remote.verify_start(&backup.timeline).await.and(read);
        let protected = verified.clone().ok().filter(|_| may_delete);
        self.remote.protected.store(Arc::new(protected.unwrap_or_default()));
        verified.map(drop)
    }

    async fn read_protection(&self, backup: &Backup) -> Result<Protected, BackupError> {
        let protected = if self.remote.backs_up {
            self.read_horizon(backup).await?
        } else if has_journals(backup, now()).await? {
            Protected::AllObjects
        } else {
            Protected::Nothing
        };
        Ok(if backup.is_pinned(self.steady_time()).await? { Protected::AllObjects } else { protected })
    }

    async fn read_horizon(&self, backup: &Backup) -> Result<Protected, BackupError> {
        let Some(horizon) = backup.horizon().await? else { return Ok(Protected::AllPoints) };
        if horizon.ms_since(now()) > MARGIN_MS_MAX {
            let horizon = format_time(horizon);
            tracing::warn!(%horizon, "the backup's horizon is in the future; check the clocks");
            return Ok(Protected::AllPoints);
        }
        let known = self.remote.protection();
        if matches!(&known, Protected::PointsFrom(point) if point.time == horizon) {
            return Ok(known);
        }
        match backup.point_at(horizon).await {
            Ok(point) => Ok(Protected::PointsFrom(Arc::new(point))),
            // The horizon of a discarded backup is no point. The next horizon is one.
            Err(BackupError::Rejected(_)) => Ok(Protected::AllPoints),
            Err(error) => Err(error),
        }
    }

    fn steady_time(&self) -> Timestamp {
        let retention = clamp::millis(self.remote.live.current().long(&BACKUP_RETENTION_MS));
        self.remote.clock.lock().correct(now(), Instant::now(), retention)
    }

    async fn run_passes(&self, backup: &Backup, quorum: &QuorumHandle) {
        loop {
            if let Err(error) = self.collect_topics(&backup.timeline, quorum).await {
                tracing::warn!(%error, "cannot list or delete topics in object storage; retrying");
            }
            let may_collect = quorum.leader().borrow().is_local && !is_importing(&quorum.committed());
            if may_collect && let Err(error) = self.collect_backup(backup).await {
                let error = self.remote.count_backup_error(error);
                tracing::warn!(%error, "cannot delete the expired part of the backup; retrying");
            }
            sleep(self.remote.intervals(PASS_INTERVALS)).await;
        }
    }
}

async fn has_journals(backup: &Backup, before: Timestamp) -> Result<bool, BackupError> {
    for node in backup.nodes().await? {
        if !backup.oldest_journals(node, before, 1).await?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests;
