//! A restore begins here: the first active controller of a new cluster looks for a backup before it writes any metadata.
//!
//! The leader of an empty metadata log keeps its controller inactive until this task has a result. The task does not run on the
//! quorum's thread, so elections and fetches continue. It retries after every error of the bucket, because only a successful
//! search shows that there is no backup. A loss of leadership cancels the search, and the next leader starts its own.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytestring::ByteString;
use futures::future::join;
use milena_backup::{Attempt, Backup, BackupError, OtherWriters};
use milena_bucket::BucketError;
use milena_core::config::broker::tier::BACKUP_INTERVAL_MS;
use milena_core::metadata::MetadataImage;
use milena_core::remote::{Restoration, Timeline, pause_mirrors, restored_records};
use milena_protocol::{LeaderEpoch, MetadataRecord};
use tokio::sync::{mpsc, oneshot, watch};

use super::worker::wall_clock;
use super::{Command, registration};
use crate::config::Config;
use crate::metrics::ObjectStorageMetrics;
use crate::metrics::bucket::{metered, metered_opener};
use crate::runtime::task;

/// The pause after a failed search starts at the minimum, and doubles up to the maximum.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(200);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A failed search adds this time to the check for running old brokers. They retry a failed upload within 5 seconds.
const EXTRA_WAIT_MIN: Duration = Duration::from_secs(6);
const EXTRA_WAIT_MAX: Duration = Duration::from_secs(15);
/// An abandoned restore's objects are deleted after each of these pauses, because a DELETE can fail, and a PUT can arrive late.
const DISCARD_PAUSES_SECONDS: &[u64] = &[0, 10, 80, 300];

/// The reason why a search has no result.
#[derive(Debug, Clone)]
pub(super) struct RestoreError {
    pub(super) message: String,
    /// `None` if the backup or the settings were rejected.
    pub(super) cause: Option<BucketError>,
}

/// The task that searches for a backup, and passes the restored metadata to the quorum.
pub(super) struct Restorer {
    pub(super) config: Arc<Config>,
    pub(super) cluster_id: ByteString,
    pub(super) mailbox: mpsc::WeakSender<Command>,
    pub(super) committed: watch::Receiver<Arc<MetadataImage>>,
    pub(super) metrics: Arc<ObjectStorageMetrics>,
    pub(super) error: watch::Sender<Option<RestoreError>>,
}

impl Restorer {
    /// Runs until the quorum stops. `requests` has the quorum epoch while this node, as the leader, waits for a search.
    pub(super) async fn run(self, mut requests: watch::Receiver<Option<LeaderEpoch>>) {
        // Keep these values across elections, because the fault that made a search fail can also cause an election.
        let (mut extra_wait, mut writers) = (Duration::ZERO, OtherWriters::default());
        loop {
            let epoch = *requests.borrow_and_update();
            let changed = tokio::select! {
                biased;
                changed = requests.changed() => changed,
                () = self.serve(epoch, &mut extra_wait, &mut writers) => requests.changed().await,
            };
            self.error.send_replace(None);
            if changed.is_err() {
                return;
            }
        }
    }

    async fn serve(&self, epoch: Option<LeaderEpoch>, extra_wait: &mut Duration, writers: &mut OtherWriters) {
        let Some(epoch) = epoch else { return };
        let restored = self.search(extra_wait, writers).await;
        self.error.send_replace(None);
        // Both calls fail only after the quorum has stopped.
        if let Some(mailbox) = self.mailbox.upgrade() {
            mailbox.send(Command::Bootstrap { epoch, restored }).await.ok();
        }
    }

    async fn search(
        &self,
        extra_wait: &mut Duration,
        writers: &mut OtherWriters,
    ) -> Option<Vec<MetadataRecord>> {
        let mut pause = Duration::ZERO;
        loop {
            match self.prepare(*extra_wait, writers).await {
                Ok(found) => return found,
                Err(error) => self.report(&error),
            }
            pause = (pause * 2).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
            *extra_wait = pause.clamp(EXTRA_WAIT_MIN, EXTRA_WAIT_MAX);
            tokio::time::sleep(pause).await;
        }
    }

