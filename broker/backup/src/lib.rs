//! Reads backups without a broker: finds the points of a timeline, plans a restore, and downloads the restored records.
//!
//! A restore first calls [`prepare()`], and then reads records through [`Source`]. `docs/development/style.md` defines the terms.
//! This crate spawns no task, and never treats a failed request as a missing object.

mod ancestry;
mod choices;
mod choose;
mod delete;
mod discarded;
mod index;
mod liveness;
mod partial;
mod pins;
mod plausibility;
mod prepare;
mod search;
pub mod source;
mod undamaged;

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use milena_core::metadata::MetadataImage;
use milena_core::metadata::history::Position;
use milena_core::remote::{Journal, JournalName, Plan, Point, Timeline, decode_metadata};
use milena_protocol::{NodeId, Timestamp};
use milena_storage::pack::{self, Kind};

pub use self::ancestry::Ancestry;
use self::index::{Index, Order};
pub use self::liveness::OtherWriters;
pub use self::prepare::{Attempt, RestoreSettings, plan_restore, prepare};
use self::search::Search;
pub use self::source::Source;
use self::source::retried;
use milena_bucket::{Bucket, BucketError, Object};

/// Limit for the objects in one listing. A longer listing is an error.
const LISTED_MAX: usize = 2 << 20;
/// Limit for the timelines of a bucket, and for the nodes of a timeline.
const PREFIXES_MAX: usize = 10_000;
/// Limit for the concurrent requests while one node's or one timeline's objects are read or deleted.
const REQUESTS_MAX: usize = 32;
/// Limit for the nodes or timelines that are read concurrently.
const READERS_MAX: usize = 8;
/// The first GET for a footer reads this many bytes from the end of the object.
const TAIL_BYTES: u64 = 64 << 10;
const EARLIEST: Timestamp = Timestamp(0);
const LATEST: Timestamp = Timestamp(i64::MAX);

/// Why a backup cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// A request failed, or an object is damaged or missing.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// The backup does not allow the operation. The text is for the administrator.
    #[error("{0}")]
    Rejected(String),
}

/// A handle for reading the objects of one timeline.
#[derive(Debug, Clone)]
pub struct Backup {
    /// The bucket that has the timeline.
    pub bucket: Arc<dyn Bucket>,
    /// The timeline.
    pub timeline: Timeline,
}

impl Backup {
    /// Lists the timelines of a bucket, oldest first.
    pub async fn all(bucket: &Arc<dyn Bucket>) -> Result<Vec<Self>, BackupError> {
        let timelines = prefixes(bucket, "").await?.into_iter().filter_map(|name| Timeline::parse(&name));
        Ok(timelines.map(|timeline| Self { bucket: bucket.clone(), timeline }).collect())
    }

    /// Returns the newest timeline of this bucket that has journals.
    pub async fn newest_with_journals(&self) -> Result<Option<Self>, BackupError> {
        for backup in Self::all(&self.bucket).await?.into_iter().rev() {
            if !backup.has_no_objects(&backup.timeline.journals_prefix()).await? {
                return Ok(Some(backup));
            }
        }
        Ok(None)
    }

    /// Returns whether the timeline has no object.
    pub async fn is_empty(&self) -> Result<bool, BackupError> {
        self.has_no_objects(&self.timeline.prefix()).await
    }

    /// Returns the plan of the restore that began this timeline, if any. A missing `start` object is an error.
    pub async fn plan(&self) -> Result<Option<Plan>, BackupError> {
        let key = self.timeline.start_key();
        let plan = pack::start_plan(&self.required(&key).await?).map_err(|error| damaged(&key, error))?;
        plan.map(|plan| Plan::decode(plan).map_err(|error| damaged(&key, error))).transpose()
    }

    /// Returns whether this timeline has copied all objects that it needs from its source.
    pub async fn is_imported(&self) -> Result<bool, BackupError> {
        Ok(self.object(&self.timeline.imported_key()).await?.is_some())
    }

