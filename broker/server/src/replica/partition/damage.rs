//! The steps of a repair that need the partition's locks. `repair` decides on them. All of them block.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use milena_protocol::{ErrorCode, LeaderEpoch, Offset};
use milena_storage::log::{DamagedSegment, ProducersAt, Rewrite, copied_end};
use milena_storage::{Log, StorageError};

use super::{CleanerGuard, DeferredProducers, Failure, Partition};
use crate::runtime::clock::now;

/// The size of one read of a repair.
const COPY_BYTES: usize = 4 << 20;

/// The contents of one copy of a log at the start of a range.
#[derive(Debug, Clone)]
pub(crate) struct Copied {
    /// All its batches below `end`, or `None` if it lacks those offsets.
    pub(crate) batches: Option<Bytes>,
    pub(crate) end: Offset,
    /// False if it has known damage, and for the bucket.
    pub(crate) is_intact: bool,
    /// The end of its last cleaning, or `None` during a cleaning.
    pub(crate) cleaned_to: Option<Offset>,
}

/// A rewrite of segments. No cleaning and no move runs while it exists.
pub(crate) struct LogRewrite {
    partition: Arc<Partition>,
    log: Arc<Log>,
    rewrite: Rewrite,
    _guard: CleanerGuard<Arc<Partition>>,
}

/// The damage of one replica.
pub(crate) struct Damage<'a>(&'a Partition);

impl Partition {
    pub(crate) fn damage(&self) -> Damage<'_> {
        Damage(self)
    }
}

impl Damage<'_> {
    /// Wakes the repair task of the directory if the log has new damage. Does not block.
    pub(crate) fn forward_report(&self) {
        if self.0.log().take_report() {
            let activity = &self.0.dir().activity;
            activity.reported.lock().insert(self.0.id());
            activity.on_report.notify_one();
        }
    }

    pub(crate) fn is_known_or_suspected(&self) -> bool {
        let log = self.0.log();
        !log.suspects(false).is_empty() || !log.damage().is_empty()
    }

    /// Returns false once the repair keeps failing.
    pub(crate) fn is_being_repaired(&self) -> bool {
        self.is_known_or_suspected() && !self.0.failures.has_failing_repair.load(Ordering::Relaxed)
    }

    /// Reads for the repair of a replica whose leader epochs end at `epoch_ends`. Only the offsets in both logs count.
    pub(crate) fn copy_for_repair(
        &self,
        offsets: Range<Offset>,
        epoch_ends: &[(LeaderEpoch, Offset)],
    ) -> Result<Copied, ErrorCode> {
        self.0.dir().health.check_read()?;
        let log = self.0.log();
        let common_end = || {
            let epochs = log.epochs();
            let common = epoch_ends
                .iter()
                .rfind(|(epoch, _)| epochs.binary_search_by_key(epoch, |it| it.epoch).is_ok());
            // Messages in the formats 0 and 1 have no epochs.
            let without_epochs = if epoch_ends.is_empty() { self.0.high_watermark() } else { Offset::ZERO };
            common
                .map_or(without_epochs, |(epoch, end)| log.end_of_epoch(*epoch).1.min(*end))
                .min(offsets.end)
        };
        let (shared, damage) = (offsets.start..common_end(), log.damage());
        let mut unreadable = damage
            .iter()
            .flat_map(|it| &it.holes)
            .map(|it| it.offsets.clone())
            .chain([Offset::ZERO..log.local_start_offset(), shared.end..offsets.end]);
        let (batches, end) = match unreadable.find(|it| it.contains(&offsets.start)) {
            Some(unreadable) => (None, unreadable.end.min(offsets.end)),
            None => {
                let batches = self.0.read_log(|log| log.copy(shared.clone(), COPY_BYTES))?;
                // The log may have been truncated during the read.
                let end = copied_end(batches.clone(), &shared).filter(|end| *end <= common_end());
                (Some(batches), end.ok_or(ErrorCode::KafkaStorageError)?)
            }
        };
        let cleaned_to = (!self.0.cleaner().is_busy()).then(|| self.0.cleaner().cleaned_to());
        Ok(Copied { batches, end, is_intact: damage.is_empty(), cleaned_to })
    }

    /// Fails while a truncation at `offset` would meet damage, so that the repair comes first. If that keeps failing, recovery
    /// truncates the log at the damage. It also removes the later records, which the leader may lack, but keeps them in side files.
    pub(super) fn check_truncation(&self, offset: Offset) -> Result<(), Failure> {
        let (log, failures) = (self.0.log(), &self.0.failures);
        let is_in_the_way = |it: &DamagedSegment| {
            it.offsets.contains(&(offset + -1)) && it.holes.iter().any(|it| it.offsets.start <= offset)
        };
        let meets_damage = offset < log.end_offset()
            && (log.damage().iter().any(is_in_the_way)
                || self.0.producers_at(&log, offset, None).is_err_and(|error| log.report(&error)));
        self.forward_report();
        if meets_damage && failures.has_failing_repair.load(Ordering::Relaxed) {
            failures.needs_whole_check.store(true, Ordering::Relaxed);
            return Err(self.0.close_for("damage prevents a truncation"));
        }
        if meets_damage { Err(Failure::Undone) } else { Ok(()) }
    }

    /// Deletes the segments below the log start. An empty active segment gets new files when the log is reopened.
    pub(crate) fn drop_empty_segments(&self) -> Result<(), ErrorCode> {
        self.0.move_start(self.0.log_start_offset())?;
        if self.0.log().damage().iter().any(|it| it.offsets.start == self.0.log_end_offset()) {
            self.0.close_for("the files of an empty segment are damaged");
        }
        Ok(())
    }

    /// Rolls and syncs the log, if the active segment begins below `end`.
    pub(crate) fn roll_for_repair(&self, end: Offset) -> Result<(), Failure> {
        self.0
            .with_dir_lock(|| {
                if self.0.log().active_base_offset() < end {
                    let _writes = self.0.lock_writes();
                    self.0
                        .change_log(|log| log.begin_segment_with(now(), &DeferredProducers::new(self.0)))?;
                }
                self.0.flush()
            })
            .map(drop)
    }
}