    async fn prepare(
        &self,
        extra_wait: Duration,
        writers: &mut OtherWriters,
    ) -> anyhow::Result<Option<Vec<MetadataRecord>>> {
        let (settings, brokers) = (self.config.restore_settings()?, self.config.restore_brokers()?);
        let (opener, now) = (metered_opener(self.config.opener(), self.metrics.clone()), wall_clock());
        let bucket = self.config.open_bucket()?.context("object.storage.url is not set")?;
        let own = Backup {
            bucket: metered(bucket, self.metrics.clone()),
            timeline: Timeline::new(now, rand::random()),
        };
        let interval_ms = self.config.properties.long(&BACKUP_INTERVAL_MS);
        let stopped = writers.check(&own, interval_ms, extra_wait);
        let (stopped, prepared) =
            join(stopped, Box::pin(milena_backup::prepare(&own, &opener, &settings))).await;
        let ancestry = stopped?;
        own.check_choice(&settings, self.config.abandoned_timeline()?.as_ref()).await?;
        let Some((attempt, plan, mut backup)) = prepared? else {
            tracing::info!("object storage has no backup; creating an empty cluster");
            return Ok(None);
        };
        if plan.url.is_some() || settings.time.is_some() {
            pause_mirrors(&mut backup)?;
        }
        let (timeline, epoch, next_producer_id) =
            (attempt.own.timeline.clone(), plan.epoch, plan.next_producer_id);
        let restoration = Restoration { timeline: timeline.clone(), now, epoch, next_producer_id, brokers };
        let records = task::spawn_blocking(move || checked_records(&backup, &restoration)).await?;
        let records = records.context("restart with another restore.time or another version")?;
        // An error or a cancellation drops `submit`.
        let (submit, submitted) = oneshot::channel();
        task::spawn(discard_if_unused(
            attempt.clone(),
            submitted,
            self.committed.clone(),
            DISCARD_PAUSES_SECONDS,
        ));
        attempt.own.store_choice(&settings).await?;
        attempt.own.store_ancestry(&ancestry).await?;
        attempt.begin(&plan, &self.cluster_id).await?;
        submit.send(()).ok();
        tracing::info!(source = %plan.source, time_ms = plan.point.time.0, %timeline, "restoring the cluster from a backup");
        tracing::info!(brokers = ?first_replicas(&records), "the restored partitions are offline until these brokers start");
        Ok(Some(records))
    }

    fn report(&self, error: &anyhow::Error) {
        let cause = match error.downcast_ref::<BackupError>() {
            Some(BackupError::Bucket(cause)) => Some(cause.clone()),
            _ => None,
        };
        // Failed requests are already counted in the bucket's metrics.
        if matches!(cause, None | Some(BucketError::Damaged(_) | BucketError::NotFound)) {
            self.metrics.check_failed();
        }
        let error = format!("{error:#}");
        tracing::error!(error, "cannot restore from object storage; the cluster waits");
        self.error.send_replace(Some(RestoreError { message: error, cause }));
    }
}

/// Deletes the pins and the plan of an abandoned restore, which would stop the source's garbage collection and mislead a later
/// restore. If the records were submitted, waits until the cluster has a timeline, because another leader can still commit them.
pub(super) async fn discard_if_unused(
    attempt: Attempt,
    submitted: oneshot::Receiver<()>,
    mut committed: watch::Receiver<Arc<MetadataImage>>,
    pauses_seconds: &'static [u64],
) {
    let timeline = &attempt.own.timeline;
    if submitted.await.is_ok() {
        let decided = committed.wait_for(|image| Timeline::of(image).is_some());
        let chosen = decided.await.ok().and_then(|image| Timeline::of(&image));
        if chosen.is_none_or(|chosen| chosen == *timeline) {
            return;
        }
    }
    let mut result = Ok(());
    for &seconds in pauses_seconds {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        result = attempt.discard().await;
    }
    if let Err(error) = result {
        tracing::warn!(%error, %timeline, "cannot delete an unused timeline; its pins expire after a week");
    }
}

fn first_replicas(records: &[MetadataRecord]) -> BTreeSet<i32> {
    let first = |record: &MetadataRecord| match record {
        MetadataRecord::PartitionRecord(partition) => partition.replicas.first().copied(),
        _ => None,
    };
    records.iter().filter_map(first).collect()
}

/// Returns the restored metadata records. Fails for an unsupported feature level, which would stop every node once committed.
fn checked_records(backup: &MetadataImage, restoration: &Restoration) -> anyhow::Result<Vec<MetadataRecord>> {
    registration::check_current(backup)?;
    Ok(restored_records(backup, restoration)?)
}