    /// Lists the nodes that have journals, in ascending order.
    pub async fn nodes(&self) -> Result<Vec<NodeId>, BackupError> {
        let names = prefixes(&self.bucket, &self.timeline.journals_prefix()).await?;
        let mut nodes: Vec<NodeId> = names.iter().filter_map(|name| name.parse().ok().map(NodeId)).collect();
        nodes.sort();
        nodes.dedup();
        Ok(nodes)
    }

    /// Lists a node's journals with their sizes, in ascending order.
    pub async fn journals(
        &self,
        node: NodeId,
        times: RangeInclusive<Timestamp>,
    ) -> Result<Vec<(JournalName, u64)>, BackupError> {
        let journals = Index::new(self.clone(), node).scan(times, Order::OldestFirst, LISTED_MAX).await?;
        below_limit(journals, LISTED_MAX, &self.timeline.journals_prefix())
    }

    /// Lists up to `count_max` journals of a node that are older than `before`, starting with the oldest.
    pub async fn oldest_journals(
        &self,
        node: NodeId,
        before: Timestamp,
        count_max: usize,
    ) -> Result<Vec<JournalName>, BackupError> {
        let times = EARLIEST..=before.plus_ms(-1);
        let journals = Index::new(self.clone(), node).scan(times, Order::OldestFirst, count_max).await?;
        Ok(journals.into_iter().map(|(name, _)| name).collect())
    }

    /// Reads a journal's footer. The error is [`BucketError::NotFound`] if the journal was deleted after the listing.
    pub async fn journal(&self, name: JournalName, size_bytes: u64) -> Result<Journal, BackupError> {
        let key = self.timeline.journal_key(name);
        let tail = self.tail(&key, size_bytes).await?;
        let payload = pack::unwrap_footer(Kind::Journal, &tail).map_err(|error| damaged(&key, error))?;
        let journal = Journal::decode(payload).map_err(|error| damaged(&key, error))?;
        if journal.name == name {
            Ok(journal)
        } else {
            Err(damaged(&key, "the footer names another journal"))
        }
    }

    /// Returns the position in the metadata history of each node's newest journal. Skips damaged journals.
    pub async fn journal_positions(&self) -> Result<Vec<Position>, BackupError> {
        let reads = self
            .newest_journals()
            .await?
            .into_iter()
            .map(|(name, size_bytes)| self.journal_position(name, size_bytes));
        Ok(concurrently(READERS_MAX, reads).await?.into_iter().flatten().collect())
    }

    async fn newest_journals(&self) -> Result<Vec<(JournalName, u64)>, BackupError> {
        let newest = |node| async move {
            Index::new(self.clone(), node).scan(EARLIEST..=LATEST, Order::NewestFirst, 1).await
        };
        Ok(concurrently(READERS_MAX, self.nodes().await?.into_iter().map(newest)).await?.concat())
    }

    async fn journal_position(
        &self,
        name: JournalName,
        size_bytes: u64,
    ) -> Result<Option<Position>, BackupError> {
        match self.tail(&self.timeline.journal_key(name), size_bytes).await {
            Err(BackupError::Bucket(error)) if source::is_damage(&error) => Ok(None),
            tail => Ok(pack::journal_position(&tail?).and_then(Position::parse)),
        }
    }

    /// Reads the metadata that a node stored at `time`.
    pub async fn metadata(&self, node: NodeId, time: Timestamp) -> Result<MetadataImage, BackupError> {
        let key = self.timeline.metadata_key(node, time);
        let object = self.required(&key).await?;
        let payload = pack::unwrap_footer(Kind::Metadata, &object).map_err(|error| damaged(&key, error))?;
        decode_metadata(payload).map_err(|error| damaged(&key, error))
    }

    /// Returns the horizon, if one is stored.
    pub async fn horizon(&self) -> Result<Option<Timestamp>, BackupError> {
        let objects = self.list(&self.timeline.horizon_prefix()).await?;
        Ok(objects.iter().filter_map(|object| object.name.parse().ok().map(Timestamp)).max())
    }

