//! The periodic job of one replica, which runs these steps. A new leader epoch starts a new job.
//!
//! | step | runs on | effect |
//! |---|---|---|
//! | list | the leader | lists all chunks, including those of earlier leaders and of PUTs that timed out |
//! | confirm | any replica | if the replica has lost its log start offset, derives it from a full listing |
//! | cover | the leader | finds the baseline: the compacted copy and the chunks from which the backup continues |
//! | expire | the leader | raises the log start offset as `retention.*` requires |
//! | replace | the leader | uploads the records of damaged chunks again |
//! | offload | any replica | deletes the segments that exceed `local.retention.*`, if a new listing shows their chunks and these are intact |
//! | collect | the leader | deletes unneeded chunks and compacted copies, in `deletion/chunks.rs` |
//! | measure | the leader | updates the metric of the bytes that are not uploaded |
//! | upload | the leader | uploads one chunk |
//! | copy compacted | the leader | uploads one object of a compacted copy |
//! | raise limit | any replica | lists the uploaded records, and raises the retention limit to their end |
//!
//! Each step has its own backoff, so a failure delays no other step. For example, deletion continues while the bucket is full.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use milena_bucket::BucketError;
use milena_core::remote::Catalog;
use milena_protocol::{ErrorCode, Offset};
use milena_storage::log::ProducersAt;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::catalogs::Entry;
use super::{Backoff, RemoteStorage, TaskError};
use crate::object_storage::deletion::ChunkDeleter;
use crate::replica::partition::{CleanerGuard, Following, Partition, RemotePart, TierState};
use crate::replica::throttle::Throttle;
use crate::runtime::clock::now;

mod backup;
mod offload;
mod replace;
mod upload;

/// Limit for the blocking calls of all jobs. Fetches need the same reader threads.
const DISK_CALLS_MAX: usize = 4;
/// The shortest and the longest pause between a leader's full listings, in task intervals.
const LIST_INTERVALS_MIN: u32 = 10;
const LIST_INTERVALS_MAX: u32 = 2_880;
/// The longest pause between two listings of the step `Offload` or `RaiseLimit`, in task intervals.
const TAIL_INTERVALS_MAX: u32 = 10;

const STEPS: [Step; 11] = [
    Step::List,
    Step::Confirm,
    Step::Cover,
    Step::Expire,
    Step::Replace,
    Step::Offload,
    Step::Collect,
    Step::Measure,
    Step::Upload,
    Step::CopyCompacted,
    Step::RaiseLimit,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    List,
    Confirm,
    Cover,
    Expire,
    Replace,
    Offload,
    Collect,
    Measure,
    Upload,
    CopyCompacted,
    RaiseLimit,
}

/// The result of a step. `More` means that work remains, so the job runs again without waiting for the next task interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    More,
}

/// The limits that all jobs share.
pub(super) struct Resources {
    uploads: Semaphore,
    disk_calls: Semaphore,
    throttle: Throttle,
}

pub(super) struct Job {
    remote: Arc<RemoteStorage>,
    resources: Arc<Resources>,
    entry: Arc<Entry>,
    /// One for each of [`STEPS`].
    backoffs: [Backoff; STEPS.len()],
    full_listings: Backoff,
    tail_listings: Backoff,
    limit_listings: Backoff,
    /// The end offset of the records that wait for a chunk, and the deadline for their upload. Later records change neither.
    pub(super) unchunked: Option<(Offset, Instant)>,
    draft: Option<backup::Draft>,
    cleaner_guard: Option<CleanerGuard<Arc<Partition>>>,
    /// True if a failed PUT may have stored its chunk anyway. The next full listing clears it.
    must_list: bool,
    /// The producer state at the end of the last uploaded chunk.
    seed: Option<Arc<ProducersAt>>,
    chunk_deleter: ChunkDeleter,
    checks: offload::Checks,
    /// Set while the remote part has a gap.
    gap_error: Option<Arc<BucketError>>,
    /// This partition's share of the broker's metric `pending_bytes`: its bytes that are not uploaded yet.
    pending_bytes: u64,
}

impl Resources {
    pub(super) fn new(remote: &RemoteStorage) -> Arc<Self> {
        Arc::new(Self {
            uploads: Semaphore::new(remote.budget().chunk_uploads()),
            disk_calls: Semaphore::new(DISK_CALLS_MAX),
            throttle: Throttle::for_uploads(&remote.live),
        })
    }
}

