//! Plans a restore, pins its sources and begins the new timeline.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{join, join_all, try_join, try_join3};
use milena_bucket::{Bucket, BucketError, Opener};
use milena_core::metadata::MetadataImage;
use milena_core::remote::{Plan, Timeline};
use milena_protocol::{LeaderEpoch, Timestamp};
use milena_storage::pack;

use super::choose::{check_horizon, choose};
use super::search::Search;
use super::{Backup, BackupError, READERS_MAX, Source, concurrently, damaged};

/// A restore skips this many leader epochs and producer ids. Clients may have seen newer ones than the backup has.
const SKIPPED_EPOCHS: i32 = 1000;
/// These are the ids of ten seconds. Until the clock has passed them, only the metadata log keeps new ids unique.
const SKIPPED_PRODUCER_IDS: i64 = 10_000_000;
/// A restore fails above these values, because the restored cluster could run out of epochs or producer ids.
const EPOCH_MAX: i32 = i32::MAX / 2;
const PRODUCER_ID_MAX: i64 = i64::MAX / 2;
const PROBES_PREFIX: &str = "probes/";

/// The values of the `restore.*` keys that select a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreSettings {
    /// The URL of the backup, if it is not the cluster's own.
    pub from: Option<String>,
    /// The timeline. The default is the newest one that can be restored.
    pub timeline: Option<Timeline>,
    /// The restore ignores journals after this time.
    pub time: Option<Timestamp>,
    /// Whether to restore all records that exist, even if transactions become incomplete.
    pub is_partial: bool,
    /// Records after the point are discarded without a choice only if the journals after the point span at most this time.
    pub discard_ms_max: Option<i64>,
}

impl RestoreSettings {
    /// Returns true if no key selects a backup.
    pub fn is_automatic(&self) -> bool {
        self.from.is_none() && self.timeline.is_none() && self.time.is_none()
    }
}

/// The highest leader epoch and producer id that earlier clusters are known to have used.
#[derive(Debug, Clone, Copy, Default)]
struct Used {
    epoch: LeaderEpoch,
    producer_id: i64,
}

impl Used {
    fn raise(&mut self, epoch: LeaderEpoch, producer_id: i64) {
        *self = Self { epoch: self.epoch.max(epoch), producer_id: self.producer_id.max(producer_id) };
    }
}

/// One attempt to restore: the new timeline, and the timelines from which it reads.
///
/// Each attempt needs a new timeline. A PUT of a `start` object can fail and still take effect later. In a reused timeline, it
/// would overwrite the plan of the next attempt.
#[derive(Debug, Clone)]
pub struct Attempt {
    /// The new timeline.
    pub own: Backup,
    /// The source, and the ancestors that the source still needs.
    pub sources: Vec<Backup>,
}

impl Attempt {
    /// Pins the sources, and writes the new timeline's `start` object. After a failure, these objects may exist.
    pub async fn begin(&self, plan: &Plan, cluster_id: &str) -> Result<(), BackupError> {
        let (Self { own, sources }, now) = (self, self.own.timeline.started());
        let encoded = plan.encode();
        // The plan has values from the bucket, which can be invalid. Check now that the brokers will be able to decode it.
        Plan::decode(encoded.clone()).map_err(|error| damaged(&plan.source.prefix(), error))?;
        let start = pack::encode_restored_start(cluster_id, &encoded)
            .map_err(|error| own.rejected(format!("cannot store its plan: {error}")))?;
        concurrently(READERS_MAX, sources.iter().map(|source| source.pin(&own.timeline, now))).await?;
        // Check the sources again. Garbage collection or `milena backup delete` may have started before the pins were stored.
        let mut time = plan.point.time;
        for source in sources {
            let ((), origin) = try_join(check_horizon(source, time), source.plan()).await?;
            time = origin.map_or(time, |origin| origin.point.time);
        }
        Ok(own.bucket.put(&own.timeline.start_key(), vec![start]).await?)
    }

    /// Deletes the pins and the `start` object that [`Self::begin`] wrote. Call it only if no cluster uses the new timeline.
    pub async fn discard(&self) -> Result<(), BackupError> {
        let Backup { bucket, timeline } = &self.own;
        let removals: Vec<_> = self.sources.iter().map(|source| source.unpin(timeline)).collect();
        // The requests can go to different buckets. If one bucket fails, the others must still be cleaned up.
        let (deleted, unpinned) = join(bucket.delete(&timeline.start_key()), join_all(removals)).await;
        deleted?;
        unpinned.into_iter().collect()
    }
}