    /// Returns the point at exactly `time`. The error is [`BackupError::Rejected`] if there is none.
    pub async fn point_at(&self, time: Timestamp) -> Result<Point, BackupError> {
        Search::open(self.clone(), None).await?.point_at(time).await
    }

    /// Searches for the newest point between the horizon and `until`. It tests all journal times of the last minute, but only a
    /// sample of the earlier ones. So it can miss a point, and return an older one or `None`.
    pub async fn last_point(&self, until: Option<Timestamp>) -> Result<Option<Point>, BackupError> {
        Search::open(self.clone(), until).await?.last_point().await
    }

    /// Returns the values of `restore.time` that select the oldest and the newest point.
    pub async fn range(&self) -> Result<Option<(Timestamp, Timestamp)>, BackupError> {
        Search::open(self.clone(), None).await?.range().await
    }

    fn rejected(&self, predicate: impl Display) -> BackupError {
        BackupError::Rejected(format!("timeline {} {predicate}", self.timeline))
    }

    async fn has_no_objects(&self, prefix: &str) -> Result<bool, BackupError> {
        Ok(retried(|| self.bucket.list(prefix, None, 1)).await?.is_empty())
    }

    async fn object(&self, key: &str) -> Result<Option<Bytes>, BackupError> {
        match retried(|| self.bucket.get(key, None)).await {
            Err(BucketError::NotFound) => Ok(None),
            result => Ok(Some(result?)),
        }
    }

    async fn required(&self, key: &str) -> Result<Bytes, BackupError> {
        self.object(key).await?.ok_or_else(|| damaged(key, "the object is missing"))
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Object>, BackupError> {
        below_limit(retried(|| self.bucket.list(prefix, None, LISTED_MAX)).await?, LISTED_MAX, prefix)
    }

    /// Reads enough bytes from the end of an object to include its footer.
    async fn tail(&self, key: &str, size_bytes: u64) -> Result<Bytes, BackupError> {
        let last = |bytes: u64| self.bucket.get(key, Some(size_bytes.saturating_sub(bytes)..size_bytes));
        let tail = retried(|| last(TAIL_BYTES)).await?;
        let footer_bytes = pack::footer_bytes(&tail).map_err(|error| damaged(key, error))?;
        Ok(if footer_bytes <= tail.len() { tail } else { retried(|| last(footer_bytes as u64)).await? })
    }
}

/// Formats a time as RFC 3339, or as milliseconds if it is outside that format's range.
pub fn format_time(time: Timestamp) -> String {
    jiff::Timestamp::from_millisecond(time.0).map_or_else(|_| time.to_string(), |time| format!("{time:.3}"))
}

fn damaged(key: &str, reason: impl Display) -> BackupError {
    BucketError::Damaged(format!("{key}: {reason}")).into()
}

async fn prefixes(bucket: &Arc<dyn Bucket>, prefix: &str) -> Result<Vec<String>, BackupError> {
    let mut names = below_limit(retried(|| bucket.list_prefixes(prefix)).await?, PREFIXES_MAX, prefix)?;
    names.sort();
    Ok(names)
}

fn below_limit<T>(entries: Vec<T>, count_max: usize, prefix: &str) -> Result<Vec<T>, BackupError> {
    if entries.len() >= count_max {
        return Err(damaged(prefix, format!("the listing reaches the limit of {count_max} entries")));
    }
    Ok(entries)
}

/// Runs up to `count_max` of the calls at a time, and returns their results in order.
fn concurrently<'a, T: Send + 'a, E: Send + 'a, F: Future<Output = Result<T, E>> + Send + 'a>(
    count_max: usize,
    calls: impl Iterator<Item = F>,
) -> BoxFuture<'a, Result<Vec<T>, E>> {
    let calls: Vec<F> = calls.collect();
    Box::pin(stream::iter(calls).buffered(count_max).try_collect::<Vec<T>>())
}

#[cfg(test)]
mod tests;
