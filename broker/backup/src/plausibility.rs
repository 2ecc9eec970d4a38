//! Detects two faults that would make a restore silently miss the newest data: a clock was set back, or journals were deleted.
//! Each run stores a metadata object just before its first journal. Both checks use these objects to find when brokers ran.

use futures::future::try_join;
use milena_bucket::BucketError;
use milena_core::remote::{Chunk, Point};
use milena_protocol::{NodeId, Offset, Timestamp};

use super::index::{Index, Order};
use super::search::DISCARDED_MS_MAX;
use super::source::retried;
use super::{Backup, BackupError, EARLIEST, REQUESTS_MAX, concurrently, format_time};

/// [`check_clock`] samples at most this many metadata objects.
const SAMPLED_METADATA_MAX: usize = 16;
const SAMPLED_CHUNKS_MAX: usize = 1000;
/// [`metadata_offset`] reads at most this many journals of one tick.
const JOURNALS_PER_TIME_MAX: usize = 4;
/// With a working bucket, a broker stores its first journal within this time after its first metadata object.
const FIRST_JOURNAL_MS: i64 = 1000;

/// Fails if a broker restarted with its clock set back, so that its newest journals are dated before `point`. Metadata offsets
/// only rise, so they show the true order. The check fails if a much earlier date has a higher metadata offset than `point`.
pub(super) async fn check_clock(backup: &Backup, point: &Point) -> Result<(), BackupError> {
    let node = point.metadata.0;
    let mut times = metadata_times(backup, &format!("{}{node}/", backup.timeline.metadata_prefix())).await?;
    times.retain(|time| point.time.ms_since(*time) > DISCARDED_MS_MAX);
    Order::NewestFirst.sort(&mut times);
    times.truncate(SAMPLED_METADATA_MAX);
    if times.is_empty() {
        return Ok(());
    }
    let earlier = concurrently(REQUESTS_MAX, times.iter().map(|time| metadata_offset(backup, node, *time)));
    let (at_point, earlier) = try_join(metadata_offset(backup, node, point.time), earlier).await?;
    let newer = earlier.into_iter().zip(times).find(|(offset, _)| at_point.is_some() && *offset > at_point);
    let Some((_, time)) = newer else { return Ok(()) };
    Err(backup.rejected(format!(
        "has newer data at {} than at its last point {}, because the clock of broker {node} was set back; \
         set restore.time to the time at which the cluster stopped",
        format_time(time),
        format_time(point.time)
    )))
}

/// Fails if the timeline has no journals, although its other objects show that the backup ran long enough to write some.
pub(super) async fn check_journals_exist(backup: &Backup, is_restored: bool) -> Result<(), BackupError> {
    let (journals, chunks) = (backup.timeline.journals_prefix(), backup.timeline.chunks_prefix());
    let mut times = metadata_times(backup, &backup.timeline.metadata_prefix()).await?;
    let Some(first) = times.iter().copied().min() else { return Ok(()) };
    if !backup.has_no_objects(&journals).await? {
        return Ok(());
    }
    let objects = retried(|| backup.bucket.list(&chunks, None, SAMPLED_CHUNKS_MAX)).await?;
    times.extend(
        objects
            .iter()
            .filter_map(|it| Some(Chunk::parse(it.name.rsplit('/').next()?, it.size_bytes)?.written)),
    );
    // An object written long after the first metadata object shows that the cluster kept running. If it also had new records,
    // it soon wrote a journal. Chunks prove new records, except after a restore, which imports chunks. Without that proof,
    // use the longer limit.
    let span_ms_max = if is_restored || objects.is_empty() { DISCARDED_MS_MAX } else { FIRST_JOURNAL_MS };
    if times.iter().all(|time| time.ms_since(first) <= span_ms_max) {
        return Ok(());
    }
    Err(backup.rejected(format!(
        "has objects of a backup but no journals; recover the objects in {journals}, \
         or set restore.timeline to an older timeline, or restore.enable=false to start empty"
    )))
}

async fn metadata_times(backup: &Backup, prefix: &str) -> Result<Vec<Timestamp>, BackupError> {
    let objects = backup.list(prefix).await?;
    Ok(objects.iter().filter_map(|it| it.name.rsplit('/').next()?.parse().ok().map(Timestamp)).collect())
}

/// Returns the highest metadata offset in the node's last tick up to `time`. Skips damaged journals, because the restore may not
/// need them.
async fn metadata_offset(
    backup: &Backup,
    node: NodeId,
    time: Timestamp,
) -> Result<Option<Offset>, BackupError> {
    let mut listed = Index::new(backup.clone(), node)
        .scan(EARLIEST..=time, Order::NewestFirst, JOURNALS_PER_TIME_MAX)
        .await?;
    let last = listed.first().map(|it| it.0.time);
    listed.retain(|it| Some(it.0.time) == last);
    let mut highest: Option<Offset> = None;
    for (name, size_bytes) in listed {
        match backup.journal(name, size_bytes).await {
            Ok(journal) => highest = highest.max(Some(journal.metadata_offset)),
            Err(BackupError::Bucket(BucketError::NotFound | BucketError::Damaged(_))) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(highest)
}
