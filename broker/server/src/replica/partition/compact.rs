//! Compaction of one partition: plans and runs a cleaning, which is one pass of the log cleaner over the log. Reads and appends
//! continue during a cleaning.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use milena_core::partition::{CleaningPlan, CleaningPolicy, LogFacts, SegmentFacts, plan_cleaning};
use milena_protocol::{Offset, Timestamp};
use milena_storage::{CleanRules, CleanerThrottle, LastBatch, Log, StorageError};
use milena_sync::Mutex;

use super::tier::remote_part;
use super::{Failure, Partition};
use crate::replica::log_dir::Work;
use crate::runtime::clock::now;

/// A cleaning that lacked space is repeated after this time even without more space, because new records can shrink its output.
const POSTPONED_MS_MAX: i64 = 10 * 60_000;

/// The compaction state of a partition.
#[derive(Debug)]
pub(super) struct Compaction {
    /// End offset of the last cleaning, or -1 before the first cleaning.
    cleaned_to: AtomicI64,
    is_busy: AtomicBool,
    /// True after a cleaning failed with an error that would recur.
    is_uncleanable: AtomicBool,
    postponed: Mutex<Option<Box<Postponed>>>,
}

/// The last cleaning stopped for lack of space.
#[derive(Debug, Clone, Copy)]
struct Postponed {
    at: Timestamp,
    /// The free space at that time, plus the size of the discarded output.
    usable_bytes: u64,
}

impl Default for Compaction {
    fn default() -> Self {
        let (is_busy, is_uncleanable) = (AtomicBool::default(), AtomicBool::default());
        Self { cleaned_to: AtomicI64::new(-1), is_busy, is_uncleanable, postponed: Mutex::default() }
    }
}

/// Limits for the offset map of a cleaning, and for the records that it removes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct CleaningLimits {
    pub(crate) bytes_max: u64,
    pub(crate) load_factor: f64,
    /// True if another replica may lack tombstones and markers. It would keep their records, and a repair could copy those.
    pub(crate) keeps_tombstones: bool,
}

/// Statistics of a completed cleaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CompactionStats {
    pub(crate) end: Offset,
    pub(crate) keys: usize,
    pub(crate) bytes_before: u64,
    pub(crate) bytes_after: u64,
}

/// Gives one thread at a time the exclusive right to clean a partition, or to upload a compacted copy of it.
pub(crate) struct CleanerGuard<P: Deref<Target = Partition>>(P);

impl<P: Deref<Target = Partition>> CleanerGuard<P> {
    pub(crate) fn try_new(partition: P) -> Option<Self> {
        let is_busy = &partition.compaction.is_busy;
        is_busy.compare_exchange(false, true, Ordering::Acquire, Ordering::Relaxed).ok()?;
        Some(Self(partition))
    }
}

impl<P: Deref<Target = Partition>> Drop for CleanerGuard<P> {
    fn drop(&mut self) {
        let was_busy = self.0.compaction.is_busy.swap(false, Ordering::Release);
        debug_assert!(was_busy, "a partition has one cleaner guard");
    }
}

/// The cleaner of one partition. Its state is in [`Compaction`].
pub(crate) struct Cleaner<'a>(&'a Partition);

impl Partition {
    pub(crate) fn cleaner(&self) -> Cleaner<'_> {
        Cleaner(self)
    }
}

