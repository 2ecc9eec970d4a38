//! Deletes a timeline, for `milena backup delete`.
//!
//! The `start` object is deleted first, so that no restore uses a partly deleted timeline. The pins are then checked again,
//! because a restore may have just begun. A restore stores its pin and then reads `start`. So either it finds no `start` and
//! fails, or the check sees its pin. An interrupted deletion can be repeated.

use milena_protocol::Timestamp;

use super::index::Order;
use super::search::Search;
use super::{Backup, BackupError, EARLIEST, LATEST, REQUESTS_MAX, concurrently, format_time};

/// A timeline counts as in use until its next journal is overdue by this time. Without journals, the time counts from its start.
const LIVE_MS: i64 = 60_000;
const OBJECTS_PER_LISTING: usize = 10_000;

impl Backup {
    /// Fails if the timeline does not exist, if a cluster may still write to it, or if another timeline needs it.
    pub async fn check_unused(&self, now: Timestamp) -> Result<(), BackupError> {
        if self.is_empty().await? {
            return Err(self.rejected("does not exist"));
        }
        self.check_unpinned(now).await?;
        let mut search = Search::open(self.clone(), None).await?;
        let times = last_ticks(&mut search).await?;
        let interval_ms = times.windows(2).map(|pair| pair[0].ms_since(pair[1])).max().unwrap_or(0);
        let (newest, live_ms) = (times.first().copied(), LIVE_MS.saturating_add(interval_ms));
        let written = newest.unwrap_or(self.timeline.started());
        if now.ms_since(written) < live_ms {
            let (time, seconds) = (format_time(written), live_ms / 1000);
            return Err(
                self.rejected(format!("is live: a cluster wrote to it at {time}, less than {seconds} s ago"))
            );
        }
        let has_backups = newest.is_some() && search.horizon <= newest;
        if !has_backups && !self.has_no_objects(&self.timeline.chunks_prefix()).await? {
            return Err(self.rejected(
                "may be live: it has the chunks of a cluster without backups; if that cluster is gone, use the provider's tools",
            ));
        }
        // Checking the pins is not enough: the pin of a stopped cluster expires, but its import still needs the source.
        for other in Self::all(&self.bucket).await? {
            if other.timeline.started() > self.timeline.started() && other.imports(self).await? {
                return Err(self
                    .rejected(format!("is pinned by the unfinished import of timeline {}", other.timeline)));
            }
        }
        Ok(())
    }

    /// Deletes all objects of an unused timeline, and the pins that it has stored in other timelines of this bucket.
    pub async fn delete(&self, now: Timestamp) -> Result<(), BackupError> {
        self.check_unused(now).await?;
        let key = self.timeline.start_key();
        if let Some(start) = self.object(&key).await? {
            self.bucket.delete(&key).await?;
            if let Err(error) = self.check_unpinned(now).await {
                self.bucket.put(&key, vec![start]).await?;
                return Err(error);
            }
        }
        for other in Self::all(&self.bucket).await? {
            other.unpin(&self.timeline).await?;
        }
        // Delete the chunks first and the journals second. Chunks without journals look like a running cluster that has only
        // tiered storage. If an interruption left that state, `check_unused` would reject the next attempt.
        self.delete_below(&self.timeline.chunks_prefix()).await?;
        self.delete_below(&self.timeline.prefix()).await
    }

    async fn delete_below(&self, prefix: &str) -> Result<(), BackupError> {
        let mut deleted = Vec::new();
        loop {
            let objects = self.bucket.list(prefix, None, OBJECTS_PER_LISTING).await?;
            if !objects.is_empty() && objects == deleted {
                return Err(self.rejected(format!("still lists objects in {prefix} after their deletion")));
            }
            concurrently(
                REQUESTS_MAX,
                objects.iter().map(|it| self.bucket.delete(&format!("{prefix}{}", it.name))),
            )
            .await?;
            if objects.len() < OBJECTS_PER_LISTING {
                return Ok(());
            }
            deleted = objects;
        }
    }

    async fn check_unpinned(&self, now: Timestamp) -> Result<(), BackupError> {
        if let Some(owner) = self.pinned_by(now).await? {
            return Err(self.rejected(format!(
                "is pinned by timeline {owner}; if its cluster is gone, delete that timeline or its objects in {}",
                self.timeline.pins_prefix()
            )));
        }
        Ok(())
    }

    async fn imports(&self, source: &Self) -> Result<bool, BackupError> {
        if self.is_imported().await? || !self.has_start().await? {
            return Ok(false);
        }
        Ok(self.plan().await?.is_some_and(|plan| plan.source == source.timeline))
    }

    async fn has_start(&self) -> Result<bool, BackupError> {
        Ok(self.object(&self.timeline.start_key()).await?.is_some())
    }
}

/// Returns the times of the last three ticks, newest first. The caller uses the longer gap between them as the backup interval.
/// One gap would not be enough: a long interval has an extra tick shortly before its end, so every second gap is short.
async fn last_ticks(search: &mut Search) -> Result<Vec<Timestamp>, BackupError> {
    let mut times: Vec<Timestamp> = Vec::new();
    for _ in 0..3 {
        let until = times.last().map_or(LATEST, |time| time.plus_ms(-1));
        times.extend(search.times(EARLIEST..=until, Order::NewestFirst, 1).await?);
    }
    Ok(times)
}
