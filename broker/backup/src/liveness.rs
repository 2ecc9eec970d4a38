//! Prevents a new timeline while other brokers write to the URL. They belong to a second cluster, or have lost their controllers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::try_join;
use milena_core::clamp;
use milena_core::remote::{JournalName, MARGIN_MS_MAX};
use milena_protocol::{NodeId, Timestamp};
use tokio::time::{Instant, sleep};

use super::ancestry::{Activity, Ancestry};
use super::prepare::check_listing;
use super::{Backup, BackupError, EARLIEST, LATEST, READERS_MAX, concurrently};

/// The time that the upload of a journal is expected to take.
const UPLOAD_MS: i64 = 500;
/// Brokers that keep writing for this time are not being stopped. They own the URL, also when they pause later.
const OWNED_AFTER_MS: i64 = 120_000;

/// The other writers of a URL, as one process has seen them in its attempts to begin a timeline.
#[derive(Debug, Default)]
pub struct OtherWriters {
    first_seen: Option<Timestamp>,
    own_url: bool,
}

impl OtherWriters {
    /// Fails while other brokers write journals to the bucket of `own`, and for good once they own the URL.
    pub async fn check(
        &mut self,
        own: &Backup,
        interval_ms: i64,
        extra_wait: Duration,
    ) -> Result<Ancestry, BackupError> {
        let result = check_stopped(own, interval_ms, extra_wait).await;
        match result {
            Err(BackupError::Rejected(_)) => {
                let now = own.timeline.started();
                self.own_url |= now.ms_since(*self.first_seen.get_or_insert(now)) >= OWNED_AFTER_MS;
            }
            Ok(_) if self.own_url => {
                let reason = "object.storage.url belongs to other brokers, which may only be pausing; give this cluster its \
                              own URL, or restart its controllers if those brokers are gone";
                return Err(BackupError::Rejected(reason.to_owned()));
            }
            _ => {}
        }
        result
    }
}

/// Fails if a cluster still writes journals to the bucket of `own`.
///
/// This call waits until the next journal is overdue, and fails if one appears. It watches each timeline with a recent journal.
/// Clocks can be wrong, so it always watches the last one with journals too.
///
/// The caller sets `extra_wait` after a failed attempt to restore. The bucket may have been down, so running brokers may have no
/// recent journal. This call then checks that the bucket accepts a write, waits in any case, and adds `extra_wait` to the wait.
pub(super) async fn check_stopped(
    own: &Backup,
    interval_ms: i64,
    extra_wait: Duration,
) -> Result<Ancestry, BackupError> {
    let (backups, now) = (Backup::all(&own.bucket).await?, own.timeline.started());
    if !extra_wait.is_zero() && !backups.is_empty() {
        check_listing(own, &format!("{}-retry", own.timeline)).await?;
    }
    let times = concurrently(READERS_MAX, backups.iter().map(newest_journals)).await?;
    let (mut ahead, mut checks) = (Activity::new(), Vec::new());
    for (backup, times) in backups.into_iter().zip(times).rev() {
        let Some(newest) = times.values().copied().max() else { continue };
        if newest > now {
            ahead.insert(backup.timeline.clone(), newest);
        }
        if checks.is_empty()
            || !extra_wait.is_zero()
            || now.ms_since(newest) <= interval_ms.saturating_add(MARGIN_MS_MAX)
        {
            checks.push(check_timeline(backup, times, now, interval_ms, extra_wait));
        }
    }
    concurrently(READERS_MAX, checks.into_iter()).await?;
    Ok(Ancestry { began: now, ahead })
}

/// Returns the time of each node's newest journal.
async fn newest_journals(backup: &Backup) -> Result<BTreeMap<NodeId, Timestamp>, BackupError> {
    Ok(backup.newest_journals().await?.into_iter().map(|(name, _)| (name.node, name.time)).collect())
}

async fn check_timeline(
    backup: Backup,
    times: BTreeMap<NodeId, Timestamp>,
    now: Timestamp,
    interval_ms: i64,
    extra_wait: Duration,
) -> Result<(), BackupError> {
    let margin_ms = interval_ms.saturating_add(MARGIN_MS_MAX);
    // A delayed upload keeps the old time of its tick. So start the listing shortly before each node's newest journal.
    let starts: Vec<_> =
        times.iter().map(|(node, time)| (*node, now.min(*time).plus_ms(-margin_ms))).collect();
    let known = journals_from(&backup, starts.clone()).await?;
    let listed_at = Instant::now();
    let newest = known.iter().map(|name| name.time).max().unwrap_or(now);
    // Wait until the next journal is due. Clocks can be wrong, so limit this estimate: at most one interval, and at least
    // `UPLOAD_MS` if the interval is that long.
    let due_ms =
        interval_ms.saturating_sub(now.ms_since(newest)).clamp(UPLOAD_MS.min(interval_ms), interval_ms);
    let wait = clamp::millis(due_ms.saturating_add(UPLOAD_MS)) + extra_wait;
    tracing::info!(timeline = %backup.timeline, ?wait, "checking that the brokers of the backup have stopped");
    sleep(wait.saturating_sub(listed_at.elapsed())).await;
    let (mut current, all_nodes) = try_join(journals_from(&backup, starts), backup.nodes()).await?;
    let new_nodes = all_nodes.into_iter().filter(|node| !times.contains_key(node));
    let starts = new_nodes.map(|node| (node, EARLIEST)).collect();
    current.extend(journals_from(&backup, starts).await?);
    let running: BTreeSet<i32> = current.difference(&known).map(|name| name.node.0).collect();
    if running.is_empty() {
        return Ok(());
    }
    Err(backup.rejected(format!(
        "is still written by the brokers {running:?}; if they are another cluster, stop this one and give it its own \
         object.storage.url; otherwise recover the controllers' metadata log, or stop all old nodes to restore the backup"
    )))
}

async fn journals_from(
    backup: &Backup,
    starts: Vec<(NodeId, Timestamp)>,
) -> Result<BTreeSet<JournalName>, BackupError> {
    let listings = concurrently(
        READERS_MAX,
        starts.into_iter().map(|(node, from)| backup.journals(node, from..=LATEST)),
    )
    .await?;
    Ok(listings.into_iter().flatten().map(|(name, _)| name).collect())
}