impl Cleaner<'_> {
    /// Updates the cleaned offset after the log was truncated to `offset`.
    pub(super) fn on_truncate(&self, offset: Offset) {
        self.0.compaction.cleaned_to.fetch_min(offset.0, Ordering::AcqRel);
    }

    /// Returns the end offset of the last cleaning, or -1 before the first cleaning.
    pub(crate) fn cleaned_to(&self) -> Offset {
        Offset(self.0.compaction.cleaned_to.load(Ordering::Acquire))
    }

    /// Returns true if the replicas of this log can have different records.
    pub(crate) fn is_or_was_enabled(&self) -> bool {
        self.0.config().cleanup_compact || self.cleaned_to() > self.0.local_start_offset()
    }

    /// Restores the offset up to which the log is compacted, from the cleaner's checkpoint.
    pub(crate) fn resume(&self, cleaned_to: Offset) {
        self.0.compaction.cleaned_to.store(cleaned_to.0, Ordering::Release);
    }

    pub(super) fn on_repair(&self) {
        self.0.compaction.is_uncleanable.store(false, Ordering::Relaxed);
    }

    /// Disables cleaning until the log is reopened or repaired.
    pub(crate) fn mark_uncleanable(&self) {
        self.0.compaction.is_uncleanable.store(true, Ordering::Relaxed);
    }

    /// Returns true if cleaning is disabled after a failure, or lacks space.
    pub(crate) fn is_uncleanable(&self) -> bool {
        self.0.compaction.is_uncleanable.load(Ordering::Relaxed)
            || self.postponed().is_some() && self.0.needs(Work::Compact)
    }

    fn postponed(&self) -> Option<Postponed> {
        self.0.compaction.postponed.lock().as_deref().copied()
    }

    /// Returns true until the free space has grown by a quarter, or for [`POSTPONED_MS_MAX`]. Blocks.
    fn awaits_space(&self, now: Timestamp) -> bool {
        self.postponed().is_some_and(|last| {
            (0..POSTPONED_MS_MAX).contains(&now.ms_since(last.at))
                && self.0.log().space().is_some_and(|space| space.usable_bytes / 5 <= last.usable_bytes / 4)
        })
    }

    /// Returns true if a thread has reserved the partition for a cleaning.
    pub(crate) fn is_busy(&self) -> bool {
        self.0.compaction.is_busy.load(Ordering::Acquire)
    }

    /// Returns the plan for the next cleaning, or `None` if no cleaning is needed or possible.
    pub(crate) fn plan(&self, now: Timestamp) -> Result<Option<CleaningPlan>, Failure> {
        let config = self.0.config.load();
        let is_excluded = self.0.compaction.is_uncleanable.load(Ordering::Relaxed)
            || self.awaits_space(now)
            || self.is_busy()
            || self.0.damage().is_known_or_suspected()
            || self.0.failures.close_cause().is_some()
            || self.0.future_dir().is_some();
        if !config.cleanup_compact || is_excluded {
            return Ok(None);
        }
        let policy = CleaningPolicy {
            dirty_ratio_min: config.min_cleanable_dirty_ratio,
            lag_ms_min: config.min_compaction_lag_ms,
            lag_ms_max: config.max_compaction_lag_ms,
        };
        let start_offset = self.0.local_start_offset();
        let facts = LogFacts {
            segments: &self
                .segment_facts(&policy)
                .map_err(|error| self.cleaning_failed(&self.0.log(), &error))?,
            start_offset,
            end_offset: self.0.log().end_offset(),
            stable_offset: self.0.progress().last_stable_offset.max(start_offset),
            cleaned_to: Some(self.cleaned_to()).filter(|offset| offset.0 >= 0),
        };
        let plan = plan_cleaning(&facts, &policy, now);
        debug_assert!(plan.iter().all(|it| it.dirty.end <= facts.stable_offset), "cleaning ends by the LSO");
        let Some(wanted) = plan.as_ref().filter(|plan| plan.is_due).map(|plan| plan.dirty.end) else {
            *self.0.compaction.postponed.lock() = None;
            return Ok(plan);
        };
        let stable_offset = self.0.retention_limit().permitted_end(wanted);
        Ok(if stable_offset < wanted {
            plan_cleaning(&LogFacts { stable_offset, ..facts }, &policy, now)
        } else {
            plan
        })
    }

    /// Collects the segment data for the plan. Reads timestamps from files only for dirty segments, and only if the policy needs
    /// them.
    fn segment_facts(&self, policy: &CleaningPolicy) -> Result<Vec<SegmentFacts>, StorageError> {
        let segments = self.0.log().segments();
        let needs_times = policy.lag_ms_min > 0 || policy.lag_ms_max < i64::MAX;
        let nexts = segments.iter().skip(1).map(|next| next.base_offset).chain([Offset(i64::MAX)]);
        let facts = segments.iter().zip(nexts).map(|(segment, next)| {
            let needs_segment_times = needs_times && next > self.cleaned_to();
            let times =
                if needs_segment_times { self.0.log().segment_times(segment.base_offset)? } else { None };
            Ok(SegmentFacts {
                base_offset: segment.base_offset,
                size_bytes: segment.size_bytes,
                largest_timestamp: times.map_or(Timestamp::NONE, |times| times.largest),
                first_timestamp: times.map_or(Timestamp::NONE, |times| times.first),
            })
        });
        facts.collect()
    }

    /// Executes a plan. Returns `None` if the partition was removed or started to move in the meantime.
    ///
    /// The caller must hold the `CleanerGuard`, flush the log and store its recovery point. Compaction leaves gaps in the offsets,
    /// and recovery cannot distinguish such gaps from lost data.
    pub(crate) fn compact(
        &self,
        plan: &CleaningPlan,
        limits: CleaningLimits,
        pace: &mut CleanerThrottle<'_>,
    ) -> Result<Option<CompactionStats>, Failure> {
        // Do not compact during a move. The future log (the copy in the target directory) may already have a record. If
        // compaction removed that record's tombstone before it is copied, the future log would keep the deleted record.
        if self.0.future_dir().is_some() {
            return Ok(None);
        }
        // No move starts during a cleaning, but a move may have replaced the log after the plan was made.
        let log = self.0.log.load_full();
        if !log.segments().iter().any(|segment| segment.base_offset == plan.dirty.end) {
            return Ok(None);
        }
        self.0.retention_limit().record_cleaning(plan.dirty.end);
        let done = self.clean_groups(&log, plan, limits, pace);
        if done.is_ok() {
            *self.0.compaction.postponed.lock() = None;
        }
        match done {
            Err(error @ StorageError::LowSpace { .. }) => {
                tracing::warn!(topic = %self.0.topic, partition = self.0.index.0, %error, "compaction waits for more free space");
                Err(Failure::Undone)
            }
            Err(StorageError::Interrupted { .. }) => Ok(None),
            done => done.map_err(|error| self.cleaning_failed(&log, &error)),
        }
    }

    /// Handles a cleaning error. If the log is still open after a permanent error, marks it as uncleanable, because every later
    /// cleaning would fail in the same way.
    fn cleaning_failed(&self, log: &Log, error: &StorageError) -> Failure {
        let failure = self.0.handle(log, error);
        if failure == Failure::Undone && !error.is_transient() {
            self.mark_uncleanable();
            tracing::error!(topic = %self.0.topic, partition = self.0.index.0, %error, "compaction failed; it is disabled until the log is reopened or repaired");
        }
        failure
    }

    fn clean_groups(
        &self,
        log: &Log,
        plan: &CleaningPlan,
        limits: CleaningLimits,
        pace: &mut CleanerThrottle<'_>,
    ) -> Result<Option<CompactionStats>, StorageError> {
        let mut cleaning = log.cleaning(plan.dirty.clone(), self.clean_rules(limits), pace)?;
        let (end, keys) = (cleaning.end_offset(), cleaning.key_count());
        let mut done = CompactionStats { end, keys, bytes_before: 0, bytes_after: 0 };
        let mut next = cleaning.next_group();
        while let Some(group) = next {
            next = cleaning.next_group();
            let Some(mut cleaned) = self.0.with_dir_lock(|| log.begin_cleaned(&group))? else {
                return Ok(None);
            };
            if let Err(error) = cleaning.fill(&group, &mut cleaned, pace) {
                if (error.is_full() || matches!(error, StorageError::LowSpace { .. }))
                    && let Some(space) = log.space()
                {
                    let postponed =
                        Postponed { at: now(), usable_bytes: space.usable_bytes + cleaned.sizes().0 };
                    *self.0.compaction.postponed.lock() = Some(Box::new(postponed));
                }
                self.0.with_dir_lock(|| log.discard(&group))?;
                return Err(error);
            }
            let (after, before) = cleaned.sizes();
            let swapped = self.0.with_dir_lock(|| {
                let is_swapped = log.swap(cleaned)?;
                if is_swapped && next.is_none() {
                    // Store `cleaned_to` under the directory lock. A truncation needs the same lock to lower `cleaned_to`, so
                    // this store cannot overwrite the lowered value.
                    self.0.compaction.cleaned_to.store(end.0, Ordering::Release);
                }
                Ok::<_, StorageError>(is_swapped)
            });
            if swapped? != Some(true) {
                return Ok(None);
            }
            (done.bytes_after, done.bytes_before) = (done.bytes_after + after, done.bytes_before + before);
        }
        Ok(Some(done))
    }

    fn clean_rules(&self, limits: CleaningLimits) -> CleanRules {
        let state = self.0.lock();
        let producers = state.producers().iter().map(|producer| {
            let last = producer.last_batch.map(|batch| LastBatch::Data(batch.last_offset));
            (producer.producer_id, last.unwrap_or(LastBatch::Marker(producer.epoch)))
        });
        CleanRules {
            now: now(),
            delete_retention_ms: self.0.config.load().delete_retention_ms,
            keeps_tombstones: limits.keeps_tombstones || !remote_part(&self.0.log()).is_empty(),
            producers: producers.collect(),
            table_bytes_max: limits.bytes_max,
            table_load_factor: limits.load_factor,
        }
    }
}
