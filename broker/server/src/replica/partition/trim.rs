//! Frees space soon after a retention limit was lowered, also inside a segment.
//!
//! Retention deletes whole segments. If the oldest remaining one mostly has records beyond `retention.bytes`, the log start moves
//! into it, and its other records are copied. That needs room for the copy, so active segments also roll while a disk fills up.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use milena_core::config::effective::TopicConfig;
use milena_core::retention::Limits;
use milena_protocol::{ErrorCode, Offset};
use milena_storage::log::{DamagedSegment, ProducersAt, copied_end};

use super::tier::remote_part;
use super::{DeferredProducers, Failure, LogRewrite, Partition};
use crate::runtime::clock::now;

/// The size of one read of the copy.
const COPY_BYTES: usize = 1 << 20;
/// A copy must free at least one byte for this many of its own.
const COPIED_PER_FREED_BYTE: u64 = 4;
/// An active segment below this size does not roll for a filling disk.
const ROLLED_BYTES_MIN: u64 = 1 << 20;

/// The trim of one partition.
#[derive(Debug, Default)]
pub(super) struct State {
    /// True until a lower retention limit has been applied.
    pub(super) is_due: AtomicBool,
    has_failed: AtomicBool,
}

impl State {
    pub(super) fn new(is_due: bool) -> Self {
        Self { is_due: is_due.into(), ..Self::default() }
    }
}

/// The work of this module for one partition.
pub(crate) struct Trim<'a>(pub(crate) &'a Arc<Partition>);

impl Trim<'_> {
    /// Must precede the change to `config`.
    pub(super) fn note_retention(&self, config: &TopicConfig) {
        let (old, new) = (Limits::total(&self.0.config.load()), Limits::total(config));
        let is_lower = new.bytes_max.is_some_and(|new| old.bytes_max.is_none_or(|old| new < old))
            || new.age_ms_max.is_some_and(|new| old.age_ms_max.is_none_or(|old| new < old));
        self.0.trim.is_due.fetch_or(is_lower, Ordering::AcqRel);
    }

    /// Makes the trim due if there is a size limit. That limit may have been lowered while this broker was down.
    pub(crate) fn request(&self) {
        if Limits::total(&self.0.config.load()).bytes_max.is_some() {
            self.retry();
        }
    }

    fn retry(&self) {
        self.0.trim.is_due.store(true, Ordering::Release);
        self.0.mark_changed();
    }

    /// Applies the limits. `move_start` must store the new log start. After a failure, the trim stays due. Blocks.
    pub(crate) fn run(&self, move_start: impl FnOnce(Offset) -> Result<Offset, ErrorCode>) {
        self.0.trim.is_due.store(false, Ordering::Release);
        let result = self.try_run(move_start);
        let has_warned = self.0.trim.has_failed.swap(result.is_err(), Ordering::Relaxed);
        if let Err(error) = result {
            if !has_warned {
                tracing::warn!(topic = %self.0.topic, partition = self.0.index.0, %error, "cannot free a part of a segment yet");
            }
            self.retry();
        }
    }

    fn try_run(&self, move_start: impl FnOnce(Offset) -> Result<Offset, ErrorCode>) -> anyhow::Result<()> {
        let sweep = || self.0.with_dir_lock(|| self.0.change_log(|log| log.sweep_now()));
        self.0.clean()?;
        sweep()?;
        let Some(start) = self.plan()? else { return Ok(()) };
        if start >= self.0.log().active_base_offset() {
            self.roll()?;
        }
        self.0.flush()?;
        // Once the log start has passed a damaged batch, no replica can repair it. The replay finds such a batch in time.
        let replay = || self.0.read_log(|log| self.0.producers_at(log, start, None));
        let producers = self.first_damage().is_none().then(replay).transpose();
        let producers = producers.ok().context("the log is damaged or cannot be read")?;
        move_start(start).ok().context("the log start cannot move")?;
        self.drop_deleted_records(producers.as_ref())?;
        sweep()?;
        Ok(())
    }

    /// Returns the new log start, if it is worth a copy of the first segment.
    fn plan(&self) -> anyhow::Result<Option<Offset>> {
        let (config, log) = (self.0.config.load_full(), self.0.log.load_full());
        let is_local = !config.cleanup_compact && !config.keeps_remote() && remote_part(&log).is_empty();
        let Some(bytes) = Limits::total(&config).bytes_max.filter(|_| is_local) else { return Ok(None) };
        let cut = self.0.read_log(|log| log.cut_keeping(bytes)).ok().context("the log cannot be read")?;
        let Some(cut) = cut.filter(|it| it.freed_bytes * COPIED_PER_FREED_BYTE >= it.copied_bytes) else {
            return Ok(None);
        };
        let is_permitted = cut.offset <= self.0.high_watermark()
            && self.0.retention_limit().permitted_end(cut.offset) == cut.offset;
        anyhow::ensure!(is_permitted, "the records are not committed or not uploaded");
        anyhow::ensure!(self.0.future_dir().is_none(), "the log is being moved");
        let is_dropped = |it: DamagedSegment| {
            !self.0.damage().is_being_repaired() && it.holes.iter().all(|hole| hole.offsets.end <= cut.offset)
        };
        let is_intact = log.suspects(false).is_empty() && self.first_damage().is_none_or(is_dropped);
        anyhow::ensure!(is_intact, "the segment is damaged");
        log.check_space(cut.copied_bytes, cut.copied_bytes / COPIED_PER_FREED_BYTE)?;
        Ok(Some(cut.offset))
    }

    fn first_damage(&self) -> Option<DamagedSegment> {
        let log = self.0.log();
        log.damage().into_iter().find(|it| it.offsets.start <= log.local_start_offset())
    }

    /// Replaces the first segment by a copy without the records below the log start.
    fn drop_deleted_records(&self, producers: Option<&ProducersAt>) -> anyhow::Result<()> {
        let start = self.0.log_start_offset();
        let end = self.0.log().segments().iter().map(|it| it.base_offset).find(|base| *base > start);
        let Some(mut rest) = end.map(|end| start..end) else { return Ok(()) };
        let mut output = LogRewrite::begin(self.0.clone(), rest.clone())?;
        let mut copy = || {
            while !rest.is_empty() {
                let batches = self.0.read_log(|log| log.copy(rest.clone(), COPY_BYTES));
                let batches = batches.ok().context("the log cannot be read")?;
                rest.start = copied_end(batches.clone(), &rest).context("the log is damaged")?;
                output.write(|rewrite, log| rewrite.append(log, batches))?;
            }
            output.write(|rewrite, log| rewrite.finish(log))?;
            output.keep_producers(producers)
        };
        match copy() {
            Ok(()) => output.swap(None),
            Err(error) => output.discard().and(Err(error)),
        }
    }

    /// Begins a new segment if the active one is large, so that retention can delete its records without a copy. Blocks.
    pub(crate) fn roll_if_large(&self) -> Result<(), Failure> {
        let is_large = self.0.config.load().cleanup_delete && self.0.log().active_bytes() >= ROLLED_BYTES_MIN;
        if is_large { self.roll() } else { Ok(()) }
    }

    fn roll(&self) -> Result<(), Failure> {
        let rolled = self.0.with_dir_lock(|| {
            let _writes = self.0.lock_writes();
            self.0.change_log(|log| log.begin_segment_with(now(), &DeferredProducers::new(self.0)))
        });
        self.0.mark_changed();
        rolled.map(drop)
    }
}
