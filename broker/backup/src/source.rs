//! Reads the records that a plan restores.
//!
//! | module | job |
//! |---|---|
//! | `layout` | finds the compacted copy, chunks and journals that hold a range of offsets |
//! | `download` | reads and verifies them, and changes or adds transaction markers as the plan says |
//!
//! The source can itself come from a restore. If its import is unfinished, the older records are read from the ancestor.
//! If no object contains a restored offset, the read fails. It never skips the offset.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use milena_bucket::{Bucket, BucketError, Opener, Reply};
use milena_core::fetcher::Key;
use milena_core::remote::{CHUNKS_MAX, Chunk, PartitionCut, Plan};
use milena_protocol::Offset;
use milena_protocol::records::RecordBatch;

use super::{Backup, BackupError};

mod download;
mod layout;

pub use download::{Piece, check_footer, decode_chunk, download, read_object};
pub use layout::Layout;

/// Limit for the number of timelines that a restore reads. It also stops a cycle of plans that refer to each other.
const LEVELS_MAX: usize = 256;
/// Limit for the partitions that are processed together, which bounds the memory for their lists of objects.
pub const PARTITIONS_MAX: usize = 1024;
/// Limit for the concurrent listings of one call.
pub const LISTS_MAX: usize = 64;
/// Limit for the concurrent GETs of one call.
const GETS_MAX: usize = 128;
/// A listing of one partition fails above this number of objects.
const OBJECTS_MAX: usize = 2 * CHUNKS_MAX;
/// Limit for the attempts of one request. A download has thousands of requests, so a single failure must not end it.
const ATTEMPTS_MAX: u32 = 5;
/// The delay before the second attempt. It then doubles.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The plan of a restore, and the timelines that have its records.
pub struct Source {
    /// The source, then its ancestors. Never empty.
    levels: Vec<Level>,
}

/// A plan and the timeline that it restores.
struct Level {
    backup: Backup,
    plan: Plan,
}

/// A range of offsets of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Extent {
    /// The partition.
    pub key: Key,
    /// The range.
    pub offsets: Range<Offset>,
}

impl Source {
    /// Opens the source of `plan` and its ancestors. `holder` is the bucket that stores `plan`. The source is in the same bucket,
    /// unless the plan names another URL.
    ///
    /// # Errors
    /// Fails if the `start` object of one of these timelines cannot be read.
    pub async fn open(
        mut holder: Arc<dyn Bucket>,
        opener: &Opener,
        plan: Plan,
    ) -> Result<Arc<Self>, BackupError> {
        let (mut levels, mut next) = (Vec::new(), Some(plan));
        while let Some(plan) = next {
            if levels.len() == LEVELS_MAX {
                return Err(BackupError::Rejected(format!(
                    "the backup depends on more than {LEVELS_MAX} timelines"
                )));
            }
            if let Some(url) = &plan.url {
                holder = opener(url)?;
            }
            let backup = Backup { bucket: holder.clone(), timeline: plan.source.clone() };
            let (earlier, is_imported) =
                futures::future::try_join(backup.plan(), backup.is_imported()).await?;
            next = earlier.filter(|_| !is_imported);
            levels.push(Level { backup, plan });
        }
        Ok(Arc::new(Self { levels }))
    }

    /// Returns the plan of the restore.
    pub fn plan(&self) -> &Plan {
        &self.levels[0].plan
    }

    /// Returns the source, and then each ancestor that it still needs.
    pub fn backups(&self) -> Vec<Backup> {
        self.levels.iter().map(|level| level.backup.clone()).collect()
    }