impl Job {
    pub(super) fn new(remote: Arc<RemoteStorage>, resources: Arc<Resources>, entry: Arc<Entry>) -> Self {
        Self {
            backoffs: [remote.retry_backoff(); STEPS.len()],
            full_listings: Backoff::new(
                remote.intervals(LIST_INTERVALS_MIN),
                remote.intervals(LIST_INTERVALS_MAX),
            ),
            tail_listings: Backoff::new(remote.interval / 2, remote.intervals(TAIL_INTERVALS_MAX)),
            limit_listings: Backoff::new(remote.interval / 2, remote.intervals(TAIL_INTERVALS_MAX)),
            unchunked: None,
            draft: None,
            cleaner_guard: None,
            must_list: false,
            seed: None,
            gap_error: None,
            chunk_deleter: ChunkDeleter::default(),
            checks: offload::Checks::default(),
            pending_bytes: 0,
            remote,
            resources,
            entry,
        }
    }

    pub(super) fn uses(&self, entry: &Arc<Entry>) -> bool {
        Arc::ptr_eq(&self.entry, entry)
    }

    /// Runs each step that is due. A log that may be mixed with an old copy changes nothing in the bucket.
    pub(super) async fn run(&mut self, partition: &Arc<Partition>) -> Outcome {
        if Following::of(partition).awaits_replica() {
            return Outcome::Done;
        }
        self.run_steps(&STEPS, partition).await
    }

    /// Runs only the steps that find a new leader's baseline, because journals are waiting for it. Uploads nothing.
    pub(super) async fn find_baseline(&mut self, partition: &Arc<Partition>) {
        self.run_steps(&[Step::List, Step::Confirm, Step::Cover], partition).await;
    }

    async fn run_steps(&mut self, steps: &[Step], partition: &Arc<Partition>) -> Outcome {
        let mut outcome = Outcome::Done;
        for (index, step) in STEPS.into_iter().enumerate() {
            if !steps.contains(&step) || !self.backoffs[index].is_due() {
                continue;
            }
            let result = self.run_step(step, partition).await;
            if !self.entry.is_for(partition) {
                self.cleaner_guard = None;
                return Outcome::Done;
            }
            let backoff = &mut self.backoffs[index];
            match result {
                Ok(Outcome::More) => {
                    outcome = Outcome::More;
                    backoff.reset(Duration::ZERO);
                }
                Ok(Outcome::Done)
                    if !matches!(step, Step::Confirm | Step::Expire | Step::Offload | Step::Collect) =>
                {
                    backoff.reset(Duration::ZERO)
                }
                // These four steps visit all chunks, so pause them for half an interval. While the job uploads a backlog, they
                // would otherwise run again after each chunk.
                Ok(Outcome::Done) => backoff.reset(self.remote.interval / 2),
                Err(error) => {
                    let is_retry = backoff.has_delay();
                    backoff.advance();
                    self.report(partition, step, &error, is_retry);
                }
            }
        }
        outcome
    }

    pub(super) async fn run_step(
        &mut self,
        step: Step,
        partition: &Arc<Partition>,
    ) -> Result<Outcome, TaskError> {
        match step {
            Step::List => self.list(partition).await?,
            Step::Confirm => self.confirm(partition).await?,
            Step::Cover => self.cover(partition).await?,
            Step::Expire if self.remote.running_import().is_some() => {}
            Step::Expire => self.expire(partition).await?,
            Step::Replace => return self.replace_damaged(partition).await,
            Step::Offload => return self.offload(partition).await,
            Step::Collect => return self.chunk_deleter.run(&self.remote, &self.entry, partition).await,
            Step::Measure => self.measure(partition).await?,
            Step::Upload => return self.upload(partition).await,
            Step::CopyCompacted => return self.copy_compacted(partition).await,
            Step::RaiseLimit => self.raise_limit(partition).await?,
        }
        Ok(Outcome::Done)
    }

    fn report(&self, partition: &Partition, step: Step, error: &TaskError, is_retry: bool) {
        // Count a failed upload as a failed check too, so that an alert can notice it. The error rate of PUTs can stay too low
        // for an alert, because the many successful PUTs of journals hide the failure.
        if matches!(step, Step::Cover | Step::Upload | Step::CopyCompacted)
            && (is_retry || matches!(error, TaskError::Rejected(_)))
        {
            self.remote.metrics.check_failed();
        }
        let (topic, partition) = (partition.topic(), partition.index().0);
        tracing::warn!(%topic, partition, ?step, %error, "tiered storage task failed; retrying");
    }