/// Plans the restore into the new timeline `own`. Returns `None` if there is no backup. Writes at most a temporary test object.
pub async fn prepare(
    own: &Backup,
    opener: &Opener,
    settings: &RestoreSettings,
) -> Result<Option<(Attempt, Plan, MetadataImage)>, BackupError> {
    let (planned, own) = try_join(plan_restore(&own.bucket, opener, settings), own.sorted_last()).await?;
    let Some((plan, image)) = planned else {
        check_listing(&own, &own.timeline.to_string()).await?;
        return Ok(None);
    };
    let sources = Source::open(own.bucket.clone(), opener, plan.clone()).await?.backups();
    Ok(Some((Attempt { own, sources }, plan, image)))
}

/// Plans a restore for a cluster whose bucket is `own`, and writes nothing. If no backup is found, returns `None`, or an error if
/// `settings` ask for a specific backup.
pub async fn plan_restore(
    own: &Arc<dyn Bucket>,
    opener: &Opener,
    settings: &RestoreSettings,
) -> Result<Option<(Plan, MetadataImage)>, BackupError> {
    let (bucket, replaced) = match &settings.from {
        Some(url) => (opener(url)?, Backup::all(own).await?),
        None => (own.clone(), Vec::new()),
    };
    let backups = Backup::all(&bucket).await?;
    let chosen = choose(&bucket, backups.clone(), opener, settings);
    let (chosen, mut used, other) = try_join3(Box::pin(chosen), used_by(backups), used_by(replaced)).await?;
    let Some((mut plan, image)) = chosen else {
        if settings.is_automatic() {
            return Ok(None);
        }
        return Err(BackupError::Rejected(
            "no backup matches restore.from, restore.timeline and restore.time; see `milena backup list`"
                .to_owned(),
        ));
    };
    used.raise(other.epoch, other.producer_id);
    used.raise(plan.epoch, plan.next_producer_id);
    if used.epoch.0 > EPOCH_MAX || used.producer_id > PRODUCER_ID_MAX {
        return Err(damaged(&plan.source.prefix(), "a leader epoch or a producer id is too high"));
    }
    plan.url = plan.url.or_else(|| settings.from.clone());
    plan.epoch = LeaderEpoch(used.epoch.0 + SKIPPED_EPOCHS);
    plan.next_producer_id = used.producer_id + SKIPPED_PRODUCER_IDS;
    Ok(Some((plan, image)))
}

/// Returns the highest leader epoch and producer id in `backups`. Reads the newest timeline first, and stops after one that has
/// journals. Skips damaged objects, because the restored point may not need them.
async fn used_by(mut backups: Vec<Backup>) -> Result<Used, BackupError> {
    let mut used = Used::default();
    while let Some(backup) = backups.pop() {
        match backup.plan().await {
            Ok(Some(plan)) => used.raise(plan.epoch, plan.next_producer_id),
            Ok(None) | Err(BackupError::Bucket(BucketError::Damaged(_))) => {}
            Err(error) => return Err(error),
        }
        let mut search = Search::open(backup, None).await?;
        search.load_newest().await?;
        for journal in search.footers() {
            let epoch = journal.entries.iter().map(|entry| entry.epoch).max();
            used.raise(epoch.unwrap_or_default(), journal.next_producer_id);
        }
        if search.footers().next().is_some() {
            break;
        }
    }
    Ok(used)
}

/// Stores a test object, and fails unless a listing shows it. A server that is not an object store can look like an empty bucket,
/// and the cluster would then start without its data. Concurrent calls must use different values of `name`.
pub(super) async fn check_listing(own: &Backup, name: &str) -> Result<(), BackupError> {
    let key = format!("{PROBES_PREFIX}{name}");
    own.bucket.put(&key, vec![Bytes::new()]).await?;
    let listed = own.list(PROBES_PREFIX).await;
    own.bucket.delete(&key).await?;
    if listed?.iter().any(|object| object.name == name) {
        return Ok(());
    }
    Err(BucketError::Unreachable(format!(
        "{key} was stored but is not listed; check the URL and the endpoint"
    ))
    .into())
}