    /// Streams the verified batches of the partitions `keys`, with transaction markers changed and added as the plan says.
    ///
    /// Partitions are interleaved, but each one's batches are in order. Its first batch can begin below the log start. A
    /// partition without batches yields no item. The stream ends after its first error.
    pub fn read(
        self: &Arc<Self>,
        keys: Vec<Key>,
    ) -> BoxStream<'static, Result<(Key, Vec<RecordBatch>), BackupError>> {
        self.read_skipping(keys, |_, _| false)
    }

    /// Like [`Self::read`], but continues after the damage for which `skips` returns true. It then leaves out the batches of a
    /// damaged object, or a partition whose objects cannot be located.
    pub fn read_skipping(
        self: &Arc<Self>,
        keys: Vec<Key>,
        skips: fn(Key, &BucketError) -> bool,
    ) -> BoxStream<'static, Result<(Key, Vec<RecordBatch>), BackupError>> {
        let groups: Vec<_> =
            keys.chunks(PARTITIONS_MAX).map(|keys| self.clone().read_group(keys.to_vec(), skips)).collect();
        let items = stream::iter(groups).buffered(1).flatten().boxed();
        stream::unfold(Some(items), |items| async move {
            let mut items = items?;
            let item = items.next().await?;
            let rest = item.is_ok().then_some(items);
            Some((item.map_err(BackupError::from), rest))
        })
        .boxed()
    }

    async fn read_group(
        self: Arc<Self>,
        keys: Vec<Key>,
        skips: fn(Key, &BucketError) -> bool,
    ) -> BoxStream<'static, Result<(Key, Vec<RecordBatch>), BucketError>> {
        let is_skipped = move |key, error: &BucketError| is_damage(error) && skips(key, error);
        let located = self.locate_logs(&keys).await.and_then(|layouts| {
            let kept = keys
                .into_iter()
                .zip(layouts)
                .filter(|(key, it)| !it.as_ref().is_err_and(|it| is_skipped(*key, it)));
            kept.map(|(key, layout)| Ok((key, layout?))).collect()
        });
        let (keys, layouts): (Vec<_>, Vec<_>) = match located {
            Ok(located) => located,
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        let items = download(layouts).filter_map(move |(index, piece)| {
            let item = piece.map(|piece| (!piece.batches.is_empty()).then_some((keys[index], piece.batches)));
            std::future::ready(
                item.transpose().filter(|it| !it.as_ref().is_err_and(|it| is_skipped(keys[index], it))),
            )
        });
        items.boxed()
    }

    async fn locate_logs(&self, keys: &[Key]) -> Result<Vec<Result<Layout, BucketError>>, BucketError> {
        let mut extents = Vec::new();
        for &key in keys {
            let cut = self.plan().point.partitions.get(&key).ok_or_else(|| missing(key, Offset::ZERO))?;
            extents.push(Extent { key, offsets: cut.log_start..cut.restored_end() });
        }
        self.locate(&extents).await
    }

    /// Returns the cut of a partition that gets a remote part. Returns `None` if the partition is downloaded or not in the plan.
    pub fn remote_cut(&self, key: Key) -> Option<&PartitionCut> {
        self.levels[0].remote_cut(key)
    }

    /// Lists the inherited chunks of a partition, each with the timeline that stores it.
    pub async fn inherited(&self, key: Key) -> Result<Vec<(Chunk, &Backup)>, BucketError> {
        let mut found = BTreeMap::new();
        for (backup, end) in self.inherited_ends(key) {
            for chunk in list_chunks(&backup.bucket, &backup.timeline.partition_prefix(key)).await? {
                // If several timelines have the chunk, use the oldest timeline. Newer ones have copies, which can be incomplete.
                if chunk.end <= end && self.is_in_history(key, chunk) {
                    found.insert(Chunk { size_bytes: 0, ..chunk }, (chunk, backup));
                }
            }
        }
        Ok(found.into_values().collect())
    }

    /// Returns the timelines that can have the inherited chunk `chunk`, oldest first.
    pub fn holders(&self, key: Key, chunk: Chunk) -> Vec<&Backup> {
        let ends = self.inherited_ends(key).into_iter().rev();
        ends.filter(|(_, end)| chunk.end <= *end && self.is_in_history(key, chunk)).map(|it| it.0).collect()
    }

    /// Returns the source and its ancestors, each with an offset. Only chunks that end at or below that offset are inherited.
    ///
    /// The offset is at most `chunked` of the cut, because later chunks may have been written after the point. Their footers
    /// could then have a log start offset that is too high for the restored log.
    fn inherited_ends(&self, key: Key) -> Vec<(&Backup, Offset)> {
        let mut end = Offset(i64::MAX);
        let ends = self.levels.iter().map_while(|level| {
            let cut = level.remote_cut(key)?;
            end = end.min(cut.unchanged_end()).min(cut.chunked);
            (cut.log_start < end).then_some((&level.backup, end))
        });
        ends.collect()
    }

    fn is_in_history(&self, key: Key, chunk: Chunk) -> bool {
        self.remote_cut(key).is_some_and(|cut| {
            chunk.end > cut.log_start && cut.epochs.binary_search_by_key(&chunk.epoch, |it| it.0).is_ok()
        })
    }
}

impl Level {
    fn remote_cut(&self, key: Key) -> Option<&PartitionCut> {
        self.plan.point.partitions.get(&key).filter(|cut| !cut.is_downloaded)
    }
}

/// Lists all chunks below `prefix`.
pub async fn list_chunks(bucket: &Arc<dyn Bucket>, prefix: &str) -> Result<Vec<Chunk>, BucketError> {
    let objects = retried(|| bucket.list(prefix, None, OBJECTS_MAX + 1)).await?;
    if objects.len() > OBJECTS_MAX {
        return Err(BucketError::Damaged(format!("{prefix} has more than {OBJECTS_MAX} objects")));
    }
    Ok(objects.iter().filter_map(|object| Chunk::parse(&object.name, object.size_bytes)).collect())
}

/// Sends a request up to [`ATTEMPTS_MAX`] times while the bucket is unreachable.
pub async fn retried<T>(request: impl Fn() -> Reply<T>) -> Result<T, BucketError> {
    for attempt in 0..ATTEMPTS_MAX - 1 {
        match request().await {
            Err(BucketError::Unreachable(_)) => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_DELAY * 2_u32.pow(attempt)).await;
    }
    request().await
}

/// Runs up to `count_max` futures at a time, and yields their outputs in order.
pub fn concurrently<'a, F>(count_max: usize, futures: impl Iterator<Item = F>) -> BoxStream<'a, F::Output>
where
    F: Future + Send + 'a,
    F::Output: Send + 'a,
{
    stream::iter(futures.collect::<Vec<F>>()).buffered(count_max).boxed()
}

/// Returns whether the error concerns only one object. Work on other partitions can then continue.
pub fn is_damage(error: &BucketError) -> bool {
    matches!(error, BucketError::NotFound | BucketError::Damaged(_))
}

/// Converts a [`BackupError`] to a [`BucketError`]. `Rejected` becomes `Damaged`.
pub fn bucket_error(error: BackupError) -> BucketError {
    match error {
        BackupError::Bucket(error) => error,
        BackupError::Rejected(reason) => BucketError::Damaged(reason),
    }
}

/// Returns the error for a restored offset that no object contains.
pub fn missing(key: Key, offset: Offset) -> BucketError {
    let Key { topic_id, partition } = key;
    BucketError::Damaged(format!(
        "the backup lacks offset {offset} of topic {topic_id}, partition {partition}"
    ))
}

#[cfg(any(test, feature = "fixture"))]
pub mod fixture;
#[cfg(test)]
mod tests;
