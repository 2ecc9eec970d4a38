//! Chooses the timeline and the point of a restore. It examines the timelines from the newest to the oldest. For each timeline,
//! the first row that matches applies:
//!
//! | The timeline | Result |
//! |---|---|
//! | has no journals, and overlaps an older timeline | skipped: it is from an abandoned attempt to restore |
//! | has journals, and overlaps an older timeline | error: two clusters shared the URL |
//! | has too many journals after its last point, or in total if it has no point | error: see `discarded` |
//! | has a journal dated before its last point but written after it | error without `restore.time`: a clock was set back |
//! | was written by two copies of a cluster | error without `restore.time` |
//! | has a point | its newest point is restored |
//! | has no point, but a horizon or a finished import | error: it was in use, so older timelines are outdated |
//! | has no journals, although its other objects show that the backup ran | error: its journals were deleted |
//! | began with a restore | that restore is repeated, with the same source and point |
//! | otherwise | skipped |
//!
//! Two timelines *overlap* if the older one still received journals after the newer one began.

use std::sync::Arc;

use futures::future::try_join;
use milena_bucket::{Bucket, Opener};
use milena_core::metadata::MetadataImage;
use milena_core::remote::{MARGIN_MS_MAX, Plan, Point, Timeline};
use milena_protocol::{LeaderEpoch, Timestamp};

use super::ancestry::{Activity, Ancestry};
use super::discarded::check_discarded;
use super::plausibility::{check_clock, check_journals_exist};
use super::search::Search;
use super::{Backup, BackupError, READERS_MAX, RestoreSettings, concurrently, format_time, partial};

/// Returns the plan and the metadata of the restore, or `None` if no timeline has a backup. `backups` are the timelines of
/// `bucket`, oldest first. The caller must raise the plan's leader epoch and producer id, because clients may know higher ones.
pub(super) async fn choose(
    bucket: &Arc<dyn Bucket>,
    mut backups: Vec<Backup>,
    opener: &Opener,
    settings: &RestoreSettings,
) -> Result<Option<(Plan, MetadataImage)>, BackupError> {
    backups.retain(|it| settings.timeline.as_ref().is_none_or(|timeline| it.timeline == *timeline));
    let mut searches =
        concurrently(READERS_MAX, backups.into_iter().map(|it| open(it, settings.time))).await?;
    // A much earlier journal shows that the timeline began while a clock was ahead.
    searches.retain(|(it, ancestry, newest)| {
        ancestry.began <= it.limit || newest.is_some_and(|time| ancestry.began.ms_since(time) > MARGIN_MS_MAX)
    });
    let activity: Activity = searches
        .iter()
        .filter_map(|(it, _, newest)| Some((it.backup.timeline.clone(), (*newest)?)))
        .collect();
    while let Some((mut search, ancestry, newest)) = searches.pop() {
        let backup = search.backup.clone();
        // A `file://` bucket lists an empty directory as a timeline.
        if newest.is_none() && backup.is_empty().await? {
            continue;
        }
        check_has_start(&backup).await?;
        let origin = backup.plan().await?;
        // After a wrong clock, two timelines can have the requested time.
        let shares_time = |other: &&Timeline| {
            newest.is_some()
                && **other < backup.timeline
                && *ancestry.ahead.get(other).unwrap_or(&ancestry.began) > search.limit
        };
        if let Some(other) = activity.keys().find(shares_time) {
            return Err(
                backup.rejected(format!("and timeline {other} both have that time; set restore.timeline"))
            );
        }
        match (ancestry.overlapping(&backup.timeline, origin.as_ref(), newest.is_some(), &activity), newest) {
            (Some(other), Some(_)) => {
                return Err(backup.rejected(format!(
                    "and timeline {other} were alive at the same time; set restore.timeline"
                )));
            }
            (Some(_), None) => continue,
            (None, _) => {}
        }
        if let Some(restore) = own_plan(&mut search, origin.as_ref(), settings).await? {
            if settings.time.is_none() {
                check_no_conflict(&backup).await?;
                check_clock(&backup, &restore.0.point).await?;
            }
            return Ok(Some(restore));
        }
        check_never_had_points(&search).await?;
        check_journals_exist(&backup, origin.is_some()).await?;
        if let Some(plan) = origin {
            let bucket = match &plan.url {
                Some(url) => opener(url)?,
                None => bucket.clone(),
            };
            let (source, (node, time)) =
                (Backup { bucket, timeline: plan.source.clone() }, plan.point.metadata);
            check_horizon(&source, plan.point.time).await?;
            let image = source.metadata(node, time).await?;
            return Ok(Some((plan, image)));
        }
    }
    Ok(None)
}