impl LogRewrite {
    /// See [`Log::rewrite`].
    pub(crate) fn begin(partition: Arc<Partition>, offsets: Range<Offset>) -> anyhow::Result<Self> {
        let guard = CleanerGuard::try_new(partition.clone()).filter(|_| partition.future_dir().is_none());
        let guard = guard.ok_or_else(|| anyhow::anyhow!("the log is being compacted, uploaded or moved"))?;
        let log = partition.log.load_full();
        Ok(Self { rewrite: log.rewrite(offsets)?, partition, log, _guard: guard })
    }

    /// Runs a step that can create files.
    pub(crate) fn write(
        &mut self,
        step: impl FnOnce(&mut Rewrite, &Log) -> Result<(), StorageError>,
    ) -> anyhow::Result<()> {
        change(&self.partition, &self.log, || step(&mut self.rewrite, &self.log))
    }

    /// Stores the state of the producers of the batches that are left out. `seed` is that of [`Log::producers_at`].
    pub(crate) fn keep_producers(&mut self, seed: Option<&ProducersAt>) -> anyhow::Result<()> {
        let (partition, Some(end)) = (self.partition.clone(), self.rewrite.omitted_end()) else {
            return Ok(());
        };
        let state = match partition.producers_at(&self.log, end, seed) {
            // The next snapshot has the same state of each producer that has not written since.
            Err(error) if error.is_damage() => {
                let next = self.log.segments().iter().map(|it| it.base_offset).find(|base| *base > end);
                partition.producers_at(&self.log, next.unwrap_or(end), None).map(|mut state| {
                    state.entries.retain(|it| it.last_sequence >= 0 && it.last_offset < end);
                    ProducersAt { offset: end, ..state }
                })
            }
            state => state,
        };
        match state {
            Err(error) if error.is_damage() => {
                tracing::warn!(
                    topic = %partition.topic, partition = partition.index.0, %error,
                    "deleted records are damaged; a later truncation can forget their producers"
                );
                Ok(())
            }
            state => self.write(|rewrite, log| rewrite.keep_producers(log, &state?)),
        }
    }

    /// `cleaned_to` is set if the batches are those of a replica that was compacted up to there.
    pub(crate) fn swap(self, cleaned_to: Option<Offset>) -> anyhow::Result<()> {
        let partition = &self.partition;
        cleaned_to.into_iter().for_each(|end| partition.retention_limit().count_cleaning(end));
        let is_swapped = change(partition, &self.log, || self.rewrite.swap(&self.log, cleaned_to.is_some()))?;
        anyhow::ensure!(is_swapped, "the log changed during the repair");
        partition.cleaner().on_repair();
        partition.retention_limit().set_unreadable(None);
        Ok(())
    }

    pub(crate) fn discard(self) -> anyhow::Result<()> {
        change(&self.partition, &self.log, || self.rewrite.discard(&self.log))
    }
}

/// Like [`Partition::change_log`] under the directory lock, but keeps the cause of an error.
fn change<T>(
    partition: &Partition,
    log: &Log,
    step: impl FnOnce() -> Result<T, StorageError>,
) -> anyhow::Result<T> {
    let changed = partition.with_dir_lock(step).inspect_err(|error| _ = partition.handle(log, error));
    partition.mark_changed();
    Ok(changed?.ok_or(Failure::Closed)?)
}