    async fn list(&mut self, partition: &Partition) -> Result<(), TaskError> {
        if self.entry.is_leader && self.has_timeline() && self.full_listings.is_due() {
            self.remote.list_fully(&self.entry, partition).await?;
            self.full_listings.advance();
            self.must_list = false;
        }
        Ok(())
    }

    async fn confirm(&self, partition: &Arc<Partition>) -> Result<(), TaskError> {
        let (state, epoch) = (TierState::of(partition), self.entry.epoch);
        if state.is_confirmed || !self.has_timeline() {
            return Ok(());
        }
        let imported = self.remote.imported_cut(partition.key(), |cut| cut.log_start).await?;
        let end = imported.map_or(state.remote.end, |it| it.clamp(state.remote.start, state.remote.end));
        let chunks = self.remote.list_fully(&self.entry, partition).await?;
        let start = Catalog::new(chunks, &partition.history()).confirmed_start(state.remote.start..end);
        if self.blocking(partition, move |it| RemotePart(it).confirm_start(start, epoch)).await? {
            return Ok(());
        }
        Err(self.failed_check(format!(
            "chunks begin at offset {start}, but the replica has lost its epochs there"
        )))
    }

    async fn expire(&mut self, partition: &Arc<Partition>) -> Result<(), TaskError> {
        let Some(catalog) = self.leader_catalog(partition) else { return Ok(()) };
        let epoch = self.entry.epoch;
        let expire = move |partition: &Partition| {
            let state = TierState::of(partition);
            let start =
                catalog.retained_start(state.remote.clone(), partition.size_bytes(), state.limits, now());
            if start > state.remote.start { RemotePart(partition).expire(start, epoch) } else { Ok(()) }
        };
        if !TierState::of(partition).remote.is_empty() {
            self.blocking(partition, expire).await?;
        }
        if self.gap_from(partition, Offset::ZERO).is_some() {
            // List again, because the administrator may have put the missing object back.
            self.remote.list_fully(&self.entry, partition).await?;
        }
        self.gap_error = None;
        let Some(Range { start, end }) = self.gap_from(partition, Offset::ZERO) else { return Ok(()) };
        let later =
            std::iter::successors(self.gap_from(partition, end), |gap| self.gap_from(partition, gap.end));
        let later = later.last().map(|gap| format!("; all gaps are below {}", gap.end)).unwrap_or_default();
        let (topic, index) = (partition.topic(), partition.index());
        let error = self.remote.rejected(format!(
            "in {topic}-{index}, no chunk has offset {start}; restore the object or delete the records below {end}{later}"
        ));
        let shared = self.gap_error.insert(Arc::new(error.clone()));
        *self.entry.gap_error.lock() = Arc::downgrade(shared);
        self.remote.report_gap(shared);
        Err(error.into())
    }

    /// Returns the first offsets of the remote part that are in no cached chunk, and not below `from`.
    fn gap_from(&self, partition: &Partition, from: Offset) -> Option<Range<Offset>> {
        let catalog = self.entry.catalog(partition)?;
        let remote = TierState::of(partition).remote;
        let start = Some(catalog.covered_end(remote.start.max(from))).filter(|end| *end < remote.end)?;
        let next = catalog.spans().get(catalog.spans().partition_point(|span| span.base <= start));
        Some(start..next.map_or(remote.end, |span| span.base.min(remote.end)))
    }

    /// Returns the catalog if the replica still leads in this job's epoch. Returns `None` if the replica has lost its stored log
    /// start offset, until a listing confirms the current one.
    fn leader_catalog(&self, partition: &Partition) -> Option<Arc<Catalog>> {
        if !self.entry.is_leader || !TierState::of(partition).is_confirmed {
            return None;
        }
        self.entry.catalog(partition).filter(|_| self.entry.is_for(partition))
    }

    /// Returns true once the timeline is open. Steps that need it do nothing until then, and `open_timeline` reports the errors.
    fn has_timeline(&self) -> bool {
        self.remote.timeline.get().is_some()
    }

    fn failed_check(&self, reason: String) -> TaskError {
        self.remote.failed_check(reason).into()
    }

    async fn blocking<T: Send + 'static>(
        &self,
        partition: &Arc<Partition>,
        call: impl FnOnce(&Partition) -> Result<T, ErrorCode> + Send + 'static,
    ) -> Result<T, ErrorCode> {
        let _permit = self.resources.disk_calls.acquire().await;
        partition.on_reader_thread(call).await
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.set_pending_bytes(0);
    }
}