/// Fails if garbage collection may have deleted objects of the point at `time`.
pub(super) async fn check_horizon(backup: &Backup, time: Timestamp) -> Result<(), BackupError> {
    if backup.horizon().await?.is_some_and(|horizon| horizon > time) {
        return Err(backup.rejected(format!("no longer keeps its backup of {}", format_time(time))));
    }
    Ok(())
}

/// A broker that still ran while its bucket was emptied leaves such a timeline.
async fn check_has_start(backup: &Backup) -> Result<(), BackupError> {
    let key = backup.timeline.start_key();
    let reason = format!(
        "lacks its object {key}; if you emptied the bucket on purpose, delete the remaining objects, or set \
         restore.enable=false to start empty; otherwise recover the object"
    );
    backup.object(&key).await?.map(drop).ok_or_else(|| backup.rejected(reason))
}

async fn check_no_conflict(backup: &Backup) -> Result<(), BackupError> {
    let reason =
        "was written by two copies of a cluster; set restore.time to a time before the second one started";
    backup.object(&backup.timeline.conflict_key()).await?.map_or(Ok(()), |_| Err(backup.rejected(reason)))
}

async fn open(
    backup: Backup,
    limit: Option<Timestamp>,
) -> Result<(Search, Ancestry, Option<Timestamp>), BackupError> {
    let (mut search, ancestry) = try_join(Search::open(backup.clone(), limit), backup.ancestry()).await?;
    let newest = search.newest().await?;
    Ok((search, ancestry, newest))
}

/// Plans the restore of the timeline's newest point. Returns `None` if it has no point.
async fn own_plan(
    search: &mut Search,
    origin: Option<&Plan>,
    settings: &RestoreSettings,
) -> Result<Option<(Plan, MetadataImage)>, BackupError> {
    let is_partial = settings.is_partial;
    let point = if is_partial { partial_point(search, origin).await? } else { search.last_point().await? };
    if point.is_none() || !is_partial {
        check_discarded(search, point.as_ref(), origin, settings).await?;
    }
    let Some(point) = point else { return Ok(None) };
    let image = search.image(point.metadata).await?;
    let epoch = point.partitions.values().map(|cut| cut.epoch).max().unwrap_or(LeaderEpoch(0));
    let (source, next_producer_id) = (search.backup.timeline.clone(), point.next_producer_id);
    Ok(Some((Plan { url: None, source, point, is_partial, epoch, next_producer_id }, image)))
}

async fn partial_point(search: &mut Search, origin: Option<&Plan>) -> Result<Option<Point>, BackupError> {
    let Some(mut point) = search.partial().await? else { return Ok(None) };
    check_horizon(&search.backup, point.time).await?;
    let image = search.image(point.metadata).await?;
    let unfinished = if search.backup.is_imported().await? { None } else { origin };
    if let Some(origin) = unfinished {
        partial::inherit(&mut point, &image, origin);
    }
    partial::extend(&search.backup, &mut point, &image, search.limit).await?;
    if unfinished.is_some_and(|origin| partial::lacks_restored_records(&point, &image, origin)) {
        search.reason = "some restored partitions exist only in its source".to_owned();
        return Ok(None);
    }
    Ok(Some(point))
}

/// Fails if the timeline has a horizon or a finished import, which shows that a cluster has used it. Called when no point was
/// found. Continuing with an older timeline would silently lose that cluster's records.
async fn check_never_had_points(search: &Search) -> Result<(), BackupError> {
    if search.horizon.is_some() || search.backup.is_imported().await? {
        return Err(search.backup.rejected(
            "has no backup of the requested time; set restore.timeline or restore.time to values from `milena backup list`, \
             or restore.enable=false to start empty",
        ));
    }
    Ok(())
}
