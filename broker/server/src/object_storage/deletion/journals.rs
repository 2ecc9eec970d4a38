//! The active controller advances the horizon, and deletes the journals and metadata that only earlier points need.
//!
//! The horizon follows the newest point and not the clock, so a backup that has stopped does not expire.
//!
//! A pass first deletes up to the existing horizon, and then stores a new one. Deletion thus lags by one pass, because other
//! nodes may still be reading the old horizon's point.
//!
//! If the bucket has several horizons, the highest applies. A delayed PUT of a former controller therefore cannot lower it.

use bytes::Bytes;
use milena_backup::{Backup, BackupError};
use milena_bucket::BucketError;
use milena_core::config::broker::tier::{BACKUP_INTERVAL_MS, BACKUP_RETENTION_MS};
use milena_core::remote::{MARGIN_MS_MAX, Point};
use milena_protocol::{NodeId, Timestamp};

use super::{GarbageCollector, OBJECTS_MAX, PASS_INTERVALS, Protected, has_journals};
use crate::runtime::clock::now;

/// Limit for the metadata objects of one node in a listing.
const METADATA_OBJECTS_MAX: usize = 1 << 20;

impl GarbageCollector<'_> {
    pub(super) async fn collect_backup(&self, backup: &Backup) -> Result<(), BackupError> {
        if !self.remote.backs_up {
            return self.discard_backup(backup).await;
        }
        let time = self.steady_time();
        if backup.is_pinned(time).await? {
            return Ok(());
        }
        // Ignore points in the future, which come from clocks that were ahead. `last_point` searches from the horizon to
        // `until`. If the horizon is later than `until`, it finds nothing, and this pass deletes nothing.
        let until = Some(time.plus_ms(MARGIN_MS_MAX));
        let Some(newest) = backup.last_point(until).await?.map(|point| point.time) else { return Ok(()) };
        let deleted = match self.remote.protection() {
            Protected::PointsFrom(horizon) => self.delete_before(backup, &horizon, newest).await,
            _ => Ok(()),
        };
        // Advance the horizon even if the deletion failed, so that the horizon can move past a damaged object.
        deleted.and(self.advance_horizon(backup, newest).await)
    }

    async fn advance_horizon(&self, backup: &Backup, newest: Timestamp) -> Result<(), BackupError> {
        let retention_ms = self.remote.live.current().long(&BACKUP_RETENTION_MS);
        let limit = newest.plus_ms(-retention_ms.saturating_add(self.pass_ms()));
        let current = backup.horizon().await?.unwrap_or(Timestamp(0));
        if limit <= current {
            return Ok(());
        }
        let time = backup.last_point(Some(limit)).await?.map_or(current, |point| point.time);
        if time > current {
            // `last_point` ignored the journals after `limit`. Other nodes read those journals too, and could conclude that
            // `time` is not a point. So repeat the check as they would do it.
            backup.point_at(time).await?;
            self.put_horizon(backup, time).await?;
        }
        Ok(())
    }

    /// Stores the horizon, which tells a restore that earlier points are gone. Those points may be deleted only after this PUT.
    /// If a full bucket rejects the PUT, garbage collection therefore cannot free their space.
    async fn put_horizon(&self, backup: &Backup, time: Timestamp) -> Result<(), BucketError> {
        let stored = self.remote.bucket.put(&backup.timeline.horizon_key(time), vec![Bytes::new()]).await;
        stored.map_err(|error| match error {
            BucketError::Full(cause) => BucketError::Full(format!(
                "{cause}; add space, or remove an earlier timeline with `milena backup delete`"
            )),
            error => error,
        })
    }

    async fn delete_before(
        &self,
        backup: &Backup,
        horizon: &Point,
        newest: Timestamp,
    ) -> Result<(), BackupError> {
        self.delete_journals(backup, horizon.needs_from).await?;
        self.delete_metadata(backup, horizon.needs_from, &[horizon.time, newest]).await?;
        Ok(self.delete_horizons(backup, horizon.time).await?)
    }

    /// Deletes the backup after `backup.enable` was turned off. Leaders delete no chunks until the last journal is gone.
    async fn discard_backup(&self, backup: &Backup) -> Result<(), BackupError> {
        let time = now();
        if !has_journals(backup, time).await? || backup.is_pinned(self.steady_time()).await? {
            return Ok(());
        }
        // Wait while journals are recent: during a rolling restart, other nodes can still have backups enabled.
        let recent_ms = self.pass_ms().saturating_add(self.journal_interval_ms());
        for node in backup.nodes().await? {
            if !backup.journals(node, time.plus_ms(-recent_ms)..=time).await?.is_empty() {
                return Ok(());
            }
        }
        self.put_horizon(backup, time).await?;
        if backup.is_pinned(self.steady_time()).await? {
            return Ok(());
        }
        tracing::info!("deleting the backup because backup.enable is false");
        self.delete_horizons(backup, time).await?;
        self.delete_metadata(backup, time, &[]).await?;
        self.delete_journals(backup, time).await
    }

    async fn delete_journals(&self, backup: &Backup, before: Timestamp) -> Result<(), BackupError> {
        for node in backup.nodes().await? {
            let mut names = backup.oldest_journals(node, before, OBJECTS_MAX).await?;
            while !names.is_empty() {
                let keys: Vec<_> = names.iter().map(|name| backup.timeline.journal_key(*name)).collect();
                self.remote.delete_objects(&keys).await?;
                let remaining = backup.oldest_journals(node, before, OBJECTS_MAX).await?;
                if remaining == names {
                    return Err(BackupError::Rejected(format!(
                        "deleted journals of node {node} are still listed"
                    )));
                }
                names = remaining;
            }
        }
        Ok(())
    }

    /// Deletes each node's metadata objects that are older than `before`, with two exceptions:
    ///
    /// - The newest of these objects stays, because later journals can still refer to it.
    /// - An object stays if one of `points` uses it.
    async fn delete_metadata(
        &self,
        backup: &Backup,
        before: Timestamp,
        points: &[Timestamp],
    ) -> Result<(), BackupError> {
        let prefix = backup.timeline.metadata_prefix();
        for name in self.remote.bucket.list_prefixes(&prefix).await? {
            let Ok(node) = name.parse().map(NodeId) else { continue };
            let objects =
                self.remote.bucket.list(&format!("{prefix}{node}/"), None, METADATA_OBJECTS_MAX).await?;
            let mut times: Vec<_> =
                objects.iter().filter_map(|object| object.name.parse().ok().map(Timestamp)).collect();
            times.retain(|time| *time < before);
            times.sort_unstable();
            times.dedup();
            times.pop();
            if times.is_empty() {
                continue;
            }
            // A point can use one of these older objects if a clock was set back.
            for point in points {
                let used = self.used_metadata(backup, node, *point).await?;
                times.retain(|time| Some(*time) != used);
            }
            let keys: Vec<_> = times.iter().map(|time| backup.timeline.metadata_key(node, *time)).collect();
            self.remote.delete_objects(&keys).await?;
        }
        Ok(())
    }

    /// Finds the node's first journal at or after `point`. Returns the time that identifies this journal's metadata object.
    async fn used_metadata(
        &self,
        backup: &Backup,
        node: NodeId,
        point: Timestamp,
    ) -> Result<Option<Timestamp>, BackupError> {
        let until = point.plus_ms(self.journal_interval_ms()).plus_ms(MARGIN_MS_MAX);
        let journals = backup.journals(node, point..=until).await?;
        let Some((name, size_bytes)) = journals.first().copied() else { return Ok(None) };
        Ok(Some(backup.journal(name, size_bytes).await?.metadata))
    }

    async fn delete_horizons(&self, backup: &Backup, before: Timestamp) -> Result<(), BucketError> {
        let objects = self.remote.bucket.list(&backup.timeline.horizon_prefix(), None, OBJECTS_MAX).await?;
        let keys: Vec<_> = objects
            .iter()
            .filter_map(|object| object.name.parse().ok().map(Timestamp))
            .filter(|time| *time < before)
            .map(|time| backup.timeline.horizon_key(time))
            .collect();
        self.remote.delete_objects(&keys).await
    }

    fn pass_ms(&self) -> i64 {
        i64::try_from(self.remote.intervals(PASS_INTERVALS).as_millis()).unwrap_or(i64::MAX)
    }

    fn journal_interval_ms(&self) -> i64 {
        self.remote.live.current().long(&BACKUP_INTERVAL_MS)
    }
}
