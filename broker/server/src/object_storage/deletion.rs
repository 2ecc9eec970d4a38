//! Garbage collection. Each node reads from the bucket which objects a restore can still need, and never deletes those.
//!
//! | module | runs on | deletes |
//! |---|---|---|
//! | `chunks` | the leader of a partition | the chunks and compacted copies that have expired or were replaced |
//! | `topics` | the active controller | the chunks and compacted copies of deleted topics |
//! | `journals` | the active controller | old journals, metadata objects and horizons; it also advances the horizon |
//!
//! A node reads the horizon first and the pins second. A restore writes its pin first and reads the horizon second. If the node
//! misses the pin, the restore therefore sees the node's horizon, and uses no earlier point.
//!
//! An object is never deleted if its key has an unknown format.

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

/// Limit for the concurrent DELETE requests of one job, or of the active controller.
const DELETES_MAX: usize = 8;
/// Limit for one listing of objects to delete. A later listing finds the rest.
const OBJECTS_MAX: usize = 10_000;
/// The time between two passes of garbage collection over the whole timeline, in task intervals.
const PASS_INTERVALS: u32 = 10;
/// A node deletes nothing after it has missed this many of the controller's periodic no-op records. It counts as *isolated*.
const MISSED_NO_OPS_MAX: u32 = 10;

/// The objects that garbage collection must keep, because a restore can need them.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) enum Protected {
    /// Nothing may be deleted, for one of these reasons:
    ///
    /// - The timeline is pinned, importing or unreadable.
    /// - Backups were turned off, but their journals still exist.
    /// - This node is isolated from the controller.
    #[default]
    AllObjects,
    /// The backup has no usable horizon, so all points must stay. Replaced chunks may still be deleted.
    AllPoints,
    /// Holds the point at the horizon. This point and all later ones must stay.
    PointsFrom(Arc<Point>),
    /// The timeline has no backup, so no restore needs any object.
    Nothing,
}

/// Runs garbage collection for the whole timeline. [`ChunkDeleter`] deletes the objects of a single partition.
pub(super) struct GarbageCollector<'a> {
    pub(super) remote: &'a RemoteStorage,
}

impl RemoteStorage {
    /// Collects garbage and updates the status until the future is dropped. The timeline must be open.
    pub(super) async fn watch_bucket(&self, quorum: &QuorumHandle) {
        let Ok(timeline) = self.timeline() else { return };
        let backup = self.backup(&timeline);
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

    pub(super) async fn delete_objects(&self, keys: &[String]) -> Result<(), BucketError> {
        for group in keys.chunks(DELETES_MAX) {
            let deletes: Vec<_> = group.iter().map(|key| self.bucket.delete(key)).collect();
            try_join_all(deletes).await?;
        }
        Ok(())
    }

    /// Converts the error. Counts it as a failed check, unless it is a failed request, which the metrics already have.
    pub(super) fn count_backup_error(&self, error: BackupError) -> BucketError {
        match error {
            BackupError::Rejected(reason) => self.rejected(reason),
            BackupError::Bucket(BucketError::Damaged(reason)) => self.failed_check(reason),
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
            // An isolated node must not delete anything, because it would not learn that a topic has become tiered. It would keep
            // deleting superseded chunks, which a tiered topic needs.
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

    /// Reads which objects must stay, and stores the result. If the read fails, all objects stay until the next call.
    async fn update_protection(&self, backup: &Backup, may_delete: bool) -> Result<(), BucketError> {
        let read = self.read_protection(backup).await.map_err(|error| self.remote.count_backup_error(error));
        // Check the `start` object, because an unmounted `file://` directory would seem to have no pins and no journals.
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
            // Turning backups off stores a horizon that is not a point. Keep all points until the controller stores a new one.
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
